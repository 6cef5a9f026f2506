"""Measures failover as a client on the LAN sees it: Crier, MetalLB and keepalived, one after another.

    python bench/failover.py [--json FILE] [--runs 20] [--systems crier,metallb,keepalived,crier-20ms,...]
                             [--rows power-off,update,...] [--logs DIR] [--gateways]
                             [--plugin tcx|tc] [--plugin-starts before|after]

A time in a system's name is Crier's `--failover-time`, or keepalived's `advert_int`.

Needs root.  Each system gets a LAN of network namespaces with one VIP.  Each run waits until exactly one node
answers and the client has lost nothing for a while.  Then it causes a fault of that node, waits until another
node serves, and ends the fault.  All runs count.  `lab/client/queries.py` is the client.  Some rows are
special:

- power-off-flood: another host sends ARP queries for the VIP as fast as it can.
- kill-30s, kill-4min: the owner's speaker is killed and stays away for this time.
- update: the speakers of all nodes restart one after another, as in a rolling update of the DaemonSet.
- control, control-hangs: the control plane of the owner's speaker is killed, or hangs for 10 s.
- api-hangs: the Kubernetes API server hangs for 10 s.
- carrier: the nodes have a second interface for gossip, and the owner loses the link of the first.
- carrier-only: the nodes have only one interface, and the owner loses its link.
- hiccup-cut, hiccup-pause: the owner, and then another node, is cut off or stands still for 0.1 to 3 s.
- hiccup-switch: the switch forwards nothing for 0.1 to 3 s.  No hiccup should end a connection.
- stalls: the data plane of each speaker stops for 0.1 to 0.5 s, 20 times.
- pauses-50ms: each node pauses as a whole for 50 ms, 4 times.
- pauses-150ms: the owner pauses as a whole for 150 ms, 10 times.
- udp-blocked, udp-blocked-one: the firewalls of all nodes, or that of the owner, drop gossip's UDP packets.
- busy: for ten minutes, one program for each CPU computes without a pause.

The last six are no failures either: no VIP should move (see `bench/pauses.py`).

A row is a scenario with a number of nodes and a Service.  Rows that need the same lab are measured in turn.
With `--json` each sample is saved at once, and runs in the file are not repeated, so an interrupted benchmark
can continue.
"""

from __future__ import annotations

import argparse
import os
import random
import signal
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Final, Protocol

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from bench import pauses
from bench.symmetric import set_gateway
from bench.tables.failover import HICCUPS, NOT_MEASURED, SYSTEMS, Book, Sample, table
from crier.kube.model.annotations import NODE_ANNOTATION
from crier.net import arp
from crier.net.ethernet import BROADCAST, ETH_P_ARP
from crier.ops.settings.duration import parse_duration
from lab.client.attempts import count_moves
from lab.client.prober import ProbedVip, Prober
from lab.cluster import Cluster, ClusterSettings, Programs, check_machine, machine
from lab.comparison import keepalived, metallb
from lab.demo.observe import Snapshot, decode_status, find_client_problem, find_problem
from lab.errors import LabError
from lab.host import run_directory
from lab.host.process import LabProcess, Processes
from lab.host.run_directory import Run
from lab.kube import programs as kube_programs
from lab.lan import Host, Lan
from lab.node.plugin.settings import PluginSettings, add_plugin_flags, plugin_of
from lab.services import CATALOGUE, NAMESPACE

