"""Sends the pings that show whether another node's kernel runs, and reads the replies.

A ping is an ICMP echo request.  If the last one got no reply, it is also a TCP SYN to the gossip port, which
each firewall between the nodes admits.  The kernel replies with a reset or a SYN-ACK, even without a speaker.
ARP would prove nothing: switches answer it from their caches, filter it, and limit it.

No task waits for the replies.  `AwayNodes` gets them just before it decides, so a pause of this process
cannot make a node look dead.
"""

from __future__ import annotations

import errno
import resource
import socket
import time
from collections import deque
from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from contextlib import suppress
from typing import Final

from crier.net.tcp_check import make_half_open
from memberlist.driver.host_pings import PingSocket, Received
from memberlist.driver.sockets import tcp_socket
from speaker.dataplane.peers.pinger import FIRST_PINGS, ROUTED, PingReply, Target

_SYN_INTERVAL: Final = 0.003
"""Shortest time in seconds between two SYNs.  Each costs a socket, which would slow a failover of 10 ms."""
_MAX_READS: Final = 16
"""Largest number of ICMP packets that are read from one address between two pings."""
_REPLIES: Final = {
    0: PingReply.PORT_OPEN,
    errno.EISCONN: PingReply.PORT_OPEN,
    errno.ECONNREFUSED: PingReply.PORT_CLOSED,
}
"""The results of `connect` after a SYN-ACK or a reset."""


def raise_descriptor_limit() -> None:
    """Allow as many sockets as possible.  A node that loses 1,000 peers needs 4,000 for a moment."""
    _, highest = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (highest, highest))


class _Path:
    """The sockets for one address of another node, on one local interface."""

    def __init__(self, target: Target, interface: str, port: int) -> None:
        """Open the ICMP socket.  Raises OSError."""
        family = socket.AF_INET if len(target.address) == 4 else socket.AF_INET6
        address = socket.inet_ntop(family, target.address)
        self._to = address, port
        self._device = interface.encode() if target.is_link_local else b""
        self._is_routed = interface == ROUTED
        self._echo = PingSocket(address, ("0.0.0.0", 0))
        self._is_echo_unanswered = False
        self._next_syn_at = 0.0
        self._syns: deque[socket.socket] = deque()
        """The connection attempts without a reply, the oldest first."""

    def ping(self, *, tests_port: bool) -> None:
        """Send one ping.  Raises OSError."""
        self._keep_on_link(self._echo.socket)
        self._echo.ping()
        if (tests_port or self._is_echo_unanswered) and (now := time.monotonic()) >= self._next_syn_at:
            self._next_syn_at = now + _SYN_INTERVAL
            self._close_syns(keep=FIRST_PINGS - 1)
            self._syns.append(syn := tcp_socket(self._to))
            make_half_open(syn)
            self._keep_on_link(syn)
            syn.connect_ex(self._to)
        self._is_echo_unanswered = True

    def _keep_on_link(self, sock: socket.socket) -> None:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_DONTROUTE, not self._is_routed)
        if self._device:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, self._device)

    def take_reply(self) -> PingReply | None:
        """Return the most telling reply since the last call."""
        echo = None
        for _ in range(_MAX_READS):
            if not self._echo.readable.poll(0):
                break
            if self._echo.read() is Received.ECHO_REPLY:
                echo, self._is_echo_unanswered = PingReply.ECHO, False
        # A repeated `connect` returns the state of the attempt.
        port_replies = (_REPLIES.get(syn.connect_ex(self._to)) for syn in self._syns)
        if reply := next(filter(None, port_replies), echo):
            self._close_syns()
        return reply

    def _close_syns(self, keep: int = 0) -> None:
        while len(self._syns) > keep:
            self._syns.popleft().close()

    def close(self) -> None:
        self._close_syns()
        self._echo.socket.close()


class KernelPings:
    """Owns the sockets of all nodes that get pings.  There are none while all speakers run."""

    def __init__(self) -> None:
        self._paths: dict[tuple[Target, str], _Path] = {}

    def send(self, target: Target, interface: str, port: int, *, tests_port: bool = False) -> None:
        """Ping an address on an interface's LAN, or `ROUTED`.  A ping that cannot be sent counts as lost."""
        with suppress(OSError):
            if (target, interface) not in self._paths:
                self._paths[target, interface] = _Path(target, interface, port)
            self._paths[target, interface].ping(tests_port=tests_port)

    def take_replies(self) -> Iterator[tuple[Target, str, PingReply]]:
        """Yield each target that has replied since the last call, with the interface."""
        return ((*key, reply) for key, path in self._paths.items() if (reply := path.take_reply()))

    def keep_only(self, addresses: AbstractSet[bytes]) -> None:
        """Close the sockets of all other addresses."""
        for target, interface in tuple(self._paths):
            if target.address not in addresses:
                self._paths.pop((target, interface)).close()
