"""Collects what this speaker knows about its peers, as far as it concerns one VIP.  Changes nothing.

`decision.decide` reads these facts.  A VIP's *record* is a versioned value in gossip that names its *owner*,
the node that gets the packets, and its *responder*, the speaker that replies to ARP for it.  A VIP's
*candidates* are the nodes that may own it, best first.  A VIP's *witnesses* are its first ten candidates
whose speaker runs.  A node is *away* if it works while its speaker is down.  In a split brain, the *rival* is
the other speaker that responds.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

import msgspec

from speaker.dataplane.ownership.context import Context
from speaker.dataplane.ownership.election import WITNESSES, OwnerElection
from speaker.dataplane.ownership.record import NO_RECORD, Record
from speaker.dataplane.ownership.state import Responding, VipState
from speaker.dataplane.ownership.timers import LONG_AGO, NEVER
from speaker.ipc.connectivity import Side

TURN_TIMEOUT: Final = 0.5
"""Seconds after a failure in which the first candidate must respond.  Then it is the second candidate's turn,
and so on.  Turns are needed because speakers may know different orders of the candidates.
"""


class Facts(msgspec.Struct, kw_only=True, gc=False):
    """The input of `decide`.  Facts that cannot matter keep their defaults."""

    me: str
    has_joined: bool
    """False until this speaker knows its peers."""
    listens_until: float = LONG_AGO
    """Until when peers may still send their records to this speaker, which has just started."""
    stays_out_until: float
    """The time before which this speaker takes no VIP, because it reaches too few peers."""
    may_start: bool
    """True if this speaker may respond when it is its turn."""
    can_send: bool
    """False if this node has no interface for the VIP, or if its kernel responds because it has the address.
    """
    is_leaving: bool
    """True if this speaker is about to stop."""
    node_stays: bool
    """True if this speaker is about to stop, and its node keeps the VIPs."""

    record: Record
    """The highest record.  Its version is 0 if there is none."""
    is_untried: bool = False
    """True if no speaker has responded for the VIP yet, and the controller waits for the result of ARP
    probes.
    """
    owner_works: bool
    """True if the owner in the record can get the packets."""
    owner_runs: bool
    """True if the owner's speaker can respond."""
    responder_runs: bool
    """True if the responder in the record is a peer, and can respond."""
    responder_runs_until: float = NEVER
    """When `responder_runs` expires, if it rests only on the responder's own message and not on gossip."""

    desired_node: str | None = None
    """The node that should have the VIP."""
    desired_node_is_away: bool = False
    """True if the desired node works without its speaker."""
    desired_node_is_on_lan: bool = False
    """True if the desired node's kernel replies to ARP on one of the VIP's interfaces."""
    first_speaker: str | None = None
    """The speaker that should respond."""
    turn: int = 0
    """Number of peers that get the chance to respond before this speaker."""
    successor: str | None = None
    """The peer to which this speaker can hand the VIP over."""

    side: Side = Side.MAJORITY
    """The side of a partition on which this speaker is, or was until a moment ago."""
    is_alone: bool = False
    """True if this speaker is alone, or was a moment ago, in a cluster of at least three.  Of two nodes, both
    are equally alone.
    """
    partitioned_at: float | None = None
    """When this speaker lost the record's responder, if that responder has returned only just now."""
    rival_was_alone: bool = False
    """True if the record's responder reached no peer during the partition."""
    had_lan_traffic: bool = False
    """True if this node received frames from the LAN during the partition, although its speaker was alone."""


