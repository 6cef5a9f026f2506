"""Builds the nftables table, the routing rules and the routes of symmetric routing.  Does no I/O.

Replies from a pool's VIPs must leave by the pool's gateway, a *return path*. conntrack remembers the gateway
in the flow's mark, the table copies it to each packet's fwmark, and a routing rule selects the gateway's
routing table by that.  The chains, in the order of a packet:

    admit      before other programs: a packet that arrives for a pool gets the gateway's mark, so that it
               passes their reverse-path filters
    classify   before DNAT: a request for a pool's address, on the pool's interface, marks its conntrack entry
    steer      after other programs: the entry's mark decides the packet's mark.  A reply that had its mark
               earlier would fail a reverse-path filter.  `steer-local` does the same for local replies.
    clear      after routing, or a tunnel's outer packet would inherit the mark

Any program may set any conntrack mark.  So a flow counts as Crier's only if it also has an address of the
gateway's pools.  A packet of any other flow keeps its mark, and no rule touches a bit outside the mask.

An nftables rule is a byte string: `+` joins its encoded expressions, the matches first and the action last.

A mark has the gateway's number (in `gateway_mask`) and two more bits.  In a packet they are a `RoutingMode`:
GATEWAY uses the gateway's table unless the packet has come from the gateway's network, HAIRPIN even then, and
MAIN_FIRST the main table except for its default route.  In conntrack they are a `FlowKind`: SYMMETRIC if the
main table would reply by the same interface, ASYMMETRIC if not, and EGRESS for a pod's SNAT.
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
from speaker.features.symmetric_routing.marks import FlowKind, Marks, RoutingMode
from speaker.features.symmetric_routing.plan import ReturnPath

_HOOKS: Final = {
    # iptables has its table `raw` at -300, `mangle` at -150, and DNAT at -100.  NixOS checks the reverse path
    # at -150 or -140, and firewalld at 10.
    "admit": Hook("filter", ruleset.NF_INET_PRE_ROUTING, -310),
    "classify": Hook("filter", ruleset.NF_INET_PRE_ROUTING, -140),
    "steer": Hook("filter", ruleset.NF_INET_PRE_ROUTING, 1000),
    "steer-local": Hook("route", ruleset.NF_INET_LOCAL_OUT, -80),
    "clear-input": Hook("filter", ruleset.NF_INET_LOCAL_IN, -160),
    "clear-output": Hook("filter", ruleset.NF_INET_POST_ROUTING, -160),
}


class RoutingSettings(NamedTuple):
    """The settings `--return-path-*`."""

    marks: Marks
    first_table: int
    priority: int

    @property
    def priorities(self) -> range:
        """The three rule priorities: the exceptions, the look-up in the gateway's table, and the end."""
        return range(self.priority, self.priority + 3)

    def find_table(self, path: ReturnPath) -> int:
        return self.first_table + path.number - 1


def list_routes(path: ReturnPath, settings: RoutingSettings) -> Iterator[Route]:
    """Yield the routes of a gateway's routing table: its subnet, and the default route."""
    table, (gateway, _, ifindex) = settings.find_table(path), path.uplink
    if gateway.version == 4 or not gateway.ip.is_link_local:
        yield Route(table, gateway.network, ifindex)
    yield Route(table, EVERYTHING[gateway.version], ifindex, gateway.ip)


def list_rules(path: ReturnPath, settings: RoutingSettings) -> Iterator[Rule]:
    """Yield the rules in an order in which each is harmless without the later ones."""
    marks, version = settings.marks, path.uplink.gateway.version
    exceptions, lookup, end = settings.priorities
    gateway = marks.encode(path.number, RoutingMode.GATEWAY)
    main_first = marks.encode(path.number, RoutingMode.MAIN_FIRST)
    # A rule without an action, as the target of `goto`.
    yield Rule(end, version)
    # A packet from the gateway's network skips the gateway's table, and is routed as usual.  `lookup main`
    # would not do: the route to the pod may be in a table of the network plugin.
    yield Rule(exceptions, version, gateway, marks.mask, iif=path.uplink.interface, goto=end)
    # MAIN_FIRST uses the main table without its default route.  The next rule supplies the gateway's.
    yield Rule(exceptions, version, main_first, marks.mask, table=RT_TABLE_MAIN, suppresses_default=True)
    yield Rule(lookup, version, gateway, marks.gateway_mask, table=settings.find_table(path))


