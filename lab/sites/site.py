"""Describes a small site at one moment.  Does no I/O.

    lan      172.30.0.0/24   fd00:c71e:7::/64   the nodes, the gateway and a client
    second   172.28.0.0/24   fd00:c71e:28::/64  some nodes, the gateway and a client
    routed   172.27.0.0/24   fd00:c71e:27::/64  no host has an address; gateway and client route it to `lan`
    cloud    203.0.113.0/24                     a rented node, which only a tunnel joins to the others

A further client is behind the gateway.  The pool lies in one of the first three.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

type Network = Literal["lan", "second", "routed", "cloud", ""]
type Kind = Literal["cable", "vlan", "bridge", "bond", "macvlan", "vpn", "containers"]

_PREFIXES: Final[Mapping[Network, tuple[str, str]]] = {
    "lan": ("172.30.0.", "fd00:c71e:7::"),
    "second": ("172.28.0.", "fd00:c71e:28::"),
    "routed": ("172.27.0.", "fd00:c71e:27::"),
    "cloud": ("203.0.113.", "2001:db8:c::"),
}
GATEWAY: Final = 1
NEIGHBOR: Final = 100
MACVLAN_POD: Final = 81
"""The last parts of these hosts' addresses."""


def make_addresses(network: Network, number: int) -> tuple[str, str]:
    """Return the IPv4 and the IPv6 address of a host."""
    ipv4, ipv6 = _PREFIXES[network]
    return f"{ipv4}{number}", f"{ipv6}{number}"


def add_prefixes(addresses: tuple[str, str], ipv4: int = 24, ipv6: int = 64) -> tuple[str, str]:
    return f"{addresses[0]}/{ipv4}", f"{addresses[1]}/{ipv6}"


@dataclass(frozen=True, slots=True)
class Interface:
    """An interface of a node.  A VLAN and a macvlan use the cable of the node's first interface."""

    name: str
    kind: Kind
    network: Network
    """Where its frames go; "" if no client is there."""
    addresses: tuple[str, ...] = ()
    is_plugged: bool = True

    def __str__(self) -> str:
        words = self.name, self.kind, self.network, *self.addresses, "" if self.is_plugged else "UNPLUGGED"
        return " ".join(filter(None, words))


@dataclass(frozen=True, slots=True)
class Node:
    """A node.  Its first interface has the default route."""

    number: int
    interfaces: tuple[Interface, ...]
    is_on: bool = True
    has_speaker: bool = False

    @property
    def name(self) -> str:
        return f"node-{self.number}"

    @property
    def main(self) -> Interface:
        return self.interfaces[0]

    @property
    def has_macvlan_pod(self) -> bool:
        return any(each.kind == "macvlan" for each in self.interfaces)

    def has_carrier(self, interface: Interface) -> bool:
        return (self.main if interface.kind in ("vlan", "macvlan") else interface).is_plugged

    def list_gateways(self) -> list[str]:
        """Return the default gateways.  The kernel drops a route together with the address in its subnet."""
        gateways = make_addresses(self.main.network, GATEWAY)
        return [each for each in gateways if any(own.startswith(each[:-1]) for own in self.main.addresses)]


class Service(NamedTuple):
    """A LoadBalancer Service."""

    name: str
    vips: tuple[str, ...]
    pod_nodes: tuple[str, ...]
    is_local: bool


class Visit(NamedTuple):
    """A client's connection to a VIP."""

    client: Literal["neighbor", "remote", "macvlan-pod"]
    service: str
    vip: str


@dataclass(frozen=True, slots=True)
class Site:
    """The nodes, and how the cluster is configured."""

    nodes: tuple[Node, ...]
    pool: Network
    services: tuple[Service, ...]
    advertised: tuple[str, ...]
    """The `interfaces` of the L2Advertisement."""
    rp_filter: int
    has_fabric: bool
    """True if the cluster itself uses a further network, which also stands for the tunnel to the cloud."""

    @property
    def clients_network(self) -> Network:
        """Where hosts ask for the VIPs."""
        return "second" if self.pool == "second" else "lan"

    def list_visits(self) -> Iterator[Visit]:
        has_pod_client = any(each.has_macvlan_pod and each.is_on for each in self.nodes)
        for service in self.services:
            for vip in service.vips:
                yield Visit("neighbor", service.name, vip)
                yield Visit("remote", service.name, vip)
                if has_pod_client:
                    yield Visit("macvlan-pod", service.name, vip)

    def list_able_nodes(self, service: str) -> list[Node]:
        """Return the nodes on which a speaker and a pod of the Service run."""
        names = next(each.pod_nodes for each in self.services if each.name == service)
        return [each for each in self.nodes if each.is_on and each.has_speaker and each.name in names]

    def __str__(self) -> str:
        lines = [
            f"pool in {self.pool}, interfaces {list(self.advertised)}, rp_filter {self.rp_filter}"
            + ", with a fabric" * self.has_fabric,
            *(f"  {each}" for each in self.services),
        ]
        for node in self.nodes:
            state = "off" if not node.is_on else "runs" if node.has_speaker else "no speaker"
            lines.append(f"  {node.name} ({state}): {'; '.join(map(str, node.interfaces))}")
        return "\n".join(lines)


class Step(NamedTuple):
    """An event, and the site after it."""

    event: str
    site: Site
