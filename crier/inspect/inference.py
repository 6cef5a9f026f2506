"""Builds the documents of the speakers that `selection.py` has not asked.  Does no I/O.

Such a speaker has the profile of some asked ones, its *templates*, and so would report the same.  The views
of the cluster add what is its own: its VIPs, its entry as a member, and its MAC addresses.  The checks
therefore treat all speakers alike.  What is missing are the speaker's counts of clients and routes, its
self-checks, its tests of gossip ports, and its clock.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from crier.documents.profiles import remove_own_part
from crier.documents.speaker_documents import (
    HostDocument,
    SpeakerDocument,
    SpeakerInterface,
    SpeakerMember,
    SpeakerVip,
)
from crier.inspect.cluster import ClusterState, Speaker
from crier.inspect.objects import ProgramPod
from crier.inspect.selection import MIN_AGREEING, find_templates, find_usual_members, list_views


def infer_speakers(cluster: ClusterState, pods: Sequence[ProgramPod]) -> Iterator[Speaker]:
    """Yield a speaker for each of the pods, of which `choose_speakers` has chosen none."""
    views = list_views(cluster)
    members, missed = find_usual_members(views), _list_missed(cluster, views)
    vips, macs = _list_vips_by_owner(cluster, views[0]), views[0].member_macs
    templates = {
        profile: (remove_own_part(speakers[0].document), _find_common_host(speakers))
        for profile, speakers in find_templates(cluster.speakers).items()
        if speakers[0].document
    }
    for pod in pods:
        member = members[pod.node]
        document, host = templates[member.profile]
        document = replace(
            document,
            node=pod.node,
            members=(member, *missed),
            vips=tuple(vips[pod.node]),
            avoided_pods=views[0].avoided_pods,
        )
        if host:  # gossip does not say which interface has which MAC address
            unnamed = (SpeakerInterface("", mac=mac) for mac in macs.get(pod.node, ()))
            host = replace(host, node=pod.node, interfaces=(*host.interfaces, *unnamed))
        yield Speaker(pod, document, host=host, is_inferred=True)


def _find_common_host(templates: Sequence[Speaker]) -> HostDocument | None:
    """Return `/host` without what belongs to one node, such as a route that no other template has."""
    if not (hosts := [each.host for each in templates if each.host]):
        return None
    interfaces = tuple(replace(each, mac="") for each in hosts[0].interfaces)
    counts = Counter(replace(route, gateway_mac="") for host in hosts for route in host.routes)
    routes = tuple(route for route, count in counts.items() if count >= MIN_AGREEING)
    return replace(hosts[0], interfaces=interfaces, routes=routes, gossip=(), rp_filter_drops=0)


def _list_missed(cluster: ClusterState, views: Sequence[SpeakerDocument]) -> list[SpeakerMember]:
    """Return the speakers that no view reaches.  All of them were asked."""
    reached = {each.name for view in views for each in view.members if each.reachable}
    known = {each.name: each for each in views[0].members}
    missed = sorted({each.node for each in cluster.speakers} - reached - {""})
    return [known.get(node) or SpeakerMember(node) for node in missed]


def _list_vips_by_owner(cluster: ClusterState, view: SpeakerDocument) -> dict[str, list[SpeakerVip]]:
    """Return the reports that the owners would give, whose ServiceL2Status says that they respond."""
    interfaces = {(each.node, each.status_service_key): each.interfaces for each in cluster.l2_statuses}
    by_owner: dict[str, list[SpeakerVip]] = defaultdict(list)
    for vip in view.vips:
        if vip.owner:
            names = {name for key in vip.services for name in interfaces.get((vip.owner, key), ())}
            report = SpeakerVip(
                vip.address,
                vip.services,
                vip.candidates,
                vip.tiers,
                vip.owner,
                answering=True,
                interfaces=tuple(sorted(names)),
                shares=vip.shares,
                unable=vip.unable,
            )
            by_owner[vip.owner].append(report)
    return by_owner
