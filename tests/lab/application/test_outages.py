"""Tests how the benchmark of the whole failure turns attempts into cells.

The node dies at 100 s, and Kubernetes notices that at 150 s.  `attempts` makes ten a second.
"""

from __future__ import annotations

from lab.application import outages
from lab.application.attempts import HANGS, Attempt
from lab.application.outages import Duration, Phase

DEATH, NOTICE = Phase("death", 100.0, 150.0), Phase("notice", 150.0, 180.0)


def attempts(fails):
    times = (number / 10 for number in range(900, 1800))
    return [
        Attempt("", at, at + 1, "", "TimeoutError") if fails(at) else Attempt("", at, at + 0.01, "pod", "")
        for at in times
    ]


def cell(found, phase, measure=outages.measure_failures):
    return outages.render_cell([measure(outages.select(found, phase, DEATH.start), phase)])


def test_a_second_outage_is_reported_in_its_own_phase():
    found = attempts(lambda at: 100 <= at <= 100.1 or 150 <= at <= 150.8)
    assert (cell(found, DEATH), cell(found, NOTICE)) == ("0.40 %, 0.10 s", "3.00 %, 0.80 s")


def test_an_outage_that_lasts_until_the_end_of_a_phase_is_a_lower_bound():
    found = attempts(lambda at: 100 <= at < 149)
    assert (cell(found, DEATH), cell(found, NOTICE)) == ("98 %, > 48.9 s", "0")


def test_an_attempt_that_the_death_interrupts_counts():
    assert cell(attempts(lambda at: at == 99.9), DEATH) == "0.20 %, 0.00 s"


def test_a_slow_request_is_a_delay_but_no_failure():
    found = [Attempt("", 101.0, 106.0, "pod", ""), Attempt("", 102.0, 102.1, "pod", "")]
    assert cell(found, DEATH) == "0"
    assert cell(found, DEATH, outages.measure_delays) == "50 %, 1.0 s"
    assert cell(found, DEATH, outages.measure_longest_wait) == "50 %, 5.0 s"


def test_an_open_connection_counts_until_its_reset_even_in_a_later_phase():
    found = [Attempt("", 100.2, 182.0, "pod", "ConnectionResetError")]
    assert (cell(found, DEATH, outages.measure_resets), cell(found, NOTICE, outages.measure_resets)) == (
        "8.33 %, 82.0 s",
        "0",
    )


def test_a_connection_without_a_reset_is_a_lower_bound():
    assert cell([Attempt("", 90.0, 220.0, "pod", HANGS)], DEATH, outages.measure_resets).endswith("> 120.0 s")


def test_a_lower_bound_affects_the_median_only_if_it_could_change_it():
    assert outages.summarize([Duration(1), Duration(2), Duration(9, True)]) == "2.0 s / > 9.0 s"
    assert outages.summarize([Duration(1, True), Duration(2), Duration(9)]) == "> 2.0 s / > 9.0 s"
