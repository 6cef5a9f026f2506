"""Measures the outage for a client behind a router when a node that announces VIPs by BGP fails.

    python bench/routed_failover.py [--runs 5] [--scenarios power-off stop kill controlplane]

Three nodes with the real speaker announce four addresses to a router with FRR.  The router distributes flows
over the nodes (ECMP), and monitors them with BFD (50 ms x 3).  On the other side of the router, a client
sends a UDP probe to each address every 5 ms, and requests a page on a new connection 20 times a second.  The
Services have externalTrafficPolicy Local, so the node that receives a packet also answers it.

- *outage*: the longest time without an answered probe, in flows that went to the failed node.
- *probes*: number of probes that these flows lost.
- *elsewhere*: number of probes that flows to the other nodes lost.
- *pages*: number of pages that did not arrive within 1 s.

In the rows `return` and `start`, the node or its speaker comes back, and flows move to it.
"""

from __future__ import annotations

import argparse
import os
import signal
import statistics
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import trio

from tests.tools.waiting import wait_until

sys.path.insert(0, str(Path(__file__).parents[1]))

from lab.client.prober import ProbedVip, Prober
from lab.host import run_directory
from lab.services import LabService, ServicePort
from tests.e2e.routed.stage import BACKEND, PORT, UDP_BACKEND, UDP_PORT, AllProcesses, Stage

ADDRESSES: Final = tuple(f"198.51.100.{number}" for number in range(1, 5))
SERVICE: Final = LabService(
    "web",
    ("IPv4",),
    (ServicePort("http", "TCP", PORT, BACKEND), ServicePort("probe", "UDP", UDP_PORT, UDP_BACKEND)),
    "Local",
    "",
)
CALM: Final = 1.5
"""Seconds without a lost probe that must pass before and after each failure."""
SCENARIOS: Final = ("power-off", "stop", "kill", "controlplane")


@dataclass
class Row:
    outages: list[float] = field(default_factory=list)
    lost: list[int] = field(default_factory=list)
    elsewhere: list[int] = field(default_factory=list)
    pages: list[int] = field(default_factory=list)
    late: float = 0.0

    def __str__(self) -> str:
        outage = f"{1000 * statistics.median(self.outages):.0f} / {1000 * max(self.outages):.0f}"
        figures = (self.lost, self.elsewhere, self.pages)
        counts = "".join(f"{statistics.median(each):g} / {max(each)}".ljust(16) for each in figures)
        return f"{outage:16}{counts}{1000 * self.late:.0f}"


class Bench:
    def __init__(self, stage: Stage) -> None:
        self.stage = stage
        self.victim = ""
        self.rows: dict[str, Row] = {}
        self._furnish()
        vips = tuple(ProbedVip(SERVICE, address) for address in ADDRESSES)
        self._prober = Prober(stage.processes, stage.lan, vips)
        self._calm()

    def _furnish(self) -> None:
        stage = self.stage
        stage.make("BFDProfile", "fast", receiveInterval=50, transmitInterval=50, detectMultiplier=3)
        stage.make("BGPPeer", "frr", **stage.towards(stage.frr, bfdProfile="fast"))
        stage.make("BGPAdvertisement", "ad")
        for number, address in enumerate(ADDRESSES):
            stage.service(f"web{number}", address, local=True)
        self.all_there()

    def all_there(self) -> None:
        wait_until(self._fib, lambda found: found == {self.stage.addresses})
        wait_until(self._watched)

    def _watched(self) -> bool:
        return all(self.stage.session(node, "frr").get("bfd") == "Up" for node in self.stage.lan.nodes)

    def _fib(self) -> set[frozenset[str]]:
        known = self.stage.frr.fib()
        return {known.get(address, frozenset()) for address in ADDRESSES}

    def _calm(self) -> None:
        """Wait until the client has lost nothing for `CALM` seconds."""

        def good() -> bool:
            now = time.monotonic()
            seen = trio.run(self._prober.state).values()
            return all(vip.good_since is not None and now - vip.good_since > CALM for vip in seen)

        wait_until(good)

    def _serving(self) -> dict[str, str]:
        """Return the node that answers each address."""
        return {vip.address: vip.served_by or "" for vip in trio.run(self._prober.state).values()}

    def measure(self, name: str, act: Callable[[], None], settled: Callable[[], None]) -> None:
        self._calm()
        there = {address for address, node in self._serving().items() if node == self.victim}
        time.sleep(os.urandom(1)[0] / 1000)
        began = time.monotonic()
        act()
        settled()
        self._calm()
        records, late = trio.run(self._prober.result, began, time.monotonic())
        row = self.rows.setdefault(name, Row())
        probes = {address: record.probes for address, record in records.items()}
        row.outages.append(max((probes[address].outage for address in there), default=0.0))
        row.lost.append(sum(probes[address].lost for address in there))
        row.elsewhere.append(sum(each.lost for address, each in probes.items() if address not in there))
        row.pages.append(sum(record.requests.lost for record in records.values()))
        row.late = max(row.late, late.client, late.backend)

    def without(self) -> None:
        others = self.stage.addresses - self.stage.at(self.victim)
        wait_until(self._fib, lambda found: found == {others}, patience=120)

    def end_speaker(self, number: signal.Signals) -> None:
        speaker = self.stage.processes.all[f"speaker-{self.victim}"]
        speaker.expected = True
        pids = [self.stage.controlplane(self.victim)] if number is signal.SIGKILL else []
        speaker.send(number)
        for pid in pids:
            os.kill(pid, number)

    def start_speaker(self) -> None:
        self.stage.processes.all[f"speaker-{self.victim}"].popen.wait(15)
        self.stage.start_speaker(self.victim)

    def play(self, scenario: str) -> None:
        """Let the node with the most flows fail and come back, and measure both."""
        self._calm()
        ((self.victim, _),) = Counter(self._serving().values()).most_common(1)
        match scenario:
            case "power-off":
                self.measure("power-off", lambda: self.stage.power_off(self.victim), self.without)
                self.measure("power-off: return", lambda: self.stage.power_on(self.victim), self.all_there)
            case "stop":
                self.measure("SIGTERM of the speaker", lambda: self.end_speaker(signal.SIGTERM), self.without)
                self.measure("SIGTERM: start", self.start_speaker, self.all_there)
            case "kill":
                self.measure("SIGKILL of the speaker", lambda: self.end_speaker(signal.SIGKILL), self.without)
                self.measure("SIGKILL: start", self.start_speaker, self.all_there)
            case _:
                self.measure(
                    "SIGKILL of the control plane",
                    lambda: self.stage.kill_controlplane(self.victim),
                    self.all_there,
                )


@contextmanager
def bench() -> Iterator[Bench]:
    with run_directory.create() as run:
        yield Bench(Stage(run, AllProcesses(run)))


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--scenarios", nargs="+", choices=SCENARIOS, default=SCENARIOS)
    options = parser.parse_args()
    began = os.getloadavg()[0]
    with bench() as played:
        for _ in range(options.runs):
            for scenario in options.scenarios:
                played.play(scenario)
    print(f"FRR as the router, BFD 50 ms x 3, {options.runs} runs; median / worst")
    titles = (("", 26), ("outage, ms", 16), ("probes", 16), ("elsewhere", 16), ("pages", 16), ("late, ms", 0))
    print("".join(f"{title:{width}}" for title, width in titles))
    for name, row in played.rows.items():
        print(f"{name:26}{row}")
    print(f"load {began:.1f} to {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
