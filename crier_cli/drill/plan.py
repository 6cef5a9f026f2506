"""Chooses the pool and the nodes of `crier drill`, or says in one line why it cannot run.  No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from crier.diagnosis.diagnose import diagnose
from crier.election.cluster_state import Configuration
from crier.election.ranking import ClusterFacts, VipFacts, rank_nodes, split_into_tiers
from crier.inspect.cluster import ClusterState
from crier.kube.model.annotations import NODE_ANNOTATION
from crier.kube.model.endpoints import Endpoint, EndpointSlice
from crier.kube.model.service import Service
from crier.ops.text import short_list
from crier_cli.common.command import CliError
from crier_cli.common.election import Election, elect
from crier_cli.common.exit_status import Exit
from crier_cli.measuring.picture import MAX_NAME_WIDTH, shorten_names
from crier_cli.verify.objects import Target, choose_targets

MAX_STOPS: Final = 4
"""The VIP gets an owner at most so often, because EVPN fabrics freeze an address at its fifth move in three
minutes.  The first owner counts, too: the fabric may remember an earlier one."""
MAX_STOPS_BEFORE_POWER_OFF: Final = MAX_STOPS - 2
"""The failover is a move, and so is the claim of a node whose cable was cut."""
CONTROL_PLANE_LABEL: Final = "node-role.kubernetes.io/control-plane"


@dataclass(frozen=True, slots=True)
class Plan:
    """The nodes of one drill."""

    nodes: tuple[str, ...]
    """The nodes that get a pod.  Only these can announce the VIP."""
    stops: tuple[str, ...]
    """The VIP's owners, in order; none with BGP."""

    def abbreviate(self, node: str) -> str:
        """Return a name for the node with which a step fits on one line."""
        return shorten_names(self.nodes, MAX_NAME_WIDTH)[self.nodes.index(node)]

    @property
    def is_routed(self) -> bool:
        return not self.stops


def choose_target(cluster: ClusterState, pool: str | None, *, ipv6: bool) -> Target:
    """Return the pool and the address family.  Prefer layer 2, autoAssign and IPv4.  Raises CliError."""
    targets, findings = choose_targets(cluster, [pool] if pool else [])
    if not targets and findings:
        is_unknown = pool and all(each.name != pool for each in cluster.pools.values())
        text = "; ".join(filter(None, (findings[0].text, str(findings[0].remedy))))
        raise CliError(Exit.NOT_FOUND if is_unknown else Exit.WRONG, text)
    targets = [each for each in targets if each.family == "IPv6" or not ipv6]
    if not targets:
        raise CliError(Exit.WRONG, f"there is no IPv6 address in {f'pool {pool}' if pool else 'any pool'}")
    configuration, _ = Configuration.read(cluster.pools.values(), cluster.l2_advertisements)

    def rank(target: Target) -> tuple[bool, bool, str]:
        is_reserved = not configuration.pools.pools[target.pool].auto_assign
        return not configuration.ads_by_pool[target.pool], is_reserved, target.family

    return min(targets, key=rank)


def make_plan(cluster: ClusterState, service: Service, chosen: Sequence[str], *, power_off: bool) -> Plan:
    """Return the plan for the test Service, which has its address.  `chosen`: --node.  Raises CliError."""
    election = _elect_with_pods_everywhere(cluster, service)
    decision = election.find_decision(service.key)
    is_routed = not decision.candidates
    if is_routed and not cluster.bgp_advertisements:
        if cluster.may_be_announced_elsewhere(service.allocated_from):
            raise CliError(
                Exit.USAGE, "another program announces this pool, so Crier cannot move its addresses"
            )
        raise CliError(Exit.WRONG, f"no node would announce the address: {election.why_no_owner(decision)}")
    if is_routed and not power_off:
        raise CliError(
            Exit.USAGE, "only BGP announces this pool, so its addresses never move: add --power-off"
        )
    obstacles = _find_bgp_obstacles(cluster) if is_routed else _find_obstacles(election, service, chosen)
    usable = _rank_usable_nodes(cluster, election, obstacles, chosen)
    if is_routed:
        return Plan(tuple(dict.fromkeys([*reversed(chosen), *usable]))[:MAX_STOPS], ())
    if len(chosen) > 1:
        stops = tuple(chosen)
    elif chosen or power_off:
        last = chosen[0] if chosen else usable[0]
        stops = next(node for node in usable if node != last), last
    else:
        stops = (*usable, usable[0])[:MAX_STOPS]
    return Plan(tuple(dict.fromkeys(stops)), stops)


