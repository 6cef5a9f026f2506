"""Runs one member: does the I/O for `Core`, which decides everything, and has the library's public methods.

UDP packets are handled in synchronous calls.  So a slow TCP peer cannot delay the reply to a ping, and a
cancellation cannot interrupt the handling of a packet.

`Core` returns *effects*, which are instructions such as "send this packet".  A *push/pull* is an exchange of
whole member lists over TCP.  The *delegate* has the hooks of the application.  A *form* is the number of a
variant of the key: versions of MetalLB derive different keys from one secret.

The optional fast failure detector (`core.detector`) *watches* some members: it pings them and their hosts,
and keeps a TCP connection to each (`KeepConnections`), which closes at once if the member's process ends.
"""

from __future__ import annotations

import contextlib
import dataclasses
import ipaddress
import logging
import random
import socket
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

import anyio
from anyio.abc import TaskGroup, TaskStatus

from memberlist.arguments import Seed, check_addresses, check_callback, check_octets, check_seconds
from memberlist.config import Config
from memberlist.core import Core
from memberlist.driver import tcp
from memberlist.driver.addresses import parse_join, resolve
from memberlist.driver.clock import clock
from memberlist.driver.connections import Connections
from memberlist.driver.event_stream import Events
from memberlist.driver.host_pings import HostPings
from memberlist.driver.poller import Poller
from memberlist.driver.reconnect import Reconnector
from memberlist.effects import (
    BroadcastFinished,
    Effect,
    KeepConnections,
    MonitorHosts,
    Notify,
    PingAcked,
    SendPacket,
    StartPushPull,
    StartStreamPing,
)
from memberlist.errors import (
    CannotSendError,
    DecodeError,
    JoinError,
    MemberlistError,
    Timeout,
    UsageError,
    reason,
)
from memberlist.events import Died, Event, Joined, Left, Node, Updated
from memberlist.statistics import Statistics
from memberlist.swim.entry import MemberEntry
from memberlist.watchers.host_monitor import HostReport
from memberlist.wire import codec
from memberlist.wire.keyring import nonces
from memberlist.wire.messages import Ack, Address, Error, PushPull, State, StreamMessage, User
from memberlist.wire.packet import MAX_PACKET, MAX_PAYLOAD, Wire

log = logging.getLogger(__name__)

MAX_DRAIN: Final = 512
"""Limit for the packets that are read before timers are handled again."""
MAX_BURST: Final = 64
"""Limit for the packets that are sent at once, in about 2 ms.  A message to 1,000 members would take 30."""
MAX_BACKLOG: Final = 65536
"""Limit for the packets that wait to be sent.  Older ones are dropped."""
WORTH_COMPRESSING: Final = 200
"""Size in bytes from which packets are compressed.  Smaller ones, such as pings, would not get shorter."""
MAX_JOINS: Final = 32
"""Limit for the addresses that one `join` contacts at the same time."""
MAX_PUSH_PULLS: Final = 4
"""Limit for periodic push/pulls at the same time.  Without it, they would pile up if peers do not reply."""


@dataclasses.dataclass
class _PendingPing:
    acked: anyio.Event
    rtt: float = 0.0