PROBE_INTERVAL: Final = 0.001
"""Seconds between two UDP probes of the client.  An outage is measured to this precision."""
LOOK_INTERVAL: Final = 0.1
HOLD: Final = 0.5
"""Seconds without a problem after which the lab counts as steady."""
PATIENCE: Final = 180.0
SETTLE: Final = 0.2
"""Seconds to wait before the results are read, so that the last answers arrive."""
SCENARIOS: Final = {
    "power-off": ("power-off", 3, "web"),
    "power-off-10": ("power-off", 10, "web"),
    "power-off-v6": ("power-off", 3, "web6"),
    "power-off-flood": ("power-off-flood", 3, "web"),
    "kill": ("kill", 3, "web"),
    "kill-10": ("kill", 10, "web"),
    "kill-v6": ("kill", 3, "web6"),
    "kill-30s": ("kill-30s", 3, "web"),
    "kill-30s-10": ("kill-30s", 10, "web"),
    "kill-30s-v6": ("kill-30s", 3, "web6"),
    "kill-4min": ("kill-4min", 3, "web"),
    "kill-4min-10": ("kill-4min", 10, "web"),
    "kill-4min-v6": ("kill-4min", 3, "web6"),
    "stop": ("stop", 3, "web"),
    "stop-10": ("stop", 10, "web"),
    "stop-v6": ("stop", 3, "web6"),
    "update": ("update", 3, "web"),
    "update-10": ("update", 10, "web"),
    "update-v6": ("update", 3, "web6"),
    "control": ("control", 3, "web"),
    "control-hangs": ("control-hangs", 3, "web"),
    "api-hangs": ("api-hangs", 3, "web"),
    "cordon": ("cordon", 3, "web"),
    "kill-power-off": ("kill-power-off", 3, "web"),
    "return": ("partition", 3, "web"),
    "return-10": ("partition", 10, "web"),
    "carrier": ("carrier", 3, "web"),
    "carrier-only": ("carrier-only", 3, "web"),
    **{name: (name, 3, "web") for name in HICCUPS},
    "stalls": ("stalls", 3, "web"),
    "pauses-50ms": ("pauses-50ms", 3, "web"),
    "pauses-150ms": ("pauses-150ms", 3, "web"),
    "udp-blocked": ("udp-blocked", 3, "web"),
    "udp-blocked-one": ("udp-blocked-one", 3, "web"),
    "busy": ("busy", 3, "web"),
}
"""The scenario, the number of nodes and the Service of each row in the result table."""
FLOODED: Final = 1.0
"""Seconds between the start of a flood and the power-off."""
CORDONED: Final = 1.0
"""Seconds for which a node is cordoned before its speaker stops."""
AWAY: Final = {"kill": 0.0, "kill-30s": 30.0, "kill-4min": 240.0}
"""Seconds for which a killed speaker stays away, at least."""
FLOODER: Final = 66
"""Last byte of the address of the host that sends the flood."""
FABRIC: Final = {"carrier"}
"""Scenarios in which the nodes have a second network for gossip."""
GRACE: Final = 3.0
"""Seconds after which the bench marks a failed node as NotReady, so that a run does not take 45 s longer."""
NOTICED: Final = {"power-off", "power-off-flood", "kill-power-off"}
"""Scenarios that last until the node is NotReady."""
CUTS: Final = {"partition", "carrier-only"}
YIELDS: Final = 15.0
"""Seconds for which a node that was unreachable takes no VIP back, at most."""
HANG: Final = 10.0
"""Seconds for which the API server or a control plane hangs."""
HARMLESS: Final = {
    "stalls",
    "pauses-50ms",
    "pauses-150ms",
    "udp-blocked",
    "udp-blocked-one",
    "busy",
    *HICCUPS,
}
"""Scenarios without a failure.  The VIP may be on another node afterwards, if a speaker was wrong."""
PLANNED: Final = {"update", "control", "control-hangs", "api-hangs", *HARMLESS}
"""Scenarios that end by themselves, so there is nothing to undo."""
CUT: Final = 10.0
"""Shortest time in seconds for which nodes are cut off from each other.

After this time, the members on each side have declared those on the other side dead.  So they must find each
other again, which is the hardest case.
"""


class System(Protocol):
    """The attributes and methods that each compared system must have."""

    lan: Lan
    processes: Processes

    async def start(self, say: Callable[[str], None]) -> None: ...
    async def addresses(self) -> dict[str, list[str]]: ...
    def start_speaker(self, name: str) -> object: ...
    async def stop_speaker(self, node: str) -> None: ...
    def kill_speaker(self, node: str) -> None: ...
    def power_off(self, node: str) -> None: ...
    async def power_on(self, node: str) -> None: ...


@dataclass(frozen=True, slots=True, order=True)
class Lab:
    nodes: int
    service: str
    fabric: bool
    plugin: PluginSettings | None = field(default=None, compare=False)
    gateways: bool = False

    @classmethod
    def of(cls, row: str) -> Lab:
        scenario, nodes, service = SCENARIOS[row]
        return cls(nodes, service, scenario in FABRIC)

    def __str__(self) -> str:
        return f"{self.nodes}-{self.service}{'-fabric' if self.fabric else ''}"


