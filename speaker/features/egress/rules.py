"""Builds the nftables table of egress SNAT, which gives pods their Service's VIP as source.  Does no I/O.

All nodes SNAT to the same VIP, and a reply finds its node by its destination port.  So each node *claims* its
own source ports (`ports.py`), and the rules assign only those.

The chains, in the order in which the first packet of a flow passes them (brackets: only if needed):

    outgoing            accepts packets that do not leave by a LAN interface, or that are for a Service
    ipv4, ipv6          accepts packets for nodes and pods, and looks up the source in the map of pods
    [to-SERVICE]        applies `crier.dev/egress-to` and `crier.dev/egress-except`
    [udp-SERVICE]       preserves the Service's own UDP ports
    from-VIP            SNATs, with a source port that this node has claimed
    [burst-from-VIP]    the same with the reserve ports, above a rate of new flows

A new pod can send before the API has its IP address.  While such a pod is *expected*, the chain `wait-ipv4`
or `wait-ipv6` drops the packets of unknown sources for a while, so that no flow starts with a wrong source.

`accept` leaves a packet to the network plugin's NAT, which comes next.

Each rule is a byte string: `+` joins its encoded nftables expressions, the matches first and the action last.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from socket import IPPROTO_SCTP, IPPROTO_TCP, IPPROTO_UDP
from typing import Final, NamedTuple

from crier.kube.model.addresses import Address, Network
from crier.net.nftables import expressions as nft
from crier.net.nftables import lease
from crier.net.nftables.attributes import Verdict
from crier.net.nftables.expressions import FAMILIES, Family, Meta
from crier.net.nftables.intervals import list_bounds, list_intervals
from crier.net.nftables.ruleset import (
    BYTEORDER_HOST_ENDIAN,
    NF_INET_POST_ROUTING,
    Element,
    Hook,
    Set,
    SetFlag,
    SetType,
    Table,
)
from crier.net.route_lookup import NextHop

HOOK: Final = Hook("nat", NF_INET_POST_ROUTING, priority=90)
"""Network plugins masquerade at priority 100."""
MAX_WAITING: Final = 4096
"""Size of the sets `seen` and `waiting`, which have the unknown sources."""
WAIT_TIME: Final = 30
"""Longest time in seconds for which the new flows of one source wait, unless the set `seen` is full."""
SEEN_TIME: Final = 3600
"""An unknown source that has been silent for this many seconds waits again."""
_WITH_PORTS: Final = (IPPROTO_TCP, IPPROTO_UDP, IPPROTO_SCTP)
_BURST_RATE_DIVISOR: Final = 8
"""New flows count as a burst above this rate per minute: the ports outside the reserve, divided by this."""


class SourcePorts(NamedTuple):
    """The source ports of one VIP that this node gives to new flows.

    A node that alone sends from the VIP has `preserved` ports.  A node that shares the VIP with others may
    have a `reserve`.  No node has both.
    """

    assignable: tuple[range, ...]
    """The ports that SNAT assigns to a flow whose own port it does not preserve."""
    preserved: tuple[range, ...] = ()
    """A flow keeps its own source port if that is in one of these ranges, and free."""
    reserve: tuple[range, ...] = ()
    """The part of `assignable` that only the flows of a burst get.  These ports are usually idle, so the node
    can release them at once when another node needs ports.
    """

    @property
    def total(self) -> int:
        return sum(map(len, self.assignable))


class PodSnat(NamedTuple):
    """The SNAT for the flows from one IP address of a pod."""

    address: Address | None
    """The VIP; None if new flows must wait, because there is no VIP or no source port yet."""
    service: str = ""
    destinations: tuple[Network, ...] = ()
    """The networks of `crier.dev/egress-to`; empty for all."""
    udp_ports: tuple[tuple[range, range], ...] = ()
    """Ranges of the Service's UDP ports, which a flow preserves, each with the range to use if the port is
    taken.  Always empty if `address` is None, so the chain `udp-SERVICE` exists whenever a rule names it.
    """
    exceptions: tuple[Network, ...] = ()
    """The networks of `crier.dev/egress-except`."""

    def selects_destination(self, destination: Address) -> bool:
        """Return whether the Service's annotations ask for SNAT to a destination."""
        is_named = not self.destinations or any(destination in each for each in self.destinations)
        return is_named and not any(destination in each for each in self.exceptions)


