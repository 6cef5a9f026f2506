"""Computes which node gets each Service's VIPs in layer 2, with the same code as the speakers.

The speakers each run this election: it lists a Service's candidate nodes in order, and picks the first that
works as the owner.  `crier why` repeats it to explain the result.  `crier simulate` and `drain` run it for a
changed cluster, to predict what would move.

The result for one Service is a `ServiceDecision`.  For example, it has the candidates node-2, node-1 and
node-3, and the `tiers` (2, 1): the L2Advertisement prefers the first two.  Crier's controller chooses among
these, and later moves the VIPs if their node is cordoned, or if their local pods terminate.  Such a move is
*due*.  Without tiers, a hash elects the owner, as in MetalLB.  Without candidates, the `objection` says why.
The decision's `network_id` identifies the interfaces on which the VIPs are announced, such as one VLAN.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, NamedTuple

from crier.documents.speaker_documents import SpeakerMember
from crier.election.candidate_list import collect_nodes
from crier.election.candidates import L2Objection, ServiceDecision, ServiceOptions, decide_lazily
from crier.election.cluster_state import ClusterView, Configuration, find_announcing_nodes, group_by_service
from crier.election.move_causes import MoveCause
from crier.election.moves import GroupMember, Move, find_move, find_preferred_nodes, find_ready_nodes
from crier.election.own_addresses import without_foreign_addresses
from crier.election.owner import Choice, find_owner
from crier.election.ranking import (
    ClusterFacts,
    Doubt,
    RankedNode,
    Reason,
    VipFacts,
    find_worst,
    rank_nodes,
    split_into_tiers,
)
from crier.election.reason_texts import REASON_TEXTS, describe_reason
from crier.election.shared_addresses import SharedAddresses
from crier.election.unready_senders import UnreadySenders
from crier.inspect.cluster import ClusterState
from crier.kube.model.annotations import NODE_ANNOTATION
from crier.kube.model.endpoints import EndpointSlice
from crier.kube.model.node import ALL_ADDRESSES, EXCLUDE_LABEL, Node
from crier.ops.text import short_list
from crier.policy.dynamic_pools import resolve_pools
from crier.policy.node_addresses import find_confirmed_addresses
from crier.policy.node_subnets import find_node_subnets
from crier.policy.other_hosts import find_confirmed_hosts, without_api_server_vips
from speaker.controlplane.l2.plan import L2Plan, plan
from speaker.ipc.availability import Availability, Serving
from speaker.ipc.messages import MemberStatus

ANY_NODE: Final = ""
"""Passed to `plan` instead of the name of a node.  The name only affects the interfaces in the result, which
`crier` does not show."""


class DueMove(NamedTuple):
    """A move that should happen: off a cordoned node, or off a node whose local pods are terminating."""

    move: Move
    target: RankedNode | None = None
    why_not: str = ""
    """Why the VIPs stay, if there is no target."""


@dataclass(frozen=True, slots=True)
class Election:
    """The result of the election, and its inputs."""

    view: ClusterView
    """The Services, EndpointSlices, nodes, pools and advertisements."""
    options: ServiceOptions
    plan: L2Plan
    """The decision for each Service."""
    speakers: Availability
    """Which nodes can serve VIPs at the moment, as the speakers report it."""
    faults: tuple[str, ...]
    """Errors in pools and advertisements.  The election runs without what is invalid."""
    owners: Mapping[str, str]
    """The node that has each VIP, as most speakers report."""
    shared: SharedAddresses
    """Says which Services share addresses."""
    cluster: ClusterState
    """The cluster as it was read, with the doubts about its nodes."""
    has_egress: bool = False
    """True if speakers SNAT pods to their Service's VIP (`--egress`).  Such a Service stays announced without
    a ready pod, because its unready pods need their replies.
    """

    def rerun_with(self, view: ClusterView) -> Election:
        """Run the election again for a changed cluster."""
        return replace(self, view=view, plan=_plan(view, self.options, has_egress=self.has_egress))

    def find_decision(self, key: str) -> ServiceDecision:
        """Return the decision for a Service; one without candidates if the election has ignored it."""
        return self.plan.decisions.get(key) or ServiceDecision(key)

    def list_decisions(self) -> Iterator[ServiceDecision]:
        """Yield the decision for each Service, sorted, with lazy candidates."""
        return (read_lazy_decision(self.plan, key) for key in sorted(self.plan.services))

    def choose_owner(self, decision: ServiceDecision) -> Choice | None:
        """Return the node that should have a Service's VIPs, with the reason; None if there is none."""
        present = next(filter(None, map(self.owners.get, decision.addresses)), None)
        speakers = self.speakers
        if present in speakers.hung:  # the speakers leave it a VIP that passes its tests, or has no other pod
            speakers = replace(speakers, hung=speakers.hung - {present})
        return find_owner(speakers, self._list_vip_facts(decision), decision.network_id, present)

    def owner(self, decision: ServiceDecision) -> str:
        return choice.node if (choice := self.choose_owner(decision)) else ""

    def rank_for_failover(self, decision: ServiceDecision) -> Iterator[RankedNode]:
        """Yield the nodes that could take a Service's VIPs over, best first."""
        vip, network_id = self._list_vip_facts(decision), decision.network_id
        # MetalLB's election, without tiers, knows no doubts.
        doubts = self.speakers.find_doubts(network_id) if decision.tiers else {}
        return rank_nodes(vip, ClusterFacts(doubts, lambda node: self.speakers.can_respond(node, network_id)))

    def _list_vip_facts(self, decision: ServiceDecision) -> VipFacts:
        if not decision.tiers:
            return VipFacts(decision.candidates)
        placed_on = self.plan.services[decision.service].vips[0].placed_on
        doubts = self.cluster.list_vip_doubts(decision.addresses)
        return VipFacts(decision.candidates, decision.tiers, placed_on, doubts)

    def find_ready_nodes(self, decision: ServiceDecision) -> frozenset[str]:
        """Return the nodes with ready pods of a Service, and of those that share its addresses."""
        slices = self.view.slices
        return find_ready_nodes(each for key in self._find_group(decision) for each in slices.get(key, ()))

    def find_due_move(
        self, decision: ServiceDecision, owner: str, vip_counts: Mapping[str, int]
    ) -> DueMove | None:
        """Return the move that a Service's VIPs should make from their owner; None if they should stay."""
        if not decision.tiers:
            return None  # a hash elects the owner
        group = [read_lazy_decision(self.plan, key) for key in sorted(self._find_group(decision))]
        if (move := self._find_move(group, owner, is_forced=False)) is None:
            return None
        if not self.options.planned_moves:
            return DueMove(move, why_not="planned moves are turned off")
        services = (self.view.services[each.service] for each in group)
        if any(
            each.is_pinned_by_user and each.annotations.get(NODE_ANNOTATION) == owner for each in services
        ):
            return DueMove(move, why_not=f"a user has set the annotation {NODE_ANNOTATION}")
        if move.is_held_by_affinity:
            return DueMove(move, why_not=_explain_affinity(move, owner))
        facts, doubts = self._list_move_facts(group, owner, vip_counts)
        failed = self.cluster.list_failed_targets((each.service for each in group), owner)
        for each in move.rank(facts, doubts):
            if each.name in move.targets and all(doubt.name != each.name for doubt in failed):
                return DueMove(move, each)
        # A move off a cordoned node may go anywhere.  The other moves go to the nodes with ready pods.
        wanted = self.view.nodes.keys() if move.reason is MoveCause.CORDON else move.ready_nodes
        worst = find_worst((*facts.doubts.values(), *move.doubts, *doubts, *failed))
        refusals = {
            node: self._explain_refusal(group, move, node, worst) for node in sorted(wanted - {owner})
        }
        return DueMove(move, why_not=_join_refusals(refusals))

    def rank_drain_targets(
        self, decision: ServiceDecision, drained: str, vip_counts: Mapping[str, int]
    ) -> list[RankedNode]:
        """Return the nodes that may get a Service's VIPs from a drained node, best first.

        Call it for the result of `elect_after_drain`.
        """
        group = [self.plan.decisions[key] for key in self._find_group(decision)]
        if decision.tiers and (move := self._find_move(group, drained, is_forced=True)):
            facts, doubts = self._list_move_facts(group, drained, vip_counts)
            failed = self.cluster.list_failed_targets((each.service for each in group), drained)
            preferred = decision.candidates[: sum(decision.tiers[:-1])]
            if ranked := move.rank(facts, (*doubts, *failed), preferred=preferred):
                return ranked
        # The speakers would obey no annotation, and choose as in a failover.
        choice = self.choose_owner(decision)
        return [RankedNode(choice.node, choice.reason, choice.until)] if choice else []

    def has_doubt(self, decision: ServiceDecision, node: str, reason: Reason) -> bool:
        """Return whether this reason speaks against a node for a Service, even beside a worse one."""
        doubts = self.cluster.list_vip_doubts(decision.addresses)
        return any((each.name, each.reason) == (node, reason) for each in doubts)

    def _find_move(self, group: Iterable[ServiceDecision], owner: str, *, is_forced: bool) -> Move | None:
        members = []
        for decision in group:
            key, (facts, doubts) = decision.service, self._list_move_facts([decision], owner)
            tiers = [*map(collect_nodes, split_into_tiers(decision.candidates, decision.tiers))]
            preferred = find_preferred_nodes(tiers, facts, doubts, owner="" if is_forced else owner)
            members.append(GroupMember(self.view.services[key], self.view.slices.get(key, ()), preferred))
        return find_move(owner, members, self.view.nodes, self.cluster.read_at, is_forced=is_forced)

    def _list_move_facts(
        self, group: Sequence[ServiceDecision], owner: str, vip_counts: Mapping[str, int] | None = None
    ) -> tuple[ClusterFacts, Sequence[Doubt]]:
        """Return the facts about the nodes for a planned move, and the doubts for these Services alone."""
        networks = {each.network_id for each in group if each.candidates}
        facts = ClusterFacts(
            self.speakers.find_doubts(min(networks, default=0)),
            lambda node: node != owner and all(self.speakers.can_take_over(node, each) for each in networks),
            vip_counts,
            self.cluster.find_persistent_peers(owner),
        )
        return facts, self.cluster.list_vip_doubts({address for each in group for address in each.addresses})

    def _explain_refusal(
        self, group: Iterable[ServiceDecision], move: Move, node: str, doubts: Mapping[str, Doubt]
    ) -> str:
        """Return why the VIPs of some Services do not move to a node."""
        # A Service that no node announces does not restrict the move.
        for decision in (each for each in group if each.candidates):
            if exclusion := decision.why_not_candidate(node):
                return exclusion.text
            if obstacle := self.why_cannot_serve(decision, node):
                return obstacle
        if doubt := doubts.get(node):
            return describe_reason(doubt.reason, doubt.until)
        if node not in move.candidates:
            return "preferredNodeSelectors gives it another weight"
        return Serving.NO_SPEAKER.value

    def _find_group(self, decision: ServiceDecision) -> set[str]:
        """Return the Services that share addresses with this one, including itself."""
        return next(self.shared.groups(decision.addresses), set()) & self.view.services.keys()

    def why_cannot_serve(self, decision: ServiceDecision, node: str) -> str:
        """Return why the candidate `node` cannot serve a Service at the moment; "" if it can."""
        if self.has_doubt(decision, node, Reason.FAILS_TESTS):
            return REASON_TEXTS[Reason.FAILS_TESTS]
        is_kept = node in self.speakers.hung and node in map(self.owners.get, decision.addresses)
        return "" if is_kept else self.speakers.check_serving(node, decision.network_id).value

    def explain_unable_candidates(self, decision: ServiceDecision) -> str:
        """Return why each candidate cannot serve a Service, for those that cannot."""
        obstacles = ((name, self.why_cannot_serve(decision, name)) for name in decision.candidates)
        return "; ".join(f"{name}: {obstacle}" for name, obstacle in obstacles if obstacle)

    def why_no_owner(self, decision: ServiceDecision, to_drain: str = "") -> str:
        """Return why no node has a Service's VIPs in layer 2; "" if a node has them.

        `to_drain` is a node that is drained only in this election, and has no such label or annotation yet.
        """
        if self.owner(decision):
            return ""
        if decision.candidates:
            return self.explain_unable_candidates(decision)
        if decision.objection is L2Objection.NO_CANDIDATE and decision.excluded:
            return "; ".join(
                f"{name}: {'it is the node to drain' if name == to_drain else objection.text}"
                for name, objection in sorted(decision.excluded.items())
            )
        return decision.objection.text if decision.objection else ""


