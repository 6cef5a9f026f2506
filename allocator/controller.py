"""The controller's main loop: watches the cluster, and after each change runs a *pass*.

A pass lets the `Allocator` decide about the Services' addresses (VIPs), and `Placement` about the node that
announces each.  It puts their decisions into the `WriteQueue`.  A Service is *busy* until its write has
ended, and no pass decides about a busy Service.  `term.py` runs this loop while the process is the leader.

A long pass runs in batches (`allocator/steps.py`), so other tasks run in the middle of it.  Therefore:

- A pass reads a copy of the Services, which the watch does not change.
- Only a pass changes the allocator.  Other tasks leave their input for the next pass.
- The allocation table is incomplete during a pass.  Other tasks read it only with `table_lock`.

Three further terms:

- A new address is on *trial* until a speaker (Crier's pod on a node) has sent an ARP probe for it, and no
  other host has replied.
- An address that a Service has lost stays *reserved* for it for some minutes.  A Lease stores that.
- If another load balancer keeps overwriting a Service's status, the writes to that Service *pause*.

A `Mirror` is the local copy of all objects of one kind.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import replace
from functools import partial
from itertools import chain
from math import inf
from typing import Final, NamedTuple

import trio

from allocator import events
from allocator.addresses.assignment import Reservation
from allocator.addresses.former import RESERVATION_DURATION
from allocator.addresses.former_lease import FormerAddressesLease
from allocator.addresses.node_addresses import ReservedNodeAddresses
from allocator.addresses.reconcile import AllocationPlan, Allocator
from allocator.addresses.status_write import StatusWrite, addresses_in_status
from allocator.addresses.trials import ANNOUNCED_GRACE_PERIOD, BGP_TRIAL_TIMEOUT
from allocator.events import ServiceEvent
from allocator.feature import NodeSnapshot, PassContext
from allocator.feature_list import load_pass_features
from allocator.placement.endpoint_index import SliceSummary
from allocator.placement.placement import Placement
from allocator.steps import Steps, run_in_batches
from allocator.writes.overwrites import OverwriteDetector, Pause, name_last_writer
from allocator.writes.queue import WriteQueue
from allocator.writes.service_writer import is_already_applied
from crier.election.candidates import ServiceOptions
from crier.election.own_addresses import find_status_addresses_in_pools
from crier.kube.client import Api
from crier.kube.errors import ApiError
from crier.kube.events import Recorder, Reference
from crier.kube.model.advertisement import L2Advertisement, L2AdvertisementObject, read_l2_advertisements
from crier.kube.model.announcement import WHY
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.errors import object_name_in_error
from crier.kube.model.namespace import Namespace
from crier.kube.model.node import Node
from crier.kube.model.node_facts import SELECTOR, NodeFacts, combine_node_facts
from crier.kube.model.pool import PoolObject, read_pools
from crier.kube.model.selector import label_keys
from crier.kube.model.service import Service
from crier.kube.model.states import ConfigurationState, ServiceL2Status
from crier.kube.resources import (
    BGP_PEERS,
    CONFIGURATION_STATES,
    ENDPOINT_SLICES,
    IP_ADDRESS_POOLS,
    L2_ADVERTISEMENTS,
    LEASES,
    NAMESPACES,
    NODES,
    SERVICE_L2_STATUSES,
    SERVICES,
)
from crier.kube.selected_labels import SelectedLabels
from crier.kube.watch import Mirror, watch
from crier.ops import logs
from crier.ops.clock import monotonic, unix_time
from crier.ops.pacing import Wakeup
from crier.policy.cluster_networks import find_pod_ranges, find_subnet_addresses
from crier.policy.last_valid import LastValid
from crier.policy.node_subnets import find_node_subnets
from crier.policy.other_hosts import find_other_hosts
from crier.policy.taken_addresses import merge_unexpired_taken, taken_expires_at

log = logs.get(__name__)

EVENT_REPEAT_INTERVAL: Final = 1800.0
"""Seconds after which warnings that still apply are recorded again.  The API deletes Events after an hour."""
OPTIONAL_LISTS_TIMEOUT: Final = 2.0
"""Longest time in seconds that the first allocation waits for the objects that only improve its choice."""
DRAIN_GRACE_PERIOD: Final = 3.0
"""Seconds by which `finish_drain` delays the controller's end.  The kubelet kills it after five."""
MAX_BACKGROUND_WRITES: Final = 32
"""While this many writes are under way, the controller starts none that changes only an annotation.  After
the failure of a node, thousands of annotations must change, and new Services must not wait for them."""


