"""The BGP backend for FRR in the speaker's pod: configures FRR's daemons over their vty sockets.

`apply` only stores the wanted peers and routes.  The task `run` connects to the daemons, reads their running
configuration once, and from then on sends the difference to the wanted one (`changes.py`), in *blocks* of
commands for one section each.  So a restarted daemon gets the whole configuration, and a restarted control
plane changes nothing.  Then come the *extras*, an operator's own lines from the ConfigMap `bgpextras`.

If FRR refuses a command for a peer, that peer is removed, and tried again after a minute or a change of its
settings.  Without vty sockets, the backend writes a frr.conf instead.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import msgspec
import trio

from bgp_lite.diagnosis import bfd_awaited, routes_withheld
from bgp_lite.errors import Explanation
from bgp_lite.prefix import Family, Prefix
from bgp_lite.wire.attributes import Path as RoutePath
from crier.kube.model.bgppeer import BgpPeer
from crier.kube.model.node import Node
from crier.ops import logs
from crier.ops.clock import unix_time
from crier.ops.pacing import Wakeup, backoff_seconds
from speaker.controlplane.bgp.backend import SessionView, find_peers_that_keep_routes, with_error
from speaker.controlplane.bgp.frr import state
from speaker.controlplane.bgp.frr.changes import (
    BFDD,
    BGPD,
    ZEBRA,
    Block,
    build_config,
    diff_config,
    predict_running_config,
    render_file,
    resend_commands,
)
from speaker.controlplane.bgp.frr.extras_driver import ExtrasDriver, to_blocks
from speaker.controlplane.bgp.frr.reload import Reload, ReloadError
from speaker.controlplane.bgp.frr.render import (
    NEXT_HOP_TRACKING,
    PeerSettings,
    peer_id,
    render_peers,
    vrf_of,
    without_password,
)
from speaker.controlplane.bgp.frr.running import RunningConfig, parse_bfdd, parse_bgpd
from speaker.controlplane.bgp.frr.state import BadState, BfdState, NeighborState
from speaker.controlplane.bgp.frr.vty import MAX_REFUSALS, MGMTD, Vty, VtyError

log = logs.get(__name__)

OPTIONAL_DAEMONS: Final = (ZEBRA, BFDD, MGMTD)
"""The daemons that may be missing or start later than bgpd."""
POLL_INTERVAL: Final = 1.0
"""Seconds between reads of the sessions' state."""
RETRY_INTERVAL: Final = 60.0
"""Seconds until refused commands are sent again.  FRR may accept them then, for example because a missing
address exists now."""
START_TIME_TOLERANCE: Final = 2.0
"""Seconds by which the start time of a session may differ between two reads, because FRR rounds it."""
CLOSE_TIMEOUT: Final = 3.0
"""Longest time of `close` in seconds."""

Routes = Mapping[str, Mapping[Prefix, RoutePath]]


def are_same(some: Sequence[object], others: Sequence[object]) -> bool:
    """Return whether these are the same objects.  Comparing 100,000 routes would take too long."""
    return len(some) == len(others) and all(one is other for one, other in zip(some, others, strict=True))


def same_tables(one: Routes, other: Routes) -> bool:
    """Return whether both have the same table for each peer."""
    return one.keys() == other.keys() and all(one[name] is other[name] for name in one)


def find_withheld(wanted: Mapping[Prefix, RoutePath], versions: Collection[int]) -> tuple[int, ...]:
    """Return the IP versions that have wanted routes, but are not among the session's `versions`."""
    return tuple(
        version
        for version, family in ((4, Family.IPV4), (6, Family.IPV6))
        if version not in versions and any(prefix.family is family for prefix in wanted)
    )


def without_counters(view: SessionView) -> SessionView:
    return msgspec.structs.replace(view, counters={})


@dataclass(frozen=True, slots=True)
class FrrPaths:
    """The paths of the vty sockets (`run_dir`) and files that are shared with FRR's container."""

    run_dir: Path = Path("/var/run/frr")
    config_file: Path = Path("/etc/frr_reloader/frr.conf")
    reloader_pid_file: Path = Path("/etc/frr_reloader/reloader.pid")

    def socket(self, daemon: str) -> Path:
        return self.run_dir / f"{daemon}.vty"


