"""Watches the interfaces, addresses and routes of this node with netlink.

So the speaker responds for VIPs on a new interface at once, and gives them up when an interface fails.
Each part of a dump waits for the kernel's RTNL lock, which a NIC's reset can hold for seconds, so it is
requested and read in a thread.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable
from typing import Final

import trio

from crier.net import bpf
from crier.net import rtnetlink as netlink
from crier.net.netlink import MAX_DATAGRAM, ROUTING, BadNetlink, open_socket
from crier.net.rtnetlink import DumpDone, DumpInterrupted
from crier.ops import logs
from crier.ops.pacing import sleep_as_long_as_worked
from speaker.dataplane.l2 import routes
from speaker.dataplane.l2.links import Excluded, LinkTable

log = logs.get(__name__)

_MAX_READS: Final = 64
"""Largest number of datagrams that are read before other tasks run."""
_GROUPS: Final = (
    netlink.RTMGRP_LINK
    | netlink.RTMGRP_IPV4_IFADDR
    | netlink.RTMGRP_IPV6_IFADDR
    | netlink.RTMGRP_IPV4_ROUTE
    | netlink.RTMGRP_IPV6_ROUTE
    | netlink.RTMGRP_IPV4_NETCONF
)


class LinkFollower:
    """Keeps a `LinkTable` up to date.  Does no I/O.

    It requests a dump, applies the kernel's events, and requests another dump if events were lost.

    A *dump* is the kernel's complete list.  It takes two requests: first the interfaces, then the addresses.
    """

    def __init__(self, table: LinkTable) -> None:
        self._table = table
        self._sequence = 0
        self._link_dump_sequence = self._address_dump_sequence = 0
        """Sequence numbers of the requests that are not answered completely; 0 if there is none."""
        self._interrupted = False
        """True if the kernel has marked the running dump as inconsistent, because of a change."""
        self.has_lost_events = False
        """True if a new dump is necessary.  The kernel drops further events, without saying so, until the
        socket is empty.  So call `ask` when all waiting messages have been read."""

    @property
    def synced(self) -> bool:
        """Return whether the table is complete."""
        asked = self._link_dump_sequence or self._address_dump_sequence
        return self._sequence > 0 and not asked and not self.has_lost_events

    def lose_events(self) -> None:
        """Note that events were lost.  Answers to earlier requests do not matter any more."""
        self.has_lost_events = True
        self._link_dump_sequence = self._address_dump_sequence = 0

    def ask(self) -> bytes:
        """Return the request that starts a new dump."""
        self._table.begin_dump()
        self.has_lost_events = self._interrupted = False
        self._link_dump_sequence, self._address_dump_sequence = self._next_sequence(), 0
        return netlink.encode_link_dump(self._link_dump_sequence)

    def handle(self, datagram: bytes) -> bytes | None:
        """Apply the kernel's messages.  Return the next request to send, or None.

        Raises BadNetlink if a message is invalid.
        """
        request: bytes | None = None
        for message in netlink.decode(datagram):
            match message:
                case DumpInterrupted(sequence) if self._is_pending(sequence):
                    self._interrupted = True
                case DumpDone(sequence, intact) if self._is_pending(sequence):
                    request = self._handle_end_of_dump(intact and not self._interrupted)
                case _:
                    self._table.handle(message)
        return request

    def _is_pending(self, sequence: int) -> bool:
        return sequence > 0 and sequence in (self._link_dump_sequence, self._address_dump_sequence)

    def _handle_end_of_dump(self, intact: bool) -> bytes | None:
        """Handle the end of one part of a dump.  Return the next request, or start again if not `intact`."""
        if not intact:
            return self.ask()
        if self._link_dump_sequence:
            self._link_dump_sequence, self._address_dump_sequence = 0, self._next_sequence()
            return netlink.encode_address_dump(self._address_dump_sequence)
        self._address_dump_sequence = 0
        self._table.end_dump()
        return None

    def _next_sequence(self) -> int:
        self._sequence += 1
        return self._sequence


async def watch_links(
    table: LinkTable, changed: Callable[[routes.KernelRoutes], None], *, task_status: trio.TaskStatus[None]
) -> None:
    """Keep `table` up to date until cancelled.  Calls `task_status.started` when the table is complete.

    `changed` gets the routes after each change of the complete table.  Raises OSError without netlink.
    """
    follower = LinkFollower(table)
    with socket.socket(
        socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE
    ) as sock:
        # The filter drops the events about routes of routing daemons, which can be a million.
        bpf.attach(sock, routes.EVENTS)
        sock.bind((0, _GROUPS))
        await trio.to_thread.run_sync(sock.send, follower.ask())
        # The table's version at the last call of `changed`; 0 before the first call.
        reported_version = 0
        while True:
            await trio.lowlevel.wait_readable(sock)
            began = trio.current_time()
            await read_messages(sock, follower)
            # Later dumps only repeat what may have got lost, so do not wait for their end.
            if (reported_version or follower.synced) and table.version != reported_version:
                changed(await trio.to_thread.run_sync(routes.read_routes))
                if not reported_version:
                    task_status.started()
                reported_version = table.version
            # Pause as long as this work took, so that a flood of events cannot starve other tasks.
            await sleep_as_long_as_worked(began)


def read_addresses() -> dict[str, str]:
    """Return the interface of each IP address that this machine has.  Raises OSError if netlink fails."""
    return read_links().addresses()


def read_links() -> LinkTable:
    """Return all interfaces and addresses that this machine has now.  Raises OSError if netlink fails."""
    table = LinkTable(Excluded([]))
    follower = LinkFollower(table)
    with open_socket(ROUTING) as sock:
        sock.send(follower.ask())
        while not follower.synced:
            if (request := follower.handle(sock.recv(MAX_DATAGRAM))) is not None:
                sock.send(request)
    return table


async def read_messages(sock: socket.socket, follower: LinkFollower) -> None:
    """Apply the waiting netlink messages.  If some were lost or invalid, request a new dump afterwards."""
    for _ in range(_MAX_READS):
        try:
            if follower.synced:
                datagram = sock.recv(MAX_DATAGRAM)
            else:
                datagram = await trio.to_thread.run_sync(sock.recv, MAX_DATAGRAM)
            request = follower.handle(datagram)
        except BlockingIOError:
            if follower.has_lost_events:
                await trio.to_thread.run_sync(sock.send, follower.ask())
            return
        except (OSError, BadNetlink) as problem:
            if not (isinstance(problem, OSError) and problem.errno == errno.ENOBUFS):
                log.warning("netlink_restarted", error=problem)
            follower.lose_events()
            continue
        if request is not None:
            await trio.to_thread.run_sync(sock.send, request)
