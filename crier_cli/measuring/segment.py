"""Defines the periods of which a client's timeline consists.  Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Segment:
    """A period in which the same nodes replied.  `responders` is empty if no node replied."""

    start: float
    end: float
    responders: tuple[str, ...]
