"""Checks the guarantees of a planned reboot in the records of a chaos test (the nemesis).  No I/O.

The routine is that of kured: cordon a node, evict its pods, shut it down, boot it, and uncordon it.  A flow's
serving node is the one with its conntrack entry, and its pod may be on another.  The guarantees:

1. A connection that was opened `CORDON_TIME` or more after the cordon ends only if its pod does.
2. A connection that ends with the node is reset within `RESET_TIME` of the power-off.
3. No new connection fails.  The other nodes always have ready pods.

`REBOOT_LIMITS` has a test for each entry under "Drain and reboot" in README.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from lab.nemesis.events import Kind
from lab.nemesis.flows import Flow
from lab.nemesis.harm import Harm, HarmKind
from lab.nemesis.health import RECONNECT_TIME, Health
from lab.nemesis.history import BUSY_SHARE, History, Reboot

CORDON_TIME: Final = 1.0
"""Seconds after the cordon from which new connections must avoid the node."""
RESET_TIME: Final = 2.0
"""Seconds after the power-off within which a client that sends must get its reset."""
DETECTION_TIME: Final = 1.0
"""Seconds after the power-off in which the other nodes may still wait for the node."""
IDLE_RESET_TIME: Final = 0.5
"""Seconds for the reset of a client that was idle until then.  They allow one retransmission."""
BUSY_DELAY: Final = 2.0
"""Seconds by which these times grow if all cores were busy."""
FAILED_OPENINGS: Final = (HarmKind.NOT_OPENED, HarmKind.LOST_SYN)


def find_reboot_harm(reboot: Reboot, flow: Flow, history: History) -> Iterator[Harm]:
    """Yield each breach of a guarantee for one flow, whether or not a limit allows it."""
    if flow.is_udp or flow.is_outgoing:
        return
    if is_opened_during(reboot, flow) and (harm := _judge_opening(reboot, flow, history)):
        yield harm
    if reboot.node not in flow.find_servers(reboot.off):
        return
    # Without a further request, the client has closed the connection in time, or has seen it end before.
    unanswered = [each for each in flow.list_requests() if "D" in each.flags and each.at >= reboot.off]
    if not unanswered:
        return
    request, needed_nodes = unanswered[0], frozenset([reboot.node])
    pod, age = flow.find_pod(reboot.off), flow.start.at - reboot.cordoned
    if age >= CORDON_TIME and pod not in ("", reboot.node):
        detail = f"opened {age:.2f} s after the cordon, with its pod on {pod}"
        late = age - CORDON_TIME
        yield Harm(request.at, HarmKind.NEEDS_CORDONED, detail, flow, needed_nodes, request, reboot, late)
    # Only a packet can cause a reset.  An idle client sends late, as does one with a long RTO.
    resettable = (each.at for each in flow.list_requests() if each.at >= reboot.off + DETECTION_TIME)
    deadline = max(reboot.off + RESET_TIME, next(resettable, history.end) + IDLE_RESET_TIME)
    resets = (each.at for each in flow.frames if "R" in each.flags and not each.to_vip)
    reset_at = next(resets, history.end)
    if reset_at > deadline:
        detail = f"it has waited until {reset_at - reboot.off:.2f} s after the power-off"
        late = reset_at - deadline
        yield Harm(reset_at, HarmKind.LATE_RESET, detail, flow, needed_nodes, request, reboot, late)


def is_opened_during(reboot: Reboot, flow: Flow) -> bool:
    return reboot.cordoned <= flow.start.at <= reboot.uncordoned


def _judge_opening(reboot: Reboot, flow: Flow, history: History) -> Harm | None:
    """Return the harm of a connection that has got no response at all, or only after a second SYN."""
    requests = flow.list_requests()
    lost_syns = [each for each in flow.find_retransmitted() if "S" in each.flags]
    if not flow.pod_changes and flow.start.at + RESET_TIME < history.end:
        kind, detail = HarmKind.NOT_OPENED, "it has got no response"
    elif lost_syns:
        kind, detail = HarmKind.LOST_SYN, "its SYN is lost"
    else:
        return None
    request = next(iter(lost_syns or requests[-1:]), None)
    at, nodes = (request.at, frozenset([request.receiver])) if request else (flow.start.at, frozenset[str]())
    return Harm(at, kind, detail, flow, nodes, request, reboot)


def _find_decisive_time(harm: Harm, flow: Flow) -> float:
    """Return the time up to which the state of the cluster can have caused a harm."""
    return flow.start.at if harm.kind is HarmKind.NEEDS_CORDONED else harm.at


def _is_pinned(reboot: Reboot, flow: Flow, harm: Harm, history: History, _: Health) -> bool:
    """Return whether a user has chosen the VIP's node.  The routine begins by undoing earlier choices."""
    return harm.kind is not HarmKind.LATE_RESET and any(
        run.event.kind is Kind.MOVE
        and run.event.service == history.services.get(flow.start.vip)
        and reboot.begin <= run.end
        and run.begin <= _find_decisive_time(harm, flow)
        for run in history.event_runs
    )


