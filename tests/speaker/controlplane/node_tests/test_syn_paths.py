"""Tests on which interface, from which address and to which MAC address a test SYN goes.  No packet is sent.

Both nodes have eth0 in 10.0.0.0/24, where they gossip, and eth1 in 10.1.0.0/24 and fd01::/64.
"""

from __future__ import annotations

from contextlib import nullcontext
from unittest.mock import AsyncMock, MagicMock

import pytest
from msgspec.structs import replace

from crier.documents.lan_document import LanConnection
from crier.documents.move_tests import Tally, Verdict
from crier.net import lan_client
from crier.net.lan_client import Reply
from crier.net.packets import ip_to_bytes
from speaker.controlplane.node_tests import syns
from speaker.features.handovers.target_tests import judge_target
from speaker.ipc import messages
from speaker.ipc.dataplane_state import DataPlaneState
from tests.speaker.controlplane.pages.builders import planned

GOSSIP_PORT = 7946
MACS = {ip_to_bytes("10.0.0.2"): b"node-0", ip_to_bytes("10.1.0.2"): b"node-1"}
NODE = messages.MemberStatus("node", "10.0.0.2", GOSSIP_PORT, "alive", True)
TESTER = messages.MemberStatus("tester", "10.0.0.1", GOSSIP_PORT, "alive", True)
OWN = {"10.0.0.1": "eth0", "10.1.0.1": "eth1", "fd01::1": "eth1"}
SUBNETS = {"10.0.0.0/24": "eth0", "10.1.0.0/24": "eth1", "fd01::/64": "eth1"}


class Lan:
    """Stands in for the sockets.  The node accepts `open_ports`, and refuses `closed_ports`."""

    def __init__(self, monkeypatch):
        self.sent, self.open_ports, self.closed_ports = [], {80, GOSSIP_PORT}, set()
        self.dataplane = DataPlaneState(messages.Hello(messages.PROTOCOL, "tester", 0, True, 1))
        self.dataplane.addresses = messages.NodeAddresses(
            tuple(messages.InterfaceAddress(*each) for each in OWN.items()),
            tuple(messages.InterfaceSubnet(*each) for each in SUBNETS.items()),
            (messages.LanLink(2, "eth0", b"test-0"), messages.LanLink(3, "eth1", b"test-1")),
        )
        self.rounds = syns.SynRounds(self.dataplane, balance=False)
        self.set_members(NODE, macs={"node": MACS, "tester": MACS})
        monkeypatch.setattr(lan_client, "SynSender", lambda *ends: Sender(self, *ends))
        monkeypatch.setattr(lan_client, "reserve_silent_ports", lambda *_: nullcontext([40000]))

    def set_members(self, *members, macs):
        self.dataplane.store_report(messages.Members((*members, TESTER), joined=True, macs_by_address=macs))
        self.rounds.handle_members()

    async def send(self, vip="10.1.0.100", node="node"):
        return list(map(Tally.of, await self.rounds.send({LanConnection(node, vip, 80): 2}, 1.0)))


class Sender:
    mac = b"tester"

    def __init__(self, lan, interface, source):
        self._lan, self._start = lan, (interface, str(source))

    async def send(self, frames, *_):
        frames = list(frames)
        self._lan.sent += [(*self._start, each.mac, each.port) for each in frames]
        replying = self._lan.open_ports | self._lan.closed_ports
        return [
            Reply(place, each.port in self._lan.open_ports, "")
            for place, each in enumerate(frames)
            if each.port in replying
        ]

    def close(self):
        pass


@pytest.fixture
def lan(monkeypatch):
    return Lan(monkeypatch)


@pytest.mark.parametrize(
    ("vip", "path"),
    [
        ("10.1.0.100", ("eth1", "10.1.0.1", b"node-1")),
        ("fd01::100", ("eth1", "fd01::1", b"node-1")),
        ("192.0.2.1", ("eth0", "10.0.0.1", b"node-0")),  # outside all subnets
    ],
)
async def test_a_syn_takes_the_path_of_the_vips_clients(lan, vip, path):
    assert await lan.send(vip) == [Tally(2, 0)]
    assert lan.sent == [(*path, 80)] * 2


@pytest.mark.parametrize(("open_ports", "results"), [({GOSSIP_PORT}, [Tally(2, 2)]), (set(), [])])
async def test_silence_counts_only_if_the_control_gets_a_reply(lan, open_ports, results):
    lan.open_ports = open_ports
    assert await lan.send() == results


async def test_a_vip_of_a_family_that_the_tester_lacks_has_no_result(lan):
    assert await lan.send("2001:db8::1") == []


@pytest.mark.parametrize("node", ["tester", "unknown"])
async def test_only_a_known_peer_gets_syns(lan, node):
    assert (await lan.send(node=node), lan.sent) == ([], [])


async def test_no_syn_leaves_before_the_tester_knows_its_addresses(lan):
    lan.dataplane.addresses = None
    assert await lan.send() == []


async def test_a_peer_outside_the_testers_subnets_gets_no_syn(lan):
    lan.set_members(
        replace(NODE, address="172.16.0.2"), macs={"node": {ip_to_bytes("172.16.0.2"): b"remote"}}
    )
    assert await lan.send("192.0.2.1") == []


@pytest.mark.parametrize("away", [True, False])
async def test_a_mac_address_outlasts_gossip_only_while_the_node_keeps_its_vips(lan, away):
    lan.set_members(replace(NODE, address="", reachable=False, away=away), macs={})
    assert await lan.send() == [Tally(2, 0)] * away


async def test_a_reset_needs_no_control(lan):
    lan.open_ports, lan.closed_ports = set(), {80}
    assert (await lan.send(), len(lan.sent)) == ([Tally(2, 2)], 2)


async def test_a_node_without_an_interface_on_the_vips_subnet_gets_no_syn(lan):
    lan.set_members(
        NODE, macs={"node": {ip_to_bytes("10.0.0.2"): b"node-0", ip_to_bytes("172.16.0.2"): b"remote"}}
    )
    assert await lan.send() == []


@pytest.mark.parametrize(
    ("open_ports", "verdict"),
    [({80}, Verdict.PASSED), ({GOSSIP_PORT}, Verdict.FAILED), (set(), Verdict.UNTESTED)],
)
async def test_the_target_of_a_move_fails_only_if_the_control_gets_a_reply(lan, open_ports, verdict):
    lan.open_ports = open_ports
    context = MagicMock(send_test_syns=lan.rounds.send, connect_half_open=AsyncMock(return_value=[]))
    ports = {messages.TcpPort("10.1.0.100", 80): planned(("TCP", 80))}
    assert await judge_target(context, ports, "node") is verdict


async def test_a_target_that_forwards_connections_fails_although_its_firewall_drops_the_control(lan):
    lan.open_ports = set()
    context = MagicMock(send_test_syns=lan.rounds.send, connect_half_open=AsyncMock(return_value=[]))
    context.find_persistent_peers.return_value = {"node"}
    ports = {messages.TcpPort("10.1.0.100", 80): planned(("TCP", 80))}
    assert await judge_target(context, ports, "node") is Verdict.FAILED
