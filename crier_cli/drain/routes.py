"""Checks the BGP side of `crier drain` and `undrain`: to which peers the nodes announce a Service.

A drain has two stages.  First the node re-announces the routes with the community GRACEFUL_SHUTDOWN (RFC
8326), so that routers prefer other nodes.  At the end it withdraws them.  The checks read the `/routes`
document of each speaker.  A group is a set of addresses that move together.

A `CheckResult` has the `names` of the nodes or peers that it has found, and a `fault`, which is "" after a
success.  If FRR runs a node's sessions, its routes are not `visible`, and the fault is `ROUTES_UNKNOWN`,
which does not count as a failure.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import ip_address, ip_network

from crier.diagnosis.address_groups import AddressGroup
from crier.diagnosis.bgp_routes import ESTABLISHED
from crier.documents.speaker_documents import RoutesDocument, SpeakerDocument, SpeakerRoute, WhyDocument
from crier.inspect.cluster import Speaker
from crier_cli.common.cluster import fetch_from_speakers
from crier_cli.common.command import Command
from crier_cli.drain.steps import ROUTES_UNKNOWN, CheckResult, speaker_unreachable
from speaker.controlplane.bgp.service_routes import NotRouted


@dataclass(frozen=True, slots=True)
class Announcement:
    """The BGP peers to which a node announces an address, in established sessions."""

    peers: frozenset[str] = frozenset()
    graceful_shutdown: frozenset[str] = frozenset()
    """The peers that received the route with GRACEFUL_SHUTDOWN."""

    @property
    def normal_peers(self) -> frozenset[str]:
        """The peers that received the route without GRACEFUL_SHUTDOWN."""
        return self.peers - self.graceful_shutdown


@dataclass(frozen=True, slots=True)
class Announcements:
    """The announcements of some addresses at one moment."""

    nodes: Mapping[str, Mapping[str, Announcement]]
    """The announcement of each address by each node.  Nodes that do not announce the address are left out."""
    errors: Mapping[str, str]
    """Nodes whose routes are unknown, and the reason."""

    def list_other_nodes(self, group: AddressGroup, node: str) -> tuple[str, ...]:
        """Return the other nodes that announce all addresses of the group without GRACEFUL_SHUTDOWN."""
        announcing = [
            {name for name, announcement in self.nodes.get(address, {}).items() if announcement.normal_peers}
            for address in group.addresses
        ]
        return tuple(sorted(set.intersection(*announcing) - {node}))

    def announcement_by(self, address: str, node: str) -> Announcement:
        """Return the announcement of an address by one node; an empty one if there is none."""
        return self.nodes.get(address, {}).get(node, Announcement())


async def read_announcements(
    command: Command, speakers: Iterable[Speaker], addresses: Iterable[str]
) -> Announcements:
    """Fetch from the speakers to which peers they announce these addresses now."""
    documents, errors = await fetch_from_speakers(command, speakers, "/routes", RoutesDocument)
    errors |= {node: ROUTES_UNKNOWN for node, document in documents.items() if not document.visible}
    routes = {
        node: {route.prefix: route for route in document.routes} for node, document in documents.items()
    }
    nodes = {
        address: {
            node: announcement
            for node, routes_by_prefix in routes.items()
            if (announcement := _find_announcement(address, routes_by_prefix)).peers
        }
        for address in addresses
    }
    return Announcements(nodes, errors)


async def check_other_nodes_preferred(
    command: Command, speakers: Iterable[Speaker], group: AddressGroup, node: str
) -> CheckResult:
    """Check that another node announces the group, and `node` has sent all peers GRACEFUL_SHUTDOWN."""
    state = await read_announcements(command, speakers, group.addresses)
    others = ", ".join(state.list_other_nodes(group, node))
    if error := state.errors.get(node):
        return CheckResult(others, error if error == ROUTES_UNKNOWN else f"{node}: {error}")
    for address in group.addresses:
        if normal := state.announcement_by(address, node).normal_peers:
            return CheckResult(
                others, f"{_join(normal)} was not yet asked to prefer other nodes for {address}"
            )
    if others:
        return CheckResult(others)
    unknown = f"; no answer from {_join(state.errors)}" if state.errors else ""
    return CheckResult(fault=f"no other node announces {', '.join(group.addresses)}{unknown}")


async def check_withdrawn(
    command: Command, speakers: Iterable[Speaker], addresses: Iterable[str], node: str
) -> CheckResult:
    """Check that the node announces none of these addresses."""
    node_speakers = [speaker for speaker in speakers if speaker.node == node]
    state = await read_announcements(command, node_speakers, addresses)
    announced = [
        f"{address} to {_join(peers)}"
        for address in state.nodes
        if (peers := state.announcement_by(address, node).peers)
    ]
    fault = f"{node} still announces {'; '.join(announced[:3])}" if announced else ""
    return CheckResult(fault=state.errors.get(node, fault))


async def check_announced(
    command: Command, speakers: Iterable[Speaker], group: AddressGroup, node: str, drained: Iterable[str]
) -> CheckResult:
    """Check that the node announces the group in all established BGP sessions, without GRACEFUL_SHUTDOWN.

    The result names the peers that should have the routes.  There are none if the group has no BGP routes.

    `drained` are the addresses that the node gets back later.  An aggregate route that contains one of them
    keeps GRACEFUL_SHUTDOWN until then, which is no error.  Raises Unreachable.
    """
    node_speakers = [speaker for speaker in speakers if speaker.node == node]

    async def fetch[T](path: str, document_type: type[T]) -> T:
        documents, errors = await fetch_from_speakers(
            command, node_speakers, path, document_type, group.services
        )
        if node not in documents:
            raise speaker_unreachable(node, errors.get(node, "there is none"))
        return documents[node]

    # `/why` has the peers to which the speaker intends to announce each Service, or else an `objection`.
    services = (await fetch("/why", WhyDocument)).services
    placements = [services[key].bgp for key in group.services if key in services]
    peers = {peer for placement in placements for peer in placement.peers}
    # A drain labels the Node as excluded from load balancers.  The speaker has not seen the label go yet.
    if any(placement.objection == NotRouted.EXCLUDED.text for placement in placements):
        return CheckResult(fault=f"{node} does not know yet that it may announce the address")
    if not peers:
        return CheckResult()
    routes = await fetch("/routes", RoutesDocument)
    if not routes.visible:
        return CheckResult(_join(peers), ROUTES_UNKNOWN)
    sessions = (await fetch("/status", SpeakerDocument)).bgp
    established = peers & {session.peer for session in sessions if session.state == ESTABLISHED}
    if not established:
        return CheckResult(fault=f"{node} has no established session with {_join(peers)}")
    return _check_routes(routes, group, drained, planned=peers, established=established)


def _check_routes(
    routes: RoutesDocument,
    group: AddressGroup,
    drained: Iterable[str],
    *,
    planned: set[str],
    established: set[str],
) -> CheckResult:
    """Judge whether the established peers have the group's routes, without GRACEFUL_SHUTDOWN."""
    routes_by_prefix = {route.prefix: route for route in routes.routes}
    missing = set(established)
    for address in group.addresses:
        announcement = _find_announcement(address, routes_by_prefix, drained)
        if shut_down := announcement.graceful_shutdown:
            return CheckResult(fault=f"{_join(shut_down)} is still asked to prefer other nodes for {address}")
        missing -= announcement.peers  # one address is enough: a peer need not get all of the group
    fault = f"{', '.join(group.addresses)} is not yet announced to {_join(missing)}" if missing else ""
    return CheckResult(_join(planned), fault)


def _find_announcement(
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
