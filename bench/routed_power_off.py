"""Compares failover by gossip with BFD, and with BGP's hold time, when a node loses power.

    python bench/routed_power_off.py [--runs 20] [--setups frr-bfd frr-gossip bird-bfd bird-gossip]
                                     [--routes 4] [--no-persistence]
    python bench/routed_power_off.py --hold-time crier|metallb [--runs 3]

Three nodes with the real speaker announce addresses to one router for each setup: FRR (eBGP) or BIRD (iBGP),
with BFD (50 ms x 3) or with `crier.dev/gossip-failover`.  All other timers are the defaults.  The setups run
at once, so each power-off is measured by all of them.  Behind each router, a client sends a UDP probe every
2 ms, in turn on 24 flows, and keeps 100 TCP connections open.  The Services have externalTrafficPolicy Local.

- *outage*: the time from the first probe that was lost until the last one.
- *ended*: the number of connections that ended in all runs, although another node served them.

With more than 100 `--routes`, each further Service has ten routes, of the lengths 23 to 32.  The probed route
is the last one that a speaker sends again.  With `--hold-time`, Crier or MetalLB's native mode runs behind
BIRD, with neither BFD nor the annotation.
"""

from __future__ import annotations

import argparse
import os
import random
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Network
from itertools import cycle, islice
from pathlib import Path
from typing import Final

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from lab import kube
from lab.client.prober import ProbedVip, Prober
from lab.cluster import Cluster, ClusterSettings
from lab.comparison import metallb
from lab.host import netns, run_directory
from lab.router import KINDS, NUMBER, Router
from lab.services import BFD, CATALOGUE, ROUTED_POOL
from tests.e2e.routed.stage import AllProcesses, Stage
from tests.tools.waiting import wait_until

SETUPS: Final = ("frr-bfd", "frr-gossip", "bird-bfd", "bird-gossip")
SERVICE: Final = CATALOGUE["web"]
"""Has the ports of the stage's Services."""
FLOWS: Final = 24
PROBE_INTERVAL: Final = 0.002
CALM: Final = 0.7
"""Seconds without a lost probe that must pass before and after each power-off."""
PATIENCE: Final = 180.0
MANY: Final = IPv4Network("100.64.0.0/10")
"""The pool of the further Services.  Each has a /22 of its own."""
LENGTHS: Final = range(23, 33)


@dataclass
class Setup:
    """A router, the address that the client reaches through it, and the results."""

    name: str
    router: Router
    address: str
    outages: list[float] = field(default_factory=list)
    ended: int = 0
    of_others: int = 0

    def has_hops(self, wanted: int) -> bool:
        """Return whether the router's kernel has this many next hops for the probed address."""
        return (
            netns.run("ip", "-n", self.router.host.netns, "route", "show", self.address).count("via")
            == wanted
        )

    def __str__(self) -> str:
        times = (statistics.median(self.outages), min(self.outages), max(self.outages))
        outage = " / ".join(f"{1000 * each:.0f}" for each in times)
        return f"{self.name:16}{outage:32}{self.ended} of {self.of_others}"


def wait_for_calm(prober: Prober, setups: Sequence[Setup], hops: int) -> None:
    """Wait until each router has this many next hops, and the client has lost nothing for `CALM` seconds."""

    def is_calm() -> bool:
        time.sleep(0.3)  # frequent polling would take CPU time from the failover
        now, seen = time.monotonic(), trio.run(prober.state).values()
        is_lossless = all(vip.good_since is not None and now - vip.good_since > CALM for vip in seen)
        return is_lossless and all(setup.has_hops(hops) for setup in setups)

    wait_until(is_calm, patience=PATIENCE)


def measure(prober: Prober, setups: Sequence[Setup], victim: str, power_off: Callable[[str], None]) -> None:
    """Let a node lose power, and add the results to each setup."""
    wait_for_calm(prober, setups, 3)
    trio.run(prober.renew_connections)
    time.sleep(0.3 + random.random() / 10)
    doomed = [trio.run(prober.open_connections, setup.address).get(victim, 0) for setup in setups]
    began = time.monotonic()
    power_off(victim)
    time.sleep(CALM)
    wait_for_calm(prober, setups, 2)
    records, _ = trio.run(prober.result, began, time.monotonic())
    for setup, of_victim in zip(setups, doomed, strict=True):
        record = records[setup.address]
        setup.outages.append((record.probes.last_lost_at or 0) - (record.probes.first_lost_at or 0))
        setup.ended += record.connections.reset - of_victim
        setup.of_others += record.connections.open - of_victim


def add_setup(stage: Stage, name: str, number: int) -> Setup:
    """Start a router, and make it a BGPPeer through which the client reaches one address."""
    kind, has_bfd = KINDS[name.partition("-")[0]], name.endswith("-bfd")
    homes = stage.run.directory / "routers"
    router = kind.make(stage.lan, stage.processes, homes, f"r{number}", NUMBER + 1 + number, kind.asn)
    router.start(stage.neighbours(bfd=BFD if has_bfd else None))
    stage.make("BGPPeer", name, **stage.towards(router, **({"bfdProfile": "fast"} if has_bfd else {})))
    if not has_bfd:
        stage.set_gossip_failover(name)
    address = f"198.51.100.{number}"
    netns.ip(stage.lan.client.netns, f"route replace {address} via {router.address}")
    return Setup(name, router, address)


