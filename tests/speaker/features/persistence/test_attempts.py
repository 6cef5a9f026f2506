"""Tests how the BPF program counts the clients' attempts.  `test_frames.py` explains the fixture `lan`.

`watch` returns a function that gives the counters of the port `PORT` that have grown since its last call.
"""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from scapy.layers.inet import ICMP, TCP, UDP
from scapy.layers.inet6 import ICMPv6DestUnreach

from crier.documents.port_clients import Port
from speaker.features.persistence.kernel.attempts import MAX_SINGLE_LOOKUPS, AttemptCounters
from speaker.features.persistence.kernel.keys import port_key
from speaker.features.persistence.kernel.layout import Attempts, Mode, Signal
from tests.speaker.features.persistence.offline_lan import OfflineConnection
from tests.speaker.features.persistence.packets import PORTS, ip_from, ip_to
from tests.speaker.features.persistence.programs import PORT, VIPS

pytestmark = [pytest.mark.root, pytest.mark.parametrize("vip", VIPS)]
MSS = [("MSS", 1460)]
LAN = ("10.77.0.0/24", "fd77::/64")
SERVED = {"attempts": 1, "replies": 1, "served_on_lan": 1}


def watch(lan, vip, node="a", protocol="TCP", subnets=LAN, shows_known=False):
    counters, port = AttemptCounters(lan[node].program), Port(vip, protocol, PORT)
    counters.watch([port], subnets)

    def read():
        counted = counters.take_increases().get(port, Attempts())
        counted = counted if shows_known else counted._replace(of_known_clients=0)
        return {name: count for name, count in counted._asdict().items() if count}

    return read


def send_syn(lan, vip):
    connection = OfflineConnection(lan, vip, next(PORTS))
    connection.node = connection.send("S", offset=-1).ends_at
    return connection


class Session:
    """A UDP flow on node a."""

    def __init__(self, lan, vip):
        self.lan, self.vip, self.port = lan, vip, next(PORTS)
        lan["a"].write_vips(settled=[vip])
        self.datagram = ip_to(vip) / UDP(sport=self.port, dport=PORT)

    def run(self, rounds, *, replies, pause=2):
        """Send a datagram in each round.  To simulate the pause after it, move the flow's times back."""
        for _ in range(rounds):
            self.lan.send(self.datagram)
            if replies:
                self.lan["a"].transmit(ip_from(self.vip) / UDP(sport=PORT, dport=self.port))
            self.lan["a"].change_flows(
                "streams",
                lambda flow: flow._replace(
                    **{
                        name: max(0, getattr(flow, name) - pause)
                        for name in ("expires", "since", "next_byte")
                    }
                ),
            )


@pytest.mark.parametrize("sees_server", [True, False])
def test_a_connection_counts_once_also_if_a_plugin_hides_the_replies(lan, vip, sees_server):
    read = watch(lan, vip)
    connection = lan.connect(vip, sees_server=sees_server)
    connection.send(data=b"request")
    connection.reply()
    assert read() == SERVED
    assert lan["a"].program.were_replies_hidden() != sees_server


def test_a_client_outside_the_subnets_is_routed(lan, vip):
    read = watch(lan, vip, subnets=("10.78.0.0/24", "fd78::/64"))
    lan.connect(vip)
    assert read() == {"attempts": 1, "replies": 1, "served_routed": 1}


@pytest.mark.parametrize(("count", "scans"), [(MAX_SINGLE_LOOKUPS, 0), (MAX_SINGLE_LOOKUPS + 1, 1)])
def test_only_many_ports_are_read_with_a_scan_of_the_whole_table(lan, vip, count, scans, monkeypatch):
    counters = AttemptCounters(program := lan["a"].program)
    counters.watch(ports := [Port(vip, "TCP", PORT + number) for number in range(count)], LAN)
    lan.connect(vip)
    monkeypatch.setattr(table := program.maps["attempts"], "read_batches", Mock(wraps=table.read_batches))
    assert list(counters.take_increases()) == ports[:1]
    assert table.read_batches.call_count == scans


def test_a_counter_wraps_around(lan, vip):
    read = watch(lan, vip)
    lan["a"].program.maps["attempts"].put(port_key(vip, "TCP", PORT), Attempts(2**32 - 1).pack())
    read()
    send_syn(lan, vip)
    assert read() == {"attempts": 1}


def test_a_client_is_known_only_to_a_port_that_has_served_it(lan, vip):
    read = watch(lan, vip, shows_known=True)
    half_open = send_syn(lan, vip)
    half_open.reply("SA")
    half_open.send("R")
    lan.connect(vip)
    assert "of_known_clients" not in read()
    send_syn(lan, vip)
    assert read() == {"attempts": 1, "of_known_clients": 1}
    stranger = ip_to(vip) / TCP(sport=next(PORTS), dport=PORT, options=MSS)
    stranger.src = "fd77::99" if ":" in vip else "10.77.0.99"
    lan.send(stranger)
    assert read() == {"attempts": 1}

    counters = AttemptCounters(lan["a"].program)
    counters.watch([other_port := Port(vip, "TCP", PORT + 1)], LAN)
    lan.send(ip_to(vip) / TCP(sport=next(PORTS), dport=other_port.port, options=MSS))
    assert counters.take_increases() == {other_port: Attempts(1)}