def read_lazy_decision(l2_plan: L2Plan, key: str) -> ServiceDecision:
    """Return `l2_plan.decisions[key]`, but spare the hash of each node until the candidates are iterated."""
    planned = l2_plan.services[key]
    if planned.objection is not None:
        return l2_plan.decisions[key]
    selection = l2_plan.selections[planned.selection_index]
    return decide_lazily(planned.service, planned.ips, planned.slices, selection, planned.placed_on)


def _explain_affinity(move: Move, owner: str) -> str:
    text = "a move would give clients other pods (sessionAffinity: ClientIP), so the addresses stay"
    if move.reason is not MoveCause.CORDON:
        return text
    return (
        f"{text} until the node's {'pods or its speaker go' if owner in move.ready_nodes else 'speaker goes'}"
    )


def _join_refusals(refusals: Mapping[str, str]) -> str:
    """Return why a move has no target, from the reason of each node."""
    listed = short_list(f"{node}: {why}" for node, why in refusals.items())
    return f"no other node can take over ({listed})" if listed else "there is no other node"


def elect(cluster: ClusterState) -> Election:
    """Run the election for the cluster as it is."""
    configuration, faults = Configuration.read(
        cluster.pools.values(), cluster.l2_advertisements, partial(resolve_pools, cluster.dynamic_pools)
    )
    pools = configuration.pools
    # Ignore addresses that another load balancer has written into a Service's status.
    services = {key: without_foreign_addresses(each, pools) for key, each in cluster.services.items()}
    # No speaker announces an address that certainly belongs to a gateway, a BGP peer, an API server or a
    # node.  The exception is an API server that is reached through a LoadBalancer Service.
    hosts = find_confirmed_hosts(cluster.leases, cluster.peers)
    node_addresses = find_confirmed_addresses(cluster.nodes.values(), cluster.leases)
    speakers = read_availability(cluster)
    view = ClusterView(
        services,
        group_by_service(cluster.slices),
        _mark_nodes_without_speaker(cluster, speakers),
        configuration,
        without_api_server_vips(hosts | node_addresses, services.values()),
        has_metallb_election(cluster),
        find_node_subnets(cluster.nodes, cluster.leases),
        announcing=find_announcing_nodes(cluster.l2_statuses),
    )
    options = cluster.speaker_options
    has_egress = any(each.egress.enabled for each in cluster.speaker_reports.values())
    planned = _plan(view, options, has_egress=has_egress)
    shared = SharedAddresses()
    for key, planned_service in planned.services.items():
        shared.put(key, planned_service.addresses)
    return Election(
        view, options, planned, speakers, faults, _read_owners(cluster), shared, cluster, has_egress
    )


