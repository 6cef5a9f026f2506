"""Says which sets and chains a node's table has.  Does no I/O.

    outgoing ---> ipv4 ---> by the pod: [to-SERVICE] -> [udp-SERVICE] -> from-ADDRESS -> [burst-from-ADDRESS]
                       \\--> an unknown source, while a pod is expected: wait-ipv4    drops for a while

Only the first packet of a flow comes here.  `accept` leaves it to the network plugin, which comes next.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from socket import IPPROTO_SCTP, IPPROTO_TCP, IPPROTO_UDP
from typing import Final, NamedTuple

from crier.kube.model.addresses import Address, Network
from crier.net.nftables import expressions as nft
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
"""Limit for the sources that wait."""
WAIT_TIME: Final = 30
"""Longest time in seconds for which the new flows of one source wait."""
SEEN_TIME: Final = 3600
"""A source that has been silent for so many seconds waits again."""
LEASE: Final = "lease"
"""The set whose elements expire if no speaker renews them.  Then the table translates no new flow."""
LEASE_ELEMENTS: Final = frozenset(Element(bytes([family.nfproto])) for family in FAMILIES.values())
_WITH_PORTS: Final = (IPPROTO_TCP, IPPROTO_UDP, IPPROTO_SCTP)


class SourcePorts(NamedTuple):
    """The ports of one address that this node gives to new flows."""

    shared_out: tuple[range, ...]
    """A flow gets one of these, unless it keeps its own."""
    kept: tuple[range, ...] = ()
    """A flow keeps such a port if it is free."""
    reserve: tuple[range, ...] = ()
    """The part of `shared_out` that only the flows of a burst get."""

    @property
    def total(self) -> int:
        return sum(map(len, self.shared_out))


class Sender(NamedTuple):
    """Says how the flows from one IP address of a pod leave."""

    address: Address | None
    """Their new source; None if they must wait for it."""
    service: str = ""
    destinations: tuple[Network, ...] = ()
    udp_ports: tuple[tuple[range, range], ...] = ()
    """A flow keeps these ports of its own Service.  If one is not free, it gets one of the second range."""
    exceptions: tuple[Network, ...] = ()

    def selects(self, destination: Address) -> bool:
        """Return whether the Service's annotations ask for SNAT to a destination."""
        is_named = not self.destinations or any(destination in each for each in self.destinations)
        return is_named and not any(destination in each for each in self.exceptions)


class Surroundings(NamedTuple):
    """Says which flows leave the cluster."""

    interfaces: frozenset[str] = frozenset()
    """Those that lead to a LAN."""
    inside: frozenset[Network] = frozenset()
    """The addresses of nodes, and the ranges of pods."""
    next_hops: frozenset[Address] = frozenset()
    """A route by way of one of these leads to the pods of another node."""
    subnets: tuple[tuple[Network, str], ...] = ()
    """The directly connected subnets, each with its interface."""

    def is_outside(self, destination: Address) -> bool:
        """Return False for a node or a pod range.  The route to any other may still lead to a node."""
        bounds = list_bounds(self.inside, destination.version)
        return destination not in self.next_hops and bisect(bounds, int(destination)) % 2 == 0

    def contains(self, network: Network) -> bool:
        """Return whether all of a network is `inside`."""
        bounds = list_bounds(self.inside, network.version)
        first, last = (bisect(bounds, int(network[index])) for index in (0, -1))
        return first == last and first % 2 == 1

    def leads_outside(self, next_hop: NextHop) -> bool:
        return next_hop.interface in self.interfaces and next_hop.gateway not in self.next_hops


class Translation(NamedTuple):
    senders: Mapping[Address, Sender]
    """By the IP address of the pod."""
    pods: Iterable[Address]
    """The IP addresses of all pods of this node."""
    ports: Mapping[Address, SourcePorts]
    surroundings: Surroundings
    expects_pod: bool = False
    """True while a pod that must send from an address has no known IP address."""
    arrivals: int = 0
    """Grows with each such pod.  It may get the IP address of a source that has already waited."""


