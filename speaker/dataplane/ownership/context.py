"""The state that the rules of all VIPs share, and that lasts from one input to the next."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, get_args

from speaker.dataplane.l2.answers import pack
from speaker.dataplane.l2.links import Interfaces
from speaker.dataplane.l2.subnets import Subnets, parse_subnets
from speaker.dataplane.ownership.election import OwnerElection
from speaker.dataplane.ownership.record_repeats import RecordRepeats
from speaker.dataplane.ownership.state import Owned, Timer, VipState
from speaker.dataplane.ownership.timers import LONG_AGO, NEVER, TimerQueue, Timers
from speaker.ipc.messages import Vip
from speaker.settings import ConflictPolicy

RETURN_DELAY: Final = 0.2
"""Seconds until an owner announces a VIP again that had a second owner, for the hosts near that one."""


class Context:
    def __init__(self, election: OwnerElection, policy: ConflictPolicy, probe_interval: float) -> None:
        self.election = election
        self.policy = policy
        self.probe_interval = probe_interval
        """Seconds between two probes for a new VIP."""
        self.may_answer = not election.membership
        """True if this node may answer for VIPs.  See `Ownership.may_answer`."""
        self.listens_until = NEVER if election.membership else LONG_AGO
        """The time until which the other speakers may still send records to this one, which has started."""
        self.subnets = Subnets()
        self.node_addresses: Mapping[str, str] = {}
        """The addresses that this node has itself, with their interfaces."""
        self.timers: Timers[Timer] = Timers(get_args(Timer))
        self.repeats = RecordRepeats()
        self.announce_again = TimerQueue()
        """For each VIP that had a second owner, the time of the next announcement."""
        self.answered: dict[str, None] = {}
        """The VIPs for which this speaker answers."""
        self.unsettled: dict[str, None] = {}
        """The VIPs for which no speaker answers.  Each change of the members can affect them."""
        self.decided = 0
        """Number of decisions until now.  It also grows if only the name of an owner changes."""

    def next_deadline(self) -> float:
        return min(self.timers.next(), self.repeats.due.next(), self.announce_again.next())

    def announce_later(self, vip: VipState, now: float) -> None:
        """Announce a VIP of this node again, because it may have had a second owner."""
        if isinstance(vip.phase, Owned) and vip.address not in self.announce_again:
            self.announce_again.set(vip.address, now + RETURN_DELAY)

    def is_untried(self, vip: VipState) -> bool:
        """Return whether the VIP's Services get another address if a probe finds a host at this one."""
        return vip.record is None and self.probe_interval > 0 and all(entry.untried for entry in vip.entries)

    def may_begin(self, vip: VipState) -> bool:
        """Return whether this node may answer for the VIP if it is its turn."""
        me = self.election.me
        return (
            self.may_answer
            and me in vip.entry.candidates
            and self.election.can_answer(me, vip.entry)
            and vip.address not in self.node_addresses
        )

    def select_own(self, vip: VipState) -> Interfaces:
        """Return the interfaces on which this node answers for the VIP."""
        own = [one for one in vip.entries if self.election.me in one.candidates]
        return self.select_interfaces(own or vip.entries)

    def select_interfaces(self, entries: Iterable[Vip]) -> Interfaces:
        """Return the interfaces on which this node answers, or would answer, for a VIP with these entries."""
        entries = tuple(entries)
        allowed = [entry.interfaces for entry in entries]  # None: all interfaces
        names = None if None in allowed else frozenset(name for names in allowed for name in names or ())
        in_subnet = any(entry.in_subnet for entry in entries)
        lan = parse_subnets(next((entry.subnets for entry in entries if entry.subnets), ()))
        return self.subnets.select(pack(entries[0].address), names, in_subnet=in_subnet, lan=lan)
