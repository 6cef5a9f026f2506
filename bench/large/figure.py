"""A measured value and its limit."""

from __future__ import annotations

from typing import NamedTuple


class Figure(NamedTuple):
    name: str
    value: float
    unit: str
    limit: float | None = None
    """The highest value that is good enough; None if the figure only informs."""

    @property
    def is_missed(self) -> bool:
        return self.limit is not None and self.value > self.limit
