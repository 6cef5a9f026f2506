"""Finds out whether the rules for dead nodes can take effect on this node."""

from __future__ import annotations

from speaker.controlplane.feature import Context


async def is_bypassed(context: Context) -> bool:  # noqa: ARG001
    """Return True if this node's Service traffic is translated before netfilter sees it."""
    return False
