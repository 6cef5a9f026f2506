"""Runs the programs of this folder, which make faults for minutes, and each program of `make bench` once."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
LIMIT = 3600
SMALLEST = {
    "api_server_vip": "--scenario power-off",
    "balance": "--seconds 1",
    "bgp": "--runs 1 --crashes 1",
    "connection_cost": "--runs 1 --seconds 1 --flood 1000",
    "connection_events": "--runs 1",
    "connection_lists": "--connections 500 --rate 20 --seconds 3",
    "controller": "--services 20 --more 5",
    "detection": "--trials 2 --large 10 --large-trials 1 --seconds 5",
    "egress": "--runs 1 --seconds 1 --services 5 --pods 20 --events 2",
    "symmetric": "--runs 1 --seconds 1",
    "failover": "--runs 1 --rows power-off",
    "frames": "--nodes 3 --seconds 1",
    "frr": "--prefixes 100 --runs 1",
    "hiccups": "--rows queue-50,pause-4",
    "illnesses": "--rows reboot",
    "memberlist_peers": "--trials 1 --members 4 --seconds 1",
    "migration": "--runs 1",
    "ordinary_days": "--together 2 --vips 5 --others 5 --seconds 1",
    "whole_failure": "--grace-period 15 --off 30 --pod-delay 2 --after 5",
    "routed_outages": "--parts bfd",
    "routed_power_off": "--runs 1",
    "routed_failover": "--runs 1 --scenarios power-off",
    "scale": "--nodes 10 --vips 50",
    "scaling": "--only libraries",
    "speaker_cost": "--services 2 --seconds 1",
    "dead_node": "--services 2 --runs 1 --seconds 1",
    "pod_memory": "--services 2 --seconds 10",
}
"""The programs of `make bench`, each with the arguments for a short run."""


def run(*arguments: str) -> int:
    return subprocess.run([sys.executable, *arguments], cwd=ROOT, check=False).returncode


@pytest.mark.long
@pytest.mark.timeout(LIMIT)
@pytest.mark.usefixtures("kube_programs")
@pytest.mark.parametrize(
    "command",
    [
        "soak --minutes 10",
        "growth",
        "network_changes",
        "tenants --minutes 3",
        "faults",
        "faults --routed",
        "nemesis --seeds 5",
        "verdicts --seeds 50",
    ],
)
def test_a_program_that_injects_faults_finds_no_problem(command: str) -> None:
    assert run("-m", *f"tests.e2e.long.{command}".split()) == 0


@pytest.mark.long
@pytest.mark.timeout(LIMIT)
@pytest.mark.parametrize("name", SMALLEST)
def test_a_measurement_reaches_its_end(name: str) -> None:
    assert run(f"bench/{name}.py", *SMALLEST[name].split()) == 0


def test_make_bench_names_these_programs() -> None:
    names = (ROOT / "Makefile").read_text().replace("\\\n", "").partition("BENCH :=")[2].splitlines()[0]
    assert sorted(names.split()) == sorted(SMALLEST)
    assert [name for name in SMALLEST if not (ROOT / "bench" / f"{name}.py").exists()] == []
