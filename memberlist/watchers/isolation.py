"""Notices that the local member itself is cut off, so that its fast failure detector accuses no healthy peer.

For example, the cable of node-1 is pulled.  Its detector pings a few *watched* members often, once in each
*watch interval*, and finds node-2 silent.  Before it *votes* against node-2, by telling all members of a
failure, it pings some other members: a *network test*.  No packet arrives at all.  So node-1 is *isolated*,
and counts all its peers as *lost*: unreachable, although nobody has voted against them.

When the cable is back, the first packet shows only that its sender is reachable.  Other peers may be behind a
partition.  So each lost member is pinged until it replies.
"""

from __future__ import annotations

from typing import Final

from memberlist.swim.entry import MemberEntry
from memberlist.swim.table import MemberTable
from memberlist.swim.timing import NEVER

LOST_PING_INTERVAL: Final = 4.0
"""Watch intervals between two pings to a lost member."""
MIN_NETWORK_TESTS: Final = 2
"""Rounds of pings to other members that must be unanswered, too.  A process that is late sends few pings, so
it gets few packets although its network works."""
VOTE_AFTER_ISOLATION: Final = 6.0
"""Watch intervals after an isolation before the local member votes against a silent member.  The silent
member gets at least two pings in that time.
"""
RETURN_TIME: Final = 0.002
"""The grace period after a member was reconnected, in seconds per member of the cluster.  All peers send it
packets then, and pings and acks queue behind those.  Meanwhile, silence is no reason for a suspicion in
either direction.
"""


class Isolation:
    """Tracks whether this member is cut off from the network, so that it does not accuse healthy members."""

    def __init__(self, table: MemberTable, watch_interval: float, now: float) -> None:
        self._table, self._interval = table, watch_interval
        self.is_isolated = False
        self.lost: set[str] = set()
        """Members that are unreachable only because this member was isolated."""
        self.ping_lost_at = NEVER
        """The time at which to call `take_lost_to_ping`."""
        self.received_at = now
        """The time of the last packet from any member."""
        self._network_worked_at = now
        """Time at which the newest acknowledged ping was sent.  The local network worked at that time."""
        self._unanswered_tests: set[float] = set()
        """Times of the first rounds of network tests since the last received packet."""

    def delay(self, seconds: float, now: float) -> None:
        """Move all times forward by the seconds in which this process did not run, but at most to `now`."""
        self.received_at = min(self.received_at + seconds, now)
        self._network_worked_at = min(self._network_worked_at + seconds, now)
        self.ping_lost_at += seconds  # a new round forgets the last pings, whose acks may be unread

    # ----------------------------------------------------------------------- does the network work?

    def network_test_sent(self, now: float) -> None:
        if len(self._unanswered_tests) < MIN_NETWORK_TESTS:
            self._unanswered_tests.add(now)

    def ack_received(self, sent_at: float) -> None:
        self._network_worked_at = max(self._network_worked_at, sent_at)

    def network_works(self, since: float, silent: MemberEntry) -> bool:
        """Return whether the local network works: a peer has acknowledged a ping that was sent after `since`.

        Also return True if no peer except `silent` is reachable, because nobody could reply then.
        """
        if self._network_worked_at >= since:
            return True
        return not any(member.reachable for member in self._table.others() if member is not silent)

    def is_network_silent(self, since: float, now: float, timeout: float) -> bool:
        """Return whether the network tests got no packet for `timeout` seconds, counted from `since` on."""
        # A test that was sent just now has had no time for a reply.
        has_sent_tests = len(self._unanswered_tests - {now}) >= MIN_NETWORK_TESTS
        return has_sent_tests and now - max(since, self.received_at) >= timeout

    # ------------------------------------------------------------------------------ isolation and return

    def begin(self) -> list[MemberEntry]:
        """Consider this member isolated.  Return the members that become unreachable."""
        if self.is_isolated:
            return []
        self.is_isolated = True
        lost = [member for member in self._table.others() if member.reachable]
        self.lost |= {member.name for member in lost}
        return lost

    def packet_received(self, now: float) -> bool:
        """Record that a packet has come in.  Return True if it ends the isolation."""
        self.received_at = now
        self._unanswered_tests.clear()
        if not self.is_isolated:
            return False
        self.is_isolated = False
        for member in self._table.others():
            self.grant_grace_period(member, now)
        return True

    def grant_grace_period(self, member: MemberEntry, now: float) -> None:
        """Give a member a grace period, because it or the local member has just been reconnected."""
        member.grace_period_until = now + RETURN_TIME * len(self._table.members)

    def first_vote_at(self, member: MemberEntry, now: float) -> float:
        """Return the earliest time for a vote against a silent member, if the isolation ends now."""
        return max(now + VOTE_AFTER_ISOLATION * self._interval, member.grace_period_until)

    def take_lost_to_ping(self, now: float) -> list[MemberEntry]:
        """Return the members that are still lost, and schedule the next round of pings to them."""
        members = self._table.members
        self.lost = {name for name in self.lost if name in members and members[name].unreachable}
        self.ping_lost_at = now + LOST_PING_INTERVAL * self._interval if self.lost else NEVER
        return [members[name] for name in sorted(self.lost)]
