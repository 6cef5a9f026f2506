"""Lets promtool evaluate the alert `CrierClientsFail` on the counters of one port.

A story is a list of `Phase`s.  `TURN` is the moment at which the port's fate changes.  Whether a failure is
that of a known client is the speaker's decision, which tests/speaker/features/clients checks.
"""

from __future__ import annotations

import json
import re
from collections import defaultdict
from typing import NamedTuple

import pytest

from tests.manifests.metrics import RULES, promtool

pytestmark = pytest.mark.system
MINUTE, HOUR = 60, 3600
TURN = 20 * MINUTE
IS_FIRING = 'group(ALERTS{severity=~"%s"}) or vector(0)'
(GROUP,) = (group for group in RULES["groups"] if group["name"] == "crier.clients")


class Phase(NamedTuple):
    """What one speaker counts in each minute.  The other speakers' series end."""

    seconds: int
    replies: float = 0
    refusals: float = 0
    timeouts: float = 0
    """Silent attempts that the speaker takes for failures."""
    ignored: float = 0
    """Other silent attempts."""
    is_reliable_udp: bool = False
    are_known: bool = False
    """True if the port has served the clients that fail."""
    pod: str = "a"
    """"" if no speaker has the port."""


def make_series(story: list[Phase], step: int, offset: int = 0) -> list[dict[str, str]]:
    """Return promtool's series.  The scrapes come `offset` seconds after each multiple of `step`."""
    totals, samples, outage = defaultdict(float), defaultdict(dict), 0
    seconds = [phase for phase in story for _ in range(phase.seconds)]
    for now, phase in enumerate(seconds):
        failures = phase.refusals + phase.timeouts
        rates = {"replies": phase.replies, "refusals": phase.refusals, "failures": failures}
        rates["attempts"] = phase.replies + failures + phase.ignored
        values = {f"{name}_total": int(totals[name, phase.pod]) for name in rates}
        for name, rate in rates.items():
            totals[name, phase.pod] += rate / MINUTE
        outage = outage + 1 if phase.are_known else 0
        gauges = {"reliable_udp_port": int(phase.is_reliable_udp), "outage_seconds": outage}
        if now % step == offset:
            for name, value in (values | {name: value for name, value in gauges.items() if value}).items():
                samples[name, phase.pod][now] = str(value)
    protocol = "UDP" if any(phase.is_reliable_udp or phase.ignored for phase in story) else "TCP"
    port = f'ip="192.0.2.1",protocol="{protocol}",port="1"'
    return [
        {
            "series": f'crier_speaker_client_{name}{{{port},pod="{pod}"}}',
            "values": " ".join(
                values.get(now, "stale" if now - step in values else "_") for now in range(len(seconds))
            ),
        }
        for (name, pod), values in samples.items()
        if pod
    ]


def expect(series, *, warning=(), critical=(), silent=(), not_critical=()):
    """Return a test for promtool.  Each condition must hold in all periods of `(start, end)` seconds."""
    conditions = [
        (warning, "min", "warning", 1),
        (critical, "min", "critical", 1),
        (silent, "max", ".+", 0),
        (not_critical, "max", "critical", 0),
    ]
    checks = [
        {
            "expr": f"{bound}_over_time(({IS_FIRING % severity})[{end - start}s:15s])",
            "eval_time": f"{end}s",
            "exp_samples": [{"labels": "{}", "value": value}],
        }
        for periods, bound, severity, value in conditions
        for start, end in periods
    ]
    return {"interval": "1s", "input_series": series, "promql_expr_test": checks}


def run(directory, *tests):
    document = {"rule_files": ["rules.yaml"], "evaluation_interval": "15s", "tests": tests}
    (directory / "rules.yaml").write_text(json.dumps({"groups": [GROUP]}), encoding="utf-8")
    (directory / "test.yaml").write_text(json.dumps(document), encoding="utf-8")
    done = promtool("test", "rules", str(directory / "test.yaml"))
    assert done.returncode == 0, done.stdout + done.stderr


def check(story, directory, **periods):
    run(directory, expect(make_series(story, 30), **periods))


TCP, UDP = Phase(TURN, replies=600), Phase(TURN, replies=600, is_reliable_udp=True)
OUTAGES = {
    "a dead TCP server": (TCP, Phase(0, refusals=600)),
    "a dead UDP server": (UDP, Phase(0, refusals=60, ignored=540)),
    "a node that forwards nothing": (TCP, Phase(0, timeouts=600)),
    "a failover to such a node": (TCP, Phase(0, timeouts=600, pod="b")),
    "a failover to such a node, UDP": (UDP, Phase(0, ignored=600, pod="b")),
    "clients that wait for a timeout": (TCP, Phase(0, timeouts=6)),
    "one request in 90 s": (TCP._replace(replies=2 / 3), Phase(0, refusals=2 / 3)),
    "beside outsiders": (TCP._replace(timeouts=300), Phase(0, timeouts=900)),
    "one good client among nine that fail": (TCP, Phase(0, replies=60, timeouts=540)),
}
WARNING_TIME, CRITICAL_TIME = 4 * MINUTE, 3 * MINUTE


def test_the_rules_have_no_subquery_and_read_only_their_own_firing_alerts():
    for rule in (rule for group in RULES["groups"] for rule in group["rules"]):
        own = rf'ALERTS{{alertname="{rule["alert"]}",( evidence="[\w-]+",)? alertstate="firing"}}'
        assert not re.search(r"ALERTS|\[\w+:", re.sub(own, "", rule["expr"])), rule["alert"]


