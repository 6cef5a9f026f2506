"""Tests what `crier doctor` says if `--pod-failover` is inactive.

Pod failover makes the pods of a dead node unready, and needs three speakers.  `cluster()` is a healthy
cluster of three nodes, and `overview` is what `crier status` shows.  `said` has the state and the start of
the text of each result.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, cast
from unittest.mock import AsyncMock

import pytest

from crier.diagnosis.overview import overview
from crier.documents.speaker_documents import ControllerDocument
from crier.inspect.cluster import ClusterState
from crier.inspect.reader import ReadOptions
from crier_cli import doctor
from tests.crier_cli.builders import cluster


def with_controllers(**fields: Any) -> ClusterState:
    """Return a cluster with two controllers whose documents have these fields."""
    state = cluster()
    document = ControllerDocument(leading=True, synced=True, **fields)
    controllers = tuple(replace(controller, document=document) for controller in state.controllers * 2)
    return replace(state, controllers=controllers)


@pytest.mark.parametrize(
    ("state", "said"),
    [
        (
            with_controllers(pod_failover_inactive="old"),
            [("ok", "is inactive: old")],
        ),
        (with_controllers(), []),
    ],
    ids=["inactive", "on or off"],
)
async def test_only_doctor_says_it_and_only_once(
    state: ClusterState, said: list[tuple[str, str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def all_permitted(_: object) -> tuple[()]:
        return ()

    monkeypatch.setattr(doctor, "check_permissions", all_permitted)
    monkeypatch.setattr(doctor, "read_cluster_best_effort", AsyncMock(return_value=state))
    _, report = await doctor.examine(cast("Any", None), ReadOptions(host=True))
    found = [check for check in report.checks if check.name == "pod-failover"]
    assert [(check.state, str(check.text).partition(",")[0]) for check in found] == said
    assert [problem for problem in overview(state).problems if problem.check == "pod-failover"] == []
