"""Sends the votes of the local member's fast failure detector.

A few members, its watchers, ping each member.  A *vote* is a watcher's suspect message, and the votes of half
of the watchers make the member unreachable.  Votes are sent directly, because gossip would take too long.

A new vote first goes to a few members only: to the other watchers or, if it is the deciding vote, to the
members that must act on the failure.  The rest of the cluster gets it 10 ms later, so that those packets do
not delay the failover.

A *watch interval* is the time between two regular pings, 80 ms by default.  `Suspected` is the watcher's
record of one suspect: when the vote is next sent, and how often it went to all members.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Final

from memberlist.config import Config
from memberlist.effects import Effect, SendPacket
from memberlist.swim.entry import MemberEntry
from memberlist.swim.table import MemberTable
from memberlist.watchers.assignment import WatcherAssignment
from memberlist.watchers.votes import WatcherVotes
from memberlist.watchers.watched import Suspected
from memberlist.wire import codec
from memberlist.wire.messages import Suspect

TELL_ALL_AFTER: Final = 0.125
"""Watch intervals between the vote to a few members and the same vote to all."""
REPEAT_AFTER: Final = (1.0, 2.0, 4.0)
"""Watch intervals between the first repetitions of a vote, which make up for lost packets."""

REPEAT_INTERVAL: Final = 1.0
"""Seconds between later votes.  These inform members that have joined in the meantime."""
MAX_REPEATED: Final = 250
"""Limit for the packets a second with later votes against a member that is unreachable already."""


class VoteSender:
    """Sends this watcher's votes against suspected members to the other members."""

    def __init__(
        self,
        config: Config,
        table: MemberTable,
        assignment: WatcherAssignment,
        votes: WatcherVotes,
        inform_first: Callable[[str], Collection[str]],
    ) -> None:
        """Store the dependencies.  `inform_first` returns the members that must act if a member fails."""
        self._config, self._table, self._assignment, self._votes = config, table, assignment, votes
        self._inform_first = inform_first

    def make_vote(self, member: MemberEntry) -> Suspect:
        """Return the local member's vote against `member`.  The incarnation is the version of its state."""
        return Suspect(member.incarnation, member.name, self._config.name)

    def start(self, member: MemberEntry, state: Suspected, now: float) -> list[Effect]:
        """Vote against a member.  Send the vote to those that need it first, and schedule `send_to_all`."""
        self._votes.add(self.make_vote(member), now)
        # With a quorum, this vote is the deciding one.
        if self._votes.has_quorum(member.name, now):
            names = self._inform_first(member.name)
            first = [other for other in self._find_receivers(member) if other.name in names]
        else:
            first = self._assignment.other_watchers(member.name, self._table)
        if member.is_dead_or_left or not first:
            return self.send_to_all(member, state, now)
        state.vote_at = now + TELL_ALL_AFTER * self._config.watch_interval
        return self._send(member, first, now)

    def send_to_all(self, member: MemberEntry, state: Suspected, now: float) -> list[Effect]:
        """Send the vote to all members, and schedule its repetition."""
        interval, rounds_sent = self._config.watch_interval, state.votes_sent
        later_interval = REPEAT_INTERVAL
        # The votes go on until SWIM declares the member dead, which takes longer in a large cluster.
        if member.unreachable:
            later_interval *= max(1, len(self._table.members) / MAX_REPEATED)
        state.vote_at = now + (
            REPEAT_AFTER[rounds_sent] * interval if rounds_sent < len(REPEAT_AFTER) else later_interval
        )
        state.votes_sent += 1
        if member.is_dead_or_left:
            return []
        self._votes.add(self.make_vote(member), now)
        # Only the first round also carries the votes of the other watchers.
        return self._send(member, self._find_receivers(member), now, alone=rounds_sent > 0)

    def _find_receivers(self, suspect: MemberEntry) -> list[MemberEntry]:
        return [other for other in self._table.others() if not other.is_dead_or_left and other is not suspect]

    def _send(
        self, suspect: MemberEntry, receivers: Iterable[MemberEntry], now: float, *, alone: bool = False
    ) -> list[Effect]:
        """Send the local vote, and the new votes of other watchers unless `alone` is True."""
        votes = [self.make_vote(suspect)]
        if not alone:  # later, other watchers may have withdrawn their votes
            votes += self._votes.list_from_other_watchers(suspect.name, now - self._config.watch_interval)
        encoded = tuple(map(codec.encode, votes))
        return [SendPacket(receiver.ip_and_port, encoded) for receiver in receivers]