class Bench:
    """Runs one system in a lab and measures its failovers."""

    def __init__(self, name: str, lab: Lab, run: Run, rng: random.Random, programs: Programs | None) -> None:
        self.name = name
        program, _, time_setting = name.partition("-")
        self._is_crier = program == "crier"
        self._lab = lab
        self.samples: list[Sample] = []
        self._rng = rng
        self._system: System
        self._cluster: Cluster | None = None
        if program == "keepalived":
            advert_int = float(parse_duration(time_setting)) if time_setting else None
            self._service = keepalived.SERVICE
            self._system = keepalived.Keepalived(run, lab.nodes, advert_int)
        else:
            self._service = CATALOGUE[lab.service]
            settings = ClusterSettings(
                lab.nodes,
                (self._service,),
                programs=programs,
                fabric=lab.fabric,
                kube=kube_programs(print),
                plugin=lab.plugin,
                failover_time=time_setting or None,
            )
            self._system = self._cluster = Cluster(run, settings)
        self._live = set(self._system.lan.nodes)
        self._without_speaker: frozenset[str] = frozenset()
        self._prober: Prober
        self._flooder: Host | None = None
        self._floods = 0

    async def play(self, wanted: Sequence[tuple[str, int]], done: Callable[[Sequence[Sample]], None]) -> None:
        """Run all scenarios in `wanted`, a list of pairs: scenario and run number.

        Call `done` with the samples of each run.
        """
        await self._system.start(lambda text: print(f"{self.name}: {text}", file=sys.stderr))
        (addresses,) = (await self._system.addresses()).values()
        if self._lab.gateways and self._is_crier and self._cluster is not None:
            await set_gateway(self._cluster, self._cluster.lan.control_plane)
        vips = tuple(ProbedVip(self._service, address) for address in addresses)
        self._prober = Prober(self._system.processes, self._system.lan, vips, probe_interval=PROBE_INTERVAL)
        for scenario, number in wanted:
            self.samples.clear()
            await self._once(scenario, number)
            done(self.samples)

    async def _once(self, scenario: str, number: int) -> None:
        if scenario in HARMLESS and self._is_crier:
            await self._update()  # new speakers remember no earlier pauses
        owner = await self._steady(None)
        flood = self._flood() if scenario == "power-off-flood" else None
        await trio.sleep(FLOODED if flood is not None else 0)
        await trio.sleep(self._rng.uniform(0, 1))  # a random moment of the protocols' intervals
        if scenario in HICCUPS:
            await self._hiccups(scenario, number)
            return
        if scenario in PLANNED:
            await self._phase(scenario, number, owner, undone=False)
            return
        self._live.discard(owner)
        if self._is_crier and scenario in {*AWAY, "stop"}:
            self._without_speaker = frozenset({owner})
        begun_at = time.monotonic()
        await self._phase(scenario, number, owner, undone=False)
        if flood is not None:
            flood.expected = True
            flood.send(signal.SIGKILL)
            await flood.wait(PATIENCE)
        if scenario in NOTICED and self._cluster is not None:
            await trio.sleep(max(0.0, begun_at + GRACE - time.monotonic()))
            await self._set_ready(owner, False)
        if scenario in CUTS:
            await trio.sleep(max(0.0, begun_at + CUT - time.monotonic()))
        self._live.add(owner)
        self._without_speaker = frozenset()
        await self._phase(scenario, number, owner, undone=True)

    async def _hiccups(self, scenario: str, number: int) -> None:
        """Measure a hiccup of each length.  Unless it is the switch's, it hits the owner and another node."""
        for seconds in pauses.HICCUPS:
            for hits_owner in (True,) if scenario == "hiccup-switch" else (True, False):
                owner = await self._steady(None)
                await self._prober.connected()
                node = owner if hits_owner else self._rng.choice(sorted(self._live - {owner}))
                await self._phase(scenario, number, node, undone=False, seconds=seconds, owner=owner)

    def _flood(self) -> LabProcess:
        lan = self._system.lan
        self._flooder = self._flooder or lan.plug_in("flooder", FLOODER)
        (address,) = (vip.address for vip in self._prober.vips)
        command = [sys.executable, str(Path(__file__).resolve()), "--flood", address]
        self._floods += 1
        return self._system.processes.start(f"flood-{self._floods}", command, namespace=self._flooder.netns)

    async def _phase(
        self, scenario: str, number: int, node: str, *, undone: bool, seconds: float = 0.0, owner: str = ""
    ) -> None:
        """Cause or end a fault of `node`, and measure it.  `owner`: the VIP's node, if it is another one."""
        act = self._undo(scenario, node) if undone else self._do(scenario, node, seconds)
        load = os.getloadavg()[0]
        clock = time.strftime("%H:%M:%S") + f"{time.time() % 1:.3f}"[1:]
        at = time.monotonic()
        await act()
        # with a second network the node stays a member, so only ARP shows whether it still answers
        # With Crier, the VIP stays where it is when its former node returns.
        returns = scenario in PLANNED - HARMLESS or (undone and not self._is_crier)
        await self._steady(node if returns else None, by_client=scenario in FABRIC and not undone)
        took = time.monotonic() - at
        await trio.sleep(SETTLE)
        records, late = await self._prober.result(at, time.monotonic())
        (record,) = records.values()
        (segments,) = (await self._prober.segments(at)).values()
        sample = Sample(
            self.name, self._lab.nodes, self._lab.service, scenario, number, undone,
            at=round(at, 3), clock=clock, node=node,
            outage=round(record.probes.outage * 1000, 1), lost=record.probes.lost,
            unanswered=round(record.arp_requests.outage * 1000, 1),
            shared=round(record.arp_requests.shared * 1000, 1),
            connections=record.connections.open, reset=record.connections.reset,
            steady=round(took * 1000), client_late=round(late.client * 1000, 1),
            backend_late=round(late.backend * 1000, 1), load=round(load, 1),
            moves=count_moves(segments.owners, owner or node), seconds=seconds,
        )  # fmt: skip
        self.samples.append(sample)
        print(
            f"{clock} {self.name} {scenario}{' undone' if undone else ''} {number}, {node}: "
            + (f"for {seconds:g} s, " if seconds else "")
            + f"outage {sample.outage:g} ms, lost {sample.lost}, ARP gap {sample.unanswered:g} ms, "
            f"two owners {sample.shared:g} ms, "
            f"{sample.reset} of {sample.connections} connections reset, {sample.moves} moves, "
            f"steady after {sample.steady:g} ms, load {sample.load:g}"
            + (f", client {sample.client_late:g} ms late" if late.client else "")
            + (f", a backend {sample.backend_late:g} ms late" if late.backend else ""),
            file=sys.stderr, flush=True,
        )  # fmt: skip

    def _do(self, scenario: str, node: str, seconds: float) -> Callable[[], Awaitable[None]]:
        async def do() -> None:
            match scenario:
                case "power-off" | "power-off-flood":
                    self._system.power_off(node)
                case _ if scenario in AWAY:
                    self._system.kill_speaker(node)
                    await trio.sleep(AWAY[scenario])
                case "stop":
                    await self._system.stop_speaker(node)
                case "cordon":
                    await self._cordon(node, True)
                    await self._system.stop_speaker(node)
                case "kill-power-off":
                    self._system.kill_speaker(node)
                    await trio.sleep(self._rng.uniform(0.05, 5))
                    self._system.power_off(node)
                case "update":
                    await self._update()
                case "control":
                    os.kill(await self._control_process(node), signal.SIGKILL)
                case "control-hangs":
                    await _hang(await self._control_process(node))
                case "api-hangs":
                    await _hang(self._system.processes.all["api"].pid)
                case "partition":
                    self._system.lan.cut(node, silent=True)
                case "carrier" | "carrier-only":
                    self._system.lan.cut(node)
                case _ if scenario in HICCUPS:
                    await pauses.hiccup(self._system.lan, scenario, node, seconds)
                case "stalls":
                    processes = self._system.processes.all
                    speakers = [processes[f"speaker-{name}"] for name in self._system.lan.nodes]
                    await pauses.stall_speakers(speakers, self._rng)
                case "pauses-50ms":
                    await pauses.pause_nodes(self._system.lan, self._rng)
                case "pauses-150ms":
                    give_back = partial(self._give_back, node)
                    await pauses.pause_owner(self._system.lan, node, give_back, self._rng)
                case "busy":
                    await pauses.keep_cpus_busy(self._system.processes)
                case "udp-blocked":
                    await pauses.block_udp(self._system.lan, self._system.lan.nodes)
                case "udp-blocked-one":
                    await pauses.block_udp(self._system.lan, [node])

        return do

    def _undo(self, scenario: str, node: str) -> Callable[[], Awaitable[None]]:
        async def undo() -> None:
            match scenario:
                case "power-off" | "power-off-flood" | "kill-power-off":
                    await self._system.power_on(node)
                case "cordon":
                    await self._cordon(node, False)
                    self._system.start_speaker(node)
                case _ if scenario in {*AWAY, "stop"}:
                    self._system.start_speaker(node)
                case "partition" | "carrier" | "carrier-only":
                    self._system.lan.heal(node)
            if scenario in NOTICED:
                await self._set_ready(node, True)

        return undo

    async def _give_back(self, node: str) -> None:
        """Give the VIP back to a node if it has lost it."""
        if await self._steady(None) == node:
            return
        if self._is_crier:
            assert self._cluster is not None
            await trio.sleep(YIELDS)
            change = {"metadata": {"annotations": {NODE_ANNOTATION: node}}}
            path = f"/api/v1/namespaces/{NAMESPACE}/services/{self._service.name}"
            await trio.to_thread.run_sync(self._cluster.kubelet.api.merge, path, change)
        await self._steady(node)

    async def _update(self) -> None:
        """Stop and start the speakers of all nodes one after another.

        Wait after each until the lab is steady.
        """
        for node in self._system.lan.nodes:
            await self._system.stop_speaker(node)
            self._system.start_speaker(node)
            await self._steady(None)

    async def _control_process(self, node: str) -> int:
        """Return the process id of the control plane of a node's speaker."""
        assert self._cluster is not None
        if (status := await self._cluster.status(node)) is None:
            raise LabError(f"the speaker of {node} does not answer requests for its status")
        return int(status["controlplane"]["pid"])

    async def _cordon(self, node: str, unschedulable: bool) -> None:
        assert self._cluster is not None
        change = {"spec": {"unschedulable": unschedulable}}
        await trio.to_thread.run_sync(self._cluster.kubelet.api.merge, f"/api/v1/nodes/{node}", change)
        await trio.sleep(CORDONED)

    async def _set_ready(self, node: str, ready: bool) -> None:
        if self._cluster is not None:
            await trio.to_thread.run_sync(self._cluster.kubelet.set_ready, node, ready)

    async def _steady(self, owner: str | None, *, by_client: bool = False) -> str:
        """Wait until only one running node (`owner`, if given) has answered for `HOLD` seconds.

        Return that node.  Raises LabError after `PATIENCE`.
        """
        good_since: float | None = None
        why: str | None = "there is no answer yet"
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            if dead := self._system.processes.unexpected_deaths():
                raise LabError(f"{dead[0].name} ended by itself\n{dead[0].tail()}")
            begun_at = time.monotonic()
            by_client = by_client or not self._is_crier
            snapshot = await self._look(begun_at, by_client)
            (vip,) = snapshot.vips.values()
            find = find_client_problem if by_client else find_problem
            why = find(snapshot, frozenset(self._live), self._without_speaker)
            if why is None and owner not in (None, *vip.owners):
                why = f"{vip.owners[0]} answers and not yet {owner}"
            if why is not None:
                good_since = None
            elif good_since is None:
                good_since = begun_at
            elif begun_at - good_since >= HOLD:
                return vip.owners[0]
            await trio.sleep(LOOK_INTERVAL)
        raise LabError(f"{self.name}: not steady after {PATIENCE:g} s: {why}")

    async def _look(self, begun_at: float, by_client: bool) -> Snapshot:
        vips = await self._prober.state()
        seen = Snapshot(begun_at, {}, vips)
        if by_client or find_client_problem(seen, frozenset(self._live), self._without_speaker):
            return seen  # do not load the speakers while VIPs move
        speakers = {}
        assert self._cluster is not None
        for node in self._live:
            document = await self._cluster.status(node)
            speakers[node] = None if document is None else decode_status(document)
        return Snapshot(begun_at, speakers, vips)


