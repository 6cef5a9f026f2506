"""Builds short histories.  They last a minute, and all nodes answer unless a story says otherwise."""

from __future__ import annotations

from lab.nemesis.events import Event, Kind
from lab.nemesis.health import Health
from lab.nemesis.history import (
    BrokenConnection,
    EventRun,
    FlowStart,
    Frame,
    Heartbeat,
    History,
    LostDatagram,
    PodChange,
    Restart,
)
from lab.nemesis.network import Network
from lab.nemesis.verdict import explain_harm

VIP = "192.0.2.1"
PORT = 2000
A, B, C = "node-1", "node-2", "node-3"


class Story:
    """One flow, which is opened at 1 s unless `opened_at` says otherwise."""

    def __init__(self, protocol, *, any_pod=False, opened_by="", opened_at=1.0, **network):
        self.history = History(7, Network(**network), 0.0, 60.0, {VIP} if any_pod else set())
        self.history.flow_starts.append(FlowStart(opened_at, PORT, protocol, VIP, opened_by))
        self.history.heartbeats = [Heartbeat(tick / 10, node, 4) for tick in range(600) for node in (A, B, C)]
        self._data = "D" if protocol == "TCP" else ""
        self._number, self._pod, self._answered = 100, "", 0.0

    def silence(self, node, begin, end):
        heard = self.history.heartbeats
        self.history.heartbeats = [each for each in heard if each.node != node or not begin < each.at < end]

    def act(self, kind, node, begin, end):
        self.history.event_runs.append(EventRun(begin, end, Event(0.0, kind, node)))

    def restart(self, kind, node, begin, end):
        self.history.restarts.append(Restart(begin, end, Event(0.0, kind, node)))

    def fail(self, node, begin, end, kind=Kind.CUT):
        self.act(kind, node, begin, end)
        self.silence(node, begin, end)

    def send(self, at, owner, *hops, size=100, flags=None):
        """`hops`: sender, receiver and TTL of each frame between nodes."""
        flags = self._data if flags is None else flags
        for step, (sender, receiver, ttl) in enumerate([("client", owner, 64), *hops]):
            frame = Frame(at + step / 1e4, PORT, sender, receiver, True, ttl, size, flags, self._number)
            self.history.frames.append(frame)

    def answer(self, at, server, flags):
        self.history.frames.append(Frame(at, PORT, server, "client", False, 64, 99, flags, 0, self._number))

    def exchange(self, at, server, *, pod=None, owner=None, flags=None):
        self.send(at, owner or server, flags=flags)
        self._number += 1
        self.answer(at + 0.001, server, self._data)
        if (pod or server) != self._pod:
            self.history.pod_changes.append(PodChange(at + 0.01, PORT, pod or server, self._answered))
        self._pod, self._answered = pod or server, at

    def lose(self, at, owner, *hops, size=100):
        self.send(at, owner, *hops, size=size)
        self.history.lost_datagrams.append(LostDatagram(at, PORT, self._number))
        self._number += 1

    def reset(self, at, owner, *hops):
        self.send(at, owner, *hops)
        self.answer(at + 0.001, owner, "R")
        self.history.broken_connections.append(BrokenConnection(at + 0.01, PORT, "Connection reset by peer"))

    def judge(self):
        """Return the kinds of the unexplained harms, and then the names of the limits that were needed."""
        unexplained, allowed = explain_harm(self.history, Health(self.history))
        return [*(harm.kind for harm in unexplained), *allowed]
