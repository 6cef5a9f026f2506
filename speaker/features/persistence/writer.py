"""Keeps the BPF maps of connection persistence up to date.  `contents.py` says what they must contain.

The BPF program forwards packets of open connections to the node that has them.  With `--balance`, it also
spreads new connections over the nodes.  The maps list the interfaces, the VIPs, and the *paths*: the peers'
MAC addresses that have returned a test frame.  No failover waits for a write, because all nodes have all VIPs
in their maps before one moves.

The inputs are the gossip members and:

- the *plan*: all Services and their VIPs.  Despite the name `L2Plan`, it includes those announced by BGP;
- the *steering*: the entries that forward the replies of egress SNAT to the node of the pod;
- the *scope*: the interfaces on which packets for VIPs can arrive, and the VIPs drained by `crier drain`.

After a restart, the previous speaker's program goes on working until the new program's maps are filled.  A
state file on the node passes the paths and interfaces on to the new speaker.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from itertools import chain
from typing import Final

import trio

from crier.ops import logs
from crier.ops.pacing import Wakeup
from crier.ops.text import short_list
from speaker.controlplane.l2.plan import L2Plan
from speaker.features.persistence.balancer import Balancer
from speaker.features.persistence.contents import Steering, WantedContents, list_hooks
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.kernel.program import PersistenceProgram
from speaker.features.persistence.kernel.state_file import StateFile
from speaker.features.persistence.path_tests import PathTests
from speaker.features.persistence.paths import Paths
from speaker.features.persistence.scope import TrafficScope
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import LanLink, Members
from speaker.settings import Settings

log = logs.get(__name__)

REVIEW_INTERVAL: Final = 10.0
"""Longest time in seconds between two rounds, because a VIP becomes settled as time passes."""


class MapWriter:
    """The task that writes the plan, the members and the interfaces into the BPF program's maps."""

    def __init__(
        self,
        settings: Settings,
        dataplane: DataPlaneState,
        state_file: StateFile,
        *,
        list_bgp_vips: Callable[[], Iterable[str]],
        takes_new_flows: Callable[[], bool],
        sees_replies: Callable[[], bool],
    ) -> None:
        """Create the writer, the path tests and, with `--balance`, the balancer.

        `list_bgp_vips` returns the VIPs that this node announces by BGP.  `takes_new_flows` returns whether
        this node may get new flows from `--balance`.  `sees_replies` returns False if a network plugin may
        hide the pods' replies from the program.
        """
        self._dataplane = dataplane
        self._state_file = state_file
        self._list_bgp_vips = list_bgp_vips
        self._takes_new_flows = takes_new_flows
        self._sees_replies = sees_replies
        self._due = Wakeup()
        self._polled_inputs: object = None
        # `connection_wait`: the seconds for which open connections wait for a silent node.
        self.paths = Paths(dataplane.hello.node, settings.connection_wait, random.SystemRandom())
        self.path_tests = PathTests(self.paths, dataplane, self.wake)
        self.balancer = Balancer(dataplane, self.paths, self.wake) if settings.balance else None
        self._wanted = WantedContents(self.paths, dataplane, replies_to_pings=settings.answer_pings)
        """The entries that each map must have.  Its `update_*` methods write no map."""
        self._plan: L2Plan | None = None
        self._steering = None if settings.egress else Steering()
        """The entries for `--egress`; None until known.  A new program without them would lose egress
        replies.  So no VIP is written until then, which leaves the previous speaker's program in charge.
        """
        self._scope: TrafficScope | None = None
        self._members: Members | None = None
        self._reached: set[bytes] = set()
        """The IDs of the nodes with a path, as last logged."""
        self.links: tuple[LanLink, ...] = ()

    # ------------------------------------------------------------------------------------------------ inputs

    def wake(self) -> None:
        self._due.set()

    def wake_if_outdated(self, now: float) -> None:
        """Start a round if an input without an event has changed.  Call it every second."""
        bgp_vips = frozenset(self._list_bgp_vips())
        inputs = bgp_vips, self._sees_replies(), self.paths.version, now // REVIEW_INTERVAL
        if inputs != self._polled_inputs or self.balancer is not None:  # the shares have further inputs
            self._polled_inputs = inputs
            self.wake()

    def set_plan(self, plan: L2Plan) -> None:
        if self._plan is None or plan.grouped.nodes != self._plan.grouped.nodes:
            self.paths.set_nodes(plan.grouped.nodes)
        self._plan = plan
        self.wake()

    def set_steering(self, steering: Steering) -> None:
        if steering != self._steering:
            self._steering = steering
            self.wake()

    def set_scope(self, scope: TrafficScope) -> None:
        if scope.interfaces == frozenset() and self._scope is not None and not self._scope.is_waiting_for_bgp:
            # The last L2Advertisement is gone, so the new scope has no interface.  But clients still send the
            # packets of open connections, so keep the earlier interfaces.
            scope = scope._replace(interfaces=self._scope.interfaces)
        if scope != self._scope:
            self._scope = scope
            self._choose_interfaces()
            self.wake()
            self.path_tests.wake()

    def _choose_interfaces(self) -> None:
        """Limit the test frames to the interfaces of the scope, so that they disturb no other network."""
        if self._scope is None:
            return
        chosen = self._scope.choose_interfaces(link.name for link in self.links)  # None means all
        # A BGP peer may send packets on any interface.  Until the API has shown whether this node has one
        # (`is_waiting_for_bgp`), also keep the interfaces that the previous speaker used.
        if chosen is not None and self._scope.is_waiting_for_bgp:
            chosen |= self._list_earlier_interfaces()
        self.paths.limit_to_interfaces(chosen)

    def _list_earlier_interfaces(self) -> set[str]:
        """Return the interfaces on which the state file has paths."""
        indexes = {each.link for each in self._state_file.state.paths}
        return {link.name for link in self.links if link.index in indexes}

    def restore_paths(self) -> None:
        """Continue with the paths in the state file, and with their interfaces until the scope is known."""
        known = self._state_file.state.paths
        if known and self._scope is None:
            self.paths.limit_to_interfaces(self._list_earlier_interfaces() or None)
        self.paths.restore(known)

    def update_links(self) -> None:
        if self._dataplane.links != self.links:
            self.links = self._dataplane.links
            self._choose_interfaces()
            self.paths.set_links(self.links)

    def update_members(self) -> None:
        state = self._dataplane
        if state.knows_members and state.members is not None and state.members is not self._members:
            self._members = report = state.members
            self.paths.set_members(report.members, report.macs, trio.current_time(), report.shutting_down)
            self.paths.set_absences(report.absences, report.own_side, trio.current_time())
        self.wake()
        self.path_tests.wake()

    # ----------------------------------------------------------------------------------------------- results

    @property
    def knows_members(self) -> bool:
        return self._members is not None

    @property
    def has_paths_to_all_peers(self) -> bool:
        """True if the wanted entries name a path to each other node, and the set of interfaces is final."""
        if self._scope is not None and self._scope.is_waiting_for_bgp:
            return False
        return self._wanted.has_paths and not self.paths.find_unreached_nodes()

    def has_written(self, program: PersistenceProgram, name: str) -> bool:
        """Return whether the map with this name has the wanted entries."""
        return name in self._wanted.maps and program.has_written({name: self._wanted.maps[name]})

    # ------------------------------------------------------------------------------------------------ writes

    async def run(
        self,
        program: PersistenceProgram,
        *,
        links_written: Callable[[dict[int, LanLink]], None],
        done: Callable[[OSError | None], None],
    ) -> None:
        """Write after each `wake`, until cancelled.

        `links_written` gets the interfaces at which the program can run now.  `done` gets the result of each
        round of writes.
        """
        while True:
            try:
                # Write the nodes before computing the VIPs, which can take long.  A node may have failed just
                # now, and the program must stop forwarding to it.
                links_written(await self._write(program))
                if self._plan is not None and self._steering is not None:
                    await self._list_services(self._plan, self._steering)
                    links_written(await self._write(program))
            except OSError as problem:
                self._polled_inputs = None  # so the write is repeated
                done(problem)
            else:
                done(None)
            await self._due.wait()

    async def _list_services(self, plan: L2Plan, steering: Steering) -> None:
        """Compute the wanted entries for VIPs and ports.  `_write` writes them."""
        version = self.paths.version
        await self._wanted.update_services(plan)
        # Normally only a VIP's owner gets new flows.  But all nodes send from a VIP of egress SNAT, and
        # `--balance` spreads the flows of all layer 2 VIPs.
        multi_node_vips: Iterable[str] = (port.address for port in steering.ports)
        if self.balancer is not None:
            multi_node_vips = chain(multi_node_vips, (each.address for each in plan.grouped.vips))
        bgp_vips = frozenset(self._list_bgp_vips())
        scope = self._scope
        # For a drained VIP, the program lets a UDP flow leave this node once its pod stops replying.  If a
        # network plugin hides the replies, working flows would leave too.  So mark no VIP as drained then.
        if scope is not None and not self._sees_replies():
            scope = scope._replace(drained=frozenset())
        await self._wanted.update_vips(bgp_vips, multi_node_vips, scope, trio.current_time())
        if self.balancer is None:
            # Without `--balance`, no port has shares: the nodes that get its new flows, and their weights.
            await self._wanted.update_ports({}, trio.current_time(), steering)
        elif self.knows_members:
            shares = self.balancer.plan(plan, serves=self._takes_new_flows())
            await self._wanted.update_ports(shares, trio.current_time(), steering)
        # The steps above can change the paths' state, such as the ports with which the peers are tested.
        if self.paths.version != version:
            self.path_tests.wake()

    async def _write(self, program: PersistenceProgram) -> dict[int, LanLink]:
        """Write the newest interfaces and nodes, and all other changes.  Return the program's interfaces."""
        # The interfaces to attach the program to: each LAN interface, or the ports of its bridge.
        hooks = list_hooks(self.links)
        self._wanted.update_links()
        if self.knows_members:
            self._wanted.update_nodes()
        if not program.has_written(self._wanted.maps):
            await trio.to_thread.run_sync(program.write, dict(self._wanted.maps))
            self._update_state_file(hooks)
        return hooks

    def _update_state_file(self, hooks: Iterable[int]) -> None:
        state = self._state_file.state
        interfaces, paths = state.interfaces.union(hooks), self.paths.list_known()
        if (interfaces, paths) != (state.interfaces, state.paths):
            self._state_file.update(interfaces=interfaces, paths=paths)
        if self.knows_members:
            self._log_changes({each.node for each in paths})

    def _log_changes(self, reached: set[bytes]) -> None:
        """Log which nodes have gained or lost their path.  That explains a reset connection afterwards."""
        before, self._reached = self._reached, reached
        if reached != before:
            names = {node_id(each.name): each.name for each in self._dataplane.member_statuses}
            found, lost = (
                short_list(sorted(names.get(node, node.hex()) for node in nodes))
                for nodes in (reached - before, before - reached)
            )
            log.info("paths_changed", found=found, lost=lost, nodes=len(reached))
