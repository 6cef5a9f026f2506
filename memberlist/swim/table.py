"""The table of all members, and SWIM's rules that decide which are alive, suspect, dead or have left.

Each message about a member has its *incarnation*, a counter that only the member itself raises.  If node-1
hears "node-1 is suspect, incarnation 7", it *refutes* that with "alive, incarnation 8".  The optional fast
failure detector (`Config.watch`) marks a member as *unreachable* seconds before SWIM declares it dead.
"""

from __future__ import annotations

import dataclasses
import ipaddress
import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final, TypeAlias

from memberlist.config import MAX_MEMBERS, Config
from memberlist.events import Conflict, Died, Joined, Left, MemberEvent, Node, Refuted, Suspected, Updated
from memberlist.swim import timing
from memberlist.swim.entry import MemberEntry, address_text
from memberlist.swim.incarnation_reset import detour_port
from memberlist.swim.suspicion import Suspicion
from memberlist.swim.timing import NEVER
from memberlist.wire.gomsgpack import MAX_META
from memberlist.wire.messages import Alive, Dead, Ping, PushNodeState, State, Suspect

MAX_INCARNATION: Final = 2**32 - 1
MAX_ACCUSED_INCARNATION: Final = 2**32 - 2**16
"""Highest incarnation that a suspect or dead message may have, unless the member itself has reached it.
A refutation needs a higher incarnation, so a member could never refute a message with `MAX_INCARNATION`."""
MAX_STEP: Final = 2**10
"""Beyond `MAX_ACCUSED_INCARNATION`, an alive message may raise a member's incarnation only by this much, so
that the member can refute it.  No member gets there unless others forge messages."""
SAMPLE_TRIES: Final = 8
"""Number of members that are drawn for each one that a sample needs."""
CONFLICT_INTERVAL: Final = 1.0
"""Shortest time between two reports of the same name conflict, in seconds."""


@dataclass(frozen=True, slots=True)
class Broadcast:
    """Gossip this message about the member `name`.  It replaces older messages about the same member."""

    name: str
    message: Alive | Suspect | Dead


@dataclass(frozen=True, slots=True)
class Refutation:
    """Broadcast that this member is alive, because another member suspects it or has declared it dead."""

    message: Alive


@dataclass(frozen=True, slots=True)
class NotifySuspect:
    """Send the suspicion to the suspect itself, so that it can refute it."""

    member: MemberEntry
    message: Suspect


@dataclass(frozen=True, slots=True)
class Unrefutable:
    """Others may believe a forged incarnation that this member cannot exceed.

    It must *reset* the incarnation: members accept a lower one only if it leaves and returns on another port.
    """

    incarnation: int


MembershipEffect: TypeAlias = Broadcast | Refutation | NotifySuspect | Unrefutable | MemberEvent


