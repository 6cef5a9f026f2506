"""Runs a small gossip cluster on loopback addresses, with members in Go and in Python."""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, Final

import trio

from tests.e2e.interop.peer import Peer
from tests.e2e.interop.stage import Programs
from tests.tools.places import free_port, loopback_network

PORT: Final = 17946

FAST: Final[Mapping[str, Any]] = {
    "ProbeInterval": "500ms",
    "ProbeTimeout": "250ms",
    "GossipInterval": "100ms",
    "PushPullInterval": "2s",
    "TCPTimeout": "20s",
    "SuspicionMult": 3,
    "SuspicionMaxTimeoutMult": 2,
    "GossipToTheDeadTime": "15s",
}
"""Settings with short times, so that a test takes only seconds, but long enough for a busy machine."""

ALIVE_SECONDS: Final = 60.0
MESSAGE_SECONDS: Final = 30.0
CRASH_SECONDS: Final = 60.0
"""The longest time for each step, on a busy machine.  Usually it takes a fraction."""


@dataclass(frozen=True, slots=True)
class Wire:
    """The settings of a cluster for encryption, compression and label."""

    name: str
    secret_key: str | None = None
    label: str = ""

    @property
    def start(self) -> dict[str, Any]:
        fields: dict[str, Any] = {"settings": {"Label": self.label} if self.label else {}}
        if self.secret_key:
            fields["secret_key"] = self.secret_key
        return fields


KEY_128: Final = bytes(range(16)).hex()
KEY_256: Final = bytes(range(100, 132)).hex()

PLAIN: Final = Wire("plain")
WIRES: Final = (
    PLAIN,
    Wire("aes128", secret_key=KEY_128),
    Wire("aes256", secret_key=KEY_256),
    Wire("label", label="blue"),
    Wire("label+aes256", secret_key=KEY_256, label="blue"),
)

_numbers = itertools.count(1)


@dataclass
class Cluster:
    """The members of one cluster, each with its own loopback address."""

    programs: Programs
    nursery: trio.Nursery
    start_fields: Mapping[str, Any]
    peers: dict[str, Peer] = field(default_factory=dict)
    fields: dict[str, dict[str, Any]] = field(default_factory=dict)
    number: int = field(default_factory=lambda: next(_numbers))
    ipv6: bool = False
    """The members share ::1, the only IPv6 loopback address, and have different ports."""

    def free_host(self) -> str:
        """Return an address of the cluster's subnet that no member has."""
        return f"{loopback_network()}.{self.number}.{len(self.peers) + 1}"

    async def start(self, kind: str, name: str, *, as_name: str | None = None, **fields: Any) -> Peer:
        """Start a member.  `kind` is in `PYTHON_PEERS`, or a version of hashicorp/memberlist."""
        host, port = ("::1", free_port()) if self.ipv6 else (self.free_host(), PORT)
        peer = Peer(name, host, port, self.programs[kind])
        await peer.open(self.nursery)
        self.peers[name] = peer
        self.fields[name] = {**self.start_fields, **fields}
        self.fields[name]["settings"] = {
            **FAST,
            **self.start_fields.get("settings", {}),
            **fields.get("settings", {}),
            "Name": as_name or name,
            "BindAddr": host,
            "BindPort": port,
        }
        await peer.call("start", **self.fields[name])
        return peer

    async def restart(self, peer: Peer) -> None:
        """Start a member again that has ended, with the same name and address."""
        await peer.wait_gone()
        await peer.open(self.nursery)
        await peer.call("start", **self.fields[peer.name])

    def others(self, peer: Peer) -> list[Peer]:
        return [other for other in self.peers.values() if other is not peer]


@asynccontextmanager
async def open_cluster(
    programs: Programs, start_fields: Mapping[str, Any], *, ipv6: bool = False
) -> AsyncIterator[Cluster]:
    """Yield a cluster.  Its processes end with the block."""
    async with trio.open_nursery() as nursery:
        cluster = Cluster(programs, nursery, start_fields, ipv6=ipv6)
        try:
            yield cluster
        finally:
            for peer in cluster.peers.values():
                peer.kill()
            with trio.CancelScope(shield=True):
                for peer in cluster.peers.values():
                    await peer.wait_gone()
            nursery.cancel_scope.cancel()


async def all_alive(peers: Iterable[Peer], *, since: Mapping[str, int] | None = None) -> None:
    """Wait until all members have reported that all others are alive."""
    peers = list(peers)
    for observer, subject in itertools.permutations(peers, 2):
        mark = since[observer.name] if since else 0
        await observer.expect("join", about=subject.name, since=mark, within=ALIVE_SECONDS)


async def all_see(
    kind: str, subject: Peer, observers: Iterable[Peer], marks: Mapping[str, int], within: float
) -> None:
    """Wait until all observers have reported this event about the subject since their marks."""
    for observer in observers:
        await observer.expect(kind, about=subject.name, since=marks[observer.name], within=within)


def marks(peers: Iterable[Peer]) -> dict[str, int]:
    return {peer.name: peer.mark() for peer in peers}


def departures(peer: Peer, since: int = 0) -> list[str]:
    """Return the names of the members that have left or died since the mark."""
    return [event["node"]["name"] for event in peer.seen("leave", since)]
