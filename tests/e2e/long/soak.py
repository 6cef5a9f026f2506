"""Runs a cluster for a long time with random faults, and fails if a log contains an exception.

    python -m tests.e2e.long.soak [--minutes 30] [--seed N] [--nodes 3] [--api embedded|kube] [--logs DIR]

Needs root.  The lab is that of `crier demo`, with 20 Services.  Three tasks cause faults at the same time.
One runs random scenarios of the demo, one changes the label that excludes a node from load balancers, and one
kills the controller and the speakers' control planes.  In the end all nodes are back, and the cluster must
become steady.  The same seed gives the same faults in the same order, but not at exactly the same times.
"""

from __future__ import annotations

import argparse
import os
import random
import re
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from crier.kube.model.node import EXCLUDE_LABEL
from lab.client.prober import ProbedVip, Prober
from lab.cluster import Cluster, ClusterSettings, check_machine
from lab.demo.observe import Observer
from lab.demo.report import SCENARIOS
from lab.demo.scenarios import NotSteady, ScenarioRunner
from lab.errors import LabError
from lab.host import run_directory
from lab.host.process import LabProcess, descendants
from lab.kube import programs
from lab.services import CATALOGUE, LabService, ServicePort

SERVICES: Final = 20
LABEL_PAUSE: Final = (0.5, 8.0)
"""Shortest and longest time in seconds between two changes of labels."""
KILL_PAUSE: Final = (3.0, 30.0)
PATIENCE: Final = 60.0
OTHER_PROGRAMS: Final = ("etcd", "kube-apiserver", "kube-proxy")
"""Programs of other projects.  Their logs are not searched for errors."""
TRACEBACK: Final = re.compile(r"([ |]*)Traceback \(most recent call last\):")
"""First line of a traceback.  The text ends with the next line that is not indented further."""


def services() -> tuple[LabService, ...]:
    """Return `SERVICES` Services: those of the demo, and simple ones that the client does not probe."""
    plain = (
        LabService(
            f"plain-{n}", ("IPv4",), (ServicePort("http", "TCP", 80, 8100 + n),), "Cluster", "TCP, not probed"
        )
        for n in range(SERVICES - len(CATALOGUE))
    )
    return (*CATALOGUE.values(), *plain)


