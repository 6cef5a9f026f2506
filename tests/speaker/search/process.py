"""One speaker as a value: an input gives a new value, and the old one stays valid.

Each input runs the product's own `Ownership`.  Equal speakers are one object, and each reaction is computed
only once.  That makes the search fast enough.
"""

from __future__ import annotations

import math
import pickle
from collections import deque
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, NamedTuple

import msgspec

from speaker.dataplane.ownership import effects as do
from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.record import Record
from speaker.dataplane.peers.sender import Sender
from speaker.dataplane.peers.view import PeerView
from speaker.ipc.connectivity import Connectivity
from tests.speaker.ownership_helpers import VIP, apply_state, desired_state
from tests.speaker.scenario_lines import describe

TICKS = 1024
"""Steps of the clock in a second.  Sums of floats would make two moments out of one."""


class Seen(Enum):
    """The state of another node, as a speaker sees it.  See `speaker.dataplane.peers.away_nodes`."""

    RUNS = "runs"
    AWAY = "is away"
    ELSEWHERE = "answers only on the second LAN"
    FAILED = "has failed"
    UNKNOWN = "is missing"
    """It has failed, unless another speaker calls it away."""


INTERFACES = {Seen.AWAY: "eth0", Seen.ELSEWHERE: "eth1"}


class Input(msgspec.Struct, frozen=True, cache_hash=True):
    def __str__(self) -> str:
        values = (each.value if isinstance(each, Enum) else each for each in msgspec.structs.astuple(self))
        return type(self).__doc__.format(*values)


class Notice(Input, frozen=True):
    """notices that {0} {1}"""

    node: str
    seen: Seen


class Join(Input, frozen=True):
    """joins the others"""

    seen: tuple[Seen, ...]


class Place(Input, frozen=True):
    """reads that the annotation names {0}"""

    node: str


class Stop(Input, frozen=True):
    """gets SIGTERM"""


class Timer(Input, frozen=True):
    """handles a timer"""


class ReceivedRecord(Input, frozen=True):
    """gets {1} from {0}"""

    sender: str
    record: Record
    is_away: bool = False
    """True if the sender calls the node in the record away."""
    by_push_pull: bool = False


class OwnershipQuery(Input, frozen=True):
    """gets a question from {0}"""

    sender: str


class Frame(Input, frozen=True):
    """hears an announcement of {0}"""

    sender: str


class Reaction(NamedTuple):
    process: Process | None
    """None if the speaker has ended."""
    sent: frozenset[tuple[str, Input]]
    """The receiver of each message, and the message."""
    lines: tuple[str, ...]
    """The actions of the speaker, in the words of the scenario files."""


@dataclass(eq=False, slots=True)
class Process:
    """A speaker at one moment.  The search reads only these fields."""

    name: str
    seen: dict[str, Seen]
    responds_with: str | None = None
    """The node with whose MAC address it answers."""
    placed: str = ""
    is_stopping: bool = False
    has_joined: bool = False
    record: Record | None = None
    owner: str | None = None
    deadline: float = math.inf
    pickled: bytes = b""
    reactions: dict[tuple[Input, float], Reaction] = field(default_factory=dict)


