"""Tests `HostMonitor`, which decides when to ping hosts (ICMP), and reports them as responsive or silent.

`FAST` pings every 7 ms, and a host is silent after 4 ms.  `tick(now)` is due at `due_at`, and returns the
hosts to ping and the reports.  A report's `since` is the time of the first unanswered ping.
"""

import itertools
from collections import Counter
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from memberlist.failover_time import DEFAULT_HOST_TIMING, HostTiming
from memberlist.watchers.host_monitor import IDLE_INTERVAL, HostMonitor, HostReport, HostState

INTERVAL = DEFAULT_HOST_TIMING.interval
RETRY_INTERVAL = DEFAULT_HOST_TIMING.retry_interval
SILENT_AFTER = DEFAULT_HOST_TIMING.silent_after
FAST = HostTiming.derive(0.02)  # for a failover time of 20 ms


def with_default_timing(*addresses: str) -> dict[str, HostTiming]:
    return dict.fromkeys(addresses, DEFAULT_HOST_TIMING)


def run(
    monitor: HostMonitor, until: float, answers: Callable[[str, float], bool], lateness: float = 0.0
) -> list[tuple[float, HostReport]]:
    """Run until a time, each tick `lateness` seconds late.  Hosts answer at once if `answers` is True."""
    reports: list[tuple[float, HostReport]] = []
    while (now := monitor.due_at + lateness) <= until:
        due, silent = monitor.tick(now)
        answered = [monitor.reply_received(address) for address in due if answers(address, now)]
        reports += [(now, report) for report in (*silent, *answered) if report is not None]
    return reports


def test_a_host_is_reported_when_it_falls_silent_and_when_it_answers_again() -> None:
    monitor = HostMonitor()
    monitor.set_hosts(with_default_timing("a", "b"), 0.0)
    reports = run(monitor, 9.0, lambda address, now: address == "b" or not 1 < now < 2)
    assert [(report.address, report.state) for _, report in reports] == [
        ("a", HostState.RESPONSIVE),
        ("b", HostState.RESPONSIVE),
        ("a", HostState.SILENT),
        ("a", HostState.REPLIED_LATE),
        ("a", HostState.RESPONSIVE),
    ]
    at, silent = reports[2]
    assert 1 < silent.since <= 1 + INTERVAL
    assert SILENT_AFTER <= at - silent.since < 2 * SILENT_AFTER


@pytest.mark.parametrize("fails_at", [1.0, 1.3, 2.7, 5.1, 8.9])
def test_rounding_errors_do_not_delay_the_report_by_one_more_ping(fails_at: float) -> None:
    timing = HostTiming.derive(0.01)
    monitor = HostMonitor()
    monitor.set_hosts({"a": timing}, 0.0)
    at, silent = run(monitor, fails_at + 0.1, lambda _, now: now < fails_at)[-1]
    assert (silent.state, at - silent.since) == (HostState.SILENT, pytest.approx(timing.silent_after))


def test_only_a_lost_ping_is_repeated_soon() -> None:
    monitor = HostMonitor()
    monitor.set_hosts(with_default_timing("a", "b"), 0.0)
    monitor.tick(0.0)
    monitor.reply_received("a")
    assert monitor.due_at == RETRY_INTERVAL
    monitor.reply_received("b")
    assert monitor.due_at == INTERVAL


def test_ticks_may_be_left_out_while_all_hosts_answer() -> None:
    monitor = HostMonitor()
    monitor.set_hosts(with_default_timing("a", "b"), 0.0)
    run(monitor, 2.0, lambda *_: True)
    monitor.tick(monitor.due_at)
    monitor.reply_received("a")
    before = monitor.are_all_responsive  # b's reply to the last ping is still missing
    monitor.reply_received("b")
    assert (before, monitor.are_all_responsive) == (False, True)
    # The caller has pinged by itself meanwhile, and says when the next pings are due.
    monitor.skip_to(100.0 + INTERVAL)
    ((at, report),) = run(monitor, 101.0, lambda address, _: address == "a")
    assert report == HostReport("b", HostState.SILENT, 100.0 + INTERVAL)
    assert at < report.since + 2 * SILENT_AFTER


def test_one_lost_ping_is_not_reported() -> None:
    monitor = HostMonitor()
    monitor.set_hosts(with_default_timing("a"), 0.0)
    pings = itertools.count()
    reports = run(monitor, 9.0, lambda *_: next(pings) % 5 != 4)  # each repeated ping gets a reply
    assert [report.state for _, report in reports] == [HostState.RESPONSIVE]


def test_a_host_that_never_answers_is_not_reported_and_gets_few_pings() -> None:
    monitor = HostMonitor()
    monitor.set_hosts(with_default_timing("a"), 0.0)
    pings: list[float] = []

    def count_and_drop(_: str, now: float) -> bool:
        pings.append(now)
        return False

    assert run(monitor, 1000.0, count_and_drop) == []
    assert len(pings) < 1.1 * 1000.0 / IDLE_INTERVAL  # about one a second