def missing(
    samples: Sequence[Sample], system: str, lab: Lab, rows: Sequence[str], times: int
) -> list[tuple[str, int]]:
    """Return the runs (scenario and number) of a system in a lab that are still missing in `samples`.

    The scenarios take turns, so that an interruption or a busy time affects all of them.
    """
    have = {
        (s.scenario, s.number)
        for s in samples
        if (s.system, s.nodes, s.service) == (system, lab.nodes, lab.service)
        and (s.undone or s.scenario in PLANNED)
    }
    scenarios = [SCENARIOS[row][0] for row in rows if Lab.of(row) == lab]
    return [
        (scenario, number)
        for number in range(1, times + 1)
        for scenario in scenarios
        if (scenario, number) not in have and (system, scenario) not in NOT_MEASURED
    ]


def measure(
    name: str, lab: Lab, wanted: Sequence[tuple[str, int]], book: Book, seed: int, keep_logs: Path | None
) -> str | None:
    """Run the benchmark for one system.  Return None, or the reason if it ended early."""
    programs = metallb.programs(lambda text: print(text, file=sys.stderr)) if name == "metallb" else None
    with run_directory.create() as run:
        try:
            trio.run(Bench(name, lab, run, random.Random(seed), programs).play, wanted, book.add)
        except LabError as problem:
            return f"{name}, {lab}: {problem}"
        finally:
            if keep_logs is not None:
                _copy_logs(run.directory / "logs", keep_logs / f"{name}-{lab}")
    return None


