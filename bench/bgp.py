"""Compares `bgp_lite` with ExaBGP, GoBGP and MetalLB's native mode, with BIRD and FRR as routers.

    python bench/bgp.py [--runs 5] [--crashes 20] [--zebra-hold 0] [--parts tables memory crashes]
                           [--only NAME]

Each speaker has a network namespace and one eBGP session to BIRD.  Both share the processors of this machine.
The time in a row begins when the speaker gets the routes, and ends when BIRD has imported all of them.  The
column "kB sent" counts everything that the speaker's interface sent, with headers.  Times are medians, with
the range.

`crashes` stops the processes of a node with SIGSTOP, and measures when the route leaves FRR's kernel
(BFD 50 ms x 3, hold time 90 s).
"""

from __future__ import annotations

import argparse
import json
import math
import os
import re
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from tests.tools.waiting import wait_until

sys.path.insert(0, str(Path(__file__).parents[1]))

from bench.bgp_peers.contenders import CONTENDERS, SOURCE, Contender
from lab.errors import LabError
from lab.host import run_directory
from lab.router import Bird as LabBird
from tests.bgp_lite.rig import Announcer, Bird, Frr, Rig, rig
from tests.e2e.routed.stage import AllProcesses, Stage

BIRD: Final = "10.9.0.4"
MANY, MOST = 10_000, 100_000
LONGEST: Final = 60.0
"""Seconds after which the benchmark stops waiting for BIRD."""
SAME: Final = 0.5
"""Largest difference in seconds between two start times that BIRD reports for the same session."""
POLL: Final = 0.001
PARTS: Final = ("tables", "memory", "crashes")
SETTLE: Final = 8.0
"""Seconds between the last change of a speaker and the measurement of its memory."""
SERVED: Final = "203.0.113.9"


def frr_peer(address: str, asn: int) -> str:
    return f""" neighbor {address} remote-as {asn}
 neighbor {address} timers 30 90
 neighbor {address} timers connect 1
 neighbor {address} bfd
 neighbor {address} bfd profile fast
 address-family ipv4 unicast
  neighbor {address} activate
 exit-address-family
"""


class Control:
    """A connection to BIRD's control socket.  It stays open, because a new one for each query costs more."""

    def __init__(self, path: Path) -> None:
        self._sock = socket.socket(socket.AF_UNIX)
        self._sock.settimeout(10)
        self._sock.connect(str(path))
        self._stream = self._sock.makefile("rb")
        self._stream.readline()

    def ask(self, command: str) -> str:
        self._sock.sendall(f"{command}\n".encode())
        text = b""
        for line in self._stream:
            text += line
            if re.match(rb"(0\d|8\d|9\d)\d\d ", line):
                break
        return text.decode()

    def imported(self) -> int:
        found = re.search(r"Routes: +(\d+) imported", self.ask("show protocols all peer"))
        return int(found[1]) if found else 0

    def established(self) -> bool:
        return "Established" in self.ask("show protocols peer")

    def since(self) -> float:
        """Return the time of day, in seconds, at which the BGP session began; infinity if there is none."""
        found = re.search(r"(\d+):(\d+):(\d+\.\d+)  Established", self.ask("show protocols peer"))
        return float(found[1]) * 3600 + float(found[2]) * 60 + float(found[3]) if found else float("inf")

    def close(self) -> None:
        self._stream.close()
        self._sock.close()


@dataclass
class Row:
    announce: list[float] = field(default_factory=list)
    withdraw: list[float] = field(default_factory=list)
    octets: list[int] = field(default_factory=list)
    updates: list[int] = field(default_factory=list)
    memory: list[int] = field(default_factory=list)
    resets: int = 0

    def __str__(self) -> str:
        times = f"{spread(self.announce):24}{spread(self.withdraw):24}"
        if not self.withdraw:
            return f"{times}(too slow, not measured further)"
        sizes = f"{max(self.octets) / 1000:<9.1f}{max(self.memory) / 1024:<9.1f}"
        session = f"{self.resets} resets" if self.resets else "stays"
        return f"{times}{max(self.updates, default='-'):<10}{sizes}{session}"


