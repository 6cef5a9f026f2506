"""Tests three machines that share a VIP without Kubernetes: faults, mistakes, and what a client sees.

`lab.speakers.start` runs a standalone speaker with `VIP4` and the other machines as its peers.  A candidate
is a machine that may take the VIP; `CHECK` makes that depend on its web server.  A `silent` cut drops all
frames but keeps the carrier.  A machine that has once reached a majority takes no VIP without one, even after
a restart.  The owner puts the VIP on `lo`, where it expires within 3 s if the speaker dies or is stopped.
"""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Any

import pytest
import trio

from lab.host import netns, run_directory
from lab.host.process import Processes
from lab.lan import Lan
from lab.standalone import VIP4, VIP6, StandaloneSpeakers, accepts
from tests.tools.waiting import PATIENCE, eventually

pytestmark = pytest.mark.system

CHECK = "--check=http://127.0.0.1:8080/"
NODES = ("node-1", "node-2", "node-3")
MAX_MEMORY = 46 * 1024
"""Largest resident memory of a speaker in KiB."""


class Machines:
    """Three machines with a web server each.  The test starts the speakers, whose HTTP port is 17473."""

    def __init__(self, run: run_directory.Run) -> None:
        self.lan = Lan(run, len(NODES))
        self.lan.up()
        self.processes = Processes(run)
        self.speakers = StandaloneSpeakers(run, self.lan, self.processes)
        self._anchors = {}
        for node in NODES:
            # `holders` finds the network namespace of a machine through this process.
            anchor = self.processes.start(f"anchor-{node}", ["sleep", "600"], namespace=self.host(node).netns)
            self._anchors[node] = anchor.pid
            self.start_web(node)

    def host(self, node: str) -> Any:
        return self.lan.host(node)

    def start_web(self, node: str) -> None:
        if (last := self.processes.all.get(f"web-{node}")) is not None:
            last.popen.wait(PATIENCE)
        command = [sys.executable, "-m", "http.server", "--bind", "::", "8080"]
        self.processes.start(f"web-{node}", command, namespace=self.host(node).netns)

    def end(self, name: str, number: signal.Signals = signal.SIGKILL) -> None:
        self.processes.all[name].expected = True  # its end is no error
        self.processes.all[name].send(number)

    def holders(self, vip: IPv4Address | IPv6Address = VIP4) -> list[str]:
        """Return the machines whose kernel accepts packets for the VIP."""
        return [node for node, pid in self._anchors.items() if accepts(pid, vip)]

    async def until(self, condition: Callable[[], bool], why: str) -> None:
        async for attempt in eventually():
            with attempt:
                assert condition(), f"never happened: {why}; the VIP is at {self.holders()}\n{self.logs()}"

    def logs(self) -> str:
        speakers = (process for name, process in self.processes.all.items() if name.startswith("speaker"))
        return "\n".join(speaker.tail(30) for speaker in speakers)

    async def until_held(self, *nodes: str) -> str:
        """Wait until exactly one machine has the VIP, and it is one of `nodes`.  Return its name."""
        await self.until(
            lambda: len(self.holders()) == 1 and self.holders()[0] in nodes, f"the VIP at one of {nodes}"
        )
        return self.holders()[0]

    async def until_candidates(self, count: int, vip: int = 0) -> None:
        """Wait until each running speaker knows `count` candidates for the VIP with this index."""

        def agree() -> bool:
            statuses = [self.status(node) for node in NODES if self.is_running(node)]
            return all(status and len(status["vips"][vip]["candidates"]) == count for status in statuses)

        await self.until(agree, f"{count} candidates")

    def is_running(self, node: str) -> bool:
        speaker = self.processes.all.get(f"speaker-{node}")
        return speaker is not None and speaker.running

    def curl(self, node: str, url: str) -> str:
        command = ["nsenter", f"--net={netns.path(self.host(node).netns)}", "curl", "-sSgm5", url]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def status(self, node: str) -> dict[str, Any]:
        text = self.curl(node, "http://127.0.0.1:17473/status")
        return json.loads(text) if text else {}

    def log(self, node: str) -> str:
        return self.processes.all[f"speaker-{node}"].log.read_text(encoding="utf-8")


@asynccontextmanager
async def machines() -> AsyncIterator[Machines]:
    run = run_directory.create()
    lab: Machines | None = None
    try:
        lab = Machines(run)
        yield lab
    finally:
        run.remove()
        for process in lab.processes.all.values() if lab is not None else ():
            process.popen.wait(PATIENCE)