class ClusterBoundary(NamedTuple):
    """Tells the destinations inside the cluster, which get no SNAT, from those outside."""

    interfaces: frozenset[str] = frozenset()
    """The interfaces that lead to a LAN."""
    inside: frozenset[Network] = frozenset()
    """The addresses of nodes, and the ranges of pods."""
    next_hops: frozenset[Address] = frozenset()
    """A route by way of one of these leads to the pods of another node."""
    subnets: tuple[tuple[Network, str], ...] = ()
    """The directly connected subnets, each with its interface."""

    def is_outside(self, destination: Address) -> bool:
        """Return False for a node or a pod range.  The route to any other may still lead to a node."""
        bounds = list_bounds(self.inside, destination.version)
        # `bounds` has the starts and ends of the intervals in turn, so an odd position is inside an interval.
        return destination not in self.next_hops and bisect(bounds, int(destination)) % 2 == 0

    def is_inside_cluster(self, network: Network) -> bool:
        """Return whether all of a network is `inside`."""
        bounds = list_bounds(self.inside, network.version)
        first, last = (bisect(bounds, int(network[index])) for index in (0, -1))
        return first == last and first % 2 == 1

    def leads_outside(self, next_hop: NextHop) -> bool:
        return next_hop.interface in self.interfaces and next_hop.gateway not in self.next_hops


class SnatPlan(NamedTuple):
    """Everything from which the table is built."""

    pod_snats: Mapping[Address, PodSnat]
    """By the IP address of the pod."""
    pods: Iterable[Address]
    """The IP addresses of all pods of this node."""
    ports: Mapping[Address, SourcePorts]
    boundary: ClusterBoundary
    expects_pod: bool = False
    """True while a pod that must send from an address has no known IP address."""
    pod_generation: int = 0
    """Grows with each such pod, and resets the waiting: the pod may get the IP address of a source that has
    waited already.
    """


def build_table(wanted: SnatPlan, lease_time: int) -> Table:
    """Return the table.  It translates new flows for `lease_time` seconds after its lease was renewed."""
    boundary = wanted.boundary
    lans = frozenset(Element(nft.ifname_key(name)) for name in boundary.interfaces)
    sets = {
        lease.NAME: lease.make_set(lease_time),
        "lans": Set(SetType(nft.TYPE_IFNAME, nft.IFNAMSIZ, byteorder=BYTEORDER_HOST_ENDIAN), lans),
    }
    chains = {"outgoing": _OUTGOING}
    for version, family in FAMILIES.items():
        sets |= _list_sets(wanted, version)
        chains[family.name] = _build_pod_chain(family, expects_pod=wanted.expects_pod)
        chains[f"wait-{family.name}"] = _build_wait_chain(family)
    for address, ports in wanted.ports.items():
        chains |= _list_snat_chains(address, ports)
    by_service = {(pod.version, pod_snat.service): pod_snat for pod, pod_snat in wanted.pod_snats.items()}
    for (version, _), pod_snat in by_service.items():
        if pod_snat.destinations or pod_snat.exceptions:
            chains[_name_chain(version, pod_snat)] = _build_destination_chain(version, pod_snat)
        if pod_snat.address is not None and pod_snat.udp_ports:
            name = _name_snat_chain(version, pod_snat)
            chains[name] = _build_udp_chain(pod_snat.address, pod_snat.udp_ports)
    return Table(sets, chains, {"outgoing": HOOK})


# ---------------------------------------------------------------------------------------------------- sets


