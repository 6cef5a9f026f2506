"""Checks the BGP guide and the promises of `crier doctor` against FRR.  Exits with 1 if one is missed.

    python bench/routed_outages.py [--parts guide promises bfd] [--hold-times 6 12]

- *guide*: the guide's first example, taken from the page.  Three nodes serve a `Cluster` and a `Local`
  Service.  A client opens 20 connections a second to each, and sends UDP to the second on 24 flows.  No event
  may cost them more than 0.5 s.  A booting node starts its speaker before its kube-proxy.
- *promises*: one router for each combination of hold time, graceful restart, BFD and failover by gossip.  One
  node loses power.  Then another one crashes, and only its kernel returns.  Each router's kernel must
  avoid the node within the time of `find_outage`.  Graceful restart makes this part last three minutes.
- *bfd*: the guide's BFD during an upgrade, with four busy loops and speakers without real-time priority.  The
  router may lose only one session for each restart.

For the client, an *outage* is the time from the first attempt that failed until the last one.
"""

from __future__ import annotations

import argparse
import math
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any, Final, NamedTuple

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from crier.diagnosis.bgp_outage import find_outage
from lab.client.attempts import Summary
from lab.client.prober import ProbedVip, Prober
from lab.cluster import STOP_TIMEOUT, Cluster, ClusterSettings
from lab.host import netns, run_directory
from lab.rest import Object
from lab.router import NUMBER, Frr
from lab.services import CATALOGUE, ROUTED_NETWORKS, ServicePort
from tests.e2e.routed import guide
from tests.e2e.routed.stage import FRR_AS, PEERS, AllProcesses, Stage
from tests.tools.waiting import wait_until

LIMIT: Final = 0.5
"""The longest outage in seconds that the guide's first example may have."""
BOOT_TIME: Final = 3.0
"""Seconds from a crash until the kernel runs again."""
FLOWS: Final = 24
CALM: Final = 2.0
"""Seconds to wait after each event, so that the last attempts have failed or succeeded."""
PATIENCE: Final = 180.0
BUSY_LOOPS: Final = 4
BUSY_LOOP: Final = "import signal\nsignal.alarm(120)\nwhile True: pass"
BFD: Final = (300, 5)
ADDRESS: Final = "198.51.100.1"
WEB: Final = CATALOGUE["web"]
SERVICES: Final = (
    replace(WEB, any_pod=True),
    replace(
        WEB,
        name="local",
        policy="Local",
        ports=(ServicePort("http", "TCP", 80, 8081), ServicePort("probe", "UDP", 8000, 9081)),
    ),
)


class Result(NamedTuple):
    name: str
    measured: float
    limit: float


def measure_span(attempts: Summary) -> float:
    return (attempts.last_lost_at or 0) - (attempts.first_lost_at or 0)


def wait_for(condition: Callable[[], object]) -> None:
    def poll() -> object:
        time.sleep(0.3)  # frequent polling would take CPU time from the failover
        return condition()

    wait_until(poll, patience=PATIENCE)


# -------------------------------------------------------------------------------------------------- the guide


class GuidesCluster(Cluster):
    """A cluster with the guide's first example, and the events that it must survive."""

    router: guide.GuidesFrr
    is_kube_proxy_late = False

    def _start_router(self) -> None:
        homes = self.run.directory / "routers"
        self.router = guide.GuidesFrr(
            self.lan, self.processes, homes, "router", guide.FRR_NUMBER, guide.ROUTER_ASN
        )
        self.router.start([])
        netns.ip(self.lan.client.netns, f"route replace {ROUTED_NETWORKS[0]} via {self.router.address}")

    def _announcement(self) -> list[Object]:
        return guide.read_resources(guide.FIRST_EXAMPLE)

    def start_datapath(self, name: str) -> None:
        if not self.is_kube_proxy_late:
            super().start_datapath(name)

    def read_session(self, node: str) -> dict[str, Any]:
        return dict(next(iter((trio.run(self.status, node) or {}).get("bgp", ())), {}))

    def wait_for_all_nodes(self) -> None:
        """Wait until all nodes get traffic, and are prepared for a failure."""

        def is_prepared(node: str) -> bool:
            members = (trio.run(self.status, node) or {}).get("members", ())
            session = self.read_session(node)
            is_watched = session.get("med") and session["bfd"] in ("", "Up")
            return bool(is_watched and session["sent"]) and all(member["keeps"] for member in members)

        wanted = [len(self.lan.nodes)] * len(SERVICES)
        wait_for(lambda: [len(hops) for hops in self.router.fib().values()] == wanted)
        wait_for(lambda: all(map(is_prepared, self.lan.nodes)))

    def boot(self, node: str) -> None:
        self.is_kube_proxy_late = True
        trio.run(self.power_on, node)
        wait_for(lambda: self.read_session(node).get("state") == "Established")
        time.sleep(CALM)
        self.is_kube_proxy_late = False
        self.start_datapath(node)

    def lose_power(self, node: str) -> None:
        self.power_off(node)
        wait_for(lambda: str(self.lan.nodes[node].ipv4) not in self.router.established())
        self.boot(node)

    def crash(self, node: str) -> None:
        self.power_off(node)
        time.sleep(BOOT_TIME)
        self.boot(node)

    def reboot(self, node: str) -> None:
        """Do what `kubectl drain` does, shut the node down, and boot it."""
        self.kubelet.cordon(node, True)
        self.kubelet.evict(node)
        time.sleep(CALM)
        self.kubelet.remove_evicted(node)
        for process in self.list_processes(node):
            process.expected = True
            process.send(signal.SIGTERM)
        trio.run(self.speaker(node).wait, STOP_TIMEOUT)
        self.crash(node)
        self.kubelet.cordon(node, False)
        self.kubelet.replace_evicted(node)

    def upgrade(self, variables: dict[str, str] | None = None) -> None:
        """Replace the speakers one after the other."""
        for node in self.lan.nodes:
            trio.run(self.stop_speaker, node)
            self.start_speaker(node, variables)
            wait_for(partial(lambda node: self.read_session(node).get("state") == "Established", node))


