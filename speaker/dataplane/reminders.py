"""Decides when this node announces all its VIPs again, because another node has failed.  Does no I/O.

A router that has missed a move keeps sending to the former owner, perhaps for hours.  That works until the
former owner fails.  No speaker knows what the caches hold, and a restart forgets the former owners.  So the
failure of any node counts.
"""

from __future__ import annotations

import random
from typing import Final

from speaker.dataplane.ownership.timers import NEVER
from speaker.dataplane.peers.view import PeerView

DELAY: Final = 0.5
"""Seconds from a failure until the announcements.  The failover comes first, and a hiccup needs none."""
SPREAD_PER_NODE: Final = 0.005
"""A random delay of up to this many seconds for each node keeps a large cluster from sending all at once."""


class Reminders:
    """Collects the nodes that have stopped forwarding, for `DELAY` seconds."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._failed: set[str] = set()
        self.due_at = NEVER

    def handle_view(self, before: PeerView, view: PeerView, now: float) -> None:
        """Note the nodes that have failed, left, or lost a LAN or their kube-proxy since the last view."""
        failed = {node for node, _ in _list_faults(view) - _list_faults(before)}
        failed |= before.working_nodes - view.working_nodes
        if failed and not self._failed:
            self.due_at = now + DELAY + self._rng.uniform(0, SPREAD_PER_NODE * view.connectivity.known)
        self._failed |= failed

    def take_due(self, view: PeerView) -> bool:
        """Return whether to announce, because one of these nodes is not back.  Call this at `due_at`."""
        failed, self._failed, self.due_at = self._failed, set(), NEVER
        healthy = view.working_nodes - {node for node, _ in _list_faults(view)}
        return not failed <= healthy


def _list_faults(view: PeerView) -> set[tuple[str, object]]:
    """Return each node that runs but does not forward somewhere, with the networks if the fault has any."""
    return {*view.unable.items(), *view.cut_off, *((node, None) for node in view.kube_proxy_failed)}
