"""Tests that `crier status` says when a failover takes longer than `--failover-time`.

A time below the default of 0.1 s causes more false failovers.  So it is used only if all three `NODES` keep
connections open when a VIP moves (`keeping`), for which a new speaker gets 30 s (`uptime`).  `failover_time`
is the flag, and `failover_time_in_use` the time that applies.  `times_for_pauses` has the seconds that a
speaker adds to the timeout of each node whose replies were late.  `overview` is what `crier status` shows.
"""

from dataclasses import replace
from typing import Any

import pytest

from crier.diagnosis.overview import overview
from crier.documents.speaker_documents import DataPlaneStatus, KeepingStatus, SpeakerMember
from crier.inspect.cluster import ClusterState
from crier.kube.model.timestamps import format_time
from crier.ops.silences import RecentSilences
from tests.crier_cli.builders import NODES, change_documents, cluster


def with_speakers(*, not_keeping: str = "", **dataplane: Any) -> ClusterState:
    """Return a cluster whose speakers report these fields.  All but `not_keeping` keep connections."""
    state = change_documents(cluster(), dataplane=DataPlaneStatus(**dataplane))
    return change_documents(state, keeping=lambda node: KeepingStatus(enabled=node != not_keeping))


def hints(state: ClusterState, words: str) -> list[str]:
    summary = overview(state)
    assert summary.healthy
    return [str(problem) for problem in summary.problems if words in str(problem)]


def test_a_short_time_that_is_not_used_gets_one_hint_with_the_node_that_prevents_it() -> None:
    state = with_speakers(failover_time=0.02, failover_time_in_use=0.1, uptime=99.0, not_keeping=NODES[1])
    (hint,) = hints(state, "--failover-time")
    assert "20 ms" in hint
    assert hint.endswith(NODES[1])


def test_a_time_that_is_used_or_not_known_gets_no_hint() -> None:
    assert not hints(with_speakers(failover_time=0.02, failover_time_in_use=0.02), "failover")
    assert not hints(with_speakers(), "failover")


def test_a_speaker_that_has_just_started_gets_time_to_keep_connections() -> None:
    assert not hints(with_speakers(failover_time=0.02, failover_time_in_use=0.1, uptime=2.0), "failover")


def test_late_replies_get_one_hint_with_the_longest_delay() -> None:
    (hint,) = hints(with_speakers(times_for_pauses={NODES[0]: 0.01, NODES[1]: 0.39}), "failover")
    assert hint.startswith(NODES[1])
    assert "390 ms" in hint


def test_the_hint_names_the_reporting_speaker_because_it_may_have_been_cut_off_itself() -> None:
    """Only the speaker of the first node has got late replies."""
    seeing, others = with_speakers(times_for_pauses={NODES[1]: 0.39}), with_speakers()
    state = replace(others, speakers=(seeing.speakers[0], *others.speakers[1:]))
    (hint,) = hints(state, "failover")
    assert f"replies reached {NODES[0]} late" in hint


def test_a_takeover_that_waits_gets_a_hint_with_the_cause_but_not_after_an_upgrade() -> None:
    waiting = {"hiccup_time": 2.0, "awaited_nodes": (NODES[1],)}
    (hint,) = hints(with_speakers(**waiting, not_keeping=NODES[1]), "over 2 s")
    assert f"without connection persistence on {NODES[1]}" in hint
    assert hints(with_speakers(**waiting), "between some of these nodes")
    assert not hints(with_speakers(**waiting, uptime=2.0), "failover")
    assert not hints(with_speakers(hiccup_time=2.0), "failover")


def test_the_timeout_of_a_node_includes_that_wait() -> None:
    timeouts = dict.fromkeys(NODES, 0.056)
    state = with_speakers(hiccup_time=2.0, awaited_nodes=(NODES[1],), failure_timeouts=timeouts)
    assert [node.failure_timeout_ms for node in overview(state).nodes] == [56, 2000, 56]


def test_a_node_that_keeps_going_silent_is_a_warning():
    silences = {
        NODES[0]: RecentSilences(2, 9.0),
        NODES[1]: RecentSilences(5, 1.04, 7),
        "gone": RecentSilences(9),
    }
    (warning,) = overview(with_speakers(silences=silences)).problems
    assert (warning.severity, warning.about) == ("warning", NODES[1])
    assert "5 times in the last 15 minutes, for up to 1.0 s, most recently 7 s ago" in warning.text
    assert "cable" in warning.text


@pytest.mark.parametrize(
    ("is_pod_ready", "is_node_ready", "is_hung", "severity"),
    [
        (False, True, False, "info"),
        (False, True, True, "warning"),
        (False, False, False, "warning"),
        (True, True, False, "warning"),
    ],
)
def test_only_a_planned_restart_excuses_a_silent_speaker(is_pod_ready, is_node_ready, is_hung, severity):
    away = SpeakerMember(NODES[0], away=True, hung=is_hung)
    others = (SpeakerMember(name, state="alive", reachable=True) for name in NODES[1:])
    state = change_documents(cluster(), members=(away, *others))
    silent, *answering = state.speakers
    silent = replace(
        silent, document=None, pod=replace(silent.pod, ready=is_pod_ready, changed=format_time(state.read_at))
    )
    nodes = {**state.nodes, NODES[0]: replace(state.nodes[NODES[0]], ready=is_node_ready)}
    summary = overview(replace(state, speakers=(silent, *answering), nodes=nodes))
    (problem,) = (each for each in summary.problems if each.check == "speakers")
    assert problem.severity == severity
    assert "replies to pings" in problem.text
    assert ("hangs" in summary.nodes[0].note) == is_hung


def test_a_slow_webhook_is_a_possible_cause_if_no_pod_answers():
    state = cluster(silent=NODES)
    state = replace(
        state,
        controllers=tuple(
            replace(each, document=None, error="no answer within 8 s") for each in state.controllers
        ),
    )
    naming_it = {each.check for each in overview(state).problems if "admission webhook" in each.text}
    assert naming_it == {"controller", "speakers"}
