"""MetalLB's real controller allocates, and Crier's takes over: no Service may notice.

CRIER_FIRST_SEED moves the seeds of the long run.
"""

import json
import os
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

from crier.kube import resources
from crier.kube.client import Api
from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.transport import Transport
from lab.comparison import metallb
from lab.kube import start_kube
from tests.allocator.clusters import SYSTEM, Cluster, clear, open_controller
from tests.crier_cli.command import crier
from tests.e2e.differential.generator import NAMESPACES, PEER, generate
from tests.e2e.migration.metallb_source import source
from tests.tools.places import free_port
from tests.tools.shared_api import at_rest, delete_all
from tests.tools.waiting import until

FIRST_SEED = int(os.environ.get("CRIER_FIRST_SEED", "0"))
QUICK, ALL = 12, 200
SEEDS = [
    *range(QUICK),
    *(pytest.param(FIRST_SEED + each, marks=pytest.mark.long) for each in range(QUICK, ALL)),
]
COMPATIBILITY = (Path(__file__).parents[3] / "docs/compatibility.md").read_text()


@pytest.fixture(scope="module")
def kube(kube_programs):
    """An API server with MetalLB's own CRDs."""
    with start_kube(kube_programs) as kube:
        kube.kubectl("create", "-f", str(source(metallb.VERSION) / "config/crd/bases"))
        kube.kubectl("wait", "--for=condition=Established", "--timeout=120s", "crd", "--all")
        for name in {SYSTEM, *NAMESPACES} - {"default"}:
            kube.rest.create(resources.NAMESPACES.path(), {"metadata": {"name": name}})
        pod = {"metadata": {"name": "controller-0"}, "spec": {"containers": [{"name": "c", "image": "none"}]}}
        kube.rest.create(resources.PODS.path(SYSTEM), pod)
        yield kube


def set_up(kube, generated):
    def create(resource, item):
        path = resource.path(item["metadata"].get("namespace", SYSTEM))
        kube.rest.create(path, {"apiVersion": resource.api_version, "kind": resource.kind, **item})

    clear(kube)
    delete_all(kube, resources.NODES.path())
    for name, tier in generated.tiers.items():
        delete_all(kube, resources.SERVICES.path(name), resources.EVENTS.path(name))
        kube.rest.merge(resources.NAMESPACES.path(name=name), {"metadata": {"labels": {"tier": tier}}})
    peer = {"metadata": {"name": "tor"}, "spec": {"myASN": 64500, "peerASN": 64501, "peerAddress": PEER}}
    for resource, items in (
        (resources.NODES, generated.nodes),
        (resources.IP_ADDRESS_POOLS, generated.pools),
        (resources.L2_ADVERTISEMENTS, [{"metadata": {"name": "all"}}]),
        (resources.BGP_PEERS, [peer] * generated.has_peer),
        (resources.SERVICES, generated.services),
    ):
        for item in items:
            create(resource, item)


@contextmanager
def run_metallb(programs, kube):
    ports = f"--health-probe-port={free_port()}", f"--port={free_port()}"
    environ = {
        "KUBECONFIG": str(kube.kubeconfig),
        "METALLB_NAMESPACE": SYSTEM,
        "METALLB_POD_NAME": "controller-0",
    }
    with subprocess.Popen([*programs.controller, *ports, "--log-level=error"], env=environ) as process:
        try:
            yield
        finally:
            process.kill()


def key_of(service):
    return "{namespace}/{name}".format(**service["metadata"])


def addresses_of(service):
    return {each["ip"] for each in service["status"]["loadBalancer"].get("ingress", ())}


def read_services(kube):
    return {key_of(each): each for each in kube.rest.get(resources.SERVICES.path())["items"]}


