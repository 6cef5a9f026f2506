"""Tests `crier history` with a record, and with a report that no controller has merged yet."""

from __future__ import annotations

import time

import pytest

from crier.kube.model.incidents import ANNOTATION, RECORD_LEASE, Cause, Incident, Kind, encode
from crier.kube.model.node_facts import LABEL, LABEL_VALUE
from crier_cli.common.command import CliError
from crier_cli.common.exit_status import Exit
from crier_cli.history import read_since
from lab.node.kubelet import SYSTEM
from tests.crier_cli.command import crier_json

LEASES = f"/apis/coordination.k8s.io/v1/namespaces/{SYSTEM}/leases"


def test_history_selects_by_node_service_and_time(stage):
    now = time.time()
    pause = Incident(kind=Kind.NODE, subject="iris1", begin=now - 7200, end=now - 7190, cause=Cause.PAUSE)
    death = Incident(kind=Kind.NODE, subject="iris2", begin=now - 9000, services={"default/web": 0.0})
    leases = {RECORD_LEASE: (pause, {}), "speaker-witness": (death, {LABEL: LABEL_VALUE})}
    for name, (incident, labels) in leases.items():
        metadata = {"name": name, "labels": labels, "annotations": {ANNOTATION: encode([incident])}}
        stage.rest.create(
            LEASES, {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata}
        )

    def list_nodes(*arguments):
        return [
            each["nodes"][0] for each in crier_json(stage, "history", *arguments, status=Exit.OK)["incidents"]
        ]

    try:
        assert list_nodes() == ["iris2", "iris1"]
        assert list_nodes("iris1") == ["iris1"]
        assert list_nodes("web") == list_nodes("--since=1h") == ["iris2"]
    finally:
        for name in leases:
            stage.rest.delete(f"{LEASES}/{name}")


@pytest.mark.parametrize("text", ["48h", "2d", "2027-01-13T09:00+01:00"])
def test_since_is_a_duration_or_a_time(text):
    assert read_since(text, 1_800_000_000.0) == "2027-01-13T08:00:00Z"


def test_since_says_what_it_needs():
    with pytest.raises(CliError, match="such as 12h"):
        read_since("yesterday", 0.0)
