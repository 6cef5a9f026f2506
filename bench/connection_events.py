"""Measures how many open connections end at each event.

    python bench/connection_events.py [--runs 3] [--balance | --bgp] [--kube] [--events drain,cut-0.3,...]
                                      [--plugin tcx|tc] [--plugin-starts before|after]

Needs root.  Two Services have a pod on each of three nodes, with the policies Local and Cluster.  Each has an
IPv4 and an IPv6 address.  `bench/open_connections.py` keeps `--count` connections to each of the four
addresses open.  The events take turns:

- drain: the node with the IPv4 address of the first Service is drained; undrain: its drain ends.
- rebalance: one node has all addresses, and `crier rebalance` moves some.
- update: the speakers restart one after another.
- plugin: the network plugin restarts on one node after another; only with `--plugin`.
- pod: the pods of a node are no longer ready, but still serve.
- owner: the node with this address loses power; return: it boots.  other: another node loses power.
- cut-S, pause-S: the node with this address loses its frames, or stands still, for S seconds.  cut-other-S,
  pause-other-S: another node does.  switch-S: all nodes lose their frames.

`elsewhere` counts connections that ended although another node than the dead one served them.  New
connections are opened to the IPv4 address of the first Service.  With `--bgp`, FRR spreads the connections
(ECMP), and the first node is the one that is drained or fails.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any, Final

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from lab import kube
from lab.application.outages import Duration, summarize
from lab.cluster import Cluster, ClusterSettings, check_machine
from lab.errors import LabError
from lab.host import run_directory
from lab.host.process import entry_point
from lab.node.kubelet import backend_pod
from lab.node.plugin.settings import add_plugin_flags, plugin_of
from lab.services import NAMESPACE, LabService, ServicePort

EVENTS: Final = ("drain", "undrain", "rebalance", "update", "plugin", "pod", "owner", "return", "other")
HICCUP: Final = re.compile(r"((?:cut|pause)(?:-other)?|switch)-(\d+\.?\d*)")
HICCUPS: Final = tuple(
    f"{kind}-{seconds}"
    for seconds in (0.1, 1, 3)
    for kind in ("cut", "cut-other", "pause", "pause-other", "switch")
)
FAMILIES: Final = ("IPv4", "IPv6")
SERVICES: Final = (
    LabService("first", FAMILIES, (ServicePort("http", "TCP", 80, 8090),), "Local", ""),
    LabService("second", FAMILIES, (ServicePort("http", "TCP", 80, 8091),), "Cluster", ""),
)
PATIENCE: Final = 60.0
FOLLOW: Final = 4.0
"""Seconds until the annotation of a Service names the node that has its address."""
SETTLE: Final = 1.5
"""Seconds after a speaker's start until the next one stops."""


