"""Adds the moves that the controller has not made itself to a Service's history of moves.  Does no I/O.

A Service has *settled* on a node when its annotation `crier.dev/node` names that node, and the node announces
it.  After a failover, the new node's ServiceL2Status says when and why it took over.  That goes into the
write with which the annotation follows the VIP.  Only a user's edit of the annotation needs a further write.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import islice

import msgspec

from allocator.addresses.status_write import StatusWrite
from allocator.placement.annotating import MAX_WRITES, make_node_write
from crier.election.move_causes import MoveCause
from crier.kube.model.move_history import PastMove, format_history
from crier.kube.model.service import Service
from crier.kube.model.states import ServiceL2Status
from crier.kube.model.timestamps import parse_time


@dataclass(slots=True)
class _Whereabouts:
    settled_on: str
    """The node on which the Service has last settled; "" if it is new."""
    move: PastMove | None = None
    """The move from there to the announcing node.  After several in a row, it has the first one's reason."""
    writes: int = 0


class MoveRecorder:
    """Notices when a VIP has left the node on which it had settled."""

    def __init__(self) -> None:
        self._services: dict[str, _Whereabouts] = {}
        self._moved_by_user: dict[str, PastMove] = {}
        """The moves that need a write of their own."""

    def note_new_address(self, service: str) -> None:
        self._services[service] = _Whereabouts("")

    def forget(self, service: str) -> None:
        self._services.pop(service, None)
        self._moved_by_user.pop(service, None)

    def observe(
        self, service: Service, announcing: str, statuses: Sequence[ServiceL2Status], now: float
    ) -> None:
        """Note where a Service is.  `announcing`: the node of all its `statuses`, or ""."""
        annotated = service.placed_on
        known = self._services.setdefault(service.key, _Whereabouts(annotated))
        self._moved_by_user.pop(service.key, None)
        if not announcing:
            return
        if known.settled_on in ("", announcing):
            known.move = None
        elif announcing != annotated:
            first = known.move or _read_takeover(statuses[0], known.settled_on, now)
            known.move = msgspec.structs.replace(first, after=announcing)
        elif service.is_pinned_by_user and known.writes < MAX_WRITES and not _has_move_to(service, annotated):
            self._moved_by_user[service.key] = make_move(now, known.settled_on, annotated, MoveCause.USER)
            return
        if announcing == annotated:
            self._services[service.key] = _Whereabouts(annotated)

    def find_move(self, service: str, node: str) -> PastMove | None:
        """Return the move by which the speakers have brought a Service to this node."""
        move = self._services[service].move if service in self._services else None
        return move if move is not None and move.after == node else None

    def add_move(self, write: StatusWrite, service: Service) -> StatusWrite:
        """Complete the write with which the annotation follows a VIP."""
        known = self._services.get(service.key, _Whereabouts(""))
        moves = stored = service.past_moves
        planned = known.settled_on, service.placed_on
        if moves and (moves[0].before, moves[0].after) == planned:
            moves = moves[1:]  # the speakers have not made this move
        if move := self.find_move(service.key, write.node):
            moves = (move, *moves)
        return write if moves == stored else replace(write, moves=format_history(moves, service.uid))

    def take_writes(
        self, services: Mapping[str, Service], blocked: AbstractSet[str], limit: int
    ) -> list[StatusWrite]:
        """Return at most `limit` writes that record a user's move, for no Service in `blocked`."""
        writes = []
        for key in tuple(islice((key for key in self._moved_by_user if key not in blocked), limit)):
            move, service = self._moved_by_user.pop(key), services[key]
            self._services[key].writes += 1
            writes.append(
                replace(make_node_write(service, move.after), moves=service.format_history_with(move))
            )
        return writes


def make_move(now: float, before: str, after: str, cause: MoveCause) -> PastMove:
    return PastMove.of(now, before, after, cause.describe(before, after), cause.value)


def _read_takeover(status: ServiceL2Status, before: str, now: float) -> PastMove:
    """Return the move that a status reports.

    MetalLB's speakers give neither time nor reason.  Nor does a node that was only cut off: it has never
    stopped responding, so its speaker has seen no takeover.
    """
    at, why = now, status.takeover_reason or "the speaker gave no reason"
    with suppress(ValueError):
        at = min(parse_time(status.taken_over_at), now)
    return PastMove.of(at, before, status.node_label, why, status.takeover_cause)


def _has_move_to(service: Service, node: str) -> bool:
    return any(newest.after == node for newest in service.past_moves[:1])