async def test_the_vip_moves_to_a_machine_that_works() -> None:
    async with machines() as lab:
        lab.speakers.start("node-1", CHECK)
        await lab.until_held("node-1")
        assert "Directory listing" in lab.curl("client", f"http://{VIP4}:8080/"), (
            "the first machine starts alone"
        )
        for node in ("node-2", "node-3"):
            lab.speakers.start(node, CHECK)
        await lab.until_candidates(3)
        assert lab.holders() == ["node-1"]

        lab.end("web-node-1")
        owner = await lab.until_held("node-2", "node-3")
        lab.start_web("node-1")
        await lab.until_candidates(3)
        assert lab.holders() == [owner], "a machine that works again does not take the VIP back"

        lab.lan.cut(owner, silent=True)
        second = await lab.until_held(*{*NODES} - {owner})
        lab.speakers.signal(owner, signal.SIGKILL)
        lab.speakers.start(owner, CHECK)
        await lab.until(lambda: "1 of 3 peers reachable" in lab.log(owner), "it remembers the majority")
        assert lab.holders() == [second]
        lab.lan.heal(owner)
        await lab.until_candidates(3)
        assert lab.holders() == [second]

        for number in (signal.SIGKILL, signal.SIGTERM):
            before = lab.holders()[0]
            lab.speakers.signal(before, number)
            after = await lab.until_held(*{*NODES} - {before})
            # After SIGTERM, the old machine accepts the VIP for 2 s more, and the new owner forwards the open
            # connections to it.
            forwards = "old_connections_forwarded" in lab.log(after)
            assert forwards is (number == signal.SIGTERM), "only if the old machine can finish its requests"
            lab.speakers.start(before, CHECK)
            await lab.until_candidates(3)

        before = lab.holders()[0]
        lab.speakers.signal(before, signal.SIGSTOP)
        after = await lab.until_held(*{*NODES} - {before})
        lab.speakers.signal(before, signal.SIGCONT)
        await lab.until(lambda: "paused" in lab.log(before), "the stopped speaker notices the pause")
        await lab.until_candidates(3)
        assert await lab.until_held(after) == after


@pytest.mark.alone
async def test_a_flapping_machine_loses_the_vip_and_does_not_take_it_back_in_between() -> None:
    async with machines() as lab:
        for node in NODES:
            lab.speakers.start(node, CHECK)
            await lab.until_held("node-1")
        await lab.until_candidates(3)
        for _ in range(5):
            lab.lan.cut("node-1", silent=True)
            await trio.sleep(1.6)
            lab.lan.heal("node-1")
            await trio.sleep(0.4)
        takeovers = [lab.log(node).count('"took_over"') for node in NODES]
        assert (takeovers[0], sum(takeovers)) == (1, 2), lab.logs()


async def test_ipv6_and_a_lost_carrier() -> None:
    async with machines() as lab:
        for node in NODES:
            lab.speakers.start(node, CHECK, f"--vip={VIP6}", ipv6=True)
        await lab.until(lambda: len(lab.holders(VIP6)) == 1, "one machine has the IPv6 VIP")
        await lab.until_candidates(3)
        (owner,) = lab.holders(VIP6)
        assert "Directory listing" in lab.curl("client", f"http://[{VIP6}]:8080/")
        lab.lan.cut(owner)
        await lab.until(lambda: "eth0 has no carrier" in lab.log(owner), "it reports the carrier")
        await lab.until(lambda: lab.holders(VIP6) not in ([], [owner]), "another machine has it")
        assert "Directory listing" in lab.curl("client", f"http://[{VIP6}]:8080/")


async def test_the_address_moves_to_a_bridge_as_with_some_cni_plugins() -> None:
    async with machines() as lab:
        lab.speakers.start("node-1", CHECK)
        await lab.until_held("node-1")
        host = lab.host("node-1")
        netns.ip(
            host.netns,
            *("link add br0 type bridge", "link set eth0 master br0", "link set br0 up"),
            *(f"addr del {host.ipv4}/24 dev eth0", f"addr add {host.ipv4}/24 dev br0"),
        )
        await lab.until(lambda: "starting_again" in lab.log("node-1"), "it notices the new interface")
        await lab.until_held("node-1")
        assert "Directory listing" in lab.curl("client", f"http://{VIP4}:8080/")


async def test_an_address_of_another_host_and_a_wrong_key() -> None:
    """A speaker takes no VIP for which an unknown host replies to ARP, such as a peer with another key."""
    async with machines() as lab:
        client = lab.host("client").netns
        netns.ip(client, f"addr add {VIP4}/24 dev eth0")
        lab.speakers.start("node-1", CHECK)
        await lab.until(lambda: "has it already" in lab.log("node-1"), "it finds the address in use")
        assert lab.holders() == []
        netns.ip(client, f"addr del {VIP4}/24 dev eth0")
        await lab.until_held("node-1")
        lab.speakers.start("node-2", CHECK, secret="another one")  # the gossip key
        await lab.until(lambda: "has it already" in lab.log("node-2"), "node-1 is another host for it")
        assert "no installed keys could decrypt the message" in lab.log("node-2")
        assert lab.holders() == ["node-1"]


async def test_the_process_is_small_and_has_no_kubernetes_client() -> None:
    async with machines() as lab:
        speaker = lab.speakers.start("node-1", CHECK)
        await lab.until_held("node-1")
        status = (Path("/proc") / str(speaker.pid) / "status").read_text(encoding="ascii")
        assert int(status.split("VmRSS:")[1].split()[0]) < MAX_MEMORY
        assert "crier_speaker_members" in lab.curl("node-1", "http://127.0.0.1:17473/metrics")
    code = "import sys, speaker.standalone.main; print([name for name in sys.modules if 'kube' in name])"
    done = await trio.run_process([sys.executable, "-c", code], capture_stdout=True)
    assert done.stdout == b"[]\n"
