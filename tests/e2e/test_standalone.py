"""Tests three machines that share a VIP without Kubernetes: faults, mistakes, and what a client sees.

`lab.speakers.start` runs a standalone speaker with `VIP4` and the other machines as its peers.  A candidate
is a machine that may take the VIP; `CHECK` makes that depend on its web server.  A `silent` cut drops all
frames but keeps the carrier.  A machine that has once reached a majority takes no VIP without one, even after
a restart.  The owner puts the VIP on `lo`, where it expires within 3 s if the speaker dies or is stopped.
"""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from ipaddress import IPv4Address, IPv6Address
from itertools import product
from pathlib import Path
from typing import Any

import pytest
import trio

from crier.net import arp
from crier.net.ethernet import ETH_P_ARP
from lab.host import netns, run_directory
from lab.host.process import Processes
from lab.lan import Lan
from lab.standalone import VIP4, VIP6, StandaloneSpeakers, accepts
from tests.e2e.migration import releases
from tests.tools.waiting import PATIENCE, eventually

pytestmark = pytest.mark.system

CHECK = "--check=http://127.0.0.1:8080/"
NODES = ("node-1", "node-2", "node-3")
SECOND_VIP = IPv4Address("172.31.0.200")
MAX_MEMORY = 56 * 1024
"""Largest resident memory of a speaker in KiB."""


class Machines:
    """Three machines with a web server each.  The test starts the speakers, whose HTTP port is 17473."""

    def __init__(self, run: run_directory.Run) -> None:
        self.lan = Lan(run, len(NODES))
        self.lan.up()
        self.processes = Processes(run)
        self.speakers = StandaloneSpeakers(run, self.lan, self.processes)
        self._switch, self._anchors = run.netns("switch"), {}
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

    def plug_in(self, name: str, interface: str, address: str, bridge: str) -> None:
        """Give a host a further interface.  The bridge `lan` is the first LAN, and `fabric` another one."""
        host, port = self.host(name).netns, f"{interface}-{name}"
        netns.ip(
            self._switch,
            f"link add {port} type veth peer name {interface} netns {host}",
            f"link set {port} master {bridge} up",
        )
        netns.ip(host, f"address add {address} dev {interface} metric 9", f"link set {interface} up")

    def set_carrier(self, name: str, interface: str, state: str) -> None:
        netns.ip(self._switch, f"link set {interface}-{name} {state}")

    def list_replying_macs(self, interface: str, vip: IPv4Address) -> set[str]:
        """Return the MAC addresses that reply within a second when the client sends an ARP request."""

        def ask() -> set[str]:
            macs = set()
            with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as sock, suppress(TimeoutError):
                sock.bind((interface, ETH_P_ARP))
                sock.settimeout(1)
                sock.send(arp.probe(sock.getsockname()[4], vip.packed))
                for _ in range(100):
                    if (frame := sock.recv(128))[28:32] == vip.packed:
                        macs.add(frame[22:28].hex(":"))
            return macs

        return netns.inside(self.host("client").netns, ask)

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
@pytest.mark.long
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


@pytest.mark.long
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


@pytest.mark.long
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


async def test_another_program_on_the_machine_of_a_speaker_keeps_its_address() -> None:
    """keepalived has the VIP on node-1, so its replies have the MAC address of a speaker."""
    async with machines() as lab:
        netns.ip(lab.host("node-1").netns, f"addr add {VIP4}/32 dev eth0")
        lab.speakers.start("node-1")
        await lab.until_candidates(1)
        lab.speakers.start("node-2")
        await lab.until(lambda: "another program on" in lab.log("node-2"), "it finds the address in use")
        assert "took_over" not in lab.log("node-2")
        netns.ip(lab.host("node-1").netns, f"addr del {VIP4}/32 dev eth0")
        await lab.until_held("node-1", "node-2")