def _list_sets(wanted: SnatPlan, version: int) -> dict[str, Set]:
    family = FAMILIES[version]
    plain = SetType(family.address_type, family.size)
    growing = plain._replace(flags=SetFlag.TIMEOUT | SetFlag.EVAL, size=MAX_WAITING)
    pod_snats = {pod.packed: pod_snat for pod, pod_snat in wanted.pod_snats.items() if pod.version == version}
    by_service = {pod_snat.service: pod_snat for pod_snat in pod_snats.values()}
    chains = {service: _name_chain(version, pod_snat) for service, pod_snat in by_service.items()}
    pods_without_snat = {pod.packed for pod in wanted.pods if pod.version == version} - pod_snats.keys()
    pods = [Element(key, Verdict.GOTO, chains[pod_snat.service]) for key, pod_snat in pod_snats.items()]
    pods += (Element(key, Verdict.ACCEPT) for key in pods_without_snat)
    inside, next_hops = _list_boundary_elements(wanted.boundary, version)
    sets = {
        "pods": Set(plain._replace(flags=SetFlag.MAP), frozenset(pods)),
        "inside": Set(plain._replace(flags=SetFlag.INTERVAL), inside),
        "nodes": Set(plain, next_hops),
        # The kernel fills these two sets, in the wait chain.  A new `version` empties them.
        "seen": Set(growing._replace(timeout=SEEN_TIME), version=wanted.pod_generation),
        "waiting": Set(growing._replace(timeout=WAIT_TIME), version=wanted.pod_generation),
    }
    return {f"{name}-{family.name}": each for name, each in sets.items()}


@lru_cache(maxsize=2)
def _list_boundary_elements(
    boundary: ClusterBoundary, version: int
) -> tuple[frozenset[Element], frozenset[Element]]:
    next_hops = (Element(each.packed) for each in boundary.next_hops if each.version == version)
    return list_intervals(boundary.inside, version), frozenset(next_hops)


# -------------------------------------------------------------------------------------------------- chains

_OUTGOING: Final = (
    nft.meta(Meta.NFPROTO) + nft.not_in_set(lease.NAME) + nft.ACCEPT,
    nft.meta(Meta.OIFNAME) + nft.not_in_set("lans") + nft.ACCEPT,
    nft.ct_status_dnat() + nft.ACCEPT,  # it is for a Service
    *(nft.meta_nfproto(family) + nft.goto(family.name) for family in FAMILIES.values()),
)


@lru_cache(maxsize=4096)
def _name_address(address: Address) -> str:
    return f"from-{address}".replace(":", "_")


def _name_chain(version: int, pod_snat: PodSnat) -> str:
    """Return the chain that gets the flows of a pod."""
    if pod_snat.destinations or pod_snat.exceptions:
        return f"to-{pod_snat.service}-{FAMILIES[version].name}"
    return _name_snat_chain(version, pod_snat)


def _name_snat_chain(version: int, pod_snat: PodSnat) -> str:
    """Return the chain that gets a pod's flows to the selected destinations."""
    family = FAMILIES[version].name
    if pod_snat.udp_ports:
        return f"udp-{pod_snat.service}-{family}"
    return f"wait-{family}" if pod_snat.address is None else _name_address(pod_snat.address)


@lru_cache
def _build_pod_chain(family: Family, *, expects_pod: bool) -> tuple[bytes, ...]:
    """Return the rules that skip destinations in the cluster, and jump to the chain of the packet's pod."""
    is_family = nft.meta_nfproto(family)
    known = (
        is_family + nft.daddr(family) + nft.in_set(f"inside-{family.name}") + nft.ACCEPT,
        is_family + nft.rt_nexthop(family) + nft.in_set(f"nodes-{family.name}") + nft.ACCEPT,
        is_family + nft.saddr(family) + nft.vmap(f"pods-{family.name}"),
    )
    # A source that is no known pod waits, unless the packet comes from a LAN or from the node itself.
    unknown = (
        nft.meta(Meta.IIFNAME) + nft.in_set("lans") + nft.ACCEPT,
        nft.fib_saddr_type_local() + nft.ACCEPT,
        nft.goto(f"wait-{family.name}"),
    )
    return known + unknown if expects_pod else known