def _elect_with_pods_everywhere(cluster: ClusterState, service: Service) -> Election:
    endpoints = tuple(Endpoint((node,), node) for node in cluster.nodes)
    pods = EndpointSlice(
        namespace=service.namespace, name=service.name, service_key=service.key, endpoints=endpoints
    )
    # A hash elects the owner of a Service that names no node, so name any.
    pinned = replace(service, annotations={**service.annotations, NODE_ANNOTATION: min(cluster.nodes)})
    services = {**cluster.services, service.key: pinned}
    return elect(replace(cluster, services=services, slices=(*cluster.slices, pods)))


def _find_obstacles(election: Election, service: Service, chosen: Sequence[str]) -> dict[str, str]:
    """Return for each node why the VIP cannot be moved there; "" if it can."""
    decision = election.find_decision(service.key)
    if not decision.tiers:
        raise CliError(Exit.WRONG, "no address can be moved while the speakers elect owners as MetalLB does")
    # The annotation chooses only among equally preferred nodes.  Better ones get no pod, and so no VIP.
    tiers = list(split_into_tiers(decision.candidates, decision.tiers))
    tier = next((each for each in tiers if (chosen[0] in each if chosen else len(each) > 1)), tiers[0])

    def explain(node: str) -> str:
        if exclusion := decision.why_not_candidate(node):
            return exclusion.text
        if node not in tier:
            return "preferredNodeSelectors gives it another weight"
        return election.why_cannot_serve(decision, node)

    return {node: explain(node) for node in election.view.nodes}


def _find_bgp_obstacles(cluster: ClusterState) -> dict[str, str]:
    return {
        node: "it has no established BGP session"
        for node, report in cluster.speaker_reports.items()
        if all(session.state != "Established" for session in report.bgp)
    }


def _rank_usable_nodes(
    cluster: ClusterState, election: Election, obstacles: Mapping[str, str], chosen: Sequence[str]
) -> list[str]:
    """Return at least two nodes, first those whose power-off does the least harm.  Raises CliError."""
    reasons = dict.fromkeys(cluster.nodes.keys() - cluster.speaker_reports, "its speaker does not answer")
    reasons |= {name: "it is not ready" for name, node in cluster.nodes.items() if not node.ready}
    reasons |= {node: why for node, why in obstacles.items() if why}
    for node in chosen:
        if node in reasons:
            raise CliError(Exit.WRONG, f"--node: {node} cannot get the address: {reasons[node]}")
    usable = sorted(cluster.nodes.keys() - reasons.keys())
    if len(usable) < 2:
        listed = short_list(f"{node}: {why}" for node, why in sorted(reasons.items()))
        text = f"a drill needs two nodes that can announce the address ({listed})"
        raise CliError(Exit.WRONG, f"{text}; {describe_worst_problem(cluster)}")
    facts = ClusterFacts(cluster.node_doubts, vip_counts=Counter(election.owners.values()))
    ranked = list(rank_nodes(VipFacts(usable), facts))
    # Doubtful nodes take part only if the drill needs them.
    names = [each.name for place, each in enumerate(ranked) if place < 2 or not each.severity]
    return sorted(names, key=lambda node: CONTROL_PLANE_LABEL in cluster.nodes[node].labels)


def describe_worst_problem(cluster: ClusterState) -> str:
    """Return the first problem of the cluster with its remedy, as the likely reason why no drill can run."""
    problem = next((each for each in diagnose(cluster) if each.is_problem), None)
    return f"`crier doctor` finds: {problem}; {problem.remedy}" if problem else "run `crier doctor`"


def describe_duties(cluster: ClusterState, node: str, test_service: str) -> list[str]:
    """Return what else a power-off of the node hits."""
    report = cluster.speaker_reports.get(node)
    vips = [vip for vip in report.vips if vip.owner == node] if report else []
    routes = {each.service_key for each in cluster.bgp_statuses if each.node == node}
    pods = {
        each.service_key for each in cluster.slices if any(pod.node_name == node for pod in each.endpoints)
    }
    lists = {
        "the addresses": [
            f"{vip.address} ({short_list(vip.services)})" for vip in vips if test_service not in vip.services
        ],
        "BGP routes of": sorted(routes - {test_service}),
        "pods of the Services": sorted(pods - {test_service, ""}),
    }
    duties = [f"{title} {short_list(names, 10)}" for title, names in lists.items() if names]
    if any(each.pod.node == node for each in cluster.controllers):
        duties.append("Crier's controller")
    if node in cluster.nodes and CONTROL_PLANE_LABEL in cluster.nodes[node].labels:
        duties.append("the Kubernetes control plane, which the measurement does not need")
    return duties