class Soak:
    """Causes random faults in one cluster."""

    def __init__(self, cluster: Cluster, seed: int, say: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._say = say
        # Each task has its own generator, so that its faults do not depend on the speed of the other tasks.
        self._scenarios, self._labels, self._kills = (random.Random(f"{seed}-{task}") for task in range(3))

    async def run(self, seconds: float) -> None:
        """Start the cluster and cause faults for `seconds`.  Raises LabError if it does not recover."""
        cluster = self._cluster
        await cluster.start(self._say)
        addresses = await cluster.addresses()
        vips = tuple(ProbedVip(service, a) for service in CATALOGUE.values() for a in addresses[service.name])
        prober = Prober(cluster.processes, cluster.lan, vips)
        started_at = time.monotonic()
        observer = Observer(cluster, prober, vips, started_at)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(observer.run)
            director = ScenarioRunner(
                cluster, prober, observer,
                rng=self._scenarios, started_at=started_at, say=self._say, nursery=nursery,
            )  # fmt: skip
            await director.steady()
            with trio.move_on_after(seconds) as stop:
                async with trio.open_nursery() as faults:
                    faults.start_soon(self._change_labels)
                    faults.start_soon(self._kill_programs)
                    await self._play_scenarios(director, stop)
                    faults.cancel_scope.cancel()
            await self._restore()
            await director.play("stop", 0)  # brings back a node that is off, and ends steady
            await director.steady()
            nursery.cancel_scope.cancel()

    async def _play_scenarios(self, director: ScenarioRunner, stop: trio.CancelScope) -> None:
        """Play scenarios until `stop` expires.  A scenario that has begun is finished."""
        number = 0
        while trio.current_time() < stop.deadline:
            number += 1
            with trio.CancelScope(shield=True), suppress(NotSteady):
                await director.play(self._scenarios.choice(SCENARIOS), number)

    async def _change_labels(self) -> None:
        """Exclude a random node from load balancers, later include it again, and repeat."""
        excluded: str | None = None
        while True:
            await trio.sleep(self._labels.uniform(*LABEL_PAUSE))
            node, excluded = excluded or self._labels.choice(sorted(self._cluster.lan.nodes)), None
            if exclude := not await self._is_excluded(node):
                excluded = node
            self._say(f"{node} is {'excluded' if exclude else 'included'}")
            await self._set_label(node, exclude)

    async def _is_excluded(self, node: str) -> bool:
        manifest = await trio.to_thread.run_sync(self._cluster.kubelet.api.get, f"/api/v1/nodes/{node}")
        return EXCLUDE_LABEL in (manifest or {})["metadata"].get("labels", {})

    async def _set_label(self, node: str, exclude: bool) -> None:
        change = {"metadata": {"labels": {EXCLUDE_LABEL: "" if exclude else None}}}
        await trio.to_thread.run_sync(self._cluster.kubelet.api.merge, f"/api/v1/nodes/{node}", change)

    async def _kill_programs(self) -> None:
        """Kill the controller and start it again, or kill a control plane, which its data plane restarts."""
        processes = self._cluster.processes
        while True:
            await trio.sleep(self._kills.uniform(*KILL_PAUSE))
            name = self._kills.choice(
                ["controller", *(f"speaker-{node}" for node in self._cluster.lan.nodes)]
            )
            process = processes.all[name]
            if name != "controller":
                self._say(f"kill -9 of the control plane of {name}")
                kill_controlplane(process)
                continue
            self._say("kill -9 of the controller")
            with trio.CancelScope(shield=True):
                process.expected = True
                process.kill_tree()
                await process.wait(PATIENCE)
                await self._cluster.start_controller()

    async def _restore(self) -> None:
        for node in self._cluster.lan.nodes:
            await self._set_label(node, False)


def kill_controlplane(speaker: LabProcess) -> None:
    for pid in descendants(speaker.pid):
        with suppress(OSError):
            is_fork = Path(f"/proc/{pid}/comm").read_bytes() == b"controlplane\n"
            if is_fork or b"speaker.controlplane" in Path(f"/proc/{pid}/cmdline").read_bytes():
                os.kill(pid, signal.SIGKILL)


def exceptions(logs: Iterable[Path]) -> Iterator[tuple[str, str]]:
    """Yield program and text of each exception and of each log line with the level `error`."""
    for log in logs:
        if log.stem.startswith(OTHER_PROGRAMS):
            continue
        margin: str | None = None  # indentation of the current traceback; None outside of one
        for line in log.read_text(encoding="utf-8", errors="replace").splitlines():
            if found := TRACEBACK.match(line):
                margin = found[1]
            elif margin is not None and not line.startswith(f"{margin} "):
                yield log.stem, line.removeprefix(margin)
                margin = None
            elif '"level":"error"' in line:
                yield log.stem, line


def report(cluster: Cluster, say: Callable[[str], None]) -> int:
    """Print the errors of all programs, each kind once.  Return the number of errors."""
    problems: dict[str, list[str]] = {}
    for program, text in exceptions(sorted(cluster.processes.logs.glob("*.log"))):
        problems.setdefault(re.sub(r'"ts":"[^"]*"|-\w+|\d+', "", text), []).append(f"{program}: {text}")
    for process in cluster.processes.unexpected_deaths():
        problems[process.name] = [f"{process.name} ended by itself, status {process.popen.returncode}"]
    for lines in problems.values():
        say(f"{len(lines)} x {lines[0][:2000]}")
    return sum(map(len, problems.values()))


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--minutes", type=float, default=30.0)
    parser.add_argument("--seed", type=int, help="a random one by default")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--api", choices=("embedded", "kube"), default="embedded")
    parser.add_argument("--logs", type=Path, help="copy the programs' logs to this directory")
    options = parser.parse_args()
    seed = random.SystemRandom().randrange(2**32) if options.seed is None else options.seed
    began = time.monotonic()

    def say(text: str) -> None:
        print(f"{time.monotonic() - began:7.1f} s  {text}", flush=True)

    say(f"seed {seed}, {options.minutes:g} minutes")
    check_machine()
    kube = programs(say) if options.api == "kube" else None
    problems = 0
    with run_directory.create() as run:
        cluster = Cluster(run, ClusterSettings(options.nodes, services(), kube=kube))
        try:
            trio.run(Soak(cluster, seed, say).run, options.minutes * 60)
        except* LabError as group:
            say(f"the cluster does not work: {group.exceptions}")
            problems += 1
        problems += report(cluster, say)
        if options.logs is not None:
            shutil.copytree(cluster.processes.logs, options.logs, dirs_exist_ok=True)
    say(f"{problems} problems, seed {seed}")
    return int(problems > 0)


if __name__ == "__main__":
    sys.exit(main())
