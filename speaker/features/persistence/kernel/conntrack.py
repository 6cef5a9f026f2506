"""Finds the open flows to VIPs in conntrack, as keys for the BPF program of connection persistence.

A newly loaded program learns from them which connections this node already serves.

A `FlowKey` has the client and the VIP as 16 bytes each (`to_16_bytes` maps IPv4 to ::ffff:a.b.c.d), and their
ports in network byte order.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from crier.net import conntrack
from crier.net.netlink import BadNetlink
from speaker.features.persistence.kernel.keys import IPV4_PREFIX, PROTOCOLS, flow_key, to_16_bytes
from speaker.features.persistence.kernel.layout import FlowKey

MAX_READ: Final = 1 << 22
"""Largest number of entries that are read for each IP version."""
_CLOSED_TIMEOUT: Final = 120
"""A TCP entry that expires within this many seconds is not established: it has ended, or has just begun."""
_IDLE_TIME: Final = 2
"""A UDP flow counts as idle after more than this many seconds without a packet."""
_SYSCTLS: Final = Path("/proc/sys/net/netfilter")


class Tracked(NamedTuple):
    """An open flow, and the time until its conntrack entry expires."""

    key: FlowKey
    seconds_left: int
    is_idle_udp: bool


def read_established_timeout() -> int:
    """Return the seconds for which an idle TCP connection is tracked.  kube-proxy sets a day."""
    return _read_timeout("tcp_timeout_established", default=86400)


def _read_timeout(name: str, *, default: int) -> int:
    with suppress(OSError, ValueError):
        return max(1, int((_SYSCTLS / f"nf_conntrack_{name}").read_bytes()))
    return default


def find_flows(vips: Collection[bytes]) -> Iterator[Tracked]:
    """Yield the open flows to these addresses; none without connection tracking."""
    short, long = _read_timeout("udp_timeout", default=30), _read_timeout("udp_timeout_stream", default=120)
    for version in (4, 6):
        with suppress(OSError, BadNetlink, struct.error):
            for body in islice(conntrack.dump(version), MAX_READ):
                if to_16_bytes(conntrack.peek_original_destination(body, version)) not in vips:
                    continue
                if (entry := conntrack.decode(body, version)) and _is_open(entry):
                    idle_time = (long if entry.status & conntrack.IPS_ASSURED else short) - entry.timeout
                    is_idle_udp = entry.original.protocol == socket.IPPROTO_UDP and idle_time > _IDLE_TIME
                    yield Tracked(flow_key(entry.original), entry.timeout, is_idle_udp)


def is_tracked(sent: FlowKey) -> bool:
    """Return whether conntrack knows an outgoing packet, for the monitor of egress SNAT.  Raises OSError.

    In `sent`, the field `client` is the packet's source, and `vip` its destination.  With or without NAT, the
    reverse of the packet is one of the two tuples of its entry.
    """
    start = len(IPV4_PREFIX) if sent.client.startswith(IPV4_PREFIX) else 0
    ports = int.from_bytes(sent.vip_port), int.from_bytes(sent.client_port)
    reverse = conntrack.FlowTuple(sent.vip[start:], sent.client[start:], sent.protocol, *ports)
    return conntrack.find(reverse) is not None


def _is_open(entry: conntrack.Entry) -> bool:
    """Return True for an established TCP connection, and for any UDP or SCTP flow."""
    if entry.original.protocol == socket.IPPROTO_TCP:
        return entry.timeout > _CLOSED_TIMEOUT
    return entry.original.protocol in PROTOCOLS.values()
