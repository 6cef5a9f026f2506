"""The state that the failover state machines of all VIPs share, and that lasts from one event to the next.

A VIP's *record* is a versioned value in gossip that names its owner, and the speaker that replies to ARP for
it.  An *entry* is one `Vip` from the control plane: an address with its *candidates*, the nodes that may own
it.  An address has several entries if Services with different candidates share it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, get_args

from crier.net.packets import ip_to_bytes
from speaker.dataplane.l2.budget import FrameBudget
from speaker.dataplane.l2.links import Interfaces
from speaker.dataplane.l2.subnets import Subnets, parse_subnets
from speaker.dataplane.ownership.election import OwnerElection
from speaker.dataplane.ownership.retransmits import RecordRetransmitter
from speaker.dataplane.ownership.state import NextProbe, Owned, Timer, VipState
from speaker.dataplane.ownership.timers import LONG_AGO, NEVER, TimerQueue, Timers
from speaker.ipc.messages import Vip
from speaker.settings import ConflictPolicy

RETURN_DELAY: Final = 0.2
"""Seconds after a split brain until the winner repeats its gratuitous ARP, for the hosts near the loser."""


class Context:
    """Holds what the state machines of all VIPs share: the election, the timers and the local interfaces."""

    def __init__(self, election: OwnerElection, policy: ConflictPolicy, probe_interval: float) -> None:
        self.election = election
        self.policy = policy
        """How to react if another host uses a VIP."""
        self.probe_interval = probe_interval
        """Seconds between two ARP probes for a new VIP."""
        self.has_joined = not election.has_gossip
        """False while this speaker starts: until it has reached a peer, or has waited long enough."""
        self.awaits_records_until = NEVER if election.has_gossip else LONG_AGO
        """Until when peers may still send their records to this speaker, which has just started."""
        self.knows_all_candidates = False
        """True if the candidates come from the API, so that gossip cannot bring further ones."""
        self.epoch = 0.0
        """The Unix time at which `now` was 0."""
        self.budget = FrameBudget()
        self.subnets = Subnets()
        self.node_addresses: Mapping[str, str] = {}
        """The addresses that this node has itself, with their interfaces."""
        # Each VIP has at most one timer of each class in the union `Timer`.
        self.timers: Timers[Timer] = Timers(get_args(Timer))
        # Repeats the messages with new records, because datagrams can be lost.
        self.retransmitter = RecordRetransmitter()
        self.gratuitous_timers = TimerQueue()
        """For each VIP that had a split brain, the time of the next gratuitous ARP."""
        self.responding: dict[str, None] = {}
        """The VIPs for which this speaker responds, as an ordered set."""
        self.without_responder: dict[str, None] = {}
        """The VIPs for which no running speaker responds.  Each change of the members can affect them."""
        self.decision_count = 0
        """Number of decisions until now.  If it has grown, the state of a VIP may have changed."""

    def next_deadline(self) -> float:
        return min(
            self.timers.next_deadline(),
            self.retransmitter.timers.next_deadline(),
            self.gratuitous_timers.next_deadline(),
        )

    def schedule_gratuitous(self, vip: VipState, now: float) -> None:
        """Schedule gratuitous ARP for a VIP of this node, because it may have had a second owner."""
        if isinstance(vip.phase, Owned) and vip.address not in self.gratuitous_timers:
            self.gratuitous_timers.set(vip.address, now + RETURN_DELAY)

    def resize_budget(self) -> None:
        self.budget.resize(responding=len(self.responding), probing=self.timers.count(NextProbe))

    def knows_rivals(self, vip: VipState) -> bool:
        """Return whether this speaker has joined gossip, or need not, as no other node can have the VIP."""
        return self.has_joined or self.is_only_candidate(vip)

    def is_only_candidate(self, vip: VipState) -> bool:
        only_me = (self.election.me,)
        if not self.knows_all_candidates or len(vip.entry.candidates) > 1:
            return False
        return all(entry.candidates == only_me for entry in vip.entries)

    def is_untried(self, vip: VipState) -> bool:
        """Return whether the controller replaces the address if an ARP probe finds another host with it."""
        # `untried`: the controller has just chosen the address.  Without a record, no speaker has used it.
        return vip.record is None and self.probe_interval > 0 and all(entry.untried for entry in vip.entries)

    def needs_probes(self, vip: VipState) -> bool:
        """Return whether no speaker has used the address, and another host that has it may keep it."""
        yields = self.policy is ConflictPolicy.YIELD and self.election.has_gossip
        return self.is_untried(vip) or (yields and vip.record is None and self.probe_interval > 0)

    def may_start_responding(self, vip: VipState) -> bool:
        """Return whether this speaker is allowed and able to respond for the VIP, if it is elected.

        If the node has the address itself, its kernel responds instead.
        """
        # `vip.entry` is the entry whose candidates count: the first for which some speaker can respond.
        me = self.election.me
        return (
            self.knows_rivals(vip)
            and me in vip.entry.candidates
            and self.election.can_respond(me, vip.entry)
            and vip.address not in self.node_addresses
        )

    def select_own_interfaces(self, vip: VipState) -> Interfaces:
        """Return the interfaces on which this speaker responds for the VIP."""
        own = [one for one in vip.entries if self.election.me in one.candidates]
        return self.select_interfaces(own or vip.entries)

    def select_interfaces(self, entries: Sequence[Vip]) -> Interfaces:
        """Return the interfaces on which this speaker would respond for these entries; None means all."""
        names: Interfaces = frozenset()
        in_subnet = False  # True if the VIP's LAN is certain
        subnets_on_lan: tuple[str, ...] = ()  # as the nodes report them, the most common first
        for entry in entries:
            names = None if names is None or entry.interfaces is None else names.union(entry.interfaces)
            in_subnet = in_subnet or entry.in_subnet
            subnets_on_lan = subnets_on_lan or entry.subnets
        address, lan = ip_to_bytes(entries[0].address), parse_subnets(subnets_on_lan)
        return self.subnets.select_interfaces(address, names, in_subnet=in_subnet, lan=lan)
