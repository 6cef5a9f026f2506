"""Plans the nftables table, the routing rules and the routes for the return paths.  Does no I/O.

    classify   before DNAT: a request for a pool's address, on the pool's interface, marks its conntrack entry
    steer      after DNAT: the entry's mark decides the packet's mark; `steer-local` for local replies
    clear-*    after routing, or a tunnel's outer packet would inherit the mark

A packet of any other flow keeps its mark, and no rule touches a bit outside the mask.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple

from crier.kube.model.addresses import Address
from crier.net.nftables import expressions as nft
from crier.net.nftables import ruleset
from crier.net.nftables.expressions import FAMILIES, Meta
from crier.net.nftables.intervals import list_intervals
from crier.net.nftables.ruleset import Hook, Set, SetFlag, SetType, Table
from crier.net.policy_routing import EVERYTHING, RT_TABLE_MAIN, Route, Rule
from speaker.controlplane.symmetric.marks import Flow, Marks, Routing
from speaker.controlplane.symmetric.plan import ReturnPath

_HOOKS: Final = {
    # iptables has its table `mangle` at -150, and DNAT at -100.
    "classify": Hook("filter", ruleset.NF_INET_PRE_ROUTING, -140),
    "steer": Hook("filter", ruleset.NF_INET_PRE_ROUTING, -80),
    "steer-local": Hook("route", ruleset.NF_INET_LOCAL_OUT, -80),
    "clear-input": Hook("filter", ruleset.NF_INET_LOCAL_IN, -160),
    "clear-output": Hook("filter", ruleset.NF_INET_POST_ROUTING, -160),
}


class Layout(NamedTuple):
    """The settings `--return-path-*`."""

    marks: Marks
    first_table: int
    priority: int

    @property
    def priorities(self) -> range:
        return range(self.priority, self.priority + 3)

    def find_table(self, path: ReturnPath) -> int:
        return self.first_table + path.number - 1


def list_routes(path: ReturnPath, layout: Layout) -> Iterator[Route]:
    table, (gateway, _, ifindex) = layout.find_table(path), path.uplink
    if gateway.version == 4 or not gateway.ip.is_link_local:
        yield Route(table, gateway.network, ifindex)
    yield Route(table, EVERYTHING[gateway.version], ifindex, gateway.ip)


def list_rules(path: ReturnPath, layout: Layout) -> Iterator[Rule]:
    """Yield the rules in an order in which each is harmless without the later ones."""
    marks, version, (exceptions, lookup, end) = layout.marks, path.uplink.gateway.version, layout.priorities
    gateway, main_first = (marks.encode(path.number, each) for each in (Routing.GATEWAY, Routing.MAIN_FIRST))
    yield Rule(end, version)
    # Not `lookup main`: the route to the pod may be in a table of the network plugin.
    yield Rule(exceptions, version, gateway, marks.mask, iif=path.uplink.interface, goto=end)
    yield Rule(exceptions, version, main_first, marks.mask, table=RT_TABLE_MAIN, suppresses_default=True)
    yield Rule(lookup, version, gateway, marks.gateway_mask, table=layout.find_table(path))


def build_table(paths: Iterable[ReturnPath], own: Collection[Address], marks: Marks) -> Table:
    """`own`: the node's addresses.  A pool may contain them, but their flows are not for a Service."""
    sets: dict[str, Set] = {}
    chains: dict[str, tuple[bytes, ...]] = dict.fromkeys(
        ("steer", "steer-local"), (nft.ct_mark(marks.gateway_mask, 0) + nft.ACCEPT,)
    )
    chains["classify"] = (nft.ct_direction(reply=True) + nft.ACCEPT,)
    for path in paths:
        version = path.uplink.gateway.version
        family, rules = FAMILIES[version], _PathRules(path, marks)
        name, of_family = f"{family.name}-{path.number}", nft.meta_nfproto(family)
        addresses = SetType(family.address_type, family.size, SetFlag.INTERVAL)
        sets[f"pools-{name}"] = Set(addresses, list_intervals(path.networks, version))
        for_pool = of_family + nft.daddr(family) + nft.in_set(f"pools-{name}")
        chains["classify"] += (rules.has_arrived + for_pool + nft.goto(f"classify-{name}"),)
        chains["steer"] += (of_family + rules.is_marked + nft.goto(f"steer-{name}"),)
        chains["steer-local"] += (of_family + rules.is_marked + nft.goto(f"reply-{name}"),)
        chains[f"classify-{name}"] = rules.classify(own)
        chains[f"steer-{name}"] = rules.steer(f"reply-{name}")
        chains[f"reply-{name}"] = rules.steer_reply()
    for hook in ("clear-input", "clear-output"):
        chains[hook] = (nft.ct_mark_any(marks.gateway_mask) + nft.meta_mark_set(marks.mask, 0),)
    return Table(sets, chains, _HOOKS)


class _PathRules:
    def __init__(self, path: ReturnPath, marks: Marks) -> None:
        self._path, self._marks = path, marks
        self._is_interface = nft.eq(nft.ifname_key(path.uplink.interface))
        self.has_arrived = nft.meta(Meta.IIFNAME) + self._is_interface
        self.is_marked = nft.ct_mark(marks.gateway_mask, marks.encode(path.number))

    def classify(self, own: Iterable[Address]) -> tuple[bytes, ...]:
        family = FAMILIES[self._path.uplink.gateway.version]
        in_pool = (each for each in own if any(each in network for network in self._path.networks))
        return (
            self.is_marked + nft.ACCEPT,
            *(
                nft.meta_nfproto(family) + nft.daddr(family) + nft.eq(each.packed) + nft.ACCEPT
                for each in in_pool
            ),
            nft.fib_oifname(source=True) + self._is_interface + self._note(Flow.SYMMETRIC),
            self._note(Flow.ASYMMETRIC),
        )

    def steer(self, reply_chain: str) -> tuple[bytes, ...]:
        original, reply = nft.ct_direction(reply=False), nft.ct_direction(reply=True)
        to_other_node = nft.fib_oifname(source=False) + self._is_interface
        return (
            self._is(Flow.EGRESS) + original + self._route(Routing.MAIN_FIRST),
            self._is(Flow.EGRESS) + self.has_arrived + self._route(Routing.GATEWAY),
            reply + nft.goto(reply_chain),
            # A request needs a mark only to pass a strict rp_filter.
            self._is(Flow.SYMMETRIC) + nft.ACCEPT,
            self.has_arrived + to_other_node + self._route(Routing.MAIN_FIRST),
            self.has_arrived + self._route(Routing.GATEWAY),
        )

    def steer_reply(self) -> tuple[bytes, ...]:
        return (
            nft.ct_direction(reply=False) + nft.ACCEPT,
            self._is(Flow.ASYMMETRIC) + self.has_arrived + self._route(Routing.HAIRPIN),
            self._is(Flow.ASYMMETRIC) + self._route(Routing.GATEWAY),
            self._is(Flow.SYMMETRIC) + self._route(Routing.MAIN_FIRST),
        )

    def _is(self, flow: Flow) -> bytes:
        return nft.ct_mark(self._marks.mask, self._marks.encode(self._path.number, flow))

    def _note(self, flow: Flow) -> bytes:
        return nft.ct_mark_set(self._marks.mask, self._marks.encode(self._path.number, flow)) + nft.ACCEPT

    def _route(self, routing: Routing) -> bytes:
        return (
            nft.meta_mark_set(self._marks.mask, self._marks.encode(self._path.number, routing)) + nft.ACCEPT
        )
