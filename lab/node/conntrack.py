"""Deletes the conntrack entries of UDP flows to backends that a Service no longer has, as kube-proxy does.

The lab's imitation of kube-proxy (`datapath.py`) uses it.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import TypeAlias

from crier.net import conntrack

IPAddress: TypeAlias = IPv4Address | IPv6Address
Endpoint: TypeAlias = tuple[IPAddress, int]
"""An address and a UDP port."""


def delete_udp_flows(allowed: Mapping[Endpoint, AbstractSet[Endpoint]]) -> int:
    """Delete the UDP flows of this network namespace whose backend is not allowed.

    `allowed`: the backends of each VIP and port.  Return the number of deleted flows.
    """
    stale = []
    vips = {vip.packed for vip, _ in allowed}
    only_udp = conntrack.select_protocol(socket.IPPROTO_UDP)  # kernels before 5.8 return all flows
    for entry in conntrack.find_entries(only_udp, conntrack.peek_original_destination, vips):
        original, reply = entry.original, entry.reply
        backends = allowed.get((ip_address(original.destination), original.destination_port))
        if original.protocol != socket.IPPROTO_UDP or backends is None:
            continue
        if (ip_address(reply.source), reply.source_port) not in backends:
            stale.append(entry)
    conntrack.delete_entries(stale)
    return len(stale)
