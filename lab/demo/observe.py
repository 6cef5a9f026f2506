"""Takes snapshots of a lab cluster, and decides whether it is steady: fully recovered from the last fault.

The demo, the tests and the benchmarks wait for that before and after each fault.  A snapshot has the
`/status` of each speaker, and what the test client sees of each VIP.  A VIP's owner is the node whose MAC
address is in the ARP or NDP replies.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

import trio

from crier.election.ranking import Reason
from lab.client.prober import ProbedVip, Prober, VipSegments, VipView
from lab.cluster import Cluster
from lab.errors import LabError

INTERVAL: Final = 0.25
HISTORY: Final = 60.0
"""Seconds for which a snapshot says which nodes replied."""
MIN_LOSSLESS_TIME: Final = 1.0
"""Seconds without a lost probe that a VIP needs before the lab counts as steady."""


@dataclass(frozen=True, slots=True)
class Member:
    """A node as one speaker knows it from gossip."""

    name: str
    state: str
    reachable: bool


@dataclass(frozen=True, slots=True)
class SpeakerVip:
    """A VIP as one speaker reports it."""

    address: str
    owner: str | None
    answering: bool
    """True if this speaker responds to ARP or NDP for the VIP."""
    is_temporary: bool = False
    """True if this speaker hands the VIP back if its former node has only paused."""


@dataclass(frozen=True, slots=True)
class SpeakerStatus:
    """The fields of a speaker's `/status` document that the lab uses."""

    node: str
    joined: bool
    synced: bool
    members: tuple[Member, ...]
    vips: Mapping[str, SpeakerVip]
    fails_over: tuple[bool, ...] = ()
    """For each BGP session, whether BFD is up or failover by gossip is in effect."""
    balancing: frozenset[str] | None = None
    """The nodes that can serve connections of other nodes; None without `--balance`."""
    keeping: frozenset[str] = frozenset()
    """The nodes with connection persistence."""
    is_held_down: bool = False
    """True if the node has failed so often that failover by gossip lets the router avoid it for a while."""

    @property
    def reachable(self) -> frozenset[str]:
        return frozenset(member.name for member in self.members if member.reachable)


