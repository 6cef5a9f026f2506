"""Ends the TCP connections to VIPs that depend on this node, while the node can still tell both ends.

The node forgets each connection, and prompts its ends.  The client's reply then finds no node that has the
connection, and the server's reply finds no NAT entry, so each gets a reset.  Only the pod of a `Local`
Service gets none, because its reply goes straight to the client.  It is on this node, and ends with it.

All functions block.
"""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from contextlib import suppress
from typing import NamedTuple

from crier.net import conntrack, prompts
from crier.net.conntrack import IPS_ASSURED, TCP_TIME_WAIT, Entry, FlowTuple
from crier.net.netlink import BadNetlink
from speaker.features.persistence.kernel.flows import FlowTables
from speaker.features.waiting_clients import lists


class Connections(NamedTuple):
    """This node's connections at one moment.  An eBPF plugin has none in conntrack."""

    entries: list[Entry]
    keys: list[bytes]
    """Those in the BPF program's tables."""

    def count_by_port(self) -> Counter[lists.VipPort]:
        tracked = (entry.original for entry in self.entries)
        listed = {port: lists.count([(port, each)]) for port, each in lists.group(self.keys).items()}
        return Counter(lists.VipPort(each.destination, each.destination_port) for each in tracked) | Counter(
            listed
        )


def find(vips: AbstractSet[bytes], tables: FlowTables | None) -> Connections:
    """Return the open connections, as far as the kernel tells them."""
    found = Connections([], [])
    with suppress(OSError, BadNetlink):
        found.entries.extend(_find_entries(vips))
    with suppress(OSError):
        found.keys.extend(tables.list_own_keys() if tables else ())
    return found


def _find_entries(vips: AbstractSet[bytes]) -> Iterator[Entry]:
    selection = conntrack.select_status(IPS_ASSURED, IPS_ASSURED)
    for entry in conntrack.find_entries(selection, conntrack.peek_original_destination, vips):
        is_translated = entry.reply.source != entry.original.destination  # IPVS does not set IPS_DST_NAT
        if (
            is_translated
            and entry.original.protocol == socket.IPPROTO_TCP
            and entry.tcp_state < TCP_TIME_WAIT
        ):
            yield entry


def forget(connections: Connections, tables: FlowTables | None) -> None:
    with suppress(OSError):
        conntrack.delete_entries(connections.entries)
    with suppress(OSError):
        if tables is not None:
            tables.forget_connections(connections.keys)


def prompt_both_ends(connections: Connections) -> None:
    replies: set[FlowTuple] = {entry.original.reverse() for entry in connections.entries}
    prompts.prompt_clients(replies.union(lists.list_replies(lists.group(connections.keys))))
    prompts.prompt_servers(entry.reply.reverse() for entry in connections.entries)


def prompt_own_servers(tables: FlowTables) -> None:
    """Prompt the server of each connection.  If its client has been reset meanwhile, it gets a reset, too."""
    with suppress(OSError):
        replies = lists.list_replies(lists.group(tables.list_own_keys()))
        prompts.prompt_servers(map(FlowTuple.reverse, replies))
