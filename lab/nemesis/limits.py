"""The exceptions that the checker allows.  Each is a limit of the same name in
docs/persistence-internals.md."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from lab.nemesis.events import Kind
from lab.nemesis.flows import PASSING_TIME, TAKE, TESTED, Flow
from lab.nemesis.harm import Breach, Harm
from lab.nemesis.health import RESOLUTION, Health
from lab.nemesis.history import Frame, History

REACTION: Final = 2.0
"""Seconds in which a speaker moves its filter to the front, or tests its paths, also on a busy machine."""
MAX_SWALLOWED: Final = 4
"""So often in a row, a healthy node with a smaller MTU may lose the same segment."""
OPENING_TIME: Final = 3.0
"""Seconds for which a node remembers a SYN."""
STREAM_TIME: Final = 120.0
"""Seconds for which a node remembers a UDP flow."""


def _list_handlers(flow: Flow, request: Frame) -> list[str]:
    """Return the nodes that have got the packet, in their order."""
    return [frame.receiver for frame in (request, *flow.list_hops(request)) if frame.ttl != TESTED]


def _list_actors(flow: Flow, request: Frame, harm: Harm) -> set[str]:
    """Return the nodes that have got the packet, or have answered since.  A switch may have flooded it."""
    since, until = request.at - PASSING_TIME, harm.at + PASSING_TIME
    answers = (each for each in flow.frames if not each.to_vip and since <= each.at <= until)
    return {*_list_handlers(flow, request), *(each.sender for each in answers)}


def _meets_lossy_node(flow: Flow, request: Frame, history: History, health: Health) -> bool:
    """Return True if a node that was asked for the packet could lose it."""
    return any(
        not health.is_healthy(node, request.at, request.at + PASSING_TIME)
        or request.size > history.network.mtu_of(node)
        for node in _list_handlers(flow, request)[1:]
    )


def _is_repeated(flow: Flow, request: Frame, harm: Harm, history: History, health: Health) -> bool:
    is_segment = not flow.is_udp and "S" not in request.flags
    if (
        harm.breach is not Breach.LOST
        or not is_segment
        or not _meets_lossy_node(flow, request, history, health)
    ):
        return False
    way = _list_handlers(flow, request)
    if not health.is_healthy(way[-1], request.at, request.at + PASSING_TIME):
        return True
    same = (each for each in flow.list_requests() if each.number == request.number and each.at < request.at)
    earlier = [_list_handlers(flow, each) for each in same]
    return sum((each[0], each[-1]) == (way[0], way[-1]) for each in earlier) < MAX_SWALLOWED


def _has_no_spare(flow: Flow, request: Frame, harm: Harm, history: History, health: Health) -> bool:
    if harm.breach is not Breach.LOST or not flow.is_udp:
        return False
    restarts = health.list_restarts(request.receiver, Kind.UPGRADE, Kind.CRASH, Kind.POWER)
    is_away = any(span.meets(request.at - REACTION, request.at + REACTION / 2) for span in restarts)
    is_mixed = any(health.runs_old_program(node, request.at) for node in history.network.nodes)
    return (is_away or is_mixed) and _meets_lossy_node(flow, request, history, health)


def _has_broken_handshake(flow: Flow, _: Frame, harm: Harm, __: History, ___: Health) -> bool:
    syns = [each for each in flow.list_requests() if "S" in each.flags and each.at <= harm.at]
    takers = {_list_handlers(flow, syn)[-1] for syn in syns}
    # A node remembers the SYN while it repeats its answer.
    last = max((each.at for each in flow.frames if "S" in each.flags and each.at <= harm.at), default=0.0)
    if len(takers) > 1 and harm.at < last + OPENING_TIME + REACTION:
        return True
    later = [each for each in flow.list_requests() if "S" not in each.flags]
    return bool(syns and later) and later[0].at > syns[-1].at + OPENING_TIME


def _moves_during_restart(flow: Flow, request: Frame, harm: Harm, history: History, health: Health) -> bool:
    # The flow's new node may choose the pod of the failed one.
    has_left = _list_handlers(flow, request)[-1] not in flow.find_servers(request.at)
    if harm.breach is not Breach.MOVED and not (flow.is_udp and flow.any_pod and has_left):
        return False
    return any(
        span.meets(request.at, harm.at)
        and not all(health.is_healthy(each, span.begin, harm.at) for each in history.network.nodes)
        for node in (*flow.find_servers(request.at), request.receiver)
        for span in health.list_restarts(node, Kind.UPGRADE, Kind.CRASH)
    )


def _has_old_program(flow: Flow, request: Frame, harm: Harm, history: History, health: Health) -> bool:
    for answer in flow.list_answers(harm.at):  # it serves flooded frames, and does not know these flows later
        if health.runs_old_program(answer.sender, answer.at) and health.has_act(
            "", Kind.FLOOD, answer.at, answer.at
        ):
            return True
    nodes = history.network.nodes
    has_trouble = not all(health.is_healthy(node, request.at - REACTION, harm.at) for node in nodes)
    floods = health.has_act("", Kind.FLOOD, request.at - REACTION, harm.at)
    return (has_trouble or floods or bool(history.network.small_node)) and any(
        health.runs_old_program(node, request.at) for node in _list_actors(flow, request, harm)
    )


def _is_booting(flow: Flow, request: Frame, harm: Harm, _: History, health: Health) -> bool:
    # Its program does not know a flow that it has got before.
    for frame in (each for each in flow.frames if each.at <= harm.at):
        server = frame.receiver if frame.is_request else frame.sender
        if any(span.meets(frame.at, frame.at) for span in health.list_boots(server)):
            return True
    involved = _list_actors(flow, request, harm) | harm.needs
    return any(
        span.begin <= harm.at and not health.have_met((node, other), span.begin, request.at)
        for node in involved
        for span in health.list_boots(node)
        for other in involved
    )


def _has_new_filter(flow: Flow, request: Frame, harm: Harm, history: History, health: Health) -> bool:
    if not history.network.plugin or history.network.hook != "tc":
        return False
    actors = _list_actors(flow, request, harm)
    return any(health.has_act(node, Kind.PROXY, harm.at - REACTION, harm.at) for node in actors)


def _returns_to_former_node(flow: Flow, request: Frame, harm: Harm, history: History, health: Health) -> bool:
    if not flow.is_udp:
        return False
    is_moved = harm.breach is Breach.MOVED
    server = flow.list_answers(harm.at)[-1].sender if is_moved else _list_handlers(flow, request)[-1]
    # The client may have missed the first answers after the return.
    moments = (request.at, *(each.before for each in flow.served if is_moved and each.at == harm.at))
    return any(_is_former_node(flow, server, at, history, health) for at in moments)


def _is_former_node(flow: Flow, node: str, at: float, history: History, health: Health) -> bool:
    earlier = [frame for frame in flow.frames if at - STREAM_TIME < frame.at < at]
    has_answered = any(frame.sender == node and not frame.to_vip for frame in earlier)
    # A node whose pods or whose answers fail has the flow all the same.
    given = [each for each in earlier if each.receiver == node and (each.is_request or each.ttl == TAKE)]
    needed = history.network.nodes if flow.any_pod else (node,)  # it may have chosen the pod of any node
    has_tried = any(
        not health.is_healthy(one, each.at, each.at + PASSING_TIME) for each in given for one in needed
    )
    return node not in flow.find_servers(at) and (has_answered or has_tried)


def _has_lost_path(flow: Flow, request: Frame, harm: Harm, history: History, health: Health) -> bool:
    ends = {flow.opened.node, request.receiver}
    if harm.breach is not Breach.LOST or not flow.is_outgoing or len(ends) == 1 or flow.list_hops(request):
        return False
    return any(
        span.begin + history.network.wait - RESOLUTION < span.end < request.at
        and not health.have_met(ends, span.end, request.at)
        for node in ends
        for span in health.list_silences(node, history.begin, request.at)
    )


LIMITS: Final[Mapping[str, Callable[[Flow, Frame, Harm, History, Health], bool]]] = {
    "repeat": _is_repeated,
    "no-spare": _has_no_spare,
    "handshake": _has_broken_handshake,
    "restart": _moves_during_restart,
    "former-node": _returns_to_former_node,
    "booting": _is_booting,
    "new-filter": _has_new_filter,
    "old-program": _has_old_program,
    "lost-path": _has_lost_path,
}
OF_OUTGOING_FLOWS: Final = ("booting", "new-filter", "lost-path")
"""The limits that also hold for the flows of pods.  These need no search, and cannot move."""


def _has_no_rules_yet(flow: Flow, health: Health) -> bool:
    node, at = flow.opened.node, flow.opened.at
    boots = health.list_boots(node)
    return any(span.begin <= at and not health.have_met([node], span.begin, at) for span in boots)


def find_limit(harm: Harm, history: History, health: Health) -> str:
    """Return the name of the limit that allows a harm, or an empty string."""
    flow, request = harm.flow, harm.request
    if flow is None:
        return ""
    if request is None:
        return "booting" if flow.is_outgoing and _has_no_rules_yet(flow, health) else ""
    names = OF_OUTGOING_FLOWS if flow.is_outgoing else LIMITS
    return next((name for name in names if LIMITS[name](flow, request, harm, history, health)), "")
