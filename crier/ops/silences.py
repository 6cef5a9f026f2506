"""Defines a speaker's summary of the times that a node did not reply, which `crier status` judges."""

from __future__ import annotations

from typing import Final

import msgspec

SILENCE_LIFETIME: Final = 900.0
"""Seconds for which a silence counts."""


class RecentSilences(msgspec.Struct, frozen=True):
    """The unplanned silences from which one node has returned in the last 15 minutes."""

    count: int = 0
    longest: float = 0.0
    """The length of the longest silence, in seconds."""
    age: float = 0.0
    """Seconds since the end of the last silence."""
