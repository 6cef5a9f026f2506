"""Runs the command `crier` of the last release against this version's pods, and the reverse.

The lab has no kubelet that starts pods.  So for `crier verify`, `tests/crier_cli/verify/test_client.py` runs
the commands of its pods across both versions.
"""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest
import trio

from lab.cluster import ClusterSettings
from lab.errors import LabError
from lab.faults.stage import Stage
from lab.services import CATALOGUE
from tests.e2e.migration import releases
from tests.e2e.migration.stage import open_stage
from tests.tools.waiting import eventually

pytestmark = pytest.mark.long


@pytest.mark.parametrize("older", ["command", "pods"])
async def test_the_command_works_with_the_pods_of_the_other_version(older: str, tmp_path: Path) -> None:
    releases.unpack(releases.RELEASES[-1], tmp_path)
    of_command, of_pods = (tmp_path, releases.ROOT) if older == "command" else (releases.ROOT, tmp_path)
    settings = ClusterSettings(3, (CATALOGUE["web"],), programs=releases.programs_in(of_pods))
    async with open_stage(settings) as stage:
        kubeconfig = stage.cluster.run.directory / "kubeconfig-nodes"

        async def crier(*words: str) -> dict:
            """Return the document of a subcommand, which must succeed."""
            flags = ("--kubeconfig", str(kubeconfig), "-o", "json")
            line = shlex.join((*releases.command_in(of_command, "crier"), *words, *flags))
            return json.loads(await trio.to_thread.run_sync(Stage(stage.cluster).run, "control-plane", line))

        (owner,) = (await stage.owners()).values()
        async for attempt in eventually(LabError):
            with attempt:
                status = await crier("status")
                assert [(vip["owner"], vip["health"]) for vip in status["vips"]] == [(owner, "ok")]
                assert not [each for each in status["problems"] if each["severity"] != "info"]
        why = await crier("why", "web")
        assert (why["owner"], why["gaps"]) == (owner, [])
        # The versions report real clients in different documents, so only the speakers' tests count.
        assert why["verdict"] in ("works", "unconfirmed"), why["conclusion"]
        tcp = [port for port in why["ports"] if port["protocol"] == "TCP"]
        assert [(port["other_nodes"], port["serving_nodes"]) for port in tcp] == [("ok", "ok")]
        await crier("drain", owner)
        assert owner not in (await stage.owners()).values()
        await crier("undrain", owner)
