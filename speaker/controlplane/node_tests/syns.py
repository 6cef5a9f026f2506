"""Sends test SYNs for VIPs to the MAC addresses of other nodes, and counts the replies.

A connection through this node's kernel would never leave the node, because kube-proxy sends it to a pod at
once.  So the SYNs are raw frames.  The SYN-ACK comes from the VIP, so a test covers the node's kube-proxy,
its way to the pods, and a switch or hypervisor that filters source addresses.

The MAC addresses come from gossip, so a test needs no ARP.  A node that replies to none of its SYNs also gets
a few for its own gossip port, the *control*.  If these fail, too, the test proves nothing: the node is in a
hiccup, or a private VLAN lies in between.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple, TypeAlias

import trio
from msgspec.structs import replace

from crier.documents.lan_document import LanConnection
from crier.net.lan_client import SERVE_HERE_TTL, USUAL_TTL, Destination, Replies, count_replies
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import LanLink, NodeAddresses, TcpPort

CONTROL_SYNS: Final = 3
MAX_CONCURRENT_BATCHES: Final = 8
"""Each batch holds a socket for each of its source ports, and a process may have only 1,024."""
_parse_network, _parse_address = lru_cache(1024)(ip_network), lru_cache(1024)(ip_address)


class _Path(NamedTuple):
    """The way from this node to another one."""

    link: LanLink
    mac: bytes
    control: TcpPort


class _Peer(NamedTuple):
    gossip: TcpPort
    macs: Mapping[bytes, bytes]
    """By IP address."""


_Route: TypeAlias = tuple[_Path, TcpPort]


class SynRounds:
    """Sends rounds of SYNs.  No socket listens between two rounds, so other packets cost nothing."""

    def __init__(self, dataplane: DataPlaneState, *, balance: bool) -> None:
        self._dataplane, self._ttl = dataplane, SERVE_HERE_TTL if balance else USUAL_TTL
        self._peers: dict[str, _Peer] = {}
        self._limiter = trio.CapacityLimiter(MAX_CONCURRENT_BATCHES)
        self.handle_members()

    def handle_members(self) -> None:
        """Note the peers' addresses.  Gossip forgets a dead speaker, although its node may keep its VIPs."""
        macs = self._dataplane.members.macs_by_address if self._dataplane.members else {}
        self._peers = {
            name: each for name, each in self._peers.items() if name in self._dataplane.availability.away
        }
        for member in self._dataplane.member_statuses:
            if member.name in macs and member.name != self._dataplane.hello.node:
                self._peers[member.name] = _Peer(TcpPort(member.address, member.port), macs[member.name])

    async def send(
        self, syns: Mapping[LanConnection, int], timeout: float, *, needs_control: bool = True
    ) -> list[LanConnection]:
        """Send so many SYNs for each target.  Return the results for the nodes that this speaker reaches.

        `needs_control`: False if the caller knows that frames reach the nodes.
        """
        routes = {
            target: (path, TcpPort(target.address, target.port))
            for target in syns
            if (path := self._find_path(target.node, target.address))
        }
        replies = await self._exchange({route: syns[target] for target, route in routes.items()}, timeout)
        silent = {path for path, _ in replies if needs_control} - _list_replying(replies)
        if silent:
            controls = {(path, path.control): CONTROL_SYNS for path in silent}
            silent -= _list_replying(await self._exchange(controls, timeout))
        return [
            replace(target, sent=syns[target], **replies[path, port]._asdict())
            for target, (path, port) in routes.items()
            if (path, port) in replies and path not in silent
        ]

    def _find_path(self, node: str, vip: str) -> _Path | None:
        """Return the path on the VIP's subnet or, if this node has none, on that of the node's gossip."""
        own, peer = self._dataplane.addresses, self._peers.get(node)
        if own is None or peer is None:
            return None
        link = _find_link(own, vip) or _find_link(own, peer.gossip.address)
        for address, mac in peer.macs.items():
            if link is not None and _find_link(own, text := str(_parse_address(address))) == link:
                return _Path(link, mac, TcpPort(text, peer.gossip.number))
        return None

    async def _exchange(self, syns: Mapping[_Route, int], timeout: float) -> dict[_Route, Replies]:
        """Send the SYNs, in one batch for each source address.  Return the replies to those that left."""
        replies: dict[_Route, Replies] = {}

        async def send_batch(interface: str, source: str, batch: Mapping[Destination, _Route]) -> None:
            counts = {destination: syns[route] for destination, route in batch.items()}
            async with self._limiter:
                with suppress(OSError):
                    found = await count_replies(interface, source, counts, timeout, self._ttl)
                    replies.update({route: found[destination] for destination, route in batch.items()})

        batches: dict[tuple[str, str], dict[Destination, _Route]] = defaultdict(dict)
        for path, port in syns:
            if source := self._find_source(path.link, port.address):
                batches[path.link.name, source][Destination(*port, path.mac)] = path, port
        async with trio.open_nursery() as nursery:
            for (interface, source), batch in batches.items():
                nursery.start_soon(send_batch, interface, source, batch)
        return replies

    def _find_source(self, link: LanLink, target: str) -> str:
        """Return the link's address that shares the longest prefix with the target; "" if it has none."""
        own = (each.address for each in self._dataplane.own_addresses if each.interface == link.name)
        fitting = (each for each in own if (":" in each) == (":" in target))
        return min(
            fitting, key=lambda each: int(_parse_address(each)) ^ int(_parse_address(target)), default=""
        )


def _list_replying(replies: Mapping[_Route, Replies]) -> set[_Path]:
    return {path for (path, _), each in replies.items() if each.accepted or each.refused}


def _find_link(own: NodeAddresses, address: str) -> LanLink | None:
    names = {each.interface for each in own.subnets if _parse_address(address) in _parse_network(each.subnet)}
    return next((link for link in own.links if link.name in names), None)
