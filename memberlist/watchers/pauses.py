"""Remembers for how long a member has stood still, so that it is not suspected for such a pause again."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

MARGIN: Final = 1.5
"""The member gets so many times its longest pause."""
SIMILAR: Final = 0.75
"""A pause of at least this part of the longest one renews the memory of it."""
LIFETIME: Final = 600.0
"""Seconds for which a pause is remembered."""


@dataclass(slots=True)
class Pauses:
    """The pauses of one member, for example during a live migration or while a switch learns its ports."""

    longest: float = 0.0
    at: float = 0.0

    def add(self, seconds: float, now: float) -> None:
        """Record that the member has answered again after a silence of so many seconds."""
        if now - self.at > LIFETIME:
            self.longest = 0.0
        if seconds >= SIMILAR * self.longest:
            self.longest, self.at = max(self.longest, seconds), now

    def expected(self, now: float) -> float:
        """Return for how many seconds the member may be silent without a failure."""
        return MARGIN * self.longest if now - self.at <= LIFETIME else 0.0
