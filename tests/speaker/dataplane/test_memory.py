"""Tests that the speaker's two processes import no large modules that they do not need."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.parametrize(
    ("process", "unneeded"),
    [
        (
            "dataplane",
            {
                "memberlist.driver.blocking",
                "bgp_lite.wire.messages",
                "speaker.features.persistence.kernel.layout",
                "pyroute2",
                "html",
            },
        ),
        ("controlplane", {"html"}),
    ],
)
def test_modules_that_are_not_needed_take_no_memory(process: str, unneeded: set[str]) -> None:
    program = f"import sys, speaker.{process}.main; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert not unneeded.intersection(done.stdout.split())


# Runs the cleanup of a starting speaker and the checks behind `crier doctor`, and prints the loaded modules.
JOBS = """
import subprocess, sys, trio
from speaker import settings
from speaker.features.persistence.kernel import leftovers
from speaker.installation import Installation
from speaker.controlplane.pages import host, path_check
from speaker.ipc.messages import MemberPinged, MemberStatus

async def ping(member):
    return MemberPinged(member)

subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
flags = "--node-name=a --pod-name=a --namespace=a --exclude-l2-file=excluded.yaml --state-dir=. --bpffs-dir=."
chosen = settings.parse(flags.split(), {})
leftovers.remove_all(Installation.of(chosen))
path_check.list_half_open_clients(7946)
members = [MemberStatus("b", "127.0.0.1", 7946, "alive", reachable=True)]
document = trio.run(lambda: host.document(chosen, members, ping=ping))
assert document.exclude_l2 == ("^veth",)
print(*sys.modules)
"""


@pytest.mark.netns
def test_jobs_at_the_start_and_for_crier_doctor_leave_no_large_module(tmp_path: Path) -> None:
    (tmp_path / "excluded.yaml").write_text("announcedInterfacesToExclude: [^veth]")
    command = ["unshare", "--net", sys.executable, "-c", JOBS]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    loaded = set(done.stdout.split())
    # pyroute2 stays out as long as the node has no classic tc filter.
    assert not loaded & {"pyroute2", "asyncio", "multiprocessing", "yaml", "memberlist", "cryptography"}
