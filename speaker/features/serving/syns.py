"""Sends the test SYNs of one round to the MAC addresses of other nodes, and counts the replies.

The MAC addresses come from gossip, so a test needs no ARP.  A node that replies to none of its SYNs also gets
a few for its own gossip port, the *control*.  If these fail, too, the tests prove nothing: the node is in a
hiccup, or a private VLAN lies in between.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from functools import lru_cache
from ipaddress import ip_address, ip_network
from itertools import chain, cycle, zip_longest
from typing import Final, NamedTuple

import trio

from crier.inspect.move_tests import Tally
from crier.net.lan_client import Syn, SynSender, reserve_silent_ports
from crier.net.packets import ip_to_bytes
from speaker.features.serving.tester import Test
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import LanLink, NodeAddresses, TcpPort

SYN_TIMEOUT: Final = 0.5
CONTROL_SYNS: Final = 3
MAX_SOURCE_PORTS: Final = 256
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


class SynRounds:
    """Sends rounds of SYNs.  No socket listens between two rounds, so other packets cost nothing."""

    def __init__(self, dataplane: DataPlaneState, ttl: int) -> None:
        self._dataplane, self._ttl = dataplane, ttl
        self._peers: dict[str, _Peer] = {}

    def handle_members(self) -> None:
        """Note the peers' addresses.  Gossip forgets a dead speaker, although its node may keep its VIPs."""
        macs = self._dataplane.members.macs_by_address if self._dataplane.members else {}
        self._peers = {
            name: each for name, each in self._peers.items() if name in self._dataplane.availability.away
        }
        for member in self._dataplane.member_statuses:
            if member.name in macs and member.name != self._dataplane.hello.node:
                self._peers[member.name] = _Peer(TcpPort(member.address, member.port), macs[member.name])

    async def send(self, tests: Iterable[Test]) -> dict[tuple[str, TcpPort], Tally]:
        """Return the results for the nodes that this speaker reaches."""
        paths: dict[tuple[str, TcpPort], _Path] = {}
        syns: list[tuple[_Path, TcpPort]] = []
        for test in tests:
            paths |= {key: path for key in test.syns if (path := self._find_path(*key))}
            series = ([(paths[key], key[1])] * count for key, count in test.syns.items() if key in paths)
            syns += filter(None, chain(*zip_longest(*series)))  # in turns, so a rate limit favors no node
        tallies, replying = await self._exchange(syns)
        if silent := set(paths.values()) - replying:
            replying |= (await self._exchange([(path, path.control) for path in silent] * CONTROL_SYNS))[1]
        return {
            (node, port): tallies[path, port]
            for (node, port), path in paths.items()
            if path in replying and (path, port) in tallies
        }

    def _find_path(self, node: str, port: TcpPort) -> _Path | None:
        """Return the path on the VIP's subnet or, if this node has none, on that of the node's gossip."""
        own, peer = self._dataplane.addresses, self._peers.get(node)
        if own is None or peer is None:
            return None
        link = _find_link(own, port.address) or _find_link(own, peer.gossip.address)
        for address, mac in peer.macs.items():
            if link is not None and _find_link(own, text := str(_parse_address(address))) == link:
                return _Path(link, mac, TcpPort(text, peer.gossip.number))
        return None

    async def _exchange(
        self, syns: Iterable[tuple[_Path, TcpPort]]
    ) -> tuple[dict[tuple[_Path, TcpPort], Tally], set[_Path]]:
        """Send the SYNs.  Return the results of those that have left, and the paths with any reply."""
        tallies: dict[tuple[_Path, TcpPort], Tally] = {}
        replying: set[_Path] = set()

        async def send_from(link: LanLink, source: str, batch: list[tuple[_Path, TcpPort]]) -> None:
            with (
                suppress(OSError),
                closing(SynSender(link.name, _parse_address(source))) as sender,
                reserve_silent_ports(source, min(len(batch), MAX_SOURCE_PORTS)) as source_ports,
            ):
                frames = [
                    Syn(path.mac, ip_to_bytes(port.address), port.number, source_port)
                    for (path, port), source_port in zip(batch, cycle(source_ports))
                ]
                replies = await sender.send(frames, link.mac, SYN_TIMEOUT, self._ttl)
                replying.update(batch[reply.place][0] for reply in replies)
                accepted = Counter(batch[reply.place] for reply in replies if reply.accepted)
                tallies.update(
                    {key: Tally(sent, sent - accepted[key]) for key, sent in Counter(batch).items()}
                )

        batches: dict[tuple[LanLink, str], list[tuple[_Path, TcpPort]]] = defaultdict(list)
        for path, port in syns:
            if source := self._find_source(path.link, port.address):
                batches[path.link, source].append((path, port))
        async with trio.open_nursery() as nursery:
            for (link, source), batch in batches.items():
                nursery.start_soon(send_from, link, source, batch)
        return tallies, replying

    def _find_source(self, link: LanLink, target: str) -> str:
        """Return the link's address that shares the longest prefix with the target; "" if it has none."""
        own = (each.address for each in self._dataplane.own_addresses if each.interface == link.name)
        fitting = (each for each in own if (":" in each) == (":" in target))
        return min(
            fitting, key=lambda each: int(_parse_address(each)) ^ int(_parse_address(target)), default=""
        )


def _find_link(own: NodeAddresses, address: str) -> LanLink | None:
    names = {each.interface for each in own.subnets if _parse_address(address) in _parse_network(each.subnet)}
    return next((link for link in own.links if link.name in names), None)