def collect_facts(context: Context, vip: VipState, now: float) -> Facts:
    """Return the facts about a VIP."""
    election, record = context.election, vip.record or NO_RECORD
    me, peers, network_id = election.me, election.peers, vip.entry.network_id
    owner_works = peers.works(record.node, network_id)
    facts = Facts(
        me=me,
        has_joined=context.may_respond,
        # A speaker that is still starting does not know the members, so it elects nobody in place of an owner
        # that seems dead.
        stays_out_until=election.stays_out_until(vip.entry) if context.may_respond or owner_works else NEVER,
        may_start=context.may_start(vip),
        can_send=vip.address not in context.node_addresses and election.has_interface(vip.entries),
        is_leaving=election.leaving,
        node_stays=election.staying and election.membership,
        record=record,
        is_untried=context.is_untried(vip),
        owner_works=owner_works,
        owner_runs=peers.can_respond(record.node, network_id),
        # In a record, the speaker "" means that there is no responder.
        responder_runs=record.speaker not in ("", me) and peers.can_respond(record.speaker, network_id),
    )
    if record.speaker not in ("", me) and now < vip.self_reported_at + TURN_TIMEOUT:
        # After a partition, the responder's record can arrive before gossip knows that the responder is back.
        facts.responder_runs, facts.responder_runs_until = True, vip.self_reported_at + TURN_TIMEOUT
    # A speaker that stays out reaches few peers, so each election would have to skip nearly all candidates.
    if vip.is_responding or record.speaker == me or now >= facts.stays_out_until:
        _add_election(facts, context, vip, election.find_desired_node(vip))
        if vip.is_responding or (facts.may_start and not facts.responder_runs):
            _add_partition(facts, context, vip, now)
    if facts.may_start and now < context.listens_until and any(election.list_speakers(vip.entry, me)):
        facts.listens_until = context.listens_until
    return facts


def _add_election(facts: Facts, context: Context, vip: VipState, desired_node: str | None) -> None:
    """Add the facts about which node should own the VIP, which speaker should respond, and this speaker's
    turn.
    """
    election = context.election
    facts.desired_node = desired_node
    if desired_node is not None and desired_node in election.peers.away:
        facts.desired_node_is_away = True
        facts.desired_node_is_on_lan = election.reaches(desired_node, vip.entry, context.select_own(vip))
    desired_node_runs = desired_node is not None and election.can_respond(desired_node, vip.entry)
    facts.first_speaker = desired_node if desired_node_runs else election.find_speaker(vip.entry)
    if election.membership:
        # The node of a leaving speaker may keep the VIP.  Then the successor is a stand-in on another node.
        facts.successor = election.find_successor(vip.entry) if election.leaving else desired_node
    if (
        facts.may_start
        and facts.first_speaker != facts.me
        and not (facts.responder_runs or vip.is_responding)
    ):
        facts.turn = _count_turn(election, vip, facts.first_speaker)


def _count_turn(election: OwnerElection, vip: VipState, first: str | None) -> int:
    """Return how many speakers get their turn before this speaker: `first`, and all better candidates."""
    witnesses = tuple(islice(election.list_speakers(vip.entry, without=first), WITNESSES))
    # Speakers beyond the witnesses also wait for the turns of failed candidates, so they need not check each
    # one.
    queue = witnesses if election.me in witnesses else vip.entry.candidates
    return 1 + queue.index(election.me)


def _add_partition(facts: Facts, context: Context, vip: VipState, now: float) -> None:
    """Add the facts that decide a split brain: this speaker's side of a partition, and when it lost the
    rival.
    """
    election, speaker = context.election, facts.record.speaker
    rival = speaker if vip.is_responding and speaker not in ("", facts.me) else None
    # Peers return one by one.  A record that this speaker writes meanwhile must keep the mark `was_alone`.
    was_alone = facts.record.was_alone and speaker == facts.me
    # Without a rival, and with a reachable peer, no partition matters.  `reachable` includes this speaker.
    if rival is None and not was_alone and len(election.peers.reachable or ()) != 1:
        return
    interfaces = vip.phase.interfaces if isinstance(vip.phase, Responding) else context.select_own(vip)
    # The keys of `abilities` are all known speakers.  `former.known` counts both sides of the partition.
    former = election.history.count_side(election.peers.abilities, rival, interfaces, now)
    facts.side = former.side
    facts.is_alone = former.side is Side.ALONE and former.known > 2
    if rival is not None and (gap := election.history.find_gap(rival, interfaces)).is_recent(now):
        facts.partitioned_at = gap.began
        # Of two speakers, each was alone.
        facts.rival_was_alone = facts.record.was_alone or former.known == 2
        # `gap` is the time without the rival.  `proven_at` must lie in it: by then, frames had arrived.
        facts.had_lan_traffic = gap.began < election.lan_activity.proven_at <= min(gap.ended, now)
