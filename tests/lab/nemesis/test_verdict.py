"""Tests when a whole run of the chaos test passes.

`run_with_traffic` lasts a minute, and has 4,000 flows to a VIP on node A, beside the one flow of its `Story`.
"""

from __future__ import annotations

import pytest

from lab.nemesis.events import Kind
from lab.nemesis.harm import HarmKind
from lab.nemesis.history import FlowStart, Frame, History, PodChange, SessionChange
from lab.nemesis.network import Network
from lab.nemesis.verdict import check
from tests.lab.nemesis.story import PORT, VIP, A, B, C, Story


def run_with_traffic(protocol="UDP", find_owner=lambda _: A, answered=("TCP", "UDP"), **network):
    story = Story(protocol, **network)
    history = story.history
    history.services = {VIP: "local"}
    for number in range(4000):
        at, port, kind = number * 0.015, PORT + 1 + number, ("TCP", "UDP")[number % 2]
        history.flow_starts.append(FlowStart(at, port, kind, VIP))
        if owner := find_owner(at):
            history.frames.append(Frame(at, port, "client", owner, True, 64, 60))
        if kind in answered:
            history.pod_changes.append(PodChange(at, port, owner, 0.0))
    return story


def list_violations(history):
    return {harm.kind for harm in check(history).violations}


def test_a_run_needs_answered_flows_of_each_kind():
    assert not list_violations(run_with_traffic().history)
    for history in (
        History(1, Network()),
        run_with_traffic(answered=["TCP"]).history,
        run_with_traffic(egress=True).history,  # no pod has opened a flow
    ):
        assert list_violations(history) == {HarmKind.NO_TRAFFIC}


@pytest.mark.parametrize("meanwhile", [A, None], ids=["on the dead node", "on no node"])
@pytest.mark.parametrize(
    ("seconds", "drained", "found"),
    [(3, [], set()), (5, [B], {HarmKind.LATE_FAILOVER}), (5, [B, C], set())],
)
def test_a_failover_has_a_deadline_if_a_node_can_take_over(meanwhile, seconds, drained, found):
    story = run_with_traffic(find_owner=lambda at: A if at < 10 else meanwhile if at < 10 + seconds else C)
    story.fail(A, 10, 54, Kind.POWER)
    for node in drained:
        story.act(Kind.DRAIN, node, 5, 14)
    assert list_violations(story.history) == found


@pytest.mark.parametrize(
    ("without_session", "found"), [([B], {HarmKind.LATE_FAILOVER}), ([B, C], set())], ids=["one", "all"]
)
def test_only_a_node_with_a_bgp_session_can_take_over(without_session, found):
    story = run_with_traffic(find_owner=lambda at: A if at < 10 else None if at < 15 else C, bgp=True)
    story.fail(A, 10, 54, Kind.POWER)
    for node in without_session:
        story.history.session_changes += [SessionChange(9, node, False), SessionChange(15, node, True)]
    assert list_violations(story.history) == found


@pytest.mark.parametrize(("lost", "tolerated", "violations"), [(2, 2, 0), (3, 0, 3)])
def test_unexplained_losses_fail_above_five_in_10000_flows(lost, tolerated, violations):
    story = run_with_traffic()
    for number in range(lost):
        story.lose(10 + number, A)
    verdict = check(story.history)
    assert (len(verdict.tolerated), len(verdict.violations)) == (tolerated, violations)


@pytest.mark.parametrize(("was_open", "found"), [(True, HarmKind.ENDED), (False, HarmKind.REFUSED)])
def test_one_reset_fails_at_once(was_open, found):
    story = run_with_traffic("TCP")
    if was_open:
        story.exchange(9, A)
    story.reset(10, A)
    assert list_violations(story.history) == {found}


@pytest.mark.parametrize(("losses", "found"), [(4, set()), (5, {HarmKind.LOST})])
def test_a_connection_that_hangs_fails_whatever_the_rate(losses, found, monkeypatch):
    monkeypatch.setattr("lab.nemesis.verdict.TOLERATED_RATE", 1)
    story = run_with_traffic("TCP")
    story.exchange(9, A)
    for number in range(losses + 1):
        story.send(10 + number, A)
    assert list_violations(story.history) == found
