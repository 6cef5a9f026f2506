"""Runs the events of one seed on its network, and returns the history."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import trio

from lab.cluster import STOP_PATIENCE
from lab.errors import LabError
from lab.host import run_directory
from lab.host.process import LabProcess
from lab.nemesis.actions import Actions
from lab.nemesis.checker import is_settled
from lab.nemesis.clients import UDP_PATIENCE
from lab.nemesis.events import Event
from lab.nemesis.history import Death, Ended, Heard, History, Load, Lost, Opened, Rest, Served, Stranger
from lab.nemesis.network import Network
from lab.nemesis.stage import PATIENCE, POLL, Speakers, Stage
from lab.nemesis.tap import Decoder, record_frames

REST_PATIENCE: Final = 60.0
"""Seconds after a round within which each VIP must have an owner that serves it."""
WARM_UP: Final = 3.0
"""Seconds in which the clients open their flows, before the first event."""


async def hunt(
    seed: int,
    network: Network,
    rounds: Sequence[Sequence[Event]],
    speakers: Speakers,
    logs: Path | None = None,
) -> History:
    """Raises LabError if the lab fails.  `logs`: a directory that gets the programs' logs."""
    history = History(seed, network)
    with run_directory.create() as run:
        stage = Stage(run, history, speakers)
        try:
            await stage.set_up()
            await _rest(stage, PATIENCE)
            await _play(stage, rounds)
        finally:
            if logs is not None:
                shutil.copytree(stage.processes.logs, logs, dirs_exist_ok=True)
            run.remove()
            for process in stage.processes.all.values():
                process.popen.wait(STOP_PATIENCE)
    return history


async def _play(stage: Stage, rounds: Sequence[Sequence[Event]]) -> None:
    history, lan, actions = stage.history, stage.lan, Actions(stage)
    hosts = [lan.client, *lan.nodes.values(), *([stage.router.host] if stage.router else [])]
    with record_frames(
        lan.switch, Decoder(stage.vips, {host.name: host.mac for host in hosts}), history.frames
    ):
        history.begin = time.monotonic()
        programs = [_start_clients(stage), *([_start_senders(stage)] if stage.senders else [])]
        with ExitStack() as inputs:
            for program in programs:
                assert program.popen.stdin is not None
                inputs.enter_context(program.popen.stdin)
            await trio.sleep(WARM_UP)
            for events in rounds:
                before = _read_processor_times()
                await actions.play(events)
                idle, total = (now - then for now, then in zip(_read_processor_times(), before, strict=True))
                history.loads.append(Load(len(events), 1 - idle / max(total, 1)))
                await _rest(stage, REST_PATIENCE)
            await trio.sleep(UDP_PATIENCE)
            history.end = time.monotonic()
        for program in programs:
            if await program.wait(STOP_PATIENCE) != 0:
                raise LabError(f"the {program.name} have failed:\n{program.tail()}")
    for program in programs:
        _read_records(program.log, history)


def _start_clients(stage: Stage) -> LabProcess:
    nodes = (
        f"--node={name}={each}" for name, host in stage.lan.nodes.items() for each in (host.ipv4, host.ipv6)
    )
    return _start_on_client(stage, "clients", *(f"--vip={vip}" for vip in stage.vips), *nodes)


def _start_senders(stage: Stage) -> LabProcess:
    client = stage.lan.client
    pods = (
        f"--pod={pod.netns}={pod.node}={vip}={client.ipv6 if ':' in vip else client.ipv4}"
        for vip, pods in stage.senders.items()
        for pod in pods
    )
    return _start_on_client(stage, "senders", *pods)


def _start_on_client(stage: Stage, program: str, *flags: str) -> LabProcess:
    namespace = stage.lan.client.netns
    command = [
        *(sys.executable, "-m", f"lab.nemesis.{program}", f"--namespace={namespace}"),
        *(f"--seed={stage.history.seed}", f"--mtu={stage.network.mtu}", *flags),
    ]
    return stage.processes.start(program, command, namespace=namespace, stdin=subprocess.PIPE)


async def _rest(stage: Stage, patience: float) -> None:
    """Wait until each VIP has an owner that serves it.  Record the last state, and ended programs."""
    rests: list[Rest] = []
    with trio.move_on_after(patience):
        while not rests or not all(is_settled(rest, stage.network) for rest in rests):
            await trio.sleep(POLL)
            rests = await stage.look_at_vips()
    if not rests:
        raise LabError(f"a speaker has not sent its status for {patience:g} s")
    stage.history.rests += rests
    for process in stage.processes.unexpected_deaths():
        last_words = f"{process.tail()}\nexit status {process.popen.returncode}"
        stage.history.deaths.append(Death(time.monotonic(), process.name, last_words))


def _read_processor_times() -> tuple[int, int]:
    """Return the idle time and the whole time of all processors, in ticks (proc_stat(5))."""
    ticks = [int(word) for word in Path("/proc/stat").read_text(encoding="ascii").split()[1:9]]
    return ticks[3] + ticks[4], sum(ticks)


def _read_records(log: Path, history: History) -> None:
    places: dict[str, tuple[type, list[Any]]] = {
        "Opened": (Opened, history.opened),
        "Stranger": (Stranger, history.strangers),
        "Served": (Served, history.served),
        "Lost": (Lost, history.lost),
        "Ended": (Ended, history.ended),
        "Heard": (Heard, history.heard),
    }
    for line in log.read_text(encoding="utf-8").splitlines():
        name, *fields = json.loads(line)
        make, records = places[name]
        records.append(make(*fields))
