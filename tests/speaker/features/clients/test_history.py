"""Tests which state a port gets from its clients' attempts.  A story has the counts of each second."""

from __future__ import annotations

import pytest

from crier.inspect.move_tests import Tally
from crier.inspect.port_clients import Port
from speaker.features.clients.history import PortHistory
from speaker.features.persistence.kernel.layout import Attempts


def second(served=0, failed=0, strangers=0, **others):
    """Return the counts of known clients that are served or fail, and of strangers that fail."""
    known = served + failed
    return Attempts(known + strangers, served, known, served, served_on_lan=served, **others)


QUIET, SERVED, DEAD, DENIED = second(), second(5), second(failed=5), second(strangers=5)


def tell(story, protocol="TCP"):
    """Return the port's history, the states that it has had in turn, and the seconds with an outage."""
    history, states, outages = PortHistory(Port("192.0.2.1", protocol, 53)), [], []
    for now, counted in enumerate(story):
        history.add(counted, now)
        if (state := history.describe(now).state) not in states[-1:]:
            states.append(state)
        outages += [now] * history.has_outage(now)
    return history, states, outages


@pytest.mark.parametrize("protocol", ["TCP", "UDP"])
def test_a_dead_port_is_failing_in_seconds_and_an_outage_after_a_minute(protocol):
    story = [SERVED] * 100 + [DEAD] * 70 + [SERVED] * 10
    assert tell(story[:102], protocol)[1] == ["served", "unreplied"]
    assert tell(story[:104], protocol)[1][-1] == "failing"
    _, states, outages = tell(story, protocol)
    assert (states[2:], outages) == (["failing", "partial", "served"], list(range(161, 170)))


def test_a_partial_failure_is_a_share_and_no_outage():
    history, states, outages = tell([second(6, 2)] * 100)
    report = history.describe(99)
    assert (states[-1], report.failures / report.attempts, outages) == ("partial", 0.25, [])


def test_known_clients_that_fail_beside_served_strangers_are_a_partial_failure():
    assert tell([SERVED] + [Attempts(10, 5, 5, 0, served_on_lan=5)] * 20)[1] == ["served", "partial"]


@pytest.mark.parametrize(
    "story",
    [
        [SERVED, *[Attempts(1, 0, 1), Attempts(0, 1, 0, 1, served_on_lan=1), QUIET] * 10],
        [second(100, 5)] * 100,
        [second(1, strangers=50)] * 100,
        [SERVED, *[DENIED] * 50] * 5,
    ],
    ids=["replies just after a reading", "a few losses", "a flood of strangers", "a rare client"],
)
def test_a_working_port_stays_served(story):
    assert tell(story)[1:] == (["served"], [])


def test_a_hiccup_is_no_failure():
    assert tell([SERVED] * 9 + [DEAD, QUIET] + [SERVED] * 9)[1] == ["served", "unreplied", "served"]


@pytest.mark.parametrize("before", [[], [SERVED]])
def test_strangers_alone_are_a_warning_but_never_an_outage(before):
    history, states, outages = tell(before + [DENIED] * 600)
    assert (states[-1], history.describe(600).has_known_clients, outages) == ("failing", False, [])
    assert history.describe(600, admits_all=False).state == "unreplied"


@pytest.mark.parametrize("counted", [DENIED, DEAD], ids=["strangers", "clients of an earlier Service"])
def test_a_udp_port_that_has_never_replied_has_no_failures(counted):
    history, states, outages = tell([counted] * 600, "UDP")
    assert (states, outages, history.add(counted, 600)) == (["", "unreplied"], [], Tally(5, 0))


def test_rare_failures_are_no_outage():
    assert tell([SERVED, *[DEAD, *[QUIET] * 100] * 5])[2] == []


def test_old_evidence_expires():
    assert tell([SERVED, *[QUIET] * 61])[1] == ["served", ""]
    assert tell([SERVED, *[DEAD] * 5, *[QUIET] * 32])[1] == ["served", "unreplied", "failing", ""]


def test_handshakes_that_stall_serve_nobody():
    report = tell([Attempts(5, 5, stalls_routed=5)] * 5)[0].describe(4)
    assert (report.state, report.served, report.stalled) == ("", (), ("routed",))


def test_only_recent_refusals_explain_a_failure():
    refused = [SERVED, *[second(failed=5, refusals=1)] * 5]
    assert tell(refused)[0].describe(5).is_refused
    assert not tell(refused + [DEAD] * 10)[0].describe(15).is_refused
