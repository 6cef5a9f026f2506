"""Tests how speaker a learns from others that a node is away.  `Observer` starts with the given peers."""

from speaker.dataplane.peers.away_nodes import AWAY_REPORT_TTL, MAX_AWAY_REPORTS
from tests.speaker.dataplane.peers.observer import STOPPING, Observer, on_lan


def test_a_new_speaker_leaves_its_vips_to_a_node_whose_speaker_is_just_stopping():
    a = Observer("c")
    a.gossip("b", **STOPPING)
    assert "b" in a.working
    a.run(0.1)
    assert a.away == {"b"}


def test_a_new_speaker_does_not_ping_a_stopping_speaker_without_an_address_on_a_lan():
    a = Observer("c")
    a.gossip("b", **STOPPING, targets=())
    assert ("b" in a.working, a.nodes.pinged_addresses) == (False, set())


def test_a_report_from_before_the_failure_of_a_node_does_not_return_its_vips():
    a = Observer()
    a.report_away("b")  # its speaker runs
    a.power_off("b")
    a.run(0.05)
    a.gossip()
    assert "b" not in a.working


def test_a_stranger_that_never_replies_is_pinged_after_only_two_of_its_reports():
    a, was_pinged = Observer("c"), []
    a.silent.add("b")
    for _ in range(4):
        a.report_away("b")
        a.run(2.0)
        was_pinged.append(bool(a.pings))
    assert was_pinged == [True, True, False, False]


def test_a_flood_of_reports_is_limited_but_does_not_keep_a_report_from_being_renewed():
    a = Observer("c")
    for name in ("b", *(f"n{number}" for number in range(MAX_AWAY_REPORTS - 1))):
        a.nodes.handle_away_report(name, on_lan(name), a.now)
    a.now += AWAY_REPORT_TTL / 2
    for name in ("b", "one too many"):
        a.nodes.handle_away_report(name, on_lan(name), a.now)
    a.now += AWAY_REPORT_TTL / 2
    a.gossip()
    assert a.working == set("abc")
