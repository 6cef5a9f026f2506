"""Decides which speakers of a large cluster `crier` asks.  Does no I/O.

The first few speakers return their *view* of the whole cluster, with each member's profile (`profiles.py`).
The rule for the rest: a speaker is asked unless all views hear it, two asked speakers have its profile, and
nothing else points to it.  Answers can point to further speakers, so `ClusterReader` repeats the choice until
it is empty.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final

from crier.documents.profiles import MAX_CHANGING, RING_NEIGHBORS
from crier.documents.speaker_documents import HostDocument, SpeakerDocument, SpeakerMember, SpeakerVip
from crier.inspect.cluster import ClusterState, Speaker
from crier.inspect.objects import ProgramPod
from crier.kube.model.addresses import parse_valid_addresses
from crier.policy.node_addresses import find_node_addresses

FIRST_VIEWS: Final = 3
"""Number of speakers that are asked for their view.  If only one returns it, all speakers are asked."""
MIN_AGREEING: Final = 2
"""Number of asked speakers that must agree before their report applies to others with their profile."""
NEXT_CANDIDATES: Final = 12
"""Number of a VIP's first running candidates that are asked about it.  Ten of them test it by ARP or NDP."""
MAX_ROUNDS: Final = 6
"""Number of choices after which all speakers are asked.  A fault of all links would lead on node by node."""
MAX_NODES_ON_PATH: Final = 12
"""Limit for the nodes with pods of one Service, and for those with its routes, that `crier why` asks."""


def choose_speakers(cluster: ClusterState, waiting: Sequence[ProgramPod]) -> list[ProgramPod]:
    """Return the `waiting` pods to ask next.  `cluster` has the objects, and the speakers asked so far."""
    views = list_views(cluster)
    members = find_usual_members(views)
    if not members:
        return list(waiting)
    needed = {
        *_find_by_pods([*waiting, *(each.pod for each in cluster.speakers)]),
        *_find_around_suspects(cluster, waiting, members),
        *_find_by_vips(cluster, views, members),
        *_find_on_path(cluster),
    }
    chosen = [pod for pod in waiting if pod.node in needed or pod.node not in members]
    templates = find_templates(cluster.speakers)
    unknown: dict[int, list[ProgramPod]] = defaultdict(list)
    for pod in waiting:
        if pod.node in members and pod.node not in needed and members[pod.node].profile not in templates:
            unknown[members[pod.node].profile].append(pod)
    # An asked speaker may no longer have its profile.  If the whole cluster has changed, none has.
    tried = Counter(members[each.node].profile for each in cluster.speakers if each.node in members)
    for profile, pods in unknown.items():
        chosen += pods[: MIN_AGREEING + 4 * tried[profile]]
    return chosen


def list_views(cluster: ClusterState) -> list[SpeakerDocument]:
    return [each for each in cluster.speaker_reports.values() if each.view == "all"]


def find_templates(speakers: Sequence[Speaker]) -> dict[int, list[Speaker]]:
    """Return for each profile the typical speakers that had it when they answered all requests.

    A profile leaves out a part of `/host`.  The fault of one node must not pass for that of all, so at least
    two speakers must agree on that part, and the largest such group counts.
    """
    groups: dict[tuple[int, Hashable], list[Speaker]] = defaultdict(list)
    for each in speakers:
        if each.document and each.document.profile and not each.host_error:
            groups[each.document.profile, each.host and _select_beyond_profile(each.host)].append(each)
    by_size = sorted(groups.items(), key=lambda item: len(item[1]))
    return {profile: group for (profile, _), group in by_size if len(group) >= MIN_AGREEING}


def _select_beyond_profile(host: HostDocument) -> Hashable:
    kube_proxy = host.kube_proxy, host.has_proxy_config, host.netfilter_use
    network = frozenset(each.mtu for each in host.interfaces), frozenset(host.has_gateway.items())
    return kube_proxy, network, host.exclude_l2, host.exclude_l2_problem, host.lacks_net_admin


def find_usual_members(views: Sequence[SpeakerDocument]) -> dict[str, SpeakerMember]:
    """Return the members that all views hear, and that have a profile; none if the views prove nothing."""
    if len(views) < 2 or len({each.avoided_pods for each in views}) > 1:
        return {}
    if sum(each.reachable and not each.profile for each in views[0].members) >= MAX_CHANGING // 2:
        return {}
    agreed = set(views[0].members).intersection(*(each.members for each in views[1:]))
    heard = (each for each in agreed if each.reachable and each.state == "alive")
    return {each.name: each for each in heard if each.profile and not (each.unheard or each.lacks_kube_proxy)}


def _find_by_pods(pods: Sequence[ProgramPod]) -> Iterator[str]:
    """Yield the nodes whose pods are not ready or are being replaced, and that with the newest pod."""
    counts = Counter(pod.node for pod in pods)
    yield from (pod.node for pod in pods if not pod.ready or pod.terminating or counts[pod.node] > 1)
    newest = max(pods, key=lambda pod: (pod.changed, pod.name))
    yield newest.node  # its uptime shows how long an update has run


