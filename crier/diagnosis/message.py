"""Defines `Message`, a text that is one line in JSON, and a summary with lists below it for people."""

from __future__ import annotations

from collections.abc import Iterable
from functools import reduce
from typing import Any


class Message:
    """The text of a finding or of a verdict.  It is no dataclass, which JSON would show as an object."""

    def __init__(self, summary: str, details: Iterable[str] = (), causes: Iterable[str] = ()) -> None:
        self.summary = summary
        """One short sentence: what works, and what does not."""
        self.details = tuple(filter(None, details))
        """Further observations, and what was not tested."""
        self.causes = tuple(causes)
        """The possible causes, the likeliest first."""

    def __str__(self) -> str:
        guesses = f"possible causes: {', or '.join(self.causes)}" if self.causes else ""
        return reduce(_join, filter(None, (self.summary, *self.details, guesses)), "")

    def __repr__(self) -> str:
        return f"Message({str(self)!r})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Message) and str(self) == str(other)

    def __hash__(self) -> int:
        return hash(str(self))

    def __contains__(self, text: str) -> bool:
        return text in str(self)

    def with_heading(self, heading: str) -> Message:
        """Return the message with `heading` and a colon before it, unless the heading is empty."""
        return Message(f"{heading}: {self.summary}", self.details, self.causes) if heading else self


def _join(line: str, part: str) -> str:
    """Append a part to a line: a whole sentence after a period, and anything else after a semicolon."""
    if not line or line.endswith("."):
        return f"{line} {part}".lstrip()
    return f"{line}. {part}" if part.endswith(".") else f"{line}; {part}"


def to_json_type(value: Any) -> str | tuple[Any, ...]:
    """Convert a message or a lazy list of nodes, which msgspec cannot encode."""
    return str(value) if isinstance(value, Message) else tuple(value)