@pytest.mark.parametrize("name", OUTAGES)
def test_it_warns_until_replies_return(name, tmp_path):
    healthy, dead = OUTAGES[name]
    story = [healthy, dead._replace(seconds=TURN), healthy._replace(pod=dead.pod)]
    delay = WARNING_TIME + (MINUTE if "90 s" in name else 0)
    silent = [(0, TURN), (2 * TURN + 3 * MINUTE, 3 * TURN)]
    check(story, tmp_path, warning=[(TURN + delay, 2 * TURN - 1)], silent=silent)


@pytest.mark.parametrize("step", [5, 15, 30, 60])
def test_it_fires_at_each_offset_between_the_scrapes_and_the_rule_group(step, tmp_path):
    """Promtool evaluates at multiples of 15 s, so the scrapes move instead."""
    start, end = 150, 10 * MINUTE
    story = [Phase(start, replies=600), Phase(end - start, refusals=600, are_known=True)]
    periods = {"warning": [(start + WARNING_TIME, end)], "critical": [(start + CRITICAL_TIME, end)]}
    tests = (
        expect(make_series(story, step, at), **periods, silent=[(0, start + MINUTE)]) for at in range(step)
    )
    run(tmp_path, *tests)


@pytest.mark.parametrize("name", ["a dead TCP server", "a failover to such a node, UDP"])
def test_the_warning_outlasts_the_memory_of_the_last_reply(name, tmp_path):
    healthy, dead = OUTAGES[name]
    story, end = (
        [healthy, dead._replace(seconds=2 * HOUR, pod="b"), healthy._replace(pod="b")],
        TURN + 2 * HOUR,
    )
    check(story, tmp_path, warning=[(TURN + WARNING_TIME, end - 1)], silent=[(end + 3 * MINUTE, end + TURN)])


def test_it_stays_critical_when_a_new_speaker_knows_no_clients(tmp_path):
    failing = Phase(TURN, refusals=600, are_known=True)
    story = [TCP, failing, failing._replace(are_known=False, pod="b"), TCP._replace(pod="b")]
    periods = {"critical": [(TURN + CRITICAL_TIME, 3 * TURN)], "silent": [(3 * TURN + 3 * MINUTE, 4 * TURN)]}
    check(story, tmp_path, **periods)


def test_it_ends_when_the_clients_give_up(tmp_path):
    story = [TCP, Phase(TURN, refusals=600, are_known=True), Phase(TURN)]
    check(story, tmp_path, silent=[(2 * TURN + 4 * MINUTE, 3 * TURN)])


def test_one_broken_node_among_three_is_enough(tmp_path):
    broken = make_series([TCP, Phase(TURN, timeouts=600, are_known=True)], 30)
    others = [each for pod in "bc" for each in make_series([TCP._replace(pod=pod)] * 2, 30)]
    periods = [(TURN + WARNING_TIME, 2 * TURN)]
    run(tmp_path, expect(broken + others, warning=periods, critical=periods, silent=[(0, TURN)]))


@pytest.mark.parametrize("hiccup", [Phase(2, timeouts=600), Phase(MINUTE, replies=600, timeouts=600)])
def test_a_hiccup_does_not_blind_it(hiccup, tmp_path):
    story, start = [TCP, hiccup, TCP, Phase(TURN, timeouts=12)], 2 * TURN + hiccup.seconds
    check(story, tmp_path, warning=[(start + WARNING_TIME, start + TURN)], silent=[(0, start)])


def test_it_fires_in_the_morning_for_a_server_that_has_died_at_night(tmp_path):
    story, morning = [TCP, Phase(2 * HOUR), Phase(TURN, timeouts=600)], TURN + 2 * HOUR
    check(story, tmp_path, warning=[(morning + WARNING_TIME, morning + TURN)], silent=[(0, morning)])


DOUBTFUL = {
    "the office goes home, a policy drops": [TCP._replace(timeouts=400), Phase(TURN, timeouts=440)],
    "the office goes home, a policy rejects": [TCP._replace(refusals=400), Phase(TURN, refusals=440)],
    "denied hosts come just as the clients leave": [TCP, Phase(TURN, refusals=600)],
    "a long scan at night": [UDP, Phase(TURN), Phase(TURN, timeouts=900, is_reliable_udp=True)],
    "a flood of denied hosts": [TCP, Phase(TURN, replies=600, timeouts=9000)],
}


@pytest.mark.parametrize("name", DOUBTFUL)
def test_what_may_be_denied_hosts_or_a_scan_is_only_a_warning(name, tmp_path):
    end = sum(phase.seconds for phase in DOUBTFUL[name])
    check(DOUBTFUL[name], tmp_path, warning=[(end - MINUTE, end)], not_critical=[(0, end)])


HARMLESS = {
    "the office goes home, source ranges": [TCP, Phase(TURN, ignored=400)],
    "a few denied hosts": [TCP._replace(timeouts=400)],
    "all players leave": [UDP, Phase(20, timeouts=600), Phase(TURN, is_reliable_udp=True)],
    "one-way UDP": [Phase(TURN, ignored=600)],
    "one-way UDP after one reply": [Phase(MINUTE), Phase(2, replies=31), Phase(TURN, ignored=12)],
    "a scan after the last client": [TCP, Phase(70), Phase(20, refusals=900, timeouts=900), Phase(TURN)],
    "a port that has never worked": [Phase(TURN, refusals=600)],
    "a failover": [TCP, Phase(5, timeouts=600, are_known=True), TCP._replace(pod="b")],
    "a server's restart": [TCP, Phase(MINUTE, refusals=600, are_known=True), TCP],
}


@pytest.mark.parametrize("name", HARMLESS)
def test_it_is_silent(name, tmp_path):
    story = HARMLESS[name]
    check(story, tmp_path, silent=[(0, sum(phase.seconds for phase in story))])