def decode_status(document: Mapping[str, Any]) -> SpeakerStatus:
    """Decode a speaker's `/status` document.  Raises LabError if a field is missing or invalid."""
    try:
        return SpeakerStatus(
            node=str(document["node"]),
            joined=bool(document["joined"]),
            synced=bool((document.get("controlplane") or {}).get("synced", False)),
            members=tuple(
                Member(str(m["name"]), str(m["state"]), bool(m["reachable"]))
                for m in document["members"] or ()
            ),
            vips={
                str(vip["address"]): SpeakerVip(
                    str(vip["address"]),
                    vip["owner"],
                    bool(vip["answering"]),
                    vip.get("reason") == Reason.TEMPORARY,
                )
                for vip in document["vips"] or ()
            },
            is_held_down=any(each.get("held_down") for each in document.get("bgp", ())),
            fails_over=tuple(
                each["bfd"] == "Up" or bool(each.get("med") and not each["failover_problem"])
                for each in document.get("bgp", ())
            ),
            balancing=frozenset(str(m["name"]) for m in document["members"] or () if m.get("balances"))
            if document.get("balancing", {}).get("enabled")
            else None,
            keeping=frozenset(str(m["name"]) for m in document["members"] or () if m.get("keeps")),
        )
    except (KeyError, TypeError, AttributeError) as problem:
        raise LabError(f"a speaker's /status is not as documented: {problem!r}") from None


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The state of all speakers and of the client at one moment."""

    begun_at: float
    """Time at which the snapshot was started."""
    speakers: Mapping[str, SpeakerStatus | None]
    """The status of the speaker on each node; None if it did not respond."""
    vips: Mapping[str, VipView]
    """The state of each VIP, as the client sees it."""
    segments: Mapping[str, VipSegments] = field(default_factory=dict)
    routed: bool = False
    """True if there is a router.

    Then `VipView.owners` are the nodes to which it sends packets, usually all.
    """
    connections: Mapping[str, int] = field(default_factory=dict)
    """The number of open connections to the pods of each node."""


def find_client_problem(
    snapshot: Snapshot,
    live: frozenset[str],
    without_speaker: frozenset[str] = frozenset(),
    cordoned: frozenset[str] = frozenset(),
) -> str | None:
    """Return the first problem that the client sees, as a sentence, or None.  See `find_problem`."""
    for address, vip in snapshot.vips.items():
        if remaining := cordoned.intersection(vip.owners):
            return f"{address} has not left the cordoned {', '.join(sorted(remaining))} yet"
        if snapshot.routed:
            held_down = {node for node, status in snapshot.speakers.items() if status and status.is_held_down}
            if missing := live - cordoned - held_down - set(vip.owners):
                return f"the router does not send packets for {address} to {', '.join(sorted(missing))}"
            if failed_nodes := set(vip.owners) - live:
                return f"the router still sends packets for {address} to {', '.join(sorted(failed_nodes))}"
        elif not vip.owners:
            return f"no node answers for {address}"
        elif len(vip.owners) > 1:
            return f"{' and '.join(vip.owners)} answer for {address}"
        elif vip.owners[0] not in live | without_speaker:
            return f"{vip.owners[0]} still answers for {address}"
        if vip.good_since is None or snapshot.begun_at - vip.good_since < MIN_LOSSLESS_TIME:
            return f"test packets to {address} are lost"
    return None


def find_problem(
    snapshot: Snapshot,
    live: frozenset[str],
    without_speaker: frozenset[str] = frozenset(),
    cordoned: frozenset[str] = frozenset(),
) -> str | None:
    """Return why the lab is not steady; None if it is steady.

    The lab is steady if
    - each running speaker reaches all other running speakers and no others, and passes connections on to them
      if it has `--balance`,
    - exactly one node responds for each VIP, and all speakers report this node as the owner,
    - no VIP is about to return to a node that has paused,
    - the client has lost no probe for `MIN_LOSSLESS_TIME`.

    With a router, the second condition is that the router sends packets to all running nodes and no others,
    and BFD or failover by gossip is up.

    `live`: the nodes with a running speaker.  `without_speaker`: the other nodes that run.  They keep their
    VIPs, and the speaker of one other node responds with their MAC address (proxy ARP).
    `cordoned`: the nodes in `live` that must give up their VIPs and routes, if that resets no connection.
    """
    for node in sorted(live):
        status = snapshot.speakers.get(node)
        if status is None:
            return f"the speaker of {node} does not answer yet"
        if not status.joined or not status.synced:
            return f"the speaker of {node} is still joining"
        if missing := live - status.reachable:
            return f"{node} does not reach {', '.join(sorted(missing))}"
        if failed_nodes := status.reachable - live:
            return f"{node} still reports as reachable: {', '.join(sorted(failed_nodes))}"
        if status.balancing is not None and (missing := live - status.balancing):
            return f"{node} passes no connection on to {', '.join(sorted(missing))} yet"
        if not live <= status.keeping:
            cordoned = frozenset()
    if client_problem := find_client_problem(snapshot, live, without_speaker, cordoned):
        return client_problem
    for node in sorted(live):
        status = snapshot.speakers[node]
        assert status is not None
        if snapshot.routed:
            if set(status.fails_over) != {True}:
                return f"BFD or failover by gossip between {node} and the router is not up yet"
            continue
        for address, vip in snapshot.vips.items():
            reported = status.vips.get(address)
            if reported is None:
                return f"{node} does not know {address} yet"
            if (reported.owner,) != vip.owners:
                return (
                    f"{node} reports {reported.owner} as the owner of {address}, but {vip.owners[0]} answers"
                )
            if vip.owners[0] not in without_speaker and reported.answering != (node == vip.owners[0]):
                return f"{node} {'still' if reported.answering else 'does not'} answer for {address}"
    return _find_returning_vip(snapshot) if live == snapshot.speakers.keys() else None


def _find_returning_vip(snapshot: Snapshot) -> str | None:
    for node, status in snapshot.speakers.items():
        for vip in status.vips.values() if status else ():
            if vip.is_temporary:
                return f"{node} has not handed {vip.address} back yet"
    return None


def find_misplaced_vip(
    snapshot: Snapshot, first_owners: Mapping[str, str], healthy_nodes: frozenset[str]
) -> str | None:
    """Return which VIP of MetalLB has yet to move, as a sentence, or None.

    MetalLB's speakers have no status.  But MetalLB puts each VIP on its first owner whenever that is healthy.
    """
    for address, first_owner in first_owners.items():
        if (first_owner in snapshot.vips[address].owners) != (first_owner in healthy_nodes):
            direction = "to" if first_owner in healthy_nodes else "from"
            return f"{address} has not moved {direction} {first_owner} yet"
    return None


class Observer:
    """Takes a snapshot of the lab every `INTERVAL` seconds."""

    def __init__(
        self, cluster: Cluster, prober: Prober, vips: Iterable[ProbedVip], started_at: float
    ) -> None:
        self._cluster = cluster
        self._prober = prober
        self._started_at = started_at
        self.vips = tuple(vips)
        self.latest: Snapshot | None = None
        self._fresh = trio.Event()

    async def run(self) -> None:
        while True:
            await self.take_snapshot()
            await trio.sleep(INTERVAL if len(self._cluster.lan.nodes) <= 5 else INTERVAL * 2)

    async def take_snapshot(self) -> Snapshot:
        begun_at = time.monotonic()
        speakers: dict[str, SpeakerStatus | None] = dict.fromkeys(self._cluster.lan.nodes)

        async def read_status(node: str) -> None:
            document = await self._cluster.status(node)
            speakers[node] = None if document is None else decode_status(document)

        async with trio.open_nursery() as nursery:
            for node in self._cluster.lan.nodes if self._cluster.runs_crier else ():
                nursery.start_soon(read_status, node)
        states = await self._prober.state()
        segments = await self._prober.segments(max(self._started_at, begun_at - HISTORY))
        routed = self._cluster.router is not None
        connections = await self._prober.open_connections()
        self.latest = Snapshot(begun_at, speakers, states, segments, routed, connections)
        self._fresh.set()
        self._fresh = trio.Event()
        return self.latest

    async def after(self, moment: float) -> Snapshot:
        """Wait for the first snapshot that was started after `moment`, and return it."""
        while self.latest is None or self.latest.begun_at <= moment:
            await self._fresh.wait()
        return self.latest
