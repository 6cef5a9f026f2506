"""The control plane's planning step: turns the watched objects into BGP routes and a layer 2 plan.

The *layer 2 plan* lists all VIPs with their *candidates*, the nodes that may own them.  The *configuration*
is the valid pools and advertisements.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

import trio

from crier.election.candidates import ServiceOptions
from crier.election.cluster_state import ClusterView
from crier.kube.model.pool import ResolvePools
from crier.kube.model.service import Service
from crier.kube.model.states import Condition
from crier.ops.containment import Failures
from speaker.controlplane.active_config import ActiveConfig
from speaker.controlplane.bgp.controller import BgpController
from speaker.controlplane.cluster.missing_speakers import MissingSpeakers
from speaker.controlplane.cluster.watches import Watches
from speaker.controlplane.feature_set import FeatureSet
from speaker.controlplane.l2.plan import L2Plan, L2Planner
from speaker.controlplane.status.configuration_state import with_problems
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.settings import Settings

BGP_HEAD_START: Final = 0.005
"""Longest time in seconds that the layer 2 plan waits until the BGP sessions have sent their changes."""


class Planner:
    """Chooses the configuration to use, and holds the newest plan."""

    def __init__(
        self,
        settings: Settings,
        dataplane: DataPlaneState,
        watches: Watches,
        bgp: BgpController,
        failures: Failures,
        *,
        on_new_config: Callable[[], None],
    ) -> None:
        self._settings, self._dataplane, self._watches, self._bgp = settings, dataplane, watches, bgp
        self._on_new_config = on_new_config
        options = ServiceOptions(settings.lb_class, settings.ignore_exclude_lb, settings.planned_moves)
        self._l2_planner = L2Planner(settings.node_name, options, failures)
        self._missing_speakers = MissingSpeakers(settings.node_name)
        self.config = ActiveConfig()
        self.condition: Condition | None = None
        """Says whether the newest configuration is in use, and if not, why.  None before the first plan."""
        self.plan = L2Plan()

    @property
    def next_deadline(self) -> float:
        """The time at which the plan changes without any event, because a node has lacked its speaker."""
        return self._missing_speakers.next_at

    @property
    def has_metallb_election(self) -> bool:
        """True if MetalLB's hash and not the controller chooses each VIP's node, as during a migration."""
        nodes = self._watches.nodes.objects
        return self._settings.metallb_election or self._dataplane.has_metallb_election(nodes)

    @property
    def is_config_stale(self) -> bool:
        """True while the newest configuration is not in use."""
        return self.condition is not None and self.condition.status != "True"

    async def update(self, features: FeatureSet) -> ClusterView:
        """Plan the routes and the VIPs anew.  Return the state of the cluster on which both plans rest."""
        # To save memory, the speaker stores only the Service labels that advertisements select.  If a new
        # advertisement selects another label, the Services must be read again, and this call returns False
        # meanwhile.  The configuration waits, or that advertisement would match no Service.
        if self._watches.request_selected_labels():
            self._update_config(features.find_pool_resolver())
        # The view is a snapshot of all objects.  Optional features, such as egress SNAT, may add to it.
        view = features.adjust_view(self._make_view())
        # BGP first: its plan takes less time, and the routers get the routes during the layer 2 plan.
        # A feature may hold the routes back, for example until its BPF program is loaded.
        if features.may_announce_routes():
            self._bgp.replan(view)
        with trio.move_on_after(BGP_HEAD_START):
            await self._bgp.backend.flush()
        self._bgp.report(view)  # writes log lines and Events, which can wait
        if self.config.condition is not None:
            self.condition = with_problems(self.config.condition, self._bgp.problems)
        self.plan = self._l2_planner.plan(view)
        return view

    def _make_view(self) -> ClusterView:
        watches = self._watches
        # The nodes that will get no speaker pod, for example because of a taint, and so must lose their VIPs.
        without_speaker = self._missing_speakers.find_nodes(
            watches.nodes.objects, watches.pods.objects.values(), trio.current_time()
        )
        return watches.view(
            self.config.in_use, metallb_election=self.has_metallb_election, without_speaker=without_speaker
        )

    def _update_config(self, resolve_pools: ResolvePools | None) -> None:
        """Use the newest configuration, as far as it is valid and has all announced addresses."""
        watches, before = self._watches, self.config.in_use
        # Some pools get their addresses at run time, by DHCP or from the LAN's IPv6 prefix.  `resolve_pools`
        # is None until these addresses have been read.  A plan without them would drop their VIPs.
        if resolve_pools is None:
            return
        self.config.update(
            watches.pools.objects.values(),
            watches.advertisements.objects.values(),
            watches.find_undecoded(),
            self._find_announced(),
            resolve_pools,
        )
        if self.config.in_use is not before:
            self._on_new_config()
        self._bgp.update(self.config.in_use, watches.nodes.objects)

    def _find_announced(self) -> Iterator[Service]:
        """Yield the Services that any node announces, unless another load balancer wrote their status.

        This is lazy because it takes long, and only a change of the pools needs it.
        """
        for vip in filter(self.plan.find_candidates, self.plan.grouped.vips):
            for service in self._watches.find_services(vip.services):
                if not self._watches.has_overwritten_status(service.key):
                    yield service
