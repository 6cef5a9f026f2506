"""Builds the speaker's JSON documents `/status`, `/why` and `/routes`, for `crier` and the status page.

Each request gets a `Snapshot` of two sources.  The *plan* has each VIP's *candidates*, the nodes that may own
it, in *tiers* of equal preference, or the *objection* why a Service has none.  The data plane reports the
owners, the gossip members, and who has replied to its ARP requests for VIPs.

With 1,000 nodes, the lists of candidates can be 100 MB.  So a document is encoded in pieces, and `crier`
requests shorter *views*:

    all   every VIP and member.  VIPs with the same rules share one *group* of candidates, listed once.
    own   only this node's VIPs, and what looks wrong from here

With `--balance`, a node's *share* is its part of a Service's new connections.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from functools import cached_property
from heapq import nlargest
from itertools import chain, islice
from math import ceil
from operator import attrgetter
from typing import Final

import msgspec
from msgspec.structs import asdict, replace

from bgp_lite.prefix import Prefix
from bgp_lite.wire.attributes import GRACEFUL_SHUTDOWN, Path
from crier.documents.obstacles import explain_no_candidate
from crier.documents.speaker_documents import (
    BgpPlacement,
    CandidateGroup,
    CandidateRule,
    DataPlaneStatus,
    HinderedServices,
    LanAnswer,
    RoutesDocument,
    ServicePlacement,
    SpeakerDocument,
    SpeakerMember,
    SpeakerRoute,
    SpeakerVip,
    WhyDocument,
    checksum_candidates,
)
from crier.election.candidate_list import Tiers
from crier.ops.clock import unix_time
from speaker.controlplane.bgp.reasons import find_unrouted
from speaker.controlplane.bgp.routes import Routes
from speaker.controlplane.bgp.service_routes import RouteDecision
from speaker.controlplane.feature import NodeWeights
from speaker.controlplane.l2.own_faults import list_own_faults
from speaker.controlplane.l2.plan import L2Plan
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import DataPlaneHealth, GroupedVip, MemberStatus, NodeGroup, VipStatus

MAX_UNUSUAL: Final = 32
"""Limit for the members that a speaker does not reach, and for other nodes' VIPs with a fault, in the view
`own`."""
REPLIES_PER_VIP: Final = 16
"""Number of ARP replies for each VIP that the views `own` of all speakers list together, on average.  Each
speaker tests random VIPs, so one VIP in nine million gets none.
"""

_PLACEHOLDER: Final = msgspec.Raw(b"\0")
"""Marks where a document's long list goes.  JSON never contains this byte."""


def describe_dataplane(dataplane: DataPlaneState, pid: int) -> DataPlaneStatus:
    # All zero until the first report.
    health = dataplane.health or DataPlaneHealth(0.0, 0.0, 0.0, 0, 0)
    return DataPlaneStatus(
        pid=pid,
        uptime=health.uptime,
        loop_late_max=health.loop_late_max,
        loop_late_p99=health.loop_late_p99,
        health=health.health,
        controlplane_starts=dataplane.hello.controlplane_starts,
        failure_timeouts=health.gossip.failure_timeouts if health.gossip is not None else {},
        times_for_pauses=health.gossip.times_for_pauses if health.gossip is not None else {},
        failover_time=health.failover_time.setting,
        failover_time_in_use=health.failover_time.in_use,
        hiccup_time=health.failover_time.hiccup_time,
        awaited_nodes=health.failover_time.awaited_nodes,
        silences=health.silences,
        gossip_problem=dataplane.members.problem if dataplane.members is not None else "",
    )


def add_own_state(head: SpeakerDocument, dataplane: DataPlaneState, plan: L2Plan) -> SpeakerDocument:
    """Add to the head of `/status` whether the speaker has joined, and why its node cannot serve."""
    return replace(head, joined=dataplane.has_joined, cannot_serve=list_own_faults(dataplane, plan.grouped))


