"""Simulates what a speaker plans after each change of the Services."""

from __future__ import annotations

from dataclasses import replace

from crier.election.candidates import ServiceOptions
from crier.election.cluster_state import Configuration
from crier.kube.model.bgpadvertisement import BgpAdvertisementObject
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.node import Node
from crier.kube.model.service import Service
from crier.kube.watch_events import Change
from speaker.controlplane.bgp.config import BgpConfiguration, BgpObjects
from speaker.controlplane.bgp.routes import RoutePlanner
from speaker.controlplane.cluster.watches import Watches
from speaker.controlplane.l2.plan import L2Plan, L2Planner
from tests.speaker.controlplane.builders import endpoint, node, slice_of
from tests.speaker.controlplane.lab import settings

PEER = (
    b'{"metadata":{"name":"tor","namespace":"metallb-system"},'
    b'"spec":{"myASN":64500,"peerASN":64501,"peerAddress":"192.0.2.250"}}'
)
ADVERTISEMENT = b'{"metadata":{"name":"all","namespace":"metallb-system"}}'


class SimulatedSpeaker:
    """Plans the VIPs and the BGP routes of node `a`.  Every Service has an endpoint there."""

    def __init__(self) -> None:
        self.watches = Watches(settings())
        self.nodes: dict[str, Node] = {"a": node("a")}
        self._planner = L2Planner("a", ServiceOptions())
        self._routes = RoutePlanner("a", ServiceOptions())
        self._configuration: Configuration | None = None
        self._bgp: BgpConfiguration | None = None

    def put(self, key: str, service: Service | None) -> None:
        """Change or delete a Service."""
        self.watches.services.apply(Change(key, service))

    def plan(self, configuration: Configuration | None) -> L2Plan:
        """Plan the VIPs and the routes, and return the VIPs."""
        if configuration is not self._configuration:
            self._configuration = configuration
            self._bgp = self._read_bgp(configuration) if configuration is not None else None
        view = self.watches.view(configuration)
        here = (slice_of("any", endpoint("a")),)
        view = replace(view, nodes=self.nodes, slices=dict.fromkeys(view.services, here))
        self._routes.plan(view, self._bgp)
        return self._planner.plan(view)

    def _read_bgp(self, configuration: Configuration) -> BgpConfiguration:
        objects = BgpObjects((BgpPeerObject.decode(PEER),), (BgpAdvertisementObject.decode(ADVERTISEMENT),))
        return BgpConfiguration.read(objects, configuration.pools.pools.values(), self.nodes["a"])[0]
