"""Builds cluster states with faults, from the healthy one of `tests/crier_cli/builders.py`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import msgspec

from crier.documents.speaker_documents import KernelRoute, PortCheck, SpeakerBgpSession, SpeakerInterface
from crier.inspect.cluster import ClusterState
from crier.kube.model.endpoints import EndpointPort
from crier.kube.model.network_policy import NetworkPolicy
from crier.kube.model.service import ServicePort
from tests.crier_cli.builders import NODES, bgp_statuses, cluster, host


def with_host(state: ClusterState, name: str, **fields: Any) -> ClusterState:
    """Return the cluster with other fields in the `/host` document of this node's speaker."""
    speakers = tuple(
        replace(each, host=host(name, **fields)) if each.node == name else each for each in state.speakers
    )
    return replace(state, speakers=speakers)


TWO_NETWORKS = (SpeakerInterface("eth0", up=True), SpeakerInterface("eth1", up=True))


def with_gossip_ports(state: ClusterState, ports: Mapping[tuple[str, str], dict[str, Any]]) -> ClusterState:
    """Return the cluster with other reports about some gossip ports: `(asker, target)` and the fields."""
    for name in NODES:
        checks = tuple(
            PortCheck(
                other, "192.0.2.1", **{"port": 7946, "node_answers": True, **ports.get((name, other), {})}
            )
            for other in NODES
            if other != name
        )
        if any(speaker.host for speaker in state.speakers if speaker.node == name):
            state = with_host(state, name, gossip=checks)
    return state


def network_policy(**spec: Any) -> NetworkPolicy:
    metadata = {"namespace": "default", "name": "closed"}
    return NetworkPolicy.decode(msgspec.json.encode({"metadata": metadata, "spec": spec}))


WEB = "10.20.30.1"

MAC, OTHER_MAC = "02:00:00:00:00:01", "02:00:00:00:00:02"


def with_packet_loss(state: ClusterState, *nodes: str, lost: int = 4) -> ClusterState:
    """Let the pairs that include all these nodes lose so many of 20 pings."""
    for node in NODES:
        ports = tuple(
            PortCheck(other, "192.0.2.1", 7946, pings=20, lost_pings=lost * ({*nodes} <= {node, other}))
            for other in NODES
            if other != node
        )
        state = with_host(state, node, gossip=ports)
    return state


def cloned_nodes(interface: str, state: ClusterState | None = None, **fault: Any) -> ClusterState:
    """Give iris2 and iris3 one MAC address on an interface.  `fault`: that of their gossip ports."""
    state = state or cluster()
    for node, other in (("iris2", "iris3"), ("iris3", "iris2")):
        state = with_host(
            state, node, interfaces=(SpeakerInterface(interface, up=True, mac=MAC),),
            routes=(KernelRoute("192.0.2.0/24", "eth0"), KernelRoute("10.20.0.0/16", "eth0")),
            gossip=(PortCheck(other, "192.0.2.1", 7946, **fault),),
        )  # fmt: skip
    return state


def with_sessions(state: ClusterState, **sessions: SpeakerBgpSession) -> ClusterState:
    """Return a cluster whose nodes announce `default/web` to the peer `tor` in these sessions."""
    speakers = tuple(
        replace(
            speaker,
            document=msgspec.structs.replace(speaker.document, bgp=(sessions[speaker.node],), vips=()),
        )
        if speaker.document
        else speaker
        for speaker in state.speakers
    )
    statuses = bgp_statuses(*sessions)
    return replace(state, l2_advertisements=(), speakers=speakers, bgp_statuses=statuses)


ESTABLISHED = SpeakerBgpSession("tor", state="Established", wanted=2, sent=2)


def with_dead_node(name: str, **more: Any) -> ClusterState:
    """Return a cluster in which a node answers on no port.  `more`: for `cluster`."""
    silence = {"tcp": "no answer", "udp": "no answer", "node_answers": False}
    return with_gossip_ports(cluster(dead=[name], **more), {(other, name): silence for other in NODES})


def with_same_address(state: ClusterState) -> ClusterState:
    """Let all nodes report the address of Vagrant's NAT adapter."""
    nodes = {name: replace(node, internal_ips=("10.0.2.15",)) for name, node in state.nodes.items()}
    return replace(state, nodes=nodes)


def with_service_ports(state: ClusterState, *ports: ServicePort) -> ClusterState:
    """Give the Service `web` these ports, and all EndpointSlices the ports for them."""
    tcp_ports = tuple(each.port for each in ports if each.protocol == "TCP")
    web = replace(state.services["default/web"], ports=ports, tcp_ports=tcp_ports)
    of_pods = tuple(EndpointPort(port.name, port.protocol, 8080) for port in ports)
    slices = tuple(replace(each, ports=of_pods) for each in state.slices)
    return replace(state, services={**state.services, web.key: web}, slices=slices)
