"""Judges every VIP of a cluster, for `crier` and the status page.

`observe_vips` collects what the speakers report about each VIP.  This module adds what only the Kubernetes
objects explain, and lets `judge_health` decide whether clients reach the VIP.  The result is the VIP's health
with its cause, and its row in the table of VIPs.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import replace

from crier.diagnosis.checks.vip.endpoints import explain_no_ready_pod
from crier.diagnosis.checks.vip.health import judge_health
from crier.diagnosis.checks.vip.node_entries import judge_node_entry
from crier.diagnosis.checks.vip.refused import find_refused_objects
from crier.diagnosis.checks.vip.unannounced import explain_obstacle, read_obstacles
from crier.diagnosis.finding import Finding
from crier.diagnosis.node_commands import adapt_commands
from crier.diagnosis.observations import Observations
from crier.diagnosis.observer import observe_vips
from crier.diagnosis.transitions import IN_TRANSITION, may_be_transition
from crier.diagnosis.vip_health import VipHealth, unhealthy
from crier.diagnosis.vips import OTHER_PROTOCOL, VipLine, make_vip_line
from crier.documents.obstacles import Fix, read_fix
from crier.documents.speaker_documents import HinderedServices
from crier.election.cluster_state import group_by_service
from crier.inspect.cluster import ClusterState
from crier.kube.model.endpoints import EndpointSlice, has_usable_endpoint
from crier.kube.model.states import ServiceStatus
from crier.ops.text import short_list


def vip_lines(cluster: ClusterState, service: str = "") -> tuple[VipLine, ...]:
    """Return a line for each address of all Services, or of one, sorted."""
    return tuple(line for line, _ in judge_vips(cluster, service=service))


def judge_vips(
    cluster: ClusterState, changing: AbstractSet[str] = frozenset(), service: str = ""
) -> Iterator[tuple[VipLine, VipHealth]]:
    """Yield the row and the health of each VIP, by address.  `changing`: the Services that start or move."""
    cluster = cluster.read_part
    announcing, slices = _announcing_nodes(cluster.l2_statuses), group_by_service(cluster.slices)
    has_slices = cluster.knows_slices
    # An obstacle is the speakers' reason why no node may announce a Service.  Its real cause can be a pool,
    # advertisement or peer that Crier refuses as invalid (`refused`).
    obstacles = read_obstacles(cluster)
    refused = find_refused_objects(cluster) if obstacles else []
    for reported in observe_vips(cluster, service):
        observed, services = reported, reported.services
        layer2_nodes = sorted({node for key in services for node in announcing.get(key, ())})
        if _is_announced_elsewhere(cluster, observed, layer2_nodes, obstacles.get(observed.service)):
            own_slices = slices.get(observed.service, ()) if has_slices else None
            vip_health = _judge_announced_elsewhere(cluster, observed.service, own_slices)
            yield replace(make_vip_line(observed, (), vip_health), protocols=(OTHER_PROTOCOL,)), vip_health
            continue
        if key := next((key for key in services if key in obstacles), None):
            own_slices = slices.get(key, ()) if has_slices else None
            obstacle = explain_obstacle(cluster, obstacles[key], key, observed.pool, own_slices, refused)
            observed = replace(observed, obstacle=obstacle)
        if entry := observed.node_entry:  # the VIP is a node's own address, which no speaker announces
            observed = replace(observed, node_entry_health=judge_node_entry(cluster, entry, services, slices))
        vip_health = judge_health(observed)
        lacks_pods = key is not None and read_fix(obstacles[key]) is Fix.START_PODS
        if not changing.isdisjoint(services) and may_be_transition(
            observed, vip_health, lacks_pods=lacks_pods
        ):
            vip_health = IN_TRANSITION
        elif vip_health.cause and cluster.failed_kinds and not observed.reports:
            # No speaker has the VIP in layer 2, which one of the unknown objects may explain.
            text = f"{short_list(cluster.failed_kinds)} could not be read"
            vip_health = unhealthy("unknown", Finding("skipped", text))
        elif vip_health.cause:
            vip_health = replace(vip_health, cause=adapt_commands(vip_health.cause, cluster))
        yield make_vip_line(observed, layer2_nodes, vip_health), vip_health


def _is_announced_elsewhere(
    cluster: ClusterState,
    observed: Observations,
    layer2_nodes: Sequence[str],
    obstacle: HinderedServices | None,
) -> bool:
    """Return whether a VIP's pool allows that Crier leaves it alone, and no advertisement selects it."""
    is_announced = layer2_nodes or observed.announced_by or observed.route_faults or observed.node_entry
    if is_announced or not cluster.may_be_announced_elsewhere(observed.pool):
        return False
    if obstacle is None:
        return not cluster.speaker_reports
    return read_fix(obstacle) in (Fix.ADVERTISE, Fix.ROUTE, Fix.ROUTE_FROM_NODES)


def _judge_announced_elsewhere(
    cluster: ClusterState, key: str, slices: Sequence[EndpointSlice] | None
) -> VipHealth:
    """Judge a VIP that another program announces.  Only its pods can be checked, if `slices` were read."""
    service = cluster.services[key]
    if slices is not None and service.selector and not has_usable_endpoint(slices):
        return unhealthy("unserved", explain_no_ready_pod(service, slices, cluster.nodes))
    return unhealthy("unknown", Finding("skipped", "another program announces it; Crier cannot check that"))


def _announcing_nodes(statuses: Iterable[ServiceStatus]) -> dict[str, set[str]]:
    """Return the nodes that announce each Service, by `namespace/name`, from the ServiceL2Status objects."""
    nodes: dict[str, set[str]] = {}
    for status in statuses:
        if status.node:
            nodes.setdefault(status.status_service_key, set()).add(status.node)
    return nodes
