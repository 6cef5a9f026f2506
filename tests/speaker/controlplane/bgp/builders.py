"""Builds BGP peers and advertisements, and plans the routes of one node from them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from crier.election.candidates import ServiceOptions
from crier.election.cluster_state import ClusterView
from crier.kube.model.bgpadvertisement import BgpAdvertisementObject
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.node import Node
from crier.kube.model.service import Service
from speaker.controlplane.bgp.config import BgpConfiguration, BgpObjects
from speaker.controlplane.bgp.routes import RoutePlanner, Routes
from tests.speaker.controlplane.builders import configuration, endpoint, node, service, slice_of, view
from tests.tools.strict import ConfigError

WEB4, WEB6 = "10.20.30.1", "fc00:f853:ccd:e799::1"
ME = node("a")
EVERYWHERE = slice_of("web", endpoint("a"), endpoint("b"))


def encode_object(name: str, spec: dict[str, Any]) -> bytes:
    return msgspec.json.encode({"metadata": {"name": name, "namespace": "lb"}, "spec": spec})


def peer(name: str = "tor", **spec: Any) -> BgpPeerObject:
    """Create a BGPPeer with an address of its own."""
    address = {"myASN": 64500, "peerASN": 64501, "peerAddress": f"192.0.2.{1 + sum(name.encode()) % 250}"}
    return BgpPeerObject.decode(encode_object(name, {**address, **spec}))


def ad(name: str = "ad", **spec: Any) -> BgpAdvertisementObject:
    return BgpAdvertisementObject.decode(encode_object(name, spec))


def bgp(*things: BgpPeerObject | BgpAdvertisementObject, on: Node = ME, **more: Any) -> BgpConfiguration:
    peers = tuple(each for each in things if isinstance(each, BgpPeerObject))
    ads = tuple(each for each in things if isinstance(each, BgpAdvertisementObject))
    configured, faults = BgpConfiguration.read(
        BgpObjects(peers, ads, **more), configuration().pools.pools.values(), on
    )
    if faults:
        raise ConfigError([fault.text for fault in faults])
    return configured


def cluster_view(
    *services: Service,
    slices: Iterable[Any] = (EVERYWHERE,),
    nodes: Iterable[Node] = (ME, node("b")),
) -> ClusterView:
    return view(services or [service("web", WEB4)], slices, nodes, configuration())


def plan_routes(
    configured: BgpConfiguration | None, seen: ClusterView, me: str = "a", **rules: Any
) -> Routes:
    return RoutePlanner(me, ServiceOptions(**rules)).plan(seen, configured)