class Snapshot:
    """The state from which one document is made.  `dataplane` must not change meanwhile."""

    def __init__(
        self,
        dataplane: DataPlaneState,
        plan: L2Plan,
        find_weights: Callable[[str], NodeWeights] = lambda _: (),
    ) -> None:
        """Capture the state.  `find_weights` returns the nodes that serve a Service with `--balance`."""
        self._dataplane, self._plan, self._find_weights = dataplane, plan, find_weights
        self._node = dataplane.hello.node
        self._without_share: dict[tuple[Tiers, NodeWeights], tuple[str, ...] | None] = {}  # a cache

    @cached_property
    def _states(self) -> dict[str, VipStatus]:
        return {state.address: state for state in self._dataplane.vip_statuses}

    # --------------------------------------------------------------------------------------------- /status

    def status(
        self,
        head: SpeakerDocument,
        view: str = "",
        speakers: AbstractSet[str] = frozenset(),
        routes: Routes | None = None,
    ) -> Iterator[bytes]:
        """Yield the pieces of `/status`.

        Args:
            head: the fields that are not about VIPs and members.
            view: `all`, `own`, or anything else for the whole document.
            speakers: the nodes that have a speaker's pod.
            routes: the plan for BGP.
        """
        decisions = routes.decisions if routes else {}
        head = replace(add_own_state(head, self._dataplane, self._plan), time=unix_time(), view=view)
        vips: Iterable[GroupedVip] = self._plan.grouped.vips
        if view == "own":
            head = replace(
                self._add_unreachable_members(head, speakers), answers=self._list_arp_replies(speakers)
            )
            vips = self._choose_vips_for_own_view()
            # Local Services with a pod here, but without a BGP route.  Only this node knows why.
            unrouted = [each for each in decisions.values() if each.is_local]
        else:
            unannounced = yield from self._find_unannounced(has_bgp=bool(head.bgp))
            head = replace(self._add_all_members(head, view), unannounced=unannounced)
            unrouted = [decisions[key] for each in unannounced for key in each.services if key in decisions]
        head = replace(head, unrouted=find_unrouted(unrouted, self._node))
        reports = (self._describe_vip(vip, view) for vip in filter(self._plan.find_candidates, vips))
        entries = map(msgspec.json.encode, reports)
        yield from _encode_in_pieces(replace(head, vips=_PLACEHOLDER), b"[]", entries)

    def _add_all_members(self, head: SpeakerDocument, view: str) -> SpeakerDocument:
        members = tuple(map(_describe_member, self._dataplane.member_statuses))
        if view != "all":
            return replace(head, members=members)
        groups = tuple(map(self._describe_group, self._plan.grouped.groups))
        macs = self._dataplane.members.macs if self._dataplane.members else {}
        as_text = {name: tuple(mac.hex(":") for mac in of_member) for name, of_member in macs.items()}
        return replace(head, members=members, groups=groups, member_macs=as_text)

    def _add_unreachable_members(self, head: SpeakerDocument, speakers: AbstractSet[str]) -> SpeakerDocument:
        """Add this speaker as a member, and the speakers that it does not reach."""
        by_name = {each.name: each for each in self._dataplane.member_statuses}
        if self._node not in by_name:
            return head
        # A speaker that gossip does not know gets an empty status, as not reachable.
        statuses = (
            by_name.get(name) or MemberStatus(name, "", 0, "", reachable=False) for name in sorted(speakers)
        )
        unreachable = [each for each in statuses if not each.reachable and each.name != self._node]
        members = tuple(map(_describe_member, (by_name[self._node], *unreachable[:MAX_UNUSUAL])))
        is_truncated = len(unreachable) > MAX_UNUSUAL
        # `reaches_others`: each speaker that is not listed is reachable.
        return replace(head, members=members, reaches_others=not is_truncated, lacks_members=is_truncated)

    def _choose_vips_for_own_view(self) -> list[GroupedVip]:
        """Return the VIPs of this node, and some VIPs of other nodes that have a fault."""
        states = self._dataplane.vip_statuses
        # The faults: a failed ARP check (`anomaly`), a switch that isolates the nodes, another host that has
        # used the VIP (`claimed_by`), and replies from several hosts.
        faulty = (
            state
            for state in states
            if state.anomaly or state.is_isolated or state.claimed_by or len(state.answered_by) > 1
        )
        chosen = {state.address for state in states if state.answering or state.owner == self._node}
        chosen.update(state.address for state in islice(faulty, MAX_UNUSUAL))
        return [vip for vip in self._plan.grouped.vips if vip.address in chosen]

    def _list_arp_replies(self, speakers: AbstractSet[str]) -> tuple[LanAnswer, ...]:
        """Return this speaker's part of the newest ARP or NDP replies for the VIPs of other nodes."""
        reporters = max(1, len(speakers), len(self._dataplane.member_statuses))
        states = self._dataplane.vip_statuses
        with_one_responder = (
            state for state in states if state.owner != self._node and len(state.answered_by) == 1
        )
        count = ceil(REPLIES_PER_VIP * len(states) / reporters)
        newest = nlargest(count, with_one_responder, key=attrgetter("answered_at"))
        return tuple(
            LanAnswer(state.address, state.owner, state.answered_by[0], state.answered_at) for state in newest
        )

    def _find_unannounced(self, *, has_bgp: bool) -> Generator[bytes, None, tuple[HinderedServices, ...]]:
        """Return the Services with an address that no node may announce in layer 2, by the reason.

        It yields an empty piece for each Service, so that the server can run other tasks meanwhile.
        """
        plan = self._plan
        cause_by_rules: dict[object, HinderedServices | None] = {}
        services_by_cause: dict[HinderedServices, list[str]] = {}
        for key in sorted(plan.services):
            yield b""
            planned = plan.services[key]
            if planned.addresses and not any(map(plan.find_candidates, planned.vips)):
                # Services with the same objection and rules have the same cause, so compute it only once.
                rules = (planned.objection, *((vip.group, vip.only_on, vip.not_on) for vip in planned.vips))
                if rules not in cause_by_rules:
                    cause_by_rules[rules] = explain_no_candidate(plan.decisions[key], has_bgp=has_bgp)
                if (cause := cause_by_rules[rules]) is not None:
                    services_by_cause.setdefault(cause, []).append(key)
        return tuple(replace(cause, services=tuple(keys)) for cause, keys in services_by_cause.items())

    def _describe_group(self, group: NodeGroup) -> CandidateGroup:
        availability = self._dataplane.availability
        # The nodes that cannot serve this network, or of which that is not known.
        unable = frozenset(
            node
            for node in availability.list_impaired()
            if not availability.check_serving(node, group.network_id).can_serve
        )
        return CandidateGroup(group.tiers, unable)

    def _describe_vip(self, vip: GroupedVip, view: str) -> SpeakerVip:
        group, candidates = self._plan.grouped.groups[vip.group], self._plan.find_candidates(vip)
        # A VIP that the data plane has not reported yet has no owner, and all counters are 0.
        state = self._states.get(vip.address) or VipStatus(vip.address, None, False, (), False, 0, 0, 0)
        fields = asdict(state)
        del fields["verdicts"]
        report = SpeakerVip(
            services=vip.services,
            # Empty if the controller has chosen no node, so that a hash alone elects the owner.
            tiers=tuple(map(len, candidates.tiers)) if candidates.placed_on else (),
            has_interface=self._dataplane.availability.has_interface(self._node, group.network_id),
            wanted_interfaces=group.interfaces or (),
            **fields,
        )
        weights = next(filter(None, map(self._find_weights, vip.services)), ())
        if view not in ("all", "own"):
            return replace(report, candidates=tuple(candidates), shares=find_shares(weights))
        # The owner's shares count.  The view `all` also has its own, for owners that are not asked.
        is_owner = state.owner == self._node
        if weights and (is_owner or view == "all"):
            # To keep the view short, list the few nodes without a share instead of all shares, if possible.
            without = self._find_nodes_without_share(candidates.tiers, weights)
            is_listed = without is None and (is_owner or len(weights) <= MAX_UNUSUAL)
            report = replace(report, shares_without=without, shares=find_shares(weights) if is_listed else {})
        rule = CandidateRule(vip.group, vip.hashed, candidates.placed_on, vip.only_on, vip.not_on)
        return replace(report, rule=rule) if view == "all" else report

    def _find_nodes_without_share(self, tiers: Tiers, weights: NodeWeights) -> tuple[str, ...] | None:
        """Return the candidates without a share, if they are few and all shares are equal; else None."""
        key = tiers, weights
        if key not in self._without_share:
            without = tuple(sorted({*chain(*tiers)}.difference(name for name, _ in weights)))
            is_short = len({weight for _, weight in weights}) == 1 and len(without) < len(weights)
            self._without_share[key] = without if is_short else None
        return self._without_share[key]

    # ------------------------------------------------------------------------------------------------ /why

    def why(self, head: WhyDocument, routes: Routes, query: Mapping[str, str]) -> Iterator[bytes]:
        """Yield the pieces of `/why`: the candidates for each Service, and why other nodes are none.

        `query` can have `service` (one Service, with its VIPs), `only` (a comma-separated list of `name`,
        `namespace/` or `namespace/name`) and `view`.
        """
        keys = sorted(self._plan.services)
        if "service" in query:
            keys = [key for key in keys if key == query["service"]]
            vips = (vip for vip in self._plan.grouped.vips if query["service"] in vip.services)
            reports = tuple(self._describe_vip(vip, "") for vip in filter(self._plan.find_candidates, vips))
            head = replace(head, vips=reports)
        elif only := set(filter(None, query.get("only", "").split(","))):
            keys = [key for key in keys if _is_listed(key, only)]
        is_own = query.get("view") == "own"
        # [1:-1] strips the braces, and leaves one `"key": value` of the large object.
        entries = (
            msgspec.json.encode({key: self._describe_placement(key, routes, is_own=is_own)})[1:-1]
            for key in keys
        )
        yield from _encode_in_pieces(replace(head, time=unix_time(), services=_PLACEHOLDER), b"{}", entries)

    def _describe_placement(self, key: str, routes: Routes, *, is_own: bool) -> ServicePlacement:
        decision = self._plan.decisions[key]
        owners = {state.owner for state in map(self._states.get, decision.addresses) if state}
        return ServicePlacement(
            addresses=decision.addresses,
            candidates=() if is_own else tuple(decision.candidates),
            objection=decision.objection.text if decision.objection else None,
            nodes={} if is_own else {name: why.text for name, why in sorted(decision.excluded.items())},
            bgp=_describe_routes(routes.decisions.get(key) or RouteDecision(key)),
            shares={} if is_own and self._node not in owners else find_shares(self._find_weights(key)),
            # A hash replaces the list, so that `crier` can still compare the speakers' candidates.
            digest=checksum_candidates(decision.candidates) if is_own else 0,
        )