def add_routes(stage: Stage, routes: int) -> None:
    """Create the Services and advertisements for this many routes.  The first ones are the probed ones."""
    few = routes if routes <= 100 else len(SETUPS)
    stage.make("BGPAdvertisement", "ad", ipAddressPools=["pool"])
    for number in range(1, few + 1):
        stage.service(f"web{number}", f"198.51.100.{number}", local=True)
    if routes > few:
        stage.make("IPAddressPool", "many", addresses=[str(MANY)])
        for length in LENGTHS:
            stage.make("BGPAdvertisement", f"many{length}", ipAddressPools=["many"], aggregationLength=length)
        for number, block in enumerate(islice(MANY.subnets(new_prefix=22), routes // len(LENGTHS))):
            stage.service(f"many{number}", str(block[1]), local=True)


def is_ready(stage: Stage, routes: int, *, persistence: bool) -> bool:
    """Return whether all speakers have sent their routes, and are prepared for a failure."""
    time.sleep(0.2)
    for node in stage.lan.nodes:
        document = stage.document(node)
        sessions = document.get("bgp", ())
        if not sessions or not all(
            each["sent"] >= routes and (each["med"] or each["bfd"] == "Up") for each in sessions
        ):
            return False
        if persistence and not all(member["keeps"] for member in document["members"]):
            return False
    return True


def forget_failures(stage: Stage, setups: Sequence[Setup]) -> None:
    """Turn failover by gossip off and on, so that each node's next failure counts as its first."""
    peers = [setup.name for setup in setups if not setup.name.endswith("-bfd")]
    for peer in peers:
        stage.set_gossip_failover(peer, None)
    wait_until(
        lambda: not any(stage.session(node, peer).get("med") for node in stage.lan.nodes for peer in peers)
    )
    for peer in peers:
        stage.set_gossip_failover(peer)


def run_crier(options: argparse.Namespace) -> list[Setup]:
    with run_directory.create() as run:
        flags = ("--log-level=info", f"--keep-connections={str(options.persistence).lower()}")
        stage = Stage(run, AllProcesses(run), flags=flags)
        for router in stage.routers:
            router.stop()
        interval, multiplier = BFD
        stage.make(
            "BFDProfile",
            "fast",
            receiveInterval=interval,
            transmitInterval=interval,
            detectMultiplier=multiplier,
        )
        setups = [add_setup(stage, name, number) for number, name in enumerate(options.setups, 1)]
        add_routes(stage, options.routes)
        vips = tuple(ProbedVip(SERVICE, setup.address) for setup in setups)
        prober = Prober(stage.processes, stage.lan, vips, flows=FLOWS, probe_interval=PROBE_INTERVAL)
        for number, victim in enumerate(islice(cycle(stage.lan.nodes), options.runs), 1):
            wait_until(
                lambda: is_ready(stage, options.routes, persistence=options.persistence), patience=PATIENCE
            )
            measure(prober, setups, victim, stage.power_off)
            print(f"run {number}:", *(f"{1000 * each.outages[-1]:.0f}" for each in setups), file=sys.stderr)
            if number < options.runs:
                for setup in setups:
                    if not setup.name.endswith("-bfd"):
                        stage.forget(setup.router, victim, bfd=None)
                forget_failures(stage, setups)
                stage.power_on(victim)
        return setups


def run_with_hold_time(system: str, runs: int) -> list[Setup]:
    settings = ClusterSettings(
        3,
        (replace(SERVICE, policy="Local"),),
        programs=metallb.programs(print) if system == "metallb" else None,
        kube=kube.programs(print),
        router="bird",
        bgp_failover="hold-time",
    )
    with run_directory.create() as run:
        cluster = Cluster(run, settings)
        trio.run(cluster.start, lambda _: None)
        assert cluster.router is not None
        setup = Setup(f"bird-{system}", cluster.router, ROUTED_POOL[0].partition("-")[0])
        vips = (ProbedVip(SERVICE, setup.address),)
        prober = Prober(cluster.processes, cluster.lan, vips, flows=FLOWS)
        for number, victim in enumerate(islice(cycle(cluster.lan.nodes), runs), 1):
            measure(prober, [setup], victim, cluster.power_off)
            print(f"run {number}: {1000 * setup.outages[-1]:.0f}", file=sys.stderr)
            if number < runs:
                trio.run(cluster.power_on, victim)
        return [setup]


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--runs", type=int, default=20)
    parser.add_argument("--setups", nargs="+", choices=SETUPS, default=SETUPS)
    parser.add_argument("--routes", type=int, default=len(SETUPS))
    parser.add_argument("--no-persistence", dest="persistence", action="store_false")
    parser.add_argument("--hold-time", choices=("crier", "metallb"), help="measure this system's defaults")
    options = parser.parse_args()
    began = os.getloadavg()[0]
    setups = run_with_hold_time(options.hold_time, options.runs) if options.hold_time else run_crier(options)
    print(f"{'':16}{'outage, ms: median / min / max':32}ended")
    print(*setups, sep="\n")
    print(f"{options.runs} runs; load {began:.1f} to {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