@pytest.mark.parametrize("burst", [1, 5, 100])
@pytest.mark.parametrize("rate", [1, 10, 30])
@pytest.mark.variants
def test_a_host_that_rate_limits_pings_is_reported_silent_once_at_most(rate: int, burst: int) -> None:
    """A token bucket limits its replies.  Each false report would cause packets to many members."""
    monitor, tokens, before = HostMonitor(), float(burst), 0.0

    def answers(_: str, now: float) -> bool:
        nonlocal tokens, before
        tokens, before = min(tokens + rate * (now - before), burst), now
        if tokens < 1:
            return False
        tokens -= 1
        return True

    monitor.set_hosts(with_default_timing("a"), 0.0)
    states = [report.state for _, report in run(monitor, 600.0, answers)]
    assert states == [HostState.RESPONSIVE, HostState.SILENT, HostState.REPLIED_LATE][: len(states)]


def test_a_host_that_falls_silent_again_and_again_must_answer_for_longer() -> None:
    monitor = HostMonitor()
    monitor.set_hosts(with_default_timing("a"), 0.0)
    reports = run(monitor, 1000.0, lambda _, now: now % 5 > 0.1)  # silent for 0.1 s in every 5 s
    # The probations take 0.5, 1, 2 and 4 s.  The next one, 8 s, never fits between two silences.
    reports = [(at, report) for at, report in reports if report.state is not HostState.REPLIED_LATE]
    assert [report.state for _, report in reports] == 4 * [HostState.RESPONSIVE, HostState.SILENT]


@given(st.floats(0.001, 5.0))
def test_time_in_which_this_process_did_not_run_does_not_count(pause: float) -> None:
    """The answers to the last pings may have been lost."""
    monitor = HostMonitor()
    monitor.set_hosts(with_default_timing("a"), 0.0)
    run(monitor, 1.0, lambda *_: True)
    monitor.reply_received("a")
    monitor.tick(monitor.due_at)
    assert monitor.tick(monitor.due_at + pause) == (["a"], [])  # the ping is repeated, without a report


def test_a_late_process_still_notices_a_silent_host() -> None:
    """The lateness does not count as silence, but the planned time between the pings does."""
    monitor = HostMonitor()
    monitor.set_hosts(with_default_timing("a"), 0.0)
    reports = run(monitor, 9.0, lambda _, now: now < 2, lateness=0.2)
    assert [report.state for _, report in reports] == [HostState.RESPONSIVE, HostState.SILENT]


def test_only_monitored_hosts_are_reported() -> None:
    monitor = HostMonitor()
    monitor.set_hosts(with_default_timing("a"), 0.0)
    assert monitor.reply_received("b") is None
    # ICMP "port unreachable" means that the host runs, but no process has the gossip port.
    assert monitor.port_unreachable_received("b") is None
    assert monitor.port_unreachable_received("a") == HostReport("a", HostState.PORT_CLOSED)
    monitor.set_hosts(with_default_timing(), 1.0)
    assert monitor.due_at == float("inf")


def test_only_the_host_with_a_short_failover_time_gets_many_pings() -> None:
    monitor, pings = HostMonitor(), Counter[str]()
    monitor.set_hosts({"fast": FAST, **with_default_timing("usual")}, 0.0)

    def count_and_reply(address: str, _: float) -> bool:
        pings[address] += 1
        return True

    reports = run(monitor, 10.0, count_and_reply)
    assert pings == {"fast": pytest.approx(10 / 0.007, rel=0.1), "usual": pytest.approx(250, rel=0.05)}
    assert {report.state for _, report in reports} == {HostState.RESPONSIVE}


def test_jitter_does_not_cost_a_host_its_short_failover_time() -> None:
    """Jitter, a silence below 22 ms, is reported, but starts no probation, which would hide the next one."""
    monitor = HostMonitor()
    monitor.set_hosts({"a": FAST}, 0.0)
    reports = run(monitor, 100.5, lambda _, now: now < 1 or now % 1 > 0.018)  # 18 ms in each second
    assert [report.state for _, report in reports[1:]] == 100 * [HostState.SILENT, HostState.RESPONSIVE]
    assert all(at % 1 < 0.03 for at, _ in reports[1:])


def test_a_firewall_that_drops_only_fast_pings_causes_few_reports() -> None:
    monitor, answered_at = HostMonitor(), -1.0

    def answers(_: str, now: float) -> bool:
        nonlocal answered_at
        if now - answered_at >= 0.02:
            answered_at = now
        return answered_at == now

    monitor.set_hosts({"a": FAST}, 0.0)
    # Jitter twice in 0.1 s does start a probation.  Seven fit in (0.5 to 32 s), with four reports after each.
    assert len(run(monitor, 100.0, answers)) < 40


def test_a_host_needs_no_new_probation_when_its_times_change() -> None:
    monitor = HostMonitor()
    monitor.set_hosts(with_default_timing("a"), 0.0)
    run(monitor, 1.0, lambda *_: True)
    monitor.set_hosts({"a": FAST}, 1.0)
    ((at, report),) = run(monitor, 2.0, lambda *_: False)
    assert report.state is HostState.SILENT
    assert at < 1.0 + 2 * FAST.silent_after
