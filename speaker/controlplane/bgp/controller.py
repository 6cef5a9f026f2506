"""Runs BGP in the speaker's control plane: validates the configuration, plans routes, reports on sessions.

The control plane calls `update` when a BGP object changes, and `replan` and then `report` for each new state
of the cluster.  A backend, native or FRR, runs the sessions.  Three rules depend on the other nodes:

- A new password needs a new session.  The nodes *renew* their sessions one after the other (`turns.py`), so
  that the routers always have a route.
- If this node's kube-proxy is broken, the node cannot *serve*.  It withdraws each route that a healthy node,
  a *substitute*, announces too.
- After a boot and in a new session, the routes that other nodes announce too may *wait* (`waits.py`).

A cordoned node asks the routers to prefer the *alternatives*, the other nodes that announce its routes.

The data plane runs BFD, and knows by gossip which nodes are reachable and can serve.
"""

from __future__ import annotations

import dataclasses
import math
import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

import trio
from msgspec.structs import replace

from bgp_lite.host import addresses as host_addresses
from crier.election.candidates import ServiceOptions
from crier.election.cluster_state import ClusterView, Configuration
from crier.kube.client import Api
from crier.kube.events import Reference
from crier.kube.model.bgppeer import BgpPeer
from crier.kube.model.node import Node
from crier.kube.resources import Resource
from crier.kube.watch import Mirror
from crier.ops import logs
from crier.ops.containment import Failures
from crier.ops.dicts import CopyOnWriteDict, find_changed_keys, set_or_remove
from crier.ops.pacing import Wakeup
from speaker.controlplane.bgp import config, pod_network
from speaker.controlplane.bgp.alternatives import Alternatives, OtherNodes, OtherNodesWatch
from speaker.controlplane.bgp.announced_services import AnnouncedByBgp
from speaker.controlplane.bgp.backend import ESTABLISHED, BgpBackend, SessionView, find_peers_that_keep_routes
from speaker.controlplane.bgp.bfd import PeerBfd
from speaker.controlplane.bgp.boot_record import BootRecord
from speaker.controlplane.bgp.config import ActiveBgpConfig, Fault
from speaker.controlplane.bgp.native import NativeBackend
from speaker.controlplane.bgp.new_pods import NewPods
from speaker.controlplane.bgp.routes import RoutePlanner, Routes
from speaker.controlplane.bgp.service_routes import RouteDecision
from speaker.controlplane.bgp.substitutes import Substitutes
from speaker.controlplane.bgp.turns import RECHECK_INTERVAL, Turns, format_annotation, parse_annotation
from speaker.controlplane.bgp.waits import KUBE_PROXY_WAIT, Waits
from speaker.controlplane.cluster.watches import Watches
from speaker.controlplane.l2.announced_services import Assigned, Withdrawn
from speaker.controlplane.status import events
from speaker.installation import Installation
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import BfdPeer, BfdStatuses
from speaker.settings import BgpType, Settings

log = logs.get(__name__)

SETTLE_TIME: Final = {BgpType.NATIVE: 1.0, BgpType.FRR: 3.0, BgpType.FRR_K8S: 10.0}
"""Seconds for which a renewed session must be up before the next node renews its own.  FRR reports the end of
a session late."""