@dataclass(frozen=True, slots=True)
class _Refusal:
    """A command that FRR has refused: the name of its BGPPeer, or "", and the error."""

    peer: str
    text: str
    digest: str = ""
    """A hash of the peer's settings at that time."""


_NO_REFUSAL: Final = _Refusal("", "")


class FrrBackend:
    """Implements `BgpBackend` with FRR's daemons."""

    def __init__(
        self,
        paths: FrrPaths,
        *,
        log_level: str = "",
        debounce: float = 3.0,
        changed: Callable[[], None] = lambda: None,
        extra_lines: Callable[[], str] = lambda: "",
    ) -> None:
        """Create a backend without connections.

        `log_level`: the log level for FRR's daemons; "" leaves it unchanged.
        `debounce`: if there are no sockets, seconds to wait for further changes before frr.conf is written.
        `changed`: called when the result of `sessions` has changed.
        `extra_lines`: returns the operator's own lines for frr.conf.
        """
        self._paths, self._log_level, self._debounce = paths, log_level, debounce
        self._changed, self._read_extras = changed, extra_lines
        self._extras = ExtrasDriver(paths.run_dir)
        self._reload = Reload(paths.config_file, paths.reloader_pid_file)
        self._wakeup = Wakeup()
        self._peers: tuple[BgpPeer, ...] = ()
        self._node = Node(name="")
        self._routes: Routes = {}
        self._meds: Mapping[str, int] = {}
        self._peer_settings = PeerSettings({}, {}, {})
        """The part of the wanted configuration that depends on the peers, and not on the routes."""
        self._applied = False
        """True after the first `apply`.  Before it, FRR keeps the configuration of the previous process."""
        self._closing = False

        self._running = RunningConfig()
        """FRR's configuration after the last commands."""
        self._refused: dict[str, _Refusal] = {}
        """The first refusal of each peer that FRR refused, by the peer's name."""
        self._faults: tuple[str, ...] = ()
        """Refused commands that belong to no peer."""
        self._problem = "FRR has not answered yet"
        """Why the state of the sessions is unknown; "" while the daemons respond."""
        self._bgp_states: dict[state.Key, NeighborState] = {}
        self._bfd_states: dict[state.Key, BfdState] = {}
        self._views: dict[str, SessionView] = {}
        """The sessions by the names of the peers."""

    def apply(self, peers: Sequence[BgpPeer], routes: Routes, node: Node) -> None:
        """Set the wanted peers and routes, and wake up `run`.  The route tables must not change later."""
        if self._closing:
            return
        if (text := self._read_extras()) != self._extras.text:
            self._extras.set_text(text)
            self._wakeup.set()
        ordered = tuple(sorted(peers, key=lambda peer: peer.name))
        if not self._applied or (ordered, node) != (self._peers, self._node):
            self._peers, self._node = ordered, node
            self._peer_settings = render_peers(ordered, node)
        elif same_tables(self._routes, routes):
            return
        self._routes = dict(routes)
        self._applied = True
        self._update_views()
        self._wakeup.set()

    def set_meds(self, meds: Mapping[str, int]) -> None:
        """Set the MED for each named peer, to steer its traffic away from dead nodes.  Others get no MED."""
        if meds != self._meds:
            self._meds = meds
            self._wakeup.set()

    def explain_no_med(self) -> str:
        """Return why a MED cannot be changed at once, as a failover needs; "" if it can."""
        if self._reload.has_reloader and not self._paths.socket(BGPD).exists():
            return f"{self._paths.socket(BGPD)} does not exist, and FRR's reloader needs seconds for a change"
        return ""

    def sessions(self) -> Sequence[SessionView]:
        return tuple(self._views.values())

    async def flush(self) -> None:
        """Return at once.  FRR sends the routes, and takes much longer than a caller would wait."""

    def announced_routes(self) -> None:
        return None  # unknown: this backend does not read which routes FRR has sent

    async def run(self) -> None:
        failures, rng = 0, random.Random()
        while True:
            try:
                async with AsyncExitStack() as stack:
                    await self._sync_until_error(await self._connect(stack))
            except VtyError as problem:
                # A connection alone does not end a series of failures: FRR must also have shown its state.
                failures = failures + 1 if self._problem else 1
                self._record_problem(str(problem))
            if not self._paths.socket(BGPD).exists():
                await self._configure_by_file()
            await trio.sleep(min(backoff_seconds(failures, rng), 5.0))

    async def close(self) -> None:
        self._closing = True
        # Keep only the peers with graceful restart, if a next speaker will come.  Reconciling removes Crier's
        # other neighbors, with a NOTIFICATION.
        self._peers = find_peers_that_keep_routes(self._peers, self._node)
        self._peer_settings = render_peers(self._peers, self._node)
        self._routes = {peer.name: self._routes.get(peer.name, {}) for peer in self._peers}
        with trio.move_on_after(CLOSE_TIMEOUT) as scope:
            try:
                async with AsyncExitStack() as stack:
                    daemons = await self._connect(stack)
                    await self._reconcile(daemons)
            except VtyError as problem:
                self._record_problem(str(problem))
                if not self._paths.socket(BGPD).exists():
                    await self._write_file()
        if scope.cancelled_caught:
            log.warning("frr_close_timed_out", seconds=CLOSE_TIMEOUT)
        self._update_views()

    async def _connect(self, stack: AsyncExitStack) -> dict[str, Vty]:
        """Connect to all running daemons, and read their configuration.  Raises VtyError."""
        daemons: dict[str, Vty] = {}
        for name in (BGPD, *OPTIONAL_DAEMONS):
            if name == BGPD or self._paths.socket(name).exists():
                daemons[name] = await Vty.open(self._paths.socket(name))
                stack.push_async_callback(daemons[name].aclose)
        self._refused.clear()
        if self._log_level:
            logging = f"log stdout {self._log_level}"
            await self._send_blocks(daemons, [Block(name, (), (logging,)) for name in daemons])
        await self._allow_default_routes(daemons)
        await self._read_config(daemons)
        return daemons

    async def _allow_default_routes(self, daemons: Mapping[str, Vty]) -> None:
        """Allow sessions with routers behind the default route.  Since FRR 10, mgmtd has this setting."""
        refusals: list[_Refusal] = []
        for name in (MGMTD, ZEBRA):
            if name in daemons:
                refusals = await self._send_block(daemons[name], Block(name, (), NEXT_HOP_TRACKING))
                if not refusals:
                    return
        for refusal in refusals:
            log.warning("frr_refused", daemon=ZEBRA, why=refusal.text)

    async def _read_config(self, daemons: Mapping[str, Vty]) -> None:
        self._running = parse_bgpd(await self._show(daemons[BGPD], "show running-config"))
        if BFDD in daemons:
            profiles = parse_bfdd(await self._show(daemons[BFDD], "show running-config"))
            self._running.profiles = dict.fromkeys(profiles)  # None: only the names are known

    async def _sync_until_error(self, daemons: Mapping[str, Vty]) -> None:
        """Send each change to the daemons, and read the state of the sessions.

        Raises VtyError if a daemon ends or another one starts, because all connections must then be opened
        again.
        """
        # The objects that were sent last.  () forces another attempt.
        sent: tuple[object, ...] = ()
        sent_extras: tuple[object, ...] = ()
        retry_at = float("inf")
        while True:
            if trio.current_time() >= retry_at:
                self._refused.clear()
                sent = sent_extras = ()
                retry_at = float("inf")
            if self._applied and not are_same(sent, (self._peer_settings, self._routes, self._meds)):
                sent = (self._peer_settings, self._routes, self._meds)
                await self._reconcile(daemons)
                retry_at = min(retry_at, self._find_retry_time())
            if self._applied and not are_same(sent_extras, (self._peer_settings, self._extras.text)):
                sent_extras = (self._peer_settings, self._extras.text)
                await self._extras.send(self._peer_settings)
                self._update_views()
                retry_at = min(retry_at, self._find_retry_time())
            await self._read_states(daemons)
            missing = [name for name in OPTIONAL_DAEMONS if name not in daemons]
            if any(self._paths.socket(name).exists() for name in missing):
                raise VtyError(f"{', '.join(missing)} came up")
            await self._wakeup.wait(trio.current_time() + POLL_INTERVAL)

    def _find_retry_time(self) -> float:
        """Return the time at which refused commands must be sent again; infinity if there are none."""
        refused = self._refused or self._faults or self._extras.faults
        return trio.current_time() + RETRY_INTERVAL if refused else float("inf")

    async def _reconcile(self, daemons: Mapping[str, Vty]) -> None:
        """Send the difference between the wanted and the running configuration.  Raises VtyError."""
        peer_settings = self._without_refused()
        wanted = build_config(peer_settings, self._routes, self._meds)
        started = trio.current_time()
        blocks = diff_config(self._running, wanted)
        refusals = await self._send_blocks(daemons, blocks)
        # `clear bgp ... soft out` sends a changed MED at once.  A refusal, as for a session that is down, is
        # harmless: bgpd applies a changed route-map by itself after a second.
        if commands := resend_commands(self._running, wanted):
            await daemons[BGPD].execute_many(["end", *commands])
        self._running = predict_running_config(self._running, wanted)
        self._record_refusals(refusals, peer_settings)
        if refusals:
            await self._remove_refused(daemons, peer_settings, {refusal.peer for refusal in refusals})
            await self._read_config(daemons)
        lines = sum(len(block.lines) for block in blocks)
        log.info("frr_configured", lines=lines, refused=len(refusals), seconds=trio.current_time() - started)

    def _without_refused(self) -> PeerSettings:
        """Return the wanted configuration without the peers that FRR refused.

        A refused peer is included again after a change of its settings.
        """
        routers = {}
        for vrf, router in self._peer_settings.routers.items():
            kept = tuple(
                neighbor
                for neighbor in router.neighbors
                if self._refused.get(neighbor.peer, _NO_REFUSAL).digest != neighbor.digest
            )
            routers[vrf] = replace(router, neighbors=kept)
        return replace(self._peer_settings, routers=routers)

    async def _send_blocks(self, daemons: Mapping[str, Vty], blocks: Sequence[Block]) -> list[_Refusal]:
        """Send blocks of commands, and return the commands that FRR refused.

        After a refusal, the later blocks of the same peer are not sent.  Raises VtyError.
        """
        refusals: list[_Refusal] = []
        for block in blocks:
            if block.peer and any(refusal.peer == block.peer for refusal in refusals):
                continue
            vty = daemons.get(block.daemon)
            if vty is None:
                if block.daemon == BFDD:
                    refusals.append(_Refusal("", f"{block.daemon} does not run, and BFD is wanted"))
                continue
            block_refusals = await self._send_block(vty, block)
            for refusal in block_refusals:
                log.warning("frr_refused", daemon=vty.name, peer=refusal.peer, why=refusal.text)
            refusals += block_refusals
        return refusals

    async def _send_block(self, vty: Vty, block: Block) -> list[_Refusal]:
        """Send a block of commands in one write, and return the commands that FRR refused.

        With one write, FRR gets no incomplete entry if this process ends meanwhile.  If FRR refuses to open
        the block's section, it does not know the other commands either, so they have no effect.
        """
        commands = ["end", "configure terminal", *block.section_commands, *block.lines]
        try:
            responses = await vty.execute_many(commands)
        except ValueError as problem:  # a command is invalid, and nothing was sent
            return [_Refusal(block.peer, str(problem))]
        refusals = [
            _Refusal(block.peer, f"FRR refuses {without_password(line)!r}: {without_password(response.why)}")
            for line, response in zip(commands, responses, strict=True)
            if not response.ok and not line.startswith("no ")  # a refused removal has no effect
        ]
        return refusals[:MAX_REFUSALS]

    def _record_refusals(self, refusals: Sequence[_Refusal], peer_settings: PeerSettings) -> None:
        digests = {neighbor.peer: neighbor.digest for _, neighbor in peer_settings.neighbors}
        # Forget the old refusals of the peers that were just sent, because their settings have changed.
        self._refused = {peer: refusal for peer, refusal in self._refused.items() if peer not in digests}
        for refusal in reversed(refusals):  # keep the first refusal of each peer
            if refusal.peer:
                self._refused[refusal.peer] = replace(refusal, digest=digests.get(refusal.peer, ""))
        self._faults = tuple(dict.fromkeys(refusal.text for refusal in refusals if not refusal.peer))

    async def _remove_refused(
        self, daemons: Mapping[str, Vty], peer_settings: PeerSettings, peers: set[str]
    ) -> None:
        """Remove the peers for which FRR refused a command, or a session could start without its password."""
        for router, neighbor in peer_settings.neighbors:
            if neighbor.peer in peers:
                removal = Block(BGPD, (router.command,), (f"no neighbor {neighbor.id}",))
                await self._send_blocks(daemons, [removal])

    async def _show(self, vty: Vty, command: str) -> str:
        """Run a `show` command in a daemon, and return its output.  Raises VtyError if the command fails."""
        _, response = await vty.execute_many(["end", command])
        if not response.ok:
            raise VtyError(f"{vty.name}: {command}: {response.why}")
        return response.text

    async def _read_states(self, daemons: Mapping[str, Vty]) -> None:
        """Read the state of the BGP and BFD sessions.  Raises VtyError."""
        try:
            self._bgp_states = state.decode_neighbors(await self._show(daemons[BGPD], state.SHOW_NEIGHBORS))
            bfd_states: dict[state.Key, BfdState] = {}
            for vrf in self._peer_settings.routers:
                if BFDD in daemons and any(peer.bfd and vrf_of(peer) == vrf for peer in self._peers):
                    name = vrf or "default"
                    shown_peers = await self._show(daemons[BFDD], state.SHOW_BFD.format(name))
                    counters = await self._show(daemons[BFDD], state.SHOW_BFD_COUNTERS.format(name))
                    by_address = state.decode_bfd(shown_peers, counters)
                    bfd_states |= {(vrf, address): bfd for address, bfd in by_address.items()}
            self._bfd_states = bfd_states  # at the end, because `sessions` may read it meanwhile
        except BadState as problem:
            raise VtyError(f"what FRR shows is not understood: {problem}") from None
        self._problem = ""
        self._update_views()

    def _record_problem(self, why: str) -> None:
        """Record why the state of the sessions is unknown from now on."""
        if why != self._problem:
            log.warning("frr_unreachable", why=why)
        self._problem = why
        self._bgp_states, self._bfd_states = {}, {}
        self._update_views()

    def _update_views(self) -> None:
        before = self.sessions()
        self._views = {peer.name: self._view(peer) for peer in self._peers}
        if list(map(without_counters, self.sessions())) != list(map(without_counters, before)):
            self._changed()

    def _view(self, peer: BgpPeer) -> SessionView:
        """Return the state of a peer's session, with the most relevant error.

        That is the first of: a refusal, an unreachable FRR, routes of an IP version that the session does not
        carry (*withheld*), the session's own error, and a refused command that belongs to no peer.
        """
        key = (vrf_of(peer), peer_id(peer))
        refused = self._peer_settings.refused.get(peer.name) or self._refused.get(peer.name, _NO_REFUSAL).text
        bgp = None if refused else self._bgp_states.get(key)
        wanted = self._routes.get(peer.name, {})
        view = SessionView(
            peer=peer.name,
            address=peer_id(peer),
            port=peer.port,
            vrf=peer.vrf,
            state="Idle" if bgp is None else bgp.state,
            since=_find_since(bgp, self._views.get(peer.name)),
            wanted=len(wanted),
            bfd="" if peer.bfd is None else "Down",
        )
        error: Explanation | str = refused or self._problem
        if bgp is not None:
            bfd = None if peer.bfd is None else self._bfd_states.get(key)
            view = _add_states(view, bgp, bfd, find_withheld(wanted, bgp.versions))
            error = _explain_withheld(view) or _explain_session(view, bgp, bfd)
        return with_error(view, error or next(iter((*self._faults, *self._extras.faults)), ""))

    async def _configure_by_file(self) -> None:
        """Configure FRR with a frr.conf file until bgpd's socket exists.

        Without the socket, the state of the sessions is unknown.
        """
        sent: tuple[object, ...] = ()
        retry_at = float("inf")
        self._running = RunningConfig()
        while not self._paths.socket(BGPD).exists():
            if self._applied and not are_same(sent, self._list_file_inputs()):
                if sent:
                    await trio.sleep(self._debounce)  # wait for further changes
                sent = self._list_file_inputs()
                failure = await self._write_file()
                retry_at = trio.current_time() + RETRY_INTERVAL if failure else float("inf")
                self._problem = failure or (
                    f"{self._paths.socket(BGPD)} does not exist: FRR is configured by "
                    f"{self._paths.config_file}, its sessions cannot be seen"
                )
            if trio.current_time() >= retry_at:
                sent = ()
            if self._reload.has_reloader and (failure := self._reload.read_error()):
                self._problem = failure
            self._update_views()
            await self._wakeup.wait(trio.current_time() + POLL_INTERVAL)

    def _list_file_inputs(self) -> tuple[object, ...]:
        return self._peer_settings, self._routes, self._meds, self._extras.text

    async def _write_file(self) -> str:
        """Write the configuration file and let FRR read it.  Return the error, or ""."""
        peer_settings = self._peer_settings  # `apply` may replace it during the write
        wanted = build_config(peer_settings, self._routes, self._meds)
        head = Block(ZEBRA, (), NEXT_HOP_TRACKING)
        undo, lines = self._extras.changes(peer_settings)  # `undo` removes extras that were deleted
        extra_text = self._extras.render(peer_settings)
        try:
            # `put` writes only one text: the whole configuration if MetalLB's reloader (a sidecar that
            # applies frr.conf) runs, and otherwise the changes, for `vtysh -f`.
            await self._reload.put(
                render_file([head, *diff_config(RunningConfig(), wanted)]) + extra_text,
                render_file([head, *diff_config(self._running, wanted), *to_blocks(undo)]) + extra_text,
            )
        except ReloadError as problem:
            log.warning("frr_not_configured", why=problem)
            return str(problem)
        self._running = predict_running_config(self._running, wanted)
        self._extras.record_sent(lines)
        return ""


