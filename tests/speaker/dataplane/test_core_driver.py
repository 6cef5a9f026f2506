"""`DataPlane` passes gossip, the control plane's messages and the time to its core, and performs the effects.

The simulation of whole clusters drives the core itself, and so skips this code.  Here the data plane of node
a runs on a virtual clock, with a fake gossip and without interfaces.  Its peer b owns the VIP.  A takeover is
provisional until the counter of received frames shows that this node is not the one that is cut off.
A node whose speaker has stopped keeps its VIPs for `stand_in_time`, while a peer does proxy ARP for it.
"""

from __future__ import annotations

import math
from dataclasses import replace
from ipaddress import ip_address
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from crier.net import kube_proxy
from memberlist import Config, Joined, Node, State, Unreachable
from speaker.dataplane import dataplane, main
from speaker.dataplane.dataplane import DataPlane
from speaker.dataplane.l2.link_state import LinkState
from speaker.dataplane.l2.links import Excluded, Subnet
from speaker.dataplane.l2.respond import Use
from speaker.dataplane.l2.subnets import Subnets
from speaker.dataplane.ownership.messages import AwayNodeUnreachable, decode
from speaker.dataplane.ownership.record import Record
from speaker.dataplane.peers import metadata
from speaker.dataplane.peers.pinger import FIRST_PINGS, PingReply, Target
from speaker.dataplane.settings import DataPlaneSettings
from speaker.ipc import messages
from speaker.ipc.messages import AskLan, ConnectionRules, DesiredState, KubeProxyState, Vip
from speaker.node_shutdown import RebootCheck
from tests.speaker.ownership_helpers import VIP
from tests.tools.virtual import on_virtual_clock
from tests.tools.wakeups import record_steps

pytestmark = on_virtual_clock

ADDRESS, MAC = bytes([192, 0, 2, 102]), b"node-b"
"""Those of node b, which it publishes in its gossip metadata `META`."""
META = metadata.encode(metadata.MemberMetadata(macs=(MAC,), addresses=(ADDRESS,)))


class FakeGossip:
    def __init__(self, config, *, joined, on_event, **other_callbacks) -> None:
        alive = {"state": State.ALIVE, "reachable": True, "incarnation": 1, "changed_at": 0.0}
        self.members = {"b": Node("b", "192.0.2.102", 7946, meta=META, **alive)}
        self.node = self.members.get
        self.report_event = on_event
        self.report_list_of_members = lambda: joined(True)
        self.published = self.sent = metadata.MemberMetadata()
        self.has_left = False

    def set_metadata(self, encoded: bytes) -> None:
        self.published = metadata.decode(encoded)

    async def flush_metadata(self) -> None:
        self.sent = self.published

    async def leave(self) -> None:
        self.has_left = True

    def allow_joining(self) -> None:
        pass

    def send(self, names, payload) -> None:
        pass


@pytest.fixture
async def plane(monkeypatch, nursery) -> DataPlane:
    """The data plane of node a, which knows b and the VIP's owner, but has no list of all members yet."""
    monkeypatch.setattr(dataplane, "Gossip", FakeGossip)
    settings = DataPlaneSettings("a", stand_in_time=300.0, self_check_interval=3600.0)
    plane = DataPlane(settings, Config.local(name="a"), Excluded(()))
    nursery.start_soon(plane.run_timers)
    await send_desired_state(plane)
    # Gossip says: in version 1, b owns the VIP and responds for it.
    plane.ownership.handle_records([(VIP, Record(1, "b", "b"))], trio.current_time())
    plane.gossip.report_event(Joined(plane.gossip.members["b"]))
    await trio.sleep(1.0)
    return plane


async def send_desired_state(plane: DataPlane, cordoned: tuple[str, ...] = ()) -> None:
    # `tiers=(2,)` makes both candidates equally good.
    vip = Vip(VIP, services=(), candidates=("b", "a"), tiers=(2,))
    frame = messages.encode(DesiredState(1, (vip,), leaving=cordoned))
    await plane.handle(messages.decode_from_controlplane(frame[messages.HEADER :]))


async def test_a_takeover_pings_the_lost_node_sends_gratuitous_arp_and_reads_the_frame_counter(plane) -> None:
    pings, announced = [], []
    plane.core.peers.interfaces = LinkState(subnets=Subnets({Subnet.of(ADDRESS, 24): ("eth0",)}))
    plane.pings.send = lambda target, interface, port, **_: pings.append((*target, interface, port))
    plane.l2.schedule_gratuitous = lambda address, series: announced.append(str(ip_address(address)))
    plane.l2.count_frames = lambda: int(1000 * trio.current_time())  # frames keep arriving
    plane.gossip.report_list_of_members()
    await trio.sleep(1.0)

    lost = plane.gossip.members["b"] = replace(plane.gossip.members["b"], reachable=False)
    plane.gossip.report_event(Unreachable(lost))
    await trio.sleep(0.1)
    assert pings[:FIRST_PINGS] == [(ADDRESS, MAC, "eth0", 7946)] * FIRST_PINGS  # does its kernel reply?
    assert plane.ownership.owns(VIP)
    assert announced == [VIP]

    await trio.sleep(1.0)
    assert plane.ownership.frame_count_due_at == math.inf, "frames have arrived, so the takeover is final"