def _read_owners(cluster: ClusterState) -> dict[str, str]:
    """Return for each VIP the owner that most speakers name.  It comes last, and overwrites the others."""
    documents = cluster.speaker_reports.values()
    votes = Counter((vip.address, vip.owner) for document in documents for vip in document.vips)
    pairs = (*cluster.other_vips.items(), *(pair for pair, _ in reversed(votes.most_common())))
    return {address: owner for address, owner in pairs if owner}


def _plan(view: ClusterView, options: ServiceOptions, *, has_egress: bool) -> L2Plan:
    """Compute the candidates of all Services.  `UnreadySenders` gives egress Services without a ready pod a
    placeholder endpoint.
    """
    return plan(UnreadySenders().add_endpoints(view) if has_egress else view, ANY_NODE, options)


def _mark_nodes_without_speaker(cluster: ClusterState, speakers: Availability) -> Mapping[str, Node]:
    """Mark the nodes that have no speaker pod, and that gossip does not reach, as no candidates."""
    with_pod = {speaker.node for speaker in cluster.speakers}
    if not with_pod:  # that says nothing about single nodes
        return cluster.nodes
    working = with_pod | speakers.working_nodes
    return {
        name: node if name in working else replace(node, without_speaker=True)
        for name, node in cluster.nodes.items()
    }