def _has_other_fault(reboot: Reboot, flow: Flow, harm: Harm, history: History, health: Health) -> bool:
    """Return whether anything but the reboot has disturbed a node or the switch."""
    begin, end = reboot.cordoned - RECONNECT_TIME, _find_decisive_time(harm, flow)
    if harm.kind is HarmKind.LATE_RESET:
        begin, end = reboot.stopped - RECONNECT_TIME, harm.at - harm.late
    others = [node for node in history.network.nodes if node != reboot.node]
    restarts = (each for each in history.restarts if each.event.kind is not Kind.REBOOT)
    # The node's own silence begins at its last heartbeat, a moment before the power-off.
    own_end = min(end, reboot.off - IDLE_RESET_TIME)
    return (
        not health.is_healthy(reboot.node, begin, own_end)
        or not all(health.is_healthy(node, begin, end) for node in others)
        or any(each.begin <= end and begin <= each.end for each in restarts)
        or any(health.has_event(node, Kind.REBOOT, begin, end) for node in others)
        or health.has_event("", Kind.FLOOD, begin, end)
    )


def _has_no_candidate(reboot: Reboot, flow: Flow, harm: Harm, history: History, health: Health) -> bool:
    """Return whether all other nodes were drained."""
    others = (node for node in history.network.nodes if node != reboot.node)
    begin, end = flow.start.at - CORDON_TIME - BUSY_DELAY, flow.start.at
    return harm.kind is not HarmKind.LATE_RESET and all(
        health.has_event(node, Kind.DRAIN, begin, end) for node in others
    )


def _exceeds_mtu(_: Reboot, flow: Flow, harm: Harm, history: History, __: Health) -> bool:
    """Return whether the segment that got no response was too large for a node to which it was sent."""
    if harm.kind is HarmKind.NEEDS_CORDONED or harm.request is None:
        return False
    to_nodes = (each for each in flow.frames if each.to_vip and each.receiver in history.network.nodes)
    copies = (each for each in to_nodes if each.number == harm.request.number)
    return any(each.size > history.network.mtu_of(each.receiver) for each in copies)


def _is_busy(reboot: Reboot, _: Flow, harm: Harm, __: History, ___: Health) -> bool:
    """Return whether a deadline was missed by little, while the speakers had to wait for a CPU."""
    return harm.kind not in FAILED_OPENINGS and reboot.busy >= BUSY_SHARE and harm.late <= BUSY_DELAY


REBOOT_LIMITS: Final[Mapping[str, Callable[[Reboot, Flow, Harm, History, Health], bool]]] = {
    "pinned": _is_pinned,
    "no-candidate": _has_no_candidate,
    "second-fault": _has_other_fault,
    "small-mtu": _exceeds_mtu,
    "busy": _is_busy,
}