class Processes:
    """All different speakers that a search has met."""

    def __init__(self, names: Sequence[str]) -> None:
        self._names = names
        self._known: dict[Hashable, Process] = {}

    def start(self, name: str, placed: str, now: float) -> Process:
        ownership = Ownership(name, has_gossip=True)
        process = Process(name, {other: Seen.UNKNOWN for other in self._names if other != name})
        self._feed(ownership, process, Place(placed), now)
        ownership.handle_gossip_start(now)
        return self._keep(ownership, process)

    def react(self, before: Process, event: Input, now: float) -> Reaction:
        if (reaction := before.reactions.get((event, now))) is None:
            reaction = before.reactions[event, now] = self._run(before, event, now)
        return reaction

    def _run(self, before: Process, event: Input, now: float) -> Reaction:
        ownership = pickle.loads(before.pickled)
        process = Process(
            before.name, dict(before.seen), before.responds_with, before.placed, before.is_stopping
        )
        sent, effects = set(), self._feed(ownership, process, event, now)
        if now >= ownership.frame_count_due_at:  # the hosts of each side send frames all the time
            ownership.handle_frame_count(int(now * TICKS), now)
        for effect in effects:
            sent.update(self._perform(ownership, process, effect))
        vip = ownership.vip_state(VIP)
        has_written = vip.record != before.record and vip.record != getattr(event, "record", None)
        lines = tuple(describe(effects, vip.record if has_written else None))
        has_ended = process.is_stopping and not ownership.is_responding
        return Reaction(None if has_ended else self._keep(ownership, process), frozenset(sent), lines)

    def _feed(self, ownership: Ownership, process: Process, event: Input, now: float) -> list[do.Effect]:
        match event:
            case Notice(node, seen):
                if seen is Seen.RUNS:  # a partition may have ended, so others may know better
                    failed = [name for name, each in process.seen.items() if each is Seen.FAILED]
                    process.seen |= dict.fromkeys(failed, Seen.UNKNOWN)
                process.seen[node] = seen
                return ownership.update_members(self._make_view(process), now)
            case Join(seen):
                process.seen = dict(zip(process.seen, seen, strict=True))
                return ownership.update_members(
                    self._make_view(process), now
                ) + ownership.handle_first_contact(now)
            case Place(node):
                process.placed = node
                candidates = (node, *(name for name in self._names if name != node))
                return apply_state(
                    ownership, desired_state(*candidates, interfaces=("eth0",), tiers=(len(candidates),)), now
                )
            case Stop():
                process.is_stopping = True
                return ownership.leave(now, node_stays=True)
            case Timer():
                return ownership.tick(now)
            case ReceivedRecord(sender, record, _, by_push_pull):
                return ownership.handle_records([(VIP, record)], now, None if by_push_pull else sender)
            case OwnershipQuery(sender):
                return ownership.handle_query([VIP], sender, now)
            case Frame(sender):
                return ownership.handle_frame(VIP, Sender(sender, sender), now)
        return []

    def _make_view(self, process: Process) -> PeerView:
        running = frozenset(
            {process.name, *(name for name, seen in process.seen.items() if seen is Seen.RUNS)}
        )
        away = {name: {INTERFACES[seen]: b""} for name, seen in process.seen.items() if seen in INTERFACES}
        return PeerView(
            running,
            away=frozenset(away),
            away_macs=away,
            crier_speakers=frozenset(self._names),
            connectivity=Connectivity(len(running) + len(away), len(self._names)),
        )

    def _perform(
        self, ownership: Ownership, process: Process, effect: do.Effect
    ) -> Iterator[tuple[str, Input]]:
        me = process.name
        match effect:
            case do.StartResponding(_, _, away):
                process.responds_with = away or me
            case do.StopResponding():
                process.responds_with = None
            case do.AnnounceTakeover() | do.RepeatGratuitous():
                yield from ((other, Frame(me)) for other in process.seen)
            case do.SendRecord(_, speaker):
                record = ownership.record(VIP)
                told = ReceivedRecord(me, record, record.node in ownership.peers.away)
                yield from ((other, told) for other in process.seen if speaker in (None, other))
            case do.QuerySuccessor(_, speaker):
                yield speaker, OwnershipQuery(me)

    def _keep(self, ownership: Ownership, process: Process) -> Process:
        key = (_freeze(ownership), tuple(process.seen.values()), process.responds_with)
        if (known := self._known.setdefault(key, process)) is process:
            vip, deadline = (
                ownership.vip_state(VIP),
                min(ownership.next_deadline(), ownership.frame_count_due_at),
            )
            process.has_joined, process.record, process.owner = ownership.has_joined, vip.record, vip.owner
            process.deadline = math.ceil(deadline * TICKS) / TICKS if math.isfinite(deadline) else deadline
            process.pickled = pickle.dumps(ownership)
        return known


IGNORED = frozenset({"decision_count", "unreported_vips", "why", "_heap", "budget"})
"""Attributes that change no decision: reports, texts for the log, an index of the timers, and the budget."""
PLAIN = frozenset({str, float, int, bool, bytes, type(None), Record, frozenset, type})


def _freeze(value: Any) -> Hashable:
    """Return a value that is equal for objects with equal contents."""
    kind = type(value)
    if kind in PLAIN or isinstance(value, Enum):
        return value
    if isinstance(value, dict):
        return frozenset((key, _freeze(each)) for key, each in value.items()) if value else None
    if isinstance(value, tuple | list | deque):
        return tuple(map(_freeze, value))
    if kind is set:
        return frozenset(value)
    names = getattr(kind, "__struct_fields__", getattr(kind, "__dataclass_fields__", None))
    if names is None:
        names = vars(value)
    return kind, *(_freeze(getattr(value, name)) for name in names if name not in IGNORED)