def build_table(paths: Iterable[ReturnPath], node_addresses: Collection[Address], marks: Marks) -> Table:
    """Return the nftables table for these paths.

    A pool may contain the `node_addresses`, but their flows are not for a Service.
    """
    path_rules = [_PathRules(path, node_addresses, marks) for path in paths]
    # `meta_mark` and `ct_mark` match a packet's and a flow's mark, by a mask and a value.
    unmarked_packet, unmarked_flow = nft.meta_mark(marks.gateway_mask, 0), nft.ct_mark(marks.gateway_mask, 0)
    clear = (unmarked_packet + nft.ACCEPT, *(rule for each in path_rules for rule in each.clear()))
    chains = {
        "admit": tuple(each.arrives_for_pool + nft.goto(f"admit-{each.name}") for each in path_rules),
        "classify": (
            nft.ct_direction(reply=True) + nft.ACCEPT,
            *(each.arrives_for_pool + nft.goto(f"classify-{each.name}") for each in path_rules),
        ),
        "steer": (
            unmarked_packet + unmarked_flow + nft.ACCEPT,
            *(each.is_inbound_flow + nft.goto(f"steer-{each.name}") for each in path_rules),
            *(each.is_egress_flow + nft.goto(f"steer-egress-{each.name}") for each in path_rules),
            *(rule for each in path_rules for rule in each.undo_admit()),
        ),
        "steer-local": (
            unmarked_flow + nft.ACCEPT,
            *(each.is_inbound_flow + nft.goto(f"reply-{each.name}") for each in path_rules),
        ),
        "clear-input": clear,
        "clear-output": clear,
    }
    for each in path_rules:
        chains[f"admit-{each.name}"] = each.admit()
        chains[f"classify-{each.name}"] = each.classify()
        chains[f"steer-{each.name}"] = each.steer_inbound()
        chains[f"steer-egress-{each.name}"] = each.steer_egress()
        chains[f"reply-{each.name}"] = each.steer_reply()
    return Table({f"pools-{each.name}": each.pools for each in path_rules}, chains, _HOOKS)


