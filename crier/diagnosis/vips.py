"""Collects what was observed of each VIP, and judges its health."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

import msgspec

from crier.diagnosis.admission import Admission, Admissions
from crier.diagnosis.bgp_routes import RouteReceivers, merge_peers, planned_peers
from crier.diagnosis.finding import Finding, Symptom
from crier.diagnosis.health import judge
from crier.diagnosis.kube_proxy import kube_proxy_problem
from crier.diagnosis.legacy_messages import read_fix, read_remedy
from crier.diagnosis.observations import Observations
from crier.diagnosis.obstacles import BGP_FIXES, Fix, complete, explain_endpoints
from crier.diagnosis.overwritten import find_overwritten
from crier.diagnosis.refused import find_refused, find_refused_cause
from crier.diagnosis.verdict import Health, Verdict
from crier.election.cluster_state import group_by_service
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import (
    Connection,
    HinderedServices,
    HostDocument,
    KubeProxyStatus,
    Mistake,
    SpeakerVip,
    WhyDocument,
)
from crier.kube.model.addresses import Address, parse_address
from crier.kube.model.annotations import ALLOCATED_FROM
from crier.kube.model.endpoints import EndpointSlice
from crier.kube.model.network_policy import is_within
from crier.kube.model.node_addresses import find_node_addresses
from crier.kube.model.pool import PoolIndex, read_pools
from crier.kube.model.states import ServiceStatus
from crier.ops.text import some

TOLERATED_SKEW: Final = 10.0
"""Difference between two clocks, in seconds, that does not matter for the age of an answer."""


@dataclass(frozen=True, slots=True)
class Cause:
    """A `Finding` in the JSON of an address."""

    about: str
    text: str
    remedy: str
    check: str = ""
    detail: str = ""
    grade: str = ""

    @classmethod
    def of(cls, finding: Finding) -> Cause:
        remedy = str(finding.remedy)
        return cls(finding.about, finding.text, remedy, finding.check, finding.background, finding.grade)


@dataclass(frozen=True, slots=True)
class VipLine:
    """One VIP with its Services, its owner and its health, as a row of the table of VIPs."""

    address: str
    services: tuple[str, ...]
    pool: str
    protocols: tuple[str, ...]
    """The protocols that announce the VIP now: `layer2`, `bgp` or both."""
    owner: str
    """The node that should answer in layer 2; "" if there is none."""
    answering: tuple[str, ...]
    """Nodes whose speakers report that they answer ARP or NDP queries for the VIP."""
    interfaces: tuple[str, ...]
    """Interfaces on which the nodes in `answering` answer."""
    answered_by: tuple[str, ...]
    """Hosts that answered the speakers' last queries: names of nodes, or MAC addresses."""
    candidates: Sequence[str]
    """Names of the nodes that may answer for the VIP, best first."""
    bgp_nodes: tuple[str, ...]
    """Nodes that have sent its route to a BGP peer.  BGP does not say whether the peer accepts it."""
    health: Health
    note: str
    shares: Mapping[str, float] = field(default_factory=dict)
    """The part of the connections that each node serves; empty without layer 2 balancing."""
    seen: str = ""
    """The observation that shows that the VIP works, with its age."""
    cause: Cause | None = None
    """Why the VIP does not work, or why its health is unknown."""

    @property
    def is_only_routed(self) -> bool:
        return bool(self.bgp_nodes) and not self.answering

    @property
    def serving(self) -> set[str]:
        """The nodes that serve new connections."""
        in_layer2 = [node for node, share in self.shares.items() if share] or [self.owner]
        return {*in_layer2, *self.bgp_nodes} - {""}


def vip_lines(cluster: ClusterState) -> tuple[VipLine, ...]:
    """Return a line for each address of a Service, sorted."""
    return tuple(line for line, _ in judge_vips(cluster))


def judge_vips(cluster: ClusterState) -> Iterator[tuple[VipLine, Verdict]]:
    announcing = _announcing_nodes(cluster.l2_statuses)
    for seen in observe(cluster):
        layer2 = {node for service in seen.services for node in announcing.get(service, ())}
        verdict = judge(seen)
        yield _vip_line(seen, sorted(layer2), verdict), verdict


def observe(cluster: ClusterState) -> Iterable[Observations]:
    """Yield the observations of each address of a Service, sorted by address."""
    observer = _Observer(cluster)
    for address, services in sorted(observer.vips.items(), key=lambda item: _sort_key(item[0])):
        if not observer.is_foreign(address, services):
            yield observer.observe(address, services)


