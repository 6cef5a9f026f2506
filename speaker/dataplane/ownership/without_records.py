"""The adapter for speakers that keep no records: those of MetalLB, and older ones of Crier.

It stands around `decide`, which knows no such speakers.  This speaker writes the records for them.  Older
speakers of Crier answer questions (`older_replies`).  MetalLB's are *mute*: only their frames and timeouts
show what they do.
"""

from __future__ import annotations

from speaker.dataplane.ownership.decision import Decision, Result
from speaker.dataplane.ownership.election import OwnerElection
from speaker.dataplane.ownership.facts import Facts
from speaker.dataplane.ownership.handover import HANDOVER_TIMEOUT, RETURN_TIMEOUT
from speaker.dataplane.ownership.state import Decide, Trigger, VipState, Waiting
from speaker.dataplane.ownership.timers import LONG_AGO, NEVER
from speaker.dataplane.peers.metadata import Ability


def is_older(election: OwnerElection, speaker: str) -> bool:
    """Return whether a speaker keeps no records."""
    return not election.can(speaker, Ability.KEEPS_RECORDS)


def is_mute(election: OwnerElection, speaker: str) -> bool:
    """Return whether a speaker answers no questions."""
    return not election.can(speaker, Ability.HANDS_OVER)


def adapt_facts(election: OwnerElection, vip: VipState, facts: Facts, now: float) -> Facts:
    """Correct the facts that hold only for speakers with records."""
    holder = facts.record.speaker
    if facts.holder_runs and facts.holder_runs_until == NEVER and is_mute(election, holder):
        # It stops without a word as soon as its election names another node.
        facts.holder_runs = election.find_desired_node(vip) == holder
        facts.turn = max(facts.turn, 1)
    if facts.node_stays and facts.successor is not None and is_older(election, facts.successor):
        facts.node_stays = False  # it stands in only if it is asked
    if now < facts.listens_until:
        others = election.list_speakers(vip.entry, without=facts.me)
        if all(is_older(election, name) for name in others):
            facts.listens_until = LONG_AGO  # no record will come
    return facts


def adapt_decision(
    election: OwnerElection, vip: VipState, facts: Facts, cause: Decide, decision: Decision, now: float
) -> Decision:
    """Keep this speaker from beginning while another one may answer without a record."""
    begins = decision.result in (Result.ANSWER, Result.STAND_IN, Result.AWAIT_RECORD) and not vip.answering
    if not begins or cause.trigger is not Trigger.CHANGE:
        return decision
    if vip.record is None:
        if asked := _list_unasked(election, vip):
            return Decision(Result.AWAIT_RECORD, decision.owner, cause.why, now + HANDOVER_TIMEOUT, asked)
    elif facts.me not in (facts.first, facts.record.speaker) and is_older(election, facts.first or ""):
        # It seems to have missed its turn only because it writes no record.
        return Decision(Result.APPOINT, facts.first, cause.why)
    return decision


def _list_unasked(election: OwnerElection, vip: VipState) -> frozenset[str]:
    """Return the older speakers that run, and have not said yet whether they answer for the VIP."""
    running = election.list_speakers(vip.entry, without=election.me)
    older = frozenset(name for name in running if is_older(election, name) and not is_mute(election, name))
    return older & vip.phase.questions.speakers if isinstance(vip.phase, Waiting) else older


def find_timeout(election: OwnerElection, successor: str, now: float) -> float:
    """Return the seconds after which a hand-over to a mute speaker ends.  Or both would go on answering."""
    # One that has just started is reachable before it answers for VIPs.
    return RETURN_TIMEOUT if election.has_returned(successor, now) else HANDOVER_TIMEOUT
