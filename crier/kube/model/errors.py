"""Helps to validate configuration objects: the decoding error, the format of error texts, and conflict order.

A parser does not stop at the first mistake.  It appends a text `FIELD: TEXT` to the list of its object, and
`parse_object` turns each into a `Problem`, which names the object.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple, Protocol

MAX_SHOWN: Final = 100
"""Limit for the length of a value in an error text, in characters."""
CONFIGURATION_ERROR: Final = "ConfigurationError"
"""Reason of an Event or a condition about an object that Crier refuses."""
LIKELY_MISTAKE: Final = "LikelyMistake"
"""Reason of an Event about a setting that leaves its object valid, but is probably a mistake."""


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


class Problem(NamedTuple):
    """An error in a configuration object."""

    name: str
    """The name of the object."""
    text: str
    """The path of the field, and what is wrong with it."""
    overlapped_pool: str = ""

    def __str__(self) -> str:
        return f"{self.name}: {self.text}"


class Named(Protocol):
    """An object with a name and the time of its last change."""

    @property
    def name(self) -> str: ...
    @property
    def since(self) -> str: ...


class Annotated(Named, Protocol):
    """A configuration object as the API returns it."""

    def list_annotation_errors(self) -> list[str]: ...


class Parsed[T](NamedTuple):
    """The valid objects of one kind, sorted by name, and the errors in the others."""

    valid: tuple[T, ...]
    errors: tuple[Problem, ...]


def oldest_spec_first(source: Named) -> tuple[str, str]:
    """Return the sort key that decides conflicts: the object with the oldest spec is first, and wins."""
    # `since` is an RFC 3339 time.  "~" sorts after all of them, so an object without a time counts as the
    # newest.
    return source.since or "~", source.name


def parse_object[Source: Annotated, T](
    source: Source, parse: Callable[[Source, list[str]], T], problems: list[Problem]
) -> T:
    """Parse one object, and add its errors to `problems`.  `parse` appends texts to its second argument."""
    texts = source.list_annotation_errors()
    parsed = parse(source, texts)
    problems += (Problem(source.name, text) for text in texts)
    return parsed


def parse_each_object[Source: Annotated, T](
    objects: Iterable[Source], parse: Callable[[Source, list[str]], T]
) -> Parsed[T]:
    """Parse objects that do not depend on each other, and leave out those with errors."""
    problems: list[Problem] = []
    ordered = sorted(objects, key=lambda source: source.name)
    parsed = [(source.name, parse_object(source, parse, problems)) for source in ordered]
    faulty = {problem.name for problem in problems}
    return Parsed(tuple(each for name, each in parsed if name not in faulty), tuple(problems))
