"""Forwards packets of old connections to a VIP's previous owner, for the speaker without Kubernetes.

A speaker that stops hands its VIPs over, but the service on its machine still works.  From then on, clients
send all their packets to the new owner.  Its kernel would reset the connections that it does not know, and
the requests on them would fail.  So it forwards these packets for a short time, with these nftables rules:

    table netdev crier-... {
        flags owner
        set new { type ipv4_addr . inet_service . inet_service; flags dynamic, timeout }
        chain from-INTERFACE {
            type filter hook ingress device INTERFACE priority -300
            ip daddr VIP tcp flags & (syn | ack) == syn add @new { ip saddr . tcp sport . tcp dport } accept
            ip daddr VIP ip saddr . tcp sport . tcp dport @new accept
            ip daddr VIP meta l4proto tcp goto old
        }
        chain old { fwd ip to OLD-OWNER device iif }
    }

So a connection is old if its SYN has not arrived here.  The old owner replies directly to the client.  The
kernel removes the table when the netlink socket is closed.  It needs the options NF_TABLES_NETDEV and
NFT_FWD_NETDEV.
"""

from __future__ import annotations

from socket import IPPROTO_TCP
from typing import Final

from crier.net.nftables import expressions as nft
from crier.net.nftables.ruleset import (
    NF_NETDEV_INGRESS,
    NFPROTO_NETDEV,
    NFT_TABLE_F_OWNER,
    Hook,
    Set,
    SetFlag,
    SetType,
    Table,
)
from crier.net.nftables.table import KernelTable
from speaker.standalone.kernel import Address

PRIORITY: Final = -300
MAX_NEW_CONNECTIONS: Final = 65536
"""Further new connections count as old.  None expires, because the table lasts less than two seconds."""


def forward(interface: str, vip: Address, old_owner: Address) -> KernelTable:
    """Forward packets to `old_owner` until the result is closed.  Both addresses must have one IP version.

    Raises OSError if the kernel refuses the rules.
    """
    table = KernelTable(f"crier-{vip.packed.hex()}", NFPROTO_NETDEV)
    table.write(_build_table(interface, vip, old_owner))
    return table


def _build_table(interface: str, vip: Address, old_owner: Address) -> Table:
    """Build the rules shown above, for frames to this host's MAC address.  `+` joins expressions."""
    family, chain = nft.FAMILIES[vip.version], f"from-{interface}"
    to_vip = nft.meta_protocol(family) + nft.meta_pkttype_host() + nft.daddr(family) + nft.eq(vip.packed)
    tcp_to_vip, connection = to_vip + nft.meta_l4proto(IPPROTO_TCP), nft.saddr_sport_dport(family)
    rules = (
        tcp_to_vip + nft.tcp_flags_syn() + connection + nft.add("new") + nft.ACCEPT,
        tcp_to_vip + connection + nft.in_set("new") + nft.ACCEPT,
        tcp_to_vip + nft.goto("old"),
    )
    return Table(
        sets={"new": Set(_describe_connections(family))},
        chains={chain: rules, "old": (nft.fwd(old_owner),)},
        hooks={chain: Hook("filter", NF_NETDEV_INGRESS, PRIORITY, interface)},
        flags=NFT_TABLE_F_OWNER,
    )


def _describe_connections(family: nft.Family) -> SetType:
    """Return the type of the set `new`, whose key is the client's address, its port and the VIP's port.

    nftables encodes the type of a concatenation with `TYPE_BITS` for each part, and pads each part to 32
    bits.
    """
    address_and_port = family.address_type << nft.TYPE_BITS | nft.TYPE_INET_SERVICE
    return SetType(
        key_type=address_and_port << nft.TYPE_BITS | nft.TYPE_INET_SERVICE,
        key_len=family.size + 2 * nft.NFT_REG32_SIZE,
        flags=SetFlag.EVAL | SetFlag.TIMEOUT,
        size=MAX_NEW_CONNECTIONS,
    )
