"""Plans symmetric routing: finds the interface of each pool's gateway, and decides which gateways are used.

With `crier.dev/gateways`, replies from a pool's VIPs leave by the pool's gateway.  An *uplink* is such a
gateway on one interface of this node.  It becomes a *return path* when it replies to ARP or NDP and has a
number, which identifies it in fwmarks and selects its routing table.  A `Gateway` is a router's address with
its subnet (`network`), such as 192.0.2.1/24.  Does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_network
from typing import Final, NamedTuple

from crier.documents.speaker_documents import GatewayStatus
from crier.kube.model.addresses import Network
from crier.kube.model.advertisement import L2Advertisement
from crier.kube.model.gateways import Gateway, InvalidGateways, parse_gateways
from crier.kube.model.pool import Pool
from speaker.ipc.messages import LanLink, NodeAddresses

GATEWAY_GRACE_PERIOD: Final = 10.0
"""Seconds for which a gateway may be silent or without an interface.  A link that flaps takes less."""


class Uplink(NamedTuple):
    """A gateway on one interface.  Several pools can have the same."""

    gateway: Gateway
    interface: str
    ifindex: int

    @property
    def key(self) -> str:
        return f"{self.gateway}%{self.interface}"


class PoolGateway(NamedTuple):
    """One gateway of one pool, as this node reaches it."""

    pool: str
    gateway: Gateway
    uplink: Uplink | None
    """None if this node should be on the gateway's network, but has no interface for it."""
    networks: tuple[Network, ...]
    """The pool's addresses, except those in the subnet of another of its gateways."""


class ReturnPath(NamedTuple):
    """An uplink that is in use, with its number and the addresses of all pools that it serves."""

    number: int
    uplink: Uplink
    networks: frozenset[Network]


def read_annotations(
    texts: Mapping[str, str], before: Mapping[str, tuple[Gateway, ...]]
) -> dict[str, tuple[Gateway, ...]]:
    """Parse each pool's gateways.  After a typo, which the controller reports, those of `before` stay."""
    found = {pool: before.get(pool, ()) for pool in texts}
    for pool, text in texts.items():
        with suppress(InvalidGateways):
            found[pool] = parse_gateways(text)
    return found


def locate_gateways(
    pool: Pool,
    gateways: Collection[Gateway],
    ads: Collection[L2Advertisement],
    own: NodeAddresses,
    known_subnets: Collection[Network],
) -> Iterator[PoolGateway]:
    """Yield those of a pool's gateways that this node should use, each with its interface if it has one.

    `ads`: the L2Advertisements that select the pool and this node.  `own`: this node's interfaces and
    subnets.  `known_subnets`: the subnets of all nodes.
    """
    links = _select_links(ads, own)
    if not links and any(ad.interfaces for ad in ads):
        return  # the node has none of the named interfaces, so it is not on the pool's network
    connected_links = {gateway: _find_connected(gateway, pool, links, own) for gateway in gateways}
    for gateway, link in connected_links.items():
        alternatives = [other for other in gateways if other != gateway and other.version == gateway.version]
        networks = _list_served_networks(pool, gateway, alternatives)
        uses_alternative = any(connected_links[other] is not None for other in alternatives)
        is_in_node_subnet = any(gateway.ip in subnet for subnet in known_subnets)
        is_for_other_nodes = link is None and (uses_alternative or is_in_node_subnet)  # as in another rack
        if not networks or is_for_other_nodes:
            continue
        # A node needs no address in the gateway's subnet, if it is clear which interface leads there.
        outgoing = link or _find_unnumbered(links, ads, own)
        uplink = Uplink(gateway, outgoing.name, outgoing.index) if outgoing else None
        yield PoolGateway(pool.name, gateway, uplink, networks)


def _select_links(ads: Collection[L2Advertisement], own: NodeAddresses) -> list[LanLink]:
    return [link for link in own.links if not ads or any(ad.selects_interface(link.name) for ad in ads)]


def _list_served_networks(pool: Pool, gateway: Gateway, others: Collection[Gateway]) -> tuple[Network, ...]:
    """Return the pool's networks for a gateway: all of its IP version, except those of other gateways."""
    return tuple(
        network
        for network in pool.networks
        if network.version == gateway.version
        and (network.overlaps(gateway.network) or not any(network.overlaps(each.network) for each in others))
    )


