"""Tests how the BPF program counts the clients' SYNs.  `test_frames.py` explains the fixture `lan`.

`watch` returns a function that reads the counters of the port `PORT` on a node: SYNs, and those not accepted.
"""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from scapy.layers.inet import TCP

from crier.inspect.move_tests import Tally
from speaker.features.persistence.handshakes import HandshakeCounters
from speaker.features.persistence.kernel.layout import Mode, Signal
from speaker.features.persistence.kernel.program import MAX_SINGLE_LOOKUPS
from speaker.ipc.messages import TcpPort
from tests.speaker.features.persistence.offline_lan import OfflineConnection
from tests.speaker.features.persistence.packets import PORTS, ip_to
from tests.speaker.features.persistence.programs import PORT, VIPS

pytestmark = [pytest.mark.root, pytest.mark.parametrize("vip", VIPS)]
MSS = [("MSS", 1460)]


def watch(lan, vip, node="a"):
    counters, ports, program = HandshakeCounters(), [TcpPort(vip, PORT)], lan[node].program
    counters.read(program, [])
    assert counters.read(program, ports) == {}
    return lambda: counters.read(program, ports).get(ports[0], Tally())


def send_syn(lan, vip):
    connection = OfflineConnection(lan, vip, next(PORTS))
    connection.node = connection.send("S", offset=-1).ends_at
    return connection


@pytest.mark.parametrize("sees_server", [True, False])
def test_a_connection_counts_once_also_if_a_plugin_hides_the_replies(lan, vip, sees_server):
    read = watch(lan, vip)
    connection = lan.connect(vip, sees_server=sees_server)
    connection.send(data=b"request")
    connection.reply()
    assert read() == Tally(tries=1, failures=0)


@pytest.mark.parametrize(("count", "scans"), [(MAX_SINGLE_LOOKUPS, 0), (MAX_SINGLE_LOOKUPS + 1, 1)])
def test_only_many_ports_are_read_with_a_scan_of_the_whole_table(lan, vip, count, scans, monkeypatch):
    counters, program = HandshakeCounters(), lan["a"].program
    ports = [TcpPort(vip, PORT + number) for number in range(count)]
    counters.read(program, [])
    counters.read(program, ports)
    lan.connect(vip).send(data=b"request")
    monkeypatch.setattr(table := program.maps["handshakes"], "read_batches", Mock(wraps=table.read_batches))
    assert counters.read(program, ports) == {ports[0]: Tally(tries=1, failures=0)}
    assert table.read_batches.call_count == scans


def test_silence_and_a_reset_are_failures_and_a_repeated_syn_ack_is_no_further_success(lan, vip):
    read = watch(lan, vip)
    _, refused, accepted = (send_syn(lan, vip) for _ in range(3))
    refused.reply("RA")
    accepted.reply("SA")
    accepted.reply("SA")
    assert read() == Tally(tries=3, failures=2)


def test_a_client_that_repeats_its_syn_after_the_syn_ack_has_failed(lan, vip):
    read = watch(lan, vip)
    connection = send_syn(lan, vip)
    for _ in range(2):
        connection.reply("SA")
        connection.send("S", offset=-1)
    connection.reply("SA")
    assert read() == Tally(tries=3, failures=2)


def test_a_scan_of_other_ports_and_the_tests_of_speakers_do_not_count(lan, vip):
    read = watch(lan, vip)
    lan.send(ip_to(vip) / TCP(sport=next(PORTS), dport=PORT + 1, options=MSS))
    lan.send(ip_to(vip) / TCP(sport=next(PORTS), dport=PORT), sender="b")
    assert read() == Tally()
    assert len(lan["a"].program.maps["handshakes"].read()) == 1


def test_a_balanced_syn_counts_on_the_node_that_serves_it(lan, vip):
    on_owner, on_peer = watch(lan, vip), watch(lan, vip, "b")
    lan["a"].set_shares({"b": 1})
    assert lan.send(ip_to(vip) / TCP(sport=next(PORTS), dport=PORT, options=MSS)).hops == [("b", Signal.TAKE)]
    assert (on_owner(), on_peer()) == (Tally(), Tally(tries=1, failures=1))


def test_nothing_counts_while_the_previous_program_runs_too(lan, vip):
    read = watch(lan, vip)
    lan["a"].configure(mode=Mode.TAKING_OVER)
    send_syn(lan, vip)
    assert read() == Tally()
