"""Lets promtool evaluate the alert `CrierClientsFail` on the counters of one port.

A story is a list of `Phase`s.  `TURN` is the moment at which the port's fate changes.
"""

from __future__ import annotations

from collections import defaultdict
from typing import NamedTuple

import pytest
import yaml

from tests.manifests.metrics import RULES, promtool

pytestmark = pytest.mark.system
MINUTE, HOUR = 60, 3600
TURN = 20 * MINUTE
FIRING = 'ALERTS{alertname="CrierClientsFail",alertstate="firing"}'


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
    pod: str = "a"
    """"" if no speaker has the port."""


def make_series(story: list[Phase], step: int) -> list[dict[str, str]]:
    totals, samples = defaultdict(float), defaultdict(dict)
    seconds = [phase for phase in story for _ in range(phase.seconds)]
    for now, phase in enumerate(seconds):
        failures = phase.refusals + phase.timeouts
        rates = {"replies": phase.replies, "refusals": phase.refusals, "failures": failures}
        rates["attempts"] = phase.replies + failures + phase.ignored
        for name, rate in rates.items():
            if now % step == 0:
                samples[f"{name}_total", phase.pod][now] = str(int(totals[name, phase.pod]))
            totals[name, phase.pod] += rate / MINUTE
        if phase.is_reliable_udp and now % step == 0:
            samples["reliable_udp_port", phase.pod][now] = "1"
    return [
        {
            "series": f'crier_speaker_client_{name}{{ip="192.0.2.1",protocol="P",port="1",pod="{pod}"}}',
            "values": " ".join(
                values.get(now, "stale" if now - step in values else "_")
                for now in range(0, len(seconds), step)
            ),
        }
        for (name, pod), values in samples.items()
        if pod
    ]


def check(story, directory, *, firing=(), silent=(), step=30):
    """Check that the alert fires all the time, or at no time, in each period of `(start, end)` seconds."""
    checks = [
        {
            "expr": f"{function}((count({FIRING}) or vector(0))[{end - start}s:15s])",
            "eval_time": f"{end}s",
            "exp_samples": [{"labels": "{}", "value": value}],
        }
        for periods, function, value in ((firing, "min_over_time", 1), (silent, "max_over_time", 0))
        for start, end in periods
    ]
    test = {"interval": f"{step}s", "input_series": make_series(story, step), "promql_expr_test": checks}
    rules = {"groups": [group for group in RULES["groups"] if group["name"] == "crier.clients"]}
    document = {"rule_files": ["rules.yaml"], "evaluation_interval": "15s", "tests": [test]}
    (directory / "rules.yaml").write_text(yaml.safe_dump(rules), encoding="utf-8")
    (directory / "test.yaml").write_text(yaml.safe_dump(document), encoding="utf-8")
    done = promtool("test", "rules", str(directory / "test.yaml"))
    assert done.returncode == 0, done.stdout + done.stderr


TCP, UDP = Phase(TURN, replies=600), Phase(TURN, replies=600, is_reliable_udp=True)
OUTAGES = {
    "a dead TCP server": (TCP, Phase(0, refusals=600)),
    "a dead UDP server": (UDP, Phase(0, refusals=60, ignored=540)),
    "a node that forwards nothing": (TCP, Phase(0, timeouts=600)),
    "a failover to such a node, UDP": (UDP, Phase(0, ignored=600, pod="b")),
    "clients that wait for a timeout": (TCP, Phase(0, timeouts=6)),
    "a rare client": (TCP._replace(replies=2), Phase(0, refusals=2)),
    "beside outsiders": (TCP._replace(timeouts=300), Phase(0, timeouts=900)),
}


@pytest.mark.parametrize("name", OUTAGES)
def test_it_fires_in_three_minutes_and_outlasts_a_restart_and_a_failover_until_replies_return(name, tmp_path):
    healthy, dead = OUTAGES[name]
    story = [
        healthy,
        dead._replace(seconds=5 * MINUTE),
        Phase(MINUTE, pod=""),
        dead._replace(seconds=4 * MINUTE, pod="restarted"),
        dead._replace(seconds=2 * HOUR, pod="other node"),
        healthy._replace(pod="other node"),
    ]
    repaired = TURN + 10 * MINUTE + 2 * HOUR
    silent = [(0, TURN + MINUTE), (repaired + 2 * MINUTE, repaired + TURN)]
    check(story, tmp_path, firing=[(TURN + 3 * MINUTE, repaired)], silent=silent)


