"""Tests `crier drill` with real speakers in layer 2.

The tests share one lab.  It has `--balance` and connection persistence, which both let other nodes serve than
the one where a packet enters.  The lab's API serves no logs, so the drill reports no `followed_ms` here.
"""

import json
import signal
import time

import pytest
import trio
from scapy.layers.inet6 import ICMPv6ND_NA
from scapy.utils import rdpcap

from crier_cli.drill.service import find_takeover
from lab.host import netns
from lab.node.kubelet import SYSTEM
from tests.e2e.drill.site import open_site
from tests.tools.waiting import wait_until

pytestmark = [pytest.mark.system, pytest.mark.root]

CACHE_LIFETIME = 5
METALLB = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}"


@pytest.fixture(scope="module")
def site():
    with open_site(balance=True) as opened:
        yield opened


def find_takeovers(site, address):
    """Return when each node has last taken the address over."""
    logs = {node: site.cluster.speaker(node).log.read_bytes() for node in site.cluster.lan.nodes}
    return {node: find_takeover(log, address) for node, log in logs.items()}


def add_pool(site, name, addresses):
    pool = {"addresses": [addresses], "autoAssign": False}
    for kind, spec in (("IPAddressPool", pool), ("L2Advertisement", {"ipAddressPools": [name]})):
        manifest = {
            "apiVersion": "metallb.io/v1beta1",
            "kind": kind,
            "metadata": {"name": name},
            "spec": spec,
        }
        site.api.create(f"{METALLB}/{kind.lower()}s", manifest)


def test_behind_a_router_that_follows_it_passes_and_moves_no_other_vip(site):
    result = site.finish(site.start(site.outside), 0)
    assert result["verdict"].startswith("your network follows a move")
    for step in result["steps"]:
        assert (step["entry_nodes"], step["connections_kept"]) == ([step["node"]], 20)
    takeovers = find_takeovers(site, result["address"])
    assert [step["node"] for step in result["steps"]] == sorted(takeovers, key=takeovers.get)
    assert max(takeovers.values()) < time.time()
    (web,) = site.cluster.kubelet.addresses()["web"]
    assert max(filter(None, find_takeovers(site, web).values())) < min(takeovers.values())
    assert json.loads((site.report / "report.json").read_text()) == result
    assert result["verdict"] in (site.report / "timeline.svg").read_text()


def test_a_router_that_ignores_gratuitous_arp_is_named_although_nothing_is_lost(site):
    with site.ignoring_gratuitous_arp():
        result = site.finish(site.start(site.outside), 1)
    (step,) = result["steps"]
    assert result["verdict"].startswith(f"your router still sends to {result['nodes'][0]} after 1")
    assert "accept gratuitous ARP" in result["remedy"]
    assert (step["probes_lost"], step["connections_kept"], step["entered_ms"]) == (0, 20, None)


def test_a_router_that_only_refreshes_its_cache_fails_too(site):
    add_pool(site, "single", "172.30.0.170/32")
    with site.ignoring_gratuitous_arp():
        drill = site.start(site.outside, "--pool=single", "--node=node-2")
        site.wait_for(drill, "Testing")
        wait_until(lambda: find_takeovers(site, "172.30.0.170")["node-2"])
        time.sleep(CACHE_LIFETIME)
        netns.ip(site.router.netns, "neigh flush to 172.30.0.170")
        result = site.finish(drill, 1)
    assert result["verdict"].startswith("your router followed the move only after")


def test_on_the_lan_it_shows_and_saves_the_frames_of_a_move_to_a_cordoned_node(site):
    site.cluster.kubelet.cordon("node-2", True)
    try:
        result = site.finish(site.start(site.lan, "--ipv6", "--node=node-2", may_capture=True), 0)
    finally:
        site.cluster.kubelet.cordon("node-2", False)
    (step,) = result["steps"]
    assert any(f"unsolicited NA: {result['address']} is at node-2" in line for line in step["frames"])
    assert any(ICMPv6ND_NA in frame for frame in rdpcap(str(site.report / "frames.pcap")))


def test_a_second_drill_never_moves_the_same_address(site):
    add_pool(site, "small", "172.30.0.180/31")
    flags = "--pool=small", "--node=node-1"
    drills = (site.start(site.lan, *flags, system=system) for system in ("darwin", "win32"))
    assert {site.finish(drill, 0)["address"] for drill in drills} == {"172.30.0.180", "172.30.0.181"}
    site.finish(third := site.start(site.lan, *flags), 1)
    (line,) = third.tail().splitlines()
    assert "try again in" in line


def test_a_client_without_a_route_gets_one_line(site):
    netns.ip(site.outside, "route add unreachable 172.30.0.192/26")
    try:
        site.finish(drill := site.start(site.outside), 1)
    finally:
        netns.ip(site.outside, "route del unreachable 172.30.0.192/26")
    (line,) = drill.tail().splitlines()
    assert "it has no route there" in line


def test_a_power_cut_that_never_comes_is_no_success(site):
    result = site.finish(site.start(site.lan, "--power-off", "--wait=1"), 1)
    assert "no failover was measured" in result["verdict"]


def test_after_a_signal_it_cleans_up_and_reports_the_finished_steps(site):
    drill = site.start(site.lan, "--power-off")
    site.wait_for(drill, "Cut the power")
    drill.send(signal.SIGTERM)
    result = site.finish(drill, 130)
    assert (result["passed"], len(result["steps"])) == (False, 1)
    assert not list(netns.members(site.lan))


def test_it_measures_a_power_off_without_the_api_and_then_the_return(site):
    drill = site.start(site.lan, "--power-off", "--node=node-1", "--node=node-3")
    site.wait_for(drill, "Cut the power or the cable of node-3")
    assert "pods of the Services default/web" in drill.log.read_text()
    site.cluster.lan.cut("control-plane", silent=True)
    site.cluster.power_off("node-3")
    site.wait_for(drill, "Bring node-3 back")
    site.cluster.lan.heal("control-plane")
    trio.run(site.cluster.power_on, "node-3")
    _, failover, comeback = site.finish(drill, 0)["steps"]
    assert failover["probes_lost"]
    assert (failover["entry_nodes"], failover["connections_kept"]) == (["node-1"], 0)
    assert (comeback["kind"], comeback["connections_kept"]) == ("return", 20)
