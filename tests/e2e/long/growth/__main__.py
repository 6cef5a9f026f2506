"""Creates and deletes ever new Services, nodes, interfaces and sessions, and fails if anything keeps growing.

    python -m tests.e2e.long.growth [--services 5000] [--rounds 48] [--logs DIR]

Needs root, BIRD, FRR and dnsmasq.  After each third of the rounds, the cluster is as it was at the start, and
the soak measures each process, the nodes' kernels, FRR and the API.  The programs run with their real limits.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import sys
import time
from pathlib import Path
from typing import Final, TypeAlias

import trio

from lab.cluster import check_machine
from lab.host import run_directory
from lab.host.process import descendants
from lab.node.kubelet import speaker_pod
from tests.e2e.long.growth import census
from tests.e2e.long.growth.churn import LEASES, WRITTEN_BY_CRIER, Churn
from tests.e2e.long.growth.cluster import FRR_NODE, NODES, SoakCluster
from tests.e2e.long.growth.verdict import HELD_CONNECTIONS, MEMORY, find_growth

Measurement: TypeAlias = dict[str, dict[str, int]]
"""For each process or other place, its sizes by name."""

REST: Final = 12.0
"""Seconds before a measurement.  trio ends idle threads after ten."""
KERNEL_TABLES: Final = ("ip maddress", "ip rule", "ip route show table all", "nft list ruleset")


def say(text: str) -> None:
    print(time.strftime("%X"), text, flush=True)


def find_processes(cluster: SoakCluster) -> dict[str, int]:
    found = {"controller": cluster.processes.all["controller"].pid}
    for node in NODES:
        parent = found[f"data plane of {node}"] = cluster.speaker(node).pid
        found[f"control plane of {node}"] = descendants(parent)[0]
    return found


def measure_process(pid: int) -> dict[str, int]:
    process = Path(f"/proc/{pid}")
    return {
        MEMORY: int(re.findall(r"^Rss: +(\d+)", (process / "smaps_rollup").read_text(), re.MULTILINE)[0]),
        "threads": len(list((process / "task").iterdir())),
        "descriptors": len(list((process / "fd").iterdir())),
    }


async def measure(cluster: SoakCluster, churn: Churn, processes: dict[str, int]) -> Measurement:
    found = {name: measure_process(pid) for name, pid in processes.items()}
    for name, pid in processes.items():
        report = cluster.reports / str(pid)
        os.kill(pid, census.SIGNAL)
        await churn.expect(f"the census of the {name}", report.exists)
        found[name] |= json.loads(report.read_text())
        found[name]["descriptors"] -= found[name].get(HELD_CONNECTIONS, 0)  # these have a bound of their own
        report.unlink()
    for node in NODES:
        found[node] = {command: churn.run(node, command).count("\n") for command in KERNEL_TABLES}
        lease = churn.api.request("GET", f"{LEASES}/{speaker_pod(node)}")
        found[node]["entries in the Lease"] = sum(
            text.count(",") for key, text in lease["metadata"]["annotations"].items() if "former" not in key
        )  # former addresses stay for ten minutes
    vtysh = f"vtysh --vty_socket {cluster.frr_directory} --config_dir {cluster.frr_directory}"
    found["FRR"] = {"lines": churn.run(FRR_NODE, f"{vtysh} -c 'show running-config'").count("\n")}
    found["API"] = {collection: len(churn.list_objects(collection)) for collection in WRITTEN_BY_CRIER}
    return found


async def soak(cluster: SoakCluster, services: int, rounds: int) -> list[Measurement]:
    await cluster.start(say)
    churn = Churn(cluster)
    churn.prepare()
    await churn.expect("the speakers", lambda: all(map(churn.is_ready, NODES)))
    processes, thirds = find_processes(cluster), []
    for third in range(3):
        for number in range(third * rounds // 3, (third + 1) * rounds // 3):
            numbers = range(number * services // rounds, (number + 1) * services // rounds)
            await churn.run_round(number, numbers)
            say(f"{numbers.stop} Services")
        await churn.wait_until_empty()
        await trio.sleep(REST)
        assert find_processes(cluster) == processes, "a process has been restarted"
        thirds.append(await measure(cluster, churn, processes))
        (cluster.processes.logs / "sizes.json").write_text(json.dumps(thirds))
    return thirds


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--services", type=int, default=5000, help="at least six for each round")
    parser.add_argument("--rounds", type=int, default=48, help="from 3 to 200")
    parser.add_argument("--logs", type=Path, help="copy the logs and all sizes to this directory")
    options = parser.parse_args()
    check_machine()
    with run_directory.create() as run:
        cluster = SoakCluster(run)
        try:
            thirds = trio.run(soak, cluster, options.services, options.rounds)
        finally:
            if options.logs is not None:
                shutil.copytree(cluster.processes.logs, options.logs, dirs_exist_ok=True)
        problems = [f"{each.name} has ended" for each in cluster.processes.unexpected_deaths()]
        for name, process in cluster.processes.all.items():
            if re.search(rb'Traceback|"stack":', process.log.read_bytes()):
                problems.append(f"{name} has logged an exception")
    for place in thirds[0]:
        sizes = [third[place] for third in thirds]
        if MEMORY in sizes[0]:
            say(f"{place}: {', '.join(f'{each[MEMORY] / 1024:.2f}' for each in sizes)} MiB")
        problems += (f"{place}: {line}" for line in find_growth(*sizes))
    say("\n".join((f"{len(problems)} problems", *problems)))
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main())