class Stage:
    """Causes the events, when the client asks for them."""

    def __init__(self, cluster: Cluster, address: str) -> None:
        self._cluster, self._address = cluster, address
        self.node = ""
        """The node of the present event."""

    async def _find_owner(self) -> str:
        if self._cluster.router is not None:
            return next(iter(self._cluster.lan.nodes))
        with trio.move_on_after(PATIENCE):
            while True:
                for name in self._cluster.lan.nodes:
                    vips = (await self._cluster.status(name) or {}).get("vips") or ()
                    if any(vip["address"] == self._address and vip["answering"] for vip in vips):
                        return name
                await trio.sleep(0.1)
        raise LabError(f"no node answers for {self._address}")

    async def prepare(self, event: str) -> None:
        """Choose the node for an event."""
        if event == "rebalance":
            await trio.sleep(FOLLOW)
        owner = await self._find_owner()
        others = [name for name in self._cluster.lan.nodes if name != owner]
        if event == "rebalance":
            await self._gather(owner)
        if event not in ("return", "undrain"):
            self.node = others[-1] if "other" in event or event == "pod" else owner

    async def _gather(self, owner: str) -> None:
        """Move all addresses to one node."""
        change = {"metadata": {"annotations": {"crier.dev/node": owner}}}
        for service in SERVICES:
            path = f"/api/v1/namespaces/{NAMESPACE}/services/{service.name}"
            await trio.to_thread.run_sync(self._cluster.kubelet.api.merge, path, change)
        await self._wait_for(
            lambda status: all(vip["answering"] for vip in status["vips"]), owner, "to get all addresses"
        )

    async def _wait_for(self, condition: Callable[[dict[str, Any]], bool], node: str, what: str) -> None:
        with trio.move_on_after(PATIENCE):
            while True:
                if (status := await self._cluster.status(node)) and condition(status):
                    return
                await trio.sleep(0.1)
        raise LabError(f"waited {PATIENCE:g} s for {node} {what}")

    async def _hiccup(self, kind: str, seconds: float) -> None:
        lan = self._cluster.lan
        if kind.startswith("pause"):
            await trio.to_thread.run_sync(lan.pause, self.node, seconds)
            return
        nodes = list(lan.nodes) if kind == "switch" else [self.node]
        for name in nodes:
            lan.cut(name, silent=True)
        await trio.sleep(seconds)
        for name in nodes:
            lan.heal(name)

    async def act(self, event: str) -> None:
        if hiccup := HICCUP.fullmatch(event):
            await self._hiccup(hiccup[1], float(hiccup[2]))
        match event:
            case "drain" | "undrain":
                await trio.to_thread.run_sync(self._cluster.kubelet.drain, self.node, event == "drain")
            case "rebalance":
                command = [entry_point("crier"), "rebalance"]
                environment = {**os.environ, "KUBECONFIG": str(self._cluster.kubeconfig)}
                done = await trio.run_process(command, env=environment, capture_stdout=True)
                print(done.stdout.decode().splitlines()[-1], file=sys.stderr)
            case "update":
                for name in self._cluster.lan.nodes:
                    await self._cluster.stop_speaker(name)
                    self._cluster.start_speaker(name)
                    await self._wait_for(lambda status: bool(status["joined"]), name, "to join the others")
                    await trio.sleep(SETTLE)
            case "plugin":
                for name in self._cluster.lan.nodes:
                    await self._cluster.start_plugin(name)
            case "pod":
                await self._set_pods_ready(False)
            case "owner" | "other":
                self._cluster.power_off(self.node)
            case "return":
                await self._cluster.power_on(self.node)

    async def undo(self, event: str) -> None:
        match event:
            case "drain":
                await trio.to_thread.run_sync(self._cluster.kubelet.drain, self.node, False)
            case "pod":
                await self._set_pods_ready(True)
            case "other":
                await self._cluster.power_on(self.node)

    async def _set_pods_ready(self, ready: bool) -> None:
        path = f"/api/v1/namespaces/{NAMESPACE}/pods/{backend_pod(self.node)}/status"
        change = {"status": {"conditions": [{"type": "Ready", "status": str(ready)}]}}
        await trio.to_thread.run_sync(self._cluster.kubelet.api.merge, path, change)


def measure(cluster: Cluster, addresses: list[str], seconds: float, count: int) -> subprocess.Popen[str]:
    """Start the client for one run.  It writes a line when the event may begin, and waits for one."""
    command = [sys.executable, str(Path(__file__).parent / "open_connections.py"), "--runs", "1"]
    command += ["--limit", "10"]  # the lab never drops a dead node's pods, so an outage may not end
    command += ["--count", str(count), "--seconds", str(seconds), "echo begin >&2; read answer"]
    client = ["ip", "netns", "exec", cluster.lan.client.netns, *command, *addresses]
    pipe = subprocess.PIPE
    return subprocess.Popen(client, stdin=pipe, stdout=pipe, stderr=pipe, text=True)


