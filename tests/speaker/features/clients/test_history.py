"""Tests which state a port gets from its clients' attempts.  A story has the counts of each second."""

from __future__ import annotations

import pytest

from crier.documents.port_clients import Port
from speaker.features.clients.history import PortHistory
from speaker.features.persistence.kernel.layout import Attempts


def second(served=0, silent=0, refused=0):
    return Attempts(served + silent + refused, served, refused, served_on_lan=served)


QUIET, SERVED, SILENT, REFUSED = second(), second(5), second(silent=5), second(refused=5)


def tell(story, protocol="TCP", *, has_source_ranges=False, is_on_demand=False):
    """Return the port's last report, and the states that it has had in turn."""
    history, states = PortHistory(Port("192.0.2.1", protocol, 53)), []
    for now, counted in enumerate(story):
        history.add(counted, now, has_source_ranges=has_source_ranges, is_on_demand=is_on_demand)
        if (report := history.describe(now)).state not in states[-1:]:
            states.append(report.state)
    return report, states


@pytest.mark.parametrize("protocol", ["TCP", "UDP"])
@pytest.mark.parametrize("dead", [SILENT, REFUSED])
def test_a_dead_port_is_failing_in_seconds_also_five_times_in_a_row(protocol, dead):
    story = []
    for _ in range(5):
        story += [SERVED] * 10
        assert tell(story, protocol)[0].state == "served"
        assert tell(story + [dead] * 4, protocol)[0].state == "failing"
        story += [dead] * 400
        assert tell(story, protocol)[0].state == "failing"


def test_a_report_has_the_numbers_since_the_last_reply_or_else_the_recent_ones():
    def read(story):
        report, _ = tell(story)
        return report.state, report.attempts, report.replies, report.refusals

    assert read([SERVED] * 9 + [second(silent=2, refused=1)] * 4 + [QUIET]) == ("failing", 12, 0, 4)
    assert read([second(1, refused=9)] * 100) == ("partial", 100, 10, 90)
    assert read([second(6, silent=2)] * 100) == ("partial", 80, 60, 0)
    assert read([second(99, silent=1)] * 100) == ("served", 1000, 990, 0)


def test_a_reply_just_after_a_reading_is_in_time():
    story = [SERVED, *[Attempts(1), Attempts(0, 1, served_on_lan=1), QUIET] * 10]
    report, states = tell(story)
    assert (states, report.unreplied) == (["served"], 0)


def test_a_hiccup_is_no_failure():
    assert tell([SERVED] * 9 + [SILENT, QUIET] + [SERVED] * 9)[1] == ["served", "unreplied", "served"]


@pytest.mark.parametrize("protocol", ["TCP", "UDP"])
def test_with_source_ranges_only_refusals_fail(protocol):
    office = [SERVED] * 100 + [second(1, silent=50)] * 100
    assert tell(office + [SILENT] * 100, protocol, has_source_ranges=True)[1] == ["served", "unreplied"]
    assert tell(office + [REFUSED] * 3, protocol, has_source_ranges=True)[0].state == "failing"


@pytest.mark.parametrize(
    "before",
    [[], [second(1)], [SERVED] * 3, [second(5, silent=1)] * 100, [SERVED] * 9 + [second(1, silent=9)] * 310],
    ids=["never", "once", "a few times", "not to nearly all", "no longer to nearly all"],
)
def test_silence_is_no_failure_on_a_udp_port_that_has_replied(before):
    report, states = tell(before + [SILENT] * 100, "UDP")
    assert (report.state, "failing" in states) == ("unreplied", False)


def test_refusals_fail_on_a_udp_port_that_has_never_replied_although_icmp_is_rate_limited():
    assert tell([second(silent=99, refused=1)] * 3, "UDP")[0].state == "failing"


@pytest.mark.parametrize("dead", [SILENT, REFUSED])
def test_a_port_that_opens_on_demand_fails_only_if_it_was_reliable(dead):
    assert tell([SERVED] + [dead] * 100, is_on_demand=True)[1] == ["served", "unreplied"]
    assert tell([SERVED] * 9 + [dead] * 100, is_on_demand=True)[0].state == "failing"


def test_rare_failures_are_no_series():
    assert "failing" not in tell([SERVED, *[second(silent=1), *[QUIET] * 100] * 5])[1]


def test_old_evidence_expires():
    assert tell([SERVED, *[QUIET] * 61])[1] == ["served", ""]
    assert tell([SERVED, *[SILENT] * 5, *[QUIET] * 32])[1] == ["served", "unreplied", "failing", ""]


def test_handshakes_that_stall_serve_nobody():
    report, _ = tell([Attempts(5, 5, stalls_routed=5)] * 5)
    assert (report.state, report.served, report.stalled) == ("", (), ("routed",))


KNOWN_SILENT, KNOWN_REFUSED = (each._replace(of_known_clients=1) for each in (SILENT, REFUSED))
RANGE, RANGES = {"is_on_demand": True}, {"has_source_ranges": True}


@pytest.mark.parametrize(
    ("story", "protocol", "kind", "seconds"),
    [
        ([KNOWN_SILENT] * 101, "TCP", {}, 100),
        ([KNOWN_REFUSED] * 101, "UDP", {}, 100),
        ([KNOWN_REFUSED] * 101, "TCP", RANGES, 100),
        ([KNOWN_SILENT] * 101, "TCP", RANGE, 100),
        (([KNOWN_SILENT] + [QUIET] * 89) * 3, "TCP", {}, 180),  # a rare client
        ([KNOWN_SILENT] * 101 + [SERVED] + [KNOWN_SILENT] * 6, "TCP", {}, 5),
        ([KNOWN_SILENT] * 3 + [SILENT, REFUSED] * 60, "TCP", {}, 2),  # a hiccup, and then strangers
        ([KNOWN_SILENT] * 3 + [QUIET] * 200 + [KNOWN_SILENT] * 3, "TCP", {}, 2),
        ([KNOWN_SILENT] * 101 + [QUIET] * 200, "TCP", {}, 0),  # the VIP has moved
        ([SILENT, REFUSED] * 100, "TCP", {}, 0),  # denied hosts, or a scan
        ([KNOWN_SILENT] * 101, "TCP", RANGES, 0),  # the client's range may have been removed
        ([KNOWN_REFUSED] * 101, "UDP", RANGE, 0),  # a call has ended
    ],
)
def test_an_outage_lasts_while_known_clients_fail_and_nobody_gets_a_reply(story, protocol, kind, seconds):
    history = PortHistory(Port("192.0.2.1", protocol, 53))
    for now, counted in enumerate([SERVED] * 10 + story):
        history.add(counted, now, **{"has_source_ranges": False, "is_on_demand": False} | kind)
    assert history.measure_outage(now) == seconds
