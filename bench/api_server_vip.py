#!/usr/bin/env python3
"""Measures how long clients cannot reach a Kubernetes API server at its virtual IP address (VIP).

    bench/api_server_vip.py --runs 20                            Crier, all scenarios
    bench/api_server_vip.py --system keepalived --scenario power-off

Three nodes run etcd and a real kube-apiserver each.  The node with the VIP fails in different ways, while a
client sends 50 requests a second on new connections and has a watch open.  Needs root.
"""

from __future__ import annotations

import argparse
import json
import random
import shutil
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from lab.comparison import keepalived
from lab.errors import LabError
from lab.host import netns, run_directory
from lab.host.process import Processes
from lab.host.run_directory import Run
from lab.kube import programs as kube_programs
from lab.kube.members import PORT, ControlPlaneNodes
from lab.lan import Lan
from lab.standalone import VIP4, StandaloneSpeakers, accepts

CHECK: Final = f"https://127.0.0.1:{PORT}/livez"
SCENARIOS: Final = ("power-off", "kill-api", "kill", "stop", "cut")
SLOW: Final = 0.5
"""A request that takes longer counts as part of the outage: its first packet was lost."""
OBSERVED: Final = {"power-off": 5.0, "kill-api": 3.0, "kill": 5.0, "stop": 3.0, "cut": 5.0}
"""Seconds after each fault for which the requests count, at least.  More for keepalived, which is slower."""
RECOVERY: Final = 1.0
"""Seconds for which all requests must have been good, before an outage counts as ended."""
WARM_UP: Final = 100
"""Number of requests before the first fault."""
SAMPLE_INTERVAL: Final = 0.005
PATIENCE: Final = 120.0


@dataclass(slots=True)
class Acceptors:
    """Samples which nodes accept packets for the VIP."""

    pids: dict[str, int]
    """For each node, a process in its network namespace."""
    samples: list[tuple[float, frozenset[str]]] = field(default_factory=list)

    def now(self) -> frozenset[str]:
        nodes: set[str] = set()
        for node, pid in self.pids.items():
            try:
                if accepts(pid, VIP4):
                    nodes.add(node)
            except OSError:
                continue  # the node is off
        return frozenset(nodes)

    async def run(self) -> None:
        while True:
            nodes = self.now()
            if not self.samples or self.samples[-1][1] != nodes:
                self.samples.append((time.monotonic(), nodes))
            await trio.sleep(SAMPLE_INTERVAL)


