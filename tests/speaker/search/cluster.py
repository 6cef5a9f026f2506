"""The state of the whole cluster, and all steps that can follow it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from itertools import combinations, permutations
from typing import NamedTuple

from tests.speaker.search.process import (
    INTERFACES,
    Input,
    Join,
    Notice,
    Place,
    Process,
    Processes,
    ReceivedRecord,
    Seen,
    Stop,
    Timer,
)

REST = 5.0
"""Seconds after an event in which the cluster must come to rest."""
LONGEST_DELAY = 0.25
"""Longest time in seconds by which one delay holds messages and the news of gossip back."""
KINDS = frozenset({"power", "crash", "stop", "cut", "one way", "move"})


@dataclass(frozen=True)
class Bounds:
    nodes: int
    events: int
    """Number of faults and repairs in a story."""
    hasty: int = 0
    """So many of them may come at any moment.  The others wait until the cluster is at rest."""
    delays: int = 0
    """So often timers may overtake the messages and the news of gossip."""
    has_second_lan: bool = False
    kinds: frozenset[str] = KINDS
    dead: int = 0
    """So many of the nodes have lost their power before the story begins."""


class State(NamedTuple):
    now: float
    speakers: tuple[Process | None, ...]
    """None for each node whose speaker does not run."""
    in_flight: frozenset[tuple[str, Input]]
    off: frozenset[str]
    """The nodes without power."""
    cut: frozenset[tuple[str, str]]
    """Sender and receiver of the packets that get lost."""
    placed: str
    event_at: float
    """The time of the last event."""
    events: int
    hasty: int
    delays: int
    """These three say what is left of the `Bounds`."""
    steady_owner: str | None
    """The node that has served all the time.  `promises` sets it."""
    is_moving: bool = False
    """True if the annotation names another node, which has not got the VIP yet."""

    @property
    def running(self) -> list[Process]:
        return [each for each in self.speakers if each is not None]


class Step(NamedTuple):
    state: State
    event: str = ""
    """A fault or a repair, in the words of the scenario files."""
    speaker: str = ""
    input: Input | None = None
    lines: tuple[str, ...] = ()
    """The actions of the speaker."""


_name = cache(repr)
"""Sorts messages, so that each run tells the same story."""


class Cluster:
    def __init__(self, bounds: Bounds) -> None:
        self.bounds = bounds
        self.names = tuple(f"n{number}" for number in range(bounds.nodes))
        self._processes = Processes(self.names)

    def boot(self) -> State:
        """Return a cluster whose speakers have just started.  It allows no event yet."""
        speakers = tuple(self._processes.start(name, "n0", 0.0) for name in self.names)
        return State(0.0, speakers, frozenset(), frozenset(), frozenset(), "n0", 0.0, 0, 0, 0, None)

    def power_off(self, state: State, name: str) -> State:
        return self._drop_lost(self._put(state, name, None))._replace(off=state.off | {name})

    def list_steps(self, state: State) -> Iterator[Step]:
        """Yield all that can happen next."""
        news = [*self.list_news(state), *sorted(state.in_flight, key=_name)]
        timers = [(each.name, Timer()) for each in state.running if each.deadline <= state.now]
        for name, event in (*news, *timers):
            yield self._handle(state, name, event)
        later = min([state.event_at + REST, *(each.deadline for each in state.running)])
        if state.now < later and not news:
            yield Step(state._replace(now=later))
        elif state.now < later <= min(state.now + LONGEST_DELAY, state.event_at + REST) and state.delays:
            yield Step(state._replace(now=later, delays=state.delays - 1))
        is_hasty = bool(news or timers) or state.now < later
        if state.events and (state.hasty or not is_hasty):
            events = state.events - 1
            left = state._replace(
                event_at=state.now, events=events, hasty=min(state.hasty - is_hasty, events)
            )
            yield from self._list_node_events(left)
            yield from self._list_cuts(left)

    # ------------------------------------------------------------------------------------ what speakers learn

    def list_news(self, state: State) -> Iterator[tuple[str, Input]]:
        """Yield the news of gossip, of the queries to kernels and of the API that a speaker still lacks."""
        for process in state.running:
            seen = {name: self._see(state, process, name) for name in process.seen}
            if process.has_joined:
                changed = (
                    Notice(name, each) for name, each in seen.items() if each is not process.seen[name]
                )
                yield from ((process.name, notice) for notice in changed)
            elif Seen.RUNS in seen.values():
                yield process.name, Join(tuple(seen.values()))
            if process.placed != state.placed:
                yield process.name, Place(state.placed)

    def _see(self, state: State, process: Process, name: str, *, is_claimed: bool = False) -> Seen:
        """Return what a speaker will believe about a node.  `is_claimed`: another one calls it away."""
        other, before = state.speakers[self.names.index(name)], process.seen[name]
        is_cut = (name, process.name) in state.cut or (process.name, name) in state.cut
        if other is not None and not other.is_stopping and not is_cut:
            return Seen.RUNS
        is_claimed |= other is not None and not is_cut  # a speaker that stops says so itself
        if before is Seen.FAILED or (before is Seen.UNKNOWN and not is_claimed):
            return before
        if name not in state.off and not is_cut:
            return Seen.AWAY
        if name not in state.off and self.bounds.has_second_lan and before is not Seen.AWAY:
            return Seen.ELSEWHERE
        return Seen.UNKNOWN if before is Seen.UNKNOWN else Seen.FAILED

    def _handle(self, state: State, name: str, event: Input) -> Step:
        process = state.speakers[self.names.index(name)]
        sent, lines = set(state.in_flight) - {(name, event)}, ()
        for each in (*self._list_claims(state, process, event), event):
            process, more_sent, more_lines = self._processes.react(process, each, state.now)
            sent, lines = sent | more_sent, lines + more_lines
            if process is None:
                break
        if isinstance(event, Join):
            sent.update(self._push_and_pull(state, name))
        after = self._drop_lost(self._put(state, name, process)._replace(in_flight=sent))
        return Step(after, "", name, event, lines)

    def _list_claims(self, state: State, process: Process, event: Input) -> Iterator[Notice]:
        """Yield the news that the node in a record is away, if its kernel confirms that."""
        if (
            isinstance(event, ReceivedRecord)
            and event.is_away
            and process.seen.get(event.record.node) is Seen.UNKNOWN
        ):
            seen = self._see(state, process, event.record.node, is_claimed=True)
            if seen in INTERFACES:
                yield Notice(event.record.node, seen)

    def _push_and_pull(self, state: State, name: str) -> Iterator[tuple[str, Input]]:
        """Yield the records that a speaker gets when it joins."""
        for other in state.running:
            if other.name != name and other.record is not None and (name, other.name) not in state.cut:
                is_away = other.seen.get(other.record.node) in INTERFACES
                yield name, ReceivedRecord(other.name, other.record, is_away, by_push_pull=True)

    def _drop_lost(self, state: State) -> State:
        """Drop the messages that cannot arrive, and deliver those at once that change nothing."""
        arriving = []
        for name, message in state.in_flight:
            process = state.speakers[self.names.index(name)]
            if process is not None and (message.sender, name) not in state.cut:
                reaction = self._processes.react(process, message, state.now)
                if (
                    reaction.process is not process
                    or reaction.sent
                    or any(self._list_claims(state, process, message))
                ):
                    arriving.append((name, message))
        return state._replace(in_flight=frozenset(arriving))

    def _put(self, state: State, name: str, process: Process | None) -> State:
        index = self.names.index(name)
        return state._replace(speakers=(*state.speakers[:index], process, *state.speakers[index + 1 :]))

    # ------------------------------------------------------------------------------------- faults and repairs

    def _list_node_events(self, state: State) -> Iterator[Step]:
        kinds = self.bounds.kinds
        for name, process in zip(self.names, state.speakers, strict=True):
            if process is None:
                started = self._put(state, name, self._processes.start(name, state.placed, state.now))
                event = f"node {name} gets power" if name in state.off else f"speaker {name} starts"
                yield Step(started._replace(off=state.off - {name}), event)
            if "power" in kinds and name not in state.off:
                yield Step(self.power_off(state, name), f"node {name} loses power")
            if "crash" in kinds and process is not None:
                yield Step(self._drop_lost(self._put(state, name, None)), f"speaker {name} crashes")
            if "stop" in kinds and process is not None and not process.is_stopping:
                yield self._handle(state, name, Stop())._replace(event=f"speaker {name} stops")
            if "move" in kinds and name != state.placed:
                yield Step(state._replace(placed=name, is_moving=True), f"the annotation names {name}")

    def _list_cuts(self, state: State) -> Iterator[Step]:
        def cut(is_lost: Callable[[str, str], bool], event: str) -> Step:
            pairs = frozenset(pair for pair in permutations(self.names, 2) if is_lost(*pair))
            return Step(self._drop_lost(state._replace(cut=pairs)), event)

        if state.cut:
            yield Step(state._replace(cut=frozenset()), "the partition ends")
            return
        living = [name for name in self.names if name not in state.off]
        for size in range(1, len(living) // 2 + 1) if "cut" in self.bounds.kinds else ():
            # Of two equal halves, the one with the first node is "the others".
            for side in combinations(living[2 * size == len(living) :], size):
                event = f"node {side[0]} is" if size == 1 else f"nodes {', '.join(side)} are"
                yield cut(lambda a, b, side=side: (a in side) != (b in side), f"{event} cut off")
        for name in living if "one way" in self.bounds.kinds else ():
            yield cut(lambda _, receiver, name=name: receiver == name, f"node {name} hears no other")
            yield cut(lambda sender, _, name=name: sender == name, f"no other hears node {name}")

    def list_sides(self, state: State) -> set[frozenset[str]]:
        """Return the groups of nodes with power that reach each other in both directions."""
        living = [name for name in self.names if name not in state.off]
        return {frozenset(b for b in living if not {(a, b), (b, a)} & state.cut) for a in living}