def test_only_a_refusal_counts_for_a_known_udp_client(lan, vip):
    read = watch(lan, vip, protocol="UDP", shows_known=True)
    Session(lan, vip).run(1, replies=True)
    read()
    (session := Session(lan, vip)).run(1, replies=False)
    assert read() == {"attempts": 1}
    error = ICMPv6DestUnreach(code=4) if ":" in vip else ICMP(type=3, code=3)
    lan["a"].transmit(ip_from(vip) / error / session.datagram)
    assert read() == {"refusals": 1, "of_known_clients": 1}


def test_a_reset_is_no_reply(lan, vip):
    read = watch(lan, vip)
    send_syn(lan, vip).reply("RA")
    assert read() == {"attempts": 1, "refusals": 1}


@pytest.mark.parametrize(("last_flags", "offset"), [("R", 0), ("S", 5000)])
def test_a_half_open_test_gets_a_reply_but_is_not_served(lan, vip, last_flags, offset):
    read = watch(lan, vip)
    connection = send_syn(lan, vip)
    connection.reply("SA")
    connection.send(last_flags, offset=offset)
    assert read() == {"attempts": 1, "replies": 1}


def test_a_repeated_syn_ack_is_a_stall_and_a_repeated_syn_a_failure(lan, vip):
    read = watch(lan, vip)
    connection = send_syn(lan, vip)
    connection.reply("SA")
    connection.reply("SA")
    assert read() == {"attempts": 1, "replies": 1, "stalls_on_lan": 1}
    connection.send("S", offset=-1)
    connection.reply("SA")
    assert read() == {"attempts": 1, "stalls_on_lan": 1}


def test_a_scan_of_other_ports_and_the_tests_of_speakers_do_not_count(lan, vip):
    read = watch(lan, vip)
    lan.send(ip_to(vip) / TCP(sport=next(PORTS), dport=PORT + 1, options=MSS))
    lan.send(ip_to(vip) / TCP(sport=next(PORTS), dport=PORT), sender="b")
    assert read() == {}
    assert len(lan["a"].program.maps["attempts"].read()) == 1


def test_a_balanced_syn_counts_on_the_node_that_serves_it(lan, vip):
    on_owner, on_peer = watch(lan, vip), watch(lan, vip, "b")
    lan["a"].set_shares({"b": 1})
    assert lan.send(ip_to(vip) / TCP(sport=next(PORTS), dport=PORT, options=MSS)).hops == [("b", Signal.TAKE)]
    assert (on_owner(), on_peer()) == ({}, {"attempts": 1})


def test_nothing_counts_while_the_previous_program_runs_too(lan, vip):
    read = watch(lan, vip)
    lan["a"].configure(mode=Mode.TAKING_OVER)
    send_syn(lan, vip)
    assert read() == {}


def test_a_busy_udp_flow_counts_once_a_second(lan, vip):
    read, session = watch(lan, vip, protocol="UDP"), Session(lan, vip)
    session.run(1, replies=True)
    assert read() == SERVED
    session.run(3, replies=True)
    assert read() == dict.fromkeys(SERVED, 3)
    session.run(100, replies=True, pause=0)
    assert read()["attempts"] < 50


@pytest.mark.parametrize(("is_port_closed", "refusals"), [(True, {"refusals": 1}), (False, {})])
def test_an_icmp_error_is_no_reply(lan, vip, is_port_closed, refusals):
    read, session = watch(lan, vip, protocol="UDP"), Session(lan, vip)
    session.run(1, replies=False)
    error = ICMP(type=3, code=3 if is_port_closed else 1)
    if ":" in vip:
        error = ICMPv6DestUnreach(code=4 if is_port_closed else 3)
    lan["a"].transmit(ip_from(vip) / error / session.datagram)
    assert read() == {"attempts": 1} | refusals


def test_a_server_that_replies_only_now_and_then_does_not_fail(lan, vip):
    read, session = watch(lan, vip, protocol="UDP"), Session(lan, vip)
    for _ in range(2):
        read()
        session.run(6, replies=False)
        session.run(1, replies=True)
    assert read() == SERVED


def test_a_session_that_keeps_sending_to_a_dead_service_fails_each_time(lan, vip):
    read, session = watch(lan, vip, protocol="UDP"), Session(lan, vip)
    for _ in range(2):
        session.run(3, replies=True)
        session.run(4, replies=False)
        read()
        session.run(5, replies=False)
        assert read() == {"attempts": 5}


@pytest.mark.parametrize(("replies", "pause"), [(1, 2), (3, 25)], ids=["after a handshake", "keepalives"])
def test_a_session_that_needs_no_more_replies_does_not_fail(lan, vip, replies, pause):
    read, session = watch(lan, vip, protocol="UDP"), Session(lan, vip)
    session.run(replies, replies=True)
    read()
    session.run(8, replies=False, pause=pause)
    assert read() == {}
