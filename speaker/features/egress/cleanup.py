"""Cleans up after egress SNAT, in a speaker without `--egress` whose predecessor on this node had it.

Egress SNAT gives pods their Service's VIP as source address.  All nodes share the VIP, so each *claims* its
own source ports in its Lease.  The claims may go only after this node has stopped using the ports.
"""

from __future__ import annotations

import trio

from crier.kube.model.egress_ports import parse_claims
from crier.kube.model.node_facts import NodeFacts
from crier.ops import logs
from speaker.controlplane.feature import Context, Feature
from speaker.features.egress import flows
from speaker.features.egress.lease import ClaimsWriter
from speaker.features.persistence.kernel import leftovers
from speaker.installation import Installation

log = logs.get(__name__)


class EgressCleanup(Feature):
    """Removes the nftables table and its conntrack entries, and then releases the node's source ports."""

    def __init__(self, context: Context) -> None:
        self._installation = Installation.of(context.settings)
        """The names of the kernel objects that belong to this installation of Crier."""
        # This task calls `after` in a thread, and then removes the claims from the Lease.
        self._claims = ClaimsWriter(context)
        self._claims.release(after=self._remove_snat)

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._claims.run)

    def handle_node_leases(self) -> None:
        self._claims.wake()

    def _remove_snat(self, lease: NodeFacts) -> None:
        """Delete the table, and the flows that are SNATed to the VIPs in this node's Lease.  Blocks."""
        leftovers.remove_egress_table(self._installation)
        try:
            flows.delete_all(parse_claims(lease.egress_ports or ""))
        except OSError as problem:
            log.warning("egress_flows_not_ended", error=problem)
        log.info("egress_removed")
