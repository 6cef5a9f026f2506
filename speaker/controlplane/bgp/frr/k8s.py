"""The BGP backend for FRR-K8s.

The speaker writes an FRRConfiguration object for its node, and FRR-K8s configures FRR with it.  `apply` only
computes the wanted spec.  The task `run` writes it, writes it again if someone changes the object, and
follows the objects in which FRR-K8s reports the sessions' state.

A `Mirror` is a local copy of objects that a watch keeps up to date.

FRR-K8s reloads all of FRR for each change, so writes are 3 s apart.  A stopping speaker leaves the peers with
graceful restart in the object, and no timer ends their sessions.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import trio

from bgp_lite.prefix import Prefix
from bgp_lite.wire.attributes import Path
from crier.kube.client import Api
from crier.kube.errors import AlreadyExists, ApiError, Conflict, NotFound
from crier.kube.model.bgppeer import NO_MED_IN_FRR_K8S, BgpPeer
from crier.kube.model.errors import DecodeError
from crier.kube.model.names import shorten_to_label_value
from crier.kube.model.node import Node
from crier.kube.watch import Mirror, watch
from crier.ops import logs
from crier.ops.clock import unix_time
from crier.ops.pacing import Wakeup, backoff_seconds
from speaker.controlplane.bgp.backend import SessionView, find_peers_that_keep_routes, with_error
from speaker.controlplane.bgp.frr import k8sdocument as document
from speaker.controlplane.bgp.frr.backend import same_tables
from speaker.controlplane.bgp.frr.k8sdocument import (
    FRR_CONFIGURATIONS,
    Routes,
    SessionState,
    StoredConfiguration,
)
from speaker.controlplane.bgp.frr.render import peer_id, render_peers, vrf_of
from speaker.controlplane.bgp.frr.state import STATES

log = logs.get(__name__)

WRITE_INTERVAL: Final = 3.0
"""Shortest time in seconds between two writes, as in MetalLB, because FRR-K8s reloads the whole configuration
after each write.  The first change after a pause is written at once."""
WATCH_DELAY: Final = 0.5
"""Longest time in seconds until the watch reports a write.  After this time, the object is read again."""
POLL_INTERVAL: Final = 10.0
"""Seconds between reads of the FRRNodeState."""
CLOSE_TIMEOUT: Final = 3.0


class FrrK8sBackend:
    """Implements `BgpBackend` by writing an FRRConfiguration, and reads the sessions' state from FRR-K8s.

    FRR-K8s does not report the number of announced prefixes.  So `sent` equals `wanted` while a session is
    up.
    """

    def __init__(
        self,
        api: Api,
        node: str,
        namespace: str,
        *,
        own_namespace: str | None = None,
        secret_passthrough: bool = False,
        pause: float = WRITE_INTERVAL,
        changed: Callable[[], None] = lambda: None,
        wall: Callable[[], float] = unix_time,
    ) -> None:
        """Create a backend that writes to the `namespace` of FRR-K8s.

        `own_namespace`: the speaker's namespace, which has the Secrets of the peers; None: `namespace`.
        `secret_passthrough`: the Secrets are in FRR-K8s's namespace instead.  `pause`: seconds between
        writes.
        """
        self._api, self._me, self._namespace = api, node, namespace
        self._pause = pause
        self._finds_secrets = secret_passthrough or own_namespace in (None, namespace)
        """True if FRR-K8s can read the peers' Secrets.  Otherwise the spec contains the passwords."""
        self._unsupported_fields: frozenset[str] = frozenset()
        """Fields that this version of FRR-K8s does not have, as far as that is known."""
        self._changed, self._wall = changed, wall
        self._wakeup = Wakeup()
        self._configurations: Mirror[StoredConfiguration] = Mirror(StoredConfiguration.decode)
        self._states: Mirror[SessionState] = Mirror(SessionState.decode)
        self._peers: tuple[BgpPeer, ...] = ()
        self._lasting_peers: tuple[BgpPeer, ...] = ()
        """The peers whose sessions outlive this speaker: with graceful restart, if a next one is expected."""
        self._routes: Routes = {}
        self._conflicts: Mapping[str, str] = {}
        """Why FRR does not support a peer together with the other peers, by the peer's name."""
        self._refused: dict[str, str] = {}
        """Why a peer gets no session, by the peer's name."""
        self._wanted: dict[str, Any] | None = None
        """The wanted spec; None before the first `apply`."""
        self._written: dict[str, Any] | None = None
        """The spec that was written last."""
        self._stored: Mapping[str, Any] = {}
        """What the API server has made of `_written`: with defaults, and without unknown fields."""
        self._written_at = float("-inf")
        self._hostname = shorten_to_label_value(self._me)
        """The label by which FRR-K8s selects this node.  It can differ from the node's name."""
        self._closing = False
        self._writing = trio.Lock()
        self._problem = ""
        """Why the FRRConfiguration could not be written; "" if it was."""
        self._node_problem = ""
        """The error that FRR-K8s reports for this node."""
        self._views: dict[str, SessionView] = {}
        """The sessions by the names of the peers."""

    def apply(
        self, peers: Sequence[BgpPeer], routes: Mapping[str, Mapping[Prefix, Path]], node: Node
    ) -> None:
        if self._closing:
            return
        ordered = tuple(sorted(peers, key=lambda peer: peer.name))
        self._lasting_peers = find_peers_that_keep_routes(ordered, node)
        hostname = node.labels.get(document.HOSTNAME, self._hostname)
        is_same = (ordered, hostname) == (self._peers, self._hostname)
        if self._wanted is not None and is_same and same_tables(self._routes, routes):
            return
        self._hostname = hostname
        if ordered != self._peers:
            self._unsupported_fields = frozenset()  # FRR-K8s may be newer than at the last try
        self._peers, self._routes = ordered, dict(routes)
        # `render_peers` finds the peers that FRR cannot combine, such as two AS numbers in one VRF.
        self._conflicts = render_peers(self._peers, node).refused
        self._update_wanted()
        self._wakeup.set()

    def _update_wanted(self) -> None:
        """Make the wanted spec, without the peers that FRR-K8s does not support."""
        self._refused = dict(self._conflicts)
        for peer in self._peers:
            if why := document.explain_unsupported_setting(peer, self._unsupported_fields):
                self._refused.setdefault(peer.name, why)
        supported = [peer for peer in self._peers if peer.name not in self._refused]
        self._wanted = document.build_spec(
            supported, self._routes, self._hostname, secrets=self._finds_secrets
        )
        self._update_views()

    def sessions(self) -> Sequence[SessionView]:
        return tuple(self._views.values())

    def set_meds(self, meds: Mapping[str, int]) -> None:
        """Do nothing, because this backend cannot send a MED."""

    def explain_no_med(self) -> str:
        return NO_MED_IN_FRR_K8S

    async def flush(self) -> None:
        """Return at once.  FRR sends the routes, and takes much longer than a caller would wait."""

    def announced_routes(self) -> None:
        return None  # unknown: FRR-K8s does not report the routes that it has sent

    async def run(self) -> None:
        name_selector = f"metadata.name={document.object_name(self._me)}"
        label = f"{document.NODE_LABEL}={shorten_to_label_value(self._me)}"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_session_states, label)
            nursery.start_soon(self._poll_node_state)
            await nursery.start(
                lambda *, task_status: watch(
                    self._api,
                    FRR_CONFIGURATIONS,
                    self._configurations,
                    self._wakeup.set,
                    namespace=self._namespace,
                    field_selector=name_selector,
                    task_status=task_status,
                )
            )
            self._update_views()
            await self._write_changes()

    async def close(self) -> None:
        """Remove the peers without graceful restart from the FRRConfiguration, and delete it if none is left.

        FRR-K8s then ends these sessions.  The others stay up until the next speaker takes them over.
        """
        self._closing, is_configured = True, self._wanted is not None
        self._peers, self._wanted = self._lasting_peers, None
        # The lock keeps a concurrent write from creating the object again.
        with trio.move_on_after(CLOSE_TIMEOUT):
            async with self._writing:
                try:
                    if self._peers:
                        self._update_wanted()
                        self._written_at = float("-inf")  # there is no time for the pause between writes
                        await self._write()
                    elif is_configured:  # otherwise it is that of the previous speaker
                        name = document.object_name(self._me)
                        await self._api.delete(FRR_CONFIGURATIONS, name, namespace=self._namespace)
                except NotFound:
                    log.debug("frr_configuration_gone_already")
                except (ApiError, DecodeError) as problem:
                    log.warning("frr_configuration_not_deleted", error=problem)
        self._update_views()

    async def _write_changes(self) -> None:
        failures, rng = 0, random.Random()
        until = float("inf")
        while True:
            await self._wakeup.wait(until)
            try:
                async with self._writing:
                    until = await self._write()
                failures, write_problem = 0, ""
            except Conflict, AlreadyExists:
                # The object has changed.  The watch will report it.
                until, write_problem = trio.current_time() + 0.2, self._problem
            except (ApiError, DecodeError) as problem:
                failures += 1
                log.warning("frr_configuration_not_written", error=problem, failures=failures)
                write_problem = f"FRRConfiguration {document.object_name(self._me)}: {problem}"
                until = trio.current_time() + backoff_seconds(failures, rng)
            if write_problem != self._problem:
                self._problem = write_problem
                self._update_views()

    async def _write(self) -> float:
        """Write the FRRConfiguration if its spec is not the wanted one.

        Returns the time of the next check, as in `trio.current_time()`; infinity if none is needed.  Raises
        ApiError or DecodeError.
        """
        wanted, now = self._wanted, trio.current_time()
        if wanted is None:
            return float("inf")
        kind, name = FRR_CONFIGURATIONS, document.object_name(self._me)
        watched = self._configurations.objects.get(f"{self._namespace}/{name}")
        # If this spec was written already, check that the watch shows it, and otherwise read the object after
        # `WATCH_DELAY`.  A new spec waits for the pause between two writes.
        if self._written == wanted:
            if watched is not None and watched.spec == self._stored:
                return float("inf")
            if now < self._written_at + WATCH_DELAY:
                return self._written_at + WATCH_DELAY
        elif now < self._written_at + self._pause:
            return self._written_at + self._pause
        try:
            # Read the newest object, because the watch may not have reported the last write.
            newest = StoredConfiguration.decode(await self._api.get(kind, name, namespace=self._namespace))
        except NotFound:
            body = document.build_object(self._namespace, self._me, wanted)
            raw = await self._api.create(kind, body, namespace=self._namespace)
        else:
            if newest.spec == wanted or (wanted == self._written and newest.spec == self._stored):
                self._written, self._stored = wanted, newest.spec
                return float("inf")
            body = document.build_object(self._namespace, self._me, wanted, newest.metadata.resource_version)
            raw = await self._api.replace(kind, name, body, namespace=self._namespace)
        self._written, self._stored, self._written_at = wanted, StoredConfiguration.decode(raw).spec, now
        log.info("frr_configuration_written", peers=len(self._peers), namespace=self._namespace)
        # The API server silently drops the fields that an older FRR-K8s lacks.  If it has dropped further
        # ones, write the spec again without the peers that need them, unless a newer spec has arrived.
        dropped = document.dropped_fields(wanted, self._stored)
        if dropped - self._unsupported_fields and self._wanted is wanted:
            self._unsupported_fields |= dropped
            self._update_wanted()
            self._written_at = float("-inf")  # correct it before FRR-K8s has loaded it
            return now
        return now + WATCH_DELAY

    async def _watch_session_states(self, label: str) -> None:
        await watch(
            self._api,
            document.BGP_SESSION_STATES,
            self._states,
            self._update_views,
            namespace=self._namespace,
            label_selector=label,
        )

    async def _poll_node_state(self) -> None:
        """Read the errors that FRR-K8s reports in its FRRNodeState."""
        while True:
            node_problem = ""
            try:
                node_problem = document.decode_node_problem(
                    await self._api.get(document.FRR_NODE_STATES, self._me)
                )
            except (ApiError, DecodeError) as problem:
                log.debug("frr_node_state_not_read", error=problem)
            if node_problem != self._node_problem:
                self._node_problem = node_problem
                self._update_views()
            await trio.sleep(POLL_INTERVAL)

    def _update_views(self) -> None:
        reported = {(state.vrf, state.peer): state for state in self._states.objects.values()}
        views = {
            peer.name: self._view(peer, reported.get((vrf_of(peer), document.peer_name_in_status(peer))))
            for peer in self._peers
        }
        if views != self._views:
            self._views = views
            self._changed()

    def _view(self, peer: BgpPeer, reported: SessionState | None) -> SessionView:
        refused = self._refused.get(peer.name, "")
        state = reported.state if reported and reported.state in STATES and not refused else "Idle"
        bfd_state = reported.bfd if reported and reported.bfd else "Down"
        before = self._views.get(peer.name)
        wanted = len(self._routes.get(peer.name, {}))
        view = SessionView(
            peer=peer.name,
            address=peer_id(peer),
            port=peer.port,
            vrf=peer.vrf,
            state=state,
            since=before.since if before is not None and before.state == state else self._wall(),
            wanted=wanted,
            sent=wanted if state == "Established" else 0,
            bfd="" if peer.bfd is None else bfd_state,
        )
        return with_error(view, refused or self._find_problem(peer, reported))

    def _find_problem(self, peer: BgpPeer, reported: SessionState | None) -> str:
        """Return the first obstacle on the way from the FRRConfiguration to the session, or ""."""
        if not self._configurations.synced:
            return "FRRConfigurations cannot be read (yet)"
        if problem := self._problem or self._node_problem:
            return problem
        if reported is None:
            return "FRR-K8s has not reported this session yet"
        return document.explain_ignored_setting(self._routes.get(peer.name, {}), self._unsupported_fields)
