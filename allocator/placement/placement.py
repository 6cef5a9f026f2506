"""Decides which node the annotation `crier.dev/node` of each layer 2 Service names.  Does no I/O.

The speakers announce a Service's VIP from the annotated node if that node can.  They report the *announcing*
node in the Service's ServiceL2Status.  The controller changes the annotation in four situations:

- A Service gets an address, or its first L2Advertisement (`node_choice.py`).
- Another node has announced the VIP for a while, for example after a failover (`displaced.py`).
- The VIP should make a planned move, or start at its first pod (`move_timing.py`), and no user has pinned it.
- Clients get no replies after such a move (`failed_moves.py`).

Services that share an address form a *group*: they have one node, and their pods count together.  The
`group_key` is the key of the group's first Service in alphabetical order.

A *pass* is one round of the controller over the changed objects.  A generator of the type `Steps` yields
after each Service, so that other tasks can run.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace
from itertools import chain, islice

from allocator import events
from allocator.addresses.status_write import StatusWrite, addresses_in_status
from allocator.placement import failed_moves
from allocator.placement.annotating import ChoiceMarks, is_node_chosen_by_crier, make_node_write, with_node
from allocator.placement.displaced import DisplacedVips
from allocator.placement.endpoint_index import EndpointIndex, SliceSummary
from allocator.placement.move_recorder import MoveRecorder, make_move
from allocator.placement.move_timing import DueMove, MoveTiming, VipState
from allocator.placement.node_choice import NodeChoice, NodeChooser
from allocator.placement.vip_index import VipIndex
from allocator.steps import Steps
from crier.election.candidates import ServiceOptions, format_unique_addresses
from crier.election.cluster_state import ObjectsByService
from crier.election.move_causes import PLANNED_CAUSES, MoveCause
from crier.election.own_addresses import without_foreign_addresses
from crier.kube.model.addresses import parse_address
from crier.kube.model.advertisement import L2Advertisement
from crier.kube.model.annotations import NODE_ANNOTATION
from crier.kube.model.node import Node
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.pool import Pool
from crier.kube.model.service import Service
from crier.kube.model.states import ConfigurationState, ServiceL2Status
from crier.ops.containment import Failures


class Placement:
    """Places the VIPs of all Services on nodes.

    In each pass of the controller, and at `next_at`: call `observe` for the changed Services,
    `add_node_to_write` for each write of addresses, and then `plan_moves` and `take_writes`.
    """

    def __init__(self, options: ServiceOptions, failures: Failures | None = None) -> None:
        self.boundary = (failures or Failures()).add_boundary("placement", "only failovers move addresses")
        self.vips = VipIndex()
        self.endpoints = EndpointIndex()
        self.chooser = NodeChooser(options)
        self._lb_class = options.lb_class
        self._statuses: ObjectsByService[ServiceL2Status] = ObjectsByService()
        self._displaced = DisplacedVips(self.chooser)
        self._timing = MoveTiming()
        self._recorder = MoveRecorder()
        self._marks = ChoiceMarks()
        """Maintains a second annotation, which shows whether Crier or a user has chosen the node."""
        self._due_annotations: dict[str, str] = {}
        """The Services whose annotation must name the announcing node or a first node, with that node."""
        self._interrupted: set[str] = set()
        """The Services that no node has announced at some time since their annotation was last there.  A
        speaker that started at that time knows no node for them."""
        self._former_places: dict[str, tuple[str, str]] = {}
        """The first address and the node of each Service that has lost its addresses.  That node still has
        its connections, if a mistake in a pool is repaired."""
        self._due_moves: dict[str, DueMove] = {}
        """The groups that must move, by their first Service."""
        self._to_review: set[str] = set()
        """The Services that may have to move."""
        self._refused_moves: set[str] = set()
        """The groups whose target may not get the VIP now, by their first Service."""
        self._unplaced: set[str] = set()
        """Services that got an address from this controller, but no node, because no L2Advertisement selected
        them or no node existed."""
        self._to_place: set[str] = set()
        """The `_unplaced` Services that have not been tried since nodes or L2Advertisements have changed."""

    @property
    def next_at(self) -> float:
        """Unix time at which `plan_moves` must be called even if nothing changes."""
        return min(self._displaced.timers.next_at, self._timing.timers.next_at)

    @property
    def has_vips_on_cordoned_nodes(self) -> bool:
        return any(map(self.chooser.is_cordoned, self.vips.counts))

    def is_announced(self, service: str) -> bool:
        """Return whether a node announces the Service in layer 2."""
        return bool(self._statuses.groups.get(service))

    # ---------------------------------------------------------------------------------------- input

    def configure(self, pools: Iterable[Pool], advertisements: Iterable[L2Advertisement]) -> None:
        self.chooser.configure(pools, advertisements)
        self._handle_new_candidates()

    def set_nodes(
        self,
        nodes: Mapping[str, Node],
        states: Collection[ConfigurationState],
        node_leases: Collection[NodeFacts],
        now: float,
    ) -> None:
        """Replace the nodes.  `states` show which speakers run, and `node_leases` have what they publish."""
        if self.chooser.set_nodes(nodes, states, node_leases, now):  # a choice may have another result now
            self._handle_new_candidates()

    def _handle_new_candidates(self) -> None:
        self._to_place = set(self._unplaced)
        self._to_review.update(self._refused_moves, self._due_moves)

    def read_statuses(self, changed: Iterable[str], statuses: Mapping[str, ServiceL2Status]) -> set[str]:
        """Read changed ServiceL2Statuses.  Return their Services, for which `observe` must be called."""
        services = self._statuses.update(changed, statuses)
        self._to_review.update(filter(self.vips.addresses_of, services))
        return services

    def read_slices(self, changed: Iterable[str], summaries: Mapping[str, SliceSummary]) -> bool:
        """Read changed EndpointSlices.  Return whether one belongs to a Service with a VIP.

        This may be called at any time, also between two steps of `plan_moves`.
        """
        with_vip = set(filter(self.vips.addresses_of, self.endpoints.update(changed, summaries)))
        self._to_review |= with_vip
        return bool(with_vip)

    def observe(self, key: str, service: Service | None, now: float) -> None:
        """Compare the annotation of a Service with the node that announces it.  None: it was deleted."""
        addresses = self._read_addresses(service) if service is not None else ()
        if addresses != (old_addresses := self.vips.addresses_of(key)):
            self._review_sharers(key, old_addresses)
        if service is None or addresses:
            self._former_places.pop(key, None)
        elif old_addresses:
            self._former_places[key] = old_addresses[0], self.vips.node_of(key)
        if service is None or not addresses:
            self._forget(key)
            return
        placed_on, announcing = service.placed_on, self._announcing_node(key)
        previous = self.vips.node_of(key)
        self.vips.put(key, addresses, placed_on or announcing)
        self._to_review.add(key)
        self._marks.observe(service)
        self._recorder.observe(service, announcing, self._statuses.groups.get(key, ()), now)
        if announcing or placed_on not in ("", previous):
            self._due_annotations.pop(key, None)
        if not service.removed_node:
            self._interrupted.discard(key)
        elif not announcing:
            self._interrupted.add(key)
        if announcing in ("", service.annotations.get(NODE_ANNOTATION)):
            self._displaced.forget(key)
            return
        self._unplaced.discard(key)
        annotated = "" if placed_on == announcing else placed_on  # "": only the annotation is missing
        # If the previous annotation named the announcing node, a difference now means that the annotation was
        # edited, and not that the VIP has failed over.
        is_edit = annotated in self.chooser.nodes and previous == announcing
        statuses = self._statuses.groups[key]
        if self._displaced.note_and_check_overdue(
            key,
            announcing,
            annotated,
            is_edit=is_edit,
            is_failover=any(each.takeover_cause == MoveCause.OWNER_FAILED for each in statuses),
            is_temporary=any(each.is_temporary for each in statuses),
            now=now,
        ):
            self._due_annotations[key] = announcing  # the last write did not take effect

    def _review_sharers(self, key: str, addresses: tuple[str, ...]) -> None:
        """Review the group that a Service leaves: only that Service may have kept the others from moving.

        One Service of each address is enough, because a review covers its whole group.
        """
        for address in addresses:
            remaining = (sharer for sharer in self.vips.services_with([address]) if sharer != key)
            self._to_review.update(islice(remaining, 1))

    def _forget(self, key: str) -> None:
        self.vips.put(key, (), "")
        self._displaced.forget(key)
        self._marks.forget(key)
        self._recorder.forget(key)
        self._interrupted.discard(key)
        self._due_annotations.pop(key, None)
        self._unplaced.discard(key)
        self._to_review.discard(key)
        self._forget_move(key)

    def _forget_move(self, key: str) -> None:
        self._timing.forget(key)
        self._due_moves.pop(key, None)
        self._refused_moves.discard(key)

    def _read_addresses(self, service: Service) -> tuple[str, ...]:
        """Return the valid addresses in the Service's status, in canonical form.

        Return () for Services of another loadBalancerClass: another load balancer announces them.
        """
        if not service.is_load_balancer or (service.load_balancer_class or "") != self._lb_class:
            return ()
        if self.chooser.configuration is not None:
            service = without_foreign_addresses(service, self.chooser.configuration.pools)
        return format_unique_addresses(addresses_in_status(service))

    def _announcing_node(self, service: str) -> str:
        """Return the node that announces a Service; "" if that is not clear.

        Each announcing node has a ServiceL2Status.  After a failover there are two for a moment, until the
        new node has deleted that of the old one.
        """
        nodes = {status.node or status.node_label for status in self._statuses.groups.get(service, ())}
        return next(iter(nodes)) if len(nodes) == 1 else ""

    # -------------------------------------------------------------------------------------- new VIPs

    def add_node_to_write(self, write: StatusWrite, service: Service, now: float) -> StatusWrite:
        """Add the node to a write that changes the addresses of a Service."""
        if not write.addresses:
            return write
        with self.boundary.contain(service.key):
            return self._add_node(write, service, now)
        return with_node(write, service, service.placed_on)

    def _add_node(self, write: StatusWrite, service: Service, now: float) -> StatusWrite:
        key, annotated = service.key, service.annotations.get(NODE_ANNOTATION, "")
        if write.addresses[0] in service.ingress_ips:  # it keeps its first address, and so its node
            return with_node(write, service, annotated or self.vips.node_of(key))
        # In a Service that was restored or copied, Crier's earlier choice means nothing.
        chosen_by_user = "" if is_node_chosen_by_crier(service) else annotated
        # Another client may have removed the address and the annotation.  The VIP still is where it was.
        former_address, former_node = self._former_places.get(key, ("", ""))
        requested = chosen_by_user or self._announcing_node(key)
        if not requested and former_address in write.addresses:
            requested = former_node
        node, refusal, _ = self._choose(service, write.addresses, write.pool, requested, now)
        # No Service has had this address, so it has no connections, and may go to its first pod untested.
        if not requested and next(self.vips.services_with(write.addresses), None) is None:
            self._timing.note_new_address(key)
        self._recorder.note_new_address(key)
        self.vips.put(key, write.addresses, node)
        if not node:
            self._unplaced.add(key)
        elif refusal and chosen_by_user:
            return with_node(write, service, node, events.node_refused(key, annotated, refusal, node))
        return with_node(write, service, node)

    def _choose(
        self, service: Service, addresses: tuple[str, ...], pool: str, requested: str, now: float
    ) -> NodeChoice:
        """Choose a node for new addresses.  A Service that shares an address gets the node of its group."""
        sharers = (sharer for sharer in self.vips.services_with(addresses) if sharer != service.key)
        if node := next(filter(None, map(self.vips.node_of, sharers)), ""):
            return NodeChoice(node)
        return self.chooser.choose(
            service,
            addresses,
            pool,
            requested=requested,
            pod_node=self.endpoints.find_pod_nodes([service.key]).only_node,
            vip_counts=self.vips.counts,
            now=now,
        )

    # ---------------------------------------------------------------------- VIPs that have an address

    def plan_moves(
        self, services: Mapping[str, Service], blocked: AbstractSet[str], now: float, *, knows_pods: bool
    ) -> Steps[None]:
        """Find the annotations that must change.  `take_writes` returns their writes.

        `blocked`: the Services that may not be written now.  `knows_pods`: all EndpointSlices and
        ServiceL2Statuses have been read.  Before that, a VIP in use could look unused.
        """
        yield from self._follow_displaced(now)
        due = self._to_place - blocked
        self._to_place -= due
        for key in sorted(due & self._unplaced):
            with self.boundary.contain(key):
                self._place_late(services[key], now)
            yield
        if knows_pods:
            keys, self._to_review = self._to_review.union(self._timing.take_expired(now)), set()
            for group in self.vips.groups(keys):
                with self.boundary.contain(min(group)):
                    self._review_group(group, services, now)
                yield

    def _follow_displaced(self, now: float) -> Steps[None]:
        """Let the annotations follow the VIPs that have been on another node for long enough."""
        followed: set[tuple[str, str]] = set()
        for key, node in self._displaced.take_settled(now):
            self._due_annotations[key] = node
            # Services that share the address must follow, too.  Without endpoints, they have no status.
            addresses = [vip for vip in self.vips.addresses_of(key) if (vip, node) not in followed]
            followed.update((address, node) for address in addresses)
            for sharer in self.vips.services_with(addresses):
                if not self._announcing_node(sharer):
                    self._due_annotations[sharer] = node
            yield

    def _place_late(self, service: Service, now: float) -> None:
        """Choose a node for a Service that could not get one together with its address."""
        addresses, pool = self._read_addresses(service), self._find_pool(service)
        if addresses and (node := self._choose(service, addresses, pool, "", now).node):
            self._unplaced.discard(service.key)
            self._due_annotations[service.key] = node
            self.vips.put(service.key, addresses, node)

    def _review_group(self, group: set[str], services: Mapping[str, Service], now: float) -> None:
        """Decide whether a group must move: back after a failed move, or on in a planned move."""
        group_key = min(group)
        for key in group - {group_key}:  # only the group's first Service has the state of the move
            self._forget_move(key)
        self._due_moves.pop(group_key, None)
        self._refused_moves.discard(group_key)
        members = [services[key] for key in group if key in services]
        statuses = list(chain.from_iterable(self._statuses.groups.get(key, ()) for key in group))
        state = self._read_vip_state(group, members, statuses)
        move = self._timing.find_due_move(group_key, state, now)
        if not state.placed_on or any(each.is_pinned_by_user for each in members):
            return
        former = failed_moves.find_node_to_return_to(statuses, state.placed_on)
        if self._may_return_to(former, state, now):
            self._due_moves[group_key] = DueMove(former, is_undo=True)
        elif move is not None and self._may_move_all(members, move, now):
            self._due_moves[group_key] = move
        elif move is not None:
            self._refused_moves.add(group_key)

    def _may_return_to(self, node: str, state: VipState, now: float) -> bool:
        # A VIP does not return to a node that it avoids, so it cannot bounce between two that seem to fail.
        is_avoided = now < state.avoided.get(node, 0)
        return node in self.chooser.nodes and node != state.placed_on and not is_avoided

    def _read_vip_state(
        self, group: set[str], members: Collection[Service], statuses: Collection[ServiceL2Status]
    ) -> VipState:
        placed_on, pods = self.vips.node_of(min(group)), self.endpoints.find_pod_nodes(group)
        return VipState(
            pods,
            placed_on,
            _read_reason(statuses),
            failed_moves.find_avoided_nodes(members),
            is_announced=bool(statuses),
            safe_target=_find_safe_target(statuses, placed_on),
            # When the speaker found the VIP without connections, if only that makes the handover safe.
            idle_at=max((status.idle_at for status in statuses), default=""),
        )

    def _may_move_all(self, members: Collection[Service], move: DueMove, now: float) -> bool:
        if move.reason is not None:  # a cordoned node or a terminating pod
            # The speaker has chosen among the most preferred nodes that can serve.  With the policy Local,
            # these depend on all endpoints, which only speakers keep.
            return self.chooser.is_usable(move.node)
        return all(self._may_move(each, move.node, now) for each in members)

    def _may_move(self, service: Service, node: str, now: float) -> bool:
        addresses = self.vips.addresses_of(service.key)
        return self.chooser.may_move_to(node, service, addresses, self._find_pool(service), now)

    def _find_pool(self, service: Service) -> str:
        """Return the pool of a Service's VIPs, or "".  The annotation with its name may be missing."""
        address, configuration = self.vips.addresses_of(service.key)[0], self.chooser.configuration
        if configuration is None:
            return ""
        pool = configuration.pools.pool_that_may_allocate(parse_address(address), service.allocated_from)
        return pool.name if pool else ""

    def take_writes(
        self,
        services: Mapping[str, Service],
        blocked: AbstractSet[str],
        limit: int,
        now: float,
        paused: AbstractSet[str] = frozenset(),
    ) -> list[StatusWrite]:
        """Return at most `limit` writes that change only the annotation, for no Service in `blocked`.

        `paused`: the Services that get only urgent writes.  Call `observe` at the end of a pause.
        """
        for key in self._due_annotations.keys() & paused:
            if key in services and not self._is_urgent(services[key], self._due_annotations[key]):
                del self._due_annotations[key]
        if limit <= 0:  # the backlog of writes in `blocked` may be long
            return []
        writes = self._take_due_annotations(services, blocked, limit)
        blocked = blocked | {write.service for write in writes} if writes else blocked
        writable = (group_key for group_key in self._due_moves if group_key not in blocked)
        for group_key in tuple(islice(writable, limit - len(writes))):
            if len(writes) < limit:
                with self.boundary.contain(group_key):
                    writes += islice(self._start_move(group_key, services, blocked, now), limit - len(writes))
        for source in (self._recorder, self._marks):
            blocked = blocked | {write.service for write in writes} if writes else blocked
            writes += source.take_writes(services, blocked | paused, limit - len(writes))
        return writes

    def _is_urgent(self, service: Service, node: str) -> bool:
        """Return whether a write of this node tells the speakers something new."""
        return service.placed_on not in ("", node) or service.key in self._interrupted

    def _take_due_annotations(
        self, services: Mapping[str, Service], blocked: AbstractSet[str], limit: int
    ) -> list[StatusWrite]:
        # After a restart, the controller may see a ServiceL2Status before the Node that it names.  Such an
        # annotation stays due until the Node is known.
        nodes = self.chooser.nodes
        writable = (
            key for key, node in self._due_annotations.items() if key not in blocked and node in nodes
        )
        writes = []
        for key in tuple(islice(writable, limit)):
            node, service = self._due_annotations.pop(key), services.get(key)
            if service is None or not service.ingress_ips:
                continue
            if service.annotations.get(NODE_ANNOTATION) != node:
                write = make_node_write(service, node, *self._explain_new_node(service, node))
                write = replace(write, is_urgent=self._is_urgent(service, node))
                writes.append(self._recorder.add_move(write, service))
                self._interrupted.discard(key)
        return writes

    def _explain_new_node(self, service: Service, node: str) -> list[events.ServiceEvent]:
        if service.placed_on in ("", node):
            return []
        if service.placed_on in self.chooser.nodes:
            move = self._recorder.find_move(service.key, node)
            return [events.node_changed(service.key, service.placed_on, node, move)]
        return [events.node_refused(service.key, service.placed_on, "there is no such node", node)]

    def _start_move(
        self, group_key: str, services: Mapping[str, Service], blocked: AbstractSet[str], now: float
    ) -> Iterator[StatusWrite]:
        """Yield the writes that move a group.

        Speakers obey the annotation of the group's oldest Service, so that comes first.  If the caller takes
        only some of the writes, the other annotations follow the VIP later.
        """
        (group,) = self.vips.groups([group_key])
        if not group.isdisjoint(blocked):
            return
        move = self._due_moves.pop(group_key)
        if now >= move.valid_until:  # the evidence that the move resets no connection has expired
            return
        before = self.vips.node_of(group_key)
        for service in sorted((services[key] for key in group), key=lambda each: (each.created, each.key)):
            if self._read_addresses(service):  # another load balancer may have emptied its status
                yield replace(_write_move(service, before, move, now), is_urgent=True)


