"""Runs a cluster in the lab with one Service, for tests that send no probes."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

from lab.cluster import Cluster, ClusterSettings
from lab.host import run_directory
from lab.host.process import LabProcess
from lab.node.kubelet import SYSTEM
from lab.services import parse_services
from tests.e2e.lab import remove_cluster

STATUSES = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/servicel2statuses"


class ClusterWithoutPersistence(Cluster):
    def start_speaker(self, name: str, more: Mapping[str, str] | None = None) -> LabProcess:
        return super().start_speaker(name, {"CRIER_KEEP_CONNECTIONS": "false", **(more or {})})


@asynccontextmanager
async def open_cluster(
    nodes: int, *, has_persistence: bool = True, serving_tests: bool = False
) -> AsyncIterator[Cluster]:
    run = run_directory.create()
    kind = Cluster if has_persistence else ClusterWithoutPersistence
    cluster = kind(run, ClusterSettings(nodes, parse_services("web"), serving_tests=serving_tests))
    try:
        await cluster.start(lambda _: None)
        await cluster.ready()
        yield cluster
    finally:
        remove_cluster(cluster)
