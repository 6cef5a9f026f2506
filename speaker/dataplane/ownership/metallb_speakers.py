"""Adapts to MetalLB's speakers, which keep no ownership records, and ignore ownership queries.

A speaker that starts to respond to ARP for a VIP says so in a versioned *record* in gossip.  If the
elected speaker sends none in time, it is the next candidate's *turn*.  So if node-1 runs MetalLB and is
elected, node-2 would soon respond beside it.  Instead, node-2 writes the record on node-1's behalf.
`machine.py` calls `adapt_facts` before each decision about a VIP, and `adapt_decision` after it.
"""

from __future__ import annotations

from speaker.dataplane.ownership.decision import Decision, Facts, Result
from speaker.dataplane.ownership.election import OwnerElection
from speaker.dataplane.ownership.handover import HANDOVER_TIMEOUT, RETURN_TIMEOUT
from speaker.dataplane.ownership.state import Cause, Trigger, VipState
from speaker.dataplane.ownership.timers import LONG_AGO, NEVER


def adapt_facts(election: OwnerElection, vip: VipState, facts: Facts, now: float) -> Facts:
    """Correct the facts that hold only for speakers with records."""
    responder = facts.record.speaker
    # `responder_runs_until` is finite if the responder has sent a message, but gossip lists it as down.
    is_reached_by_gossip = facts.responder_runs and facts.responder_runs_until == NEVER
    if is_reached_by_gossip and election.is_metallb(responder):
        # MetalLB's speaker stops silently as soon as its election names another node.
        choice = election.choose_owner(vip)
        facts.responder_runs = choice is not None and choice.node == responder
        # `turn` counts the peers that may start before this speaker.  The elected one must get its chance.
        facts.turn = max(facts.turn, 1)
    # `node_stays`: this speaker stops, and expects a peer to do proxy ARP for its node without being asked.
    if facts.node_stays and facts.successor is not None and election.is_metallb(facts.successor):
        facts.node_stays = False  # MetalLB's speaker never does that
    # This speaker has just started, and waits for its peers' records.
    if now < facts.awaits_records_until:
        others = election.list_able_to_respond(vip.entry, without=facts.me)
        if all(election.is_metallb(name) for name in others):
            facts.awaits_records_until = LONG_AGO  # no record will come, also if no other candidate runs
    return facts


def adapt_decision(
    election: OwnerElection, vip: VipState, facts: Facts, cause: Cause, decision: Decision
) -> Decision:
    """Keep this speaker from starting while MetalLB's speaker may respond without a record."""
    elected = facts.elected_speaker or facts.me
    is_metallb_elected = elected != facts.me and election.is_metallb(elected)
    if vip.record is None and is_metallb_elected and decision.result in (Result.AWAIT_TURN, Result.PROBE):
        return Decision(Result.STAY_OUT, facts.desired_node, cause.why)  # nothing would show that it is late
    # STAND_IN is proxy ARP for a node whose speaker is down.  AWAIT_RECORD is a short wait before a start.
    wants_to_respond = decision.result in (Result.RESPOND, Result.STAND_IN, Result.AWAIT_RECORD)
    # CHANGE: of members, candidates or the record, or a timeout.  Every other trigger, such as a handover or
    # the end of ARP probes, already shows that the VIP is free.
    if not wants_to_respond or cause.trigger is not Trigger.CHANGE or vip.record is None:
        return decision
    if is_metallb_elected and facts.record.speaker != facts.me:
        # The elected speaker seems to have missed its turn only because it writes no record.  ASSIGN writes
        # the record on its behalf.
        return Decision(Result.ASSIGN, elected, cause.why)
    return decision


def find_handover_timeout(election: OwnerElection, successor: str, now: float) -> float:
    """Return the seconds after which a handover ends if the successor is MetalLB's."""
    # A speaker that has just started is reachable before it responds for VIPs, so it gets more time.
    return RETURN_TIMEOUT if election.was_missing_recently(successor, now) else HANDOVER_TIMEOUT