def _find_around_suspects(
    cluster: ClusterState, waiting: Sequence[ProgramPod], usual: Collection[str]
) -> Iterator[str]:
    """Yield the nodes whose network is in doubt, and their neighbors, which test their gossip ports."""
    ring = sorted({*(pod.node for pod in waiting), *(each.node for each in cluster.speakers)})
    suspects = {node for node in ring if node not in usual}
    suspects.update(cluster.failing_vips, (each.node for each in cluster.speakers if each.error))
    suspects.update(_find_unheard_pairs(cluster, usual), _find_by_port_tests(cluster, usual))
    suspects.update(_find_shared_macs(cluster, ring))
    for place, node in enumerate(ring):
        if node in suspects:
            steps = range(-RING_NEIGHBORS, RING_NEIGHBORS + 1)
            yield from (ring[(place + step) % len(ring)] for step in steps)


def _find_unheard_pairs(cluster: ClusterState, usual: Collection[str]) -> Iterator[str]:
    """Yield each node that misses a member which the views hear, and that member."""
    for node, document in cluster.speaker_reports.items():
        if missed := {each.name for each in document.members if not each.reachable}.intersection(usual):
            yield from (node, *missed)


def _find_by_port_tests(cluster: ClusterState, usual: Collection[str]) -> Iterator[str]:
    """Yield both ends of each failed test of a gossip port."""
    for node, host in cluster.host_reports.items():
        for port in host.gossip:
            if port.is_faulty or port.lost_pings > 1:
                yield port.name
                # All neighbors of a dead node fail to reach it, which says nothing against them.
                if port.name in usual:
                    yield node


def _find_shared_macs(cluster: ClusterState, nodes: Sequence[str]) -> list[str]:
    """Return the nodes that have the same MAC address as another one."""
    views = list_views(cluster)[:1]
    macs = [(mac, node) for view in views for node in nodes for mac in view.member_macs.get(node, ())]
    users = Counter(mac for mac, _ in macs)
    return [node for mac, node in macs if users[mac] > 1]


def _find_by_l2_statuses(cluster: ClusterState, view: SpeakerDocument) -> Iterator[str]:
    """Yield the nodes that differ from the view on who responds.  A ServiceL2Status is a node's own word."""
    announcing: dict[str, set[str]] = defaultdict(set)
    for status in cluster.l2_statuses:
        announcing[status.status_service_key].add(status.node)
    for vip in view.vips:
        nodes = set[str]().union(*(announcing[key] for key in vip.services))
        lacks_shares = view.balancing.enabled and not vip.shares
        if nodes != {vip.owner} or lacks_shares:
            yield from (*nodes, vip.owner or "")


def _find_by_vips(
    cluster: ClusterState, views: Sequence[SpeakerDocument], usual: Mapping[str, SpeakerMember]
) -> Iterator[str]:
    """Yield the nodes that know about VIPs which are in doubt, or which `crier why` examines."""
    yield from _find_by_l2_statuses(cluster, views[0])
    reports = {vip.address: vip for vip in views[0].vips}
    doubted = set(reports) if cluster.focus else set()
    for document in cluster.speaker_reports.values():
        for vip in document.vips:
            known = reports.get(vip.address)
            if known is None or known.owner != vip.owner or _has_fault(vip):
                doubted.add(vip.address)
                yield from (vip.owner or "", *vip.answered_by)
    if len(doubted) > len(usual):  # they lead to nearly all nodes, and it takes long to order the candidates
        yield from usual
        return
    for vip in map(reports.__getitem__, doubted & reports.keys()):
        able = (node for node in vip.candidates if node in usual and node not in vip.unable)
        yield from (vip.owner or "", *islice(able, NEXT_CANDIDATES))
    yield from _find_beside_failing_clients(cluster, reports)


def _has_fault(vip: SpeakerVip) -> bool:
    return bool(vip.anomaly or vip.claimed_by or vip.stand_in_for or len(vip.answered_by) > 1)


def _find_beside_failing_clients(cluster: ClusterState, reports: Mapping[str, SpeakerVip]) -> Iterator[str]:
    """Yield all nodes that serve a VIP whose clients fail somewhere.  They show whether any is served."""
    clients = (each for document in cluster.speaker_reports.values() for each in document.clients)
    if not (failing := {each.address for each in clients if each.is_faulty}):
        return
    for vip in map(reports.__getitem__, failing & reports.keys()):
        yield from (vip.owner or "", *vip.shares)
    # The status page adds the Services later.  Without them, any node with routes may serve the VIP.
    keys = {key for address in failing for key in cluster.services_by_vip.get(address, ())}
    yield from (each.node for each in cluster.bgp_statuses if each.status_service_key in keys or not keys)


def _find_on_path(cluster: ClusterState) -> Iterator[str]:
    """Yield for `crier why` some nodes with the Service's routes or pods, and any that has its address."""
    if not cluster.focus:
        return
    with_routes = {each.node for each in cluster.bgp_statuses if each.status_service_key in cluster.focus}
    slices = (part for part in cluster.slices if part.service_key in cluster.focus)
    for nodes in (with_routes, {pod.node_name for part in slices for pod in part.endpoints}):
        yield from sorted(nodes)[:MAX_NODES_ON_PATH]
    vips = parse_valid_addresses(cluster.services_by_vip)
    own_addresses = find_node_addresses(cluster.nodes.values(), cluster.leases)
    yield from (own_addresses[vip].node for vip in vips if vip in own_addresses)
