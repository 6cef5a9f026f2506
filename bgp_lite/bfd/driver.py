"""Does the I/O for all BFD sessions of a process, with UDP sockets.

Before the driver handles a deadline, it reads all packets that have arrived.  It uses the kernel's timestamps
of their arrival.  Otherwise a delay of this process would look like a failure of the peer.

Another program on this host, such as FRR, may already have a session with the same router.  So if BFD's port
is shared, a session first only listens with a `Guard`, a raw socket, and opens its UDP sockets when it sees
no such session.  While a session is not up, a regular *check* looks for the reason.
"""

from __future__ import annotations

import errno
import random
import socket
import struct
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import anyio
import anyio.lowlevel
from anyio.abc import TaskGroup, TaskStatus

from bgp_lite.bfd.packet import BadPacket, ControlPacket, State
from bgp_lite.bfd.session import Changed, Effect, Profile, Send, Session
from bgp_lite.bfd.sockets import MAX_DATAGRAM, MAX_READ, SO_TIMESTAMPNS, Guard, Peer, Sockets, is_shared
from bgp_lite.errors import Explanation, UsageError, check_callback
from bgp_lite.host.addresses import source_address

if TYPE_CHECKING:
    import trio

__all__ = ["Driver", "Peer", "Running"]

CHECK: Final = 5.0
"""Seconds between two searches for the reason why a session is not up."""
LISTEN: Final = 2.0
"""Seconds for which a session listens for another program's session before it sends the first packet."""

_HOP_COUNTS: Final = ((socket.IPPROTO_IP, socket.IP_TTL), (socket.IPPROTO_IPV6, socket.IPV6_HOPLIMIT))
_TIMESPEC: Final = struct.Struct("@qq")
_INT: Final = struct.Struct("@i")
_SINGLE_HOP_TTL: Final = 255


@dataclass(slots=True, eq=False)
class Running:
    """A session that the driver runs."""

    peer: Peer
    session: Session
    changed: Callable[[Changed], None]
    """The driver calls this function when the state of the session changes."""
    sockets: Sockets | None = None
    """None while another program on this host may have a session with the peer."""
    guard: Guard | None = None
    """Watches for the other program's packets; None while `sockets` are open."""
    sent: int = 0
    received: int = 0
    explanation: Explanation = field(default_factory=Explanation)
    """Why the session is not up, with the likely cause and the remedy.  Empty while it is up, and for the
    first seconds."""
    check_at: float = float("inf")
    """Time of the next check; infinity while none is needed."""
    taken: int = 0
    """Number of successive checks in which the other program's packets were seen."""
    heard_at: float = float("-inf")
    """Time at which the last valid packet arrived."""
    low_ttl: int = 0
    """TTL of the last packet that was dropped because it came from too far away; 0 if there was none."""
    rejected: bool = False
    """True if the peer has replied with an ICMP message that its port is closed."""

    @property
    def problem(self) -> str:
        """The whole text of `explanation`."""
        return str(self.explanation)


_Key = tuple[str, int, bool, str | None]
"""Identifies a session by its peer: address, interface index if it is link-local, multihop, and device."""


