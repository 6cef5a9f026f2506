"""Serves the kubelet's liveness and readiness probes of the speaker, `/healthz` and `/readyz`.

A rollout waits for readiness.  So a new speaker stays unready while it cannot announce what the old one did.
The *plan* lists the VIPs with the nodes that may own them.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio

from crier.ops.http.server import Handler, Response
from crier.ops.text import escape_and_cut
from speaker.controlplane.active_config import ActiveConfig
from speaker.controlplane.bgp.controller import BgpController
from speaker.controlplane.cluster.watches import Watches
from speaker.controlplane.l2.plan import L2Plan
from speaker.ipc.dataplane_state import DataPlaneState

READY_TIMEOUT: Final = 3.0
"""Seconds after which /readyz reports that the speaker is not ready."""
READY_INTERVAL: Final = 0.1
KEY_TIMEOUT: Final = 15.0
"""Seconds for which /healthz waits for the gossip key after the start.

In a new cluster, the controller creates the key's Secret while the speakers start.  The kubelet refreshes the
Secret's volume when the startup probe succeeds, but the next time only up to 90 s later.  So the probe must
not succeed before the Secret exists.
"""
BGP_TIMEOUT: Final = 30.0
"""Seconds after the start for which /readyz waits for the BGPPeers.  Layer 2 works without them."""


class Probes:
    """The HTTP handlers of the speaker's liveness and readiness probes."""

    def __init__(
        self,
        gossip_key_file: Path | None,
        dataplane: DataPlaneState,
        watches: Watches,
        config: ActiveConfig,
        bgp: BgpController,
        plan: Callable[[], L2Plan],
    ) -> None:
        self._plan = plan
        self._key_file = gossip_key_file
        self._dataplane, self._watches, self._config, self._bgp = dataplane, watches, config, bgp
        self._started_at = trio.current_time()
        self._was_ready = False
        """True once /readyz has succeeded.  Several checks apply only before that, to stop a bad rollout."""

    def handlers(self) -> dict[str, Handler]:
        return {"/healthz": self._healthy, "/readyz": self._ready}

    async def _healthy(self) -> Response:
        """Return "ok", but in a new cluster give the controller time to create the gossip key."""
        while True:
            if not self._awaits_key() or trio.current_time() >= self._started_at + KEY_TIMEOUT:
                return Response.text("ok")
            await trio.sleep(READY_INTERVAL)

    async def _ready(self) -> Response:
        """Wait a little for readiness, so that the kubelet reports no failure during the start."""
        deadline = trio.current_time() + READY_TIMEOUT
        while True:
            awaited = self._list_awaited()
            if not awaited:
                self._was_ready = True
                return Response.text("ok")
            if trio.current_time() >= deadline:
                return Response.text(f"waiting for {', '.join(awaited)}\n", 503)
            await trio.sleep(READY_INTERVAL)

    def _list_awaited(self) -> list[str]:
        """Return the resources and files that the speaker still needs before it can work."""
        awaited = list(self._watches.unsynced)
        if self._awaits_key():
            awaited.append(f"the gossip key {self._key_file}")
        elif self._dataplane.members is not None and self._dataplane.members.problem:
            awaited.append(f"gossip: {self._dataplane.members.problem}")
        if not self._was_ready and not awaited:
            awaited += self._find_missing_prerequisites()
        # An invalid object never makes a running speaker unready.  But a new speaker that cannot announce its
        # VIPs must stop the rollout.
        if not self._was_ready and (unusable := self._find_unusable()):
            awaited.append(f"a valid configuration: {escape_and_cut(unusable)}")
        # If this speaker became ready without the BGP passwords, a rollout would go on and end the sessions
        # of all nodes.  So wait for them without a limit, but for the BGP objects only until `BGP_TIMEOUT`.
        may_wait = self._watches.bgp_synced or trio.current_time() < self._started_at + BGP_TIMEOUT
        if may_wait and not self._was_ready:
            awaited += self._bgp.awaited_objects
        return awaited

    def _find_missing_prerequisites(self) -> list[str]:
        """Return what this speaker lacks to respond for any VIP."""
        node, state = self._dataplane.hello.node, self._dataplane
        if node not in self._watches.nodes.objects:
            return [f"the Node {node}: check --node-name"]
        # `addresses` is None until the data plane process has reported the interfaces.  A node without one is
        # a problem only if it may own a VIP.
        has_no_link = state.addresses is not None and not state.links
        plan = self._plan()
        if has_no_link and any(node in plan.find_candidates(vip) for vip in plan.grouped.vips):
            return [
                "an Ethernet interface that is up and not excluded, or L2Advertisements without this node"
            ]
        return []

    def _find_unusable(self) -> str:
        """Return the errors that leave no usable pool, advertisement or BGPPeer, or drop a VIP in use."""
        services = self._watches.services.objects.values()
        return self._config.why_unusable or self._bgp.why_unusable or self._config.find_lost_service(services)

    def _awaits_key(self) -> bool:
        """Return whether gossip waits for its key file.

        Once gossip runs, it has the key in memory.  A Secret that is deleted later does not count.
        """
        file = self._key_file
        # Gossip is enabled, but has not started: it reports no member, not even this speaker.
        is_expected = self._dataplane.hello.membership and not self._dataplane.member_statuses
        return bool(is_expected and file and not file.exists())
