"""Derives from the speakers' Events which node took over which Service, and when."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import astuple, dataclass, replace
from types import MappingProxyType
from typing import Final

from crier.diagnosis.legacy_messages import read_announcement
from crier.inspect.objects import Event
from crier.kube.model.announcement import BEGAN, ENDED, WHY

UNANSWERED: Final = frozenset({ENDED, "addressUnanswered"})
"""Reasons of Events after which no node serves a Service."""
ANSWERED: Final = frozenset({BEGAN, "addressAnsweredWell"})
"""Reasons of Events after which a node serves it again."""


@dataclass(frozen=True, slots=True)
class Move:
    """Reports that a node has started to announce a Service."""

    at: str
    """Time of the event, as text (RFC 3339)."""
    service: str
    node: str
    protocol: str
    before: str
    """The node that announced the Service before; "" if the Events do not show it."""
    why: str = ""
    """The reason that the speaker gives; "" for BGP and for MetalLB's speakers."""
    second: str = ""
    """A node that answered, too, while `node` kept the Service."""


@dataclass(frozen=True, slots=True)
class Outage:
    """Reports that no node served a Service."""

    service: str
    begin: str
    end: str
    """"" while it lasts."""
    why: str


def moves(events: Iterable[Event], owners: Mapping[str, str] = MappingProxyType({})) -> tuple[Move, ...]:
    """Return the moves, the newest first.

    The API server keeps Events for an hour.  Of a repeated Event, it keeps only the first and the last time.

    Args:
        owners: the current owner of each Service.  The time of an Event has a resolution of one second.  If
            several nodes started in the same last second, the current owner was the last.  In other cases,
            the Events of the same second are sorted by resource version.  If other nodes started after the
            owner, the owner has never stopped.  They were cut off, and only second owners.
    """
    history = _add_predecessors(_read_starts(events, owners))
    history.reverse()
    return tuple(_mark_second_owners(history, owners))


def _read_starts(events: Iterable[Event], owners: Mapping[str, str]) -> list[Move]:
    """Return each time that a node began to announce a Service, the oldest first."""
    starts: list[tuple[int, Move]] = []  # each with the resource version of its Event
    last_second: dict[str, str] = {}
    for event in events:
        found = read_announcement(event) if event.reason == BEGAN else None
        if found is None:
            continue
        last_second[event.about] = max(last_second.get(event.about, ""), event.first, event.last)
        for at in {event.first, event.last} - {""}:
            revision = event.revision if at == event.last else 0
            starts.append((revision, Move(at, event.about, found.node, found.protocol, "", found.why)))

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
    """Return the history, the newest first, in which starts after that of the owner are no moves."""
    places: dict[str, list[int]] = {}
    for place, move in enumerate(history):
        if move.protocol == "layer2" and owners.get(move.service):
            places.setdefault(move.service, []).append(place)
    marked = list(history)
    for service, newest in places.items():
        owner = owners[service]
        count = _count_second_owners([history[place].node for place in newest], owner)
        for place in newest[:count]:
            move = history[place]
            why = f"{move.node} was a second owner"
            if move.why:
                why += f": {move.why}"
            marked[place] = replace(move, node=owner, before=owner, why=why, second=move.node)
    return marked


def _count_second_owners(nodes: Sequence[str], owner: str) -> int:
    """Return how many of the nodes that have announced a Service, the newest first, were second owners."""
    if owner in nodes:
        return nodes.index(owner)
    # without an Event of the owner, several moves are more likely true, and its Event is on the way
    return 1 if len(nodes) == 1 else 0


def outages(events: Iterable[Event]) -> tuple[Outage, ...]:
    """Return the times in which no node served a Service, in the order of their begin."""
    signals = sorted(
        (at, event.revision, event.about, event.reason in ANSWERED, event.facts.get(WHY, ""))
        for event in events
        if event.reason in UNANSWERED | ANSWERED
        for at in {event.first, event.last} - {""}
    )
    lasting: dict[str, Outage] = {}
    found = []
    for at, _, service, is_end, why in signals:
        if not is_end:
            lasting.setdefault(service, Outage(service, at, "", why))
        elif service in lasting:
            found.append(replace(lasting.pop(service), end=at))
    return tuple(sorted([*found, *lasting.values()], key=lambda outage: (outage.begin, outage.service)))
