"""Tests that a VIP stays on its node while only the speaker is down, and a peer does proxy ARP for it.

For up to `stand_in_time` seconds, this peer, the *stand-in*, replies with the owner's MAC address.
`three_nodes` runs a client and the real speakers a, b and c in network namespaces; a `station` is such a
namespace, and outlives its `process`.  a owns `V4` and an IPv6 VIP, then come b and c; `leaving` nodes are
cordoned.  `vip` returns a speaker's status of a VIP, and `events` its events of one kind so far; `unanswered`
and `answered_by_wrong_host` come from its own ARP requests.  `arping` and `wait_for_arp` return the source
MACs of the replies' frames.  `ndisc6`, `wait_for_ndp` and a `Prober`, which sends ARP requests without a
pause, give the MAC address inside the reply.
"""

from __future__ import annotations

import signal
import subprocess
import time
from functools import partial
from pathlib import Path

import pytest

from tests.speaker import lan
from tests.speaker.dataplane.on_lan import V4, Prober, arping, ndisc6, three_nodes, wait_for_arp, wait_for_ndp
from tests.speaker.lan import Station
from tests.speaker.running import DataPlane
from tests.tools.waiting import PATIENCE, wait_until

pytestmark = [pytest.mark.netns, pytest.mark.system]

NEIGHBOUR_TIMERS = {"base_reachable_time_ms": 300, "retrans_time_ms": 50, "delay_first_probe_time": 1}
"""A neighbor entry is verified after about a second instead of half a minute."""


def receive_packets(node: DataPlane) -> None:
    """Let the node's kernel accept pings for the VIP, but not reply to ARP for it, as with kube-proxy."""
    node.station.run("sysctl", "-qw", "net.ipv4.conf.all.arp_ignore=1")
    node.station.ip("address", "add", f"{V4}/32", "dev", "lo")


def cut(node: DataPlane) -> None:
    """Take the node's port out of the bridge, as if the node had died."""
    bridge = node.station.lan.bridge
    subprocess.run(["ip", "-n", bridge, "link", "set", f"{node.station.name}-eth0", "nomaster"], check=True)


def macs(nodes: dict[str, DataPlane]) -> dict[str, str]:
    return {name: node.station.mac() for name, node in nodes.items()}


def verify_neighbours_often(client: Station) -> None:
    for family in ("ipv4", "ipv6"):
        for name, value in NEIGHBOUR_TIMERS.items():
            client.run("sysctl", "-qw", f"net.{family}.neigh.eth0.{name}={value}")


def wait_for_entry(station: Station, sender: Station) -> str:
    """Return the station's neighbor entry for the VIP, after a ping of `sender` has used it.

    A kernel verifies its entry by unicast, which the stand-in does not receive.  So the entry is FAILED at
    times, until the next packet causes a broadcast.
    """

    def ping_and_read() -> str:
        sender.run("ping", "-c", "1", "-W", "5", V4)
        return station.ip("neighbour", "show", V4)

    return wait_until(ping_and_read, lambda entry: "lladdr" in entry)


def test_a_crash_of_the_speaker_moves_nothing_and_the_end_of_its_node_moves_the_vip(tmp_path: Path) -> None:
    with three_nodes(tmp_path, stand_in_time=300) as (client, nodes):
        mac, before = macs(nodes), nodes["b"].events("took_over")
        for node in nodes.values():
            receive_packets(node)
        verify_neighbours_often(client)
        client.run("ping", "-c", "1", "-W", "5", V4)
        nodes["a"].process.kill()
        nodes["a"].process.wait(PATIENCE)
        pings = client.run("ping", "-i", "0.1", "-c", "60", "-W", "1", V4)
        assert " 0% packet loss" in pings, "the kernel verified its entry several times"
        client.ip("neighbour", "flush", "dev", "eth0")
        assert mac["a"] in wait_for_entry(client, sender=client)
        assert arping(client) == {mac["b"]}, "the frame itself comes from b"
        assert ndisc6(client) == mac["a"]
        assert nodes["b"].vip(V4)["stand_in_for"] == "a"
        assert nodes["b"].events("took_over") == before
        assert not nodes["c"].events("unanswered") + nodes["c"].events("answered_by_wrong_host")
        prober = Prober(client)
        with prober.sock:
            cut(nodes["a"])
            cut_at = time.monotonic()
            prober.probe_until(lambda: prober.last_replies_from(mac["b"], count=1))
            print(f"taken over {(time.monotonic() - cut_at) * 1000:.0f} ms after the end of the node")
        assert wait_for_ndp(client) == mac["b"]


