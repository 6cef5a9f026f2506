"""Stories for simulated speakers: accidents of all kinds in any order, and the rules that must always hold.

A host on each side of a partition asks for the VIPs all the time.  It must find exactly one living node,
except for a moment after an accident and during a handover.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import msgspec

from memberlist.failover_time import DEFAULT_FAILOVER_TIME
from speaker.dataplane.peers.away_nodes import HUNG_TIME
from speaker.dataplane.peers.peer import Peer
from speaker.ipc.availability import Serving
from speaker.ipc.messages import DesiredState, Vip
from tests.speaker.speaker_simulation import Speaker, SpeakerSimulation

NOT_READY_AFTER: Final = 40.0
"""Seconds after which Kubernetes reports a silent node as not ready."""
BOOT_TIME: Final = 5.0
"""Shortest time in seconds from a power-off until the node's kernel replies to pings again."""
NOTICE_TIME: Final = 0.1
"""Seconds until a speaker notices that another one goes on after a pause, or that a partition has ended."""
UPDATE_TIME: Final = 0.5
"""Longest time in seconds until a speaker receives a change from the API server."""
RECORD_AFTER: Final = 3.0
"""Seconds after which the controller records the node that has a VIP, if it is not the first candidate."""
RECORD_INTERVAL: Final = 0.5
START_TIME: Final = 1.0
"""Longest time in seconds in which speakers that start together find the node of a VIP."""
CONNECT_TIME: Final = 5.0
"""Longest time in seconds until a speaker reaches the API server again after a partition."""
PAUSES: Final = (0.05, 0.15, 0.3, 0.5, 1.0, 2.0, 5.0, 12.0)
"""Average seconds between two events of a story."""
FAILOVER_TIMES: Final = (DEFAULT_FAILOVER_TIME, DEFAULT_FAILOVER_TIME, 0.02, 0.05, 0.3)
SELF_CHECK_INTERVAL: Final = 5.0
"""Much shorter than by default, so that self-checks meet the accidents."""
BPF_DELAYS: Final = (0.0, 0.0, 0.3, 2.0, 7.0)
"""Seconds until the BPF program of a new speaker is ready.  No speaker waits for as long as the last one."""