def _find_since(bgp: NeighborState | None, before: SessionView | None) -> float:
    """Return the Unix time at which a session has got its state.  `before`: its last view."""
    state_name = "Idle" if bgp is None else bgp.state
    previous_since = before.since if before is not None and before.state == state_name else None
    if bgp is None or bgp.established_at is None:
        return unix_time() if previous_since is None else previous_since
    if previous_since is not None and abs(bgp.established_at - previous_since) <= START_TIME_TOLERANCE:
        return previous_since
    return bgp.established_at


def _add_states(
    view: SessionView, bgp: NeighborState, bfd: BfdState | None, withheld: tuple[int, ...]
) -> SessionView:
    """Return the view with all that bgpd and bfdd have reported."""
    view = msgspec.structs.replace(view, withheld=withheld, sent=bgp.sent, counters=dict(bgp.counters))
    if bfd is None:
        return view
    counters = {**bgp.counters, **bfd.counters}
    return msgspec.structs.replace(view, bfd=bfd.state, bfd_time=bfd.peer_detection_time, counters=counters)


def _explain_withheld(view: SessionView) -> Explanation | str:
    if not view.withheld:
        return ""
    return routes_withheld(Family.IPV6 if view.withheld == (6,) else Family.IPV4, negotiated=False)


def _explain_session(view: SessionView, bgp: NeighborState, bfd: BfdState | None) -> Explanation | str:
    """Return why a session that FRR has accepted is down, or ""."""
    if bgp.error:
        return bgp.error
    if bfd is not None and bfd.state != "Up" and bgp.state != "Established":
        return bfd_awaited(view.address)
    return ""
