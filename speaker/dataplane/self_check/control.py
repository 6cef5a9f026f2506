"""Chooses the control experiment for a self-check: ARP requests for other nodes' own addresses.

In a self-check, a speaker sends an ARP request for a VIP to see whether its owner replies.  But a switch can
isolate the nodes' ports from each other (a private VLAN), while all clients reach them.  Then no node gets a
reply, although the VIP works.  So a missing reply counts only if another node's kernel replies on the same
LAN.  This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Final

from speaker.dataplane.l2.links import Interfaces, is_selected
from speaker.dataplane.l2.subnets import Subnets
from speaker.dataplane.peers.peer import Peer
from speaker.dataplane.peers.pinger import Target
from speaker.dataplane.peers.view import PeerView

MAX_NODES: Final = 3
"""Largest number of nodes that one control queries."""
MAX_EXAMINED: Final = 32
"""Largest number of nodes that are examined to find such nodes."""


def choose_control(
    nodes: Iterable[str], peers: PeerView, subnets: Subnets, interfaces: Interfaces
) -> tuple[Target, ...]:
    """Return the addresses that some of these other nodes have on the LAN of these interfaces.

    Only working nodes count: their speaker is reachable, or they are *away*, so that only the speaker is
    down.  A `Target` is an IP address with its MAC address.  `interfaces` None means all.
    """
    targets_by_node: list[tuple[Target, ...]] = []
    for name in islice(nodes, MAX_EXAMINED):
        if name not in peers.members or not (peers.is_reachable(name) or name in peers.away):
            continue
        if targets := tuple(_list_on_lan(Peer.of(peers.members[name]), subnets, interfaces)):
            targets_by_node.append(targets)
        if len(targets_by_node) == MAX_NODES:
            break
    return tuple(chain.from_iterable(targets_by_node))


def _list_on_lan(peer: Peer, subnets: Subnets, interfaces: Interfaces) -> Iterator[Target]:
    # `peer.targets` are the addresses of all of the peer's interfaces.  Keep those on this LAN: a kernel may
    # ignore requests for an address of another interface (`arp_ignore`), which would prove nothing.
    for target in peer.targets:
        name = subnets.find_interface(target.address)
        # A peer publishes its IPv6 link-local address only for an interface without an IPv4 address.  Such an
        # address does not show its LAN, so it is always tried.
        is_link_local = target.is_link_local
        if is_link_local or (name is not None and is_selected(name, interfaces)):
            yield target
