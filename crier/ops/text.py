"""Prepares text for people: escapes and cuts it, shortens lists, finds `$(NAME)`, and formats ages.

Much of the text comes from the cluster or the network.  A hostile name must not change the terminal or the
page on which it is shown.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import groupby
from typing import Final

LIMIT: Final = 500
"""Default limit for the length of a text, in characters."""


def escape_and_cut(text: str, limit: int = LIMIT) -> str:
    """Return the text on one line, without control characters, and at most `limit` characters long.

    A control character becomes its Python escape, such as `\\x1b`. Line breaks and tabs become spaces. If the
    text is cut, it ends with "...".
    """
    if len(text) <= limit and text.isprintable():
        return text
    shown = "".join(_shown(char) for char in text[: limit + 1])
    return shown if len(shown) <= limit else shown[: max(limit - 3, 0)] + "..."[:limit]


def short_list(names: Iterable[str], most: int = 3) -> str:
    """Return a short list for a message, such as "a, b, c and 4 more".  Each name counts once."""
    ordered = list(dict.fromkeys(names))
    more = len(ordered) - most
    return ", ".join(ordered[:most]) + (f" and {more} more" if more > 0 else "")


def format_ranges(numbers: Iterable[int], most: int = 10) -> str:
    """Return sorted numbers for a message, such as "80, 81, 8000-8099".  `most` limits the list's parts."""
    parts: list[list[str]] = []
    # Consecutive numbers have the same distance to their index.
    for _, pairs in groupby(enumerate(sorted(set(numbers))), lambda pair: pair[1] - pair[0]):
        run = [str(number) for _, number in pairs]
        if len(run) > 2:
            parts.append(run)
        else:  # "80, 81" is easier to read than "80-81"
            parts += [[number] for number in run]
    shown = ", ".join(f"{part[0]}-{part[-1]}" if len(part) > 1 else part[0] for part in parts[:most])
    more = sum(map(len, parts[most:]))
    return f"{shown} and {more} more" if more else shown


def find_unsubstituted_variable(text: str) -> str:
    """Return the first `${NAME}` or `$(NAME)` in a text, which nothing has substituted; "" if none."""
    found = re.search(r"\$\{\w{1,100}(:?[-=][^{}]{0,100})?\}|\$\(\w{1,100}\)", text)
    return escape_and_cut(found[0]) if found else ""


def escape_html(text: str) -> str:
    """Return the text in printable form and escaped for HTML."""
    import html  # it takes a third of a megabyte, which speakers do not need

    return html.escape(escape_and_cut(text))


def _shown(char: str) -> str:
    if char.isprintable():
        return char
    return " " if char.isspace() else char.encode("unicode_escape").decode("ascii")


def format_age(seconds: float) -> str:
    """Format an age in seconds for people, such as "12 s ago" or "3 days ago"."""
    if seconds < 120:
        return f"{seconds:.0f} s ago"
    if seconds < 7200:
        return f"{seconds / 60:.0f} min ago"
    return f"{seconds / 3600:.0f} h ago" if seconds < 172800 else f"{seconds / 86400:.0f} days ago"
