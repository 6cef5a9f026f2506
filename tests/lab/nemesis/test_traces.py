"""Tests the oracle of the trials, and their rules, with invented records.

`judge` returns the kinds of the violations.  Each fault begins at 10 s and hits the victim, node A.  `flow`
makes a flow that still works at the end, unless its arguments say otherwise.
"""

import pytest

from lab.nemesis.traces.faults import CONNECTION_WAIT, LONG_PAUSE, Fault, FaultKind, draw_faults, draw_variant
from lab.nemesis.traces.oracle import TraceKind
from lab.nemesis.traces.records import End, Flow, FlowKind, Path, Route, Trial
from lab.nemesis.traces.report import list_problems
from lab.nemesis.traces.rules import find_violations, list_missing_steps
from lab.nemesis.traces.services import API, DNS, PRIMARY, REPLICATED, SHARDS
from tests.lab.nemesis.story import A, B, C

SHORT, LONG = Fault(FaultKind.PAUSE, 4), Fault(FaultKind.PAUSE, LONG_PAUSE)
OUTAGE, SPLIT = Fault(FaultKind.SWITCH_REBOOT, 30), Fault(FaultKind.EVEN_SPLIT, 8)
VIP_ON_A, VIP_ON_B = REPLICATED[:2]
RESET = End(15.2, "Connection reset by peer")
CHECKED_AT = 50.0


def flow(kind, route, *pods, **more):
    """`pods`: those that have replied, in their order."""
    paths = tuple(Path(pod, "10.244.2.2#40000") for pod in pods)
    fields = {"opened_at": 1.0, "worked_at": CHECKED_AT + 1, "paths": paths, "reached_pods": frozenset(pods)}
    return Flow(kind, route, **fields | more)


def make_trial(fault, *flows, size=4, measured=None, **more):
    nodes = [f"node-{number + 1}" for number in range(size)]
    return Trial(fault, nodes, flows, 10.0, 10.0 + (measured or fault.seconds), CHECKED_AT, **more)


def judge(fault, *flows, **more):
    return [trace.kind for trace in find_violations(make_trial(fault, *flows, **more))]


@pytest.mark.parametrize("fault", [SHORT, OUTAGE, SPLIT], ids=str)
@pytest.mark.parametrize(
    ("harmed", "found"),
    [
        (flow(FlowKind.BUSY, Route(API, B), A), []),
        (flow(FlowKind.BUSY, Route(API, B), A, client_end=RESET), [TraceKind.ENDED]),
        (flow(FlowKind.IDLE, Route(VIP_ON_A), A, server_end=RESET), [TraceKind.ENDED, TraceKind.HALF_OPEN]),
        (flow(FlowKind.BUSY, Route(API, B), A, worked_at=9.0), [TraceKind.STALLED]),
        (flow(FlowKind.REQUEST, Route(API, B, A), A, worked_at=9.0), []),
        (flow(FlowKind.REQUEST, Route(API, B, A)), [TraceKind.STALLED]),
        (flow(FlowKind.REQUEST, Route(API, B, A), opened_at=CHECKED_AT + 1), []),
        (flow(FlowKind.REQUEST, Route(API, B, A), A, reached_pods={A, C}), [TraceKind.WRONG_POD]),
        (flow(FlowKind.SESSION, Route(VIP_ON_A), A, B), [TraceKind.STRAYED]),
        (flow(FlowKind.SESSION, Route(VIP_ON_A), paths=(Path(C, "a"), Path(C, "b"))), [TraceKind.STRAYED]),
        (flow(FlowKind.SESSION, Route(VIP_ON_B), A, C, A), [TraceKind.EXCURSION]),
    ],
)
def test_nothing_may_change_unless_a_node_is_given_up(fault, harmed, found):
    assert judge(fault, harmed) == found


@pytest.mark.parametrize(("fault", "found"), [(SHORT, []), (SPLIT, []), (OUTAGE, [TraceKind.EXCURSION])])
def test_a_session_may_visit_another_pod_while_its_vip_has_failed_over(fault, found):
    assert judge(fault, flow(FlowKind.SESSION, Route(VIP_ON_A), A, B, A)) == found


@pytest.mark.parametrize(
    ("fault", "at", "is_allowed"), [(SHORT, 11, False), (OUTAGE, 11, True), (OUTAGE, 45, False)]
)
def test_short_flows_may_fail_only_while_frames_are_lost(fault, at, is_allowed):
    query = flow(FlowKind.QUERY, Route(DNS, B), opened_at=at)
    no_route = End(at + 3, "No route to host", is_unreachable=True)
    request = flow(FlowKind.REQUEST, Route(API, B, A), opened_at=at, client_end=no_route)
    assert judge(fault, query, request) == (
        [] if is_allowed else [TraceKind.LOST_QUERY, TraceKind.UNREACHABLE]
    )