class _Observer:
    """Sorts what was read of a cluster by address."""

    def __init__(self, cluster: ClusterState) -> None:
        self.vips = cluster.vips
        self._cluster = cluster
        self._index = pool_index(cluster)
        self._overwritten = find_overwritten(cluster, self._index)
        self._holders = find_node_addresses(cluster.nodes.values(), cluster.node_leases)
        self._reports = _read_reports(cluster)
        self._kube_proxies = read_kube_proxies(cluster)
        self._has_kube_proxy = cluster.has_kube_proxy
        self._obstacles = _read_obstacles(cluster)
        self._refused = find_refused(cluster) if self._obstacles else []
        self._slices = group_by_service(cluster.slices)
        self._hosts = cluster.hosts
        self._cut_off = {
            node
            for node, document in cluster.documents.items()
            if any(fault.reason == "cut_off" for fault in document.cannot_serve)
        }
        self._routers, self._nodes_without_speaker = cluster.routers, cluster.nodes_without_speaker
        self._arp_proxies = cluster.arp_proxies
        self._planned = planned_peers(cluster.bgp_statuses)
        self._receivers = RouteReceivers(cluster.speakers)
        self._connections = {each.node: each.why.connections for each in cluster.speakers if each.why}
        self._tested = {each.address for tried in self._connections.values() for each in tried}

    def is_foreign(self, text: str, services: Sequence[str]) -> bool:
        """Return whether an address is that of another load balancer."""
        if not self._overwritten.keys() >= {*services}:
            return False
        address = try_parse(text)
        return address is None or self._index.containing(address) is None

    def observe(self, text: str, services: Sequence[str]) -> Observations:
        cluster, address = self._cluster, try_parse(text)
        peers = merge_peers(self._planned[service] for service in services if service in self._planned)
        unreceived = self._receivers.problems(peers, text) if peers else {}
        pool = _find_pool(cluster, self._index, address, services)
        reports = self._reports.get(text, {})
        return Observations(
            address=text,
            services=tuple(services),
            pool=pool,
            now=cluster.at,
            reports=reports,
            responding=self._kube_proxies.keys(),
            holder=self._holders.get(address) if address else None,
            routers=self._routers,
            nodes_without_speaker=self._nodes_without_speaker,
            arp_proxies=self._arp_proxies,
            announced_by=tuple(sorted(peers.keys() - unreceived.keys())),
            unreceived=unreceived,
            obstacle=self._find_obstacle(services, pool),
            kube_proxies=self._kube_proxies,
            has_kube_proxy=self._has_kube_proxy,
            connections=self._find_connections(text, services),
            connected=self._find_connected(text, reports),
            cut_off=self._cut_off,
            hosts=self._hosts,
            vips=len(self.vips),
            namespace=cluster.namespace,
        )

    def _find_obstacle(self, services: Sequence[str], pool: str) -> Finding | None:
        cluster = self._cluster
        has_slices = "endpointslices" not in cluster.gaps and bool(cluster.slices)
        for key in services:
            if key in self._obstacles:
                ends = self._slices.get(key, ()) if has_slices else None
                return explain_obstacle(cluster, self._obstacles[key], key, pool, ends, self._refused)
        return None

    def _find_connections(self, address: str, services: Sequence[str]) -> dict[str, list[Connection]]:
        """Return the connections of each node that prove something."""
        if address not in self._tested:
            return {}
        admissions = Admissions(self._cluster)
        limits = [admissions.of(self._cluster.services[key]) for key in services]
        return {
            node: [each for each in tried if not find_skip_reason(self._cluster, limits, node, each)]
            for node, tried in self._connections.items()
        }

    def _find_connected(self, address: str, reports: Mapping[str, SpeakerVip]) -> set[str]:
        if not any(report.anomaly for report in reports.values()):
            return set()  # nothing needs them
        owners = {report.owner for report in reports.values()}
        return {node for node in self._hosts.keys() & owners if _gossips_beside(self._hosts[node], address)}


def find_skip_reason(cluster: ClusterState, limits: Sequence[Admission], node: str, tried: Connection) -> str:
    """Return why a node's own connection may fail although those of clients do not; "" if it proves a fault.

    kube-proxy treats both alike.  A plugin may serve only the packets that arrive at an interface, and may
    keep the client's address on the way to a pod.
    """
    if not tried.error:
        return ""
    if tried.node:  # to a pod
        may_differ = not cluster.has_kube_proxy and any(each.is_selective for each in limits)
        return "a NetworkPolicy may block the nodes" if may_differ and tried.node != node else ""
    for each in limits:
        if bar := each.find_blocking_policy(find_addresses(cluster, node), tried.address):
            return f"{bar} may block the nodes"
    if cluster.has_kube_proxy or kube_proxy_problem(read_kube_proxies(cluster).get(node), cluster.at):
        return ""
    return "without kube-proxy, a node may serve only other hosts"


