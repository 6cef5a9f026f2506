"""Parses durations in Go's format, such as `90s`, `1m30s` or `1.5h`."""

from __future__ import annotations

import re
from fractions import Fraction
from typing import Final

_UNITS: Final = {
    "ns": Fraction(1, 10**9),
    "us": Fraction(1, 10**6),
    "µs": Fraction(1, 10**6),  # the micro sign
    "μs": Fraction(1, 10**6),  # the Greek letter
    "ms": Fraction(1, 1000),
    "s": Fraction(1),
    "m": Fraction(60),
    "h": Fraction(3600),
}
_NUMBER: Final = r"(?:[0-9]{1,20}(?:\.[0-9]{0,20})?|\.[0-9]{1,20})"
_PART: Final = re.compile(rf"({_NUMBER})(ns|us|µs|μs|ms|s|m|h)")
_MAX_TEXT: Final = 64
_MAX_SECONDS: Final = (2**63 - 1) // 10**9
"""The longest duration in Go, which has 64 bits for nanoseconds."""


def parse_duration(text: str) -> Fraction:
    """Parse a duration and return the exact number of seconds. It can be negative.

    Raises ValueError if the text is not a valid duration in Go.
    """
    if len(text) > _MAX_TEXT:
        raise ValueError("a duration has at most 64 characters")
    sign = -1 if text.startswith("-") else 1
    rest = text[1:] if text[:1] in ("+", "-") else text
    if rest == "0":
        return Fraction(0)
    total, at = Fraction(0), 0
    while at < len(rest):
        match = _PART.match(rest, at)
        if match is None:
            raise ValueError("a duration must be like 90s, 1m30s or 500ms")
        number = match[1].rstrip(".")
        total += Fraction(f"0{number}") * _UNITS[match[2]]
        at = match.end()
    # `at` is 0 if the text was empty.
    if not at or total > _MAX_SECONDS:
        raise ValueError("a duration must be like 90s, 1m30s or 500ms")
    return sign * total


def parse_seconds(text: str, *, minimum: str, maximum: str) -> float:
    """Parse a duration into seconds.  Raises ValueError unless it is from `minimum` to `maximum`."""
    try:
        seconds = parse_duration(text)
    except ValueError:
        raise ValueError(
            f"{text[:_MAX_TEXT]!r} is no time with a unit, such as {minimum} or {maximum}"
        ) from None
    if not parse_duration(minimum) <= seconds <= parse_duration(maximum):
        raise ValueError(f"{text} is not in {minimum}..{maximum}")
    return float(seconds)