def _describe_routes(decision: RouteDecision) -> BgpPlacement:
    why_no_route = decision.objection or decision.root_cause
    return BgpPlacement(decision.peers, why_no_route.text if why_no_route else None)


def _is_listed(service: str, patterns: AbstractSet[str]) -> bool:
    namespace, _, name = service.partition("/")
    return not patterns.isdisjoint((service, name, f"{namespace}/"))


def find_shares(weights: NodeWeights) -> dict[str, float]:
    """Return the part of the flows that each node gets, between 0 and 1."""
    total = sum(weight for _, weight in weights)
    return {name: weight / total for name, weight in weights}


def _describe_member(member: MemberStatus) -> SpeakerMember:
    fields = asdict(member)
    del fields["stopping"], fields["bid"]  # only BGP failover reads them, and its result is in the sessions
    del fields["crashed"], fields["start_id"], fields["started_at"], fields["interruptions"]
    return SpeakerMember(**fields)


def _encode_in_pieces(document: msgspec.Struct, brackets: bytes, entries: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the JSON of a document, with the entries of a list or an object in place of `_PLACEHOLDER`."""
    before, _, after = msgspec.json.encode(document).partition(bytes(_PLACEHOLDER))
    yield before + brackets[:1]
    for number, entry in enumerate(entries):
        yield b"," + entry if number else entry
    yield brackets[1:] + after


def routes(node: str, sent: Mapping[str, Mapping[Prefix, Path]] | None) -> RoutesDocument:
    """Return the `/routes` document: the routes that were sent over each established BGP session.

    `sent`: the routes by peer; None if the backend cannot show them.
    """
    peers_by_prefix: dict[Prefix, tuple[list[str], list[str]]] = {}
    for peer, table in sorted((sent or {}).items()):
        for prefix, path in table.items():
            peers, draining_peers = peers_by_prefix.setdefault(prefix, ([], []))
            peers.append(peer)
            if GRACEFUL_SHUTDOWN in path.communities:
                draining_peers.append(peer)
    listed = (
        SpeakerRoute(str(prefix), (*peers,), (*draining_peers,))
        for prefix, (peers, draining_peers) in peers_by_prefix.items()
    )
    return RoutesDocument(node, sent is not None, tuple(listed))