class MemberTable:
    """All known members, including the local one after `start`.

    Each method handles one message or command.  It returns messages to broadcast and events to report.
    """

    def __init__(
        self,
        config: Config,
        *,
        port: int,
        rng: random.Random,
        refuse_alive: Callable[[Node], str | None] | None = None,
    ) -> None:
        """Create an empty table.  `refuse_alive` returns the reason to ignore an alive message, or None."""
        self._config, self._port, self._rng = config, port, rng
        self._refuse_alive = refuse_alive
        self.members: dict[str, MemberEntry] = {}
        self._probe_order: list[str] = []
        self._next_probe = 0
        self._suspicions: dict[str, Suspicion] = {}
        self._next_deadline: float | None = None
        """Caches `next_deadline`, which each packet needs.  When a LAN fails, all members are suspects."""
        self._first_incarnation = 1
        self.leaving = False
        """True after this member has announced that it leaves."""
        self.generation = 0
        """Counts how often a member has become reachable or unreachable, so that caches notice changes."""
        self.population = 0
        """Counts how often a member was added, likewise for caches."""

    @property
    def me(self) -> MemberEntry:
        return self.members[self._config.name]

    def others(self) -> Iterable[MemberEntry]:
        return (member for member in self.members.values() if member.name != self._config.name)

    # --------------------------------------------------------------------------------------local member

    def start(
        self, addr: bytes, meta: bytes | None, now: float, *, incarnation: int = 1
    ) -> list[MembershipEffect]:
        incarnation = self._first_incarnation = min(max(incarnation, 1), MAX_ACCUSED_INCARNATION)
        message = Alive(incarnation, self._config.name, addr, self._port, meta, self._config.vsn)
        self._insert(_new_entry(message, now))
        return [Broadcast(message.node, message), Joined(self.me.node())]

    def update(self, meta: bytes | None) -> list[MembershipEffect]:
        """Announce new metadata of this member."""
        if self.leaving:
            return []
        me = self.me
        changed = me.meta != meta
        me.incarnation, me.meta = min(me.incarnation + 1, MAX_INCARNATION), meta
        updated: list[MembershipEffect] = [Updated(me.node())] if changed else []
        return [Broadcast(me.name, me.alive_message()), *updated]

    def leave(self, now: float) -> list[MembershipEffect]:
        """Announce that this member leaves.  After this, it ignores all messages about itself."""
        self.leaving = True
        return self.dead(Dead(self.me.incarnation, self._config.name, self._config.name), now)

    def build_ping(self, seq_no: int, target: str) -> Ping:
        me = self.me
        return Ping(seq_no, target, me.addr, me.port, me.name)

    def _refute(self, incarnation: int) -> list[MembershipEffect]:
        """Refute a message about this member.  `incarnation` is the one in that message."""
        me = self.me
        if not _is_plausible(incarnation, me):
            return [Unrefutable(incarnation)]
        refuting = max(me.incarnation, incarnation) + 1
        if refuting > MAX_INCARNATION:
            # No higher number is left.  Go back to a low one, with which the member returns in the reset.
            me.incarnation = self._first_incarnation
            return [Unrefutable(MAX_INCARNATION)]
        me.incarnation = refuting
        return [Refutation(me.alive_message())]

    # ----------------------------------------------------------------------------------- alive messages

    def alive(self, message: Alive, now: float) -> list[MembershipEffect]:
        """Handle an alive message from another member."""
        if not message.node or not _is_valid(message):
            return []
        # A message without a port means the cluster's usual one.
        if message.port == 0:
            message = dataclasses.replace(message, port=self._port)
        if message.node == self._config.name:
            return self._handle_alive_about_self(message, now)
        member = self.members.get(message.node)
        if member is not None and _is_old(message, member):
            return []
        if self._refuse_alive is not None and self._refuse_alive(_new_entry(message, now).node()) is not None:
            return []
        if member is None:
            return self._add(message, now)
        if not _is_plausible(message.incarnation, member):
            return []
        if (message.addr, message.port) != (member.addr, member.port):
            if not self._is_allowed(message.addr):
                return []
            # Another address claims the name of a member that may still be alive.
            if not self.may_move(member, now):
                return _conflict(member, message, now)
        self._end_suspicion(member.name)
        return self._replace(member, message, now)

    def _handle_alive_about_self(self, message: Alive, now: float) -> list[MembershipEffect]:
        me = self.me
        if self.leaving:
            return []
        if (message.addr, message.port) != (me.addr, me.port):
            return _conflict(me, message, now)
        if message.incarnation < me.incarnation or message == me.alive_message():
            return []
        return self._refute(message.incarnation)

    def _add(self, message: Alive, now: float) -> list[MembershipEffect]:
        """Add a member that was unknown so far, unless it is not allowed or the table is full."""
        # hashicorp/memberlist stores a member with incarnation 0 as dead and never announces it.
        if message.incarnation == 0 or len(self.members) >= MAX_MEMBERS or not self._is_allowed(message.addr):
            return []
        if message.incarnation > MAX_ACCUSED_INCARNATION + MAX_STEP:
            # Such a high incarnation is forged, and the member could never exceed it.  Store a low one, which
            # the member's next real message replaces.
            message = dataclasses.replace(message, incarnation=1)
        member = _new_entry(message, now)
        self._insert(member)
        return [Broadcast(message.node, message), Joined(member.node())]

    def _replace(self, member: MemberEntry, message: Alive, now: float) -> list[MembershipEffect]:
        """Apply a newer alive message to a known member.  Return the broadcast and the resulting events."""
        state, meta, address = member.state, member.meta, member.ip_and_port
        member.vsn = message.vsn or member.vsn
        member.incarnation, member.meta = message.incarnation, message.meta
        if (message.addr, message.port) != (member.addr, member.port):
            member.former = (member.addr, member.port)
            member.move(message.addr, message.port)
        if state is not State.ALIVE:
            member.state, member.changed_at = State.ALIVE, now
        effects: list[MembershipEffect] = [Broadcast(message.node, message)]
        if state in (State.DEAD, State.LEFT):
            member.unreachable = False
            self.generation += 1
            return [*effects, Joined(member.node())]
        if state is State.SUSPECT:
            effects.append(Refuted(member.node()))
        if (meta, address) != (member.meta, member.ip_and_port):
            effects.append(Updated(member.node()))
        return effects

    def may_move(self, member: MemberEntry, now: float) -> bool:
        """Return True if a new address may take over the member's name, because the old address is dead.

        With the fast failure detector this is known after 0.2 s.  Without it, the old address must have been
        dead for `dead_node_reclaim_time`, as in hashicorp/memberlist.
        """
        if member is self.me:
            return False
        if member.state is State.LEFT or member.unreachable:
            return True
        reclaim = self._config.dead_node_reclaim_time
        return member.state is State.DEAD and (self._config.watch or 0 < reclaim < now - member.changed_at)

    # ------------------------------------------------------------------------ suspect and dead messages

    def suspect(self, message: Suspect, now: float) -> list[MembershipEffect]:
        """Handle a suspect message from this or another member."""
        member = self.members.get(message.node)
        if member is None or not is_current(message, member):
            return self._find_unrefutable(message)
        # Each further accuser shortens the suspect's time, up to a limit.  Pass on only those that count.
        if (suspicion := self._suspicions.get(member.name)) is not None:
            if not suspicion.confirm(message.sender, now):
                return []
            self._next_deadline = None
            return [Broadcast(message.node, message)]
        if member.state is not State.ALIVE:
            return []
        if member is self.me:
            return [] if self.leaving else self._refute(message.incarnation)
        member.incarnation, member.state, member.changed_at = message.incarnation, State.SUSPECT, now
        self._suspicions[member.name] = self._new_suspicion(message.sender, now)
        self._next_deadline = None
        return [Broadcast(message.node, message), Suspected(member.node(), message.sender)]

    def dead(self, message: Dead, now: float) -> list[MembershipEffect]:
        """Handle a dead message from this or another member.

        A member that leaves sends a dead message about itself.
        """
        member = self.members.get(message.node)
        if member is None or not is_current(message, member):
            return self._find_unrefutable(message)
        self._end_suspicion(member.name)
        if member.is_dead_or_left:
            return []
        if member is self.me and not self.leaving:
            return self._refute(message.incarnation)
        member.incarnation, member.changed_at = message.incarnation, now
        member.state = State.LEFT if message.sender == message.node else State.DEAD
        member.unreachable = False
        self.generation += 1
        event = Left(member.node()) if member.state is State.LEFT else Died(member.node())
        return [Broadcast(message.node, message), event]

    def _find_unrefutable(self, message: Suspect | Dead) -> list[MembershipEffect]:
        """Return an effect if other members may believe an accusation that this member cannot refute."""
        if message.node != self._config.name or self.leaving or message.incarnation <= self.me.incarnation:
            return []
        return [Unrefutable(message.incarnation)]

    def accuses(self, message: Alive | Suspect | Dead) -> bool:
        """Return whether this message is this member's own suspicion of another member."""
        name = self._config.name
        return not isinstance(message, Alive) and message.sender == name and message.node != name

    def merge(self, state: PushNodeState, now: float) -> list[MembershipEffect]:
        """Handle one entry of the member list that a peer has sent over TCP (push/pull).

        A member that is dead in the list becomes only a suspect here, so that it can refute.
        """
        match state.state:
            case State.ALIVE:
                return self.alive(
                    Alive(state.incarnation, state.name, state.addr, state.port, state.meta, state.vsn), now
                )
            case State.LEFT:
                return self.dead(Dead(state.incarnation, state.name, state.name), now)
            case State.DEAD | State.SUSPECT:
                return self.suspect(Suspect(state.incarnation, state.name, self._config.name), now)
        return []

    # -------------------------------------------------------------------------------------- suspicions

    def next_deadline(self) -> float:
        if self._next_deadline is None:
            deadlines = (suspicion.next_deadline() for suspicion in self._suspicions.values())
            self._next_deadline = min(deadlines, default=NEVER)
        return self._next_deadline

    def tick(self, now: float) -> list[MembershipEffect]:
        """Declare suspects dead whose time to refute is over, and notify those that have little time left."""
        if now < self.next_deadline():
            return []
        self._next_deadline = None
        effects: list[MembershipEffect] = []
        for name, suspicion in tuple(self._suspicions.items()):
            if suspicion.next_deadline() > now:
                continue
            member, me = self.members[name], self._config.name
            if suspicion.notify(now):  # False after the last notice
                effects.append(NotifySuspect(member, Suspect(member.incarnation, name, me)))
            else:
                effects += self.dead(Dead(member.incarnation, name, me), now)
        return effects

    def delay_suspicions(self, seconds: float) -> None:
        """Give all suspects more time, because this process could not read refutations for `seconds`."""
        for suspicion in self._suspicions.values():
            suspicion.delay(seconds)
        self._next_deadline = None

    def _end_suspicion(self, name: str) -> None:
        if self._suspicions.pop(name, None) is not None:
            self._next_deadline = None

    def _new_suspicion(self, sender: str, now: float) -> Suspicion:
        config, count = self._config, len(self.members)
        interval = config.probe_interval or 1.0
        shortest = timing.suspicion_timeout(count, mult=config.suspicion_mult, probe_interval=interval)
        return Suspicion(
            sender,
            # With this many confirmations, the time to refute falls from `longest` to `shortest`.
            wanted=timing.confirmations_wanted(count, mult=config.suspicion_mult),
            shortest=shortest,
            longest=shortest * config.suspicion_max_timeout_mult,
            now=now,
            notice=min(config.probe_timeout, shortest),  # the suspect is told this long before the end
        )

    # -------------------------------------------------------------------------------- choosing members

    def next_to_probe(self, now: float) -> MemberEntry | None:
        """Return the next member to probe, or None if there is no other living member.

        Each member gets its turn before one is probed again (SWIM, section 4.3).  After each round the order
        is shuffled, and members that have been dead for long are removed.
        """
        # The rest of this round, and then at most one new round.
        for _ in range(2):
            while self._next_probe < len(self._probe_order):
                member = self.members[self._probe_order[self._next_probe]]
                self._next_probe += 1
                if member is not self.me and not member.is_dead_or_left:
                    return member
            self._remove_dead(now)
            self._rng.shuffle(self._probe_order)
            self._next_probe = 0
        return None

    def sample(self, count: int, eligible: Callable[[MemberEntry], bool]) -> list[MemberEntry]:
        """Return up to `count` different other members, chosen at random."""
        if len(self.members) > (tries := SAMPLE_TRIES * count):  # do not look at all of a large cluster
            drawn = (self.members[name] for name in self._rng.sample(self._probe_order, tries))
            members = [member for member in drawn if member is not self.me and eligible(member)]
            if len(members) >= count:
                return members[:count]
        members = [member for member in self.others() if eligible(member)]
        return members if len(members) <= count else self._rng.sample(members, count)

    def _insert(self, member: MemberEntry) -> None:
        self.members[member.name] = member
        self.population += 1
        self.generation += 1
        position = self._rng.randint(0, len(self._probe_order))
        self._probe_order.insert(position, member.name)
        # Keep pointing at the same member.
        if position < self._next_probe:
            self._next_probe += 1

    def _remove_dead(self, now: float) -> None:
        limit = now - self._config.gossip_to_the_dead_time
        for name in [each.name for each in self.others() if each.is_dead_or_left and each.changed_at < limit]:
            del self.members[name]
            self._probe_order.remove(name)

    def _is_allowed(self, addr: bytes) -> bool:
        networks = self._config.cidrs_allowed
        if not networks:
            return True
        address = ipaddress.ip_address(address_text(addr))
        return any(address in network for network in networks)