def build_table(wanted: Translation, lease_time: int) -> Table:
    """`lease_time`: seconds for which the table works after `LEASE` was filled."""
    around = wanted.surroundings
    lans = frozenset(Element(nft.ifname_key(name)) for name in around.interfaces)
    sets = {
        LEASE: Set(SetType(nft.TYPE_NFPROTO, 1, SetFlag.TIMEOUT, lease_time), LEASE_ELEMENTS),
        "lans": Set(SetType(nft.TYPE_IFNAME, nft.IFNAMSIZ, byteorder=BYTEORDER_HOST_ENDIAN), lans),
    }
    chains = {"outgoing": _OUTGOING}
    for version, family in FAMILIES.items():
        sets |= _list_sets(wanted, version)
        chains[family.name] = _choose_pod(family, expects_pod=wanted.expects_pod)
        chains[f"wait-{family.name}"] = _wait(family)
    for address, ports in wanted.ports.items():
        chains |= _list_snat_chains(address, ports)
    of_services = {(pod.version, sender.service): sender for pod, sender in wanted.senders.items()}
    for (version, _), sender in of_services.items():
        if sender.destinations or sender.exceptions:
            chains[_name_chain(version, sender)] = _choose_destinations(version, sender)
        if sender.address is not None and sender.udp_ports:
            name = _name_snat_chain(version, sender)
            chains[name] = _keep_udp_ports(sender.address, sender.udp_ports)
    return Table(sets, chains, {"outgoing": HOOK})


# ---------------------------------------------------------------------------------------------------- sets


def _list_sets(wanted: Translation, version: int) -> dict[str, Set]:
    family = FAMILIES[version]
    plain = SetType(family.address_type, family.size)
    growing = plain._replace(flags=SetFlag.TIMEOUT | SetFlag.EVAL, size=MAX_WAITING)
    senders = {pod.packed: sender for pod, sender in wanted.senders.items() if pod.version == version}
    of_services = {sender.service: sender for sender in senders.values()}
    chains = {service: _name_chain(version, sender) for service, sender in of_services.items()}
    others = {pod.packed for pod in wanted.pods if pod.version == version} - senders.keys()
    pods = [Element(key, Verdict.GOTO, chains[sender.service]) for key, sender in senders.items()]
    pods += (Element(key, Verdict.ACCEPT) for key in others)
    inside, next_hops = _list_surroundings(wanted.surroundings, version)
    sets = {
        "pods": Set(plain._replace(flags=SetFlag.MAP), frozenset(pods)),
        "inside": Set(plain._replace(flags=SetFlag.INTERVAL), inside),
        "nodes": Set(plain, next_hops),
        "seen": Set(growing._replace(timeout=SEEN_TIME), version=wanted.arrivals),
        "waiting": Set(growing._replace(timeout=WAIT_TIME), version=wanted.arrivals),
    }
    return {f"{name}-{family.name}": each for name, each in sets.items()}


@lru_cache(maxsize=2)
def _list_surroundings(around: Surroundings, version: int) -> tuple[frozenset[Element], frozenset[Element]]:
    next_hops = (Element(each.packed) for each in around.next_hops if each.version == version)
    return list_intervals(around.inside, version), frozenset(next_hops)


# -------------------------------------------------------------------------------------------------- chains

_OUTGOING: Final = (
    nft.meta(Meta.NFPROTO) + nft.not_in_set(LEASE) + nft.ACCEPT,
    nft.meta(Meta.OIFNAME) + nft.not_in_set("lans") + nft.ACCEPT,
    nft.ct_status_dnat() + nft.ACCEPT,  # it is for a Service
    *(nft.meta_nfproto(family) + nft.goto(family.name) for family in FAMILIES.values()),
)


@lru_cache(maxsize=4096)
def _name_address(address: Address) -> str:
    return f"from-{address}".replace(":", "_")


def _name_chain(version: int, sender: Sender) -> str:
    """Return the chain that gets the flows of a pod."""
    if sender.destinations or sender.exceptions:
        return f"to-{sender.service}-{FAMILIES[version].name}"
    return _name_snat_chain(version, sender)


