"""Deletes the conntrack entries of UDP flows to backends that a Service no longer has, as kube-proxy does.

The lab's imitation of kube-proxy (`datapath.py`) uses it.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import TypeAlias

IPAddress: TypeAlias = IPv4Address | IPv6Address
Endpoint: TypeAlias = tuple[IPAddress, int]
"""An address and a UDP port."""


def delete_udp_flows(allowed: Mapping[Endpoint, AbstractSet[Endpoint]]) -> int:
    """Delete the UDP flows of this network namespace whose backend is not allowed.

    `allowed`: the backends of each VIP and port.  Return the number of deleted flows.
    """
    # imported here, because the import is slow and most processes never need it
    from pyroute2 import NFCTSocket
    from pyroute2.netlink.exceptions import NetlinkError
    from pyroute2.netlink.nfnetlink.nfctsocket import NFCTAttrTuple

    count = 0
    for family in {socket.AF_INET if vip.version == 4 else socket.AF_INET6 for vip, _ in allowed}:
        only_udp = NFCTAttrTuple(family, proto=socket.IPPROTO_UDP)  # kernels before 5.8 return all flows
        with NFCTSocket(nfgen_family=family) as conntrack:
            for entry in list(conntrack.dump(tuple_orig=only_udp)):
                original = NFCTAttrTuple.from_netlink(family, entry.get_attr("CTA_TUPLE_ORIG"))
                reply = NFCTAttrTuple.from_netlink(family, entry.get_attr("CTA_TUPLE_REPLY"))
                if original.proto != socket.IPPROTO_UDP:
                    continue
                backends = allowed.get((ip_address(original.daddr), original.dport))
                if backends is None or (ip_address(reply.saddr), reply.sport) in backends:
                    continue
                try:
                    conntrack.entry("del", tuple_orig=original)
                    count += 1
                except NetlinkError:
                    pass
    return count
