"""Tests which VIPs count as idle, so that they can move without connection persistence."""

from __future__ import annotations

import socket
from ipaddress import ip_address

import pytest

from crier.net import conntrack
from speaker.features.handovers.idle_vips import IdleVips

VIP = "10.20.30.1"
TCP_ESTABLISHED, TCP_TIME_WAIT = 3, 7


def entry(
    port: int, tcp_state: int, protocol: int = socket.IPPROTO_TCP, status=conntrack.IPS_ASSURED
) -> conntrack.Entry:
    flow = conntrack.FlowTuple(bytes(4), ip_address(VIP).packed, protocol, port, 80)
    # The fields: original, reply, ID, status, timeout, TCP state, and two that do not matter.
    return conntrack.Entry(flow, flow, port, conntrack.IPS_DST_NAT | status, 100, tcp_state, b"", b"")


def test_a_vip_is_idle_without_open_and_new_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    idle_vips = IdleVips()
    monkeypatch.setattr(conntrack, "decode", lambda body, _: body)
    monkeypatch.setattr(conntrack, "peek_original_destination", lambda body, _: body.original.destination)

    def is_idle(*entries: conntrack.Entry) -> bool:
        monkeypatch.setattr(conntrack, "dump", lambda _: entries)
        return VIP in idle_vips.find_idle([VIP, "10.20.30.2"])

    closed, established, udp = (
        entry(1, TCP_TIME_WAIT),
        entry(2, TCP_ESTABLISHED),
        entry(3, 0, socket.IPPROTO_UDP),
    )
    assert [is_idle(), is_idle(), idle_vips.has_seen_dnat] == [False, True, False]
    assert [is_idle(closed), is_idle(closed), idle_vips.has_seen_dnat] == [False, True, True]
    assert is_idle(entry(5, conntrack.TCP_CLOSE, status=conntrack.IPS_SEEN_REPLY)), "a test SYN"
    assert is_idle(entry(4, 0, socket.IPPROTO_ICMP))
    assert [is_idle(established, closed), is_idle(established), is_idle(udp), is_idle(udp)] == [False] * 4


def test_no_vip_is_idle_if_conntrack_cannot_be_read(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_version: int):
        raise PermissionError

    monkeypatch.setattr(conntrack, "dump", refuse)
    idle_vips = IdleVips()
    assert idle_vips.find_idle([VIP]) == idle_vips.find_idle([VIP]) == set()