@pytest.mark.parametrize(
    ("route", "pod", "may_end"),
    [
        (Route(API, B), A, False),  # Kubernetes decides for a ClusterIP
        (Route(API, B, C), C, False),
        (Route(API, A, A), A, False),  # the paused node's own speaker decides nothing
        (Route(VIP_ON_A), C, True),
        (Route(VIP_ON_B), A, True),
        (Route(VIP_ON_B), C, False),
        (Route(PRIMARY), A, False),
        (Route(API, B, A), A, True),
        (Route(SHARDS, B, A), A, False),
    ],
    ids=str,
)
def test_after_a_long_pause_a_connection_may_end_if_it_needs_the_node_and_has_an_alternative(
    route, pod, may_end
):
    assert judge(LONG, flow(FlowKind.BUSY, route, pod, client_end=RESET)) == [TraceKind.ENDED] * (not may_end)


@pytest.mark.parametrize("end", [{"client_end": RESET, "is_open_at_server": True}, {"server_end": RESET}])
def test_both_ends_must_learn_that_a_connection_is_over(end):
    assert judge(LONG, flow(FlowKind.IDLE, Route(VIP_ON_B), A, **end)) == [TraceKind.HALF_OPEN]


def test_the_measured_duration_counts_and_one_of_two_nodes_may_give_the_other_up():
    ended = flow(FlowKind.BUSY, Route(VIP_ON_B), A, client_end=RESET)
    assert judge(SHORT, ended, measured=CONNECTION_WAIT + 1) == []
    assert judge(SPLIT, ended, size=2) == []


@pytest.mark.parametrize(
    ("service", "substitutes", "is_allowed"),
    [(API, (C, C), True), (API, (B, C), False), (SHARDS, (C, C), False)],
)
def test_a_pod_has_one_substitute_on_all_nodes_and_a_shard_has_none(service, substitutes, is_allowed):
    pairs = zip((B, C), substitutes, strict=True)
    requests = [flow(FlowKind.REQUEST, Route(service, proxy, A), pod) for proxy, pod in pairs]
    assert judge(LONG, *requests) == ([] if is_allowed else [TraceKind.WRONG_POD] * 2)


@pytest.mark.parametrize(
    ("fault", "service", "must_return"),
    [
        (SHORT, VIP_ON_A, True),
        (OUTAGE, VIP_ON_A, True),
        (LONG, VIP_ON_A, False),
        (LONG, VIP_ON_B, True),
        (LONG, PRIMARY, True),
    ],
)
def test_a_vip_stays_away_only_from_a_node_that_was_given_up_and_lacks_some_pods(fault, service, must_return):
    assert judge(fault, moved=[service]) == [TraceKind.MOVED] * must_return


def test_a_program_must_not_exit():
    trial = make_trial(SHORT, exited=["speaker-node-2"])
    assert list_problems(trial) == ["1 x a program has ended by itself: (speaker-node-2)"]


def test_a_long_pause_must_show_the_detour():
    pool, proxy = Route(VIP_ON_B), Route(API, B, A)
    with_detour = [
        flow(FlowKind.IDLE, Route(API, B), A),
        flow(FlowKind.IDLE, pool, A, client_end=RESET),
        flow(FlowKind.SESSION, pool, A, C),
        flow(FlowKind.REQUEST, proxy, C),
    ]
    without = [
        flow(FlowKind.IDLE, Route(VIP_ON_A), C),
        flow(FlowKind.IDLE, pool, A),
        flow(FlowKind.SESSION, pool, A),
        flow(FlowKind.REQUEST, proxy, A),
    ]
    assert list_problems(make_trial(LONG, *with_detour)) == []
    assert len([*list_missing_steps(make_trial(LONG, *without))]) == len(without)
    assert list_problems(make_trial(SHORT, *without)) == []


def test_each_seed_has_a_short_pause_a_long_one_and_an_outage_and_some_have_a_split():
    kinds = set()
    for seed in range(20):
        faults = draw_faults(seed, draw_variant(seed).nodes)
        assert faults == draw_faults(seed, draw_variant(seed).nodes)
        assert LONG in faults
        assert any(each.kind is FaultKind.PAUSE and each.seconds < CONNECTION_WAIT for each in faults)
        assert any(each.kind in (FaultKind.SWITCH_REBOOT, FaultKind.SILENT_SWITCH) for each in faults)
        kinds |= {each.kind for each in faults}
    assert kinds == set(FaultKind)