@pytest.mark.parametrize("step", [5, 15, 60])
@pytest.mark.parametrize("history", [MINUTE, TURN + 1])
def test_it_needs_neither_a_long_history_nor_a_certain_scrape_interval(step, history, tmp_path):
    story = [Phase(history, replies=600), Phase(TURN, timeouts=600)]
    check(story, tmp_path, firing=[(history + 3 * MINUTE, history + TURN)], step=step)


def test_one_good_client_does_not_hide_nine_that_fail(tmp_path):
    story = [TCP, Phase(HOUR, replies=60, timeouts=540)]
    check(story, tmp_path, firing=[(TURN + 3 * MINUTE, TURN + 50 * MINUTE)])


def test_it_fires_five_times_in_a_row(tmp_path):
    story = [Phase(5 * MINUTE, replies=600), Phase(5 * MINUTE, timeouts=600)] * 5
    starts = range(0, 50 * MINUTE, 10 * MINUTE)
    firing = [(at + 8 * MINUTE, at + 10 * MINUTE) for at in starts]
    check(story, tmp_path, firing=firing, silent=[(at + 2 * MINUTE, at + 6 * MINUTE) for at in starts])


def test_it_fires_in_the_morning_for_a_server_that_has_died_at_night(tmp_path):
    story, morning = [TCP, Phase(2 * HOUR), Phase(TURN, refusals=600)], TURN + 2 * HOUR
    check(story, tmp_path, firing=[(morning + 3 * MINUTE, morning + TURN)], silent=[(0, morning)])


def test_it_stays_if_the_clients_give_up_and_ends_with_the_port(tmp_path):
    story = [TCP, Phase(TURN, refusals=600), Phase(TURN), Phase(TURN, pod="")]
    silent = [(3 * TURN + 7 * MINUTE, 4 * TURN)]
    check(story, tmp_path, firing=[(TURN + 3 * MINUTE, 3 * TURN)], silent=silent)


NIGHT = 90 * MINUTE
HARMLESS = {
    "the office goes home, source ranges": [TCP, Phase(NIGHT, ignored=400)],
    "the office goes home, a policy drops": [TCP._replace(timeouts=400), Phase(NIGHT, timeouts=440)],
    "the office goes home, a policy rejects": [TCP._replace(refusals=400), Phase(NIGHT, refusals=440)],
    "the outsiders came just before": [TCP, Phase(90, 600, timeouts=400), Phase(NIGHT, timeouts=400)],
    "all players leave": [UDP, Phase(20, timeouts=600), Phase(NIGHT, is_reliable_udp=True)],
    "they leave, and a few strangers stay": [UDP._replace(timeouts=9), UDP._replace(replies=0, timeouts=9)],
    "one-way UDP": [Phase(NIGHT, ignored=600)],
    "one-way UDP after one reply": [Phase(MINUTE), Phase(2, replies=31), Phase(NIGHT, ignored=12)],
    "a scan after the last client": [TCP, Phase(70), Phase(20, refusals=900, timeouts=900), Phase(TURN)],
    "a long scan at night": [UDP, Phase(TURN), Phase(TURN, timeouts=900, is_reliable_udp=True)],
    "a flood of denied hosts": [TCP, Phase(TURN, replies=600, timeouts=9000)],
    "a port that has never worked": [Phase(NIGHT, refusals=600)],
    "a failover": [TCP, Phase(5, timeouts=600), TCP._replace(pod="b")],
}


@pytest.mark.parametrize("name", HARMLESS)
def test_it_is_silent(name, tmp_path):
    story = HARMLESS[name]
    check(story, tmp_path, silent=[(0, sum(phase.seconds for phase in story))])