async def _hang(pid: int) -> None:
    os.kill(pid, signal.SIGSTOP)
    try:
        await trio.sleep(HANG)
    finally:
        os.kill(pid, signal.SIGCONT)


def flood(address: str) -> None:
    """Send ARP queries for an address until killed, from a thousand different sender addresses."""
    target = ip_address(address).packed
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as sock:
        sock.bind(("eth0", ETH_P_ARP))
        frames = [_query(number, target) for number in range(1024)]
        while True:
            for frame in frames:
                with suppress(BlockingIOError):
                    sock.send(frame)


def _query(number: int, address: bytes) -> bytes:
    mac = b"\x02\xaa" + number.to_bytes(4, "big")
    sender = (0x0A010000 + number).to_bytes(4, "big")
    return arp.encode(
        arp.Arp(BROADCAST, mac, arp.ETHERNET_IPV4, arp.Operation.REQUEST, mac, sender, bytes(6), address)
    )


def _copy_logs(source: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    for file in source.glob("*.log"):
        (target / file.name).write_bytes(file.read_bytes())


def _names(allowed: Iterable[str]) -> Callable[[str], tuple[str, ...]]:
    def parse(text: str) -> tuple[str, ...]:
        names = tuple(name.strip() for name in text.split(","))
        for name in names:
            if name not in allowed:
                raise argparse.ArgumentTypeError(f"{name!r} is none of {', '.join(allowed)}")
        return names

    return parse


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--runs", type=int, default=20)
    parser.add_argument("--rows", type=_names(SCENARIOS), default=tuple(SCENARIOS))
    parser.add_argument("--systems", type=_names(SYSTEMS), default=SYSTEMS)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--json", type=Path, help="file for all samples; runs that it has are not repeated")
    parser.add_argument("--logs", type=Path, help="copy the programs' logs to this directory")
    parser.add_argument("--gateways", action="store_true", help="turn symmetric routing on for the pool")
    add_plugin_flags(parser)
    parser.add_argument("--flood", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.flood is not None:
        flood(options.flood)
    if options.plugin and not all(name.startswith("crier") for name in options.systems):
        parser.error("--plugin needs --systems crier")
    check_machine()
    book = Book(options.json)
    problems = []
    for lab in sorted({Lab.of(row) for row in SCENARIOS}):
        for name in options.systems:
            if name.startswith("keepalived") and lab.service != "web":
                continue  # the lab sets it up for IPv4 only
            wanted = missing(book.samples, name, lab, options.rows, options.runs)
            if wanted:
                with_plugin = replace(lab, plugin=plugin_of(options), gateways=options.gateways)
                problem = measure(name, with_plugin, wanted, book, options.seed, options.logs)
                problems += [problem] if problem is not None else []
    description = ", ".join(f"{key} {value}" for key, value in machine().items())
    print(f"seed {options.seed}; {description}\n\n{table(book.samples)}")
    for problem in problems:
        print(f"ended early; run the command again to continue: {problem}", file=sys.stderr)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
