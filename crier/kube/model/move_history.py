"""Encodes and decodes the annotation in which a Service remembers its last moves, newest first.

    {"uid": "5b1f...", "moves": [{"at": "2026-05-04T03:12:09Z", "from": "node-1", "to": "node-2",
                                  "why": "no answer from node-1", "cause": "owner_failed"}]}

The history is only shown to users, and decides nothing.  With the UID of another Service, it is a copy.
A stored entry can lack `cause`.

A failover is recorded when `crier.dev/node` follows the VIP, so a mere pause leaves no entry.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Annotated, Final, TypeAlias

import msgspec

from crier.kube.model import wire
from crier.kube.model.errors import DecodeError
from crier.kube.model.timestamps import format_time, parse_time
from crier.ops.text import escape_and_cut

MOVES_ANNOTATION: Final = "placement.crier.dev/moves"
"""It is not in the table of `annotations.py`, because every speaker would keep a copy."""
MAX_MOVES: Final = 5
MAX_LENGTH: Final = 2048
"""Longest annotation, in characters.  With very long node names, it has fewer moves."""
MAX_WHY: Final = 160
MAX_CAUSE: Final = 32

_OLD_TEXTS: Final = {
    "owner_failed": "no answer from ",
    "no_speaker": r"\S+: its speaker is not reachable",
    "stand_in_ended": "the stand-in has ended",
    "failed_tests": r"\S+: test SYNs failed",
    "missed_order": r"\S+: its speaker had missed",
    "preferred": r"(\S+: )?preferredNodeSelectors prefers",
    "unhealthy": r"\S+: (none of its|it has (none|failed)|it is cut|other nodes|its (kube-proxy|speaker))",
    "no_candidate": r"\S+: ",
    "handed_over": r"\S+ hands it over",
    "returned": r"\S+ is (back after a pause|reachable again)",
    "placed": "the annotation crier.dev/node names",
    "hash": "MetalLB's election",
    "cordon": r"\S+ was cordoned",
    "terminating_pod": "the pods on ",
    "pods": "all ready pods",
    "undone": "clients got no replies",
    "user": "a user set|crier ",
}
"""For each `MoveCause`, how its texts begin.  The first match counts."""

_NodeName: TypeAlias = Annotated[str, msgspec.Meta(min_length=1, max_length=253)]


class PastMove(msgspec.Struct, frozen=True, omit_defaults=True, rename={"before": "from", "after": "to"}):
    """A move of a Service's VIPs from the node `before` to the node `after`."""

    at: str
    before: _NodeName
    after: _NodeName
    why: Annotated[str, msgspec.Meta(max_length=MAX_WHY)]
    cause: str = ""
    """A `MoveCause`, or the code of a later release; "" if the cause is not known."""

    @classmethod
    def of(cls, at: float, before: str, after: str, why: str, cause: str = "") -> PastMove:
        """Return a move at this Unix time, with texts that are bounded and printable."""
        return cls(
            format_time(at),
            escape_and_cut(before, 253),
            escape_and_cut(after, 253),
            escape_and_cut(why, MAX_WHY),
            escape_and_cut(cause, MAX_CAUSE),
        )


class _HistoryWire(msgspec.Struct, frozen=True):
    uid: str
    moves: tuple[PastMove, ...]


_DECODER: Final = msgspec.json.Decoder(_HistoryWire)


def translate_old_text(why: str) -> str:
    """Return the cause for a text that is stored without a code, or "".  For decoders."""
    return next((cause for cause, start in _OLD_TEXTS.items() if re.match(start, why)), "")


def parse_history(text: str, uid: str) -> tuple[PastMove, ...]:
    """Return the moves of the Service with this UID; none if the annotation is damaged or a copy."""
    if not 0 < len(text) <= MAX_LENGTH:
        return ()
    try:
        history = wire.decode(_DECODER, text.encode())
        moves = history.moves[:MAX_MOVES] if history.uid == uid else ()
        return tuple(
            PastMove.of(parse_time(at), before, after, why, cause or translate_old_text(why))
            for at, before, after, why, cause in map(msgspec.structs.astuple, moves)
        )
    except DecodeError, ValueError:
        return ()


def format_history(moves: Sequence[PastMove], uid: str) -> str:
    """Return the annotation's value, with as many of the first moves as fit."""
    kept = tuple(moves[:MAX_MOVES])
    text = msgspec.json.encode(_HistoryWire(uid, kept)).decode()
    return format_history(kept[:-1], uid) if kept and len(text) > MAX_LENGTH else text
