"""Defines `Message`, a text that is one line in JSON, and a summary with lists below it for people."""

from __future__ import annotations

from collections.abc import Iterable
from functools import reduce
from typing import Any, Self


class Message(str):  # noqa: SLOT000 - a subclass of str can have no slots
    """The text of a finding or of a verdict.  As a string, it has all its parts in one line."""

    summary: str
    """One short sentence: what works, and what does not."""
    details: tuple[str, ...]
    """Further observations, and what was not tested."""
    causes: tuple[str, ...]
    """The possible causes, the likeliest first."""

    def __new__(cls, summary: str, details: Iterable[str] = (), causes: Iterable[str] = ()) -> Self:
        details, causes = tuple(filter(None, details)), tuple(causes)
        guesses = f"possible causes: {', or '.join(causes)}" if causes else ""
        message = super().__new__(cls, reduce(_join, filter(None, (summary, *details, guesses)), ""))
        message.summary, message.details, message.causes = summary, details, causes
        return message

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
