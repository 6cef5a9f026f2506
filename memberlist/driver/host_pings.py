"""Sends ICMP echo requests to the hosts of the members that the fast failure detector watches.

`HostMonitor` decides when to ping, and which host is silent.  This module does the I/O with raw sockets, in a
thread of its own, and wakes up the event loop only when the state of a host changes.  The thread takes a
third of the CPU time that a task of the event loop would take.  While all hosts reply, it runs a shorter loop
that bypasses the monitor.

The detector *watches* a few members: it pings their processes often, over UDP.  A host's kernel replies to
ICMP even while the process is busy, so a silent host is a faster and surer sign of a failure.
"""

from __future__ import annotations

import itertools
import os
import select
import socket
import struct
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from memberlist.driver.clock import clock
from memberlist.driver.sockets import prioritize, receive
from memberlist.failover_time import HostTiming
from memberlist.watchers.host_monitor import IDLE_INTERVAL, HostMonitor, HostReport
from memberlist.wire.messages import Address

_SOL_RAW, _ICMP_FILTER = 255, 1  # raw(7)
_ICMP6_FILTER: Final = 1
_MAX_PACKET: Final = 128
_MAX_PACKETS: Final = 64
"""Limit for the packets that are read between two pings, so that a flood cannot stop the pings."""
_POLL_STEP: Final = 0.001
"""`poll` waits for whole milliseconds.  A socket's own timeout is worse: it counts ticks of up to 10 ms."""


@dataclass(frozen=True, slots=True)
class _Protocol:
    """Differences between ICMP for IPv4 (RFC 792) and IPv6 (RFC 4443)."""

    family: socket.AddressFamily
    number: int
    request: int
    reply: int
    port_closed: bytes
    """Type and code of the error."""


_ICMP: Final = _Protocol(socket.AF_INET, socket.IPPROTO_ICMP, 8, 0, b"\x03\x03")
_ICMPV6: Final = _Protocol(socket.AF_INET6, socket.IPPROTO_ICMPV6, 128, 129, b"\x01\x04")


class Received(Enum):
    """The kinds of packets that a `PingSocket` reads."""

    ECHO_REPLY = auto()
    PORT_CLOSED = auto()
    """The host has refused a packet of this member, because no process has the port."""
    NOTHING = auto()
    """There is no packet, or an unrelated one."""


class PingSocket:
    """The raw socket for one host.  The kernel gives it only packets from this host."""

    def __init__(self, address: str, local: Address) -> None:
        """Open the socket.  `local` is the address and port of the local member.

        Raises OSError without the capability CAP_NET_RAW.
        """
        self.address, self._connected = address, False
        self._protocol = protocol = _ICMPV6 if ":" in address else _ICMP
        self._port = struct.pack("!H", local[1])
        """The local member's UDP port, to recognize its packets in ICMP errors."""
        self._identity = os.urandom(4)
        """Identifier and sequence number.  The replies end with them."""
        first, second = struct.unpack("!HH", self._identity)
        # The Internet checksum of the three 16-bit words that are not zero (RFC 1071).
        total = (protocol.request << 8) + first + second
        checksum = 0xFFFF ^ (total % 0xFFFF)  # for ICMPv6, the kernel replaces it
        self._request = struct.pack("!BBH", protocol.request, 0, checksum) + self._identity
        self.socket = socket.socket(protocol.family, socket.SOCK_RAW, protocol.number)
        self.socket.setblocking(False)
        self.readable = select.poll()
        self.readable.register(self.socket, select.POLLIN)
        prioritize(self.socket)
        if (":" in local[0]) == (":" in address):
            self.socket.bind((local[0], 0))
        # One bit for each type of message.  The kernel drops the messages whose bit is set.
        dropped = ((1 << 256) - 1) ^ (1 << protocol.reply | 1 << protocol.port_closed[0])
        words = [dropped >> shift & 0xFFFFFFFF for shift in range(0, 256, 32)]
        if protocol is _ICMP:
            self.socket.setsockopt(_SOL_RAW, _ICMP_FILTER, struct.pack("=I", words[0]))
        else:
            self.socket.setsockopt(protocol.number, _ICMP6_FILTER, struct.pack("=8I", *words))

    def ping(self) -> None:
        try:
            if not self._connected:
                self.socket.connect((self.address, 0))
                self._connected = True
            self.socket.send(self._request)
        except OSError:
            return  # there is no route, or the host does not reply to ARP requests

    def read(self) -> Received:
        """Read one packet."""
        try:
            packet = self.socket.recv(_MAX_PACKET)
        except OSError:
            return Received.NOTHING  # or the kernel reports that it cannot reach the host
        if packet.endswith(self._identity):
            return Received.ECHO_REPLY
        message = packet[_ipv4_header(packet) :] if self._protocol is _ICMP else packet
        # An ICMP error has 8 bytes of header, and then quotes the refused packet.
        is_error = message.startswith(self._protocol.port_closed) and self._is_own_packet(message[8:])
        return Received.PORT_CLOSED if is_error else Received.NOTHING

    def _is_own_packet(self, quoted: bytes) -> bool:
        """Return whether the packet that an ICMP error quotes came from the local member's port."""
        # An IPv6 header has 40 bytes.  The UDP header after it begins with the source port.
        start = _ipv4_header(quoted) if self._protocol is _ICMP else 40
        return quoted[start : start + 2] == self._port


