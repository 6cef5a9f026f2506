"""Collects what this speaker knows about its peers, as far as it concerns one VIP.  It changes nothing."""

from __future__ import annotations

from itertools import islice
from typing import Final

import msgspec

from speaker.dataplane.ownership.context import Context
from speaker.dataplane.ownership.election import WITNESSES, OwnerElection
from speaker.dataplane.ownership.record import NOBODY, Record
from speaker.dataplane.ownership.state import Answering, VipState
from speaker.dataplane.ownership.timers import LONG_AGO, NEVER
from speaker.ipc.connectivity import Side

NEXT_DELAY: Final = 0.5
"""Seconds after a failure in which the first candidate must answer.  Then it is the turn of the second one,
and so on.  They may know another order of the candidates."""


class Facts(msgspec.Struct, kw_only=True, gc=False):
    """The facts from which `decide` decides.  Those that cannot matter keep their defaults."""

    me: str
    has_joined: bool
    """False until this speaker knows the others."""
    listens_until: float = LONG_AGO
    """The time until which the others may still send their records to this speaker, which has started."""
    stays_out_until: float
    """The time before which this speaker takes no VIP, because it reaches too few others."""
    may_begin: bool
    """True if this speaker may answer when it is its turn."""
    can_send: bool
    """False if this node has no interface for the VIP, or its kernel answers because it has the address."""
    is_leaving: bool
    """True if this speaker is about to stop."""
    node_stays: bool
    """True if this speaker is about to stop, and its node keeps the VIPs."""

    record: Record
    """The highest record.  Its version is 0 if there is none."""
    is_untried: bool = False
    """True if no speaker has answered for the VIP yet, and the controller waits for the result of a probe."""
    owner_works: bool
    """True if the node in the record can get the packets."""
    owner_runs: bool
    """True if the speaker of that node can answer."""
    holder_runs: bool
    """True if the speaker in the record is another one, and can answer."""
    holder_runs_until: float = NEVER
    """The time at which that ends if only its own message says so, and gossip does not confirm it."""

    desired_node: str | None = None
    """The node that should have the VIP."""
    desired_node_is_away: bool = False
    """True if that node works without its speaker."""
    desired_node_is_on_lan: bool = False
    """True if its kernel answers on one of the VIP's interfaces."""
    first: str | None = None
    """The speaker that should answer."""
    turn: int = 0
    """Number of speakers that get the chance to answer before this one."""
    successor: str | None = None
    """The speaker that this one can ask to answer."""

    side: Side = Side.MAJORITY
    """The side on which this speaker is, or was until a moment ago."""
    is_alone: bool = False
    """True if it is alone, or was a moment ago, among at least three.  Of two nodes, each is as alone."""
    parted_at: float | None = None
    """The time at which it lost the speaker in the record, if that one has returned only just now."""
    rival_was_alone: bool = False
    """True if that speaker reached no other one meanwhile."""
    had_lan_traffic: bool = False
    """True if this node received frames from the LAN meanwhile, although its speaker was alone."""


def collect_facts(context: Context, vip: VipState, now: float) -> Facts:
    """Return the facts about a VIP."""
    election, record = context.election, vip.record or NOBODY
    me, peers, restriction = election.me, election.peers, vip.entry.restriction
    owner_works = peers.works(record.node, restriction)
    facts = Facts(
        me=me,
        has_joined=context.may_answer,
        stays_out_until=election.stays_out_until(vip.entry) if context.may_answer or owner_works else NEVER,
        may_begin=context.may_begin(vip),
        can_send=vip.address not in context.node_addresses and election.has_interface(vip.entries),
        is_leaving=election.leaving,
        node_stays=election.staying and election.membership,
        record=record,
        is_untried=context.is_untried(vip),
        owner_works=owner_works,
        owner_runs=peers.can_answer(record.node, restriction),
        holder_runs=record.speaker not in ("", me) and peers.can_answer(record.speaker, restriction),
    )
    if record.speaker not in ("", me) and now < vip.told_at + NEXT_DELAY:
        # After a partition, the speaker's record can come before gossip knows that the speaker is back.
        facts.holder_runs, facts.holder_runs_until = True, vip.told_at + NEXT_DELAY
    # A speaker that stays out reaches few others, so each election would pass nearly all candidates.
    if vip.answering or record.speaker == me or now >= facts.stays_out_until:
        _add_election(facts, context, vip, election.find_desired_node(vip))
        if vip.answering or (facts.may_begin and not facts.holder_runs):
            _add_partition(facts, context, vip, now)
    if facts.may_begin and now < context.listens_until and any(election.list_speakers(vip.entry, me)):
        facts.listens_until = context.listens_until
    return facts


def _add_election(facts: Facts, context: Context, vip: VipState, desired_node: str | None) -> None:
    election = context.election
    facts.desired_node = desired_node
    if desired_node is not None and desired_node in election.peers.away:
        facts.desired_node_is_away = True
        facts.desired_node_is_on_lan = election.reaches(desired_node, vip.entry, context.select_own(vip))
    desired_node_runs = desired_node is not None and election.can_answer(desired_node, vip.entry)
    facts.first = desired_node if desired_node_runs else election.find_speaker(vip.entry)
    if election.membership:
        facts.successor = election.find_speaker(vip.entry) if election.leaving else desired_node
    if facts.may_begin and facts.first != facts.me and not (facts.holder_runs or vip.answering):
        facts.turn = _count_turn(election, vip, facts.first)


def _count_turn(election: OwnerElection, vip: VipState, first: str | None) -> int:
    witnesses = tuple(islice(election.list_speakers(vip.entry, without=first), WITNESSES))
    # Later speakers also wait for the turns of failed candidates, so they need not look at each one.
    queue = witnesses if election.me in witnesses else vip.entry.candidates
    return 1 + queue.index(election.me)


def _add_partition(facts: Facts, context: Context, vip: VipState, now: float) -> None:
    election, speaker = context.election, facts.record.speaker
    rival = speaker if vip.answering and speaker not in ("", facts.me) else None
    # The others return one by one.  A record that it writes meanwhile must keep its mark.
    was_alone = facts.record.was_alone and speaker == facts.me
    if rival is None and not was_alone and len(election.peers.reachable or ()) != 1:
        return
    interfaces = vip.phase.interfaces if isinstance(vip.phase, Answering) else context.select_own(vip)
    former = election.history.count_side(election.peers.abilities, rival, interfaces, now)
    facts.side = former.side
    facts.is_alone = former.side is Side.ALONE and former.known > 2
    if rival is not None and (gap := election.history.find_gap(rival, interfaces)).is_recent(now):
        facts.parted_at = gap.began
        facts.rival_was_alone = facts.record.was_alone or former.known == 2
        facts.had_lan_traffic = gap.began < election.lan_activity.proven_at <= min(gap.ended, now)
