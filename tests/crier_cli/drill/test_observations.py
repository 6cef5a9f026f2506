"""Tests what the drill concludes from its probes, and from the texts of pods.  200 probes are a second."""

import pytest

from crier_cli.drill.client import Probe, parse_greeting
from crier_cli.drill.loss import Loss
from crier_cli.drill.service import find_takeover
from tests.crier_cli.drill.probes import NODE_CLOCK, observe


@pytest.mark.parametrize(
    ("entries", "entered_at"),
    [
        ("a" * 200 + "b" * 200, 1.001),
        ("a" * 200 + "b-" + "b" * 200, 1.001),
        ("b" * 199 + "a" + "b" * 200, 1.001),
        ("a" * 400, None),
        ("a" * 200 + "-" * 200, None),
        ("ab" * 200, None),  # one of two routers is stale
        ("b" * 200 + "a", None),
    ],
    ids=["move", "loss", "relapse", "stale", "dead", "half", "return"],
)
def test_a_move_counts_from_when_no_other_node_gets_a_probe(entries, entered_at):
    assert observe(entries).find_entry("b", 0) == pytest.approx(entered_at)


@pytest.mark.parametrize(
    "outage", ["-" * 20, f"~~{'-' * 20}~~", "~" * 20], ids=["plain", "busy pods", "proxy"]
)
def test_a_failover_lasts_from_the_first_loss_to_the_successors_reply(outage):
    seen = observe("a-" * 50 + "a" + outage + "b" * 200 + "-b")
    assert seen.find_recovery(seen.last_entry["a"]) == (pytest.approx(0.101), ("b",))


def test_a_successor_that_fails_again_at_once_has_not_ended_the_outage():
    seen = observe("a" * 200 + "-" * 20 + "b" * 80 + "-" * 500 + "b" * 200)
    assert seen.find_recovery(seen.last_entry["a"]).outage == pytest.approx(3.001)


def test_steady_loss_is_not_drawn_and_makes_no_failover_of_a_handover():
    seen = observe(("a" * 19 + "-") * 20 + ("b" * 19 + "-") * 20)
    assert seen.find_recovery(seen.last_entry["a"]) == (0, ("b",))
    assert [each.responders for each in seen.segments] == [("a",), ("b",)]


def test_with_ecmp_an_outage_lasts_as_long_as_any_probe_goes_to_the_dead_node():
    seen = observe("abc" * 100 + "-bc" * 200 + "bc" * 100, is_routed=True)
    assert seen.find_recovery(seen.last_entry["a"]) == (pytest.approx(3, abs=0.02), ("b", "c"))
    outage = seen.find_longest_outage(0, Loss())
    assert outage == pytest.approx((1.5, 3), abs=0.02)
    seen.draw_outage(*outage)
    assert [each.responders for each in seen.segments[-3:]] == [("a", "b", "c"), (), ("b", "c")]
    assert observe("abc" + "-bc" * 200, is_routed=True).find_recovery(0).nodes == ()


@pytest.mark.parametrize(
    ("entries", "lost"),
    [("a~~A", 0), ("a~a", 1), ("a~~b", 2), ("a~-a", 2), (f"a{'~' * 700}a", 700)],
    ids=["busy pod", "lost ACK", "failover behind a proxy", "loss", "too long"],
)
def test_a_handshake_without_a_greeting_is_lost_unless_only_the_pod_was_busy(entries, lost):
    assert sum(not probe.node for probe in observe(entries).list_probes(0)) == lost


def test_a_nodes_clock_is_read_from_the_fastest_greeting():
    seen = observe("aab")
    seen.add(Probe(0.015, 0.016, 0.3, "b", NODE_CLOCK + 0.299))
    assert seen.convert_node_time("b", NODE_CLOCK + 0.007, 0) == pytest.approx(0.007, abs=1e-5)
    assert seen.convert_node_time("c", NODE_CLOCK, 0) is None


def test_only_the_drills_own_servers_count():
    assert parse_greeting(b"crier drill node-1.lan 5.250000\n") == ("node-1.lan", 5.25)
    for foreign in (b"", b"crier verify\n", b"crier drill \x1b[2J 5.250000\n", b"crier drill a nan\n"):
        assert parse_greeting(foreign)[0] == ""
    assert [probe.node for probe in observe("az").list_probes(0)] == ["a", ""]


def test_the_last_takeover_of_the_address_is_found_among_other_lines():
    log = b"""{"at":1.000,"event":"took_over","subject":"192.0.2.1"}
{"at":2.250,"event":"took_over","subject":"192.0.2.1","why":"placed"}
{"at":3.000,"event":"took_over","subject":"192.0.2.10"}
{"at":4.000,"event":"handed_over","subject":"192.0.2.1"}
Traceback \xff
{"at":5.000,"event":"took_o"""
    assert (find_takeover(log, "192.0.2.1"), find_takeover(log, "192.0.2.2")) == (2.25, None)
