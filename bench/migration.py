"""Measures what clients notice while a cluster moves from MetalLB to Crier and back, node by node.

    python bench/migration.py --metallb 0.16.2 --runs 20

Each run replaces the speakers of three nodes one after another, as a rolling update does, then the
controller, and then all of them in the other direction.  MetalLB's programs are the real ones.  The first run
builds them and a kube-apiserver.
"""

from __future__ import annotations

import argparse
import os
import shutil
import sys
import time
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

import trio

from lab.cluster import ClusterSettings, Programs, our_programs
from lab.comparison import metallb
from lab.errors import LabError
from lab.kube import programs as kube_programs
from lab.services import CATALOGUE
from tests.e2e.migration.stage import Stage, open_stage
from tests.e2e.migration.steps import change_controller

SETTLE = 5.0
"""Seconds after which a replaced speaker has certainly taken over its VIPs."""


@dataclass
class Totals:
    """The results of all speakers that were replaced by one program."""

    shared: list[float] = field(default_factory=list)
    """For each speaker and VIP, the longest time in seconds for which two nodes answered."""
    silent: list[float] = field(default_factory=list)
    """The same for no answer to ARP or neighbor messages."""
    lost: int = 0
    sent: int = 0

    def text(self) -> str:
        def worst(times: list[float]) -> str:
            return f"{max(times) * 1000:.0f} ms ({sum(each > 0 for each in times)} of {len(times)})"

        return (
            f"two nodes answer for at most {worst(self.shared)}, none for at most {worst(self.silent)}, "
            f"{self.lost} of {self.sent} probes lost"
        )


async def replace(stage: Stage, node: str, programs: Programs, name: str, totals: Totals) -> None:
    """Replace the speaker of a node, and add what the clients notice."""
    since = time.monotonic()
    await stage.cluster.stop_speaker(node)
    stage.cluster.programs = programs
    await stage.start_speaker(node)
    await trio.sleep(SETTLE)
    owners = await stage.owners()
    for address, record in (await stage.records(since)).items():
        if not (record.arp_requests.recovered and record.probes.recovered):
            raise LabError(f"{address} is still down {SETTLE:g} s after {node} has changed to {name}")
        totals.shared.append(record.arp_requests.shared)
        totals.silent.append(record.arp_requests.outage)
        totals.lost += record.probes.lost
        totals.sent += record.probes.sent
        print(
            f"{time.strftime('%T')} {node} to {name}: {address} at {owners[address]}: two nodes answered for "
            f"{record.arp_requests.shared * 1000:.0f} ms, "
            f"none for {record.arp_requests.outage * 1000:.0f} ms, "
            f"{record.probes.lost} of {record.probes.sent} probes lost",
            flush=True,
        )


async def measure(version: str, runs: int, logs: Path | None) -> dict[str, Totals]:
    theirs, ours = metallb.programs(print, version), our_programs()
    services = (CATALOGUE["web"], CATALOGUE["voice"], CATALOGUE["web6"])
    results: dict[str, Totals] = defaultdict(Totals)
    async with open_stage(
        ClusterSettings(3, services, programs=theirs, kube=kube_programs(print)), quiet=False
    ) as stage:
        addresses = stage.cluster.kubelet.addresses()
        await stage.owners()
        for run in range(1, runs + 1):
            for programs, name in ((ours, "Crier"), (theirs, f"MetalLB {version}")):
                for node in stage.cluster.lan.nodes:
                    await replace(stage, node, programs, name, results[name])
                await change_controller(stage, programs, addresses)
            if logs is not None:
                shutil.copytree(stage.cluster.run.directory / "logs", logs, dirs_exist_ok=True)
            print(
                f"run {run} of {runs}, load {os.getloadavg()[0]:.0f}:",
                *(f"to {n}: {t.text()}" for n, t in results.items()),
                sep="\n  ",
            )
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--metallb", default=metallb.VERSIONS[-1], metavar="VERSION")
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--logs", type=Path, help="copy the programs' logs to this directory")
    args = parser.parse_args()
    results = trio.run(measure, args.metallb, args.runs, args.logs)
    sys.exit(any(totals.lost for totals in results.values()))


if __name__ == "__main__":
    main()