def find_addresses(cluster: ClusterState, node: str) -> Sequence[str]:
    return cluster.nodes[node].internal_ips if node in cluster.nodes else ()


def is_off_subnet(cluster: ClusterState, address: str) -> bool:
    """Return whether a node answers for an address in layer 2, although it is in no subnet of any node."""
    direct = {each.network for host in cluster.hosts.values() for each in host.routes if not each.gateway}
    subnets = {each for each in direct if not each.endswith(("/0", "/32", "/128"))}
    vips = {vip.address for each in cluster.documents.values() for vip in each.vips if vip.answering}
    return address in vips and bool(subnets) and not is_within(address, subnets | cluster.gateway_subnets)


def _gossips_beside(host: HostDocument, address: str) -> bool:
    """Return whether a node reaches another speaker in the subnet of an address."""
    direct = (route.network for route in host.routes if not route.gateway)
    subnets = [network for network in direct if is_within(address, [network])]
    return any(not port.tcp and is_within(port.address, subnets) for port in host.gossip)


def _read_reports(cluster: ClusterState) -> dict[str, dict[str, SpeakerVip]]:
    """Return the newest report of each speaker, by address and node."""
    reports: dict[str, dict[str, SpeakerVip]] = {}
    macs = cluster.macs
    for speaker in cluster.speakers:
        if speaker.document is None:
            continue
        document, why = speaker.document, speaker.why or WhyDocument(speaker.node)
        found = [*_set_clock(document.vips, document.time, cluster.at)]
        for report in (*found, *_set_clock(why.vips, why.time, cluster.at)):
            # without gossip, a speaker does not know the MAC addresses of the others
            known = msgspec.structs.replace(report, claimed_by="") if report.claimed_by in macs else report
            reports.setdefault(report.address, {})[speaker.node] = known
    return reports


def _read_obstacles(cluster: ClusterState) -> dict[str, HinderedServices]:
    """Return the speakers' reason why no node announces each Service.  It counts only if none does."""
    documents = cluster.documents
    # all speakers have the same plan for layer 2
    groups = next(filter(None, (each.unannounced for each in documents.values())), ())
    obstacles = {key: group for group in groups for key in group.services}
    reports: dict[str, dict[str, HinderedServices]] = {}
    for node, document in documents.items():
        for group in document.unrouted or ():
            for key in group.services:
                reports.setdefault(key, {})[node] = group
    for key, obstacle in obstacles.items():
        if _may_be_routed(cluster, read_fix(obstacle)):
            obstacles[key] = _explain_unrouted(reports.get(key, {}))
    return obstacles


def _may_be_routed(cluster: ClusterState, fix: Fix | None) -> bool:
    """Return whether a Service for which layer 2 needs this fix may be meant for BGP."""
    if cluster.bgp_advertisements:
        return fix in (Fix.ADVERTISE, Fix.ROUTE)
    return fix is Fix.ROUTE and "bgpadvertisements" in cluster.unread


def _explain_unrouted(reasons: Mapping[str, HinderedServices]) -> HinderedServices:
    """Return why no node announces a Service by BGP.  `reasons`: that of each node."""
    if not reasons:
        why = "no node says that it announces it, by BGP or in layer 2, and no speaker names the cause"
        return HinderedServices(why, fix=Fix.ASK.name)
    # a node that is selected knows more than the others
    best = min(reasons.values(), key=lambda group: group.fix == Fix.ROUTE_FROM_NODES.name)
    same = some(node for node, group in reasons.items() if group.why == best.why)
    why = f"no L2Advertisement selects it, and no node announces it by BGP ({same}: {best.why})"
    return msgspec.structs.replace(best, why=why)


def explain_obstacle(
    cluster: ClusterState,
    group: HinderedServices,
    key: str,
    pool: str,
    ends: Iterable[EndpointSlice] | None,
    refused: Sequence[Mistake] = (),
) -> Finding:
    """Add to a speaker's reason what it does not know.

    `ends`: the Service's slices, if they were read.  `refused`: the result of `find_refused`.
    """
    fix, service = read_fix(group), cluster.services[key]
    if cause := find_refused_cause(cluster, refused, fix, pool):
        return replace(cause, symptom=Symptom.NO_ROUTE) if fix in BGP_FIXES else cause
    is_bare = not ends and "annotations" not in cluster.unread  # the summary of a Service has no selector
    if fix is Fix.START_PODS and ends is not None and (service.selector or is_bare):
        return explain_endpoints(service, ends, cluster.nodes)
    remedy = complete(fix, key, pool, cluster.namespace) if fix else read_remedy(group.remedy, group.command)
    wanted = {Fix.ADVERTISE: "L2Advertisement", Fix.ROUTE: "BGPAdvertisement"}.get(fix) if fix else None
    ignored = some(str(each) for each in cluster.surroundings.misplaced if each.kind == wanted)
    finding = Finding(
        "error",
        group.why,
        remedy,
        grade="possible" if fix is Fix.ASK else "follows",
        evidence=f"Crier ignores {ignored}" if ignored else "",
    )
    return replace(finding, symptom=Symptom.NO_ROUTE) if fix in BGP_FIXES else finding


