"""Counts the votes of the fast failure detector, and decides which members are unreachable.

A few members, its watchers, ping each member.  A *vote* is a SWIM suspect message from one of them.  A member
is unreachable if at least half of its watchers vote against it, usually two of three.  So one broken link
makes no member unreachable.  Every member counts the votes for itself.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final, NamedTuple

from memberlist.swim.entry import MemberEntry
from memberlist.swim.table import MemberTable, is_current
from memberlist.swim.timing import NEVER
from memberlist.watchers.assignment import WatcherAssignment
from memberlist.wire.messages import Suspect

VOTE_LIFETIME: Final = 2.5
"""Seconds for which a vote counts.  A watcher repeats its vote while it suspects the member."""
MAX_VOTES: Final = 64
"""Limit for the votes that are kept against one member."""
MAX_DECISIONS_PER_CALL: Final = 4
"""Limit for the members that are checked in one call.  Each takes up to 4 ms in a cluster of 500."""


class _Vote(NamedTuple):
    incarnation: int
    at: float


class WatcherVotes:
    """The watchers' votes against each member."""

    def __init__(self, name: str, table: MemberTable, assignment: WatcherAssignment) -> None:
        """Start without votes.  `name` is the name of the local member."""
        self._name, self._table, self._assignment = name, table, assignment
        self._votes: dict[str, dict[str, _Vote]] = {}
        """By the suspect, and then by the watcher."""
        self._changed = False
        """True if `take_newly_unreachable` must check all members with votes again."""
        self._undecided: dict[str, None] = {}
        """The members that `take_newly_unreachable` still has to check, as an ordered set."""
        self.decide_at = NEVER
        """Time at which `take_newly_unreachable` must be called again."""

    def add(self, message: Suspect, now: float) -> None:
        """Count a suspect message as a vote of its sender."""
        member = self._table.members.get(message.node)
        if member is None or member.is_dead_or_left or message.node == self._name:
            return
        # A member refutes votes by raising its incarnation, the version number of its state.  A vote with an
        # older one does not count.
        if not is_current(message, member) or message.sender not in self._table.members:
            return
        votes = self._votes.setdefault(message.node, {})
        # Remove it first, so that the oldest vote is always the first.
        votes.pop(message.sender, None)
        votes[message.sender] = _Vote(message.incarnation, now)
        if len(votes) > MAX_VOTES:
            del votes[next(iter(votes))]
        self._changed = True

    def list_from_other_watchers(self, name: str, since: float) -> list[Suspect]:
        """Return the votes against a member that watchers other than the local one have sent since then."""
        votes = self._votes.get(name, {})
        return [
            Suspect(votes[watcher.name].incarnation, name, watcher.name)
            for watcher in self._assignment.other_watchers(name, self._table)
            if watcher.name in votes and votes[watcher.name].at >= since
        ]

    def withdraw(self, name: str) -> None:
        """Remove the local member's vote against the member `name`."""
        self._votes.get(name, {}).pop(self._name, None)

    def clear(self, name: str) -> None:
        """Remove all votes against a member, because it has refuted them."""
        self._votes.pop(name, None)

    def recount(self) -> None:
        """Make `take_newly_unreachable` check all members again."""
        self._changed = True

    def take_newly_unreachable(self, now: float, is_responsive: Callable[[str], bool]) -> list[MemberEntry]:
        """Return the members that have become unreachable.

        `is_responsive` returns True for a member that replies to the local member's pings.  Such a member is
        reachable.  One call checks at most `MAX_DECISIONS_PER_CALL` members, so that this process can reply
        to pings between two calls.
        """
        # One vote can change the decision on all members, because a suspected watcher has no vote itself.
        if self._changed:
            self._changed = False
            self._undecided |= dict.fromkeys(self._votes)
        unreachable = []
        for name in tuple(islice(self._undecided, MAX_DECISIONS_PER_CALL)):
            del self._undecided[name]
            member = self._table.members.get(name)
            if member is None or member.is_dead_or_left:
                self._votes.pop(name, None)
            elif not member.unreachable and not is_responsive(name) and self.has_quorum(name, now):
                unreachable.append(member)
        self.decide_at = now if self._undecided else NEVER
        return unreachable

    def has_quorum(self, name: str, now: float) -> bool:
        """Return True if enough watchers suspect the member to call it unreachable."""
        votes = self._current_votes(name, now)
        if not votes:
            return False
        # A watcher that is suspected itself has no vote.  Otherwise two members that watch each other and
        # fail at the same time would never be declared unreachable.
        watchers = [
            watcher
            for watcher in self._assignment.watchers(name, self._table)
            if watcher == self._name or not self._is_suspected(watcher, now)
        ]
        count = sum(watcher in votes for watcher in watchers)
        return count > 0 and 2 * count >= len(watchers)

    def _is_suspected(self, name: str, now: float) -> bool:
        """Return True if at least one of the member's watchers suspects it."""
        votes = self._current_votes(name, now)
        return bool(votes) and any(
            watcher in votes for watcher in self._assignment.watchers(name, self._table)
        )

    def _current_votes(self, name: str, now: float) -> dict[str, _Vote]:
        """Return the votes against a member that still count.  Remove votes that are refuted or too old."""
        votes = self._votes.get(name, {})
        member = self._table.members[name]
        for watcher, (incarnation, at) in tuple(votes.items()):
            if incarnation < member.incarnation or now - at > VOTE_LIFETIME:
                del votes[watcher]
        return votes
