"""Runs the resources and the router configurations of the BGP guides with real speakers and routers.

Only the addresses differ from the pages.  `frr` and `bird` have the guide's configurations, which name all
nodes.  Each test begins with the guide's first example, whose peer is `frr`, and a Service at `WEB`.
"""

import pytest

from lab.host import netns
from tests.e2e.routed import guide
from tests.e2e.routed.stage import POOL4, POOL6
from tests.tools.waiting import wait_until

pytestmark = [pytest.mark.system, pytest.mark.netns]

WEB = "198.51.100.1"
CALICOS_BIRD = """
router id 172.30.0.11;
protocol device {}
protocol static { ipv4; route 10.244.1.0/26 blackhole; }
protocol bgp {
  local 172.30.0.11 as 64512; neighbor 172.30.0.254 as 64513; connect delay time 1; error wait time 1, 2;
  ipv4 { import none; export all; };
}
"""


def run_router(stage, kind, number):
    homes = stage.run.directory / "routers"
    router = kind(stage.lan, stage.processes, homes, f"r{number}", number, guide.ROUTER_ASN)
    router.start([])
    yield router
    router.stop()


@pytest.fixture(scope="module")
def frr(shared_stage):
    yield from run_router(shared_stage, guide.GuidesFrr, guide.FRR_NUMBER)


@pytest.fixture(scope="module")
def bird(shared_stage):
    yield from run_router(shared_stage, guide.GuidesBird, guide.BIRD_NUMBER)


def apply(stage, words):
    for resource in guide.read_resources(words):
        kind, name = resource["kind"], resource["metadata"]["name"]
        stage.delete(kind, name)
        stage.create(resource)


@pytest.fixture(autouse=True)
def guides_resources(stage, frr, bird):
    stage.delete("IPAddressPool", "pool")
    apply(stage, guide.FIRST_EXAMPLE)
    stage.service("web", WEB)
    yield
    stage.delete("IPAddressPool", "routed")
    stage.make("IPAddressPool", "pool", addresses=[POOL4, POOL6])


def wait_for_communities(router, prefix, *wanted):
    wait_until(
        lambda: [set(each.communities) for each in router.known(prefix)],
        lambda found: found == [set(wanted)] * 3,
    )


def test_the_first_example_spreads_the_pool_and_fails_over_by_gossip(stage, frr):
    stage.make("IPAddressPool", "other", addresses=["203.0.113.0/28"])
    try:
        stage.make("BGPAdvertisement", "other", ipAddressPools=["other"])
        stage.service("other", "203.0.113.1")
        wait_until(lambda: stage.session("node-1", "router"), lambda found: found.get("sent") == 2)
        wait_until(
            frr.fib, lambda found: found == {WEB: stage.addresses}
        )  # the filter refuses the other pool
        wait_until(lambda: stage.session("node-1", "router")["med"])
    finally:
        stage.delete("IPAddressPool", "other")


@pytest.mark.parametrize("name", ["frr", "bird"])
def test_a_router_has_all_nodes_as_next_hops_with_bfd(stage, name, request):
    router = request.getfixturevalue(name)
    if name == "frr":
        router.add_bfd()
    apply(stage, "kind: BFDProfile")
    stage.change("BGPPeer", "router", peerAddress=router.address, bfdProfile="steady")
    stage.hops(router, WEB, stage.addresses)
    wait_until(lambda: stage.session("node-1", "router"), lambda found: found["bfd"] == "Up")
    wait_until(lambda: stage.session("node-1", "router")["bfd_time"] == 1.5)


def test_each_node_peers_with_the_router_of_its_rack(stage, frr, bird):
    try:
        stage.label("node-1", rack="1")
        stage.label("node-2", rack="2")
        stage.delete("BGPPeer", "router")
        apply(stage, "rack-2")
        stage.hops(frr, WEB, stage.at("node-1"))
        stage.hops(bird, WEB, stage.at("node-2"))
        stage.change("BGPAdvertisement", "routed", peers=["rack-1"])
        stage.hops(bird, WEB, stage.at())
    finally:
        for node in stage.lan.nodes:
            stage.label(node, rack=None)


def test_the_router_gets_named_and_numeric_communities(stage, frr):
    apply(stage, "kind: Community")
    wait_for_communities(frr, f"{WEB}/32", "64512:100", "64512:200", "64512:1:2")


def test_the_router_may_pass_on_only_the_aggregate(stage, frr):
    apply(stage, "aggregationLength")
    wait_for_communities(frr, f"{WEB}/32", "noAdvertise")
    wait_for_communities(frr, "198.51.100.0/24")


def test_a_speaker_peers_beside_the_nodes_own_bird(stage, frr, tmp_path):
    node, second_address = stage.lan.nodes["node-1"].netns, "172.30.0.111"
    stage.delete("BGPPeer", "router")
    stage.up(frr, nodes=[])
    (tmp_path / "bird.conf").write_text(CALICOS_BIRD)
    command = ["bird", "-f", "-c", str(tmp_path / "bird.conf"), "-s", str(stage.run.directory / "calico.ctl")]
    calico = stage.processes.start("calico", command, namespace=node)
    netns.ip(node, f"address add {second_address}/24 dev eth0")
    try:
        frr.do("ip prefix-list pool seq 20 permit 10.244.0.0/16 le 32")
        frr.do("router bgp 64513", f"neighbor {second_address} peer-group nodes")
        apply(stage, "sourceAddress")
        routes = {"10.244.1.0/26": stage.at("node-1"), WEB: {second_address}}
        wait_until(frr.fib, lambda found: found == routes)
    finally:
        calico.kill_tree()
        netns.ip(node, f"address delete {second_address}/24 dev eth0")
