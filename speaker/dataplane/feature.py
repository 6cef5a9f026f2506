"""The hooks by which an optional feature attaches to the data plane.

Most features need none of them, because they run in the control plane (`speaker/controlplane/feature.py`).
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Sequence
from typing import Any

from crier.ops.containment import Boundary
from speaker.settings import Settings


class DataPlaneFeature:
    """The part of a feature that lives in the data plane.  Each hook does nothing unless it is overridden."""

    def __init__(self, settings: Settings) -> None:
        """Prepare the feature.  This runs at the speaker's start, before the process drops capabilities."""

    def load(self) -> Sequence[int]:
        """Do the slow part of the start, and return the descriptors that each control plane must inherit.

        This runs in a thread while the speaker imports its modules, so it must import none itself.
        """
        return ()

    def handle_nodes_lost(self, nodes: Collection[str]) -> None:
        """React to failed nodes.  The gratuitous ARP for their VIPs waits for this, so take microseconds."""


class GuardedFeature:
    """Loads a `DataPlaneFeature`, and contains its exceptions.  The control plane reports `boundary.failure`.

    Only the speaker's start has the capabilities to load a feature, so that is not tried again.
    """

    def __init__(self, name: str, import_class: Callable[[], Any], settings: Settings) -> None:
        fallback = "it is missing, or learns of failed nodes late, until the speaker restarts"
        self.boundary = Boundary(f"{name} in the data plane", fallback, report=lambda _: None)
        self.descriptors: Sequence[int] = ()
        self._feature = DataPlaneFeature(settings)
        with self.boundary.contain():
            if feature_class := import_class():
                self._feature = feature_class(settings)

    def load(self) -> None:
        environment = dict(os.environ)
        with self.boundary.contain():
            self.descriptors = self._feature.load()
        if self.boundary.failed:  # the control plane must not hear of descriptors that it does not inherit
            for variable in os.environ.keys() - environment.keys():
                del os.environ[variable]

    def handle_nodes_lost(self, nodes: Collection[str]) -> None:
        if not self.boundary.failed:
            with self.boundary.contain():
                self._feature.handle_nodes_lost(nodes)