class BgpController:
    """Passes the routes of the plan to the BGP backend, and reports their state."""

    def __init__(
        self,
        settings: Settings,
        dataplane: DataPlaneState,
        watches: Watches,
        api: Api,
        *,
        record: Callable[[events.Event], None],
        sessions_changed: Callable[[], None],
        turns_changed: Callable[[], None],
        replan: Callable[[], None],
        kube_proxy_works: Callable[[], bool | None],
        other_nodes: OtherNodesWatch,
        new_pods: NewPods,
        failures: Failures,
    ) -> None:
        """Create the backend that the settings select.

        `record` writes a Kubernetes Event.  `sessions_changed` is called when `sessions` has changed, and
        `turns_changed` when `sessions_to_renew` has.  `replan` asks for a new plan.
        """
        self._me = dataplane.hello.node
        self._dataplane = dataplane
        self._watches = watches
        self._other_nodes, self._new_pods = other_nodes, new_pods
        self._sessions_changed, self._on_renewals_changed = sessions_changed, turns_changed
        self._request_plan, self._kube_proxy_works = replan, kube_proxy_works
        self._boot = BootRecord(Installation.of(settings))
        self._waits = Waits(has_booted=self._boot.has_booted, is_native=settings.bgp_type is BgpType.NATIVE)
        self._wait_deadline_changed = Wakeup()
        self._may_test_pods = trio.Event()
        self._turn_due = Wakeup()
        self._turns = Turns(
            self._me,
            settle=SETTLE_TIME[settings.bgp_type],
            # The FRR backends refuse a mix of old and new settings, so all sessions are renewed at once.
            together=settings.bgp_type is not BgpType.NATIVE,
        )
        self._reads_passwords = settings.reads_bgp_passwords
        self._record = record
        self._config = ActiveBgpConfig()
        self._options = ServiceOptions(settings.lb_class, settings.ignore_exclude_lb, settings.planned_moves)
        self._route_planner = RoutePlanner(self._me, self._options, failures)
        self._announced = AnnouncedByBgp()
        self._native: NativeBackend | None = None
        """The backend if the speaker itself runs the BGP sessions.  None if FRR runs BGP and BFD."""
        self._bfd = PeerBfd(lambda _: "")  # unused with FRR
        self.knows_own_addresses = False
        """False until `read_own_addresses` has read them.  The caller resets it when they change."""
        self.backend: BgpBackend
        if settings.bgp_type is BgpType.NATIVE:
            self.backend = self._native = NativeBackend(changed=self._on_sessions, rng=random.SystemRandom())
            self._bfd = PeerBfd(self._native.unnumbered_peer_address)
        else:
            from speaker.controlplane.bgp.frr import open_frr  # only if needed, to start faster

            # `extra_lines`: the user's FRR configuration, from the ConfigMap `bgpextras`.
            self.backend = open_frr(settings, api, self._on_sessions, lambda: watches.extra_lines)
        self._node = Node(name=self._me)
        self._configured_peers: tuple[BgpPeer, ...] = ()
        self._peers: tuple[BgpPeer, ...] = ()
        """The peers with the settings that their sessions have now: old ones, until this node's turn."""
        self._conflicting: dict[str, RouteDecision] = {}
        """The decisions for the Services whose BGPAdvertisements conflict."""
        self._conflict_faults: tuple[Fault, ...] = ()
        """Conflicts between BGPAdvertisements that appear only when a Service matches several of them."""
        self._reported_faults: frozenset[Fault] = frozenset()
        self._knows_passwords = False
        """True if it is known which Secrets have the passwords of this node's peers."""
        self._substitute_nodes: frozenset[str] = frozenset()
        """While this node cannot serve: the nodes that can."""
        self.routes = Routes()
        self._announced_to = CopyOnWriteDict[str, tuple[str, ...]]()
        """For each Service, the names of the peers that get its routes."""

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.backend.run)
            nursery.start_soon(self._renew_sessions)
            nursery.start_soon(self._end_waits)
            nursery.start_soon(self._await_pod_network)
            nursery.start_soon(self._other_nodes.run)
            nursery.start_soon(self._new_pods.run)

    @property
    def keeps_routes_after_stop(self) -> bool:
        return bool(find_peers_that_keep_routes(self._peers, self._node))

    async def close(self, *, is_reboot: bool = False) -> None:
        """End the sessions.  In a reboot, routers drop the routes despite graceful restart."""
        if is_reboot:
            leaving = dataclasses.replace(self._node, leaving=True)
            self.backend.apply(self._peers, self.routes.by_peer, leaving)
        await self.backend.close()

    @property
    def why_unusable(self) -> str:
        """The errors of the BGPPeers or BGPAdvertisements, if no usable object of that kind remains."""
        return self._config.why_unusable

    @property
    def awaited_objects(self) -> list[str]:
        """The objects that the sessions with routers still need.  Unreadable Secrets stay in this list."""
        if not self._knows_passwords:
            return ["the BGPPeers"]
        unread = self._watches.passwords.unread
        return [f"the Secret {name} (the controller must let speakers read it)" for name in unread]

    def update(self, configuration: Configuration | None, nodes: Mapping[str, Node]) -> None:
        """Check the newest BGP configuration, and use it if it is valid."""
        if not self._watches.bgp_synced:
            return
        node = nodes.get(self._me, Node(name=self._me))
        if self._reads_passwords:
            peers = self._watches.bgp_peers.objects.values()
            self._watches.passwords.watch_only(config.password_secrets(peers, node))
        self._knows_passwords = True
        # Wait for the passwords, but only for some seconds, so that the other peers get their sessions.
        if configuration is None or not self._watches.passwords.are_read_or_overdue:
            return
        pools = configuration.pools.pools.values()
        before = self._config.active
        self._config.update(self._read_objects(), pools, node, self._read_errors())
        active = self._config.active
        if self._native is not None and active and (before is None or active.peers != before.peers):
            self._report_unsupported()

    def replan(self, view: ClusterView) -> None:
        """Plan the routes for the present state of the cluster, and pass them to the backend."""
        if view.configuration is None or self._config.active is None:
            return
        # If the Node was deleted, no next speaker comes, so `leaving` rules out a graceful restart.
        node = view.nodes.get(self._me, Node(name=self._me, leaving=True))
        self._node, self._configured_peers = node, self._config.active.peers_of(node)
        self._other_nodes.forget()  # stop polling them, unless this plan asks for alternatives again
        self._choose_peers()
        if self._peers and self._waits.awaits_pod_network:
            self._waits.awaits_pod_network = any(self._list_remote_pods())
            self._may_test_pods.set()
        self._update_waits()
        routes = self._route_planner.plan(
            view,
            self._config.active,
            self._find_substitutes(view),
            lambda: self._find_alternatives(view),
            # `Local` Services whose first pod here is still unknown to kube-proxy.
            with_new_pod=self._new_pods.find_waiting(view) if self._configured_peers else frozenset(),
            waiting_peers=frozenset(self._waits.by_peer),
        )
        self._store_routes(routes)
        if self._peers:
            self._boot.write(waits=len(self._waits.by_peer) == len(self._peers))
        if self._native is not None:
            waits = self._waits.by_peer
            self._native.incomplete = {name for name in routes.incomplete if waits[name].keeps_stale_routes}
        self.backend.apply(self._peers, self.routes.by_peer, node)

    def _store_routes(self, routes: Routes) -> None:
        changed = find_changed_keys(self.routes.decisions, routes.decisions)
        self.routes = routes
        if not changed:
            return
        self._announced_to = self._announced_to.copy()
        for key in changed:
            decision = routes.decisions.get(key) or RouteDecision(key)
            set_or_remove(self._announced_to, key, decision.peers or None)
            set_or_remove(self._conflicting, key, decision if decision.advertisement_conflicts else None)
        self._conflict_faults = _find_conflict_faults(self._conflicting)

    def has_peers(self, node: Node | None) -> bool | None:
        """Return whether a BGPPeer selects a node; None while the configuration has not been read."""
        if self._config.active is None:
            return None
        return node is not None and bool(self._config.active.peers_of(node))

    def set_meds(self, meds: Mapping[str, int]) -> None:
        """Set the MED of all routes to each peer, by the peer's name, without planning them again."""
        self.backend.set_meds(meds)

    def set_outbidding(self, *, is_outbidding: bool) -> None:
        """Say whether routers may still have the routes of an outbid node."""
        self._other_nodes.set_outbidding(is_outbidding=is_outbidding)

    def explain_no_med(self) -> str:
        """Return why the backend cannot change a MED at once; "" if it can."""
        return self.backend.explain_no_med()

    def _find_substitutes(self, view: ClusterView) -> Substitutes:
        """Return the nodes that announce routes in this node's place; none while this node can serve."""
        if not self._substitute_nodes:
            return Substitutes()
        nodes = (view.nodes[name] for name in sorted(view.nodes.keys() & self._substitute_nodes))
        return Substitutes.read(nodes, self._read_objects(), self._options)

    def _find_alternatives(self, view: ClusterView) -> Alternatives:
        """Return the nodes that would get this node's traffic, and which of them would reset connections."""
        others = self._other_nodes.read()
        if not self._dataplane.knows_members:  # for a moment after the start
            speakers = self._watches.speaker_nodes() - {self._me}
            others = OtherNodes(working=speakers, serving=speakers, persistent=frozenset())
        return Alternatives.read(others, view.nodes, self._read_objects(), self._options)

    def _update_waits(self) -> bool:
        """Decide which peers' routes wait.  Return whether that has changed."""
        waits, dataplane = self._waits, self._dataplane
        before, deadline = waits.by_peer, waits.next_deadline
        # A node is listed there only while the kube-proxy of another node works.
        is_behind_others = self._me in dataplane.availability.without_kube_proxy
        waits.update(
            self._peers,
            self.backend.sessions(),
            kube_proxy_works=bool(self._kube_proxy_works()),
            others_have_kube_proxy=is_behind_others if dataplane.knows_members else None,
            now=trio.current_time(),
        )
        if waits.next_deadline != deadline:
            self._wait_deadline_changed.set()
        if waits.by_peer != before:
            log.info("bgp_waits_changed", until={name: each.value for name, each in waits.by_peer.items()})
        return waits.by_peer != before

    async def _end_waits(self) -> None:
        """End each wait at its deadline.  Never returns."""
        while True:
            await self._wait_deadline_changed.wait(self._waits.next_deadline)
            if self._update_waits():
                self._request_plan()

    async def _await_pod_network(self) -> None:
        await self._may_test_pods.wait()
        with trio.move_on_after(KUBE_PROXY_WAIT):
            await pod_network.wait_for_reply(self._list_remote_pods)
        self._waits.awaits_pod_network = False
        if self._update_waits():
            self._request_plan()

    def _list_remote_pods(self) -> Iterator[pod_network.Target]:
        """Yield pods on other working nodes to which this node would forward clients."""
        watches, dataplane = self._watches, self._dataplane
        working = dataplane.availability.working_nodes if dataplane.knows_members else watches.nodes.objects
        nodes = [each for name, each in watches.nodes.objects.items() if name != self._me and name in working]
        services = watches.services.objects
        slices = (
            each
            for each in watches.slices.objects.values()
            if (service := services.get(each.service_key)) and not service.has_local_policy
        )
        return pod_network.list_remote_pods(slices, nodes)

    def handle_members(self) -> bool:
        """Read which nodes can serve.  Return True if the routes must be planned again."""
        can_serve, before = self._dataplane.can_serve(), self._substitute_nodes
        if can_serve is None:  # kube-proxy is starting, so keep the last decision
            can_serve = not before
        if can_serve:
            self._substitute_nodes = frozenset()
        else:
            nodes = self._dataplane.availability
            # A node whose kube-proxy is not confirmed yet gives None, and does not count.
            self._substitute_nodes = frozenset(
                name for name in nodes.reachable or () if nodes.check_serving(name).can_serve
            )
        return self._update_waits() or bool(self._waits.by_peer) or self._substitute_nodes != before

    def _on_sessions(self) -> None:
        if self._update_waits():
            self._request_plan()
        self._turn_due.set()
        self._sessions_changed()
        self._report_sent()

    async def _renew_sessions(self) -> None:
        """Renew sessions with changed settings when it is this node's turn.  Never returns."""
        while True:
            await self._turn_due.wait(
                trio.current_time() + RECHECK_INTERVAL if self._turns.is_busy else math.inf
            )
            if self._choose_peers():
                self.backend.apply(self._peers, self.routes.by_peer, self._node)
                self._sessions_changed()

    def _choose_peers(self) -> bool:
        """Decide with which settings the sessions run now.  Return whether they have changed."""
        before, published = self._peers, self._turns.states
        was_busy = self._turns.is_busy
        # Each speaker publishes its pending renewals in its node's Lease.
        states = {each.node: parse_annotation(each.bgp_sessions) for each in self._watches.list_node_facts()}
        self._peers = self._turns.choose_peer_settings(
            self._configured_peers,
            up={view.peer for view in self.backend.sessions() if view.state == ESTABLISHED},
            others={node: states[node] for node in states if self._is_healthy_other_node(node)},
            confirmed=states.get(self._me, {}),  # this node's renewals, as the API has stored them
            now=trio.current_time(),
        )
        if self._turns.states != published:
            self._on_renewals_changed()
        if self._turns.is_busy and not was_busy:
            self._turn_due.set()
        return self._peers != before

    def _is_healthy_other_node(self, node: str) -> bool:
        node_object = self._watches.nodes.objects.get(node)
        is_reachable = self._dataplane.availability.is_reachable(node)
        return node != self._me and node_object is not None and node_object.ready and is_reachable

    def report(self, view: ClusterView) -> None:
        """Write log lines and events for the last plan.  Call it after `replan`, which is more urgent."""
        self._report_faults()
        for change in self._announced.update(self.routes, view.services):
            match change:
                case Assigned(key, addresses):
                    log.info("serviceAnnounced", service=key, ips=addresses, protocol="bgp")
                case Withdrawn(key, addresses, reason, text):
                    log.info(
                        "serviceWithdrawn",
                        service=key,
                        ips=addresses,
                        protocol="bgp",
                        reason=reason,
                        why=text,
                    )
        self._report_sent()

    def _report_sent(self) -> None:
        """Write the Event for each Service whose routes a session carries for the first time."""
        complete = [each for each in self.backend.sessions() if each.peer not in self.routes.incomplete]
        for service in self._announced.take_sent(complete):
            self._record(events.assigned(service, self._me, "bgp"))

    @property
    def needs_own_addresses(self) -> bool:
        """True if BFD may run, and the addresses that decide between single-hop and multihop are outdated."""
        may_run_bfd = self._native is not None and bool(self._watches.bfd_profiles.objects)
        return may_run_bfd and not self.knows_own_addresses

    async def read_own_addresses(self) -> None:
        """Read the node's addresses in a thread, because that can wait for the kernel's RTNL lock."""
        self.knows_own_addresses = True  # a change during the reading causes another one
        try:
            self._bfd.own_addresses = await trio.to_thread.run_sync(host_addresses.addresses)
        except OSError as problem:
            log.warning("addresses_not_read", error=problem)
            self.knows_own_addresses = False

    def handle_bfd(self, snapshot: BfdStatuses) -> None:
        if self._native is not None:
            for change in self._bfd.changes(self._peers, snapshot):
                self._native.handle_bfd(change)

    @property
    def has_configuration(self) -> bool:
        """True after the first valid BGP configuration."""
        return self._config.active is not None

    @property
    def bfd_peers(self) -> tuple[BfdPeer, ...]:
        """The BFD sessions that the data plane must run; () if FRR runs BFD."""
        return self._bfd.wanted(self._peers) if self._native is not None else ()

    @property
    def sessions(self) -> Sequence[SessionView]:
        """The state of all sessions.  `held` says why a session still has its old settings."""
        held = self._turns.why_held
        waits = {
            name: each.value for name, each in self._waits.by_peer.items() if name in self.routes.incomplete
        }
        profiles = ((peer.name, peer.bfd) for peer in self._peers if peer.bfd)
        detection_ms = {name: bfd.transmit_interval * bfd.detect_multiplier for name, bfd in profiles}
        return [
            replace(
                view,
                held=held.get(view.peer, ""),
                waits_until=waits.get(view.peer, ""),
                bfd_time=view.bfd_time or detection_ms.get(view.peer, 0) / 1000,
            )
            for view in self.backend.sessions()
        ]

    @property
    def sessions_to_renew(self) -> str:
        """The text of the annotation that tells the other nodes which sessions this node renews."""
        return format_annotation(self._turns.states)

    @property
    def announced(self) -> Mapping[str, tuple[str, ...]]:
        """The addresses of the Services that this node announces by BGP."""
        return self._announced.announced

    @property
    def faults(self) -> tuple[Fault, ...]:
        return (*self._config.faults, *self._conflict_faults)

    @property
    def problems(self) -> str:
        """The errors of the newest configuration, or ""."""
        return "; ".join(dict.fromkeys(fault.text for fault in self.faults))

    @property
    def metallb_error_text(self) -> str:
        """The first error that MetalLB would report, in its words; "" if there is none."""
        return next((fault.metallb for fault in self._config.faults if fault.metallb), "")

    def peers_by_announced_service(self) -> Mapping[str, tuple[str, ...]] | None:
        """Return the peers to which this node announces each Service; None before the first plan."""
        return self._announced_to if self.has_configuration else None

    def _report_faults(self) -> None:
        """Log each new error, and write an Event about its object."""
        faults = frozenset(self.faults)
        for fault in sorted(faults - self._reported_faults, key=lambda fault: fault.text):
            log.error("bgp_object_not_used", kind=fault.kind, name=fault.name, why=fault.text)
            if (reference := self._reference(fault.kind, fault.name)) is not None:
                self._record(events.config_refused(reference, fault.text))
        self._reported_faults = faults

    def _report_unsupported(self) -> None:
        """Warn about BFDProfiles with echo mode, which only FRR has."""
        assert self._config.active is not None
        profiles = {peer.bfd.name for peer in self._config.active.peers if peer.bfd and peer.bfd.echo_mode}
        for name in sorted(profiles):
            why = f"{name}: spec.echoMode: echo mode is not supported, BFD runs in asynchronous mode"
            log.warning("bfd_echo_not_supported", profile=name)
            if (reference := self._reference(config.PROFILE, name)) is not None:
                self._record(events.not_supported(reference, why))

    def _reference(self, kind: str, name: str) -> Reference | None:
        resource, mirror = self._kinds()[kind]
        for candidate in mirror.objects.values():
            if candidate.name == name:
                return Reference(resource.api_version, kind, candidate.namespace, name, candidate.uid)
        return None

    def _kinds(self) -> dict[str, tuple[Resource, Mirror[Any]]]:
        return {kind.kind: (kind, mirror) for kind, mirror in self._watches.list_bgp_kinds()}

    def _read_objects(self) -> config.BgpObjects:
        watches = self._watches
        return config.BgpObjects(
            tuple(watches.bgp_peers.objects.values()),
            tuple(watches.bgp_advertisements.objects.values()),
            tuple(watches.bfd_profiles.objects.values()),
            tuple(watches.communities.objects.values()),
            watches.passwords.secrets() if self._reads_passwords else None,
        )

    def _read_errors(self) -> tuple[Fault, ...]:
        """Return an error for each BGP object that could not be decoded."""
        return tuple(
            Fault(kind.kind, key.rpartition("/")[2], f"{kind.kind} {key}: {text}")
            for kind, mirror in self._watches.list_bgp_kinds()
            for key, text in sorted(mirror.errors.items())
        )


def _find_conflict_faults(decisions: Mapping[str, RouteDecision]) -> tuple[Fault, ...]:
    """Return each conflict between BGPAdvertisements once, with an affected Service as an example."""
    conflicts = ((why, key) for key, each in decisions.items() for why in each.advertisement_conflicts)
    # The last pair wins, so each conflict keeps its first Service by name.
    examples = dict(sorted(conflicts, reverse=True))
    return tuple(
        Fault(config.ADVERTISEMENT, why.name, f"{why} for Service {key}")
        for why, key in sorted(examples.items())
    )
