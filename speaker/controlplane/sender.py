"""The control plane's sending step: gives the data plane the desired state, and the gossip seeds.

The *desired state* is always complete: all VIPs with the nodes that may own them, and the BFD peers.  Each
has a higher serial number, its *generation*, also across a restart of the control plane.  The *seeds* are the
other speakers' addresses.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial

from msgspec.structs import replace

from crier.election.moves import find_ready_nodes, loses_vips_with_speaker
from crier.kube.model.node import Node
from crier.ops import logs
from speaker.controlplane.bgp.controller import BgpController
from speaker.controlplane.cluster.watches import Watches
from speaker.controlplane.node_facts.collect import FactCollector
from speaker.controlplane.planner import Planner
from speaker.ipc.absences import Absence
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import AbsentNodes, DesiredState, Seeds

log = logs.get(__name__)


def describe_absent_nodes(
    absences: Iterable[Absence], nodes: Mapping[str, Node], *, is_current: bool
) -> AbsentNodes:
    """Return what Kubernetes says about the missing nodes.  `is_current`: the watch of `nodes` works."""
    absent = {each.node for each in absences}
    ready = (name for name in absent if is_current and name in nodes and nodes[name].ready)
    return AbsentNodes(frozenset(ready), deleted=frozenset(name for name in absent if name not in nodes))


class StateSender:
    """Sends the plan to the data plane whenever it differs from the one that was sent last."""

    def __init__(
        self,
        dataplane: DataPlaneState,
        watches: Watches,
        planner: Planner,
        bgp: BgpController,
        facts: FactCollector,
        *,
        send: Callable[[DesiredState | Seeds | AbsentNodes], None],
        on_sent: Callable[[], None],
        planned_moves: bool,
    ) -> None:
        self._planned_moves = planned_moves
        self._dataplane, self._watches, self._planner, self._bgp = dataplane, watches, planner, bgp
        self._facts, self._send, self._on_sent = facts, send, on_sent
        self._seeds = Seeds(())
        self._absent_nodes: AbsentNodes | None = None
        self.generation = dataplane.hello.generation
        self.desired_state: DesiredState | None = None
        """The last one sent.  While it is None, the data plane uses that of an earlier control plane."""

    def send_desired_state(self) -> None:
        """Send the plan if it has changed."""
        if self._must_keep_previous_state():
            return
        plan = self._planner.plan
        state = DesiredState(
            self.generation,
            vips=(),  # all are in `plan.grouped`, where VIPs share the lists of nodes
            bfd=self._bgp.bfd_peers,
            leaving=self._list_leaving_nodes(),
            grouped=plan.grouped,
            claimed=self._facts.find_vips_to_verify(plan),
            cordoned=tuple(
                sorted(name for name, node in self._watches.nodes.objects.items() if node.leaving)
            ),
        )
        if state == self.desired_state:
            return
        self.generation += 1
        self.desired_state = replace(state, generation=self.generation)
        self._send(self.desired_state)
        self._on_sent()
        log.info("desired_state_sent", generation=self.generation, vips=len(plan.grouped.vips))

    def _list_leaving_nodes(self) -> tuple[str, ...]:
        """Return the nodes whose VIPs move when their speaker stops."""
        plan = self._planner.plan
        with_only_pod = {
            each.placed_on
            for each in (plan.services.values() if plan.cordoned else ())
            if each.placed_on in plan.cordoned and find_ready_nodes(each.slices) == {each.placed_on}
        }
        loses_vips = partial(loses_vips_with_speaker, planned_moves=self._planned_moves)
        nodes = self._watches.nodes.objects.items()
        return tuple(
            sorted(name for name, node in nodes if loses_vips(node, has_only_pod=name in with_only_pod))
        )

    def _must_keep_previous_state(self) -> bool:
        """Return whether the plan is incomplete, so that it would end VIPs or BFD sessions that work."""
        config = self._planner.config
        if config.in_use is None:  # no pools and L2Advertisements have been accepted yet
            return True
        # A restarted control plane has lost the last valid versions of objects that are now invalid.  The
        # data plane still has the VIPs that were made from them.
        is_restarted = self.desired_state is None and self.generation > 0
        if is_restarted and config.why_unusable:  # errors leave no usable pool, or no L2Advertisement
            return True
        has_bfd_sessions = self._dataplane.bfd is not None and bool(self._dataplane.bfd.peers)
        # Until the BGP configuration is read, the list of BFD peers would be empty.
        return has_bfd_sessions and not self._bgp.has_configuration

    def send_bfd_peers(self) -> None:
        """Send the desired state again if the BFD peers have changed without a new plan.

        For example, the address of an unnumbered peer is only known when its BGP session is up.
        """
        if self.desired_state is not None and self._bgp.bfd_peers != self.desired_state.bfd:
            self.send_desired_state()

    def send_absent_nodes(self) -> None:
        """Tell the data plane what Kubernetes says about the missing nodes, if that has changed."""
        absences, nodes = self._dataplane.absences, self._watches.nodes
        if not absences or not nodes.synced:
            return
        message = describe_absent_nodes(absences, nodes.objects, is_current=self._watches.is_current)
        if message != self._absent_nodes:
            self._absent_nodes = message
            self._send(message)

    def send_seeds(self) -> None:
        """Send the addresses of the other speakers, which gossip joins, if they have changed."""
        seeds = self._watches.gossip_seeds()
        if seeds != self._seeds:
            self._seeds = seeds
            self._send(seeds)