class Bench:
    def __init__(self, system: str, run: Run, rng: random.Random) -> None:
        self._system, self._run, self._rng = system, run, rng
        self._lan = Lan(run, 3)
        self._processes = Processes(run)
        self._speakers = StandaloneSpeakers(run, self._lan, self._processes)
        self._requests: list[dict[str, Any]] = []
        self._acceptors = Acceptors({})
        self._servers: ControlPlaneNodes

    async def play(self, scenarios: Sequence[str], runs: int) -> list[dict[str, Any]]:
        self._lan.up()
        programs = kube_programs(lambda text: print(text, file=sys.stderr))
        directory = self._run.directory / "kube"
        self._servers = ControlPlaneNodes(programs, self._processes, self._lan, directory, VIP4)
        for node in self._lan.nodes:
            self._start_etcd(node)
            self._servers.start_apiserver(node)
            self._start_speaker(node)
        samples: list[dict[str, Any]] = []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._acceptors.run)
            await self._steady()
            log = self._run.directory / "requests"
            with log.open("wb") as output:
                client = self._processes.start(
                    "client",
                    self._servers.client_command(VIP4),
                    namespace=self._lan.client.netns,
                    stdin=subprocess.PIPE,
                    stdout=output.fileno(),
                )
            nursery.start_soon(self._read_requests, log)
            while len(self._requests) < WARM_UP:  # noqa: ASYNC110 - no event to wait for
                await trio.sleep(0.1)
            for scenario in scenarios:
                for number in range(1, runs + 1):
                    sample = await self._once(scenario)
                    print(f"{self._system} {scenario} {number}: {json.dumps(sample)}", flush=True)
                    samples.append({"system": self._system, "scenario": scenario, **sample})
            client.expected = True
            nursery.cancel_scope.cancel()
        return samples

    async def _read_requests(self, log: Path) -> None:
        with log.open("rb") as opened:
            rest = b""
            while True:
                *lines, rest = (rest + opened.read()).split(b"\n")
                self._requests += map(json.loads, lines)
                await trio.sleep(0.05)

    # ------------------------------------------------------------------------------------------ faults

    def _start_etcd(self, node: str) -> None:
        self._acceptors.pids[node] = self._servers.start_etcd(node).pid

    def _start_speaker(self, node: str) -> None:
        if self._system == "crier":
            self._speakers.start(node, f"--check={CHECK}")
            return
        program = shutil.which("keepalived", path="/usr/sbin:/usr/bin")
        assert program is not None, "keepalived is not installed (Debian package keepalived)"
        directory = self._speakers.directory(node)
        for left in directory.glob("*.pid"):
            left.unlink()
        host, priority = self._lan.nodes[node], 200 - 10 * list(self._lan.nodes).index(node)
        config = directory / "keepalived.conf"
        check = f"/usr/bin/curl -skf -o /dev/null -m 3 {CHECK}"
        config.write_text(keepalived.render(host, priority, None, check), encoding="utf-8")
        self._processes.start(
            f"speaker-{node}",
            [
                *(program, "--dont-fork", "--log-console", "--vrrp", "--use-file", str(config)),
                *("--pid", str(directory / "main.pid"), "--vrrp_pid", str(directory / "vrrp.pid")),
            ],
            namespace=host.netns,
        )

    def _end(self, name: str, number: signal.Signals) -> None:
        process = self._processes.all[name]
        process.expected = True
        process.send(number)

    def _break(self, scenario: str, node: str) -> None:
        match scenario:
            case "power-off":
                for process in self._processes.all.values():
                    process.expected = process.expected or process.name.endswith(node)
                self._lan.power_off(node)
            case "kill-api":
                self._end(f"api-{node}", signal.SIGKILL)
            case "kill":
                self._end(f"speaker-{node}", signal.SIGKILL)
            case "stop":
                self._end(f"speaker-{node}", signal.SIGTERM)
            case "cut":
                self._lan.cut(node, silent=True)

    def _mend(self, scenario: str, node: str) -> None:
        match scenario:
            case "power-off":
                self._processes.reap()
                self._lan.power_on(node)
                self._start_etcd(node)
                self._servers.start_apiserver(node)
                self._start_speaker(node)
            case "kill-api":
                self._servers.start_apiserver(node)
            case "kill" | "stop":
                self._start_speaker(node)
            case "cut":
                self._lan.heal(node)

    # ------------------------------------------------------------------------------------- measurement

    async def _once(self, scenario: str) -> dict[str, Any]:
        owner = await self._steady()
        await trio.sleep(self._rng.uniform(0, 1))  # a random moment of the protocols' intervals
        at = time.monotonic()
        self._break(scenario, owner)
        observed = OBSERVED[scenario] * (1 if self._system == "crier" else 2)
        await trio.sleep(observed)
        await self._wait_for_recovery(at)
        before_end = time.monotonic()
        self._mend(scenario, owner)
        healed = await self._steady() if scenario == "cut" else ""
        failed = [
            line for line in self._ended("request", at) if line["error"] and line["began"] <= before_end
        ]
        return {
            "outage": self._outage(at, before_end),
            "failed": len(failed),
            "failed_began": [round(1000 * (float(line["began"]) - at), 1) for line in failed],
            "errors": sorted({line["error"] for line in failed}),
            "watch": self._watch_gap(at, before_end),
            "old_owner_until": self._until(lambda nodes: owner not in nodes, at),
            "new_owner_after": self._until(lambda nodes: bool(nodes - {owner}), at),
            "owner_after_cut": healed,
        }

    async def _wait_for_recovery(self, at: float) -> None:
        """Wait until the outage since `at` has ended.  Raises LabError if it does not."""
        while True:
            lines = self._ended("request", at)
            bad_until = max((line["ended"] for line in lines if _is_bad(line)), default=at)
            if any(line["began"] > bad_until + RECOVERY for line in lines):
                return
            if time.monotonic() > at + PATIENCE:
                raise LabError(f"the API server is still down after {PATIENCE:g} s")
            await trio.sleep(0.1)

    def _lines(self, kind: str, since: float, until: float) -> list[dict[str, Any]]:
        return [line for line in self._requests if line["kind"] == kind and since <= line["began"] <= until]

    def _ended(self, kind: str, since: float) -> list[dict[str, Any]]:
        return [line for line in self._requests if line["kind"] == kind and since <= line["ended"]]

    def _outage(self, at: float, until: float) -> float:
        """Return the milliseconds from the fault to the last request that failed or was slow."""
        bad = [line for line in self._ended("request", at) if line["began"] <= until and _is_bad(line)]
        return round(1000 * max([0.0, *(float(line["began"]) - at for line in bad)]), 1)

    def _watch_gap(self, at: float, until: float) -> float | None:
        """Return the longest time in milliseconds without an event; None if no event followed the fault."""
        times = [float(line["ended"]) for line in self._lines("event", at - 0.3, until)]
        if not times or times[-1] < at:
            return None
        return round(1000 * max(b - a for a, b in zip(times, [*times[1:], until], strict=True)), 1)

    def _until(self, reached: Callable[[frozenset[str]], bool], at: float) -> float | None:
        times = [
            max(0.0, seen - at) for seen, nodes in self._acceptors.samples if seen >= at and reached(nodes)
        ]
        return round(1000 * times[0], 1) if times else None

    async def _steady(self) -> str:
        """Wait until every node can take the VIP over and one node has it.  Return this node."""
        with trio.fail_after(PATIENCE):
            while True:
                owners = self._acceptors.now()
                if len(owners) == 1 and all([await self._is_ready(node) for node in self._lan.nodes]):
                    break
                await trio.sleep(0.2)
        if self._system == "keepalived":
            await trio.sleep(5)  # it has no command that shows whether a node could take over
        return next(iter(self._acceptors.now()))

    async def _is_ready(self, node: str) -> bool:
        if self._system == "keepalived":
            return await self._get(node, CHECK) == "ok"
        try:
            status = json.loads(await self._get(node, "http://127.0.0.1:17473/status"))
        except ValueError:
            return False
        candidates = status["vips"][0]["candidates"]
        return len(candidates) == 3 and status["majority"]["reachable"] == 3

    async def _get(self, node: str, url: str) -> str:
        command = ["nsenter", f"--net={netns.path(self._lan.nodes[node].netns)}", "curl", "-skm2", url]
        done = await trio.run_process(command, capture_stdout=True, check=False)
        return done.stdout.decode()


