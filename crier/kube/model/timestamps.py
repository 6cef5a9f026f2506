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
    """Return the Unix time.  A text without a time zone is in UTC.  Raises ValueError or OverflowError."""
    at = datetime.fromisoformat(text)
    return (at if at.tzinfo else at.replace(tzinfo=UTC)).timestamp()