async def try_service(cluster, service):
    """Create a Service, wait for the controller's decision, and delete it.  Return its addresses."""
    name, namespace = service["metadata"]["name"], service["metadata"]["namespace"]
    uid = json.loads(await cluster.api.create(resources.SERVICES, service, namespace=namespace))["metadata"][
        "uid"
    ]

    def find_addresses():
        found = cluster.services.objects.get(key_of(service))
        return addresses_of(found) if found and found["metadata"]["uid"] == uid else set()

    def is_refused():
        events = cluster.events.objects.values()
        return any(
            (each["involvedObject"].get("uid"), each["reason"]) == (uid, "AllocationFailed")
            for each in events
        )

    await until(lambda: find_addresses() or is_refused())
    addresses = find_addresses()
    await cluster.api.delete(resources.SERVICES, name, namespace=namespace)
    return addresses


def selects_no_namespace(generated, addresses):
    for pool in generated.pools:
        allocation = pool["spec"].get("serviceAllocation", {})
        tiers = {each["matchLabels"]["tier"] for each in allocation.get("namespaceSelectors", ())}
        is_their_pool = any(
            addresses.intersection(each) for each in generated.offers[pool["metadata"]["name"]].values()
        )
        if is_their_pool and tiers and "namespaces" not in allocation:
            return tiers.isdisjoint(generated.tiers.values())
    return False


def find_exception(generated, service, addresses, existing):
    """Return the words of docs/compatibility.md by which Crier may deny MetalLB's addresses to a Service."""
    if selects_no_namespace(generated, addresses):
        return "`namespaceSelectors` match no namespace"
    if key_of(service) in existing:
        return None
    in_use = {each["address"] for node in generated.nodes for each in node["status"]["addresses"]}
    if set(service["spec"].get("externalIPs", ())) - in_use:
        return "**`spec.externalIPs`** can request an address"
    in_use.update([PEER] * generated.has_peer, *(each["spec"]["clusterIPs"] for each in existing.values()))
    return "certainly in use" if addresses & in_use else None


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("metallb_programs", [metallb.VERSION], indirect=True)
async def test_services_keep_their_addresses_as_the_preflight_predicts(kube, metallb_programs, seed):
    generated, access = generate(seed), from_kubeconfig(str(kube.kubeconfig))
    set_up(kube, generated)
    cluster = Cluster(Api(Transport(access)), access)
    async with cluster.watched():
        with run_metallb(metallb_programs, kube):
            for _ in range(2):  # MetalLB's first pass over all Services may begin with the marker
                await cluster.rest()
            from_metallb = [await try_service(cluster, each) for each in generated.newcomers]
        before = read_services(kube)
        preflight = await trio.to_thread.run_sync(crier, kube.kubeconfig, "check", "--cluster", "-o", "json")
        async with open_controller(cluster) as controller:
            await cluster.rest()
            after = await until(lambda: read_if_written(kube, controller))
            from_crier = [await try_service(cluster, each) for each in generated.newcomers]
    await at_rest(cluster.apis)

    changed = {key: after[key] for key, each in before.items() if after[key] != addresses_of(each)}
    denied = [(before[key], had) for key in changed if not (had := addresses_of(before[key])) <= after[key]]
    if not denied:  # otherwise the newcomers have met other clusters
        outcomes = zip(generated.newcomers, from_metallb, from_crier, strict=True)
        denied = [(service, theirs) for service, theirs, ours in outcomes if len(ours) < len(theirs)]
    for service, addresses in denied:
        exception = find_exception(generated, service, addresses, before)
        assert exception, f"Crier denies {key_of(service)} what MetalLB gave it: {addresses}\n{generated}"
        assert exception in COMPATIBILITY

    predicted = json.loads(preflight.stdout)["changes"]
    assert {
        each["service"]: {*each["after"]} for each in predicted if each["change"] != "unannounced"
    } == changed
    assert preflight.returncode == (1 if predicted else 0), preflight.stdout


def read_if_written(kube, controller):
    """Return the addresses of all Services; None while the controller has decisions left to write."""
    found = {key: addresses_of(each) for key, each in read_services(kube).items()}
    decided = {
        key: set(map(str, each.addresses)) for key, each in controller.allocator.table.assignments.items()
    }
    return found if {key: each for key, each in found.items() if each} == decided else None
