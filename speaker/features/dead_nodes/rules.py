"""Describes the nftables table for a plan.  Does no I/O.

The first packet of a flow to a frontend jumps to a chain, which checks the source and chooses a backend.  For
IPv4, two backends and one source range, `nft list` shows:

    chain prerouting   meta nfproto @lease  ip daddr . meta l4proto . th dport vmap @frontends-ipv4
    chain sources-0    ip saddr 192.0.2.0/24 goto choose-ipv4-2
    chain choose-ipv4-2
        meta mark set meta mark | 0x4000
        dnat to ip daddr . meta l4proto . th dport . numgen random mod 2 map @backends-ipv4

Frontends share these chains, because the kernel adds elements much faster than rules.  kube-proxy's rules
masquerade a packet with that mark, and accept it in the chain FORWARD.  They get all other packets unchanged.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from typing import Final

from crier.kube.model.addresses import Network
from crier.net.nftables import expressions as nft
from crier.net.nftables import lease
from crier.net.nftables.attributes import Verdict
from crier.net.nftables.expressions import FAMILIES, Family
from crier.net.nftables.ruleset import (
    NF_INET_LOCAL_OUT,
    NF_INET_PRE_ROUTING,
    Element,
    Hook,
    Set,
    SetFlag,
    SetType,
    Table,
)
from speaker.features.dead_nodes.plan import Detour, Frontend

LEASE_TIME: Final = 5
"""Seconds for which the rules outlive a speaker that crashes or hangs."""
_PRIORITY: Final = -105
"""kube-proxy's DNAT has -100 in all modes, or comes later."""
_HOOKS: Final = {
    "prerouting": Hook("nat", NF_INET_PRE_ROUTING, _PRIORITY),
    "output": Hook("nat", NF_INET_LOCAL_OUT, _PRIORITY),
}
# Each part of a concatenation is padded to 32 bits.
_PROTOCOL_AND_PORT, _PORT, _INDEX = struct.Struct("!B3xH2x"), struct.Struct("!H2x"), struct.Struct("=I")


def make_table(detours: Mapping[Frontend, Detour], masquerade_mark: int) -> Table:
    sets = {lease.NAME: lease.make_set(LEASE_TIME)}
    chains = _Chains(masquerade_mark)
    for family in FAMILIES.values():
        of_family = {key: each for key, each in detours.items() if len(key.address) == family.size}
        sets[_name_frontends(family)] = _make_frontends(family, of_family, chains)
        sets[_name_backends(family)] = _make_backends(family, of_family)
    lookups = tuple(
        lease.IS_VALID
        + nft.meta_nfproto(each)
        + nft.daddr_l4proto_dport(each)
        + nft.vmap(_name_frontends(each))
        for each in FAMILIES.values()
    )
    return Table(sets, chains.rules | dict.fromkeys(_HOOKS, lookups), _HOOKS)


def _name_frontends(family: Family) -> str:
    return f"frontends-{family.name}"


def _name_backends(family: Family) -> str:
    return f"backends-{family.name}"


def _make_frontends(family: Family, detours: Mapping[Frontend, Detour], chains: _Chains) -> Set:
    key_type = nft.concatenate_types(family.address_type, nft.TYPE_INET_PROTOCOL, nft.TYPE_INET_SERVICE)
    elements = (
        Element(_encode(frontend), Verdict.GOTO, chains.find_or_add(family, detour))
        for frontend, detour in detours.items()
    )
    return Set(SetType(key_type, family.size + _PROTOCOL_AND_PORT.size, SetFlag.MAP), frozenset(elements))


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


def _encode(frontend: Frontend) -> bytes:
    return frontend.address + _PROTOCOL_AND_PORT.pack(frontend.protocol, frontend.port)


class _Chains:
    """Collects the chains that the frontends need."""

    def __init__(self, masquerade_mark: int) -> None:
        self.rules: dict[str, tuple[bytes, ...]] = {}
        self._mark = nft.meta_mark_set(masquerade_mark, masquerade_mark)
        self._source_chains: dict[tuple[str, tuple[Network, ...]], str] = {}

    def find_or_add(self, family: Family, detour: Detour) -> str:
        """Return the name of the first chain of a detour."""
        choice = f"choose-{family.name}-{len(detour.backends)}"
        if choice not in self.rules:
            dnat = nft.dnat_at_random(family, len(detour.backends), _name_backends(family))
            self.rules[choice] = (self._mark + dnat,)
        if detour.sources is None:
            return choice
        name = self._source_chains.setdefault((choice, detour.sources), f"sources-{len(self._source_chains)}")
        if name not in self.rules:
            self.rules[name] = tuple(nft.saddr_in(each) + nft.goto(choice) for each in detour.sources)
        return name
