"""Samples the clients' *attempts*, their SYNs and UDP datagrams, and looks up their outcome in conntrack.

`client_watch.py` uses it for the VIPs that have just moved to this node, to see whether clients get replies.

The packet sockets see a packet before the firewall.  So an attempt that the firewall drops is seen, although
it leaves no conntrack entry.  They miss the flows that other nodes still serve, which Crier's BPF program has
forwarded there.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import cache
from ipaddress import ip_address
from typing import Final

from crier.net import bpf, conntrack, packet_sockets
from crier.net.conntrack import FlowTuple
from crier.net.ethernet import ETH_P_IP, ETH_P_IPV6, HEADER
from crier.net.netlink import BadNetlink
from crier.net.route_lookup import find_next_hop
from speaker.features.handovers.probation import Attempt, ClientKind
from speaker.features.handovers.vip_flows import PROTOCOL_NAMES, is_answered

SAMPLE_SIZE: Final = 128
"""Largest number of packets that are read from one socket at a time.  The kernel drops what does not fit."""
_BUFFER_SIZE: Final = 64 * 1024
_HEADERS: Final = {4: struct.Struct("!9xB2x4s4sHH"), 6: struct.Struct("!6xBx16s16sHH")}
"""The protocol, both addresses and both ports.  The filter passes no packet with IP options."""


class AttemptSampler:
    """The packet sockets for the sampled VIPs: one for each interface and IP version."""

    def __init__(self) -> None:
        self._sockets: dict[tuple[str, int], socket.socket] = {}
        self._filters: dict[tuple[str, int], bpf.Ranges] = {}

    def watch(self, interfaces: Mapping[str, Iterable[str]]) -> None:
        """Sample the packets for these VIPs, each on its interfaces, and for no others."""
        # A socket filter is short, so it passes whole *blocks* of neighboring addresses, in a few ranges.
        blocks: dict[tuple[str, int], set[int]] = {}
        for vip, names in interfaces.items():
            address = ip_address(vip)
            for name in names:
                blocks.setdefault((name, address.version), set()).add(bpf.block(address.packed))
        for key in self._sockets.keys() - blocks.keys():
            packet_sockets.give_back(self._sockets.pop(key))
            del self._filters[key]
        for key, wanted in blocks.items():
            if (ranges := bpf.ranges(wanted)) != self._filters.get(key):
                with suppress(OSError):  # the interface is gone
                    self._set_filter(*key, ranges)

    def _set_filter(self, interface: str, version: int, ranges: bpf.Ranges) -> None:
        program = bpf.attempts_to(socket.if_nametoindex(interface), version, ranges)
        if sock := self._sockets.get((interface, version)):
            bpf.attach(sock, program)
        else:
            sock = packet_sockets.borrow(interface, ETH_P_IP if version == 4 else ETH_P_IPV6, program)
            self._sockets[interface, version] = sock
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_SIZE)
        self._filters[interface, version] = ranges

    def close(self) -> None:
        self.watch({})

    def take(self) -> set[FlowTuple]:
        """Return the flows of the packets that have arrived since the last call."""
        flows: set[FlowTuple] = set()
        for (_, version), sock in self._sockets.items():
            headers = _HEADERS[version]
            with suppress(OSError):  # no further packet, or the interface is down
                for _ in range(SAMPLE_SIZE):
                    frame = sock.recv(HEADER + headers.size)
                    if len(frame) == HEADER + headers.size:
                        protocol, source, destination, *ports = headers.unpack_from(frame, HEADER)
                        flows.add(FlowTuple(source, destination, protocol, *ports))
        return flows


def _has_worked(entry: conntrack.Entry) -> bool:
    """Return whether an attempt that has a conntrack entry has got its reply."""
    # Health checkers, and hosts whose address was forged, reset the connection when they get the SYN-ACK.
    # A reset from the server, in reply to the SYN, would have deleted the entry.
    has_seen_reply = bool(entry.status & conntrack.IPS_SEEN_REPLY)
    is_reset_by_client = has_seen_reply and entry.tcp_state == conntrack.TCP_CLOSE
    return is_answered(entry) or is_reset_by_client


def look_up_outcomes(flows: Collection[FlowTuple]) -> list[Attempt]:
    """Return the outcome of each flow; none if conntrack cannot be read.  Blocks the thread."""
    find_hop, attempts = cache(find_next_hop), []
    try:
        for flow in flows:
            client, vip, entry = ip_address(flow.source), ip_address(flow.destination), conntrack.find(flow)
            hop = find_hop(client)
            # Clients behind a router are judged apart from those on the LAN: a fault may hit only one kind.
            is_routed = hop is None or hop.gateway is not None
            kind = ClientKind(str(vip), PROTOCOL_NAMES[flow.protocol], flow.destination_port, is_routed)
            pod = entry.reply.source if entry and flow.protocol == socket.IPPROTO_UDP else b""
            attempts.append(Attempt(kind, str(client), entry is not None and _has_worked(entry), pod))
    except OSError, BadNetlink, struct.error:  # for example without the capability NET_ADMIN
        return []
    return attempts