async def play(cluster: Cluster, options: argparse.Namespace) -> None:
    await cluster.start(lambda text: print(text, file=sys.stderr))
    found = await cluster.addresses()
    texts = [address for service in SERVICES for address in found[service.name]]
    addresses = [f"[{text}]:80" if ":" in text else f"{text}:80" for text in texts]
    stage = Stage(cluster, texts[0])
    await trio.sleep(5.0)  # kube-proxies and shares
    results: dict[str, list[dict[str, Any]]] = defaultdict(list)
    for run in range(1, options.runs + 1):
        for event, following in zip(options.events, (*options.events[1:], ""), strict=True):
            await stage.prepare(event)
            client = measure(cluster, addresses, 2.0, options.count)
            assert client.stdin is not None
            assert client.stderr is not None
            await trio.to_thread.run_sync(client.stderr.readline)
            begin = time.monotonic()
            await stage.act(event)
            took = time.monotonic() - begin
            client.stdin.write("done\n")
            output, _ = await trio.to_thread.run_sync(client.communicate)
            result = json.loads(output.splitlines()[0])
            dead = stage.node if event in ("owner", "other") else ""
            elsewhere = {
                name: number
                for name, number in result["ended"].items()
                if re.findall(r"node-\d+", name)[-1:] != [dead]
            }
            result["elsewhere"] = sum(elsewhere.values())
            results[event].append(result)
            print(
                f"{time.strftime('%T')} run {run}, {event} {stage.node}: {sum(result['ended'].values())} of "
                f"{result['open']} ended {result['reasons'] or ''}, {result['elsewhere']} elsewhere "
                f"{elsewhere or ''}, "
                f"last reset after {result['last_reset']} s, pause {result['pause']} s, "
                f"{result['failed']} new ones failed until "
                f"{Duration(result['outage'], result['still_down'])}, "
                f"event {took:.1f} s, load {result['load']}",
                flush=True,
            )
            if following != "undrain":
                await stage.undo(event)
    for event, all_runs in results.items():
        ended = [sum(result["ended"].values()) for result in all_runs]
        outages = [Duration(result["outage"], result["still_down"]) for result in all_runs]
        elsewhere = max(result["elsewhere"] for result in all_runs)
        pause = max(result["pause"] for result in all_runs)
        print(
            f"{event}, {len(all_runs)} runs: {median(ended):g} / {max(ended)} of {options.count * 4} ended, "
            f"{elsewhere} elsewhere, new connections fail for {summarize(outages)}, "
            f"longest pause {pause} s, last reset after {max(result['last_reset'] for result in all_runs)} s"
        )


def parse_events(text: str) -> tuple[str, ...]:
    events = tuple(text.split(","))
    if not all(event in EVENTS or HICCUP.fullmatch(event) for event in events):
        raise argparse.ArgumentTypeError(f"only {', '.join(EVENTS)} and such as {HICCUPS[0]} are possible")
    return events


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument(
        "--count", type=int, default=75, help="open connections to each of the four addresses"
    )
    parser.add_argument("--balance", action="store_true")
    parser.add_argument("--bgp", action="store_true", help="behind a router")
    parser.add_argument("--kube", action="store_true", help="with a real API server and kube-proxy")
    add_plugin_flags(parser)
    parser.add_argument("--logs", type=Path, help="copy the programs' logs to this directory")
    parser.add_argument("--events", type=parse_events, default=EVENTS + HICCUPS)
    options = parser.parse_args()
    if options.bgp:  # a route has no owner
        options.events = tuple(event for event in options.events if event != "rebalance")
    if not options.plugin:
        options.events = tuple(event for event in options.events if event != "plugin")
    check_machine()
    try:
        with run_directory.create() as run:
            settings = ClusterSettings(
                3, SERVICES, balance=options.balance, router="frr" * options.bgp,
                kube=kube.programs(print) if options.kube else None,
                kube_proxy=options.kube and not options.plugin, plugin=plugin_of(options),
            )  # fmt: skip
            try:
                trio.run(play, Cluster(run, settings), options)
            finally:
                if options.logs:
                    shutil.copytree(run.directory / "logs", options.logs, dirs_exist_ok=True)
    except LabError as problem:
        print(problem, file=sys.stderr)
        return 1
    print(f"load {os.getloadavg()[0]:.1f}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