async def test_a_speaker_that_stops_stays_in_gossip_and_says_that_it_stops(plane) -> None:
    await plane.leave()
    assert plane.gossip.sent.stopping, "although it has no VIP to hand over"
    assert not plane.gossip.has_left


async def test_the_speaker_of_a_cordoned_node_leaves_gossip_when_it_stops(plane) -> None:
    await send_desired_state(plane, cordoned=("a",))
    await plane.leave()
    assert plane.gossip.has_left
    assert not plane.gossip.published.stopping


@pytest.mark.parametrize("ends", [True, False])
async def test_a_speaker_reports_its_own_sign_of_a_reboot_and_stays_in_gossip(
    plane, monkeypatch, ends
) -> None:
    async def get(*_):
        return kube_proxy.Reply("absent" if ends and plane.gossip.sent.stopping else "works")

    monkeypatch.setattr(kube_proxy, "http_get", get)
    sent = []
    plane.gossip.send = lambda _, payload: sent.append(decode(payload))
    await plane.handle(KubeProxyState(works=True))
    await main._leave(plane, SimpleNamespace(stop=trio.lowlevel.checkpoint), RebootCheck())
    assert (AwayNodeUnreachable("a", reboots=True) in sent, plane.gossip.has_left) == (ends, False)


async def test_a_stand_in_checks_half_open_and_takes_the_vip_when_the_ports_close(plane, monkeypatch) -> None:
    async def connect(address, port, timeout, *, half_open):
        assert (address, half_open) == ("192.0.2.102", True)
        return error

    error = None
    monkeypatch.setattr(dataplane, "find_connect_error", connect)
    plane.core.peers.interfaces = LinkState(subnets=Subnets({Subnet.of(ADDRESS, 24): ("eth0",)}))
    plane.pings.send = lambda *_, **__: None
    plane.pings.take_replies = lambda: [(Target(ADDRESS, MAC), "eth0", PingReply.ECHO)]
    plane.gossip.report_list_of_members()
    await trio.sleep(1.0)
    lost = plane.gossip.members["b"] = replace(plane.gossip.members["b"], reachable=False)
    plane.gossip.report_event(Unreachable(lost))
    await trio.sleep(1.0)
    assert plane.core.peers.view.away == {"b"}
    assert not plane.ownership.owns(VIP)

    error = ConnectionRefusedError()
    await trio.sleep(1.5)
    assert plane.ownership.owns(VIP)


async def test_a_speaker_responds_only_when_its_bpf_program_is_ready(plane) -> None:
    # The control plane reports the state of the BPF program that keeps connections alive.
    await plane.handle(ConnectionRules(ready=False, keeps=False, spreads=False))
    plane.gossip.report_list_of_members()
    assert not plane.ownership.has_joined
    await plane.handle(ConnectionRules(ready=True, keeps=True, spreads=False))
    assert plane.ownership.has_joined


async def test_a_frame_that_changes_no_deadline_does_not_wake_the_timers(plane) -> None:
    plane.gossip.report_list_of_members()
    await trio.sleep(1.0)
    plane._on_vip_used(ip_address(VIP).packed, MAC, Use.ANSWERED)
    assert not await record_steps(0.0001)


async def test_the_self_checks_look_for_moved_vips_only_after_a_decision(plane) -> None:
    plane.gossip.report_list_of_members()
    await trio.sleep(30.0)
    plane.ownership.vip_state = read_vip = Mock(wraps=plane.ownership.vip_state)
    steps = await record_steps(30.0)  # the next regular request is an hour away
    assert steps, "there were rounds"
    read_vip.assert_not_called()


async def test_a_vip_gets_an_arp_request_at_once_if_a_user_asks_who_responds(plane) -> None:
    plane.l2.resolve = lambda address, interfaces, may_probe: True  # the ARP request has been sent
    plane.gossip.report_list_of_members()
    await trio.sleep(30.0)  # the next regular request is an hour away
    asked_at = trio.current_time()
    await plane.handle(AskLan((VIP,)))
    await trio.sleep(2.0)
    assert plane.core.self_checks.monitor.evaluated_at(VIP) > asked_at
