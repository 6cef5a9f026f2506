"""The HTTP handlers for the speaker's JSON documents, which the `crier` command and the status page read.

/status   the VIPs, gossip members and BGP sessions, as this speaker sees them
/why      for each Service, which nodes may announce it, and why the rest may not
/routes   the routes that were sent to BGP peers
/host     the node's kernel settings and interfaces, and tests of the other speakers' ports

A *view* is a shorter form of a document, chosen by the query parameter `view`.  The *plan* has each Service's
VIPs and the nodes that may own them.  The data plane sends the ARP requests of the tests.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from copy import copy
from typing import Final

import trio
from msgspec.structs import replace

from crier import __version__
from crier.documents.speaker_documents import (
    Connection,
    ControlPlaneStatus,
    DetourSettings,
    KeepingStatus,
    Mistake,
    SpeakerDocument,
    WhyDocument,
)
from crier.election.reasons import ServedByNode
from crier.kube.applied_versions import AppliedVersions
from crier.kube.model.node import list_addresses
from crier.ops.clock import unix_time
from crier.ops.http.server import Handler, Queried, Response
from speaker.controlplane.bgp.controller import BgpController
from speaker.controlplane.cluster.watches import Watches
from speaker.controlplane.feature import Context
from speaker.controlplane.feature_set import FeatureSet
from speaker.controlplane.kube_proxy import KubeProxyWatch
from speaker.controlplane.pages import build as http_documents
from speaker.controlplane.pages import host
from speaker.controlplane.pages.build import Snapshot
from speaker.controlplane.pages.ping_requests import PingRequests
from speaker.controlplane.pages.profile import Profile
from speaker.controlplane.pages.service_check import find_vips_to_query, request_arp_checks, try_connections
from speaker.controlplane.planner import Planner

MAX_MISTAKES: Final = 20


class Documents:
    """The HTTP handlers of the speaker's JSON documents."""

    def __init__(
        self,
        context: Context,
        watches: Watches,
        bgp: BgpController,
        planner: Planner,
        features: FeatureSet,
        kube_proxy: KubeProxyWatch,
        *,
        applied_versions: AppliedVersions,
    ) -> None:
        self._settings, self._api, self._dataplane = context.settings, context.api, context.dataplane
        self._watches, self._bgp, self._send = watches, bgp, context.send
        self._planner, self._features, self._kube_proxy = planner, features, kube_proxy
        self._applied_versions = applied_versions
        self.pings = PingRequests(context.send)
        self.profile = Profile(
            context.settings, context.dataplane, lambda: (self._make_head(), planner.plan, bgp.routes)
        )
        self._started_at = trio.current_time()

    def handlers(self) -> dict[str, Handler]:
        """Return the handler of each path.  `Queried` takes two: for requests without and with a query."""
        return {
            "/status": Queried(self._status, self._status_with_query),
            "/why": Queried(lambda: self._why({}), self._why_with_query),
            "/routes": lambda: Response.json(
                http_documents.routes(self._dataplane.hello.node, self._bgp.backend.announced_routes())
            ),
            "/host": self._host,
        }

    def authenticated_why(self) -> Queried:
        """Return the handler of `/why` for clients with a token.  Only they may ask for `datagrams`."""
        return Queried(
            lambda: self._why({}),
            lambda query: self._why_with_query(query, sends_datagrams="datagrams" in query),
        )

    def _take_snapshot(self) -> Snapshot:
        """Capture the present state.  A long document is sent in pieces, while new reports may arrive."""
        return Snapshot(copy(self._dataplane), self._planner.plan, self._features.find_weights)

    def _status(self, view: str = "", connections: dict[str, int] | None = None) -> Response:
        head = replace(self._make_head(connections), profile=self.profile.compute())
        return Response.long_json(
            self._take_snapshot().status(head, view, self._watches.speaker_nodes(), self._bgp.routes)
        )

    def _make_head(self, connections: dict[str, int] | None = None) -> SpeakerDocument:
        """Return the fields of `/status` that are not about VIPs and members."""
        uptime = round(trio.current_time() - self._started_at, 3)
        of_bgp = (Mistake(each.text, each.kind, each.name) for each in self._bgp.faults)
        mistakes = [*self._planner.config.mistakes, *of_bgp][:MAX_MISTAKES]
        # A new configuration waits while its pools lack the address of an announced Service.
        if waiting := self._planner.config.why_waiting:
            mistakes.append(Mistake(waiting))
        head = SpeakerDocument(
            self._dataplane.hello.node,
            __version__,
            dataplane=http_documents.describe_dataplane(self._dataplane, os.getppid()),
            controlplane=ControlPlaneStatus(
                os.getpid(), uptime, self._watches.synced, self._applied_versions.read()
            ),
            bgp=tuple(self._bgp.sessions),
            mistakes=tuple(mistakes),
            kube_proxy=self._kube_proxy.status,
            # About keeping connections alive when a VIP moves.  `add_status` fills in the other fields.
            keeping=KeepingStatus(connections=connections),
            planned_moves=self._settings.planned_moves,
            detour=DetourSettings(
                has_gossip=self._settings.membership,
                for_vips=self._settings.avoid_dead_nodes,
                in_cluster=self._settings.avoids_in_cluster,
                connection_wait=self._settings.connection_wait,
                early_resets=self._settings.early_resets_in_cluster,
                pod_failover=self._settings.pod_failover,
            ),
        )
        return self._features.add_status(head)

    async def _status_with_query(self, query: Mapping[str, str]) -> Response:
        """Return a view of `/status`.  With `lan`, first send ARP requests for VIPs, and see who replies.

        Only the first round of requests is awaited, with one VIP of each node.  With `connections`, the
        document also has the number of open connections of each VIP.
        """
        connections = await self._features.count_connections() if "connections" in query else None
        # An interval of 0 disables all ARP requests for VIPs.
        if "lan" in query and self._settings.self_check_interval:
            vips = find_vips_to_query(self._dataplane.vip_statuses, began := unix_time())
            await request_arp_checks(self._dataplane, self._send, vips, awaited=1)
            # A single ARP request can get lost, so repeat those without a reply.
            tested = (each for each in self._dataplane.vip_statuses if each.answered_at >= began)
            silent = [each.address for each in tested if not each.answered_by]
            await request_arp_checks(self._dataplane, self._send, silent)
        return self._status(query.get("view", ""), connections)

    def _why(self, query: Mapping[str, str], tried: tuple[Connection, ...] = ()) -> Response:
        condition = self._planner.condition  # says why the newest configuration is not in use
        config_state = (condition.message or "in use") if condition else "not seen yet"
        head = WhyDocument(self._dataplane.hello.node, config_state, connections=tried)
        return Response.long_json(self._take_snapshot().why(head, self._bgp.routes, query))

    async def _host(self) -> Response:
        speakers = self._watches.list_gossip_peers()
        members = self._dataplane.member_statuses
        document = await host.document(
            self._settings,
            members,
            speakers,
            ping=self.pings.ping,
            own_addresses=list_addresses(self._watches.nodes.objects.get(self._dataplane.hello.node)),
            network=self._dataplane.addresses,
        )
        return Response.json(document)

    async def _why_with_query(self, query: Mapping[str, str], *, sends_datagrams: bool = False) -> Response:
        """Return a part of `/why`.  With `service`, first test its VIPs by ARP, and their ports."""
        key, node = query.get("service", ""), self._dataplane.hello.node
        planned = self._planner.plan.services.get(key)
        tried: tuple[Connection, ...] = ()
        if planned is not None:
            statuses = [each for each in self._dataplane.vip_statuses if each.address in planned.addresses]
            # Connect only on a node that gets the Service's packets: as the VIP's owner, and not just with
            # proxy ARP for it; because the VIP is the node's own address; or by BGP.
            gets_packets = any(each.answering and not each.stand_in_for for each in statuses)
            gets_packets |= isinstance(planned.objection, ServedByNode) and node in planned.objection.nodes
            # Run both tests at once.  In sequence, they could exceed the server's time limit for a request.
            async with trio.open_nursery() as nursery:
                if self._settings.self_check_interval:
                    nursery.start_soon(request_arp_checks, self._dataplane, self._send, planned.addresses)
                if gets_packets or key in self._bgp.announced:
                    avoided = self._features.add_status(SpeakerDocument(node)).avoided_pods
                    dead = avoided.nodes if key in avoided.services else ()
                    tried = await try_connections(
                        self._api, key, node, sends_datagrams=sends_datagrams, avoided_nodes=dead
                    )
        return self._why(query, tried)
