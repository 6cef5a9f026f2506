"""Writes the two annotations of egress SNAT to this speaker's Kubernetes Lease.

With egress SNAT, the pods on all nodes send from their Service's VIP.  The *claims* are the blocks of source
ports that this node uses with each VIP.  The *LAN addresses* are this node's own addresses: a peer that has
one of them as next hop knows that the packet stays in the cluster, and must get no SNAT.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import NamedTuple

import trio

from crier.kube import resources
from crier.kube.model.node_facts import EGRESS_PORTS_ANNOTATION, LAN_ADDRESSES_ANNOTATION, NodeFacts
from speaker.api_writer import WATCH_TIMEOUT, Writer
from speaker.controlplane.feature import Context
from speaker.own_lease import annotate_lease


class _Annotations(NamedTuple):
    claims: str | None = None
    """None removes the annotation."""
    lan_addresses: str = ""


class ClaimsWriter(Writer):
    """The task that calls `write` after each `wake`.  It writes nothing before `publish` or `release`."""

    kind = resources.LEASES.kind

    def __init__(self, context: Context) -> None:
        super().__init__(context.api, context.settings, context.count_api_error)
        self._cluster = context.cluster
        self._wanted: _Annotations | None = None
        self._before_release: Callable[[NodeFacts], None] | None = None
        self._sent: _Annotations | None = None
        """The annotations of the last write."""
        self._watch_deadline = -math.inf
        """Until then, the watched Lease may be older than the last write."""

    def publish(self, claims: str, lan_addresses: str) -> None:
        if (wanted := _Annotations(claims, lan_addresses)) != self._wanted:
            self._wanted = wanted
            self.wake()

    def release(self, *, after: Callable[[NodeFacts], None]) -> None:
        """Remove the annotations.  `after` runs first, in a thread, and must stop all use of the ports."""
        self._wanted, self._before_release = _Annotations(), after
        self.wake()

    async def write(self) -> float:
        """Patch the Lease if it differs.  Return the time of the next check; infinity: only after `wake`."""
        lease = self._cluster.own_lease
        wanted = self._wanted
        if lease is None or wanted is None:
            return math.inf
        # Shortly after a write, compare with what was written, because the watch may still show the old
        # Lease.
        if trio.current_time() < self._watch_deadline:
            if wanted == self._sent:
                return self._watch_deadline
        elif wanted == (lease.egress_ports, lease.lan_addresses):
            return math.inf
        if self._before_release is not None:
            await trio.to_thread.run_sync(self._before_release, lease)
        annotations = {
            EGRESS_PORTS_ANNOTATION: wanted.claims,
            LAN_ADDRESSES_ANNOTATION: wanted.lan_addresses or None,
        }
        await annotate_lease(self._api, self._settings, annotations)
        self._sent, self._watch_deadline = wanted, trio.current_time() + WATCH_TIMEOUT
        return self._watch_deadline