def read_kube_proxies(cluster: ClusterState) -> dict[str, KubeProxyStatus]:
    """Return the state of each node's kube-proxy, with its time by the reader's clock.

    If one works, each node should have one.  If none does, a network plugin may have replaced them all.
    """
    documents = cluster.documents
    is_used = any(each.kube_proxy.state == "works" for each in documents.values())
    is_configured = bool(cluster.surroundings.proxy_mode)
    return {
        node: KubeProxyStatus(
            each.kube_proxy.state,
            each.kube_proxy.at + (cluster.at - each.time if each.time else 0.0),
            is_used or (is_configured and each.kube_proxy.has_worked),
        )
        for node, each in documents.items()
    }


def _set_clock(vips: Sequence[SpeakerVip], node_time: float, now: float) -> Iterable[SpeakerVip]:
    """Return the reports with times by the reader's clock, if the clock of the node differs."""
    ahead = now - node_time
    if not node_time or abs(ahead) < TOLERATED_SKEW:
        return vips
    return (
        msgspec.structs.replace(vip, answered_at=vip.answered_at + ahead) if vip.answered_at else vip
        for vip in vips
    )


def _announcing_nodes(statuses: Iterable[ServiceStatus]) -> dict[str, set[str]]:
    """Return the nodes that announce each Service, by `namespace/name`."""
    nodes: dict[str, set[str]] = {}
    for status in statuses:
        if status.node:
            nodes.setdefault(status.status_service_key, set()).add(status.node)
    return nodes


def _vip_line(seen: Observations, layer2: Sequence[str], verdict: Verdict) -> VipLine:
    """Summarise a VIP.  `layer2`: the nodes whose ServiceL2Status says that they announce its Services."""
    reports = seen.reports.values()
    owner = _find_owner(seen, layer2)
    candidates = next((report.candidates for report in reports), ())
    protocols = []
    if candidates or layer2:
        protocols.append("layer2")
    if seen.announced_by or seen.unreceived:
        protocols.append("bgp")
    return VipLine(
        address=seen.address,
        services=tuple(seen.services),
        pool=seen.pool,
        protocols=tuple(protocols),
        owner=owner,
        answering=seen.answering,
        interfaces=tuple(
            sorted({name for report in reports if report.answering for name in report.interfaces or ()})
        ),
        answered_by=tuple(sorted({name for report in reports for name in report.answered_by})),
        candidates=candidates,
        bgp_nodes=tuple(seen.announced_by),
        health=verdict.health,
        note=verdict.note or seen.no_route,
        shares=seen.reports[owner].shares if owner in seen.reports else {},
        seen=verdict.seen,
        cause=Cause.of(verdict.cause) if verdict.cause else None,
    )


def _find_owner(seen: Observations, layer2: Sequence[str]) -> str:
    """Return the owner that most speakers name.  A ServiceL2Status counts only if no speaker reports."""
    if not seen.reports:
        return layer2[0] if layer2 else ""
    owners = Counter(report.owner for report in seen.reports.values() if report.owner)
    return owners.most_common(1)[0][0] if owners else ""


def pool_index(cluster: ClusterState) -> PoolIndex:
    """Return an index of what is valid in the pools."""
    return PoolIndex(read_pools(cluster.pools.values())[0])


def _find_pool(
    cluster: ClusterState, index: PoolIndex, address: Address | None, services: Iterable[str]
) -> str:
    """Return the name of the VIP's pool, or "" if it is in none.

    If the newest version of a pool has errors, the programs can still use the previous one.  Then the
    annotation of the Services names the pool.
    """
    if address is not None and (pool := index.locate(address)) is not None:
        return pool.name
    for key in services:
        name = cluster.services[key].annotations.get(ALLOCATED_FROM, "")
        if name in cluster.pools and read_pools([cluster.pools[name]])[1]:
            return name
    return ""


def try_parse(text: str) -> Address | None:
    """Parse an IP address.  Return None if `text` is something else, for example a host name."""
    try:
        return parse_address(text)
    except ValueError:
        return None


def _sort_key(text: str) -> tuple[int, int, str]:
    address = try_parse(text)
    return (address.version, int(address), text) if address else (9, 0, text)
