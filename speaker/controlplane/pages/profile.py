"""Keeps this speaker's profile in gossip current.  `crier/documents/profiles.py` explains what it is.

Each change of gossip metadata reaches all speakers.  So a profile changes in two steps, first to 0 and at the
next review to its new value, and only `MAX_CHANGING` speakers take the first step at a time.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final

from crier.documents.profiles import MAX_CHANGING, SMALL_CLUSTER, compute_profile
from crier.documents.speaker_documents import SpeakerDocument
from crier.ops.pacing import sleep_until_tick
from speaker.controlplane.bgp.routes import Routes
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.pages import host
from speaker.controlplane.pages.build import add_own_state
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import NodeAddresses, PublishProfile, VipStatus
from speaker.settings import Settings

REVIEW_INTERVAL: Final = 10.0
"""Seconds between two reviews of the profile.  The check of kube-proxy wakes the process then, too."""
START_TIME: Final = 30.0
"""Seconds after its start in which a speaker has no profile, because several checks wait for it then."""
MAX_LINKS: Final = 16
"""Largest number of interfaces whose settings are read."""


class Profile:
    """Computes the profile from the speaker's state, and publishes its changes."""

    def __init__(
        self,
        settings: Settings,
        dataplane: DataPlaneState,
        read_state: Callable[[], tuple[SpeakerDocument, L2Plan, Routes]],
    ) -> None:
        """`read_state` returns the head of `/status`, and the plans for layer 2 and BGP."""
        self._settings, self._dataplane, self._read_state = settings, dataplane, read_state
        self._missed: set[str] = set()
        """The members that gossip listed as alive at the last review, although they were not reachable."""
        self._misses_member = False
        """True if that has lasted for two reviews.  After a death, it ends sooner."""

    async def run(self, send: Callable[[PublishProfile], None]) -> None:
        """Review the profile until cancelled."""
        while True:
            await sleep_until_tick(REVIEW_INTERVAL)
            if message := self.review():
                send(message)

    def review(self) -> PublishProfile | None:
        """Return the next step towards the present profile; None if there is none now."""
        node, members = self._dataplane.hello.node, self._dataplane.member_statuses
        missed = {each.name for each in members if each.state == "alive" and not each.reachable}
        self._misses_member, self._missed = bool(missed & self._missed), missed
        # The data plane may still have the profile from an earlier control plane.
        published, present = next((each.profile for each in members if each.name == node), 0), self.compute()
        if published == present:
            return None
        if not published:
            return PublishProfile(present)
        changing = sum(each.reachable and not each.profile for each in members)
        return PublishProfile(0) if changing < MAX_CHANGING else None

    def compute(self) -> int:
        """Return the profile for the present state; 0 if `crier` must ask this speaker in any case."""
        dataplane = self._dataplane
        # Without self-checks, the lack of news says nothing about the VIPs.
        if len(dataplane.member_statuses) <= SMALL_CLUSTER or not self._settings.self_check_interval:
            return 0
        head, plan, routes = self._read_state()
        if head.controlplane.uptime < START_TIME or dataplane.addresses is None:
            return 0
        settings, drops_packets = _read_node_settings(dataplane.addresses)
        has_news = self._misses_member or drops_packets or _has_news_of_vips(dataplane, plan, routes)
        return compute_profile(add_own_state(head, dataplane, plan), settings, has_news=has_news)


def _has_news_of_vips(dataplane: DataPlaneState, plan: L2Plan, routes: Routes) -> bool:
    """Return whether this speaker knows something about a VIP or its routes that others cannot know."""
    node = dataplane.hello.node
    if any(_is_unusual(each, node) for each in dataplane.vip_statuses):
        return True
    # Only a node with a pod knows why a Service with the policy Local gets no route.
    unrouted = (plan.services.get(each.service) for each in routes.decisions.values() if each.is_local)
    return any(each and each.addresses and not any(map(plan.find_candidates, each.vips)) for each in unrouted)


def _is_unusual(vip: VipStatus, node: str) -> bool:
    is_owner = vip.owner == node
    if not (is_owner or vip.answering or vip.answered_at):
        return False  # all nodes see a host that claims a VIP, but the few that test the VIP are enough
    has_fault = vip.anomaly or vip.claimed_by or vip.missing_interfaces or len(vip.answered_by) > 1
    return bool(has_fault) or vip.answering != is_owner


def _read_node_settings(network: NodeAddresses) -> tuple[object, bool]:
    """Return the settings that take no netlink dump, and whether strict rp_filter has dropped packets."""
    names = sorted(link.name for link in network.links)[:MAX_LINKS]
    sysctls = {name: host.read_link_sysctls(name) for name in ("all", *names)}
    is_strict = any(max(sysctls[each].get("rp_filter", 0) for each in ("all", name)) == 1 for name in names)
    subnets = [each for each in network.subnets if not each.subnet.endswith(("/32", "/128"))]
    settings = sysctls, host.read_node_sysctls(), subnets, network.default_gateways
    drops_packets = is_strict and len(names) > 1 and host.count_rp_filter_drops() > 0
    return (*settings, host.is_realtime(os.getppid())), drops_packets
