"""MetalLB's real programs allocate and announce, and Crier's take over: no Service may notice.

The *preflight*, `crier check --cluster`, prints the commands (steps) of a migration, and must predict what
both sides announce, and the `changes`: each Service whose addresses differ afterwards, or stay but are
"unannounced".  Crier's speakers get the settings of these steps.  `generate(seed)` draws nodes, pools,
Services, and perhaps a BGP peer at `PEER`.  Its `newcomers` are further Services that each controller gets
one at a time.  A Service may lose an address or an announcement only as docs/reference/metallb-differences.md
says.  `Observed` has (Service, node) pairs in `layer2`, and (address, BGP peer, node) in `routes`.
"""

import copy
import functools
import json
import os
from enum import StrEnum
from pathlib import Path

import pytest
import trio

from crier.kube import resources
from crier.kube.client import Api
from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.transport import Transport
from lab.comparison import metallb
from lab.host import run_directory
from lab.lan import Lan
from tests.allocator.clusters import Cluster, open_controller
from tests.crier_cli.command import crier
from tests.docs.blocks import Shell
from tests.e2e.differential.controllers import (
    addresses_of,
    create_service,
    key_of,
    read_if_written,
    read_services,
    run_metallb,
)
from tests.e2e.differential.generator import PEER, generate
from tests.e2e.differential.objects import find_document
from tests.e2e.differential.speakers import (
    Observed,
    run_crier_speakers,
    run_metallb_speakers,
)
from tests.tools.shared_api import at_rest
from tests.tools.waiting import eventually, until

FIRST_SEED = int(os.environ.get("CRIER_FIRST_SEED", "0"))
FIXED_SEEDS, NEW_SEEDS = range(20), range(FIRST_SEED + 20, FIRST_SEED + 200)
QUICK_SEEDS = FIXED_SEEDS[:5]
COMPATIBILITY = " ".join(
    (Path(__file__).parents[3] / "docs/reference/metallb-differences.md").read_text().split()
)
RENDER_INSTEAD = """kubectl() {
  case "$1 $2" in "apply -k") command kubectl kustomize "$3";; "apply -f") cat "$3";; esac
}"""
"""Lets the steps print the manifests.  test_steps.py applies them, which takes longer."""

pytestmark = pytest.mark.netns


class Difference(StrEnum):
    """The permitted differences from MetalLB, in the words of docs/reference/metallb-differences.md."""

    NO_NAMESPACE = "`namespaceSelectors` match no namespace"
    EXTERNAL_IPS = "**`spec.externalIPs`** can [request an address]"
    IN_USE = "skips the addresses of nodes, gateways and other known hosts"
    NOT_ANNOUNCED = "keeps it, but Crier does not announce it"
    SHARED_LOCAL = "**`Local` Services with different pods**"


def test_users_can_read_each_permitted_difference():
    assert [each for each in Difference if each not in COMPATIBILITY] == []


@pytest.fixture(scope="module")
def lan():
    with run_directory.create() as run:
        lan = Lan(run, 3)
        lan.up()
        yield lan


@pytest.fixture(scope="module")
def render(kube_programs, helm_program, tmp_path_factory):
    """A function that runs the preflight's steps, and returns the DaemonSet that they would apply."""
    shell = Shell(tmp_path_factory.mktemp("user"))  # runs a script in this directory, and returns its output
    shell.use(kube_programs.kubectl)
    return functools.cache(
        lambda *steps: find_document(shell("\n".join([RENDER_INSTEAD, *steps]), None), "DaemonSet")
    )


async def try_service(cluster, service):
    """Return the addresses that a new Service gets, and delete it."""
    addresses, metadata = await create_service(cluster, service), service["metadata"]
    await cluster.api.delete(resources.SERVICES, metadata["name"], namespace=metadata["namespace"])
    return addresses


def selects_no_namespace(generated, addresses):
    """Return whether the pool of these addresses selects only a label `tier` that no namespace has."""
    for pool in generated.pools:
        allocation = pool["spec"].get("serviceAllocation", {})
        tiers = {each["matchLabels"]["tier"] for each in allocation.get("namespaceSelectors", ())}
        # `offers` has each pool's addresses by IP version, and `generated.tiers` each namespace's label.
        is_their_pool = any(
            addresses.intersection(each) for each in generated.offers[pool["metadata"]["name"]].values()
        )
        if is_their_pool and tiers and "namespaces" not in allocation:
            return tiers.isdisjoint(generated.tiers.values())
    return False


def find_exception(generated, service, addresses, existing):
    """Return the `Difference` by which Crier may deny MetalLB's addresses to a Service."""
    if selects_no_namespace(generated, addresses):
        return Difference.NO_NAMESPACE
    if key_of(service) in existing:  # the exceptions below are only for newcomers
        return None
    in_use = {each["address"] for node in generated.nodes for each in node["status"]["addresses"]}
    if set(service["spec"].get("externalIPs", ())) - in_use:
        return Difference.EXTERNAL_IPS
    in_use.update([PEER] * generated.has_peer, *(each["spec"]["clusterIPs"] for each in existing.values()))
    return Difference.IN_USE if addresses & in_use else None  # by a node, the peer or a cluster IP


def predict(preflight, side):
    """Return what the speakers announce according to the preflight, `before` or `after` the migration."""
    predicted = Observed()
    for each in preflight["announcements"]:
        if each["has_endpoints"]:
            # MetalLB's first candidate replies.  Crier's controller may choose any, so all are compared.
            nodes = each[side]["layer2"][: 1 if side == "before" else None]
            predicted.layer2 |= {(each["service"], node) for node in nodes}
            for route in each[side]["bgp"]:
                predicted.routes |= {(route["address"], route["peer"], node) for node in route["nodes"]}
    return predicted


