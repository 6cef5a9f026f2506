"""Runs the `AwayNodes` of speaker a against scripted gossip and scripted kernels, without a cluster."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from msgspec.structs import replace

from speaker.dataplane.peers.away_nodes import AwayNodes
from speaker.dataplane.peers.peer import Peer
from speaker.dataplane.peers.pinger import ROUTED, Target
from speaker.dataplane.peers.takeover_wait import TakeoverWait

CRASHED = {"reachable": False}
STOPPING = {"reachable": False, "stopping": True, "has_announced_stop": True}
LEFT = {"reachable": False, "has_left": True, "has_announced_stop": True}


def on_lan(name: str) -> Target:
    return Target(f"LAN address of {name}".encode(), f"MAC address of {name}".encode())


def in_gossip(name: str) -> Target:
    return Target(f"gossip address of {name}".encode(), b"")


def name_nodes(count: int) -> list[str]:
    """Return the peers of a in a cluster of `count` nodes.  The first is b."""
    return ["b", *(f"n{number}" for number in range(count - 2))]


class Observer:
    """Speaker a.  Each other node has an address on a's LAN, and a gossip address behind a router."""

    def __init__(self, peers: Iterable[str] = "bc", *, hiccup_time=0.0, has_persistence=False) -> None:
        self.wait = TakeoverWait("a", hiccup_time)
        if has_persistence:
            self.wait.with_persistence = {"a", *peers}
        self.nodes = AwayNodes("a", 300.0, self.wait)
        self.now = 0.0
        self.leaving: set[str] = set()
        self.silent: set[str] = set()
        """The nodes whose kernel does not reply."""
        self.silent_on_lan: set[str] = set()
        self.pings: defaultdict[str, list[float]] = defaultdict(list)
        """The times of each node's pings in the last `run`."""
        self.port_tests: list[float] = []
        self.gossip(*peers)

    @property
    def away(self) -> set[str]:
        return set(self.nodes.macs_by_away_node)

    @property
    def working(self) -> set[str]:
        """The nodes that keep their VIPs."""
        return self.away | self.nodes.running_speakers

    def gossip(self, *names: str, **state) -> None:
        """Report these speakers with the given fields of `Peer`; by default, as running."""
        peers = (Peer(name, (on_lan(name),), gossip_address=in_gossip(name).address) for name in names)
        self.nodes.update([replace(peer, **state) for peer in peers], self.leaving, self.now)

    def power_off(self, *names: str) -> None:
        self.silent.update(names)
        self.gossip(*names, **CRASHED)

    def power_on(self, *names: str) -> None:
        self.silent.difference_update(names)
        self.gossip(*names)

    def make_away(self, name: str) -> None:
        self.gossip(name, **CRASHED)
        self.run(5.0)

    def report_away(self, name: str) -> None:
        """Let a peer report a node as away."""
        self.nodes.handle_away_report(name, on_lan(name), self.now)
        self.gossip()

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        self.pings.clear()
        while (due_at := self.nodes.next_deadline()) < end:
            self.now = max(self.now, due_at)
            for name in self.nodes.tick(self.now):
                self._ping(name)
        self.now = end

    def _ping(self, name: str) -> None:
        self.pings[name].append(self.now)
        if self.nodes.take_port_test(name, self.now):
            self.port_tests.append(self.now)
        if name not in self.silent:
            self.nodes.handle_reply(in_gossip(name), ROUTED)
            if name not in self.silent_on_lan:
                self.nodes.handle_reply(on_lan(name), "eth0")
