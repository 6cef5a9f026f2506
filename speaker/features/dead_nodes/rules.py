"""Describes the nftables table for a plan.  Does no I/O.

The first packet of a flow to a frontend goes through up to three chains.  They check the source, decide on
masquerading as kube-proxy would, and choose a backend.  For an IPv4 VIP with two backends and a source range:

    chain prerouting   meta nfproto @lease  ip daddr . meta l4proto . th dport vmap @frontends-ipv4
    chain sources-0    ip saddr 192.0.2.0/24 goto vip-ipv4-2
    chain vip-ipv4-2   meta mark set meta mark | 0x4000 goto choose-ipv4-2
    chain choose-ipv4-2
        dnat to ip daddr . meta l4proto . th dport . numgen random mod 2 map @backends-ipv4

Frontends share these chains, because the kernel adds elements much faster than rules.  kube-proxy's rules
masquerade a packet with that mark, and accept it in the chain FORWARD.  The node's filters see the chosen
pod, so NetworkPolicies hold.  An untracked packet, as for NodeLocal DNS, passes no NAT chain.

The other sets, of each IP family:

    hairpins     a pod that reaches itself is masqueraded
    dead         a client's TCP packet for a dead pod gets a reset
    redirected   so does one of a redirected connection, once the plan or the lease no longer permits it
    watched      the source of a packet from these addresses goes into `heard`

Only `redirected` has an effect without the lease.  A SYN never gets a reset: once its conntrack entry is
deleted, its retransmission takes the detour.  Resets are made before DNAT, because the kernel sends the reset
for a packet from a bridge straight to the bridge's port, past NAT.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple, TypeAlias

from crier.kube.model.addresses import Network
from crier.net.kube_proxy_state import ProxyConfig
from crier.net.nftables import expressions as nft
from crier.net.nftables import lease
from crier.net.nftables.attributes import Verdict
from crier.net.nftables.expressions import FAMILIES, Family
from crier.net.nftables.ruleset import (
    NF_INET_FORWARD,
    NF_INET_LOCAL_OUT,
    NF_INET_PRE_ROUTING,
    Element,
    Hook,
    Set,
    SetFlag,
    SetType,
    Table,
)
from speaker.features.dead_nodes.plan import Detour, Frontend, Kind, Plan

LEASE_TIME: Final = 5
"""Seconds for which the rules outlive a speaker that crashes or hangs."""
HEARD_SETS: Final = tuple(f"heard-{family.name}" for family in FAMILIES.values())
REDIRECTED_SETS: Final = tuple(f"redirected-{family.name}" for family in FAMILIES.values())
_MAX_HEARD: Final = 65535
_LOOPBACK_INDEX: Final = 1
_NAT_PRIORITY: Final = -105
"""kube-proxy's DNAT has -100 in all modes, or comes later."""
_FILTER_PRIORITY: Final = -10
"""After all DNAT, and before the filters that accept a packet by kube-proxy's mark."""
_RESET_PRIORITY: Final = -110
"""After conntrack, and before all DNAT."""
_LISTEN_PRIORITY: Final = -350
"""Before the table `raw`, where firewalls first drop packets."""
_HOOKS: Final = {
    "prerouting": Hook("nat", NF_INET_PRE_ROUTING, _NAT_PRIORITY),
    "output": Hook("nat", NF_INET_LOCAL_OUT, _NAT_PRIORITY),
    "filter-forward": Hook("filter", NF_INET_FORWARD, _FILTER_PRIORITY),
    "filter-output": Hook("filter", NF_INET_LOCAL_OUT, _FILTER_PRIORITY),
    "reset-prerouting": Hook("filter", NF_INET_PRE_ROUTING, _RESET_PRIORITY),
    "reset-output": Hook("filter", NF_INET_LOCAL_OUT, _RESET_PRIORITY),
    "listen": Hook("filter", NF_INET_PRE_ROUTING, _LISTEN_PRIORITY),
}
# Each part of a concatenation is padded to 32 bits.
_PROTOCOL_AND_PORT, _PORT, _INDEX = struct.Struct("!B3xH2x"), struct.Struct("!H2x"), struct.Struct("=I")

Rules: TypeAlias = tuple[bytes, ...]


class Node(NamedTuple):
    """What the rules depend on besides the plan."""

    kube_proxy: ProxyConfig = ProxyConfig()
    pod_ranges: tuple[Network, ...] = ()
    """The Node's `podCIDRs`."""