def until(control: Control, count: int, began: float) -> float:
    while control.imported() != count:
        if time.monotonic() - began > LONGEST:
            return float("inf")
        time.sleep(POLL)
    return time.monotonic() - began


def sent(host: str) -> int:
    shown = subprocess.run(
        ["ip", "-j", "-s", "-n", host, "link", "show", "eth0"], check=True, capture_output=True, text=True
    )
    return int(json.loads(shown.stdout)[0]["stats64"]["tx"]["bytes"])


def status(pid: int, name: str) -> int:
    text = Path(f"/proc/{pid}/status").read_text()
    return int(next(line for line in text.splitlines() if line.startswith(name)).split()[1])


@contextmanager
def speaking(kind: type[Contender], lan: Rig, host: str, control: Control) -> Iterator[Contender]:
    speaker = kind(lan, host, BIRD)
    try:
        wait_until(control.established, patience=180)  # some speakers start slowly
        time.sleep(0.3)  # until the speaker has sent its End-of-RIB
        yield speaker
    finally:
        speaker.stop()
        wait_until(lambda: not control.established() and control.imported() == 0)


def one_run(lan: Rig, host: str, control: Control, kind: type[Contender], count: int, row: Row) -> None:
    with speaking(kind, lan, host, control) as speaker:
        updates_before = speaker.updates()
        speaker.prepare(count)
        before, session = sent(host), control.since()
        began = time.monotonic()
        speaker.go()
        row.announce.append(until(control, count, began))
        if row.announce[-1] > LONGEST:
            return  # the speaker still sends, which would change the other figures
        time.sleep(0.2)
        row.octets.append(sent(host) - before)
        if updates_before is not None:
            row.updates.append((speaker.updates() or 0) - updates_before)
        row.memory.append(status(speaker.speaker, "VmHWM"))
        began = time.monotonic()
        speaker.withdraw()
        row.withdraw.append(until(control, 0, began))
        time.sleep(0.2)
        row.resets += abs(control.since() - session) > SAME


def spread(values: list[float], unit: float = 1.0, digits: int = 3) -> str:
    if not values:
        return "-"
    if max(values) == float("inf"):
        return f"more than {LONGEST:g}"
    low, middle, high = min(values), statistics.median(values), max(values)
    return f"{middle / unit:.{digits}f} [{low / unit:.{digits}f}-{high / unit:.{digits}f}]"


def tables(lan: Rig, options: argparse.Namespace) -> None:
    host = lan.host(2)
    bird = Bird(lan, 4, fib=False)
    control = Control(bird.control)
    titles = (("speaker", 24), ("announced, s", 24), ("withdrawn, s", 24), ("messages", 10), ("kB sent", 9))
    head = "".join(f"{title:{width}}" for title, width in (*titles, ("RSS, MB", 9), ("session", 0)))
    for count in (MANY, MOST):
        print(f"\n{count:,} /32 to BIRD, session up\n{head}")
        for name, kind in CONTENDERS.items():
            if options.only and options.only not in name:
                continue
            row = Row()
            # One run is enough for speakers that need half a minute.
            runs = options.runs if count == MANY or name.startswith("bgp_lite") else 1
            try:
                for _ in range(runs):
                    one_run(lan, host, control, kind, count, row)
                    if row.announce[-1] > LONGEST:
                        break
            except LabError as problem:
                print(f"{name:24}not measured: {problem}")
                continue
            except AssertionError as problem:
                print(f"{name:24}stopped: {problem}")
            print(f"{name:24}{row}", flush=True)
    control.close()
    bird.process.terminate()
    bird.process.wait()


