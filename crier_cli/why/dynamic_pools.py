"""Derives the steps of `crier why` for a Service whose pool gets its addresses from the LAN.  Does no I/O."""

from __future__ import annotations

from collections.abc import Iterator

from crier.diagnosis.finding import Finding, step
from crier.inspect.cluster import ClusterState
from crier.kube.model.addresses import valid_addresses
from crier.kube.model.annotations import ALLOCATED_FROM
from crier.kube.model.service import Service
from crier_cli.why.steps import StepName


def explain_dynamic_addresses(cluster: ClusterState, service: Service) -> Iterator[Finding]:
    """Yield where the Service's addresses come from; nothing if they are fixed."""
    addresses = tuple(valid_addresses(service.ingress_ips))
    prefix = cluster.dynamic_pools.prefixes.get(service.annotations.get(ALLOCATED_FROM, ""))
    if prefix is not None and any(address in prefix for address in addresses):
        text = f"the pool follows the LAN's prefix, now {prefix}; the Service keeps its suffix"
        yield step(StepName.ALLOCATION, "ok", text)
