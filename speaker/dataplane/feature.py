"""The hooks by which an optional feature attaches to the data plane, the speaker's first process.

Most features need none of them, because they run in the control plane (`speaker/controlplane/feature.py`).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from speaker.settings import Settings


class DataPlaneFeature:
    """The part of a feature that lives in the data plane.  Each hook does nothing unless it is overridden."""

    def __init__(self, settings: Settings) -> None:
        """Prepare the feature.  This runs at the speaker's start, before the process drops capabilities."""

    def list_descriptors(self) -> Sequence[int]:
        """Return the file descriptors that each control plane must inherit."""
        return ()

    def handle_nodes_lost(self, nodes: Collection[str]) -> None:
        """React to failed nodes.  The gratuitous ARP for their VIPs waits for this, so take microseconds."""
