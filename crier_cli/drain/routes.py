"""Finds out to which BGP peers the nodes announce addresses, and whether those have noticed a drain."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import ip_address, ip_network
from typing import TypeVar

from crier.diagnosis.address_groups import AddressGroup
from crier.diagnosis.bgp_routes import ESTABLISHED
from crier.inspect.cluster import Speaker
from crier.inspect.speaker_documents import RoutesDocument, SpeakerDocument, SpeakerRoute, WhyDocument
from crier_cli.common.cluster import ask_all
from crier_cli.common.command import Command
from crier_cli.drain.steps import INVISIBLE, Result, no_answer
from speaker.controlplane.bgp.routes import NotRouted

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Announcement:
    """The BGP peers to which a node announces an address, in established sessions."""

    peers: frozenset[str] = frozenset()
    graceful_shutdown: frozenset[str] = frozenset()
    """Those of `peers` that received the route with GRACEFUL_SHUTDOWN (RFC 8326), so that they prefer other
    nodes."""

    @property
    def normal(self) -> frozenset[str]:
        """Those of `peers` that received the route without GRACEFUL_SHUTDOWN."""
        return self.peers - self.graceful_shutdown


@dataclass(frozen=True, slots=True)
class Announcements:
    """The announcements of some addresses at one moment."""

    nodes: Mapping[str, Mapping[str, Announcement]]
    """The announcement of each address by each node.  Nodes that do not announce the address are left out."""
    errors: Mapping[str, str]
    """Nodes whose routes are unknown, and the reason."""

    def others(self, group: AddressGroup, node: str) -> tuple[str, ...]:
        """Return the other nodes that announce all addresses of the group without GRACEFUL_SHUTDOWN."""
        announcing = [
            {name for name, found in self.nodes.get(address, {}).items() if found.normal}
            for address in group.addresses
        ]
        return tuple(sorted(set.intersection(*announcing) - {node}))

    def at(self, address: str, node: str) -> Announcement:
        return self.nodes.get(address, {}).get(node, Announcement())


async def read_announcements(
    command: Command, speakers: Iterable[Speaker], addresses: Iterable[str]
) -> Announcements:
    documents, errors = await ask_all(command, speakers, "/routes", RoutesDocument)
    errors |= {node: INVISIBLE for node, document in documents.items() if not document.visible}
    routes = {
        node: {route.prefix: route for route in document.routes} for node, document in documents.items()
    }
    nodes = {
        address: {
            node: found for node, known in routes.items() if (found := _announcement(address, known)).peers
        }
        for address in addresses
    }
    return Announcements(nodes, errors)


async def check_last_resort(
    command: Command, speakers: Iterable[Speaker], group: AddressGroup, node: str
) -> Result:
    """Check that another node announces the group, and that all BGP peers prefer other nodes to this one."""
    state = await read_announcements(command, speakers, group.addresses)
    others = ", ".join(state.others(group, node))
    if error := state.errors.get(node):
        return Result(others, error if error == INVISIBLE else f"{node}: {error}")
    for address in group.addresses:
        if normal := state.at(address, node).normal:
            return Result(others, f"{_join(normal)} was not yet asked to prefer other nodes for {address}")
    if others:
        return Result(others)
    unknown = f"; no answer from {_join(state.errors)}" if state.errors else ""
    return Result(fault=f"no other node announces {', '.join(group.addresses)}{unknown}")


async def check_withdrawn(
    command: Command, speakers: Iterable[Speaker], addresses: Iterable[str], node: str
) -> Result:
    """Check that the node announces none of these addresses."""
    here = [speaker for speaker in speakers if speaker.node == node]
    state = await read_announcements(command, here, addresses)
    announced = [
        f"{address} to {_join(peers)}" for address in state.nodes if (peers := state.at(address, node).peers)
    ]
    fault = f"{node} still announces {'; '.join(announced[:3])}" if announced else ""
    return Result(fault=state.errors.get(node, fault))


async def check_announced(
    command: Command, speakers: Iterable[Speaker], group: AddressGroup, node: str, drained: Iterable[str]
) -> Result:
    """Check that the node announces the group in all established BGP sessions, without GRACEFUL_SHUTDOWN.

    The result names the peers that should have the routes.  There are none if the group has no BGP routes.

    `drained`: addresses that the node gets back later.  An aggregate route that contains one of them keeps
    GRACEFUL_SHUTDOWN until then, which is no error.  Raises Unreachable.
    """
    here = [speaker for speaker in speakers if speaker.node == node]

    async def ask(path: str, form: type[T]) -> T:
        documents, errors = await ask_all(command, here, path, form, group.services)
        if node not in documents:
            raise no_answer(node, errors.get(node, "there is none"))
        return documents[node]

    services = (await ask("/why", WhyDocument)).services
    placements = [services[key].bgp for key in group.services if key in services]
    peers = {peer for placement in placements for peer in placement.peers}
    if any(placement.objection == NotRouted.EXCLUDED.text for placement in placements):
        return Result(fault=f"{node} does not know yet that it may announce the address")
    if not peers:
        return Result()
    routes = await ask("/routes", RoutesDocument)
    if not routes.visible:
        return Result(_join(peers), INVISIBLE)
    sessions = (await ask("/status", SpeakerDocument)).bgp
    established = peers & {session.peer for session in sessions if session.state == ESTABLISHED}
    if not established:
        return Result(fault=f"{node} has no established session with {_join(peers)}")
    return _judge_routes(routes, group, drained, planned=peers, established=established)


def _judge_routes(
    routes: RoutesDocument,
    group: AddressGroup,
    drained: Iterable[str],
    *,
    planned: set[str],
    established: set[str],
) -> Result:
    """Judge whether the established peers have the group's routes, without GRACEFUL_SHUTDOWN."""
    known = {route.prefix: route for route in routes.routes}
    missing = set(established)
    for address in group.addresses:
        found = _announcement(address, known, drained)
        if asked := found.graceful_shutdown:
            return Result(fault=f"{_join(asked)} is still asked to prefer other nodes for {address}")
        missing -= found.peers
    fault = f"{', '.join(group.addresses)} is not yet announced to {_join(missing)}" if missing else ""
    return Result(_join(planned), fault)


def _announcement(
    address: str, routes: Mapping[str, SpeakerRoute], drained: Iterable[str] = ()
) -> Announcement:
    """Combine all routes that contain the address.

    GRACEFUL_SHUTDOWN is ignored on a route that also contains one of the `drained` addresses.
    """
    peers: set[str] = set()
    graceful_shutdown: set[str] = set()
    ip = ip_address(address)
    for length in range(ip.max_prefixlen + 1):  # the route may be an aggregate
        network = ip_network((ip, length), strict=False)
        if route := routes.get(str(network)):
            peers.update(route.peers)
            if not any(ip_address(other) in network for other in drained):
                graceful_shutdown.update(route.graceful_shutdown)
    return Announcement(frozenset(peers), frozenset(graceful_shutdown))


def _join(names: Iterable[str]) -> str:
    return ", ".join(sorted(names))
