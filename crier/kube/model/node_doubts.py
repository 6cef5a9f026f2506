"""Encodes and decodes the annotation of a node Lease in which a speaker reports doubts about other nodes.

    crier.dev/doubted-nodes: node-1=flapping=2026-05-04T03:17:09Z,node-2=unhealthy=2026-05-04T03:17:09Z=71

The controller ranks these nodes last for a new VIP.  Each entry expires, because the Lease outlasts a speaker
that has crashed.  A number at the end limits the entry to the VIPs with that network ID.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from crier.kube.model.timestamps import format_time, parse_time

DOUBTS_ANNOTATION: Final = "crier.dev/doubted-nodes"
MAX_DOUBTS: Final = 32
MAX_ENTRY_LENGTH: Final = 320


class ReportedDoubt(NamedTuple):
    """An entry of the annotation."""

    node: str
    reason: str
    """A doubt of `crier.election.ranking.Reason`, or the code of a later release."""
    expires_at: float
    """The Unix time from which it no longer counts, unless the speaker renews it."""
    network_id: int | None = None
    """None if it holds in all networks."""


def format_doubts(doubts: Iterable[ReportedDoubt]) -> str:
    return ",".join(
        f"{node}={reason}={format_time(expires_at)}" + ("" if network_id is None else f"={network_id}")
        for node, reason, expires_at, network_id in doubts
    )


def parse_doubts(text: str) -> tuple[ReportedDoubt, ...]:
    """Return the valid entries, at most `MAX_DOUBTS`."""
    doubts = []
    for entry in text.split(",", MAX_DOUBTS)[:MAX_DOUBTS]:
        with suppress(ValueError):
            node, reason, expires_at, *rest = entry.split("=") if len(entry) <= MAX_ENTRY_LENGTH else []
            doubts.append(ReportedDoubt(node, reason, parse_time(expires_at), int(rest[0]) if rest else None))
    return tuple(doubts)
