"""Tests `crier history` with a record, and with a report that no controller has merged yet."""

from __future__ import annotations

import time
from contextlib import contextmanager

import pytest

from crier.kube.model.incidents import ANNOTATION, RECORD_LEASE, Cause, Connections, Incident, Kind, encode
from crier.kube.model.node_facts import LABEL, LABEL_VALUE
from crier_cli.common.command import CliError
from crier_cli.common.exit_status import Exit
from crier_cli.history import read_since
from lab.node.kubelet import SYSTEM
from tests.crier_cli.command import crier, crier_json

LEASES = f"/apis/coordination.k8s.io/v1/namespaces/{SYSTEM}/leases"


@contextmanager
def store(stage, recorded, reported=()):
    leases = {RECORD_LEASE: (recorded, {}), "speaker-witness": (reported, {LABEL: LABEL_VALUE})}
    for name, (incidents, labels) in leases.items():
        metadata = {"name": name, "labels": labels, "annotations": {ANNOTATION: encode(incidents)}}
        stage.rest.create(
            LEASES, {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata}
        )
    try:
        yield
    finally:
        for name in leases:
            stage.rest.delete(f"{LEASES}/{name}")


def test_history_selects_by_node_service_and_time(stage):
    now = time.time()
    pause = Incident(kind=Kind.NODE, subject="iris1", begin=now - 7200, end=now - 7190, cause=Cause.PAUSE)
    death = Incident(kind=Kind.NODE, subject="iris2", begin=now - 9000, services={"default/web": 0.0})

    def list_nodes(*arguments):
        return [
            each["nodes"][0] for each in crier_json(stage, "history", *arguments, status=Exit.OK)["incidents"]
        ]

    with store(stage, [pause], [death]):
        assert list_nodes() == ["iris2", "iris1"]
        assert list_nodes("iris1") == ["iris1"]
        assert list_nodes("web") == list_nodes("--since=1h") == ["iris2"]


def test_a_service_that_a_cut_list_may_lack_is_unknown(stage):
    death = Incident(kind=Kind.NODE, subject="iris2", begin=5, services={"m/web": 0.0}, service_total=120)
    with store(stage, [death]):
        for name in ("m/zoo", "zoo"):
            assert len(crier_json(stage, "history", name, status=Exit.PARTIAL)["unknown"]) == 1
        for name, count in (("a/zoo", 0), ("m/web", 1), ("web", 1), ("iris2", 1)):
            assert len(crier_json(stage, "history", name, status=Exit.OK)["incidents"]) == count


@pytest.mark.parametrize("text", ["48h", "2d", "2027-01-13T09:00+01:00"])
def test_since_is_a_duration_or_a_time(text):
    assert read_since(text, 1_800_000_000.0) == "2027-01-13T08:00:00Z"


def test_since_says_what_it_needs():
    with pytest.raises(CliError, match="such as 12h"):
        read_since("yesterday", 0.0)


def test_history_groups_repetitions_and_prints_gaps_under_their_incident(stage):
    pauses = [
        Incident(kind=Kind.NODE, subject="iris1", cause=Cause.PAUSE, begin=at, end=at + 2)
        for at in (60, 120, 180)
    ]
    death = Incident(
        kind=Kind.NODE,
        subject="iris2",
        begin=3600,
        services={"x/db": 0.0, "x/web": 0.0},
        moved=("x/web",),
        resets={"w": {"x/db": Connections(reset=4)}},
    )
    gap = Incident(
        kind=Kind.SERVICE, cause=Cause.NO_POD, begin=3601, end=3650, services={"x/db": 3610, "x/web": 3650}
    )
    with store(stage, [*pauses, death, gap]):
        grouped, listed, of_db = (
            crier(stage.kubeconfig, "history", *each).stdout for each in ((), ["--all"], ["db"])
        )
    assert (grouped.count("iris1 paused"), listed.count("iris1 paused")) == (1, 3)
    assert "the last of 3 such incidents since 1970-01-01 00:01:00 UTC" in grouped
    assert "    Address moved: x/web.\n    Had a pod there: x/db.\n    Reset: x/db (4).\n" in grouped
    assert "    1970-01-01 01:00:01 UTC, x/db had no ready pod on a living node for 9.0 s" in of_db
    assert "x/web" not in of_db