class Member:
    """This program's membership in a cluster.  `open_member` creates it."""

    def __init__(
        self,
        config: Config,
        core: Core,
        wire: Wire,
        udp: socket.socket,
        poller: Poller,
        tasks: TaskGroup,
        rng: random.Random,
    ) -> None:
        self._config, self._core, self._wire, self._udp, self._tasks = config, core, wire, udp, tasks
        self._now = clock()
        self._uncompressed_wire = dataclasses.replace(wire, compress=False)
        self._ipv6 = udp.family == socket.AF_INET6
        self._poller = poller
        self._nonces = nonces()
        self._observers: list[Callable[[Event], None]] = []
        self._streams: list[Events] = []
        self._finished: dict[int, anyio.Event] = {}
        """For each broadcast that `leave` or `update` waits for: its event, by the core's token."""
        self._push_pulls = 0
        self._pending_pings: dict[int, _PendingPing] = {}  # by sequence number
        self._received = self._dropped = self._sent = self._unsent = 0
        self._messages: Counter[type] = Counter()
        self._backlog: deque[SendPacket] = deque(maxlen=MAX_BACKLOG)
        """Packets of a message to many members that exceed `MAX_BURST`, and are sent in later turns."""
        self._late_max = 0.0
        self.ended = False
        """True after the `async with` block of `open_member`."""
        self._reconnector = Reconnector(members=core.addresses, join=self._reconnect, rng=rng)
        self._host_pings: HostPings | None = None
        self._connections = Connections(tasks, wire, config.probe_timeout, self._connection_changed)

    # ------------------------------------------------------------------------------------- public

    @property
    def name(self) -> str:
        return self._config.name

    @property
    def address(self) -> Address:
        """The address that other members send to."""
        return self._core.table.me.ip_and_port

    @property
    def health(self) -> int:
        """Lifeguard's health score of this member: 0 is healthy.

        It grows if other members suspect this member, or if this member gets no replies.
        """
        return self._core.health.score

    @property
    def isolated(self) -> bool:
        """True if this member receives no packets from any other member."""
        return self._core.detector is not None and self._core.detector.isolated

    def members(self) -> tuple[Node, ...]:
        """Return all members that are alive or suspect, including the local one, sorted by name."""
        return self._core.members()

    def nodes(self) -> tuple[Node, ...]:
        """Return all members in the table, also those that are dead or have left, sorted by name."""
        return self._core.nodes()

    def node(self, name: str) -> Node | None:
        """Return the member with this name, also if it is dead or has left.  None if there is none."""
        return self._core.node(name)

    async def join(self, addresses: Iterable[Seed]) -> int:
        """Join the cluster of the members at these addresses.  Return how many of them replied.

        An address is `[name/]host[:port]`, an object of `ipaddress`, or a pair like `Member.address`.  The
        default port is that of this member.  This member reconnects to the addresses later if necessary, like
        `keep_joined`.  Raises JoinError if all addresses have failed, or if this member has left.  An address
        fails if the member there has the local member's name.
        """
        self._check_open()
        texts = check_addresses(addresses)
        if self._core.table.leaving:
            raise JoinError("this member has left, and others ignore it; open a new one to return")
        joined, failures, seeds = 0, [], []
        limit = anyio.CapacityLimiter(MAX_JOINS)

        async def join(tasks: TaskGroup, text: str) -> None:
            try:
                host, port = parse_join(text, self.address[1], name_required=self._config.require_node_names)
                seeds.append((host, port))
                resolved = await resolve(host, port)
            except JoinError as problem:
                failures.append(str(problem))
                return
            for to in resolved:
                if to != self.address:
                    tasks.start_soon(exchange, to)

        async def exchange(to: Address) -> None:
            nonlocal joined
            async with limit:
                try:
                    is_other_member = await self._push_pull(to, join=True)
                except (OSError, MemberlistError) as problem:
                    failures.append(f"{to[0]}:{to[1]}: {reason(problem)}")
                else:
                    joined += is_other_member

        async with anyio.create_task_group() as tasks:
            for text in texts:
                tasks.start_soon(join, tasks, text)
        if not self._core.table.leaving:  # it may have left in the meantime
            self._reconnector.add(seeds)
        if failures and not joined:
            raise JoinError("; ".join(failures))
        return joined

    def keep_joined(self, addresses: Iterable[Seed]) -> None:
        """Join the members at these addresses in the background, and reconnect to them after a partition.

        The addresses are like those of `join`.  They replace all earlier ones, also those of `join`.
        Raises JoinError for an invalid address, and changes nothing then.
        """
        self._check_open()
        seeds = check_addresses(addresses)
        self._reconnector.replace(seeds, self.address[1], name_required=self._config.require_node_names)

    async def leave(self, timeout: float | None = None) -> None:
        """Announce that this member leaves the cluster, and wait until the message was gossiped.

        Raises Timeout if this takes longer than `timeout` seconds, by default a second more than gossip
        needs.  Most members have the message even then.  This member replies to pings until the `async with`
        block of `open_member` ends.
        """
        self._check_open()
        timeout = self._core.broadcast_time() if timeout is None else timeout
        check_seconds("timeout", timeout)
        self._reconnector.replace((), 0)  # no addresses to join again, so the port does not matter
        await self._broadcast(*self._core.leave(self._now()), timeout)

    async def update(self, timeout: float | None = None) -> None:
        """Announce the delegate's new metadata, and wait until it was gossiped.

        Raises Timeout like `leave`, and MemberlistError if the metadata is too large.
        """
        self._check_open()
        timeout = self._core.broadcast_time() if timeout is None else timeout
        check_seconds("timeout", timeout)
        await self._broadcast(*self._core.update(self._now()), timeout)

    async def ping(self, name: str, timeout: float | None = None) -> float:
        """Send one UDP ping and return the seconds until its reply.  Changes no membership state.

        `timeout` is in seconds, by default the configured `probe_timeout`.  Raises Timeout, and
        MemberlistError for an unknown name.
        """
        timeout = self._config.probe_timeout if timeout is None else timeout
        check_seconds("timeout", timeout)
        entry = self._entry(name)
        seq_no, effects = self._core.ping(entry, self._now())
        ping = self._pending_pings[seq_no] = _PendingPing(anyio.Event())
        try:
            self._perform(effects)
            with anyio.move_on_after(timeout):
                await ping.acked.wait()
        finally:
            del self._pending_pings[seq_no]
            self._core.forget_ping(seq_no)
        if not ping.acked.is_set():
            ip, port = entry.ip_and_port
            raise Timeout(f"{name} ({ip} port {port}): no answer to a ping in {timeout:g} s")
        return ping.rtt

    def statistics(self) -> Statistics:
        """Return the counters and the state of this member."""
        core = self._core
        others = core.table.others()
        return Statistics(
            members=sum(entry.state in (State.ALIVE, State.SUSPECT) for entry in core.table.members.values()),
            health=core.health.score,
            queued=len(core.broadcasts),
            probes=core.prober.started_count,
            probes_failed=core.prober.failed_count,
            rtts={entry.name: entry.rtt for entry in others if entry.rtt},
            watched=core.detector.suspected() if core.detector is not None else {},
            failure_timeouts=core.detector.failure_timeouts(self._now()) if core.detector is not None else {},
            times_for_pauses=core.detector.times_for_pauses(self._now()) if core.detector is not None else {},
            isolated=self.isolated,
            late_max=self._late_max,
            late_count=core.late_count,
            packets_received=self._received,
            packets_dropped=self._dropped,
            packets_sent=self._sent,
            packets_unsent=self._unsent,
            messages={kind.__name__: count for kind, count in self._messages.items()},
        )

    def send(self, name: str, payload: bytes) -> None:
        """Send a user message in one datagram, which may get lost.

        Raises MemberlistError for an unknown name, and for more than about 65,000 bytes.
        """
        self.send_many([self._entry(name).name], payload)

    def send_many(self, names: Iterable[str], payload: bytes) -> None:
        """Do the same as `send` for several members, and leave out unknown names.

        If there are many, most datagrams are sent after this call, so that other tasks run meanwhile.
        """
        self._check_open()
        check_octets("payload", payload)
        if len(payload) > MAX_PAYLOAD:
            raise CannotSendError(f"{len(payload)} bytes; at most {MAX_PAYLOAD} fit one datagram")
        self._perform(self._core.send_user(names, payload))

    async def send_reliable(self, name: str, payload: bytes) -> None:
        """Send a user message over TCP.

        Raises MemberlistError for an unknown name or a message that is too large, and OSError if the
        connection fails.
        """
        check_octets("payload", payload)
        to = self._entry(name)
        timeout = self._config.tcp_timeout
        await tcp.exchange(to.ip_and_port, User(payload), self._wire, timeout=timeout, expects_reply=False)

    def observe(self, callback: Callable[[Event], None]) -> Callable[[], None]:
        """Call `callback` immediately with every event.  Return a function that stops these calls.

        The callback must not block.  Its exceptions are logged.
        """
        check_callback("callback", callback)
        self._observers.append(callback)

        def stop() -> None:
            with contextlib.suppress(ValueError):
                self._observers.remove(callback)

        return stop

    def events(self, capacity: int = 1024) -> Events:
        """Return an iterator over all events from now on.

        It stores up to `capacity` events for a slow reader.  It drops further ones and reports them as
        `Lagged`.
        """
        if not isinstance(capacity, int) or capacity < 1:
            raise UsageError(f"capacity: {capacity!r} is not a whole number from 1 on")
        events = Events(capacity, self._streams.remove)
        self._streams.append(events)
        return events

    # -------------------------------------------------------------------------------------- tasks

    async def _run(self) -> None:
        """Handle packets and timers until cancelled.  `open_member` starts this task and `_ping_hosts`."""
        while True:
            await self._poller.wait()  # until a packet arrives, or the time of `_poller.set`
            self._handle_packets_and_timers()

    async def _ping_hosts(self, task_status: TaskStatus[None] = anyio.TASK_STATUS_IGNORED) -> None:
        """Send ICMP echo requests to the hosts of the members that the fast failure detector watches."""
        try:
            pings = HostPings((self._config.bind[0], self.address[1]), self._host_reported)
        except OSError as problem:
            log.warning("hosts_not_pinged", extra={"why": str(problem)})
            task_status.started()
            return
        with contextlib.closing(pings):
            self._host_pings = pings
            task_status.started()
            await pings.run()

    def _host_reported(self, report: HostReport) -> None:
        self._perform(self._core.host_reported(report, self._now()))

    def _connection_changed(self, address: Address, is_open: bool) -> None:
        self._perform(self._core.connection_changed(address, self._now(), is_open=is_open))

    def _handle_packets_and_timers(self) -> None:
        now = self._now()
        core = self._core
        self._late_max = max(self._late_max, now - core.next_deadline())
        # Read all packets first, so that no member is suspected while its reply waits in the socket.
        # If some remain, `drained=False` makes the core extend the fast failure detector's deadlines.
        drained = self._drain(now)
        self._send_backlog(MAX_BURST)
        self._perform(core.tick(now, drained=drained) if core.next_deadline() <= now else ())

    def _send_backlog(self, limit: int = MAX_BACKLOG) -> None:
        for _ in range(min(limit, len(self._backlog))):
            self._send(self._backlog.popleft())

    def _drain(self, now: float) -> bool:
        """Handle the received packets.  Return False after `MAX_DRAIN` of them, as more may be waiting."""
        allowed, readable, receive = self._config.cidrs_allowed, self._poller.readable, self._udp.recvfrom
        for _ in range(MAX_DRAIN):
            if not readable():
                return True
            try:
                datagram, sender = receive(MAX_PACKET)
            except BlockingIOError:
                return True
            except OSError as problem:
                log.info("receive_failed", extra={"why": str(problem)})
                return True
            host = sender[0]
            if self._ipv6 and host.startswith("::ffff:") and "." in host:
                host = host.removeprefix("::ffff:")  # an IPv4 sender on a dual-stack socket
            source = (host, sender[1])
            if allowed and not any(ipaddress.ip_address(source[0]) in network for network in allowed):
                continue
            self._handle_datagram(datagram, source, now)
        return False

    def _handle_datagram(self, datagram: bytes, source: Address, now: float) -> None:
        try:
            opened = self._wire.examine(datagram)
            messages = opened.readable()
        except DecodeError as problem:
            self._dropped += 1
            log.debug("packet_dropped", extra={"sender": source, "why": str(problem)})
            return
        self._received += 1
        if opened.form >= 0:  # it was encrypted, so reply with the same variant of the key
            self._wire.peer_forms.record(source, opened.form, now)
        for message in messages:
            self._messages[type(message)] += 1
        self._execute(self._core.handle_packet(messages, source, now))

    def _perform(self, effects: Sequence[Effect]) -> None:
        """Execute the core's effects, and set the timer to its next deadline."""
        self._execute(effects)
        self._poller.set(self._now() if self._backlog else self._core.next_deadline())

    def _execute(self, effects: Sequence[Effect]) -> None:  # noqa: C901 - one case for each effect
        # Of a message to many members, only `MAX_BURST` packets leave now, and the rest go to the backlog.
        # Such a message is recognized by being encoded in advance, as bytes.  Pings and acks never wait.
        burst_left = 0 if self._backlog else MAX_BURST
        for effect in effects:
            match effect:
                case SendPacket() if len(effects) > MAX_BURST and isinstance(effect.parts[0], bytes):
                    burst_left -= 1
                    if burst_left >= 0:
                        self._send(effect)
                    else:
                        self._backlog.append(effect)
                case SendPacket():
                    self._send(effect)
                case Notify():
                    self._notify(effect.event)
                case StartPushPull():
                    if self._push_pulls < MAX_PUSH_PULLS:
                        self._tasks.start_soon(self._periodic_push_pull, effect.to)
                case StartStreamPing():
                    self._tasks.start_soon(self._stream_ping, effect)
                case MonitorHosts():
                    if self._host_pings is not None:
                        self._host_pings.set_hosts(effect.addresses)
                case KeepConnections():
                    self._connections.keep(effect.addresses)
                case BroadcastFinished():
                    if (waiting := self._finished.get(effect.token)) is not None:
                        waiting.set()
                case PingAcked():
                    if (ping := self._pending_pings.get(effect.seq_no)) and not ping.acked.is_set():
                        ping.rtt = effect.rtt
                        ping.acked.set()

    def _send(self, effect: SendPacket) -> None:
        parts = [part if isinstance(part, bytes) else codec.encode(part) for part in effect.parts]
        small = sum(map(len, parts)) < WORTH_COMPRESSING
        wire = self._uncompressed_wire if small else self._wire
        host, port = effect.to
        if (":" in host) != self._ipv6:
            if not self._ipv6:
                return  # the member has an IPv6 address and we have none
            host = "::ffff:" + host
        try:
            # A peer whose form of the key is not known yet gets the packet twice, in two forms.
            for form in wire.choose_forms(effect.to, self._now()):
                packet = wire.seal(parts, crc=effect.crc, nonce=next(self._nonces), form=form)
                self._udp.sendto(packet, (host, port))
        except OSError as problem:
            # There is no route, or the buffer is full.  The protocol tolerates lost packets.
            self._unsent += 1
            log.debug("packet_not_sent", extra={"to": effect.to, "why": str(problem)})
        else:
            self._sent += 1

    def _notify(self, event: Event) -> None:
        match event:
            case Died(node) | Left(node):
                self._wire.peer_forms.forget((node.address, node.port))
                self._reconnector.wake_up()
            case Joined(node) | Updated(node):
                decrypts_all_forms = self._core.delegate.decrypts_all_forms(node)
                self._wire.peer_forms.set_member(
                    (node.address, node.port), decrypts_all_forms=decrypts_all_forms
                )
        for observer in tuple(self._observers):
            try:
                observer(event)
            except Exception:
                log.exception("observer_failed")
        for events in self._streams:
            events.push(event)

    def _serve(self, message: StreamMessage) -> StreamMessage | None:
        """Return the reply to a message on a TCP connection that another member has opened."""
        reply, effects = self._core.serve(message, self._now())
        self._perform(effects)
        return reply

    async def _reconnect(self, to: Address) -> bool:
        self._core.delegate.reconnecting(to[0])
        # Use short attempts.  In one long attempt the kernel repeats its SYN less and less often, and notices
        # late that the host has returned.
        return await self._push_pull(to, join=True, connect_timeout=self._config.probe_timeout)

    async def _push_pull(self, to: Address, *, join: bool, connect_timeout: float | None = None) -> bool:
        """Exchange and merge member lists with the member at this address.

        Return False if the address belongs to this member itself.  Raises OSError and MemberlistError.
        """
        state, timeout = partial(self._core.local_state, join=join), self._config.tcp_timeout
        reply = await tcp.exchange(to, state, self._wire, timeout=timeout, connect_timeout=connect_timeout)
        match reply:
            case PushPull():
                self._perform(self._core.merge(reply, join=join, now=self._now()))
                if join:
                    self._core.check_duplicate_name(reply, to)  # raises JoinError if the peer has our name
                return any(node.name != self.name for node in reply.nodes)
            case Error():
                raise JoinError(f"remote error: {reply.error}")
            case _:
                raise JoinError("the answer is no member list")

    async def _periodic_push_pull(self, to: Address) -> None:
        self._push_pulls += 1
        try:
            await self._push_pull(to, join=False)
        except (OSError, MemberlistError) as problem:
            log.info("push_pull_failed", extra={"to": to, "why": str(problem)})
        finally:
            self._push_pulls -= 1

    async def _stream_ping(self, effect: StartStreamPing) -> None:
        with anyio.CancelScope(deadline=effect.deadline_at):
            try:
                reply = await tcp.exchange(
                    effect.to, effect.ping, self._wire, timeout=self._config.tcp_timeout
                )
            except (OSError, DecodeError) as problem:
                log.debug("stream_ping_failed", extra={"to": effect.to, "why": str(problem)})
                return
            if isinstance(reply, Ack) and reply.seq_no == effect.ping.seq_no:
                self._perform(self._core.stream_acked(reply.seq_no, self._now()))

    async def _broadcast(self, token: int, effects: list[Effect], timeout: float) -> None:
        """Perform the effects that start a broadcast, and wait for `BroadcastFinished` with this token."""
        finished = self._finished[token] = anyio.Event()
        try:
            self._perform(effects)
            with anyio.move_on_after(timeout) as scope:
                await finished.wait()
            if scope.cancelled_caught:
                raise Timeout(f"the broadcast was not finished in {timeout:g} s")
        finally:
            del self._finished[token]

    def _check_open(self) -> None:
        if self.ended:
            raise MemberlistError(f"{self.name}: the block of this member has ended")

    def _entry(self, name: str) -> MemberEntry:
        self._check_open()
        if not isinstance(name, str):
            raise UsageError(f"name: {name!r} is not a text; `Node.name` has the name of a member")
        entry = self._core.table.members.get(name)
        if entry is None:
            raise MemberlistError(f"{name}: no such member")
        return entry
