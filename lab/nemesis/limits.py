"""The exceptions that the checker allows.  Each is a limit of the same name in docs/connections.md."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from lab.nemesis.events import Kind
from lab.nemesis.flows import PASSING_TIME, TAKE
from lab.nemesis.harm import Breach, Harm
from lab.nemesis.health import Health
from lab.nemesis.history import History

REACTION: Final = 2.0
"""Seconds in which a speaker moves its filter to the front, also on a busy machine."""
STREAM_TIME: Final = 120.0
"""Seconds for which a node remembers a UDP flow."""


def _list_handlers(harm: Harm) -> set[str]:
    """Return the nodes that have got the packet."""
    if harm.flow is None or harm.request is None:
        return set()
    return {frame.receiver for frame in (harm.request, *harm.flow.list_hops(harm.request))}


def _has_new_filter(harm: Harm, history: History, health: Health) -> bool:
    if not history.network.plugin or history.network.hook != "tc":
        return False
    return any(health.has_act(node, Kind.PROXY, harm.at - REACTION, harm.at) for node in _list_handlers(harm))


def _returns_to_former_node(harm: Harm, _: History, health: Health) -> bool:
    if harm.breach is not Breach.MOVED or harm.flow is None or harm.request is None:
        return False
    flow, request = harm.flow, harm.request
    server = flow.list_answers(harm.at)[-1].sender
    earlier = [frame for frame in flow.frames if harm.at - STREAM_TIME < frame.at < request.at]
    has_answered = any(frame.sender == server and not frame.to_vip for frame in earlier)
    # A node whose pods or whose answers fail has the flow all the same.
    given = [each for each in earlier if each.receiver == server and (each.is_request or each.ttl == TAKE)]
    has_tried = any(not health.is_healthy(server, each.at, each.at + PASSING_TIME) for each in given)
    return server not in flow.find_servers(request.at) and (has_answered or has_tried)


LIMITS: Final[Mapping[str, Callable[[Harm, History, Health], bool]]] = {
    "new-filter": _has_new_filter,
    "former-node": _returns_to_former_node,
}


def find_limit(harm: Harm, history: History, health: Health) -> str:
    """Return the name of the limit that allows a harm, or an empty string."""
    return next((name for name, allows in LIMITS.items() if allows(harm, history, health)), "")
