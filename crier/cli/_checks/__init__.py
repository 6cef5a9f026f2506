"""The checks of `crier doctor`.  They examine a `ClusterState` and do no I/O."""

from __future__ import annotations

from collections.abc import Iterator

from crier.cli._checks.addresses import check_addresses
from crier.cli._checks.configuration import check_configuration
from crier.cli._checks.gossip import check_gossip
from crier.cli._checks.nodes import check_nodes
from crier.cli._checks.programs import check_programs
from crier.cli._checks.result import Check, State
from crier.inspect.cluster import ClusterState

__all__ = ["Check", "State", "check_cluster"]


def check_cluster(cluster: ClusterState, kube_proxy: str) -> Iterator[Check]:
    """Run all checks.

    `kube_proxy`: the configuration file in kube-proxy's ConfigMap, "" if it is unreadable.
    """
    yield from check_configuration(cluster)
    yield from check_programs(cluster)
    yield from check_addresses(cluster)
    if cluster.hosts:
        yield from check_gossip(cluster)
    yield from check_nodes(cluster, kube_proxy)