def _name_snat_chain(version: int, sender: Sender) -> str:
    """Return the chain that gets a pod's flows to the selected destinations."""
    family = FAMILIES[version].name
    if sender.udp_ports:
        return f"udp-{sender.service}-{family}"
    return f"wait-{family}" if sender.address is None else _name_address(sender.address)


@lru_cache
def _choose_pod(family: Family, *, expects_pod: bool) -> tuple[bytes, ...]:
    ours = nft.meta_nfproto(family)
    known = (
        ours + nft.daddr(family) + nft.in_set(f"inside-{family.name}") + nft.ACCEPT,
        ours + nft.rt_nexthop(family) + nft.in_set(f"nodes-{family.name}") + nft.ACCEPT,
        ours + nft.saddr(family) + nft.vmap(f"pods-{family.name}"),
    )
    unknown = (
        nft.meta(Meta.IIFNAME) + nft.in_set("lans") + nft.ACCEPT,
        nft.fib_saddr_type_local() + nft.ACCEPT,
        nft.goto(f"wait-{family.name}"),
    )
    return known + unknown if expects_pod else known


@lru_cache
def _wait(family: Family) -> tuple[bytes, ...]:
    """Drop first packets for a while.  They leave nothing in conntrack, so a repetition comes here again."""
    source = nft.meta_nfproto(family) + nft.saddr(family)
    seen, waiting = f"seen-{family.name}", f"waiting-{family.name}"
    return (
        source + nft.not_in_set(seen) + nft.saddr(family) + nft.add(waiting),
        source + nft.update(seen),
        source + nft.in_set(waiting) + nft.DROP,
    )


@lru_cache(maxsize=1024)
def _choose_destinations(version: int, sender: Sender) -> tuple[bytes, ...]:
    go_on = nft.goto(_name_snat_chain(version, sender))
    excepted = (nft.daddr_in(each) + nft.ACCEPT for each in sender.exceptions if each.version == version)
    named = (nft.daddr_in(each) + go_on for each in sender.destinations if each.version == version)
    return (*excepted, *named) if sender.destinations else (*excepted, go_on)


@lru_cache(maxsize=512)
def _keep_udp_ports(address: Address, ports: tuple[tuple[range, range], ...]) -> tuple[bytes, ...]:
    udp = nft.meta_l4proto(IPPROTO_UDP)
    keeping = (udp + nft.sport_in(own) + nft.snat(address, possible) for own, possible in ports)
    return *keeping, nft.goto(_name_address(address))


@lru_cache(maxsize=512)
def _list_snat_chains(address: Address, ports: SourcePorts) -> Mapping[str, tuple[bytes, ...]]:
    name = _name_address(address)
    keeping = (
        nft.meta_l4proto(protocol) + nft.sport_in(each) + nft.snat(address, each)
        for protocol in _WITH_PORTS
        for each in ports.kept
    )
    if not ports.reserve:
        return {name: (*keeping, *_share_out(address, ports.shared_out))}
    steady = tuple(each for each in ports.shared_out if each not in ports.reserve)
    # conntrack keeps a closed connection for two minutes, so these flows fill at most 3/8 of their ports.
    rate = max(1, sum(map(len, steady)) // 8)
    overflow = nft.limit_rate_over(per_minute=rate, burst=rate) + nft.goto(f"burst-{name}")
    return {
        name: (overflow, *_share_out(address, steady)),
        f"burst-{name}": tuple(_share_out(address, ports.reserve)),
    }


def _share_out(address: Address, ranges: tuple[range, ...]) -> Iterator[bytes]:
    """Yield rules that give each range a part of the flows that fits its size."""
    protocols = [nft.meta_l4proto(each) for each in (*_WITH_PORTS, FAMILIES[address.version].icmp)]
    left = sum(map(len, ranges))
    for each in ranges:
        chance = nft.numgen_random(left, below=len(each)) if len(each) < left else b""
        snat = nft.snat(address, each)
        yield from (protocol + chance + snat for protocol in protocols)
        left -= len(each)