def _read_reason(statuses: Iterable[ServiceL2Status]) -> MoveCause | None:
    """Return the reason that the speaker gives for a handover."""
    return next(
        (cause for each in statuses for cause in PLANNED_CAUSES if cause.name == each.move_reason), None
    )


def _find_safe_target(statuses: Iterable[ServiceL2Status], placed_on: str) -> str:
    """Return the node to which `placed_on` can hand over all these Services without a reset, or ""."""
    targets = {status.safe_handover_to if status.node == placed_on else "" for status in statuses}
    return targets.pop() if len(targets) == 1 else ""


def _write_move(service: Service, before: str, move: DueMove, now: float) -> StatusWrite:
    """Return the write that moves a Service away from the node `before`, with its Event and its history."""
    if move.is_undo:  # clients got no replies on `before`, so the Service avoids that node for a while
        avoided_nodes, duration = failed_moves.add_failure(service, before, now)
        event = events.move_undone(service.key, before, move.node, duration)
        write = replace(make_node_write(service, move.node, event), avoided_nodes=avoided_nodes)
        cause = MoveCause.UNDONE
    elif move.reason is not None:
        cause = move.reason
        write = make_node_write(service, move.node, events.moved(service.key, before, move.node, cause))
    else:  # no client has used the VIP
        return make_node_write(service, move.node)
    return replace(write, moves=service.format_history_with(make_move(now, before, move.node, cause)))
