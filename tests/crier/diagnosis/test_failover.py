"""Tests that `crier status` says when a failover takes longer than `--failover-time`.

A time below the default of 0.1 s causes more false failovers.  So it is used only if all three `NODES` keep
connections open when a VIP moves (`keeping`), for which a new speaker gets 30 s (`uptime`).  `failover_time`
is the flag, and `failover_time_in_use` the time that applies.  `times_for_pauses` has the seconds that a
speaker adds to the timeout of each node whose replies were late.  `overview` is what `crier status` shows.
"""

from dataclasses import replace
from typing import Any

from crier.diagnosis.overview import overview
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import DataPlaneStatus, KeepingStatus, SpeakerMember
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
    assert f"replies reached {NODES[0]} late; one of these nodes or the network" in hint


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


def test_a_hung_node_is_not_said_to_serve() -> None:
    hung = SpeakerMember(NODES[0], away=True, hung=True)
    others = (SpeakerMember(name, state="alive", reachable=True) for name in NODES[1:])
    summary = overview(change_documents(cluster(), members=(hung, *others)))
    assert "hangs" in summary.nodes[0].note
    assert not any("the node serves" in problem.text for problem in summary.problems)