def _find_connected(
    gateway: Gateway, pool: Pool, links: Iterable[LanLink], own: NodeAddresses
) -> LanLink | None:
    """Return the interface with the gateway's subnet; for a link-local gateway, with the pool's."""
    wanted = pool.networks if gateway.ip.is_link_local else (ip_network(gateway.ip),)
    names = {each.interface for each in own.subnets if any(map(ip_network(each.subnet).overlaps, wanted))}
    return next((link for link in links if link.name in names), None)


def _find_unnumbered(
    links: list[LanLink], ads: Iterable[L2Advertisement], own: NodeAddresses
) -> LanLink | None:
    """Return the only interface that the L2Advertisements name, or else the only one without an address."""
    if len(links) > 1 or not any(ad.interfaces for ad in ads):
        numbered = {each.interface for each in own.subnets}
        links = [link for link in links if link.name not in numbered]
    return links[0] if len(links) == 1 else None


class ReturnPathPlanner:
    """Chooses the gateways that reply to ARP or NDP, and gives each a stable number for its marks."""

    def __init__(self, max_gateways: int, numbers: Mapping[str, int]) -> None:
        """Start with the `numbers` that the previous speaker has given to its uplinks."""
        self._max_gateways = max_gateways
        self.numbers = {key: number for key, number in numbers.items() if number <= max_gateways}
        """Open flows have the number of their uplink in their marks, so it stays as long as possible."""
        self._taken: Mapping[int, str] = {}
        """The numbers whose marks other programs use, each with the reason."""
        self._replied_at: dict[str, float] = {}
        """When each uplink's gateway has last replied, by `Uplink.key`."""
        self._unusable_since: dict[tuple[str, Gateway], float] = {}

    def avoid_numbers(self, taken: Mapping[int, str]) -> None:
        """Stop using the numbers whose marks other programs use.  `taken` has the reason for each."""
        self._taken = taken
        self.numbers = {key: number for key, number in self.numbers.items() if number not in taken}

    def plan(
        self, wanted: Collection[PoolGateway], replying: Iterable[Uplink], now: float
    ) -> list[ReturnPath]:
        """Return the paths whose gateway has replied lately.  A silent one would black-hole the replies."""
        self._replied_at = {
            key: at for key, at in self._replied_at.items() if now < at + GATEWAY_GRACE_PERIOD
        }
        self._replied_at |= {uplink.key: now for uplink in replying}
        networks: dict[Uplink, set[Network]] = {}
        for each in wanted:
            if each.uplink is not None and each.uplink.key in self._replied_at:
                networks.setdefault(each.uplink, set()).update(each.networks)
        return [
            ReturnPath(number, uplink, frozenset(of_uplink))
            for uplink, of_uplink in networks.items()
            if (number := self.numbers.get(uplink.key) or self._assign_number(uplink))
        ]

    def _assign_number(self, uplink: Uplink) -> int | None:
        """Assign a number that no uplink of this IP version has had, or else that of a silent uplink."""
        is_ipv6 = ":" in uplink.key
        key_by_number = {number: key for key, number in self.numbers.items() if (":" in key) == is_ipv6}
        free = [
            each
            for each in range(1, self._max_gateways + 1)
            if key_by_number.get(each) not in self._replied_at and each not in self._taken
        ]
        never_used = [each for each in free if each not in key_by_number]
        number = min(never_used or free, default=None)
        if number is not None:
            self.numbers.pop(key_by_number.get(number, ""), None)
            self.numbers[uplink.key] = number
        return number

    def list_statuses(
        self, wanted: Collection[PoolGateway], error: str, now: float
    ) -> tuple[GatewayStatus, ...]:
        """Return the status of each gateway.  `error`: why the kernel has refused the last plan, or ""."""
        before, self._unusable_since = self._unusable_since, {}
        found = []
        for each in wanted:
            state, name = self._find_state(each.uplink, error), (each.pool, each.gateway)
            if state != "active":
                since = self._unusable_since[name] = before.get(name, now)
                state = state if now >= since + GATEWAY_GRACE_PERIOD else "waiting"
            interface = each.uplink.interface if each.uplink else ""
            reason = "; ".join(sorted(set(self._taken.values()))) if state == "mark_conflict" else error
            found.append(GatewayStatus(each.pool, str(each.gateway), interface, state, reason))
        return tuple(found)

    def _find_state(self, uplink: Uplink | None, error: str) -> str:
        if uplink is None:
            return "no_interface"
        if error:
            return "refused"
        if uplink.key not in self._replied_at:
            return "no_reply"
        if uplink.key in self.numbers:
            return "active"
        return "mark_conflict" if self._taken else "no_mark"  # no number is left for it