def speaker_memory() -> None:
    """Print the memory of Crier's speaker without peers, and with sessions and BFD to four routers."""
    with run_directory.create() as run:
        stage = Stage(run, AllProcesses(run), nodes=2)
        node = next(iter(stage.lan.nodes))
        homes, first = run.directory / "routers", 122
        more = [
            LabBird(stage.lan, stage.processes, homes, f"bird-{n}", n, 65000 + n) for n in (first, first + 1)
        ]
        for each in more:
            each.start(stage.neighbours())
        routers = {router.host.name: router for router in (*stage.routers, *more)}
        stage.service("web", "198.51.100.1")
        stage.make("BGPAdvertisement", "ad")
        stage.make("BFDProfile", "fast", receiveInterval=50, transmitInterval=50, detectMultiplier=3)
        time.sleep(SETTLE)
        bare = pss(stage, node)
        for name, router in routers.items():
            stage.make(
                "BGPPeer", name, **stage.towards(router, bfdProfile="fast", enableGracefulRestart=True)
            )
        wait_until(
            lambda: [stage.session(node, name).get("bfd") for name in routers] == ["Up"] * len(routers)
        )
        wait_until(lambda: all(stage.session(node, name)["state"] == "Established" for name in routers))
        time.sleep(SETTLE)
        now = pss(stage, node)
        print("\nmemory of a speaker, PSS in MB: without a peer, and with 4, BGP and BFD up")
        for part, before, after in zip(("dataplane", "controlplane"), bare, now, strict=True):
            print(f"  {part:10}{before:6.1f}{after:6.1f}")
        print(f"  {'both':10}{sum(bare):6.1f}{sum(now):6.1f}")


def pss(stage: Stage, node: str) -> list[float]:
    """Return the memory (PSS) of a speaker's two processes in MB."""
    says = stage.document(node)
    found = []
    for part in ("dataplane", "controlplane"):
        text = Path(f"/proc/{says[part]['pid']}/smaps_rollup").read_text()
        found.append(
            int(next(line for line in text.splitlines() if line.startswith("Pss:")).split()[1]) / 1024
        )
    return found


class FibMonitor:
    """Records when the kernel of a router removes a route."""

    def __init__(self, lan: Rig, host: str) -> None:
        self._output = lan.workdir / "fib.txt"
        with self._output.open("wb") as file:
            # `ip monitor` prints the time at which it reads a change, so it must not wait for a processor.
            command = ["chrt", "-f", "30", "ip", "-ts", "monitor", "route"]
            self.process = lan.spawn(host, command, stdout=file)

    def lost(self, net: str, after: float) -> float | None:
        """Return the seconds from the Unix time `after` until the kernel removed the route.

        Return None if it did not remove the route.
        """
        for line in self._output.read_text().splitlines():
            found = re.match(r"\[(\d+)-(\d+)-(\d+)T(\d+):(\d+):(\d+\.\d+)\] Deleted (\S+)", line)
            if found and found[7] == net:
                *date, seconds = found.groups()[:6]
                text = "-".join(date[:3]) + " " + ":".join(date[3:])
                at = time.mktime(time.strptime(text, "%Y-%m-%d %H:%M")) + float(seconds)
                if at >= after:
                    return at - after
        return None


class BfdReports:
    """Finds in a router's log the times at which its bfdd reported a failed node to bgpd."""

    def __init__(self, router: Frr) -> None:
        self._log = Path("/var/run/frr") / router.host / "bgpd.log"  # where FRR's user may write
        router.do("configure terminal", f"log file {self._log} informational", "log timestamp precision 6")

    def down(self, node: str, after: float) -> float:
        """Return the seconds from the Unix time `after` until bgpd learned that the node had failed."""
        said = rf"NOTIFICATION.*: sent to neighbor {re.escape(node)} .*BFD Down"
        pattern = rf"(\S+ \S+)\.(\d+) BGP: .*{said}"
        for found in re.finditer(pattern, self._log.read_text()):
            at = time.mktime(time.strptime(found[1], "%Y/%m/%d %H:%M:%S")) + float(f"0.{found[2]}")
            if at >= after:
                return at - after
        raise LookupError(f"bgpd received no report about {node}")


