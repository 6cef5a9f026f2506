"""Simulates a cluster in virtual time, with the real `Core` of each member and a network with faults.

    cluster = Simulation(seed=7, size=5, watch=True)  # `watch` turns the fast failure detector on
    cluster.run(2.0)
    cluster.crash("n3")
    cluster.run(1.0)
    reporters = {name for _, name, event in cluster.log if isinstance(event, Unreachable)}
    assert reporters == set(cluster.running)

The same seed and the same calls always give the same run.

`Core` is the protocol of one member without I/O.  It returns *effects*, such as packets to send, which this
module performs on the simulated network.  A *push/pull* is an exchange of whole member lists over TCP.
"""

from __future__ import annotations

import heapq
import math
import random
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import Any, Final, TypeAlias

from memberlist.config import Config
from memberlist.core import Core
from memberlist.delegate import Delegate
from memberlist.effects import (
    Effect,
    KeepConnections,
    MonitorHosts,
    Notify,
    SendPacket,
    StartPushPull,
    StartStreamPing,
)
from memberlist.errors import JoinError
from memberlist.events import Event, Node
from memberlist.swim.timing import NEVER
from memberlist.watchers.host_monitor import HostMonitor
from memberlist.wire import codec
from memberlist.wire.keyring import Keyring
from memberlist.wire.messages import Address, PacketMessage, PushPull, StreamMessage
from memberlist.wire.packet import Wire

PORT: Final = 7946
HANDSHAKE: Final = 3
"""Number of one-way delays until the request on a new TCP connection arrives."""

_decode = lru_cache(maxsize=4096)(codec.decode)


@dataclass(slots=True)
class Network:
    """The faults of the simulated network.  Change them at any time."""

    latency: tuple[float, float] = (0.0001, 0.001)
    """Shortest and longest delay of a datagram, in seconds."""
    loss: float = 0.0
    """Probability that a datagram is lost."""
    duplicate: float = 0.0
    """Probability that a datagram arrives twice."""
    cut: set[tuple[str, str]] = field(default_factory=set)
    """Links (sender, receiver) that are interrupted."""
    slow: dict[str, float] = field(default_factory=dict)
    """Additional delay of datagrams to a host, in seconds, by host name."""
    lossy: dict[tuple[str, str], float] = field(default_factory=dict)
    """Probability of loss on single links (sender, receiver).  It replaces `loss`."""
    udp_blocked: set[tuple[str, str]] = field(default_factory=set)
    """Links (sender, receiver) on which a firewall drops UDP, but neither ICMP nor TCP."""


@dataclass(slots=True, eq=False)
class _Datagram:
    """A datagram that was sent and has not arrived yet."""

    to: str
    """IP address of the receiver."""
    messages: Sequence[PacketMessage]
    source: Address


@dataclass(slots=True, eq=False)
class Host:
    """A simulated machine with one member."""

    name: str
    core: Core
    address: Address
    clock: float
    """Difference between the clock of this host and that of the simulation, in seconds."""
    wake_at: float = NEVER
    """The simulation's time for which the host's timer is set."""
    frozen_until: float = 0.0
    """Until then, the member's process is stopped, and its datagrams wait in `inbox`."""
    inbox: list[_Datagram] = field(default_factory=list)
    running: bool = True
    powered: bool = True
    """False if the whole machine has failed.  Otherwise its kernel replies to pings to the host."""
    paused_until: float = 0.0
    """Until then, the whole machine is stopped, so its kernel's echo replies are late, too."""
    monitor: HostMonitor = field(default_factory=HostMonitor)
    """Decides when this host pings the hosts of other members (ICMP echo)."""
    echo_replies: list[tuple[float, str]] = field(default_factory=list)
    """Arrival time and sender of each ICMP echo reply that is still on its way."""
    connections: set[Address] = field(default_factory=set)
    """Addresses of the members to which this member keeps idle TCP connections."""


_Due: TypeAlias = tuple[float, int, _Datagram | Host | Callable[[], None]]
"""One entry of the agenda: the time, a number that orders entries of the same time, and the thing that
happens. It is a datagram that arrives, a host whose timer fires, or a function to call."""


