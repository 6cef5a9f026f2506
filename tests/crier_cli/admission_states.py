"""Builds a cluster state whose Service admits only some clients."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from crier.inspect.cluster import ClusterState
from crier.inspect.surroundings import Surroundings
from crier.kube.model.endpoints import EndpointPort
from crier.kube.model.network_policy import NetworkPolicy
from tests.crier_cli.builders import NODES, cluster

VIP, NODE_NETWORK, CLIENTS = "10.20.30.1", "10.20.31.96/27", "198.51.100.0/24"


def restricted_cluster(*policies: NetworkPolicy, **service: Any) -> ClusterState:
    state = cluster(placed={"web": "iris1"}, surroundings=Surroundings(policies=policies))
    web = replace(state.services["default/web"], selector={"app": "web"}, **service)
    nodes = {
        name: replace(state.nodes[name], internal_ips=(f"10.20.31.{number}",))
        for number, name in enumerate(NODES, 101)
    }
    slices = tuple(replace(each, ports=(EndpointPort("", "TCP", 8080),)) for each in state.slices)
    return replace(state, services={web.key: web}, nodes=nodes, slices=slices)