def put_behind_router(router: Station) -> Station:
    """Return a host of the same subnet behind this station, which becomes a router with proxy ARP."""
    host = router.lan.station("host")
    lan.run("ip", "-n", router.lan.bridge, "link", "set", "host-eth0", "netns", router.namespace)
    router.ip("link", "set", "host-eth0", "name", "eth1", "up")
    router.ip("route", "add", host.ipv4, "dev", "eth1")
    router.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    for interface in ("eth0", "eth1"):
        router.run("sysctl", "-qw", f"net.ipv4.conf.{interface}.proxy_arp=1")
        router.run("sysctl", "-qw", f"net.ipv4.neigh.{interface}.proxy_delay=0")
    return host


def test_a_host_behind_a_router_with_proxy_arp_notices_no_crash(tmp_path: Path) -> None:
    with three_nodes(tmp_path, stand_in_time=300) as (router, nodes):
        mac = macs(nodes)
        for node in nodes.values():
            receive_packets(node)
        verify_neighbours_often(router)
        host = put_behind_router(router)
        wait_until(lambda: " 0% packet loss" in host.run("ping", "-c1", "-W1", V4, check=False))
        assert arping(host) == {router.mac("eth1")}
        nodes["a"].process.kill()
        assert " 0% packet loss" in host.run("ping", "-i", "0.1", "-c", "40", "-W", "1", V4)
        assert mac["a"] in wait_for_entry(router, sender=host)
        cut(nodes["a"])
        wait_until(lambda: mac["b"] in router.ip("neighbour", "show", V4))  # the router knows the new owner
        assert " 0% packet loss" in host.run("ping", "-i", "0.1", "-c", "10", "-W", "1", V4)


def test_a_speaker_that_is_updated_leaves_its_vips_where_they_are(tmp_path: Path) -> None:
    with three_nodes(tmp_path, stand_in_time=300) as (client, nodes):
        mac, before = macs(nodes), nodes["b"].events("took_over")
        prober = Prober(client)
        with prober.sock:
            prober.probe_until(lambda: prober.last_replies_from(mac["a"]))
            owned = len(nodes["a"].events("took_over"))
            nodes["a"].process.send_signal(signal.SIGTERM)
            prober.probe_until(lambda: nodes["a"].process.poll() is not None)
            assert nodes["a"].process.returncode == 0
            nodes["a"].start()  # the new process reports `took_over` for its own VIPs
            prober.probe_until(lambda: len(nodes["a"].events("took_over")) > owned)
            prober.probe_until(lambda: not nodes["b"].vip(V4)["answering"])  # b no longer stands in
            wait_until(prober.read)  # the last request has its reply
        # `requests` has each request's unique sender IP, and `replies` pairs of that IP and a MAC address.
        assert {who for _, who in prober.replies} == {mac["a"]}
        assert set(prober.requests) <= {asker for asker, _ in prober.replies}, "each question had an answer"
        assert nodes["b"].events("took_over") == before


def test_a_speaker_that_starts_takes_nothing_from_a_node_that_lives_without_its_speaker(
    tmp_path: Path,
) -> None:
    """The restarted speaker of b has never seen the one of a.  It learns from c that node a lives."""
    with three_nodes(tmp_path, stand_in_time=300) as (client, nodes):
        mac, before = macs(nodes), {name: len(node.events("took_over")) for name, node in nodes.items()}
        for name, successor in (("a", "b"), ("b", "c")):
            nodes[name].process.kill()
            nodes[name].process.wait(PATIENCE)
            wait_until(partial(nodes[successor].events, "stands_in"))
        nodes["b"].start()
        wait_until(lambda: nodes["b"].vip(V4)["owner"] == "a")  # b knows that a has the VIPs
        wait_until(lambda: nodes["c"].vip(V4)["stand_in_for"] == "a")
        assert ndisc6(client) == mac["a"]
        assert {name: len(node.events("took_over")) for name, node in nodes.items()} == before


def test_a_speaker_whose_node_leaves_hands_its_vips_over(tmp_path: Path) -> None:
    with three_nodes(tmp_path, stand_in_time=300, leaving=("a",)) as (client, nodes):
        mac = macs(nodes)
        nodes["a"].stop()
        assert wait_for_arp(client) == {mac["b"]}


def test_a_vip_moves_where_a_switch_drops_the_replies_of_the_stand_in(tmp_path: Path) -> None:
    """As with ARP inspection, b's replies with a's MAC address get lost.  c notices, so b takes over."""
    with three_nodes(tmp_path, stand_in_time=300) as (client, nodes):
        mac, before = macs(nodes), nodes["b"].events("took_over")
        rules = (
            "add table bridge inspection",
            "add chain bridge inspection forward { type filter hook forward priority 0; }",
            f"add rule bridge inspection forward ether saddr {mac['b']} arp saddr ether {mac['a']} drop",
        )
        subprocess.run(
            ["ip", "netns", "exec", client.lan.bridge, "nft", "; ".join(rules)], check=True, timeout=PATIENCE
        )
        nodes["a"].process.kill()
        wait_until(lambda: nodes["b"].events("stands_in"))
        assert wait_for_arp(client) == {mac["b"]}
        wait_until(lambda: nodes["b"].events("took_over") != before)