@lru_cache
def _build_wait_chain(family: Family) -> tuple[bytes, ...]:
    """Return rules that drop first packets.  Those leave no conntrack entry, so a retry comes here again."""
    source = nft.meta_nfproto(family) + nft.saddr(family)
    seen, waiting = f"seen-{family.name}", f"waiting-{family.name}"
    return (
        # A source enters `waiting` only when it is first seen, and is dropped until that entry expires.
        # If `seen` has no room for it, it then enters again.
        source + nft.not_in_set(seen) + nft.saddr(family) + nft.add(waiting),
        source + nft.update(seen),
        source + nft.in_set(waiting) + nft.DROP,
    )


@lru_cache(maxsize=1024)
def _build_destination_chain(version: int, pod_snat: PodSnat) -> tuple[bytes, ...]:
    to_snat = nft.goto(_name_snat_chain(version, pod_snat))
    excepted = (nft.daddr_in(each) + nft.ACCEPT for each in pod_snat.exceptions if each.version == version)
    named = (nft.daddr_in(each) + to_snat for each in pod_snat.destinations if each.version == version)
    return (*excepted, *named) if pod_snat.destinations else (*excepted, to_snat)


@lru_cache(maxsize=512)
def _build_udp_chain(address: Address, ports: tuple[tuple[range, range], ...]) -> tuple[bytes, ...]:
    udp = nft.meta_l4proto(IPPROTO_UDP)
    preserving = (udp + nft.sport_in(own) + nft.snat(address, possible) for own, possible in ports)
    return *preserving, nft.goto(_name_address(address))


@lru_cache(maxsize=512)
def _list_snat_chains(address: Address, ports: SourcePorts) -> Mapping[str, tuple[bytes, ...]]:
    """Return the chain that SNATs to a VIP and, if there are reserve ports, the chain for bursts."""
    name = _name_address(address)
    preserving = (
        nft.meta_l4proto(protocol) + nft.sport_in(each) + nft.snat(address, each)
        for protocol in _WITH_PORTS
        for each in ports.preserved
    )
    # `preserved` and `reserve` exclude each other, so the chains with a reserve need no `preserving` rules.
    if not ports.reserve:
        return {name: (*preserving, *_distribute_over_ranges(address, ports.assignable))}
    steady = tuple(each for each in ports.assignable if each not in ports.reserve)
    # The limit lets `rate` flows pass at once, and `rate` more each minute.  conntrack keeps a closed
    # connection for two minutes, so short flows occupy at most 3 * `rate` ports, 3/8 of the steady ones.
    # That leaves enough free for the kernel, which tries only some ports.  Further flows get the reserve.
    rate = max(1, sum(map(len, steady)) // _BURST_RATE_DIVISOR)
    overflow = nft.limit_rate_over(per_minute=rate, burst=rate) + nft.goto(f"burst-{name}")
    return {
        name: (overflow, *_distribute_over_ranges(address, steady)),
        f"burst-{name}": tuple(_distribute_over_ranges(address, ports.reserve)),
    }


def _distribute_over_ranges(address: Address, ranges: tuple[range, ...]) -> Iterator[bytes]:
    """Yield rules that give each range a part of the flows that fits its size."""
    protocols = [nft.meta_l4proto(each) for each in (*_WITH_PORTS, FAMILIES[address.version].icmp)]
    ports_left = sum(map(len, ranges))
    for each in ranges:
        chance = nft.numgen_random(ports_left, below=len(each)) if len(each) < ports_left else b""
        snat = nft.snat(address, each)
        yield from (protocol + chance + snat for protocol in protocols)
        ports_left -= len(each)