def start_cluster(run: run_directory.Run) -> GuidesCluster:
    cluster = GuidesCluster(run, ClusterSettings(3, SERVICES, router="frr", bpffs=True))

    trio.run(cluster.start, lambda _: None)
    cluster.wait_for_all_nodes()
    return cluster


def check_guide(run: run_directory.Run, _: argparse.Namespace) -> Iterator[Result]:
    cluster = start_cluster(run)
    addresses = trio.run(cluster.addresses)
    vips = tuple(ProbedVip(service, addresses[service.name][0]) for service in SERVICES)
    prober = Prober(cluster.processes, cluster.lan, vips, flows=FLOWS)
    events: dict[str, Callable[[], None]] = {
        "upgrade": cluster.upgrade,
        "planned reboot": partial(cluster.reboot, "node-1"),
        "crash with a quick boot": partial(cluster.crash, "node-2"),
        "power loss": partial(cluster.lose_power, "node-3"),
    }
    time.sleep(2 * CALM)
    for name, event in events.items():
        began = time.monotonic()
        event()
        cluster.wait_for_all_nodes()
        time.sleep(CALM)
        records, _delays = trio.run(prober.result, began, time.monotonic())
        for vip in vips:
            record = records[vip.address]
            # With the policy Cluster, a UDP flow stays with its pod, so it says nothing about new flows.
            attempts = [record.requests, *[record.probes] * (vip.service.policy == "Local")]
            yield Result(f"{name}, {vip.service.policy}: outage", max(map(measure_span, attempts)), LIMIT)


def check_bfd(run: run_directory.Run, _: argparse.Namespace) -> Iterator[Result]:
    cluster = start_cluster(run)
    (profile,) = guide.read_resources("kind: BFDProfile")
    cluster.router.add_bfd()
    cluster.kubelet.api.create("/apis/metallb.io/v1beta1/namespaces/metallb-system/bfdprofiles", profile)
    cluster.kubelet.api.merge(f"{PEERS}/router", {"spec": {"bfdProfile": profile["metadata"]["name"]}})
    wait_for(lambda: all(cluster.read_session(node).get("bfd") == "Up" for node in cluster.lan.nodes))
    upgrade = partial(cluster.upgrade, {"CRIER_REALTIME": "false"})
    upgrade()
    cluster.wait_for_all_nodes()

    def count_lost_sessions() -> int:
        neighbors = (cluster.router.neighbour(str(host.ipv4)) for host in cluster.lan.nodes.values())
        return sum(each["connectionsDropped"] for each in neighbors)

    before = count_lost_sessions()
    for number in range(BUSY_LOOPS):
        cluster.processes.start(f"busy-{number}", [sys.executable, "-c", BUSY_LOOP])
    upgrade()
    cluster.wait_for_all_nodes()
    yield Result(
        "upgrade of busy nodes: sessions lost", count_lost_sessions() - before, len(cluster.lan.nodes)
    )


# ----------------------------------------------------------------------------------------------- the promises


class Settings(NamedTuple):
    """The settings of one BGPPeer."""

    hold_time: int
    graceful_restart: bool
    bfd: bool
    gossip: bool

    @property
    def name(self) -> str:
        words = (word for word, is_on in zip(("graceful", "bfd", "gossip"), self[1:], strict=True) if is_on)
        return "-".join((f"hold-{self.hold_time}", *words))

    def find_promise(self, bfd_time: float) -> float:
        return find_outage(
            hold_time=self.hold_time,
            graceful_restart=self.graceful_restart,
            bfd_time=bfd_time if self.bfd else None,
            gossip_delay=0.0 if self.gossip else None,
        ).seconds


