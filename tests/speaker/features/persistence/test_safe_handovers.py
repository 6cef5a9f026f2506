"""Tests when a speaker tells the controller that a VIP can move to the node of its pods without a reset."""

from __future__ import annotations

import socket
from dataclasses import replace
from ipaddress import ip_address

import pytest

from crier.election.candidates import ServiceOptions
from crier.election.cluster_state import ClusterView, Configuration
from crier.net import conntrack
from speaker.controlplane.l2.plan import plan
from speaker.features.persistence.idle_vips import IdleVips
from speaker.features.persistence.safe_handovers import Handover, SafeHandovers
from speaker.ipc.availability import Availability
from tests.speaker.controlplane.builders import ad_object, endpoint, node, pool_object, service, slice_of

VIP, WEB = "10.20.30.1", "default/web"
TO_B = Handover(WEB, (VIP,), "b")


def find(pods="b", *, reachable="abc", announced=(WEB,), is_pinned=False, drain="", metallb=False):
    """Return the possible handovers of node a, on which the controller has placed the Service."""
    view = ClusterView(
        {WEB: replace(service("web", VIP, placed_on="a"), is_pinned=is_pinned)},
        {WEB: (slice_of("web", *map(endpoint, pods)),)},
        {"a": node("a"), "b": node("b", drain=drain), "c": node("c")},
        Configuration.read([pool_object("lan", "10.20.30.0/24")], [ad_object()])[0],
        metallb_election=metallb,
    )
    handovers = SafeHandovers("a")
    handovers.update_plan(plan(view, "a", ServiceOptions()), view)
    return list(handovers.list_possible(announced, Availability(frozenset(reachable))))


def test_a_handover_is_possible_if_all_ready_pods_are_on_one_other_node() -> None:
    assert find() == find("bb") == [TO_B]


@pytest.mark.parametrize(
    "obstacle",
    [
        {"pods": "a"},
        {"pods": "bc"},
        {"reachable": "ac"},
        {"announced": ()},
        {"is_pinned": True},
        {"drain": "*"},
        {"metallb": True},
    ],
    ids=str,
)
def test_no_handover_is_reported_that_must_not_or_would_not_happen(obstacle) -> None:
    assert find(**obstacle) == []


def test_a_report_of_idle_vips_is_renewed_ever_more_rarely() -> None:
    handovers = SafeHandovers("a")
    times = [handovers.report_idle([TO_B], float(now))[WEB].idle_at for now in range(0, 3600, 2)]
    assert len(set(times[:4])) == 4
    assert 60 <= len(set(times)) < 80
    assert handovers.report_idle([], 3600.0) == {}


def entry(port: int, tcp_state: int, protocol: int = socket.IPPROTO_TCP) -> conntrack.Entry:
    flow = conntrack.FlowTuple(bytes(4), ip_address(VIP).packed, protocol, port, 80)
    return conntrack.Entry(flow, flow, port, conntrack.IPS_DST_NAT, 100, tcp_state, b"", b"")


def test_a_vip_is_idle_without_open_and_new_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    idle_vips = IdleVips()
    monkeypatch.setattr(conntrack, "decode", lambda body, _: body)
    monkeypatch.setattr(conntrack, "peek_original_destination", lambda body, _: body.original.destination)

    def is_idle(*entries: conntrack.Entry) -> bool:
        monkeypatch.setattr(conntrack, "dump", lambda _: entries)
        return VIP in idle_vips.scan([VIP, "10.20.30.2"])

    closed, established, udp = entry(1, 7), entry(2, 3), entry(3, 0, socket.IPPROTO_UDP)
    assert [is_idle(), is_idle(), idle_vips.has_seen_dnat] == [False, True, False]
    assert [is_idle(closed), is_idle(closed), idle_vips.has_seen_dnat] == [False, True, True]
    assert is_idle(entry(4, 0, socket.IPPROTO_ICMP))
    assert [is_idle(established, closed), is_idle(established), is_idle(udp), is_idle(udp)] == [False] * 4


def test_no_vip_is_idle_if_conntrack_cannot_be_read(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_version: int):
        raise PermissionError

    monkeypatch.setattr(conntrack, "dump", refuse)
    idle_vips = IdleVips()
    assert idle_vips.scan([VIP]) == idle_vips.scan([VIP]) == set()