class _PathRules:
    def __init__(self, path: ReturnPath, node_addresses: Iterable[Address], marks: Marks) -> None:
        self._path, self._marks = path, marks
        version = path.uplink.gateway.version
        family = FAMILIES[version]
        self.name = f"{family.name}-{path.number}"
        addresses = SetType(family.address_type, family.size, SetFlag.INTERVAL)
        self.pools = Set(addresses, list_intervals(path.networks, version))

        self._of_family = of_family = nft.meta_nfproto(family)
        self._is_interface = nft.eq(nft.ifname_key(path.uplink.interface))
        self._has_arrived = nft.meta(Meta.IIFNAME) + self._is_interface
        self._is_marked = nft.ct_mark(marks.gateway_mask, marks.encode(path.number))
        self._skip_own_addresses = tuple(
            of_family + nft.daddr(family) + nft.eq(address.packed) + nft.ACCEPT
            for address in node_addresses
            if any(address in network for network in path.networks)
        )
        in_pool = nft.in_set(f"pools-{self.name}")
        self._is_to_pool = of_family + nft.ct_daddr(family, reply=False) + in_pool
        self._is_from_pool = of_family + nft.ct_daddr(family, reply=True) + in_pool  # by SNAT

        self.arrives_for_pool = self._has_arrived + of_family + nft.daddr(family) + in_pool
        self.is_inbound_flow = self._is_marked + self._is_to_pool
        self.is_egress_flow = self._is_flow_kind(FlowKind.EGRESS) + self._is_from_pool

    def admit(self) -> tuple[bytes, ...]:
        """Return the rules that give a packet for the pool the gateway's mark, unless it is for the node."""
        return (*self._skip_own_addresses, self._mark_packet(RoutingMode.GATEWAY))

    def undo_admit(self) -> tuple[bytes, ...]:
        """Return rules that unmark an admitted packet that is untracked or of an unmarked flow."""
        has_mark = self._has_routing(RoutingMode.GATEWAY)
        return (
            has_mark + self.arrives_for_pool + self._clear(),  # NAT has not changed its destination
            has_mark + self._has_arrived + self._is_to_pool + self._clear(),  # a request, after DNAT
            has_mark + self._has_arrived + self._is_from_pool + self._clear(),  # a reply to a SNATed flow
        )

    def classify(self) -> tuple[bytes, ...]:
        """Return the rules that mark a new flow, by whether the route to its client has this interface."""
        return (
            self._is_marked + nft.ACCEPT,
            *self._skip_own_addresses,
            nft.fib_oifname(source=True) + self._is_interface + self._mark_flow(FlowKind.SYMMETRIC),
            self._mark_flow(FlowKind.ASYMMETRIC),
        )

    def steer_inbound(self) -> tuple[bytes, ...]:
        """Return the rules for both directions of a client's flow.

        A request needs a mark only to pass a strict rp_filter.  A VPN may have marked it for its tunnel
        since `admit`, so these rules change only the bits that this gateway's marks can have.
        """
        number = self._path.number
        to_other_node = nft.fib_oifname(source=False) + self._is_interface

        def set_own_bits(mark: int) -> bytes:
            return nft.meta_mark_set(self._marks.bits_of_gateway(number), mark) + nft.ACCEPT

        return (
            nft.ct_direction(reply=True) + nft.goto(f"reply-{self.name}"),
            # The main table leads back to this client by the same interface, so rp_filter needs no mark.
            self._has_arrived + self._is_flow_kind(FlowKind.SYMMETRIC) + set_own_bits(0),
            # The request leaves by this interface again, so with GATEWAY, rp_filter's reverse look-up would
            # seem to come from the gateway's network, and skip the gateway's table.
            self._has_arrived
            + to_other_node
            + set_own_bits(self._marks.encode(number, RoutingMode.MAIN_FIRST)),
            self._has_arrived + set_own_bits(self._marks.encode(number, RoutingMode.GATEWAY)),
        )

    def steer_egress(self) -> tuple[bytes, ...]:
        """Return the rules for a pod's flow.  `egress/gateway_marks.py` marks its first packet."""
        return (
            nft.ct_direction(reply=False) + self._mark_packet(RoutingMode.MAIN_FIRST),
            self._has_arrived + self._mark_packet(RoutingMode.GATEWAY),
        )

    def steer_reply(self) -> tuple[bytes, ...]:
        """Return the rules that give a reply to a client the routing mode for its kind of flow."""
        return (
            nft.ct_direction(reply=False) + nft.ACCEPT,
            # A reply that arrives by the gateway's interface comes from a pod on another node.
            self._is_flow_kind(FlowKind.ASYMMETRIC)
            + self._has_arrived
            + self._mark_packet(RoutingMode.HAIRPIN),
            self._is_flow_kind(FlowKind.ASYMMETRIC) + self._mark_packet(RoutingMode.GATEWAY),
            self._is_flow_kind(FlowKind.SYMMETRIC) + self._mark_packet(RoutingMode.MAIN_FIRST),
        )

    def clear(self) -> tuple[bytes, ...]:
        """Return the rules that unmark this path's packets, also an egress flow's first one before SNAT."""
        awaits_snat = (
            self._of_family + self._is_flow_kind(FlowKind.EGRESS) + self._has_routing(RoutingMode.MAIN_FIRST)
        )
        return tuple(
            each + self._clear() for each in (self.is_inbound_flow, self.is_egress_flow, awaits_snat)
        )

    def _is_flow_kind(self, flow: FlowKind) -> bytes:
        return nft.ct_mark(self._marks.mask, self._marks.encode(self._path.number, flow))

    def _has_routing(self, routing: RoutingMode) -> bytes:
        return nft.meta_mark(self._marks.mask, self._marks.encode(self._path.number, routing))

    def _mark_flow(self, flow: FlowKind) -> bytes:
        return nft.ct_mark_set(self._marks.mask, self._marks.encode(self._path.number, flow)) + nft.ACCEPT

    def _mark_packet(self, routing: RoutingMode) -> bytes:
        mark = self._marks.encode(self._path.number, routing)
        return nft.meta_mark_set(self._marks.mask, mark) + nft.ACCEPT

    def _clear(self) -> bytes:
        return nft.meta_mark_set(self._marks.mask, 0) + nft.ACCEPT
