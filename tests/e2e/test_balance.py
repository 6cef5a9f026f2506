"""Runs the demo with layer 2 balancing: open connections survive when an address moves."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.lab import run_demo, vips

pytestmark = pytest.mark.system


def test_no_connection_ends_when_a_node_is_drained(tmp_path: Path) -> None:
    report = run_demo(tmp_path, "--balance", "--scenario", "drain,stop", "--services", "web,web6")
    drain, stop = report["scenarios"]
    assert any(vip["from"] != vip["to"] for vip in drain["vips"])
    for scenario in (drain, stop):
        for vip in vips(scenario):
            assert vip["connections_open"] > 0
            assert vip["connections_reset"] == 0