def crashes(lan: Rig, host: str, options: argparse.Namespace) -> None:
    """Measure how fast a router with FRR reacts to crashes of a node with `bgp_lite`, and of one with FRR."""
    peers = frr_peer(SOURCE, 65001) + frr_peer("10.9.0.5", 65005)
    router = Frr(lan, 3, peers=peers)
    count = options.crashes
    how = ""
    if options.zebra_hold is not None:
        router.do("configure terminal", f"zebra work-queue {options.zebra_hold}")
        how = f", its zebra collects changes for {options.zebra_hold} ms"
    print(f"\ncrash of the node -> out of FRR's FIB, BFD 50x3, {count} times{how}, ms")
    words = ["--peer", "10.9.0.3", "--source", SOURCE, "--hold", "90", "--bfd", "50x3", "--connect-time", "1"]
    announcer = Announcer(lan, host, *words)
    announcer.say(f"+ {SERVED}")
    one_crash_after_another("bgp_lite", lan, router, SOURCE, [announcer.process], count)
    network = (
        " no bgp network import-check\n address-family ipv4 unicast\n"
        f"  network {SERVED}/32\n exit-address-family\n"
    )
    node = Frr(lan, 5, peers=frr_peer("10.9.0.3", 65000) + network, asn=65005)
    one_crash_after_another("FRR's bgpd and bfdd", lan, router, "10.9.0.5", [*node.processes.values()], count)
    for process in (*router.processes.values(), *node.processes.values()):
        process.terminate()
        process.wait()


def one_crash_after_another(
    name: str, lan: Rig, router: Frr, node: str, processes: list[subprocess.Popen[bytes]], count: int
) -> None:
    """Repeat `count` times: stop a node's processes until the route is gone.  Print the delays."""
    took: list[float] = []
    missed: list[float] = []
    monitor, reports = FibMonitor(lan, router.host), BfdReports(router)

    def watched() -> bool:
        return (node, "up") in ((peer["peer"], peer["status"]) for peer in router.ask("show bfd peers"))

    for _ in range(count):
        wait_until(lambda: SERVED in lan.routes(router.host))
        wait_until(watched)
        time.sleep(0.6 + os.urandom(1)[0] / 2560)  # until both ends send at full speed, at a random phase
        began = time.time()
        for process in processes:
            process.send_signal(signal.SIGSTOP)
        lost = wait_until(partial(monitor.lost, SERVED, began))
        assert lost is not None
        took.append(lost)
        missed.append(reports.down(node, began))
        for process in processes:
            process.send_signal(signal.SIGCONT)
    for process in processes:
        process.kill()
        process.wait()
    wait_until(lambda: SERVED not in lan.routes(router.host), patience=120)
    print(f"  {name:24}{delays(took)}; load {os.getloadavg()[0]:.1f}", flush=True)
    print(f"  {'  until bgpd knows':24}{delays(missed)}")
    after = [whole - part for whole, part in zip(took, missed, strict=True)]
    print(f"  {'  after that':24}{delays(after)}")


def delays(seconds: list[float]) -> str:
    p99 = sorted(seconds)[math.ceil(0.99 * len(seconds)) - 1]
    shown = (("median", statistics.median(seconds)), ("p99", p99), ("most", max(seconds)))
    return ", ".join(f"{name} {1000 * value:.0f}" for name, value in shown)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--crashes", type=int, default=20)
    parser.add_argument(
        "--zebra-hold",
        type=int,
        metavar="MS",
        help="how long the router's zebra collects changes (default 10)",
    )
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--only", metavar="NAME", help="only speakers whose name contains this text")
    options = parser.parse_args()
    bird = subprocess.run(["bird", "--version"], capture_output=True, text=True, check=False)
    machine = f"{os.cpu_count()} processors, load {os.getloadavg()[0]:.1f}"
    print(f"{bird.stderr.strip() or bird.stdout.strip()}; {machine}")
    with tempfile.TemporaryDirectory() as scratch:
        work = Path(scratch)
        if "tables" in options.parts:
            with rig(work) as lan:
                tables(lan, options)
        if "memory" in options.parts:
            speaker_memory()
        if "crashes" in options.parts:
            with rig(work) as lan:
                crashes(lan, lan.host(2), options)


if __name__ == "__main__":
    main()
