"""Runs the state machine of one VIP: collects the facts, decides, and follows `table`.

A VIP's *record* is a versioned value in gossip that names its *owner*, the node that gets the packets, and
its *responder*, the speaker that replies to ARP for it.  A *stand-in* responds with proxy ARP for an owner
whose speaker is down.  To *reassert* is to keep a VIP by writing a higher record.  A *legacy speaker* is one
of MetalLB, or of an early Crier, and keeps no records.  `Facts` is what this speaker knows about its peers,
and `effects` collects instructions for I/O.
"""

from __future__ import annotations

from typing import Final

from speaker.dataplane.ownership import legacy_speakers
from speaker.dataplane.ownership.actions import Actions, Step
from speaker.dataplane.ownership.context import Context
from speaker.dataplane.ownership.decision import Decision, Result, decide
from speaker.dataplane.ownership.effects import Effect, SendRecord
from speaker.dataplane.ownership.facts import Facts, collect_facts
from speaker.dataplane.ownership.state import Cause, Idle, Owned, VipState
from speaker.dataplane.ownership.table import ROWS

MAX_STEPS: Final = 3
"""Number of decisions for one event.  A stand-in may reassert, take over from the owner, and hand the VIP
over.
"""


def advance(context: Context, vip: VipState, cause: Cause, now: float, effects: list[Effect]) -> None:
    """Decide about a VIP, change its phase, and append the resulting effects to `effects`."""
    context.decided += 1
    election, actions = context.election, Actions(context, now, effects)
    was_owned, returned = isinstance(vip.phase, Owned), cause.returned
    # Services that share the address may differ in their candidate nodes; choose whose candidates count.
    vip.entry = election.choose_entry(vip.entries)
    for _ in range(MAX_STEPS):
        facts = legacy_speakers.adapt_facts(election, vip, collect_facts(context, vip, now), now)
        decision = decide(vip, facts, cause, now)
        decision = legacy_speakers.adapt_decision(election, vip, facts, cause, decision, now)
        step = Step(vip, vip.phase, facts, decision)
        _remember(step, now)
        row = ROWS[type(vip.phase), decision.result]
        if row.next_phase is not None:
            actions.enter_phase(row.next_phase, step)
        for action in row.actions:
            action(actions, step)
        if not _needs_another_step(facts, decision, has_new_record=vip.record not in (None, facts.record)):
            break
        # The next step keeps the text for the log, but must not handle the event's trigger again.
        cause = Cause(cause.why)
    # Send the record regularly to the peer that must act next, if there is one.
    context.retransmitter.wait_for(vip.address, _find_awaited(context, vip, facts), now)
    is_followed = facts.responder_runs and isinstance(vip.phase, Idle)
    _set_membership(context.responding, vip.address, vip.is_responding)
    _set_membership(context.unsettled, vip.address, not (vip.is_responding or is_followed))
    # Peers that have become reachable again may lack the record.  If one of them has responded meanwhile,
    # gratuitous ARP wins its clients back.
    if returned and vip.is_responding:
        effects += [SendRecord(vip.address, name) for name in sorted(returned)]
        if was_owned and _may_have_responded(context, vip, returned):
            context.schedule_gratuitous(vip, now)


def remove(context: Context, vip: VipState, now: float, effects: list[Effect]) -> None:
    """Stop responding for a VIP that is no longer in the desired state."""
    context.decided += 1
    context.retransmitter.stop(vip.address)
    context.responding.pop(vip.address, None)
    context.unsettled.pop(vip.address, None)
    Actions(context, now, effects).remove(vip)


def _remember(step: Step, now: float) -> None:
    """Store the decided owner, and since when this speaker has waited for a peer that should respond."""
    vip = step.vip
    vip.owner = step.decision.owner
    if step.decision.result is not Result.AWAIT_TURN:
        vip.missed_since = None
    elif vip.missed_since is None:
        vip.missed_since = now


def _set_membership(addresses: dict[str, None], address: str, belongs: bool) -> None:
    if belongs:
        addresses[address] = None
    else:
        addresses.pop(address, None)


def _may_have_responded(context: Context, vip: VipState, returned: frozenset[str]) -> bool:
    """Return whether a returned peer may have responded during a partition, and will not report it."""
    legacy = {name for name in returned if legacy_speakers.is_legacy(context.election, name)}
    return vip.taken_from in returned or not legacy.isdisjoint(vip.entry.candidates)


def _needs_another_step(facts: Facts, decision: Decision, *, has_new_record: bool) -> bool:
    """Return whether a step has only corrected the record, so that the VIP may have to move on."""
    if decision.result is Result.RESPOND:
        return has_new_record and decision.owner != facts.desired_node
    return decision.result in (Result.REASSERT, Result.ASSIGN)


def _find_awaited(context: Context, vip: VipState, facts: Facts) -> str | None:
    """Return the peer that must respond for the VIP, or hand it over to this speaker, if there is one."""
    election = context.election
    if not isinstance(vip.phase, Idle) or not facts.has_joined:
        return None
    if facts.responder_runs:
        # The responder may have restarted and forgotten the VIP.  Then it would never hand the VIP over.
        speaker = facts.record.speaker if facts.desired_node == facts.me else None
    else:
        # The next responder may have missed the last record.  Reminders from all speakers would flood it.
        # So only the witnesses remind it: the first ten candidates whose speaker runs.
        speaker = election.find_speaker(vip.entry) if election.is_witness(vip.entry) else None
    if speaker is None or speaker == facts.me or legacy_speakers.is_legacy(election, speaker):
        return None
    return speaker
