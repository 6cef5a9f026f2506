"""Answers requests for the JSON documents `/status`, `/why`, `/routes` and `/host`."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from copy import copy
from typing import Final, NamedTuple

import trio

from crier import __version__
from crier.inspect.speaker_documents import (
    Connection,
    ControlPlaneStatus,
    DesiredStateStatus,
    EgressStatus,
    GatewayStatus,
    Mistake,
    SpeakerDocument,
    WhyDocument,
)
from crier.kube.client import Api
from crier.ops.clock import unix_time
from crier.ops.http.server import Handler, Queried, Response
from speaker.controlplane.bgp.controller import BgpController
from speaker.controlplane.cluster.watches import Watches
from speaker.controlplane.kube_proxy import KubeProxyWatch
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.pages import build as http_documents
from speaker.controlplane.pages import host
from speaker.controlplane.pages.build import Snapshot
from speaker.controlplane.pages.ping_requests import PingRequests
from speaker.controlplane.pages.service_check import ask_lan, find_unasked, try_connections
from speaker.features.persistence.keeper import Keeper
from speaker.features.persistence.report import Report
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import AskLan, PingMember
from speaker.settings import Settings

MAX_MISTAKES: Final = 20


class Planned(NamedTuple):
    """The plan of the control plane at one moment."""

    plan: L2Plan
    generation: int
    problem: str
    """The problem with the newest configuration; "" if there is none."""
    waiting: str
    """Why it cannot be used yet, although no single object is wrong."""


class Documents:
    """The HTTP handlers of the speaker's JSON documents."""

    def __init__(
        self,
        settings: Settings,
        api: Api,
        dataplane: DataPlaneState,
        watches: Watches,
        bgp: BgpController,
        *,
        planned: Callable[[], Planned],
        send: Callable[[AskLan | PingMember], None],
        kube_proxy: KubeProxyWatch,
        keeper: Keeper,
        report: Report,
        describe_egress: Callable[[], EgressStatus] = EgressStatus,
        list_gateways: Callable[[], tuple[GatewayStatus, ...]] = tuple,
    ) -> None:
        """`planned` returns the present plan.  `send` passes a message to the data plane."""
        self._settings, self._api, self._dataplane = settings, api, dataplane
        self._watches, self._bgp, self._kube_proxy = watches, bgp, kube_proxy
        self._keeper, self._report, self._describe_egress = keeper, report, describe_egress
        self._planned, self._send, self._list_gateways = planned, send, list_gateways
        self.pings = PingRequests(send)
        self._started_at = trio.current_time()

    def handlers(self) -> dict[str, Handler]:
        return {
            "/status": Queried(self._status, self._ask_for_status),
            "/why": Queried(lambda: self._why({}), self._ask_why),
            "/routes": lambda: Response.json(
                http_documents.routes(self._dataplane.hello.node, self._bgp.backend.announced_routes())
            ),
            "/host": self._host,
        }

    def _look(self) -> Snapshot:
        dataplane, plan, spreading = copy(self._dataplane), self._planned().plan, self._keeper.spreading
        return Snapshot(dataplane, plan, spreading.find_weights) if spreading else Snapshot(dataplane, plan)

    def _status(self, view: str = "", connections: dict[str, int] | None = None) -> Response:
        uptime = round(trio.current_time() - self._started_at, 3)
        mistakes = [Mistake(each.text, each.kind, each.name) for each in self._bgp.faults[:MAX_MISTAKES]]
        if waiting := self._planned().waiting:
            mistakes.append(Mistake(waiting))
        head = SpeakerDocument(
            self._dataplane.hello.node,
            __version__,
            dataplane=http_documents.describe_dataplane(self._dataplane, os.getppid()),
            controlplane=ControlPlaneStatus(os.getpid(), uptime, self._watches.synced),
            bgp=tuple(self._bgp.sessions),
            mistakes=tuple(mistakes),
            balancing=self._report.describe_balancing(),
            kube_proxy=self._kube_proxy.status,
            keeping=self._report.describe_keeping(connections),
            egress=self._describe_egress(),
            gateways=self._list_gateways(),
            desired_state=DesiredStateStatus(self._planned().generation),
        )
        return Response.long_json(
            self._look().status(head, view, self._watches.speaker_nodes(), self._bgp.routes)
        )

    async def _ask_for_status(self, query: Mapping[str, str]) -> Response:
        """Return a view of `/status`, perhaps after new queries on the LAN, or with the connections.

        If there are many VIPs, this node asks only for those whose last answers are the oldest.
        """
        connections = await self._keeper.count_connections() if "connections" in query else None
        if "lan" in query and self._settings.self_check_interval:
            vips = find_unasked(self._dataplane.vip_statuses, unix_time())
            await ask_lan(self._dataplane, self._send, vips)
            # one query can get lost
            silent = {each.address for each in self._dataplane.vip_statuses if not each.answered_by}
            await ask_lan(self._dataplane, self._send, [vip for vip in vips if vip in silent])
        return self._status(query.get("view", ""), connections)

    def _why(self, query: Mapping[str, str], tried: tuple[Connection, ...] = ()) -> Response:
        head = WhyDocument(self._dataplane.hello.node, self._planned().problem or "in use", connections=tried)
        return Response.long_json(self._look().why(head, self._bgp.routes, query))

    async def _host(self) -> Response:
        speakers = self._watches.speaker_addresses()
        members = self._dataplane.member_statuses
        return Response.json(await host.document(self._settings, members, speakers, ping=self.pings.ping))

    async def _ask_why(self, query: Mapping[str, str]) -> Response:
        """Return a part of `/why`.  With `service`, first send queries and connections to its addresses."""
        key, node = query.get("service", ""), self._dataplane.hello.node
        planned = self._planned().plan.services.get(key)
        tried: tuple[Connection, ...] = ()
        if planned is not None:
            statuses = [each for each in self._dataplane.vip_statuses if each.address in planned.addresses]
            gets_packets = any(each.answering and not each.stand_in_for for each in statuses)
            # One after the other, both can take longer than the server allows for a request.
            async with trio.open_nursery() as nursery:
                if self._settings.self_check_interval:
                    nursery.start_soon(ask_lan, self._dataplane, self._send, planned.addresses)
                if gets_packets or key in self._bgp.announced:
                    tried = await try_connections(self._api, key, node)
        return self._why(query, tried)