def _is_old(message: Alive, member: MemberEntry) -> bool:
    """Return whether an alive message has no news.  At a new address, the member may have restarted."""
    known_endpoints = (member.addr, member.port), member.former
    return message.incarnation <= member.incarnation and (message.addr, message.port) in known_endpoints


def _is_plausible(incarnation: int, member: MemberEntry) -> bool:
    """Return whether an alive message may raise a member's incarnation to this value."""
    return incarnation <= max(member.incarnation, MAX_ACCUSED_INCARNATION) + MAX_STEP


def is_current(message: Suspect | Dead, member: MemberEntry) -> bool:
    """Return True if a suspect or dead message has the member's newest incarnation, or a higher one.

    Return False if the incarnation is so high that the member could never refute the message.
    """
    return member.incarnation <= message.incarnation <= max(member.incarnation, MAX_ACCUSED_INCARNATION)


def _is_valid(message: Alive) -> bool:
    if len(message.addr) not in (4, 16) or len(message.meta or b"") > MAX_META:
        return False
    if not message.vsn:
        return True
    if len(message.vsn) < 6:  # fewer than six version bytes can crash hashicorp/memberlist
        return False
    # The lowest and the highest protocol version that the member supports.
    return 0 < message.vsn[0] <= message.vsn[1]


def _new_entry(message: Alive, now: float) -> MemberEntry:
    return MemberEntry(
        name=message.node,
        addr=message.addr,
        port=message.port,
        meta=message.meta,
        vsn=message.vsn,
        incarnation=message.incarnation,
        state=State.ALIVE,
        changed_at=now,
    )


def _conflict(member: MemberEntry, message: Alive, now: float) -> list[MembershipEffect]:
    """Report that another address uses a member's name, at most once in `CONFLICT_INTERVAL`."""
    is_detour = (message.addr, message.port) == (member.addr, detour_port(member.port))
    if is_detour and message.incarnation < member.incarnation:
        return []  # no conflict: during a reset (`Unrefutable`), the member briefly announces this other port
    addr, port, at = member.conflict
    if (addr, port) == (message.addr, message.port) and now - at < CONFLICT_INTERVAL:
        return []
    member.conflict = (message.addr, message.port, now)
    return [Conflict(member.node(), address_text(message.addr), message.port)]
