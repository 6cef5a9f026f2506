"""Decides which traces a fault may leave, and which ones it must leave.  No I/O.

The speakers *give up* a node that is silent for --connection-wait, while they are surely connected.
Until then, in an outage of the whole LAN, and in an even split, a fault may only lose frames.  Afterwards:

1. A flow may end or move if it needs that node, and a new one could succeed.  The clients on that node keep
   their flows, because its speaker decides nothing.  Both ends must learn that a connection is over.
   Flows to a ClusterIP or a shard stay, because no trial lasts until Kubernetes notices.
2. A VIP may stay away from that node, unless all pods of its Service are there.
3. A proxy may get a substitute for a pod there, but the same one on all nodes, and none for a shard.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from lab.application.cluster import VICTIM
from lab.nemesis.health import PATH_TEST_INTERVAL
from lab.nemesis.traces.faults import CONNECTION_WAIT, LONG_PAUSE, FaultKind
from lab.nemesis.traces.oracle import Trace, TraceKind, find_traces
from lab.nemesis.traces.records import Entrance, Flow, FlowKind, Route, Trial
from lab.nemesis.traces.services import API, PRIMARY, SHARDS

RECOVERY_TIME: Final = 3.0
"""Seconds after a fault within which hosts must have found their neighbors again.  They ask each second."""


def find_violations(trial: Trial) -> list[Trace]:
    """Return the traces that the trial's fault must not leave."""
    rules = _Rules(trial)
    return [trace for trace in find_traces(trial) if not rules.allow(trace)]


class _Rules:
    """The rules for one trial.  They use its measured duration, because a busy machine prolongs a fault."""

    def __init__(self, trial: Trial) -> None:
        self._trial = trial
        self._silent = trial.fault.find_silent_nodes(trial.nodes)
        is_long = trial.end - trial.begin > CONNECTION_WAIT - PATH_TEST_INTERVAL
        # Each half of a split hears too few nodes.  Only one of two nodes may trust the rest of the LAN.
        is_undecided = trial.fault.kind is FaultKind.EVEN_SPLIT and len(trial.nodes) > 2
        self._given_up = self._silent if is_long and not is_undecided else frozenset()
        self._loses_frames = is_long or trial.fault.kind is not FaultKind.PAUSE
        self._substitutes: dict[str, set[str]] = defaultdict(set)
        for flow in trial.flows:
            if flow.route.named_pod and flow.route.service is API:
                self._substitutes[flow.route.named_pod] |= flow.reached_pods - {flow.route.named_pod}

    def allow(self, trace: Trace) -> bool:
        route, flow = trace.route, trace.flow
        if route is None:
            return False
        if flow is None:
            return self._may_leave(route, "")
        first_pod = route.named_pod or (flow.paths[0].pod if flow.paths else "")
        match trace.kind:
            case TraceKind.UNREACHABLE | TraceKind.LOST_QUERY:
                return self._loses_frames and flow.opened_at < self._trial.end + RECOVERY_TIME
            case TraceKind.WRONG_POD:
                return self._may_leave(route, first_pod) and len(self._substitutes[first_pod]) == 1
            case TraceKind.EXCURSION:
                # A VIP fails over at once, and another pod serves the sessions until the node returns.
                has_failed_over = route.service is not PRIMARY and _find_entry(route) in self._silent
                return has_failed_over or self._may_leave(route, first_pod)
            case TraceKind.ENDED | TraceKind.STRAYED:
                return self._may_leave(route, first_pod)
        return False

    def _may_leave(self, route: Route, pod: str) -> bool:
        """Return whether a route needs a node that was given up, and has an alternative."""
        is_for_crier = _is_crier_in_charge(route) and route.origin not in self._given_up
        return is_for_crier and not self._given_up.isdisjoint((_find_entry(route), pod))


def _is_crier_in_charge(route: Route) -> bool:
    """Return whether Crier may end a route's flows before Kubernetes notices."""
    return route.entrance is not Entrance.CLUSTER_IP and route.service not in (PRIMARY, SHARDS)


def _find_entry(route: Route) -> str:
    """Return the node that had a route's VIP before the fault; "" for a route from a pod."""
    return "" if route.origin else route.service.owner


def list_missing_steps(trial: Trial) -> Iterator[str]:
    """Yield the steps of the detour that a long pause has not shown.  Without them, it proves nothing."""
    if trial.fault.kind is not FaultKind.PAUSE or trial.fault.seconds < LONG_PAUSE:
        return
    for flow in filter(_must_leave_victim, trial.flows):
        if flow.kind is FlowKind.SESSION:
            has_left = len(flow.reached_pods) > 1
        else:
            has_left = flow.client_end is not None and flow.client_end.at < trial.end
        if not has_left:
            yield f"{flow.kind} {flow.route} has waited for {VICTIM}"
    flows = (flow for flow in trial.flows if flow.route.service is API and flow.route.origin != VICTIM)
    to_victim = [flow for flow in flows if flow.route.named_pod == VICTIM]
    redirected = {flow.route for flow in to_victim if flow.reached_pods - {VICTIM}}
    for route in {flow.route for flow in to_victim} - redirected:
        yield f"no request {route} has got a substitute"


def _must_leave_victim(flow: Flow) -> bool:
    """Return whether a lasting flow needs the victim, and has an alternative."""
    route = flow.route
    if not flow.kind.is_lasting or not flow.paths or route.origin == VICTIM:
        return False
    if not _is_crier_in_charge(route):
        return False
    has_entered_there = _find_entry(route) == VICTIM and not flow.kind.is_udp  # a session may keep its pod
    return flow.paths[0].pod == VICTIM or has_entered_there