class Driver:
    """Runs any number of BFD sessions."""

    def __init__(self, *, rng: random.Random, explained: Callable[[Running], None] = lambda _: None) -> None:
        """`explained` is called when `Running.problem` of a session has changed."""
        self._rng = rng
        self._explained = explained
        self._running: dict[_Key, Running] = {}
        self._rearm = anyio.Event()
        """Set to make the timer task compute its deadline again."""
        self._tasks: TaskGroup | None = None
        self._now: Callable[[], float] = anyio.current_time
        self.dropped = 0
        """Number of packets that were invalid, belonged to no session, or came from too far away."""

    async def run(
        self, *, task_status: TaskStatus[None] | trio.TaskStatus[None] = anyio.TASK_STATUS_IGNORED
    ) -> None:
        """Run the sessions until cancelled."""
        # Unlike `anyio.current_time`, this also works in callbacks of asyncio.
        self._now = anyio.lowlevel.current_token().backend_class.current_time
        async with anyio.create_task_group() as tasks:
            self._tasks = tasks
            try:
                for running in self._running.values():
                    self._start_tasks(running)
                task_status.started()
                await self._run_timers()
            finally:
                for running in self._running.values():
                    self._close(running)
                self._tasks = None

    def add(self, peer: Peer, profile: Profile, changed: Callable[[Changed], None]) -> Running:
        """Start a session.  Call `changed` when its state changes.

        Raises OSError if a socket cannot be opened, and UsageError for an invalid argument, or if there is a
        session with this peer already.
        """
        if not isinstance(peer, Peer) or not isinstance(profile, Profile):
            raise UsageError("the arguments are a Peer, a Profile, and a function for changes of the state")
        check_callback("changed", changed)
        key = (str(peer.ip), peer.scope, peer.multihop, peer.device)
        if key in self._running:
            raise UsageError(f"there is a session with {peer.address} already")
        used = {running.session.local_discr for running in self._running.values()}
        discriminator = self._rng.randrange(1, 2**32)
        while discriminator in used:
            discriminator = self._rng.randrange(1, 2**32)
        session = Session(profile, discriminator, rng=self._rng, now=self._now())
        running = Running(peer, session, changed)
        self._open(running, listen=True)
        self._running[key] = running
        self._rearm.set()
        return running

    def remove(self, running: Running) -> None:
        """End a session without informing the peer.  The peer reports a failure after its detection time."""
        self._running = {key: other for key, other in self._running.items() if other is not running}
        self._close(running)

    def send_admin_down(self, running: Running) -> None:
        """Inform the peer that this end stops BFD on purpose.  See `Session.set_admin_down`."""
        self._perform(running, running.session.set_admin_down(self._now()))

    # ------------------------------------------------------------------------------------------ the sockets

    def _open(self, running: Running, *, listen: bool) -> None:
        """Open the sockets of a session.  Raises OSError.

        `listen`: if another program also uses BFD's port, first find out whether it has a session with this
        peer.
        """
        peer, now = running.peer, self._now()
        if listen and self._is_shared(peer.port):
            try:
                running.guard = Guard(peer)
            except PermissionError:
                why = f"another program on this host uses UDP port {peer.port}; without CAP_NET_RAW this one "
                why += f"cannot find out whether the other has a session with {peer.address}"
                raise OSError(errno.EADDRINUSE, why) from None
            running.check_at = now + LISTEN
        else:
            echo = running.session.profile.echo_interval > 0
            running.sockets = Sockets.open(peer, echo=echo, rng=self._rng)
            running.check_at = now + CHECK
        self._start_tasks(running)

    def _is_shared(self, port: int) -> bool:
        own = (running.sockets for running in self._running.values())
        return is_shared(port, [sockets.receiver for sockets in own if sockets is not None])

    def _close(self, running: Running) -> None:
        sockets = running.sockets.all if running.sockets is not None else ()
        guard = (running.guard.sock,) if running.guard is not None else ()
        running.sockets = running.guard = None
        for sock in (*sockets, *guard):
            if self._tasks is not None:
                anyio.notify_closing(sock)
            sock.close()

    def _start_tasks(self, running: Running) -> None:
        if self._tasks is not None and running.sockets is not None:
            self._tasks.start_soon(self._receive, running, running.sockets)
            if running.sockets.echo is not None:
                # Only a session that offers BFD's echo function has this socket.
                self._tasks.start_soon(self._return_echoes, running.sockets.echo)

    async def _receive(self, running: Running, sockets: Sockets) -> None:
        while running.sockets is sockets:
            with suppress(anyio.ClosedResourceError):
                await anyio.wait_readable(sockets.receiver)
                self._drain(running)

    async def _return_echoes(self, sock: socket.socket) -> None:
        """Send the echo packets of a peer back to it, as FRR expects it.

        Most routers address echo packets to themselves.  The kernel sends such packets back itself if IP
        forwarding is on and the firewall allows it.
        """
        while sock.fileno() >= 0:
            with suppress(OSError, anyio.ClosedResourceError):  # an unreachable peer, or an ended session
                await anyio.wait_readable(sock)
                data, ancillary, flags, source = sock.recvmsg(MAX_DATAGRAM, 128)
                ttl, _ = _ancillary(ancillary)
                # Only a peer on the same network, and no packet that was returned already.
                if ttl == _SINGLE_HOP_TTL and not flags & socket.MSG_TRUNC:
                    sock.sendto(data, source)

    # ------------------------------------------------------------------------------------------- the timers

    async def _run_timers(self) -> None:
        while True:
            self._rearm = anyio.Event()
            deadlines = (
                min(running.session.next_deadline(), running.check_at) for running in self._running.values()
            )
            with anyio.CancelScope(deadline=min(deadlines, default=float("inf"))):
                await self._rearm.wait()
                continue  # only if the event comes first; at the deadline, the code below runs
            for running in list(self._running.values()):
                self._drain(running)
            now = self._now()
            for running in list(self._running.values()):
                if running.session.next_deadline() <= now:
                    self._perform(running, running.session.tick(now))
                if running.check_at <= now:
                    self._check(running, now)

    def _check(self, running: Running, now: float) -> None:
        """Find out why a session is not up, and correct what can be corrected."""
        problem: Explanation | str = ""
        if running.guard is not None:
            has_other_session = running.guard.sees_session()
            running.taken = running.taken + 1 if has_other_session else 0
            running.check_at = now + LISTEN
            if running.taken > 1:  # after a restart, the peer may still send packets for the earlier process
                from bgp_lite import diagnosis  # imported late, to save memory

                problem = diagnosis.bfd_of_another_program(running.peer.address)
            if not has_other_session:
                problem = self._reopen(running, listen=False)
        elif running.session.state in (State.UP, State.ADMIN_DOWN):
            running.check_at = float("inf")
        else:
            running.check_at = now + CHECK
            problem = self._explain(running, now) if running.sockets is not None else ""
            if self._are_sockets_stale(running):
                problem = self._reopen(running, listen=True) or problem
        self._set_problem(running, problem)

    def _reopen(self, running: Running, *, listen: bool) -> str:
        """Open the sockets of a session again.  Return the error, or ""."""
        self._close(running)
        try:
            self._open(running, listen=listen)
        except OSError as error:
            running.check_at = self._now() + CHECK
            return error.strerror or str(error)
        return ""

    @staticmethod
    def _are_sockets_stale(running: Running) -> bool:
        """Return True if the sockets of a session must be opened again.

        The interface may have been deleted and created again, or this host may have another address now.
        """
        peer, sockets = running.peer, running.sockets
        if sockets is None:
            return True
        with suppress(OSError):  # there is no such interface or route now
            if peer.interface_index != sockets.interface_index:
                return True
            if peer.local is None and not peer.scope:
                return source_address(str(peer.ip), peer.port, peer.device or "") != sockets.local
        return False

    @staticmethod
    def _explain(running: Running, now: float) -> Explanation:
        from bgp_lite import diagnosis

        peer, session = running.peer, running.session
        heard = running.heard_at > now - CHECK
        return diagnosis.bfd_not_up(
            peer.address,
            peer.port,
            heard=heard,
            is_off=heard and session.remote_state is State.ADMIN_DOWN,
            rejected=running.rejected,
            low_ttl=running.low_ttl,
        )

    def _set_problem(self, running: Running, problem: Explanation | str) -> None:
        if str(problem) != running.problem:
            running.explanation = Explanation.of(problem)
            self._explained(running)

    # ------------------------------------------------------------------------------------------ the packets

    def _drain(self, running: Running) -> None:
        """Read all packets of a session that have arrived."""
        for _ in range(MAX_READ):
            if running.sockets is None:
                return
            try:
                data, ancillary, flags, _ = running.sockets.receiver.recvmsg(MAX_DATAGRAM, 128)
            except BlockingIOError, InterruptedError:
                return
            except OSError:
                continue  # an ICMP error; if no packets arrive, the detection time will expire
            if flags & socket.MSG_TRUNC:
                self.dropped += 1
                continue
            ttl, age = _ancillary(ancillary)
            self._handle_packet(running, data, ttl, self._now() - age)

    def _handle_packet(self, running: Running, data: bytes, ttl: int, now: float) -> None:
        try:
            packet = ControlPacket.decode(data)
        except BadPacket:
            self.dropped += 1
            return
        # 0 means that the peer does not know this session's discriminator yet.
        if packet.your_discriminator not in (0, running.session.local_discr):
            self.dropped += 1
            return
        # Packets from the same network must arrive with TTL 255 (RFC 5881 §5).
        minimum_ttl = running.session.profile.minimum_ttl if running.peer.multihop else _SINGLE_HOP_TTL
        if ttl < minimum_ttl:
            self.dropped += 1
            running.low_ttl = ttl
            return
        running.received += 1
        running.heard_at, running.low_ttl, running.rejected = now, 0, False
        self._perform(running, running.session.handle(packet, now))
        self._rearm.set()

    def _perform(self, running: Running, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Send(packet):
                    self._send(running, packet)
                case Changed():
                    self._on_change(running, effect)

    def _send(self, running: Running, packet: ControlPacket) -> None:
        if running.sockets is None:
            return
        try:
            running.sockets.sender.send(packet.encode())
            running.sent += 1
        except OSError as problem:  # the peer is unreachable, so the detection time will expire
            running.rejected = problem.errno == errno.ECONNREFUSED

    def _on_change(self, running: Running, change: Changed) -> None:
        if change.new is State.UP:
            self._set_problem(running, "")
        elif change.old is State.UP:
            running.check_at = self._now() + CHECK
            if change.new is State.DOWN and self._is_shared(running.peer.port):
                # Another program may have started a session with this peer.  These sockets would take its
                # packets, so close them and only listen.
                self._reopen(running, listen=True)
        running.changed(change)


def _ancillary(messages: list[tuple[int, int, bytes]]) -> tuple[int, float]:
    """Return the TTL or hop limit of a packet, and the seconds that have passed since it arrived."""
    ttl, age = 0, 0.0
    for level, kind, data in messages:
        if level == socket.SOL_SOCKET and kind == SO_TIMESTAMPNS and len(data) >= _TIMESPEC.size:
            seconds, nanoseconds = _TIMESPEC.unpack_from(data)
            # Limit the result, because the system clock may have been set after the packet arrived.
            age = min(max(time.time() - seconds - nanoseconds / 1e9, 0.0), 1.0)
        elif (level, kind) in _HOP_COUNTS:
            (ttl,) = _INT.unpack_from(data)
    return ttl, age