def make_table(plan: Plan, closing: AbstractSet[Frontend], node: Node) -> Table:
    """Return the table.  `closing`: the frontends whose redirected connections are to be reset."""
    sets, chains = {lease.NAME: lease.make_set(LEASE_TIME)}, _Chains(node)
    resets = {each: chains.add_reset(None) for each in closing}
    resets |= {each: chains.add_reset_without_lease() for each in plan.list_redirected()}
    for family in FAMILIES.values():
        detours = {key: each for key, each in plan.detours.items() if len(key.address) == family.size}
        watched = (Element(address) for address in plan.watched if len(address) == family.size)
        of_family = {
            "frontends": _make_frontends(family, detours, chains),
            "backends": _make_backends(family, detours),
            "hairpins": _make_hairpins(family, detours.values()),
            "dead": _make_dead(family, detours, chains),
            "redirected": _make_redirected(family, resets),
            "watched": Set(SetType(family.address_type, family.size), frozenset(watched)),
            "heard": Set(SetType(family.address_type, family.size, SetFlag.EVAL, size=_MAX_HEARD)),
        }
        sets |= {f"{name}-{family.name}": each for name, each in of_family.items()}
    return Table(sets, chains.rules | _make_base_chains(chains.mark), _HOOKS)


def decode_redirected(key: bytes) -> Frontend:
    """Return the frontend of a key in one of the `REDIRECTED_SETS`."""
    (port,) = _PORT.unpack(key[-_PORT.size :])
    return Frontend(key[: -_PORT.size], socket.IPPROTO_TCP, port)


def _make_base_chains(mark: bytes) -> dict[str, Rules]:
    dnat, hairpins, resets = [], [], []
    # A reset that this node sends to itself can have a dead pod's address as its source.
    listen = [nft.meta(nft.Meta.IIF) + nft.eq(_INDEX.pack(_LOOPBACK_INDEX)) + nft.ACCEPT]
    for family in FAMILIES.values():
        of_family, name = nft.meta_nfproto(family), family.name
        leased = of_family + lease.IS_VALID
        from_tcp_client = (
            nft.meta_l4proto(socket.IPPROTO_TCP) + nft.ct_direction(reply=False) + nft.tcp_flags_no_syn()
        )
        is_hairpin = nft.ct_state_new() + nft.saddr_daddr(family) + nft.in_set(f"hairpins-{name}")
        if_dead = nft.ct_original_daddr_dport_reply_saddr(family) + nft.vmap(f"dead-{name}")
        if_redirected = nft.ct_original_daddr_dport(family) + nft.vmap(f"redirected-{name}")
        dnat.append(leased + nft.daddr_l4proto_dport(family) + nft.vmap(f"frontends-{name}"))
        hairpins.append(leased + nft.ct_status_dnat() + is_hairpin + mark)
        resets += [
            leased + from_tcp_client + if_dead,
            of_family + from_tcp_client + nft.ct_status_dnat() + if_redirected,
        ]
        is_watched = nft.saddr(family) + nft.in_set(f"watched-{name}")
        listen.append(leased + is_watched + nft.saddr(family) + nft.add(f"heard-{name}"))
    return {
        **dict.fromkeys(("prerouting", "output"), tuple(dnat)),
        **dict.fromkeys(("filter-forward", "filter-output"), tuple(hairpins)),
        **dict.fromkeys(("reset-prerouting", "reset-output"), tuple(resets)),
        "listen": tuple(listen),
    }


# ---------------------------------------------------------------------------------------------------- sets


def _make_verdict_map(key_types: Iterable[int], key_size: int, chains: Mapping[bytes, str]) -> Set:
    kind = SetType(nft.concatenate_types(*key_types), key_size, SetFlag.MAP)
    return Set(kind, frozenset(Element(key, Verdict.GOTO, chain) for key, chain in chains.items()))


def _make_frontends(family: Family, detours: Mapping[Frontend, Detour], chains: _Chains) -> Set:
    types = family.address_type, nft.TYPE_INET_PROTOCOL, nft.TYPE_INET_SERVICE
    targets = {
        _encode(key): chains.add_detour(family, each) for key, each in detours.items() if each.backends
    }
    return _make_verdict_map(types, family.size + _PROTOCOL_AND_PORT.size, targets)


def _make_backends(family: Family, detours: Mapping[Frontend, Detour]) -> Set:
    # nft(8) has no plain integer of 32 bits, so the index has the type of a mark.
    parts = family.address_type, nft.TYPE_INET_PROTOCOL, nft.TYPE_INET_SERVICE, nft.TYPE_MARK
    kind = SetType(
        nft.concatenate_types(*parts),
        family.size + _PROTOCOL_AND_PORT.size + _INDEX.size,
        SetFlag.MAP,
        data_type=nft.concatenate_types(family.address_type, nft.TYPE_INET_SERVICE),
        data_len=family.size + _PORT.size,
    )
    return Set(kind, frozenset(_list_backends(detours)))


def _list_backends(detours: Mapping[Frontend, Detour]) -> Iterator[Element]:
    for frontend, detour in detours.items():
        for index, (address, port) in enumerate(detour.backends):
            yield Element(_encode(frontend) + _INDEX.pack(index), value=address + _PORT.pack(port))