def _ipv4_header(packet: bytes) -> int:
    """Return the length of the packet's IPv4 header."""
    return 4 * (packet[0] & 15) if packet else 0


def _wait(readable: select.poll, seconds: float) -> list[tuple[int, int]]:
    """Return the descriptors that are ready, after at most `seconds`."""
    if seconds < _POLL_STEP:
        time.sleep(seconds)
    return readable.poll(int(seconds / _POLL_STEP))


def _plan_rounds(
    hosts: Collection[PingSocket], timings: Mapping[str, HostTiming], interval: float
) -> list[list[PingSocket]]:
    """Return the hosts to ping in each of several rounds, which follow each other after `interval`."""
    # Each host is pinged in every n-th round.  0.01 makes up for rounding errors.
    period = {host: int(timings[host.address].interval / interval + 0.01) for host in hosts}
    return [[host for host in hosts if number % period[host] == 0] for number in range(max(period.values()))]


class HostPings:
    """Pings the hosts that `set_hosts` names, until `close`.  `run` passes the reports on."""

    def __init__(self, local: Address, report: Callable[[HostReport], None]) -> None:
        """Start the thread.  `local` is the local member's bound address; `run` calls `report`.

        Raises OSError without the capability CAP_NET_RAW.
        """
        self._local, self._report = local, report
        PingSocket("127.0.0.1", ("0.0.0.0", 0)).socket.close()  # raises OSError if it is not allowed
        self._closed = False
        self._timings: Mapping[str, HostTiming] = {}
        self._wakeup = os.eventfd(0)
        """Wakes up the thread when the hosts have changed, or to end it."""
        self._reports: deque[HostReport] = deque()
        self._reported, self._notify = socket.socketpair()
        """`_reported` is readable after the thread has added reports."""
        self._reported.setblocking(False)
        self._notify.setblocking(False)
        self._clock_offset = clock()() - time.monotonic()
        """The event loop's clock minus `time.monotonic`, which the thread uses."""
        # A real-time priority is not inherited if the process has set SCHED_RESET_ON_FORK.
        priority = os.sched_getscheduler(0), os.sched_getparam(0)
        # The thread gets its own descriptor, because it may end before or after `close`.
        wakeup = os.dup(self._wakeup)
        threading.Thread(target=self._ping, args=(wakeup, *priority), name="host pings", daemon=True).start()

    async def run(self) -> None:
        """Call `report` with each report, until cancelled."""
        while True:
            await receive(self._reported, _MAX_PACKETS)
            while self._reports and not self._closed:
                self._report(self._reports.popleft())

    def set_hosts(self, timings: Mapping[str, HostTiming]) -> None:
        """Ping the hosts with these addresses, and no others.  Do nothing after `close`."""
        if not self._closed:
            self._timings = timings
            os.eventfd_write(self._wakeup, 1)

    def close(self) -> None:
        """End the thread.  No more reports follow."""
        self._closed = True
        os.eventfd_write(self._wakeup, 1)
        os.close(self._wakeup)
        self._reported.close()

    def _ping(self, wakeup: int, policy: int, priority: os.sched_param) -> None:
        """Run the thread's loop: read replies and send the pings that are due, until `close`."""
        with suppress(OSError):
            os.sched_setscheduler(0, policy, priority)
        monitor, readable = HostMonitor(), select.poll()
        readable.register(wakeup, select.POLLIN)
        hosts: dict[int, PingSocket] = {}
        timings: Mapping[str, HostTiming] = {}
        packet_count = 0
        while not self._closed:
            if timings is not self._timings:
                timings = self._timings
                self._open(timings, hosts, readable)
                monitor.set_hosts(
                    {host.address: timings[host.address] for host in hosts.values()}, self._now()
                )
            seconds = min(max(monitor.due_at - self._now(), 0), IDLE_INTERVAL)
            # A flood: read nothing more until the next ping.
            if packet_count >= _MAX_PACKETS:
                time.sleep(seconds)
            elif ready := _wait(readable, seconds):
                # Read all packets before the next ping.  An old reply would hide a failure of its host.
                packet_count += len(ready)
                self._read_all(ready, wakeup, hosts, monitor)
                continue
            if self._now() >= monitor.due_at:
                packet_count = 0
                if monitor.are_all_responsive:
                    self._ping_while_all_reply(monitor, hosts.values(), timings, readable)
                else:
                    self._ping_due(monitor, hosts.values())
        self._open((), hosts, readable)
        os.close(wakeup)
        self._notify.close()

    def _ping_due(self, monitor: HostMonitor, hosts: Collection[PingSocket]) -> None:
        due, reports = monitor.tick(self._now())
        for report in reports:
            self._forward(report)
        for host in hosts:
            if host.address in due:
                host.ping()

    def _ping_while_all_reply(
        self,
        monitor: HostMonitor,
        hosts: Collection[PingSocket],
        timings: Mapping[str, HostTiming],
        readable: select.poll,
    ) -> None:
        """Ping the hosts until one does not reply, or until there is something else to do.

        `_ping` could do the same.  But it executes more code, which takes twice the CPU time.
        """
        interval = monitor.shortest_interval
        interval_ms = round(1000 * interval)
        # A ping is repeated if it has no reply after `retry_interval`, and that is the monitor's job.
        reply_timeout = min(timings[host.address].retry_interval for host in hosts)
        reply_timeout_ms = int(round(1000 * reply_timeout, 3))
        for due in itertools.cycle(_plan_rounds(hosts, timings, interval)):
            pinged_at = time.monotonic()
            for host in due:
                host.ping()
            for number, host in enumerate(due):
                is_readable = host.readable.poll(reply_timeout_ms)
                if not is_readable and not reply_timeout_ms:  # `poll` cannot wait for a part of a millisecond
                    is_readable = _wait(host.readable, reply_timeout)
                received = host.read() if is_readable else Received.NOTHING
                # The monitor has seen none of these pings.  Tell it when the next round is due, and which
                # pings have no reply yet, and leave this loop.
                if received is not Received.ECHO_REPLY:
                    monitor.skip_to(pinged_at + self._clock_offset + interval)
                    for unread in due[number:]:
                        monitor.record_missed_ping(unread.address, pinged_at + self._clock_offset)
                    if received is Received.PORT_CLOSED:
                        self._forward(monitor.port_unreachable_received(host.address))
                    return
            # This waits for the next round.  Any other packet, or a wake-up, ends the fast loop.
            if readable.poll(interval_ms):
                monitor.skip_to(pinged_at + self._clock_offset + interval)
                return

    def _open(self, addresses: Collection[str], hosts: dict[int, PingSocket], readable: select.poll) -> None:
        """Open sockets for the hosts with these addresses, and close all others."""
        for fd, host in tuple(hosts.items()):
            if host.address not in addresses:
                readable.unregister(fd)
                hosts.pop(fd).socket.close()
        for address in set(addresses) - {host.address for host in hosts.values()}:
            with suppress(OSError):  # IPv6 is disabled
                host = PingSocket(address, self._local)
                hosts[host.socket.fileno()] = host
                readable.register(host.socket, select.POLLIN)

    def _read_all(
        self, ready: list[tuple[int, int]], wakeup: int, hosts: dict[int, PingSocket], monitor: HostMonitor
    ) -> None:
        """Read one packet from each descriptor that is ready."""
        for fd, _event in ready:
            if fd == wakeup:
                os.eventfd_read(fd)
                continue
            received = hosts[fd].read()
            if received is Received.ECHO_REPLY:
                self._forward(monitor.reply_received(hosts[fd].address))
            elif received is Received.PORT_CLOSED:
                self._forward(monitor.port_unreachable_received(hosts[fd].address))

    def _now(self) -> float:
        return time.monotonic() + self._clock_offset

    def _forward(self, report: HostReport | None) -> None:
        if report is not None:
            self._reports.append(report)
            with suppress(OSError):  # `run` has much to read already, or `close` was called
                self._notify.send(b"x")