def elect_after_failure(election: Election, node: str) -> Election:
    """Run the election again as if the node had failed, together with its speaker and its endpoints."""

    def without_node(part: EndpointSlice) -> EndpointSlice:
        return replace(part, endpoints=tuple(each for each in part.endpoints if each.node_name != node))

    slices = {service: tuple(map(without_node, parts)) for service, parts in election.view.slices.items()}
    view = replace(election.view, slices=slices)
    reachable = (election.speakers.reachable or frozenset()) - {node}
    speakers = replace(election.speakers, reachable=reachable, away=election.speakers.away - {node})
    return replace(election.rerun_with(view), speakers=speakers)


def elect_after_drain(election: Election, node: str) -> Election:
    """Run the election again as if `crier drain` had drained the node.  Its endpoints stay."""
    before = election.view.nodes[node]
    after = replace(before, drained=frozenset({ALL_ADDRESSES}), labels={**before.labels, EXCLUDE_LABEL: ""})
    view = replace(election.view, nodes={**election.view.nodes, node: after})
    return election.rerun_with(view)


def elect_after_cordon(election: Election, node: str) -> Election:
    """Run the election again as if the node were cordoned.  That changes no owner, but makes moves due."""
    after = replace(election.view.nodes[node], cordoned=True, leaving=True)
    view = replace(election.view, nodes={**election.view.nodes, node: after})
    speakers = replace(election.speakers, doubts=(*election.speakers.doubts, Doubt(node, Reason.CORDONED)))
    return replace(election.rerun_with(view), speakers=speakers)