class _Changes(NamedTuple):
    """The input of one pass.  Services are named as `namespace/name`."""

    services: set[str]
    """The Services to reconcile."""
    received_at: Mapping[str, float]
    """For each edited Service, `monotonic()` when the watch delivered the edit."""
    moved: AbstractSet[str]
    """The Services whose ServiceL2Status has changed, which names the node that announces them."""
    busy: AbstractSet[str]
    """The Services with an unfinished write when the pass began."""


class Controller:
    """Watches the cluster, and lets the `Allocator` decide about the Services."""

    _nursery: trio.Nursery

    def __init__(self, api: Api, recorder: Recorder, *, namespace: str, options: ServiceOptions) -> None:
        self.allocator = Allocator(
            lb_class=options.lb_class, namespace=namespace, expects_probe=self._expects_probe
        )
        self._labels = SelectedLabels()
        self.services = self._labels.mirror(Service.decode_for_controller, keep_changes=True)
        self.namespaces = self._labels.mirror(Namespace.decode_selected)
        self.pools: Mirror[PoolObject] = Mirror(PoolObject.decode)
        self.nodes: Mirror[Node] = Mirror(Node.decode)
        self.states: Mirror[ConfigurationState] = Mirror(ConfigurationState.decode)
        """All ConfigurationStates.  Each running speaker has one."""
        self.node_leases: Mirror[NodeFacts] = Mirror(NodeFacts.decode)
        """The Leases in which the speakers describe their nodes, for example their addresses and subnets."""
        self.peers: Mirror[BgpPeerObject] = Mirror(BgpPeerObject.decode)
        self.l2_advertisements: Mirror[L2AdvertisementObject] = Mirror(L2AdvertisementObject.decode)
        self.l2_statuses: Mirror[ServiceL2Status] = Mirror(ServiceL2Status.decode, keep_changes=True)
        self.slices: Mirror[SliceSummary] = Mirror(SliceSummary.decode, keep_changes=True)
        """The EndpointSlices.  If RBAC does not allow reading them, no VIP moves to its pods' node."""
        self.table_lock = trio.Lock()
        """Held during each pass.  Other tasks hold it while they read `allocator`."""
        self.problems: tuple[str, ...] = ()
        """Faults of the newest pools.  A pool with a fault is in use as far as it is valid."""
        self.reconciled = Wakeup()
        """Wakes the waiting tasks after each reconciliation, because the table, the pools or the problems may
        have changed."""
        self.reconciliations = 0
        self.errors = 0
        """How often changed pools have had errors."""
        self.writes = 0
        self.overwrites = OverwriteDetector()
        self.api = api
        self.recorder = recorder
        self._namespace = namespace
        self._epoch = unix_time() - monotonic()
        """The Unix time at which `monotonic()` was 0."""
        self._wakeup = Wakeup()
        self._queue = WriteQueue(
            api,
            self.services.objects,
            written=self._on_written,
            refused=self._on_refused,
            wake=self._wakeup.set,
        )
        self._pass_services: dict[str, Service] = {}
        """The Services as they were when the current or last pass began."""
        self._confirmed_writes: list[str] = []
        """The Services whose written status has released an address since the last pass began."""
        self._paused_until: dict[str, float] = {}
        """Services whose writes another client undoes, and the time at which to reconcile them again."""
        self._reservation_lease = FormerAddressesLease(api, namespace)
        """Stores for the next controller which lost addresses stay reserved for their Services."""
        self._reservations_changed = Wakeup()
        # Each field that ends in `_seen` holds an input as it was last read, to detect a change.
        self._reservations_seen: object = None
        self._pools_seen: tuple[object, ...] | None = None
        self._valid_pools = LastValid(read_pools)
        self._valid_advertisements = LastValid(read_l2_advertisements)
        self._namespaces_seen: dict[str, Namespace] | None = None
        self._nodes_changed = False
        self._node_addresses = ReservedNodeAddresses()
        self._next_conflict_expiry = inf
        """Unix time at which the first report of an address that another host has expires."""
        self._had_peers = False
        """True if the cluster had a BGPPeer in the last pass."""
        self._has_listed_slices = False
        self._placement = Placement(options)
        self._advertisements_seen: list[L2AdvertisementObject] = []
        self._advertisements: Sequence[L2Advertisement] = ()
        context = PassContext(
            api, namespace, options.lb_class, self.allocator, self.namespaces.objects, self._wakeup.set
        )
        self._features = load_pass_features(context)
        """The optional parts of the allocation."""

    @property
    def synced(self) -> bool:
        """True after the first reconciliation.  Before it, the controller has read all objects."""
        return self.reconciliations > 0

    def _now(self) -> float:
        """Return Unix time that does not jump when the system clock is set."""
        return self._epoch + monotonic()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Watch the cluster, and reconcile after each change.  Never returns.

        Calls `task_status.started` after the first reconciliation.
        """
        everywhere, changed = partial(watch, self.api), self._wakeup.set
        in_namespace = partial(everywhere, namespace=self._namespace)
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            async with trio.open_nursery() as first_lists:
                for task in (
                    partial(everywhere, SERVICES, self.services, changed),
                    partial(everywhere, NAMESPACES, self.namespaces, changed),
                    partial(in_namespace, IP_ADDRESS_POOLS, self.pools, changed),
                ):
                    first_lists.start_soon(nursery.start, task)
                node_leases = partial(in_namespace, label_selector=SELECTOR)
                for watch_nodes, resource, mirror in (
                    (everywhere, NODES, self.nodes),
                    (in_namespace, CONFIGURATION_STATES, self.states),
                    (node_leases, LEASES, self.node_leases),
                    (in_namespace, BGP_PEERS, self.peers),
                ):
                    nursery.start_soon(watch_nodes, resource, mirror, self._on_node_change)
                nursery.start_soon(in_namespace, L2_ADVERTISEMENTS, self.l2_advertisements, changed)
                nursery.start_soon(in_namespace, SERVICE_L2_STATUSES, self.l2_statuses, changed)
                nursery.start_soon(everywhere, ENDPOINT_SLICES, self.slices, self._on_slice_change)
                first_lists.start_soon(self._wait_for_optional_lists)
                first_lists.start_soon(self._restore_reservations)
            for feature in self._features:
                await feature.start(nursery, self.pools.objects.values())
            nursery.start_soon(self._queue.run)
            nursery.start_soon(
                self._reservation_lease.run, self._reservations_changed, self._list_reservations_to_store
            )
            await nursery.start(self._reconcile_changes)
            nursery.start_soon(self._repeat_warnings)
            task_status.started()

    async def finish_drain(self) -> None:
        """Go on for a moment if VIPs are on a cordoned node.  Call it before the controller stops.

        `kubectl drain` evicts the controller together with the other pods, and its successor would move the
        VIPs only after seconds, in which clients open connections through the node that is about to go.
        """
        if self._placement.has_vips_on_cordoned_nodes:
            await trio.sleep(DRAIN_GRACE_PERIOD)

    def _on_node_change(self) -> None:
        self._nodes_changed = True
        self._wakeup.set()

    def _on_slice_change(self) -> None:
        """Start a pass only if the pods of a Service with a VIP have changed, or the first list is in."""
        affects_vip = self._placement.read_slices(self.slices.take_changes(), self.slices.objects)
        if affects_vip or not self._has_listed_slices:
            self._has_listed_slices = True
            self._wakeup.set()

    async def _wait_for_optional_lists(self) -> None:
        deadline = trio.current_time() + OPTIONAL_LISTS_TIMEOUT
        needed = (self.nodes, self.states, self.node_leases, self.peers, self.l2_advertisements)
        while trio.current_time() < deadline:
            # After a migration, the controller may still have MetalLB's RBAC roles, which do not allow
            # reading EndpointSlices.  So do not wait for them after an error.
            if all(mirror.synced for mirror in needed) and (self.slices.synced or self.slices.problem):
                return
            await self._wakeup.wait(deadline)

    async def _restore_reservations(self) -> None:
        self.allocator.restore_reservations(await self._reservation_lease.read(), self._now())

    async def _list_reservations_to_store(self) -> list[Reservation]:
        """Return the reservations to store in the Lease, because no Service's annotation or status has them.

        An `exclusive` reservation, after the removal of a pool, is in the Service's annotation.  An address
        that another load balancer keeps removing from a status is stored, or the next controller would not
        know it.
        """
        table = self.allocator.table
        async with self.table_lock:
            reservations = [each for each in table.reservations.values() if not each.exclusive]
            for key, paused_until in self._paused_until.items():
                if (assignment := table.assignment_of(key)) is not None:
                    until = paused_until + RESERVATION_DURATION
                    reservations.append(Reservation(key, assignment.addresses, until, exclusive=False))
        return reservations

    # ------------------------------------------------------------------ reconciling

    async def _reconcile_changes(self, task_status: trio.TaskStatus[None]) -> None:
        while True:
            async with self.table_lock:
                await run_in_batches(self._reconcile())
            if self.reconciliations == 1:
                task_status.started()
            with_timers = (
                self.allocator,
                self.allocator.trials.timers,
                self._placement,
                self._node_addresses,
            )
            next_at = min(
                *(each.next_at for each in with_timers),
                *(feature.next_at for feature in self._features),
                self._next_conflict_expiry,
                *self._paused_until.values(),
            )
            await self._wakeup.wait(trio.current_time() + max(0.0, next_at - self._now()))

    async def _repeat_warnings(self) -> None:
        while True:
            await trio.sleep(EVENT_REPEAT_INTERVAL)
            async with self.table_lock:
                of_features = (event for feature in self._features for event in feature.list_warnings())
                for event in (*self.allocator.reported_events.warnings, *of_features):
                    self._report(event)
                # Some statuses list another load balancer's address beside ours, because it kept writing that
                # back.  That load balancer may be gone by now, so try again without its address.  A pause
                # that has already ended (0.0) puts these Services into the next pass.
                self._paused_until |= dict.fromkeys(self.overwrites.end_sharing(), 0.0)
            self._wakeup.set()

    def _reconcile(self) -> Steps[None]:
        """Run one pass: collect the changes, allocate addresses, report events, and queue the writes."""
        now = self._now()
        changes = self._collect_changes(now)
        # Until both kinds are listed, a VIP in use could look unused, so no VIP moves to its pods.
        knows_pods = self._has_listed_slices and self.l2_statuses.synced
        to_observe = (changes.services | changes.moved) - changes.busy
        if (yield from self._read_configuration(now)):
            changes.services.update(self._pass_services, self.allocator.table.assignments)
        for key in to_observe:
            self._placement.observe(key, self._pass_services.get(key), now)
            yield
        plan = yield from self._allocate(changes, now)
        new_events = list(plan.events)
        for feature in self._features:
            new_events += feature.finish_pass(self._pass_services, changes.received_at.keys(), now)
        for event in new_events:
            self._report(event)
            yield
        yield from self._queue_writes(plan, changes, now, knows_pods=knows_pods)
        self.reconciliations += 1
        self.reconciled.set()
        self._signal_changed_reservations()

    def _collect_changes(self, now: float) -> _Changes:
        """Read what the watches and the write queue have delivered since the last pass, all at one moment."""
        services = self.services.objects
        received_at = self.services.take_change_times()
        for key in received_at:
            if (service := services.get(key)) is not None:
                self._pass_services[key] = service
            else:
                self._pass_services.pop(key, None)
                self.overwrites.forget(key)
        while self._confirmed_writes:
            self.allocator.confirm_write(self._confirmed_writes.pop())
        # `restores` counts the restores of etcd.  After one, the queue stops waiting to see its writes.
        finished = self._queue.take_finished(received_at.keys(), self.services.restores)
        changed = received_at.keys() | finished | self._end_pauses(now)
        moved = self._placement.read_statuses(self.l2_statuses.take_changes(), self.l2_statuses.objects)
        return _Changes(changed, received_at, moved, frozenset(self._queue.busy))

    def _read_configuration(self, now: float) -> Steps[bool]:
        """Use the newest pools, namespaces, nodes and L2Advertisements.  True: reconcile all Services."""
        # These objects must be read in the same batch as the Services: their selectors may need labels that
        # an older copy of the Services lacks.
        has_new_namespaces = self._read_namespaces()
        advertisements = self._read_advertisements()
        has_new_pools = yield from self._read_pools(now)
        self._nodes_changed |= has_new_pools  # a new pool may offer the address of a node
        if self._nodes_changed or min(self._node_addresses.next_at, self._next_conflict_expiry) <= now:
            self._read_nodes(now)
        if has_new_pools or advertisements != self._advertisements:
            self._advertisements = advertisements
            self._placement.configure(self.allocator.table.pools.pools.values(), advertisements)
        return has_new_pools or has_new_namespaces

    def _allocate(self, changes: _Changes, now: float) -> Steps[AllocationPlan]:
        """Plan the addresses of the changed Services, and of the Services whose address trial has ended."""
        trials = self.allocator.trials
        has_first_peer = self._read_peers()  # it gives all trials a time limit (`_find_trial_time`)
        keys = changes.services.union(trials.take_ended(self._background_capacity, now))
        plan = yield from self.allocator.reconcile_in_steps(self._pass_services, keys, changes.busy, now=now)
        self._review_trials(keys.union(changes.moved, trials.services if has_first_peer else ()), now)
        return plan

    def _queue_writes(
        self, plan: AllocationPlan, changes: _Changes, now: float, *, knows_pods: bool
    ) -> Steps[None]:
        """Queue the planned statuses with their nodes, then the writes that change only a VIP's node."""
        services, placement = self._pass_services, self._placement
        for write in plan.writes:
            self._send(placement.add_node_to_write(write, services[write.service]), changes.received_at, now)
            yield
        blocked = changes.busy | {*self._paused_until, *(write.service for write in plan.writes)}
        yield from placement.plan_moves(services, blocked, now, knows_pods=knows_pods)
        for write in placement.take_writes(services, blocked, self._background_capacity, self._now()):
            self._send(write, {}, now)

    @property
    def _background_capacity(self) -> int:
        """Number of writes that may be added now although they change only an annotation."""
        return MAX_BACKGROUND_WRITES - self._queue.under_way

    def _signal_changed_reservations(self) -> None:
        """Wake the task that stores the reserved addresses and the paused writes, if these have changed."""
        current = self.allocator.table.reservation_changes, frozenset(self._paused_until.items())
        if current != self._reservations_seen:
            self._reservations_seen = current
            self._reservations_changed.set()

    def _read_nodes(self, now: float) -> None:
        """Use the newest nodes, and what their speakers publish."""
        self._nodes_changed = False
        nodes, states = self.nodes.objects, self.states.objects.values()
        # Speakers of earlier releases describe their node in their ConfigurationState instead of a Lease.
        node_leases = combine_node_facts(self.node_leases.objects.values(), states)
        # No Service may get the address of a gateway, a BGP peer or an API server, or one that a node has or
        # has had until recently.
        other_hosts = find_other_hosts(node_leases, self.peers.objects.values())
        node_addresses = self._node_addresses.update(nodes.values(), node_leases, now)
        self.allocator.set_node_addresses({**other_hosts, **node_addresses})
        subnets = chain.from_iterable(find_node_subnets(nodes, node_leases).values())
        # Services get suspect addresses last: pod ranges, the subnets' network and broadcast addresses, and
        # those at which another host has replied to a speaker's ARP probe (`taken`).
        taken = merge_unexpired_taken((lease.taken for lease in node_leases), now)
        self._next_conflict_expiry = min(map(taken_expires_at, taken.values()), default=inf)
        subnet_addresses = find_subnet_addresses(nodes.values(), subnets)
        self.allocator.set_suspect_addresses(find_pod_ranges(nodes.values()), subnet_addresses, taken)
        self._placement.set_nodes(nodes, states, node_leases)
        snapshot = NodeSnapshot(
            nodes, states, node_leases, self.node_leases.synced, self.peers.objects.values()
        )
        for feature in self._features:
            feature.handle_nodes(snapshot, now)

    def _read_peers(self) -> bool:
        """Return True if the cluster has got its first BGPPeer."""
        before, self._had_peers = self._had_peers, bool(self.peers.objects)
        return self._had_peers and not before

    def _expects_probe(self, service: Service, pool: str) -> bool:
        """Return False if only BGP announces the Service, because speakers probe only in layer 2.

        In a cluster without BGPPeers, return True even before the user has created the L2Advertisement.
        """
        return not self._had_peers or self._placement.chooser.is_advertised(service, pool)

    def _review_trials(self, keys: set[str], now: float) -> None:
        """Schedule when these Services' new addresses stop waiting for an ARP probe."""
        trials = self.allocator.trials
        for key in keys:
            service, assignment = self._pass_services.get(key), self.allocator.table.assignment_of(key)
            # Until the addresses are in its status, a node can announce only the Service's earlier ones.
            if service and assignment and {*assignment.addresses} <= {*addresses_in_status(service)}:
                trials.schedule_ends([key], self._find_trial_time, now)
                if self._placement.is_announced(key):
                    trials.note_announced(key, assignment.addresses)

    def _find_trial_time(self, key: str) -> float:
        """Return the seconds for which the addresses of a Service may still count as untried."""
        if self._placement.is_announced(key):
            return ANNOUNCED_GRACE_PERIOD
        # No speaker probes before the first pod and the L2Advertisement exist, which may take long.  But BGP
        # announces without a probe, so with a BGPPeer, clients may already use the address.
        return BGP_TRIAL_TIMEOUT if self._had_peers else inf

    def _send(self, write: StatusWrite, received_at: Mapping[str, float], now: float) -> None:
        """Put a write into the queue, unless another client undoes it again and again."""
        key, overwrites = write.service, self.overwrites
        service = self._pass_services[key]
        # If another load balancer keeps adding its address to the status, write that address beside ours.
        shared = replace(write, foreign_entries=self._find_foreign_addresses(write, service))
        if overwrites.keeps_foreign_addresses(key) and is_already_applied(shared, service):
            return
        if pause := overwrites.find_pause(key, write.content, now):
            self._pause(key, pause)
            return
        to_send = shared if overwrites.keeps_foreign_addresses(key) else write
        self._queue.put(to_send, received_at.get(key, monotonic()))

    def _find_foreign_addresses(self, write: StatusWrite, service: Service) -> frozenset[str]:
        """Return the addresses in the Service's status that another load balancer gave it."""
        own = find_status_addresses_in_pools(service, self.allocator.table.pools)
        return frozenset(service.ingress_ips).difference(own, write.addresses)

    def _read_pools(self, now: float) -> Steps[bool]:
        """Use the newest pools, as far as they are valid.  Return True if all Services must be reconciled."""
        errors = tuple(f"{key.partition('/')[2]}: {why}" for key, why in sorted(self.pools.errors.items()))
        objects = sorted(self.pools.objects.values(), key=lambda pool: pool.name)
        seen = (
            errors,
            [pool.allocation_inputs for pool in objects],
            [feature.pool_inputs for feature in self._features],
        )
        # To save memory, the watches keep only the labels that selectors use.  If a pool selects by a new
        # label, `keep_keys` is False until the watches have read it, and the new pools must wait.
        if seen == self._pools_seen or not self._labels.keep_keys(_selected_keys(objects)):
            return False
        self._pools_seen = seen
        pools, problems = self._valid_pools.read(objects)
        for feature in self._features:
            pools = feature.resolve_pools(pools)
        self.problems = (*errors, *problems)
        yield from self.allocator.use_pools_in_steps(
            pools, set(map(object_name_in_error, self.problems)), now
        )
        if self.allocator.has_valid_pools:
            log.info("config_accepted", pools=[pool.name for pool in pools])
        if self.problems:
            self.errors += 1
            log.error("config_rejected", problems=self.problems)
        return True

    def _read_advertisements(self) -> Sequence[L2Advertisement]:
        """Return the newest L2Advertisements, as far as they are valid and their labels have been read."""
        objects = sorted(self.l2_advertisements.objects.values(), key=lambda ad: ad.name)
        selected = (key for each in objects for key in label_keys(each.spec.service_selectors))
        if objects == self._advertisements_seen or not self._labels.keep_keys(selected):
            return self._advertisements
        self._advertisements_seen = objects
        advertisements, _ = self._valid_advertisements.read(objects)  # the ConfigurationState has the errors
        return advertisements

    def _read_namespaces(self) -> bool:
        """Return True if a namespace or its labels changed."""
        objects = dict(self.namespaces.objects)
        if objects == self._namespaces_seen:
            return False
        self._namespaces_seen = objects
        self.allocator.set_namespaces({name: namespace.labels for name, namespace in objects.items()})
        return True

    def _on_written(self, write: StatusWrite, seconds: float, other_writer: str) -> bool:
        """Record a successful write.  Return whether other Services can get an address now.

        `seconds`: time since the change that led to the write.  `other_writer`: the client that had replaced
        the addresses in the status by its own, or "".
        """
        self.writes += 1
        self.overwrites.record_write(write.service, write.content, self._now())
        log.info(
            "service_written",
            service=write.service,
            addresses=list(write.addresses),
            pool=write.pool,
            node=write.node,
            seconds=round(seconds, 4),
        )
        for event in write.events:
            if self._record(event) and event.type == "Warning":
                self._log(event)
        if other_writer:
            self._report(events.status_shared(write.service, other_writer, write.addresses))
        frees_address = bool(self.allocator.table.pending_release(write.service))
        if frees_address:
            self._confirmed_writes.append(write.service)
        return frees_address

    def _on_refused(self, key: str, problem: ApiError) -> None:
        service = self.services.objects.get(key)
        has_address = service is not None and any(service.ingress_ips)
        self._report(events.write_refused(key, problem.message, has_address=has_address))

    # ------------------------------------------------- another client undoes writes

    def _pause(self, service: str, pause: Pause) -> None:
        self._paused_until[service] = pause.until
        if pause.is_new:
            self._nursery.start_soon(self._report_overwriting, service, pause)

    def _end_pauses(self, now: float) -> set[str]:
        ended = {key for key, until in self._paused_until.items() if until <= now}
        for key in ended:
            del self._paused_until[key]
        return ended

    async def _report_overwriting(self, service: str, pause: Pause) -> None:
        """Record an event that names the other client.  Only the Service's managedFields contain its name."""
        namespace, _, name = service.partition("/")
        try:
            document = await self.api.get(SERVICES, name, namespace=namespace)
        except ApiError as problem:
            log.warning("other_writer_not_found", service=service, error=problem)
            document = b""
        writer, seconds = name_last_writer(document), max(0.0, pause.until - self._now())
        self._report(events.status_overwritten(service, pause.undone, writer, seconds))

    # ------------------------------------------------------------------------ events

    def _report(self, event: ServiceEvent) -> None:
        """Record and log the event, unless the Service is gone or has had too many events."""
        if self._record(event):
            self._log(event)

    @staticmethod
    def _log(event: ServiceEvent) -> None:
        level = log.warning if event.type == "Warning" else log.info
        level("service_event", service=event.service, reason=event.reason, message=event.message)

    def _record(self, event: ServiceEvent) -> bool:
        service = self.services.objects.get(event.service)
        if service is None:
            return False
        about = Reference("v1", "Service", service.namespace, service.name, service.uid)
        return self.recorder.record(
            about, event.type, event.reason, event.message, {WHY: event.summary} if event.summary else {}
        )


def _selected_keys(pools: Iterable[PoolObject]) -> Iterator[str]:
    """Yield the keys of the labels of namespaces and Services by which the pools are allocated."""
    for pool in pools:
        if (allocation := pool.spec.service_allocation) is not None:
            yield from label_keys(allocation.namespace_selectors)
            yield from label_keys(allocation.service_selectors)
