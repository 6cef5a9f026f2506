"""Decides whether other nodes can take over a Service's BGP traffic without resetting connections.

A node that is cordoned, or has only terminating pods, should attract no new connections.  But if node-1 asks
the routers to prefer node-2, they send its open connections there, too.  These survive only if node-2 has
connection persistence, which forwards them back to node-1.  So the route planner asks
`Alternatives.can_take_over` first.

`Substitutes` is a set of nodes with their BGP configuration.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace
from typing import Final, NamedTuple

import trio
from msgspec import Struct

from crier.election.candidates import ServiceOptions
from crier.kube.model.addresses import Address
from crier.kube.model.bgppeer import RouterKey
from crier.kube.model.node import Node
from crier.kube.model.pool import Pool
from crier.kube.model.service import Service
from crier.ops.pacing import Wakeup
from speaker.controlplane.bgp.config import BgpObjects
from speaker.controlplane.bgp.substitutes import NO_SUBSTITUTES, Substitutes
from speaker.ipc.dataplane_state import DataPlaneState

RECHECK_INTERVAL: Final = 0.25
"""Seconds between two checks of the other nodes, while routers should avoid this one."""


class OtherNodes(NamedTuple):
    """The state of the other nodes, as gossip and connection persistence know it."""

    working: AbstractSet[str]
    """The nodes that are up, even if their speaker is not."""
    serving: AbstractSet[str]
    """Those whose speaker is reachable, and whose kube-proxy works."""
    persistent: AbstractSet[str]
    """Those that would forward this node's open connections back to it."""
    is_any_outbid: bool = False
    """True while routers may have a dead node's routes, which lose only by their MED."""


class Alternatives(Struct, frozen=True):
    """The other nodes that may announce routes."""

    staying: Substitutes = NO_SUBSTITUTES
    """Those that can take new connections, and are not cordoned, being deleted or unready."""
    resetting: Substitutes = NO_SUBSTITUTES
    """Those that would reset this node's open connections."""
    is_any_outbid: bool = False

    @classmethod
    def read(
        cls, others: OtherNodes, nodes: Mapping[str, Node], objects: BgpObjects, options: ServiceOptions
    ) -> Alternatives:
        """Sort the cluster's nodes into both groups.

        `options`: the speaker's flags, which say whether nodes labeled as excluded from load balancers count.
        """
        working = [nodes[name] for name in sorted(nodes.keys() & others.working)]
        staying = (node for node in working if node.name in others.serving and not node.leaving)
        # `drained` has the Service addresses that `crier drain` moves off a node.  `Substitutes` omits a node
        # that has any.  But such a node still announces routes, so clear the field.
        resetting = (
            replace(node, drained=frozenset()) for node in working if node.name not in others.persistent
        )
        return cls(
            Substitutes.read(staying, objects, options),
            Substitutes.read(resetting, objects, options),
            others.is_any_outbid,
        )

    def can_take_over(
        self,
        service: Service,
        addresses: Iterable[Address],
        pool: Pool,
        only_on: AbstractSet[str] | None,
        ready_nodes: AbstractSet[str],
        *,
        router: RouterKey,
    ) -> bool:
        """Return whether a router can send all packets of a Service to other nodes, without a reset.

        A working node must announce it to this very router, or a dead node's stale route could win there.
        No node knows whether the others' sessions are up, so none counts while a dead node is outbid.
        `only_on`: the nodes with endpoints if externalTrafficPolicy is Local, otherwise None.
        `ready_nodes`: those whose endpoints are ready, and so accept new connections.
        """
        return not self.is_any_outbid and all(
            self.staying.any_announces(
                service, [address], pool, None if only_on is None else ready_nodes, router
            )
            and not self.resetting.any_announces(service, [address], pool, only_on)
            for address in addresses
        )


class OtherNodesWatch:
    """Reads `OtherNodes`, and asks for a new plan when they differ from those that the last plan has read.

    It polls, because no event says that a peer begins or ceases to forward connections.  It sleeps on a node
    whose routes do not depend on other nodes.
    """

    def __init__(
        self,
        dataplane: DataPlaneState,
        find_persistent_peers: Callable[[], frozenset[str]],
        replan: Callable[[], None],
    ) -> None:
        self._dataplane, self._find_persistent_peers, self._replan = dataplane, find_persistent_peers, replan
        self._last_read: OtherNodes | None = None
        self._was_read = Wakeup()
        self._is_any_outbid = False

    def set_outbidding(self, *, is_outbidding: bool) -> None:
        """Record whether a node is outbid.  This is a part of a failover, so it waits for no poll."""
        self._is_any_outbid = is_outbidding
        if self._last_read is not None and self._last_read.is_any_outbid != is_outbidding:
            self._replan()

    def read(self) -> OtherNodes:
        """Return the present state, and watch it until `forget` is called."""
        self._last_read = self._find()
        self._was_read.set()
        return self._last_read

    def forget(self) -> None:
        self._last_read = None

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            if self._last_read is None:
                await self._was_read.wait(math.inf)
            await trio.sleep(RECHECK_INTERVAL)
            if self._last_read is not None and self._last_read != self._find():
                self._replan()

    def _find(self) -> OtherNodes:
        nodes = self._dataplane.availability
        working = nodes.working_nodes - {self._dataplane.hello.node}
        # `can_serve` is True if the node's kube-proxy works, or no node has one; None while it is starting.
        serving = {
            name for name in working if nodes.is_reachable(name) and nodes.check_serving(name).can_serve
        }
        return OtherNodes(working, serving, self._find_persistent_peers(), self._is_any_outbid)