def read_availability(cluster: ClusterState) -> Availability:
    """Return which nodes are reachable and can serve VIPs, as more than half of the speakers report.

    If no speaker responded to `crier`, the speakers whose pods are ready count as reachable.
    """
    member_reports = {name: Counter(reports) for name, reports in cluster.member_reports.items()}
    # `member_reports` counts only what other speakers see.  Add each speaker's view of itself.
    for node, member in cluster.members:
        if member.name == node:
            member_reports.setdefault(node, Counter())[member] += 1
    if any(member_reports.values()):
        speakers = Availability.of(_find_majority(name, reports) for name, reports in member_reports.items())
    else:
        speakers = Availability(frozenset(speaker.node for speaker in cluster.speakers if speaker.pod.ready))
    return replace(speakers, doubts=tuple(cluster.node_doubts.values()))


def _find_majority(name: str, reports: Counter[SpeakerMember]) -> MemberStatus:
    """Return the state of one speaker, in which each field is what more than half of the speakers report."""

    def majority[T](read_field: Callable[[SpeakerMember], Iterable[T]]) -> tuple[T, ...]:
        votes = Counter[T]()
        for member, count in reports.items():
            votes.update(dict.fromkeys(read_field(member), count))
        return tuple(value for value, count in votes.items() if 2 * count > reports.total())

    # The election needs no gossip address, port or SWIM state, so these are empty.  `away`: the node works,
    # but its speaker is down.  Four fields list the network IDs in which the node has a fault: it has no
    # working interface (`unable`), never had the named interfaces (`missing`), its ARP replies do not reach
    # its peers (`unheard`), or it also gets none from them (`cut_off`).
    return MemberStatus(
        name,
        address="",
        port=0,
        state="",
        reachable=any(majority(lambda each: [each.reachable])),
        unable=majority(lambda each: each.unable),
        away=any(majority(lambda each: [each.away])),
        hung=any(majority(lambda each: [each.hung])),
        lacks_kube_proxy=any(majority(lambda each: [each.lacks_kube_proxy])),
        unheard=majority(lambda each: each.unheard),
        kube_proxy_failed=any(majority(lambda each: [each.kube_proxy_failed])),
        cut_off=majority(lambda each: each.cut_off),
        missing=majority(lambda each: each.missing),
    )


def has_metallb_election(cluster: ClusterState) -> bool:
    """Return whether the speakers elect owners as MetalLB does, as at least one of them reports."""
    members = [member for _, member in cluster.members]
    # Speakers without gossip list no members, and count as using MetalLB's election.  A member that is not a
    # node is a tool such as `memberlist join`.
    return bool(cluster.speaker_reports) and (
        not members or any(member.metallb_election and member.name in cluster.nodes for member in members)
    )
