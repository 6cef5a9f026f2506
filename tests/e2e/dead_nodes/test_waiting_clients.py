"""Checks with a real kube-proxy that both ends of an idle connection learn that it has ended with its node.

The observer has all VIPs, and the client is behind a stateful firewall.  `app` and `local` have a pod on the
observer and one on another node, and `single` has only the former.  The tests share one lab.
"""

import re
import select
from contextlib import ExitStack

import pytest
import trio

from crier_cli.main import main
from lab.host import netns
from tests.e2e.dead_nodes.clients import Target, ask
from tests.e2e.dead_nodes.resets import assert_untouched, wait_for_reset
from tests.e2e.dead_nodes.services import LOAD_BALANCER, Endpoint, Service
from tests.e2e.dead_nodes.site import ADVERTISEMENT, OBSERVER, open_site
from tests.tools.waiting import eventually, wait_until

pytestmark = pytest.mark.system

FIREWALL = """table inet firewall { chain input { type filter hook input priority 0
    meta l4proto tcp ct state != established drop; }; }"""


@pytest.fixture(scope="module")
def shared_site(kube_programs):
    with open_site(kube_programs, 3, {}, has_bridges=True) as site:
        site.kubelet.api.merge(ADVERTISEMENT, {"spec": {"nodeSelectors": None}})
        near, far = Endpoint(site.start_pod("near", OBSERVER)), Endpoint(site.start_pod("far", "node-2"))
        addresses = site.create(
            Service("app", (near, far), spec=LOAD_BALANCER),
            Service("local", (near, far), spec={**LOAD_BALANCER, "externalTrafficPolicy": "Local"}),
            Service("single", (near,), spec=LOAD_BALANCER),
        )
        netns.nft(site.lan.client.netns, FIREWALL)
        yield site, {name: each.vips for name, each in addresses.items()}


@pytest.fixture
def site(shared_site):
    return shared_site[0]


@pytest.fixture
def connections(shared_site):
    """Gives each test idle connections that have entered through the observer, by Service."""
    site, vips = shared_site
    site.wait_until_whole()
    for attempt in eventually():
        with attempt:
            for name in vips:
                site.kubelet.place(name, OBSERVER)
            answering = {
                each["address"] for each in trio.run(site.status, OBSERVER)["vips"] if each["answering"]
            }
            assert answering == {vip for each in vips.values() for vip in each}
    with ExitStack() as stack:
        yield {
            name: [open_flow(site, vip, stack) for vip in each for _ in range(6)]
            for name, each in vips.items()
        }


def open_flow(site, vip, stack):
    for attempt in eventually(OSError):
        with attempt:
            flow = stack.enter_context(site.clients["lan"].connect(Target(vip, 80), 1))
            ask(flow)
    return flow


def count_sessions(site):
    """Return the number of connections that the pods have."""
    listings = (
        netns.run("ss", "--net", pod.netns, "-Htn", "state", "established") for pod in site.pods.all.values()
    )
    return sum(len(each.splitlines()) for each in listings)


def count_shared(site):
    """Return the number of connections of which the observer's backups were last told."""
    found = re.search(
        r"^crier_speaker_shared_connections (\d+)", trio.run(site.metrics, OBSERVER), re.MULTILINE
    )
    return int(found[1]) if found else 0


def list_all(connections):
    return [flow for flows in connections.values() for flow in flows]


def test_a_silent_owners_clients_are_reset_and_after_its_return_their_servers(site, connections):
    wait_until(lambda: count_shared(site) >= len(list_all(connections)))
    remaining = count_sessions(site) - len(connections["app"]) - len(connections["local"])
    with site.cut_off(OBSERVER):
        for flow in (*connections["app"], *connections["local"]):
            wait_for_reset(flow)
    wait_until(lambda: count_sessions(site) <= remaining)
    assert_untouched(connections["single"], "near")
    logs = "".join(site.speaker(node).log.read_text() for node in site.lan.nodes)
    assert "prompting_clients" in logs
    assert not {flow.getsockname()[0] for flow in connections["single"] if flow.getsockname()[0] in logs}


def test_a_drain_can_close_the_connections(site, connections, capsys):
    kubeconfig = "--kubeconfig", str(site.kubeconfig)
    flags = "--wait-for-connections", "--connections-timeout", "1", "--close-connections"
    remaining = count_sessions(site) - len(connections["app"]) - len(connections["single"])
    try:
        assert main(["drain", OBSERVER, *flags, *kubeconfig]) == 0
        assert "default/local (12)" in capsys.readouterr().out
        for flow in list_all(connections):
            wait_for_reset(flow)
        wait_until(lambda: count_sessions(site) <= remaining)
    finally:
        assert main(["undrain", OBSERVER, *kubeconfig]) == 0


def test_a_speaker_that_stops_ends_the_connections_only_if_its_node_shuts_down(site, connections):
    trio.run(site.stop_speaker, OBSERVER)
    site.start_speaker(OBSERVER)
    site.wait_until_whole()
    wait_until(lambda: count_shared(site) == len(list_all(connections)))
    assert select.select(list_all(connections), [], [], 0)[0] == []
    condition = {"type": "Ready", "status": "False", "message": "node is shutting down"}
    site.kubelet.api.merge(f"/api/v1/nodes/{OBSERVER}/status", {"status": {"conditions": [condition]}})
    wait_until(
        lambda: trio.run(site.status, OBSERVER)["members"],
        lambda members: any(each["doubt"] == "cordoned" for each in members),
    )
    trio.run(site.stop_speaker, OBSERVER)
    for flow in list_all(connections):
        wait_for_reset(flow)
