"""Reconstructs from Kubernetes Events when a Service moved to another node.

A speaker writes an Event when it starts (`BEGAN`) to announce a Service.  In layer 2, only
one node does that, the Service's *owner*.  So a start on node-1 at 10:00 and one on node-2 at 10:05 are a
move from node-1 to node-2.  But if node-1 is still the owner now, node-2 was only cut off for a while, and
has announced the Service as a *second owner*.

Events expire after an hour, so `list_moves` adds the last moves that each Service remembers.  `crier status`,
`crier why` and the status page show the resulting history.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import astuple, dataclass, replace
from functools import partial
from itertools import chain
from math import inf
from typing import Final

from crier.diagnosis.metallb_messages import read_announcement
from crier.election.move_causes import MoveCause
from crier.inspect.objects import Event
from crier.kube.model.announcement import BEGAN
from crier.kube.model.service import Service
from crier.kube.model.timestamps import format_time, parse_time

SAME_MOVE_TIME: Final = 60.0
"""Seconds by which the times of one move may differ in an Event and in the Service's history."""
MAX_CLOCK_SKEW: Final = 86_400.0
"""Seconds by which a remembered move may lie in the future.  A later one would hide the real moves."""


@dataclass(frozen=True, slots=True)
class Move:
    """The moment at which a node started to announce a Service."""

    at: str
    """Time of the event, as text (RFC 3339)."""
    service: str
    """The Service, as `namespace/name`."""
    node: str
    """The node that started to announce it."""
    protocol: str
    """`layer2` or `bgp`."""
    before: str
    """The node that announced the Service before; "" if the Events do not show it."""
    why: str = ""
    """The reason; "" for BGP and for MetalLB's speakers."""
    second: str = ""
    """A second owner (split brain): a node that announced the Service, too, while `node` kept it."""
    cause: str = ""
    """The reason as a code, such as `owner_failed`; "" if it is not known."""


def list_moves(
    services: Iterable[Service], events: Iterable[Event], owners: Mapping[str, str], now: float
) -> tuple[Move, ...]:
    """Return the moves that Services remember, and the others that Events show, the newest first."""
    of_events: dict[str, list[Move]] = {}
    for move in reconstruct_moves(events, owners):
        of_events.setdefault(move.service, []).append(move)
    latest = format_time(now + MAX_CLOCK_SKEW)
    remembered = [
        Move(each.at, service.key, each.after, "layer2", each.before, each.why, cause=each.cause)
        for service in services
        for each in service.past_moves
        if each.at <= latest
    ]
    for index, move in enumerate(remembered):
        others = of_events.get(move.service, [])
        nearest = min(others, key=partial(_count_seconds_apart, move), default=None)
        if nearest is not None and _count_seconds_apart(move, nearest) <= SAME_MOVE_TIME:
            others.remove(nearest)
        else:
            nearest = move
        remembered[index] = _complete_double_failure(move, nearest)
    return tuple(sorted(chain(remembered, *of_events.values()), key=lambda move: move.at, reverse=True))


def _complete_double_failure(move: Move, of_event: Move) -> Move:
    """Correct a move in which a Service remembers two quick failures as one, from the first node."""
    if move.cause != MoveCause.OWNER_FAILED:
        return move
    if of_event.before and of_event.before in of_event.why:
        return replace(move, before=of_event.before, why=of_event.why)
    return move if move.before in move.why else replace(move, why=f"it left {move.before}; then {move.why}")


def _count_seconds_apart(move: Move, of_event: Move) -> float:
    """Return the time between two reports; infinity if they cannot be of the same move."""
    if (of_event.node, of_event.protocol) == (move.node, move.protocol) and not of_event.second:
        with suppress(ValueError):
            return abs(parse_time(move.at) - parse_time(of_event.at))
    return inf


def reconstruct_moves(events: Iterable[Event], owners: Mapping[str, str]) -> tuple[Move, ...]:
    """Return the moves, the newest first.

    The API server keeps Events for an hour, and of a repeated Event only the first and the last time.

    `owners` has the current owner of each Service.  It shows which nodes were second owners.  It also orders
    the starts within the Service's last second, because Event times have no fractions: the owner comes last.
    """
    history = _add_predecessors(_read_starts(events, owners))
    history.reverse()
    return tuple(_mark_second_owners(history, owners))


def _read_starts(events: Iterable[Event], owners: Mapping[str, str]) -> list[Move]:
    """Return each time that a node began to announce a Service, the oldest first."""
    starts: list[tuple[int, Move]] = []  # each with the resource version of its Event
    last_second: dict[str, str] = {}  # the time of the newest start of each Service (`event.about`)
    for event in events:
        announced = read_announcement(event) if event.reason == BEGAN else None
        if announced is None:  # it is another Event, or names no node
            continue
        last_second[event.about] = max(last_second.get(event.about, ""), event.first, event.last)
        for at in {event.first, event.last} - {""}:
            # The resource version dates only the Event's last occurrence.
            revision = event.revision if at == event.last else 0
            move = Move(at, event.about, announced.node, announced.protocol, before="", why=announced.why)
            starts.append((revision, move))

    def order(start: tuple[int, Move]) -> tuple[object, ...]:
        revision, move = start
        is_owner = move.at == last_second[move.service] and owners.get(move.service) == move.node
        return move.at, is_owner, revision, astuple(move)

    return [move for _, move in sorted(starts, key=order)]


def _add_predecessors(starts: Iterable[Move]) -> list[Move]:
    """Return the starts that were moves, each with the node that announced the Service before."""
    history: list[Move] = []
    announcing: dict[str, str] = {}
    for move in starts:
        before = ""
        if move.protocol == "layer2":  # several nodes announce a Service by BGP at the same time
            before = announcing.get(move.service, "")
            announcing[move.service] = move.node
        if before != move.node:  # if equal, the speaker restarted or the Event was repeated
            history.append(replace(move, before=before))
    return history


def _mark_second_owners(history: Sequence[Move], owners: Mapping[str, str]) -> list[Move]:
    """Return the history, newest first, with each start after the owner's marked as a split brain."""
    indexes_by_service: dict[str, list[int]] = {}
    for index, move in enumerate(history):
        if move.protocol == "layer2" and owners.get(move.service):
            indexes_by_service.setdefault(move.service, []).append(index)
    marked = list(history)
    for service, indexes in indexes_by_service.items():
        owner = owners[service]
        count = _count_second_owners([history[index].node for index in indexes], owner)
        for index in indexes[:count]:
            move = history[index]
            why = f"{move.node} announced it, too, for a while"
            if move.why:
                why += f": {move.why}"
            # The Service has not moved, so the entry names the owner as both the old and the new node.
            marked[index] = replace(move, node=owner, before=owner, why=why, second=move.node)
    return marked


def _count_second_owners(nodes: Sequence[str], owner: str) -> int:
    """Return how many nodes started after the owner.  `nodes` have announced a Service, the newest first."""
    if owner in nodes:
        return nodes.index(owner)
    # The owner has no Event.  After several moves, its Event is probably only late, and the moves are real.
    return 1 if len(nodes) == 1 else 0
