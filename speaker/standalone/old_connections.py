"""Forwards packets of old connections to the machine that had a VIP before, with nftables.

A speaker that stops hands its VIPs over, but the service on its machine still works.  From then on, clients
send all their packets to the new owner.  Its kernel would reset the connections that it does not know, and
the requests on them would fail.  So it forwards these packets for a short time.  As rules of nft(8):

    table netdev crier-... {
        flags owner
        set new { type ipv4_addr . inet_service . inet_service; flags dynamic, timeout }
        chain from-INTERFACE {
            type filter hook ingress device INTERFACE priority -300
            ip daddr VIP tcp flags & (syn | ack) == syn add @new { ip saddr . tcp sport . tcp dport } accept
            ip daddr VIP ip saddr . tcp sport . tcp dport @new accept
            ip daddr VIP meta l4proto tcp fwd ip to OLD-OWNER device INTERFACE
        }
    }

So a connection is old if its SYN has not arrived here.  The old owner answers directly to the client.  The
kernel removes the table when the netlink socket is closed.  It needs these options of the kernel:
NF_TABLES_NETDEV and NFT_FWD_NETDEV.
"""

from __future__ import annotations

import socket
import struct
from typing import Final

from crier.net.nftables import (
    INGRESS,
    IPV4_ADDRESS,
    IPV6_ADDRESS,
    NETWORK,
    PORT,
    TRANSPORT,
    Kernel,
    Set,
    Transaction,
    accept,
    add_key,
    equals,
    find,
    load,
    load_meta,
    mask,
    send_to,
    set_register,
)
from speaker.standalone.kernel import Address

_PRIORITY: Final = -300
_TO_THIS_HOST: Final = b"\0"
_TCP: Final = b"\x06"
_ETHERTYPES: Final = {4: b"\x08\x00", 6: b"\x86\xdd"}
_SOURCES, _TARGETS = {4: 12, 6: 8}, {4: 16, 6: 24}
"""Offsets of the addresses in the IP header."""
_SYN_AND_ACK, _SYN = b"\x12", b"\x02"
_NEW: Final = "new"
_MOST_CONNECTIONS: Final = 65536


def forward(vip: Address, old_owner: Address, interface: str) -> Kernel:
    """Forward packets to `old_owner` until the result is closed.

    Both addresses must have the same version.  Raises OSError if the kernel does not support it.
    """
    version, length = vip.version, len(vip.packed)
    chain, index = f"from-{interface}", socket.if_nametoindex(interface)
    to_vip = b"".join(
        (
            load_meta("protocol", 0),
            equals(0, _ETHERTYPES[version]),
            load_meta("pkttype", 0),
            equals(0, _TO_THIS_HOST),
            load(NETWORK, _TARGETS[version], length, 0),
            equals(0, vip.packed),
            load_meta("l4proto", 0),
            equals(0, _TCP),
        )
    )
    connection = b"".join(
        (
            load(NETWORK, _SOURCES[version], length, 0),
            load(TRANSPORT, 0, 2, length // 4),
            load(TRANSPORT, 2, 2, length // 4 + 1),
        )
    )
    begins = b"".join((load(TRANSPORT, 13, 1, 0), mask(0, 0, _SYN_AND_ACK), equals(0, _SYN)))
    to_old_owner = b"".join(
        (
            set_register(0, struct.pack("=I", index)),
            set_register(1, old_owner.packed),
            send_to(0, 1, version),
        )
    )
    transaction = Transaction(f"crier-{vip.packed.hex()}")
    transaction.add_table(owned=True)
    key = (IPV4_ADDRESS if version == 4 else IPV6_ADDRESS, PORT, PORT)
    transaction.add_set(Set(_NEW, key, size=_MOST_CONNECTIONS, dynamic=True))
    transaction.add_hook(chain, INGRESS, _PRIORITY, interface)
    transaction.add_rule(chain, to_vip, begins, connection, add_key(_NEW, 0), accept())
    transaction.add_rule(chain, to_vip, connection, find(_NEW, 0), accept())
    transaction.add_rule(chain, to_vip, to_old_owner)
    kernel = Kernel()
    try:
        kernel.commit(transaction)
    except OSError:
        kernel.close()
        raise
    return kernel
