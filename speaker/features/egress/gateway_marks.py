"""Marks the flows that get SNAT to an address whose pool has a gateway.  Does no I/O.

With the mark, that gateway replaces the default route (`symmetric/`).  All other routes stay, also those
to pods.  So the rules that decide on SNAT after routing agree with these, which cannot know the next hop.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from crier.kube.model.addresses import Address
from crier.net.nftables import expressions as nft
from crier.net.nftables.attributes import Verdict
from crier.net.nftables.expressions import FAMILIES, Meta
from crier.net.nftables.ruleset import NF_INET_PRE_ROUTING, Element, Hook, Set, SetFlag, SetType, Table
from speaker.features.egress.rules import LEASE, Sender, Translation
from speaker.features.symmetric_routing.marks import Flow, Marks, Routing

if TYPE_CHECKING:
    from speaker.features.symmetric_routing.plan import ReturnPath

HOOK: Final = Hook("filter", NF_INET_PRE_ROUTING, priority=-90)
"""After DNAT, and before the chain `steer` of the return paths."""


def find_path(address: Address | None, paths: Sequence[ReturnPath]) -> ReturnPath | None:
    if address is None:
        return None
    found = (path for path in paths if any(address in network for network in path.networks))
    return max(found, key=lambda path: address in path.uplink.gateway.network, default=None)


def add_gateway_marks(table: Table, wanted: Translation, paths: Sequence[ReturnPath], marks: Marks) -> Table:
    if not paths:
        return table
    sets, chains = dict(table.sets), dict(table.chains)
    chains["gateways"] = (
        nft.ct_state_new() + nft.meta(Meta.NFPROTO) + nft.in_set(LEASE) + nft.goto("new-flow"),
    )
    chains["new-flow"] = (nft.ct_status_dnat() + nft.ACCEPT,)
    of_addresses = {
        address: find_path(address, paths) for address in {each.address for each in wanted.senders.values()}
    }
    for version, family in FAMILIES.items():
        pods = set()
        for pod, sender in wanted.senders.items():
            if pod.version == version and (path := of_addresses[sender.address]):
                name = f"mark-{sender.service}-{family.name}"
                if name not in chains:
                    chains[name] = tuple(_mark(sender, path, marks))
                pods.add(Element(pod.packed, Verdict.GOTO, name))
        name = f"marked-{family.name}"
        sets[name] = Set(SetType(family.address_type, family.size, SetFlag.MAP), frozenset(pods))
        is_outside = nft.meta_nfproto(family) + nft.daddr(family) + nft.not_in_set(f"inside-{family.name}")
        chains["new-flow"] += (is_outside + nft.saddr(family) + nft.vmap(name),)
    return Table(sets, chains, {**table.hooks, "gateways": HOOK})


def _mark(sender: Sender, path: ReturnPath, marks: Marks) -> Iterator[bytes]:
    leaves_by_lan = nft.fib_oifname(source=False) + nft.in_set("lans")
    mark = leaves_by_lan + nft.ct_mark_set(marks.mask, marks.encode(path.number, Flow.EGRESS))
    # The return paths recognize the later packets by their SNAT, which the first one does not have yet.
    mark += nft.meta_mark_set(marks.mask, marks.encode(path.number, Routing.MAIN_FIRST))
    yield from (nft.daddr_in(each) + nft.ACCEPT for each in sender.exceptions)
    yield from [nft.daddr_in(each) + mark for each in sender.destinations] or [mark]
