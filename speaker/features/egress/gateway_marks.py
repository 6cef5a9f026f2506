"""Makes egress flows leave by the gateway of their VIP's pool (`crier.dev/gateways`).  Does no I/O.

Egress SNAT gives a pod's flows its Service's VIP as source.  The feature *symmetric routing* has a numbered
`ReturnPath` for each gateway, and routing rules that replace the default route with the gateway for packets
with its fwmark.  This module adds the chains that set this mark on a flow's first packet.

The mark is set before routing, when the next hop is unknown, so it may hit a flow to a pod that is known only
by its route.  That is harmless: only the default route is replaced, and the route to the pod stays.

A `PodSnat` has a pod's VIP (`address`), and the networks that get SNAT (`destinations`; empty for all) or
none (`exceptions`).  In a rule, `+` joins the matches and the action.  These sets come from `rules.py`:
`lease`, which is empty once no speaker renews the table; `lans`, the LAN interfaces; and `inside-*`, the
addresses of nodes and pods.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from crier.kube.model.addresses import Address
from crier.net.nftables import expressions as nft
from crier.net.nftables import lease
from crier.net.nftables.attributes import Verdict
from crier.net.nftables.expressions import FAMILIES
from crier.net.nftables.ruleset import NF_INET_PRE_ROUTING, Element, Hook, Set, SetFlag, SetType, Table
from speaker.features.egress.rules import PodSnat, SnatPlan
from speaker.features.symmetric_routing.marks import FlowKind, Marks, RoutingMode

if TYPE_CHECKING:
    from speaker.features.symmetric_routing.plan import ReturnPath

HOOK: Final = Hook("filter", NF_INET_PRE_ROUTING, priority=-90)
"""After DNAT, and before symmetric routing's chain that derives fwmarks from conntrack marks."""


def find_gateway_path(address: Address | None, paths: Sequence[ReturnPath]) -> ReturnPath | None:
    """Return a path whose pools (`networks`) have the VIP.  Prefer a gateway in the VIP's subnet."""
    if address is None:
        return None
    found = (path for path in paths if any(address in network for network in path.networks))
    return max(found, key=lambda path: address in path.uplink.gateway.network, default=None)


def add_gateway_marks(table: Table, wanted: SnatPlan, paths: Sequence[ReturnPath], marks: Marks) -> Table:
    """Return the table with the chains that mark new flows of pods whose VIP has a gateway."""
    if not paths:
        return table
    sets, chains = dict(table.sets), dict(table.chains)
    chains["gateways"] = (nft.ct_state_new() + lease.IS_VALID + nft.goto("new-flow"),)
    # A flow with DNAT is for a Service, and gets neither SNAT nor a mark.
    chains["new-flow"] = (nft.ct_status_dnat() + nft.ACCEPT,)
    vips = {each.address for each in wanted.pod_snats.values()}
    path_by_vip = {vip: find_gateway_path(vip, paths) for vip in vips}
    for version, family in FAMILIES.items():
        pods = set()
        for pod, pod_snat in wanted.pod_snats.items():
            if pod.version == version and (path := path_by_vip[pod_snat.address]):
                name = f"mark-{pod_snat.service}-{family.name}"
                if name not in chains:
                    chains[name] = tuple(_build_mark_rules(pod_snat, path, marks))
                pods.add(Element(pod.packed, Verdict.GOTO, name))
        name = f"marked-{family.name}"
        sets[name] = Set(SetType(family.address_type, family.size, SetFlag.MAP), frozenset(pods))
        is_outside = nft.meta_nfproto(family) + nft.daddr(family) + nft.not_in_set(f"inside-{family.name}")
        chains["new-flow"] += (is_outside + nft.saddr(family) + nft.vmap(name),)
    return Table(sets, chains, {**table.hooks, "gateways": HOOK})


def _build_mark_rules(pod_snat: PodSnat, path: ReturnPath, marks: Marks) -> Iterator[bytes]:
    """Yield the rules that mark a Service's flows to the destinations that its annotations select."""
    leaves_by_lan = nft.fib_oifname(source=False) + nft.in_set("lans")  # by the route without a mark
    # The conntrack mark has the gateway's number, and says that this is an egress flow.
    mark = leaves_by_lan + nft.ct_mark_set(marks.mask, marks.encode(path.number, FlowKind.EGRESS))
    # Symmetric routing marks the later packets, which it recognizes by their SNAT.  The first packet has no
    # SNAT yet, so mark it here.  MAIN_FIRST: use the main table, except for its default route.
    mark += nft.meta_mark_set(marks.mask, marks.encode(path.number, RoutingMode.MAIN_FIRST))
    yield from (nft.daddr_in(each) + nft.ACCEPT for each in pod_snat.exceptions)
    yield from [nft.daddr_in(each) + mark for each in pod_snat.destinations] or [mark]
