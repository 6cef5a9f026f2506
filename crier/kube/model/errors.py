"""Helps to validate configuration objects: the decoding error, the format of error texts, and conflict order.

A parser does not stop at the first mistake.  It appends a text `NAME: FIELD: TEXT` to a list of problems.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Callable, Iterable
from typing import Final, Generic, NamedTuple, Protocol, TypeVar

MAX_SHOWN: Final = 100
"""Limit for the length of a value in an error text, in characters."""


class DecodeError(ValueError):
    """The JSON of an object does not match the schema of its kind."""


def quote(value: str) -> str:
    """Return a value in quotes for an error text.

    Characters that are invisible or look like others become escapes, and the text names them:
    `'10.0.0.1\\u2013' (\\u2013 is EN DASH)`.
    """
    shown = value if len(value) <= MAX_SHOWN else f"{value[:MAX_SHOWN]}..."
    names = [
        f"{ascii(char)[1:-1]} is {unicodedata.name(char, 'no character')}"
        for char in dict.fromkeys(shown)
        if not char.isascii()
    ]
    return ascii(shown) + (f" ({', '.join(names[:3])})" if names else "")


def object_name_in_error(problem: str) -> str:
    """Return the name of the object that an error is about.  Each error has the form `NAME: FIELD: TEXT`."""
    return problem.partition(": ")[0]


class Named(Protocol):
    """An object with a name and the time of its last change."""

    @property
    def name(self) -> str: ...
    @property
    def since(self) -> str: ...


Source = TypeVar("Source", bound=Named)
T = TypeVar("T")


class Parsed(NamedTuple, Generic[T]):
    """The valid objects of one kind, sorted by name, and the errors in the others."""

    valid: tuple[T, ...]
    errors: tuple[str, ...]


def oldest_spec_first(source: Named) -> tuple[str, str]:
    """Return the sort key that decides conflicts: the object with the oldest spec is first, and wins."""
    # `since` is an RFC 3339 time.  "~" sorts after all of them, so an object without a time counts as the
    # newest.
    return source.since or "~", source.name


def parse_each_object(objects: Iterable[Source], parse: Callable[[Source, list[str]], T]) -> Parsed[T]:
    """Parse objects that do not depend on each other.  `parse` appends errors to its second argument."""
    valid: list[T] = []
    problems: list[str] = []
    for source in sorted(objects, key=lambda source: source.name):
        found: list[str] = []
        parsed = parse(source, found)
        if found:
            problems += found
        else:
            valid.append(parsed)
    return Parsed(tuple(valid), tuple(problems))