class WatchedRouter:
    """A router that is a BGPPeer, and a record of its kernel's routes."""

    def __init__(self, stage: Stage, settings: Settings, number: int) -> None:
        homes, name = stage.run.directory / "routers", f"r{number}"
        self.settings = settings
        self.router = Frr(stage.lan, stage.processes, homes, name, NUMBER - number, FRR_AS)
        self.router.is_realtime = False  # so many routers could take the whole machine
        self.router.start(stage.neighbours(bfd=BFD if settings.bfd else None))
        self._log = self.router.watch_fib(name).process.log
        self._read_at = 0.0
        self.avoids_since = math.inf
        """The Unix time since which the route has led past the dead node."""
        spec = {"holdTime": f"{settings.hold_time}s", "enableGracefulRestart": settings.graceful_restart}
        if settings.bfd:
            spec["bfdProfile"] = "steady"
        stage.make("BGPPeer", settings.name, **stage.towards(self.router, **spec))
        if settings.gossip:
            stage.set_gossip_failover(settings.name)

    def follow(self, dead: frozenset[str]) -> None:
        """Update `avoids_since` if a route has changed.  The time of a change is that of its log line."""
        if (changed_at := self._log.stat().st_mtime) != self._read_at:
            hops = self.router.fib().get(ADDRESS)
            if self._log.stat().st_mtime == changed_at:
                is_avoided = hops and hops.isdisjoint(dead)
                self._read_at = changed_at
                self.avoids_since = min(self.avoids_since, changed_at) if is_avoided else math.inf


def is_prepared(stage: Stage, peers: Sequence[Settings]) -> bool:
    wanted = {each.name: (1, each.bfd, each.gossip) for each in peers}
    for document in map(stage.document, stage.lan.nodes):
        sessions = document.get("bgp", ())
        found = {each["peer"]: (each["sent"], each["bfd"] == "Up", each["med"] > 0) for each in sessions}
        if found != wanted or not all(member["keeps"] for member in document["members"]):
            return False
    return True


def check_promises(run: run_directory.Run, options: argparse.Namespace) -> Iterator[Result]:
    stage = Stage(run, AllProcesses(run), flags=("--log-level=info",))
    for router in stage.routers:
        router.stop()
    stage.create(guide.read_resources("kind: BFDProfile")[0])
    stage.make("BGPAdvertisement", "ad")
    stage.service("web", ADDRESS)
    peers = [Settings(*each) for each in product(options.hold_times, *[(False, True)] * 3)]
    routers = [WatchedRouter(stage, each, number) for number, each in enumerate(peers, 1)]
    for event, victim in (("power loss", "node-3"), ("crash", "node-2")):
        wait_for(lambda: is_prepared(stage, peers))
        for each in routers:
            stage.hops(each.router, ADDRESS, stage.addresses)
            each.avoids_since = math.inf
        bfd_times = {each["peer"]: each["bfd_time"] for each in stage.document(victim)["bgp"]}
        promises = {each: each.find_promise(bfd_times[each.name]) for each in peers}
        time.sleep(CALM)
        began = time.time()
        stage.power_off(victim)
        deadline = began + max(promises.values()) + CALM
        while time.time() < deadline and any(each.avoids_since == math.inf for each in routers):
            time.sleep(0.2)
            if event == "crash" and time.time() > began + BOOT_TIME and not stage.lan.is_on(victim):
                stage.lan.power_on(victim)
            for each in routers:
                each.follow(stage.at(victim))
        for each in routers:
            name = f"{event}, {each.settings.name}: outage"
            yield Result(name, each.avoids_since - began, promises[each.settings])
        if event != "crash":
            stage.power_on(victim)


PARTS: Final = {"guide": check_guide, "promises": check_promises, "bfd": check_bfd}


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--hold-times", nargs="+", type=int, default=[6, 12], metavar="SECONDS")
    options = parser.parse_args()
    began, misses = os.getloadavg()[0], 0
    print(f"{'':56}measured   limit")
    for part in options.parts:
        with run_directory.create() as run:
            for name, measured, limit in PARTS[part](run, options):
                misses += measured > limit
                print(f"{name:56}{measured:8.2f}{limit:8.2f}{'  MISSED' * (measured > limit)}", flush=True)
    print(f"{misses} missed; load {began:.1f} to {os.getloadavg()[0]:.1f}")
    sys.exit(1 if misses else 0)


if __name__ == "__main__":
    main()