class Simulation:
    """A cluster in virtual time.  `run` lets the time pass."""

    def __init__(
        self,
        *,
        seed: int,
        size: int,
        wire: Wire | None = None,
        lateness: float = 0.0,
        delegate: Callable[[str], Delegate | None] = lambda _: None,
        joined: bool = True,
        **settings: Any,
    ) -> None:
        """Create `size` members with the names n0, n1, ...  `settings` are passed to `Config.lan`.

        With `wire`, packets are encoded and decoded as on a real network.  Each timer fires up to `lateness`
        seconds late.  `delegate` returns the delegate for a member's name.  If `joined` is False, the members
        do not know each other at the start.
        """
        self.seed = seed
        self.now = 0.0
        self.network = Network()
        self.hosts: dict[str, Host] = {}
        self.log: list[tuple[float, str, Event]] = []
        """Time, name of the member that reported the event, and the event."""
        self.packets = 0
        self._rng = random.Random(seed)
        self._wire, self._lateness, self._delegate, self._settings = wire, lateness, delegate, settings
        self._random = self._rng.random
        self._agenda: list[_Due] = []
        self._number = 0
        self._by_address: dict[str, str] = {}
        for number in range(size):
            self.start(f"n{number}")
        if joined:
            # The member list of the whole cluster.  False: it is no request to join.
            members = PushPull(False, tuple(h.core.table.me.push_state() for h in self.hosts.values()))
            for host in self.hosts.values():
                now = self.now + host.clock
                self._perform(host, host.core.merge(members, join=False, now=now))
                # Clear the queue, as if the members had known each other for a long time.
                host.core.broadcasts.prune(0)

    # ------------------------------------------------------------------------------------- actions

    @property
    def running(self) -> tuple[str, ...]:
        return tuple(name for name, host in self.hosts.items() if host.running)

    def start(self, name: str, address: str | None = None, **settings: Any) -> Host:
        """Start a member, or restart it.  It knows no other member.

        By default, the address depends on the name only, so a restarted member keeps it.
        """
        number = int(name[1:])
        address = address or f"10.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}"
        config = Config.lan(name=name, bind=(address, PORT), **{**self._settings, **settings})
        clock = self._rng.uniform(1, 1e6)
        core = Core(
            config,
            address=address,
            port=PORT,
            now=self.now + clock,
            rng=random.Random(self._rng.getrandbits(64)),
            delegate=self._delegate(name),
        )
        host = Host(name, core, (address, PORT), clock)
        if (old := self.hosts.get(name)) is not None:
            old.running = False
            self._by_address.pop(old.address[0])
        self.hosts[name] = host
        self._by_address[address] = name
        # The incarnation grows with time, so that members ignore old messages about a restarted one.
        self._perform(host, core.start(self.now + clock, incarnation=1 + int(self.now)))
        return host

    def crash(self, name: str) -> None:
        """Turn a machine off."""
        self.hosts[name].running = self.hosts[name].powered = False

    def kill(self, name: str) -> None:
        """End the process of a member.  Its machine continues."""
        ended = self.hosts[name]
        ended.running = False
        for host in self.hosts.values():
            if ended.address in host.connections and (name, host.name) not in self.network.cut:
                self._change_connection(host, ended.address, is_open=False)

    def pause(self, name: str, seconds: float) -> None:
        """Stop a whole machine for some seconds, as during a live migration.  It gets its packets later."""
        self.freeze(name, seconds)
        self.hosts[name].paused_until = self.now + seconds

    def freeze(self, name: str, seconds: float) -> None:
        """Stop the process of a member for some seconds.  It receives its packets afterwards."""
        host = self.hosts[name]
        host.frozen_until = max(host.frozen_until, self.now + seconds)
        self._at(host.frozen_until, host)

    def jump(self, name: str, seconds: float) -> None:
        """Set the clock of a host forward, as on a machine that resumes after a suspend."""
        host = self.hosts[name]
        host.clock += seconds
        self._rearm(host)

    def join(self, name: str, through: str) -> None:
        host = self.hosts[name]
        self._push_pull(host, self.hosts[through].core.table.me.ip_and_port, join=True)

    def leave(self, name: str) -> None:
        host = self.hosts[name]
        self._perform(host, host.core.leave(self.now + host.clock)[1])

    def partition(self, *sides: Collection[str]) -> None:
        """Cut all links between these groups until `heal`."""
        for side in sides:
            for other in sides:
                if other is not side:
                    self.network.cut |= {(a, b) for a in side for b in other}

    def heal(self) -> None:
        self.network.cut.clear()
        self.network.lossy.clear()
        self.network.udp_blocked.clear()

    # ---------------------------------------------------------------------------------- observation

    def view(self, name: str) -> dict[str, Node]:
        return {node.name: node for node in self.hosts[name].core.nodes()}

    def run(self, seconds: float) -> None:
        until = self.now + seconds
        agenda = self._agenda
        while agenda and agenda[0][0] <= until:
            self.now, _, due = heapq.heappop(agenda)
            if isinstance(due, _Datagram):
                self._deliver(due)
            elif isinstance(due, Host):
                self._wake(due)
            else:
                due()
        self.now = until

    def run_until(self, condition: Callable[[], bool], *, limit: float, step: float = 0.05) -> bool:
        """Run until the condition holds.  Return False if it does not within `limit` seconds."""
        until = self.now + limit
        while not condition():
            if self.now >= until:
                return False
            self.run(step)
        return True

    def at(self, seconds: float, action: Callable[[], None]) -> None:
        self._at(self.now + seconds, action)

    # -------------------------------------------------------------------------------------- details

    def _at(self, when: float, due: _Datagram | Host | Callable[[], None]) -> None:
        self._number += 1
        heapq.heappush(self._agenda, (when, self._number, due))

    def _rearm(self, host: Host) -> None:
        """Put the host on the agenda for its core's next deadline, unless it wakes up earlier anyway."""
        deadline = host.core.next_deadline()
        at = deadline - host.clock
        if at + host.clock < deadline:  # `at` was rounded down, so the deadline would not have passed yet
            at = math.nextafter(at, math.inf)
        if at < host.wake_at:
            host.wake_at = at
            if self._lateness:
                at += self._random() * self._lateness
            self._at(max(at, self.now), host)

    def _wake(self, host: Host) -> None:
        """Let a host handle the datagrams that have waited, and its deadline if that has come."""
        if not host.running or self.now < host.frozen_until:
            return
        now = self.now + host.clock
        inbox, host.inbox = host.inbox, []
        for waiting in inbox:
            self._perform(host, host.core.handle_packet(waiting.messages, waiting.source, now))
        if host.core.next_deadline() <= now:
            host.wake_at = NEVER
            self._perform(host, host.core.tick(now))
        else:
            if host.wake_at <= self.now:
                host.wake_at = NEVER
            self._rearm(host)

    def _perform(self, host: Host, effects: Sequence[Effect]) -> None:
        for effect in effects:
            match effect:
                case SendPacket():
                    self._send(host, effect)
                case Notify():
                    self.log.append((self.now, host.name, effect.event))
                case StartPushPull():
                    self._push_pull(host, effect.to, join=False)
                case StartStreamPing():
                    self._stream_ping(host, effect)
                case KeepConnections():
                    host.connections &= set(effect.addresses)
                    for address in set(effect.addresses) - host.connections:
                        self._change_connection(host, address, is_open=True)
                case MonitorHosts():
                    is_new = not host.monitor.addresses
                    host.monitor.set_hosts(effect.addresses, self.now + host.clock)
                    if is_new:
                        # Real members do not all start at the same moment.
                        start = self.now + host.monitor.shortest_interval * self._random()
                        self._at(start, partial(self._ping_hosts, host))
        self._rearm(host)

    def _send(self, host: Host, effect: SendPacket) -> None:
        self.packets += 1
        network = self.network
        name = self._by_address.get(effect.to[0])
        if name is None or (link := (host.name, name)) in network.cut or link in network.udp_blocked:
            return
        loss = network.lossy.get(link, network.loss)
        copies = 2 if network.duplicate and self._random() < network.duplicate else 1
        messages: Sequence[PacketMessage] | None = None
        for _ in range(copies):
            if loss and self._random() < loss:
                continue
            if messages is None:
                messages = self._carry(effect)
            when = self.now + self._delay()
            if network.slow:
                when += network.slow.get(name, 0.0)
            self._at(when, _Datagram(effect.to[0], messages, host.address))

    def _carry(self, effect: SendPacket) -> Sequence[PacketMessage]:
        """Return the messages of a packet as its receiver decodes them."""
        if self._wire is None:
            if len(effect.parts) == 1 and not isinstance(effect.parts[0], bytes):
                return (effect.parts[0],)  # the most frequent case
            return [_decode(part) if isinstance(part, bytes) else part for part in effect.parts]
        parts = [part if isinstance(part, bytes) else codec.encode(part) for part in effect.parts]
        return self._wire.open(self._wire.seal(parts, crc=effect.crc, nonce=self._rng.randbytes(12)))

    def _deliver(self, datagram: _Datagram) -> None:
        if (name := self._by_address.get(datagram.to)) is None:
            return  # the host has another address now
        host = self.hosts[name]
        if not host.running:
            if host.powered and (sender := self._by_address.get(datagram.source[0])) is not None:
                self._refuse(self.hosts[sender], host.address[0])
            return
        if self.now < host.frozen_until:
            host.inbox.append(datagram)
            return
        now = self.now + host.clock
        self._perform(host, host.core.handle_packet(datagram.messages, datagram.source, now))

    def _ping_hosts(self, host: Host) -> None:
        """Send the ICMP pings that are due, pass the results to the core, and schedule the next call."""
        if not host.running or not host.monitor.addresses:
            return
        if self.now < host.frozen_until:
            self._at(host.frozen_until, partial(self._ping_hosts, host))
            return
        now, monitor = self.now + host.clock, host.monitor
        self._receive_echo_replies(host, self.now)
        if now >= monitor.due_at:
            due, reports = monitor.tick(now)
            for report in reports:
                self._perform(host, host.core.host_reported(report, now))
            for address in due:
                self._ping_host(host, address)
            # Take the replies that arrive before the next pings now, ahead of their time.
            self._receive_echo_replies(host, monitor.due_at - host.clock)
        self._at(max(monitor.due_at - host.clock, self.now + 1e-6), partial(self._ping_hosts, host))

    def _receive_echo_replies(self, host: Host, until: float) -> None:
        received = [address for at, address in host.echo_replies if at <= until]
        host.echo_replies = [reply for reply in host.echo_replies if reply[0] > until]
        for address in received:
            if (report := host.monitor.reply_received(address)) is not None:
                self._perform(host, host.core.host_reported(report, self.now + host.clock))

    def _refuse(self, host: Host, address: str) -> None:
        """Tell a host that another one has refused its datagram, because the port is closed."""
        report = host.monitor.port_unreachable_received(address)
        if report is not None and host.running and self.now >= host.frozen_until:
            self._perform(host, host.core.host_reported(report, self.now + host.clock))

    def _ping_host(self, host: Host, address: str) -> None:
        network, name = self.network, self._by_address.get(address, "")
        other = self.hosts.get(name)
        if other is None or not other.powered:
            return
        links = ((host.name, name), (name, host.name))
        if network.cut and not network.cut.isdisjoint(links):
            return
        for link in links:
            if (loss := network.lossy.get(link, network.loss)) and self._random() < loss:
                return
        mean_round_trip = sum(network.latency)
        at = max(self.now, other.paused_until) + mean_round_trip
        slow = network.slow.get(name, 0.0) + network.slow.get(host.name, 0.0)
        host.echo_replies.append((at + slow, address))

    # ------------------------------------------------------------------------------------- streams

    def _change_connection(self, host: Host, address: Address, *, is_open: bool) -> None:
        """Open an idle TCP connection, if the peer replies, or let the peer's kernel close it."""

        def is_cut() -> bool:
            name = self._by_address.get(address[0], "")
            return not self.network.cut.isdisjoint({(name, host.name), (host.name, name)})

        def can_connect() -> bool:
            peer = self.hosts.get(self._by_address.get(address[0], ""))
            return peer is not None and peer.running and not is_cut()

        def change() -> None:
            if self.now < host.frozen_until:
                self._at(host.frozen_until, change)
            elif host.running and (not is_open or can_connect()):
                (host.connections.add if is_open else host.connections.discard)(address)
                now = self.now + host.clock
                self._perform(host, host.core.connection_changed(address, now, is_open=is_open))

        self._at(self.now + self.network.latency[1], change)

    def _push_pull(self, host: Host, to: Address, *, join: bool) -> None:
        def on_reply(reply: StreamMessage | None) -> None:
            if isinstance(reply, PushPull):
                try:
                    now = self.now + host.clock
                    self._perform(host, host.core.merge(reply, join=join, now=now))
                except JoinError:
                    pass

        self._exchange(host, to, host.core.local_state(join=join), on_reply)

    def _stream_ping(self, host: Host, effect: StartStreamPing) -> None:
        def on_reply(reply: StreamMessage | None) -> None:
            now = self.now + host.clock
            if reply is not None and now <= effect.deadline_at:
                self._perform(host, host.core.stream_acked(effect.ping.seq_no, now))

        self._exchange(host, effect.to, effect.ping, on_reply)

    def _exchange(
        self,
        host: Host,
        to: Address,
        request: StreamMessage,
        on_reply: Callable[[StreamMessage | None], None],
    ) -> None:
        """Simulate a TCP connection: send the request, and call `on_reply` with the reply.

        `on_reply` is not called if the link is cut, a member has ended, or `host` is frozen at the reply.
        """
        name = self._by_address.get(to[0], "")

        def is_connected() -> bool:
            peer = self.hosts.get(name)
            return (
                peer is not None
                and peer.running
                and host.running
                and not {(host.name, name), (name, host.name)} & self.network.cut
            )

        def serve() -> None:
            if not is_connected():
                return
            peer = self.hosts[name]
            if self.now < peer.frozen_until:
                self._at(peer.frozen_until, serve)
                return
            reply, effects = peer.core.serve(request, self.now + peer.clock)
            self._perform(peer, effects)
            if reply is not None:
                self._at(self.now + self._delay(), lambda: finish(reply))

        def finish(reply: StreamMessage) -> None:
            if is_connected() and self.now >= host.frozen_until:
                on_reply(reply)

        handshake = sum(self._delay() for _ in range(HANDSHAKE))
        self._at(self.now + handshake, serve)

    def _delay(self) -> float:
        """Return a random delay for one datagram, in seconds."""
        least, most = self.network.latency
        return least + (most - least) * self._random()


def secure_wire(key: bytes = bytes(32), label: str = "") -> Wire:
    """Return the settings for encrypted and compressed packets, for `Simulation(wire=...)`."""
    return Wire(keyring=Keyring([key]), label=label, compress=True)