def find_outage_exception(generated, service, services):
    """Return the `Difference` by which Crier may stop announcing a Service."""
    addresses = addresses_of(service)
    hosts = {each["address"] for node in generated.nodes for each in node["status"]["addresses"]}
    if addresses & hosts.union([PEER] * generated.has_peer):
        return Difference.NOT_ANNOUNCED
    is_shared = sum(bool(addresses & addresses_of(each)) for each in services.values()) > 1
    if is_shared and service["spec"]["externalTrafficPolicy"] == "Local":
        return Difference.SHARED_LOCAL
    return Difference.NO_NAMESPACE if selects_no_namespace(generated, addresses) else None


def list_clusters():
    """Yield each seed with the version of its speakers.  The controller always has the newest version."""
    for seed in (*FIXED_SEEDS, *NEW_SEEDS):
        version = generate(seed).version
        is_quick = seed in QUICK_SEEDS and version == metallb.VERSION  # another one takes minutes to build
        yield pytest.param(seed, version, marks=() if is_quick else pytest.mark.long)


@pytest.mark.parametrize(("seed", "metallb_programs"), [*list_clusters()], indirect=["metallb_programs"])
async def test_services_stay_served_as_the_preflight_predicts(
    kube, writer, lan, render, metallb_programs, progress, seed
):
    generated, access = generate(seed), from_kubeconfig(str(kube.kubeconfig))
    # `set_up` writes the objects, and returns MetalLB's DaemonSet, whose pods have these nodes and flags.
    nodes, flags = writer.create_speaker_pods(writer.set_up(generated), generated, lan)
    speaker = [*metallb_programs.speaker, *flags]
    cluster = Cluster(Api(Transport(access)), access)
    async with cluster.watched():  # keeps `cluster.services` and `cluster.events` up to date
        with run_metallb(metallb.programs(progress), kube):
            for _ in range(2):  # `rest` awaits a marker Service, which MetalLB may handle first
                await cluster.rest()
            from_metallb = [await try_service(cluster, each) for each in generated.newcomers]
        before = read_services(kube)
        finished = await trio.to_thread.run_sync(crier, kube.kubeconfig, "check", "--cluster", "-o", "json")
        preflight = json.loads(finished.stdout)
        async with run_metallb_speakers(
            speaker, kube, [lan.nodes[each] for each in nodes], generated
        ) as by_metallb:
            async for attempt in eventually():
                with attempt:
                    announced = copy.deepcopy(by_metallb)  # its routes vanish with the speakers
                    assert announced == predict(preflight, "before"), generated
        async with open_controller(cluster) as controller:  # Crier's, in this process
            await cluster.rest()
            after = await until(lambda: read_if_written(kube, controller))
            from_crier = [await try_service(cluster, each) for each in generated.newcomers]
    await at_rest(cluster.apis)  # until the API server has finished the cancelled requests

    daemon_set = render(*preflight["installation"]["steps"])
    nodes, flags = writer.create_speaker_pods(daemon_set, generated, lan)
    async with run_crier_speakers(kube, nodes, flags) as observe:
        async for attempt in eventually():
            with attempt:
                by_crier = observe()
                assert by_crier == predict(preflight, "after"), generated

    check_addresses(
        generated, preflight, before, after, zip(generated.newcomers, from_metallb, from_crier, strict=True)
    )
    check_outages(generated, preflight, before, announced, by_crier)
    has_errors = any(each["severity"] == "error" for each in preflight["findings"])
    assert finished.returncode == (1 if preflight["changes"] or has_errors else 0), finished.stdout


def check_addresses(generated, preflight, before, after, outcomes):
    """Check lost addresses.  `after`: Crier's, by Service; `outcomes`: (newcomer, MetalLB's, Crier's)."""
    changed = {key: after[key] for key, each in before.items() if after[key] != addresses_of(each)}
    denied = [(before[key], had) for key in changed if not (had := addresses_of(before[key])) <= after[key]]
    if not denied:  # otherwise the two controllers had different free addresses for the newcomers
        denied = [(service, theirs) for service, theirs, ours in outcomes if len(ours) < len(theirs)]
    for service, addresses in denied:
        exception = find_exception(generated, service, addresses, before)
        assert exception, f"Crier denies {key_of(service)} what MetalLB gave it: {addresses}\n{generated}"

    predicted = [each for each in preflight["changes"] if each["change"] != "unannounced"]
    assert {each["service"]: {*each["after"]} for each in predicted} == changed


def check_outages(generated, preflight, services, before, after):
    """Check that the preflight names each Service that is no longer served, and that the docs explain it."""
    unanswered = {key for key, _ in before.layer2} - {key for key, _ in after.layer2}
    unrouted = {each[:2] for each in before.routes} - {each[:2] for each in after.routes}
    suspects = [{key} for key in unanswered]
    # The routers do not tell to which of the Services with an address a route belongs.
    suspects += [
        {key for key, each in services.items() if address in addresses_of(each)} for address, _ in unrouted
    ]
    for keys in suspects:
        named = keys & {each["service"] for each in preflight["changes"]}
        assert named, f"the preflight misses the outage of {keys}\n{generated}"
        for key in named:
            exception = find_outage_exception(generated, services[key], services)
            assert exception, f"Crier does not announce {key}, but MetalLB did\n{generated}"
