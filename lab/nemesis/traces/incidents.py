"""Compares Crier's record of incidents with the faults of the trials: none is missing, and none invented."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final, TypeAlias

from crier.kube import resources
from crier.kube.model.incidents import RECORD_LEASE, IncidentLease, Kind
from lab.hiccups.waiting import holds_within
from lab.nemesis.traces.cluster import TrialCluster
from lab.nemesis.traces.faults import Fault, FaultKind
from lab.node.kubelet import SYSTEM

SURE_TIME: Final = 3.0
"""Seconds of the shortest fault that must be on record."""
RECORD_TIMEOUT: Final = 20.0

Episodes: TypeAlias = Counter[tuple[str, str]]
"""The number of episodes by their kind and subject."""


def count_episodes(cluster: TrialCluster) -> Episodes:
    lease = cluster.kubelet.api.get(resources.LEASES.path(SYSTEM, RECORD_LEASE))
    episodes: Episodes = Counter()
    for incident in IncidentLease.decode(json.dumps(lease).encode()).incidents if lease else ():
        # All speakers are restarted together between two trials, and the traces judge the resets.
        if incident.kind not in (Kind.CLUSTER, Kind.CONNECTIONS):
            episodes[incident.kind, incident.subject] += 1
    return episodes


def compare_record(cluster: TrialCluster, fault: Fault, before: Episodes) -> list[str]:
    """Wait for a fault's incident, and describe what is wrong with the new part of the record."""

    def list_problems() -> list[str]:
        return list(_find_problems(fault, [*cluster.lan.nodes], count_episodes(cluster) - before))

    holds_within(RECORD_TIMEOUT, lambda: not list_problems())
    return list_problems()


def _find_problems(fault: Fault, nodes: Sequence[str], new: Episodes) -> Iterator[str]:
    required: set[tuple[str, str]] = {(Kind.NETWORK, "")}
    possible = set(required)
    if fault.kind is FaultKind.PAUSE:
        required = {(Kind.NODE, node) for node in fault.find_silent_nodes(nodes)}
        possible = {*required, (Kind.SERVICE, "")}  # the primary's only pod is on that node
    elif fault.kind is FaultKind.EVEN_SPLIT and len(nodes) == 2:  # the node with the clients blames the other
        required, possible = set(), {*possible, (Kind.SERVICE, ""), *((Kind.NODE, node) for node in nodes)}
    for kind, subject in required - new.keys() if fault.seconds >= SURE_TIME else ():
        yield f"the record lacks the incident: {kind} {subject}"
    for (kind, subject), count in new.items():
        if (kind, subject) not in possible or count > 1:
            yield f"the record has {count} incidents that have not happened so: {kind} {subject}"