def _make_hairpins(family: Family, detours: Iterable[Detour]) -> Set:
    addresses = {address for detour in detours for address, _ in detour.backends}
    kind = SetType(nft.concatenate_types(family.address_type, family.address_type), 2 * family.size)
    return Set(kind, frozenset(Element(address + address) for address in addresses))


def _make_dead(family: Family, detours: Mapping[Frontend, Detour], chains: _Chains) -> Set:
    targets = {
        frontend.address + _PORT.pack(frontend.port) + pod: chains.add_reset(detour.sources)
        for frontend, detour in detours.items()
        if frontend.protocol == socket.IPPROTO_TCP
        for pod in detour.dead
    }
    types = family.address_type, nft.TYPE_INET_SERVICE, family.address_type
    return _make_verdict_map(types, 2 * family.size + _PORT.size, targets)


def _make_redirected(family: Family, chains: Mapping[Frontend, str]) -> Set:
    targets = {
        frontend.address + _PORT.pack(frontend.port): chain
        for frontend, chain in chains.items()
        if len(frontend.address) == family.size
    }
    return _make_verdict_map((family.address_type, nft.TYPE_INET_SERVICE), family.size + _PORT.size, targets)


def _encode(frontend: Frontend) -> bytes:
    return frontend.address + _PROTOCOL_AND_PORT.pack(frontend.protocol, frontend.port)


# -------------------------------------------------------------------------------------------------- chains


class _Chains:
    """Collects the chains that the sets need.  Each method returns a chain's name, and adds it only once."""

    def __init__(self, node: Node) -> None:
        self.rules: dict[str, Rules] = {}
        self.mark = nft.meta_mark_set(node.kube_proxy.masquerade_mark, node.kube_proxy.masquerade_mark)
        self._node = node
        self._source_chains: dict[tuple[str, tuple[Network, ...]], str] = {}

    def add_detour(self, family: Family, detour: Detour) -> str:
        count = len(detour.backends)
        name, choice = f"{detour.kind.value}-{family.name}-{count}", f"choose-{family.name}-{count}"
        if name not in self.rules:
            self.rules[choice] = (nft.dnat_at_random(family, count, f"backends-{family.name}"),)
            self.rules[name] = tuple(
                each + nft.goto(choice) for each in self._list_cases(family, detour.kind)
            )
        return self._add_source_check(detour.sources, name)

    def add_reset(self, sources: tuple[Network, ...] | None) -> str:
        self.rules["reset"] = (nft.REJECT_WITH_TCP_RESET,)
        return self._add_source_check(sources, "reset")

    def add_reset_without_lease(self) -> str:
        self.rules["reset-without-lease"] = lease.IS_VALID + nft.ACCEPT, nft.REJECT_WITH_TCP_RESET
        return "reset-without-lease"

    def _add_source_check(self, sources: tuple[Network, ...] | None, target: str) -> str:
        if sources is None:
            return target
        name = self._source_chains.setdefault((target, sources), f"sources-{len(self._source_chains)}")
        if name not in self.rules:
            self.rules[name] = tuple(nft.saddr_in(each) + nft.goto(target) for each in sources)
        return name

    def _list_cases(self, family: Family, kind: Kind) -> list[bytes]:
        """Return the start of a rule for each kind of client that takes the detour.  b"" is any client.

        The cases are those of kube-proxy's chains KUBE-SVC and KUBE-EXT.
        """
        kube_proxy, pods = self._node.kube_proxy, self._match_pods(family)
        masquerade_this_node = nft.fib_saddr_type_local() + self.mark
        match kind:
            case Kind.POD:
                return [b""]
            case Kind.LOCAL_VIP:
                return [*pods, masquerade_this_node]
            case Kind.CLUSTER_IP if not kube_proxy.masquerade_all:
                if pods:
                    return [*pods, self.mark]
                # With IPVS, the ClusterIP is an address of the node, and so the source of its packets.
                return [masquerade_this_node, b""] if kube_proxy.mode == "ipvs" else [b""]
            case _:
                return [self.mark]

    def _match_pods(self, family: Family) -> list[bytes]:
        """Return the matches by which kube-proxy knows a packet from a pod; none if it cannot tell."""
        config = self._node.kube_proxy
        if config.detect_local in ("BridgeInterface", "InterfaceNamePrefix"):
            is_prefix = config.detect_local == "InterfaceNamePrefix"
            return [nft.iifname(config.interface, is_prefix=is_prefix)] if config.interface else []
        networks = self._node.pod_ranges if config.detect_local == "NodeCIDR" else config.cluster_cidrs
        return [nft.saddr_in(each) for each in networks if FAMILIES[each.version] is family][:1]
