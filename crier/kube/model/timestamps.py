"""Formats and parses times as the Kubernetes API expects them (RFC 3339, in UTC)."""

from __future__ import annotations

from datetime import UTC, datetime


def format_time(at: float) -> str:
    """Return a Unix time as a `Time` of the API, which has whole seconds."""
    return datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def format_micro_time(at: float) -> str:
    """Return a Unix time as a `MicroTime` of the API, which Leases use."""
    return datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def parse_time(text: str) -> float:
    """Return the Unix time.  A text without a time zone is in UTC.  Raises ValueError."""
    at = datetime.fromisoformat(text)
    try:
        return (at.astimezone(UTC) if at.tzinfo else at.replace(tzinfo=UTC)).timestamp()
    except OverflowError:  # `format_time` could not write it again
        raise ValueError(f"{text!r} is not in the years 1 to 9999 in UTC") from None