@pytest.mark.long
async def test_each_vip_is_announced_on_the_interface_of_its_subnet() -> None:
    """eth1 is a second interface in the first LAN, and eth2 is in another LAN."""
    async with machines() as lab:
        lab.plug_in("client", "eth2", "172.31.0.100/24", "fabric")
        for number, node in enumerate(NODES[:2], 21):
            lab.speakers.start(node, f"--vip={SECOND_VIP}")
            await lab.until_held("node-1")
            await lab.until(partial(lambda node: "vip_outside_the_lan" in lab.log(node), node), "it warns")
            lab.plug_in(node, "eth1", f"172.30.0.{number}/24", "lan")
            lab.plug_in(node, "eth2", f"172.31.0.{number}/24", "fabric")
        await lab.until_candidates(2, vip=1)

        async def until_served_by(node: str) -> None:
            link = netns.run("ip", "-n", lab.host(node).netns, "-json", "link", "show", "eth2")
            async for attempt in eventually():
                with attempt:
                    assert lab.holders(SECOND_VIP) == [node], lab.logs()
                    assert lab.list_replying_macs("eth2", SECOND_VIP) == {json.loads(link)[0]["address"]}
                    assert "Directory listing" in lab.curl("client", f"http://{SECOND_VIP}:8080/")
                    assert lab.list_replying_macs("eth0", VIP4) == {lab.host("node-1").mac}

        await until_served_by("node-1")
        assert not lab.list_replying_macs("eth0", SECOND_VIP)
        assert not lab.list_replying_macs("eth2", VIP4)
        lab.set_carrier("node-1", "eth2", "down")
        await until_served_by("node-2")
        lab.set_carrier("node-1", "eth2", "up")
        await lab.until(lambda: "candidate_again" in lab.log("node-1"), "the interface works again")
        await until_served_by("node-2")
        netns.ip(lab.host("node-2").netns, "link del eth2")
        await until_served_by("node-1")


async def test_a_standby_that_starts_touches_nothing_and_says_why_its_check_fails() -> None:
    async with machines() as lab:
        lab.speakers.start("node-1", CHECK)
        await lab.until_held("node-1")
        standby = lab.host("node-2").netns
        netns.ip(standby, f"address add {SECOND_VIP} dev lo")
        with netns.inside(standby, lambda: socket.create_connection((str(VIP4), 8080), PATIENCE)) as client:
            lab.speakers.start("node-2", f"--vip={SECOND_VIP}", "--check=/bin/sh -c 'echo ill >&2; exit 1'")
            await lab.until(lambda: "check_failed" in lab.log("node-2"), "the check fails")
            client.sendall(b"GET / HTTP/1.0\r\n\r\n")
            assert client.recv(12) == b"HTTP/1.0 200"
        assert lab.holders(SECOND_VIP) == ["node-2"]
        failed = next(json.loads(line) for line in lab.log("node-2").splitlines() if "check_failed" in line)
        assert (failed["level"], failed["why"]) == ("warn", "exit status 1: ill")


@pytest.mark.long
async def test_a_rolling_update_and_the_way_back_keep_one_owner(tmp_path: Path) -> None:
    earlier = releases.programs(releases.RELEASES[-1], tmp_path).speaker
    async with machines() as lab:
        for node in NODES:
            lab.speakers.start(node, CHECK, program=earlier)
            await lab.until_held("node-1")
        await lab.until_candidates(3)
        for program, node in product(((), earlier), NODES):
            (owner,) = lab.holders()
            lab.speakers.signal(node, signal.SIGTERM)
            owner = await lab.until_held(*({owner} - {node} or {*NODES} - {node}))
            lab.speakers.start(node, CHECK, program=program)
            await lab.until_candidates(3)
            assert lab.holders() == [owner], lab.logs()
            assert lab.list_replying_macs("eth0", VIP4) == {lab.host(owner).mac}
        assert not any("conflict" in lab.log(node) for node in NODES)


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
