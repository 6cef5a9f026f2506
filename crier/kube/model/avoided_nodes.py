"""Encodes and decodes the annotation that lists the nodes on which a Service has failed after a move.

The controller adds a node when it undoes a move (`allocator/placement/`).  The value is a list of
`NODE=TIME/FAILURES`, newest first, such as `node-3=2026-05-04T10:20:00Z/2`: the Service has failed there
twice, and is not moved there again before that time.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from crier.kube.model.annotations import MAX_TEXT
from crier.kube.model.timestamps import format_time, parse_time

MAX_FAILURES: Final = 99


class AvoidedNode(NamedTuple):
    """A node on which clients got no replies from a Service."""

    name: str
    until: float
    """Unix time from which the Service may move there again."""
    failures: int
    """The number of moves to the node that were undone, from 1 to `MAX_FAILURES`."""


def parse_avoided(text: str) -> tuple[AvoidedNode, ...]:
    """Return the entries of the annotation, including expired ones.  Ignore invalid entries."""
    nodes = []
    for entry in text[:MAX_TEXT].split(",") if text else ():
        name, _, value = entry.partition("=")
        until, _, failures = value.partition("/")
        with suppress(ValueError):
            nodes.append(AvoidedNode(name, parse_time(until), max(1, min(int(failures), MAX_FAILURES))))
    return tuple(nodes)


def format_avoided(nodes: Iterable[AvoidedNode]) -> str:
    """Return the annotation's value, with as many of the first nodes as fit."""
    entries = [f"{each.name}={format_time(each.until)}/{each.failures}" for each in nodes]
    while len(",".join(entries)) > MAX_TEXT:
        entries.pop()
    return ",".join(entries)