def _is_bad(line: dict[str, Any]) -> bool:
    return bool(line["error"]) or line["ended"] - line["began"] > SLOW


def summarize(samples: Sequence[dict[str, Any]]) -> None:
    for scenario in dict.fromkeys(sample["scenario"] for sample in samples):
        rows = [sample for sample in samples if sample["scenario"] == scenario]
        cells = []
        for name in ("outage", "failed", "watch", "old_owner_until", "new_owner_after"):
            values = [row[name] for row in rows if row[name] is not None]
            if values:
                cells.append(f"{name} {statistics.median(values):g} / {max(values):g} ({len(values)})")
        print(f"{rows[0]['system']} {scenario}, median / worst: {', '.join(cells)}")


async def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--system", choices=("crier", "keepalived"), default="crier")
    parser.add_argument("--scenario", choices=SCENARIOS, action="append")
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    with run_directory.create() as run:
        try:
            bench = Bench(options.system, run, random.Random(options.seed))
            summarize(await bench.play(options.scenario or SCENARIOS, options.runs))
        except BaseException:
            for log in sorted((run.directory / "logs").glob("*.log")):
                print(f"--- {log.name}\n{log.read_text()[-3000:]}", file=sys.stderr)
            raise


if __name__ == "__main__":
    trio.run(main)