class Story(SpeakerSimulation):
    """A simulated cluster with an API server, and a diary of what happened."""

    def __init__(self, seed: int, *, is_placed: bool = False) -> None:
        """`is_placed`: True if MetalLB's election must not be drawn."""
        self.rng = random.Random(f"story {seed}")
        self.api_works = True
        self.away: set[str] = set()
        """Nodes without a running speaker."""
        self.booting: set[str] = set()
        """Nodes whose kernel replies to pings, but forwards no packets yet."""
        self.cordoned: set[str] = set()
        self._left_while_away: set[str] = set()
        """Nodes that were cordoned while their speaker stopped or did not run.  They may lose their VIPs
        until it runs again."""
        self._uncordoned: dict[str, float] = {}
        """Time at which each node was uncordoned last."""
        self.diary: list[tuple[float, str]] = []
        self.lost_for_no_reason: list[tuple[str, float, str]] = []
        """VIP, time and node whenever a node lost a VIP that it should have kept."""
        self._orders: list[tuple[float, str, str]] = []
        """Time, VIP and first candidate of each order that the API server got."""
        self._came: dict[tuple[str, str], float] = {}
        """The time at which each VIP came to each of its owners."""
        self._without_record: set[tuple[str, str]] = set()
        """Each VIP and owner that got it when no speaker had a record.  It waits for the first candidate."""
        self._forgotten: dict[tuple[str, frozenset[str]], float] = {}
        """For each VIP and side whose node no speaker remembers, the time since which one can respond."""
        self._healed_at = -math.inf
        """The end of the last partition."""
        self._rivals: dict[str, set[str]] = {}
        """The nodes that had each VIP on both sides of the last partition.  Only one of them keeps it."""
        self._gone: dict[str, float] = {}
        """The time at which the speaker of each node failed or stopped last."""
        self._hung_at: dict[str, float] = {}
        """The time at which the speaker of each node hung last."""
        self._came_up: dict[str, float] = {}
        """The time at which the speaker of each node started last."""
        size = self.rng.choice((2, 3, 3, 3, 4, 5))
        self.api_side = frozenset(f"n{number}" for number in range(size))
        """The nodes on the side of a partition where the API server is."""
        self.disconnected: set[str] = set()
        """Nodes that had no connection to the API server and have not connected again."""
        stand_in_time = self.rng.choice((300.0, 300.0, 10.0))
        super().__init__(
            seed=seed,
            size=size,
            vips=2,
            stand_in_time=stand_in_time,
            failover_time=self.rng.choice(FAILOVER_TIMES),
            without_persistence=((), self.api_side, (), {"n1"})[seed % 4],
            self_check_interval=SELF_CHECK_INTERVAL,
            lateness=self.rng.choice((0.0, 0.0, 0.02, 0.05)),
            equal=self.rng.random() < 0.5 or is_placed,
        )
        self._others_since: dict[str, tuple[str, float]] = {}
        """For each VIP that another node than the first candidate has: that node, and since when."""
        self.at(RECORD_INTERVAL, self._record)
        self.run(4.0)
        for record in (self.outages, self.overlaps, self.moves, self.lost_for_no_reason):
            record.clear()
        self.network.loss = self.rng.choice((0.0, 0.0, 0.01, 0.03))

    def play_faults(self) -> None:
        """Let accidents happen, then repair everything."""
        for _ in range(self.rng.randrange(3, 12)):
            self._play_one_fault()
            self.run(self.rng.uniform(0.5, 1.5) * self.rng.choice(PAUSES))
        self.network.loss = 0.0
        self._repair()
        self.run(BOOT_TIME + max(BPF_DELAYS) + 6.0)

    def _repair(self) -> None:
        if len(self.sides) > 1:
            self.heal()
        self._uncordoned.update(dict.fromkeys(self.cordoned, self.now))
        self.cordoned.clear()
        self._return_api()
        for name in sorted(self.away):
            self._start(name)

    def _play_one_fault(self) -> None:
        up = [name for name in self.running if name not in self.away]
        node = self.rng.choice(self._names)
        events: list[tuple[int, str, Callable[[], None]]] = [
            (2, f"cordon or uncordon {node}", partial(self._cordon, node)),
            (2, "another order", self._reorder),
            (3, "pods move", self._move_pods),
        ]
        if self.api_works:
            events.append((1, "API server away", self._stop_api))
        else:
            events.append((4, "API server back", self._return_api))
        if len(self.sides) > 1:
            events.append((4, "partition ends", self.heal))
        else:
            events.append((2, "partition", self._separate))
        if up:
            victim = self.rng.choice(up)
            events += [
                (6, f"SIGKILL {victim}", partial(self._kill, victim)),
                (4, f"SIGTERM {victim}", partial(self._terminate, victim)),
                (2, f"freeze {victim}", partial(self._pause, victim)),
                (3, f"power-off {victim}", partial(self._power_off, victim)),
            ]
        if self.away:
            name = self.rng.choice(sorted(self.away))
            events.append((10, f"start {name}", partial(self._start, name)))
            if name not in self.dead_nodes:
                events.append((2, f"power-off {name}", partial(self._power_off, name)))
        _, what, action = self.rng.choices(events, [weight for weight, _, _ in events])[0]
        self.diary.append((self.now, what))
        action()

    # ------------------------------------------------------------------------------------- accidents

    def _kill(self, name: str) -> None:
        self.away.add(name)
        self._note_absence(name)
        self.crash(name)

    def _terminate(self, name: str) -> None:
        self.away.add(name)
        self._note_absence(name)
        if name in self.cordoned:
            self._left_while_away.add(name)
        self.stop(name)

    def _note_absence(self, name: str) -> None:
        """Record that a speaker is away.  The others may not have noticed a short return."""
        if self.now - self._came_up.get(name, -math.inf) >= START_TIME:
            hangs = self.now < self.hosts[name].frozen_until
            self._gone[name] = self._hung_at[name] if hangs else self.now

    def _pause(self, name: str) -> None:
        seconds = self.rng.choice((0.1, 0.4, 1.0, 3.0))
        if self.now >= self.hosts[name].frozen_until:
            self._hung_at[name] = self.now
        self.freeze(name, seconds)
        self._look()
        self.at(seconds, self._look)

    def _power_off(self, name: str) -> None:
        self.away.add(name)
        self.booting.discard(name)
        self.power_off(name)
        self.at(NOT_READY_AFTER, self._publish)

    def _separate(self) -> None:
        names = self.rng.sample(self._names, len(self._names))
        middle = self.rng.randrange(1, len(names))
        self.api_side = frozenset(self.rng.choice((names[:middle], names[middle:])))
        self.disconnected.update(set(names) - self.api_side)
        self.partition(names[:middle], names[middle:])
        if middle == 1 and names[0] not in self.api_side:
            self.unplugged = frozenset(names[:1])

    def heal(self) -> None:
        self._healed_at = self.now
        for vip in self.state.vips:
            claims = {
                one.answering.get(vip.address, "")
                for name, one in self.speakers.items()
                if one.host.running or not self._has_failed(name)
            }
            self._rivals[vip.address] = claims - {""}
        super().heal()
        self.api_side = frozenset(self._names)
        for name in sorted(self.disconnected):
            self.at(self.rng.uniform(0.0, CONNECT_TIME), partial(self._connect, name))

    def _connect(self, name: str) -> None:
        if name in self.api_side:
            self.disconnected.discard(name)
            self._receive(name)

    def _start(self, name: str) -> None:
        """Start the speaker.  A node without power boots first."""
        if name in self.dead_nodes and name not in self.booting:
            self.at(BOOT_TIME - 1.0, partial(self._boot, name))
            self.at(BOOT_TIME, partial(self._open, name))
        else:
            self._open(name)

    def _boot(self, name: str) -> None:
        if name in self.dead_nodes:
            self.booting.add(name)
            self.hosts[name].powered = True

    def _open(self, name: str) -> None:
        """Open gossip, which needs a desired state from the API server."""
        powered = name not in self.dead_nodes or name in self.booting
        if self._reaches_api(name) and powered and name in self.away and not self.hosts[name].running:
            if name in self.booting:  # Kubernetes reports that it is ready again
                self._uncordoned[name] = self.now
                self._publish()
            self.away.discard(name)
            self._left_while_away.discard(name)
            self.booting.discard(name)
            self._came_up[name] = self.now
            self.bpf_delay = self.rng.choice(BPF_DELAYS)
            self.diary.append((self.now, f"{name} is up, and its BPF program after {self.bpf_delay:g} s"))
            self.start(name)
        elif name in self.away and powered:
            self.at(0.5, partial(self._open, name))

    # ------------------------------------------------------------------------------------ API server

    def _reaches_api(self, name: str) -> bool:
        return self.api_works and name not in self.disconnected

    def _stop_api(self) -> None:
        self.api_works = False

    def _return_api(self) -> None:
        self.api_works = True
        self._publish()

    def _cordon(self, name: str) -> None:
        self.cordoned ^= {name}
        if name in self.away:
            self._left_while_away.add(name)
        if name not in self.cordoned:
            self._uncordoned[name] = self.now
        self._publish()

    def _reorder(self) -> None:
        """Change the order of a VIP's candidates."""
        vip = self.rng.choice(self.state.vips)
        self._set_candidates(vip, self.rng.sample(vip.candidates, len(vip.candidates)))

    def _move_pods(self) -> None:
        """Change the nodes with endpoints, which are the candidates with the policy Local.

        Often there is none for a moment, and only some speakers see that.
        """
        index = self.rng.randrange(len(self.state.vips))
        names = self.rng.sample(self._names, self.rng.randint(1, len(self._names)))
        if gap := self.rng.choice((0.0, 0.1, 0.3, 2.0)):
            self._set_candidates(self.state.vips[index], ())
        self.at(gap, lambda: self._set_candidates(self.state.vips[index], names))

    def _set_candidates(self, changed: Vip, candidates: Iterable[str]) -> None:
        new = msgspec.structs.replace(changed, candidates=tuple(candidates))
        self._orders.append((self.now, new.address, next(iter(new.candidates), "")))
        self.diary.append((self.now, f"candidates of {new.address}: {' '.join(new.candidates)}"))
        vips = tuple(new if vip is changed else vip for vip in self.state.vips)
        self.state = DesiredState(self.state.generation + 1, vips)
        self._publish()
        self._look()

    def _record(self) -> None:
        """Do the controller's part: a VIP belongs to the node that has had it for a while."""
        self.at(RECORD_INTERVAL, self._record)
        for vip in self.state.vips:
            owners = self._owners(vip.address, self.api_side)
            node, since = self._others_since.pop(vip.address, ("", self.now))
            if not vip.tiers or not self.api_works or len(owners) != 1:
                continue
            (owner,) = owners
            if owner not in vip.candidates[1:]:
                continue
            since = since if owner == node else self.now
            if self.now - since < RECORD_AFTER:
                self._others_since[vip.address] = owner, since
            else:
                self._set_candidates(vip, (owner, *(name for name in vip.candidates if name != owner)))

    def _publish(self) -> None:
        for name in self._names:
            self.at(self.rng.uniform(0.0, UPDATE_TIME), partial(self._receive, name))

    def _receive(self, name: str) -> None:
        speaker = self.speakers[name]
        if not self._reaches_api(name) or not speaker.host.running:
            return
        if self.now < speaker.host.frozen_until:
            self.at(speaker.host.frozen_until - self.now, partial(self._receive, name))
            return
        off = {node for node in self.dead_nodes if node not in self.booting}
        self.leaving = frozenset(self.cordoned | off)
        self._configure(speaker)
        self._look()

    # ------------------------------------------------------------------------------------ observation

    def responders(self, vip: str) -> list[str]:
        return [name for name in super().responders(vip) if self.now >= self.hosts[name].frozen_until]

    def _look_from(self, address: str, side: frozenset[str]) -> None:
        before = self._last.get((address, side), set())
        super()._look_from(address, side)
        after = self._last[address, side]
        view = address, side
        if not self._expects_answer(address, side):
            self._forgotten[view] = math.inf
        elif self._forgotten.get(view) == math.inf:
            self._forgotten[view] = self.now
        elif self.now >= self._forgotten.get(view, math.inf) + START_TIME:
            del self._forgotten[view]
        if before and before.isdisjoint(after) and view not in self._forgotten:
            self.lost_for_no_reason += [
                (address, self.now, node) for node in before if not self._may_lose(node, address)
            ]
        for node in before - after:
            self._came.pop((address, node), None)
            self._without_record.discard((address, node))
        for node in after - before:
            self._came.setdefault((address, node), self.now)
        for name in side.intersection(self.responders(address)):
            record = self.speakers[name].ownership.record(address)
            first = self.speakers[name].ownership.desired_entries(address)[:1]
            if record.version == 1 and first and first[0].candidates[0] != record.node:
                self._without_record.add((address, record.node))

    def _may_lose(self, node: str, address: str) -> bool:
        """Return whether there is a reason for a node to lose a VIP.

        The node has failed, or the API has named another one since the VIP came to it.  Without tiers, the
        first candidate always gets the VIP back.
        """
        is_sticky = any(
            vip.address == address and vip.tiers and node in vip.candidates for vip in self.state.vips
        )
        since = self._came.get((address, node), 0.0) - UPDATE_TIME
        moves = any(vip == address and first != node and at > since for at, vip, first in self._orders)
        is_rival = node in self._rivals.get(address, ()) and len(self._rivals.pop(address)) > 1
        was_cut_off = self.now < self._healed_at + NOTICE_TIME
        moves = moves or (address, node) in self._without_record
        has_failed = self._has_failed(node) or self._record_was_lost(node, address)
        return not is_sticky or moves or has_failed or is_rival or was_cut_off

    def _record_was_lost(self, node: str, address: str) -> bool:
        """Return whether a speaker ended right after it took a VIP, and packet loss hid its record."""
        if not self.network.loss or node not in self.away:
            return False
        owned_for = self._gone.get(node, math.inf) - self._came.get((address, node), -math.inf)
        versions = {name: each.ownership.record(address).version for name, each in self.speakers.items()}
        # A successor that knew the record would have written a higher one.
        return 0 <= owned_for < NOTICE_TIME and versions[node] == max(versions.values())

    def _has_failed(self, node: str) -> bool:
        """Return whether a node keeps no VIP: it has no power, or must not keep VIPs without its speaker."""
        is_cordoned = node in self.leaving or self.now - self._uncordoned.get(node, -math.inf) < UPDATE_TIME
        # The announcement of a stop counts only for the speakers that have got it.
        views = (each.peers.view for each in self.speakers.values() if each.host.running)
        is_announced = all(
            Peer.of(view.members[node]).has_announced_stop for view in views if node in view.members
        )
        away_time = self.flags.stand_in_time if is_announced and self.speakers[node].stops else HUNG_TIME
        return (
            node in self.dead_nodes
            or node in self._left_while_away
            or (node in self.away and self.now - self._gone.get(node, math.inf) >= away_time)
            or (is_cordoned and self._is_absent(node))
        )

    def _is_absent(self, name: str) -> bool:
        """Return whether a speaker does not run, is stopping, or hangs, or did a moment ago."""
        speaker = self.speakers[name]
        back_at = max(speaker.host.frozen_until, self._came_up.get(name, -math.inf))
        return not speaker.host.running or speaker.stops or self.now < back_at + NOTICE_TIME

    def _expects_answer(self, address: str, side: frozenset[str]) -> bool:
        """Return whether the speaker of a candidate on this side could respond.

        The speakers must know which nodes are candidates, but they may know different orders.
        """
        candidates = next(set(vip.candidates) for vip in self.state.vips if vip.address == address)
        running = {name: one for name, one in self.speakers.items() if name in side and one.host.running}
        if any(self._waits_for_hiccup(each, address) for each in running.values()):
            return False
        if not any(each.ownership.record(address).version for each in running.values()) and any(
            each.reached and not each.ownership.has_joined
            for each in running.values()
            if each.name in candidates
        ):
            return (
                False  # after a cold start, the others wait while the first candidate loads its BPF program
            )
        return any(
            self.now >= speaker.host.frozen_until and speaker.ownership.has_joined and not speaker.stops
            for name, speaker in running.items()
            if name in candidates
        ) and all(
            {name for entry in speaker.ownership.desired_entries(address) for name in entry.candidates}
            == candidates
            for speaker in running.values()
        )

    def _waits_for_hiccup(self, speaker: Speaker, address: str) -> bool:
        """Return whether a speaker waits for a silent node on which this VIP depends.

        `incidents.py` has the stories that check when it may wait, and for how long.
        """
        view, vip = speaker.peers.view, speaker.ownership.vip_state(address)
        record = speaker.ownership.record(address)
        needed = {record.node, record.speaker, vip and vip.owner}
        return not needed.isdisjoint(view.in_hiccup & view.working_nodes)

    def _kernel_answers(self, name: str) -> bool:
        return super()._kernel_answers(name) or name in self.booting

    @property
    def text(self) -> str:
        """The story, for the message of a failed test."""
        events = "\n".join(f"{at:8.3f} {what}" for at, what in self.diary)
        return (
            f"seed {self.seed}, {len(self._names)} nodes, lateness {self._lateness}, {self.flags}\n{events}"
        )

    def count_events(self, since: float, until: float) -> int:
        """Return how many events happened in this time."""
        return len({at for at, _ in self.diary if since <= at < until})


FAULTS: Final = tuple(each for each in Serving if each not in (Serving.NO_SPEAKER, Serving.HUNG))
LAN_FAULTS: Final = (Serving.UNHEARD, Serving.CUT_OFF)


class StoryWithBadNodes(Story):
    """Besides the other accidents, nodes become unable to serve in each way.  These faults stay."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, is_placed=True)

    def _play_one_fault(self) -> None:
        if self.rng.random() < 0.5:
            super()._play_one_fault()
            return
        name, fault = self.rng.choice(self._names), self.rng.choice((*FAULTS, Serving.YES))
        self.diary.append((self.now, f"{name}: {fault.name}"))
        self.set_fault(name, fault)

    def serving(self, name: str) -> Serving:
        """Return the state of a node.  A fault of the LAN counts if the self-checks have proven it."""
        fault = self.faults.get(name, Serving.YES)
        if fault is not Serving.INTERFACE_DOWN and self.speakers[name].core.own.metadata.unheard:
            return Serving.UNHEARD
        return Serving.YES if fault in LAN_FAULTS else fault
