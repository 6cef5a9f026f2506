"""Nodes that do not hear each other on the clients' LAN, while gossip uses a second one.  Real speakers.

The fixture `cluster` has a client and the data planes a, b and c; a owns `V4`.  `vip` and `events` return
their reports, and `wait_for_arp` the MAC addresses that reply to the client.  The speakers check each VIP by
their own ARP requests.  `is_isolated` says that not even a node's own address replies, `unanswered` that only
the VIP does not, and `unheard` that the owner has found its own replies lost.  `stand_in_for` names a living
node without a speaker: another speaker is `answering` with that node's MAC address, so the VIP does not move.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from tests.speaker.dataplane.on_lan import V4, has_members, wait_for_arp
from tests.speaker.lan import Station, lan, run
from tests.speaker.running import DataPlane, dataplane
from tests.tools.waiting import wait_until

pytestmark = [pytest.mark.netns, pytest.mark.system]


def add_second_lan(nodes: list[Station]) -> None:
    switch = nodes[0].lan.bridge
    run("ip", "-n", switch, "link", "add", "br1", "up", "type", "bridge")
    for node in nodes:
        node.attach("eth1")
        node.ipv4 = f"10.78.0.{node.number}"  # the address for gossip
        node.ip("address", "add", f"{node.ipv4}/24", "dev", "eth1")
        run("ip", "-n", switch, "link", "set", f"{node.name}-eth1", "master", "br1")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[tuple[Station, list[DataPlane]]]:
    environ = {"CRIER_STAND_IN_TIME": "300", "CRIER_SELF_CHECK_INTERVAL": "1"}
    # One tier of three equally preferred nodes, so the VIP does not move back to a.
    vip = {"address": V4, "candidates": [*"abc"], "interfaces": ["eth0"], "tiers": [3], "in_subnet": True}
    vip["only_pod_node"] = "a"  # with a pod elsewhere, the VIP would leave a few seconds after a crash
    with lan(["client", "a", "b", "c"]) as (client, *nodes), ExitStack() as stack:
        add_second_lan(nodes)
        speakers = [
            stack.enter_context(dataplane(node, tmp_path / node.name, gossip=True, environ=environ))
            for node in nodes
        ]
        for speaker in speakers:
            speaker.set_vips(vip, seeds=tuple(node.ipv4 for node in nodes))
        for speaker in speakers:
            wait_until(partial(has_members, speaker, {*"abc"}))
        wait_until(lambda: [each.vip(V4)["answering"] for each in speakers] == [True, False, False])
        yield client, speakers


def test_isolated_ports_are_no_fault_and_a_crash_moves_nothing(cluster) -> None:
    client, (a, b, c) = cluster
    for name in "abc":
        run("bridge", "-n", client.lan.bridge, "link", "set", "dev", f"{name}-eth0", "isolated", "on")
    wait_until(lambda: b.vip(V4)["is_isolated"] and c.vip(V4)["is_isolated"])
    assert not b.events("unanswered") + c.events("unanswered") + a.events("unheard")
    a.process.kill()
    wait_until(lambda: b.vip(V4)["answering"])
    for _ in range(3):  # wait for three checks by c, which must not move the VIP
        before = c.vip(V4)["answered_at"]
        wait_until(lambda before=before: c.vip(V4)["answered_at"] > before)
    assert b.vip(V4)["stand_in_for"] == "a"
    client.run("ping", "-c1", "-W1", V4, check=False)
    wait_until(lambda: a.station.mac() in client.ip("neighbour", "show", V4))


def test_a_firewall_that_admits_only_gossip_on_its_own_lan_moves_nothing(cluster) -> None:
    client, (a, b, c) = cluster
    accept = "ct state established accept; iifname eth1 th dport 7946 accept;"
    chain = f"chain input {{ type filter hook input priority 0; policy drop; {accept} }};"
    for node in (a, b, c):
        node.station.run("nft", f"table inet firewall {{ {chain} }}")
    a.process.kill()
    wait_until(lambda: b.vip(V4)["answering"])
    for _ in range(3):
        before = c.vip(V4)["answered_at"]
        wait_until(lambda before=before: c.vip(V4)["answered_at"] > before)
    assert b.vip(V4)["stand_in_for"] == "a"
    run("ip", "-n", client.lan.bridge, "link", "set", "a-eth0", "nomaster")
    wait_until(lambda: b.vip(V4)["answering"] and not b.vip(V4)["stand_in_for"])


def test_a_node_that_loses_its_speaker_and_its_port_loses_the_vip(cluster) -> None:
    client, (a, b, _) = cluster
    run("ip", "-n", client.lan.bridge, "link", "set", "a-eth0", "nomaster")
    a.process.kill()
    wait_until(lambda: b.vip(V4)["answering"] and not b.vip(V4)["stand_in_for"])
    assert wait_for_arp(client) == {b.station.mac()}


def test_the_only_owner_gives_its_vip_away_if_only_the_replies_for_vips_are_lost(cluster) -> None:
    client, (a, b, _) = cluster
    rules = (
        "add table bridge wifi",
        "add chain bridge wifi forward { type filter hook forward priority 0; }",
        f"add rule bridge wifi forward oifname a-eth0 arp daddr ip {V4} drop",
    )
    run("ip", "netns", "exec", client.lan.bridge, "nft", "; ".join(rules))
    wait_until(lambda: a.events("unheard"))
    wait_until(lambda: wait_for_arp(client) == {b.station.mac()})
