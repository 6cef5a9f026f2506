"""The actions of a VIP's state machine.  `table.py` says which of them run after each decision.

They change the VIP's phase and record, and request *effects*, which are instructions for I/O.  A VIP's
*record* is a versioned value in gossip that names its *owner*, the node that gets the packets, and its
*responder*, the speaker that replies to ARP for it.  The highest record wins, and "" in it means none.  A
VIP's *candidates* are the nodes that may own it, best first.  In a *handover*, a running speaker passes a VIP
to a peer, its *successor*.  An *ownership query* asks a peer by gossip whether it responds for a VIP.  A node
is *away* if it works while its speaker is down; a peer then *stands in* for it with proxy ARP.  A *legacy
speaker* is one of MetalLB, or of an early Crier, and keeps no records.
"""

from __future__ import annotations

from typing import NamedTuple

from speaker.dataplane.ownership import legacy_speakers
from speaker.dataplane.ownership.conflicts import PROBES, RETRY_INTERVAL, find_delay
from speaker.dataplane.ownership.context import Context
from speaker.dataplane.ownership.decision import Decision, Result
from speaker.dataplane.ownership.effects import (
    Effect,
    QueryPredecessor,
    QuerySuccessor,
    RepeatGratuitous,
    ReportEvent,
    ResolveVip,
    SendProbe,
    SendRecord,
    StartResponding,
    StopGratuitous,
    StopResponding,
)
from speaker.dataplane.ownership.facts import Facts
from speaker.dataplane.ownership.handover import HANDOVER_TIMEOUT, NO_TIMEOUT, PendingQueries
from speaker.dataplane.ownership.record import NO_RECORD, Record
from speaker.dataplane.ownership.state import (
    IDLE,
    HandingOver,
    Idle,
    InUse,
    NextProbe,
    NextQuery,
    Overdue,
    Owned,
    Phase,
    Probing,
    Responding,
    StandingIn,
    VipState,
    Waiting,
)
from speaker.dataplane.ownership.timers import NEVER


class Step(NamedTuple):
    """One decision about a VIP, with the phase and the facts that it was made from."""

    vip: VipState
    before: Phase
    facts: Facts
    decision: Decision


class Actions:
    """Performs the actions for one input, which arrives at the time `now`.  They append to `effects`."""

    def __init__(self, context: Context, now: float, effects: list[Effect]) -> None:
        self._context, self._now, self._effects = context, now, effects
        self._election, self._timers = context.election, context.timers
        self._me = context.election.me

    def enter_phase(self, kind: type[Phase], step: Step) -> None:
        """Enter a new phase, and stop the VIP's timers."""
        self._enter(step.vip, self._make_phase(kind, step))

    def remove(self, vip: VipState) -> None:
        """End all work for a VIP that is no longer in the desired state."""
        if not isinstance(vip.phase, (Idle, Waiting)):
            self._effects.append(StopResponding(vip.address))
        if vip.is_responding:
            self._effects.append(ReportEvent("withdrew", vip.address, "removed from the desired state"))
        self._enter(vip, IDLE)

    def _make_phase(self, kind: type[Phase], step: Step) -> Phase:
        vip, before, _, decision = step
        if kind is Idle:
            return IDLE
        if kind is Waiting:
            return Waiting(PendingQueries(decision.queried, decision.until))
        if kind is HandingOver:
            assert isinstance(before, Responding)
            return HandingOver(interfaces=before.interfaces, why=before.why, node=vip.stand_in_for)
        interfaces = self._context.select_own(vip)
        if kind is Probing:
            return Probing(interfaces, PROBES)
        if kind is InUse:
            return InUse()
        if kind is StandingIn:
            assert decision.owner is not None
            return StandingIn(interfaces=interfaces, why=decision.why, node=decision.owner)
        return Owned(interfaces=interfaces, why=decision.why)

    def _enter(self, vip: VipState, phase: Phase) -> None:
        self._timers.drop(vip.address)
        vip.phase = phase

    # ------------------------------------------------------------------------------------------ the LAN

    def start_responding(self, step: Step) -> None:
        """Start to reply to ARP requests.  For an owner, this also schedules the gratuitous ARP of a
        failover.
        """
        vip = step.vip
        assert isinstance(vip.phase, Responding)
        self._context.retransmitter.stop(vip.address)
        self._effects.append(StartResponding(vip.address, vip.phase.interfaces, vip.stand_in_for))

    def stop_responding(self, step: Step) -> None:
        """End the ARP replies or the ARP probes, if there were any."""
        if not isinstance(step.before, (Idle, Waiting)):
            self._effects.append(StopResponding(step.vip.address))

    def update_interfaces(self, step: Step) -> None:
        """Choose the VIP's interfaces again, and respond on the new choice if it differs."""
        vip, phase = step.vip, step.vip.phase
        assert isinstance(phase, (Probing, Responding))
        before, phase.interfaces = phase.interfaces, self._context.select_own(vip)
        if vip.is_responding and phase.interfaces != before:
            self._effects.append(StartResponding(vip.address, phase.interfaces, vip.stand_in_for))

    def repeat_gratuitous(self, step: Step) -> None:
        """Send gratuitous ARP after a cancelled handover.

        `StartResponding` sends it only on new interfaces, but the successor may have attracted the clients
        meanwhile.
        """
        # `node` None: this node was the owner.  A former stand-in gets gratuitous ARP from `StartResponding`.
        if isinstance(step.before, HandingOver) and step.before.node is None:
            self._effects.append(RepeatGratuitous(step.vip.address, None))

    def start_probes(self, step: Step) -> None:
        """Send the first ARP probe, or delay it if many new addresses are being probed."""
        vip = step.vip
        assert isinstance(vip.phase, Probing)
        if delay := find_delay(self._timers.count(NextProbe)):
            self._timers.set(vip.address, self._now + delay, NextProbe())
        else:
            self.probe(vip, vip.phase)

    def probe(self, vip: VipState, phase: Probing) -> None:
        phase.left -= 1
        self._timers.set(vip.address, self._now + self._context.probe_interval, NextProbe())
        self._effects.append(SendProbe(vip.address, phase.interfaces))

    def probe_later(self, step: Step) -> None:
        self._timers.set(step.vip.address, self._now + RETRY_INTERVAL, NextProbe())

    # ------------------------------------------------------------------------------------------ queries

    def query_predecessors(self, step: Step) -> None:
        """Ask the legacy speakers whether they respond for the VIP, before this speaker starts."""
        assert isinstance(step.vip.phase, Waiting)
        self.send_queries(step.vip, step.vip.phase.queries)

    def drop_queries(self, step: Step) -> None:
        """Wait only for the ownership replies that the decision still needs."""
        assert isinstance(step.vip.phase, Waiting)
        step.vip.phase.queries.speakers &= step.decision.queried

    def query_successor(self, step: Step) -> None:
        """Offer the VIP to the successor with an ownership query, unless such a query is already open."""
        vip, phase, leaving = step.vip, step.vip.phase, self._election.leaving
        assert isinstance(phase, HandingOver)
        successor = next(iter(step.decision.queried), None)
        # A speaker that must stop now needs a timeout, also for a handover that began earlier.
        is_querying = phase.queries is not None and not (leaving and phase.queries.until == NEVER)
        if is_querying and phase.successor == successor:
            return
        # The successor may wait for the API server.  But the kubelet kills a process that does not exit.
        timeout = HANDOVER_TIMEOUT if leaving else NO_TIMEOUT
        ignores_queries = successor is not None and legacy_speakers.ignores_queries(self._election, successor)
        if successor is not None and ignores_queries:
            # MetalLB's speaker never confirms, so only a timeout or its ARP reply ends the handover.
            timeout = min(timeout, legacy_speakers.find_timeout(self._election, successor, self._now))
        elif successor is not None and not legacy_speakers.is_legacy(self._election, successor):
            self.send_record(vip, successor)  # the successor must write a higher record
        phase.successor, phase.queries = successor, PendingQueries(step.decision.queried, self._now + timeout)
        self._effects.append(StopGratuitous(vip.address))  # or the clients would return to this node
        self.send_queries(vip, phase.queries)
        if ignores_queries:
            self._effects.append(ResolveVip(vip.address, phase.interfaces))

    def send_queries(self, vip: VipState, queries: PendingQueries) -> None:
        """Send an ownership query to each of the peers, and set the timer for the next query."""
        self._timers.set(vip.address, queries.count(self._now), NextQuery())
        query = QuerySuccessor if isinstance(vip.phase, HandingOver) else QueryPredecessor
        self._effects.extend(query(vip.address, speaker) for speaker in sorted(queries.speakers))

    # ------------------------------------------------------------------------------ notes for later decisions

    def decide_later(self, step: Step) -> None:
        """Set a timer for the next decision, if this decision expires."""
        if step.decision.until < NEVER:
            self._timers.set(step.vip.address, step.decision.until, Overdue())

    def note_takeover(self, step: Step) -> None:
        """Remember the node from which this node takes the VIP in a failover."""
        vip, node = step.vip, step.facts.record.node
        assert isinstance(vip.phase, Responding)
        if node not in ("", self._me) and not self._election.reaches(node, vip.entry, vip.phase.interfaces):
            vip.taken_from = node
            self._election.note_takeover(vip.address, node, vip.phase.interfaces, self._now)

    def note_placement(self, step: Step) -> None:
        """Note that the owner is now the first candidate.

        A VIP moves when the first candidate differs from `first_candidate_at_takeover`.  After a failover,
        that is still the failed node.  Without this update, the VIP would not move if the controller later
        placed it on that node again.
        """
        if step.vip.owner == step.vip.entry.candidates[0]:
            step.vip.first_candidate_at_takeover = step.vip.owner

    # ------------------------------------------------------------------------------------------ records

    def write_record(self, step: Step) -> None:
        """Write a record with this speaker as the responder."""
        self.write(step.vip, step.vip.stand_in_for or self._me, self._me, was_alone=_is_lone_owner(step))

    def reassert_record(self, step: Step) -> None:
        """Outbid the rival's record, and win back the hosts that have received the rival's gratuitous ARP."""
        self.write_record(step)
        if step.facts.record.speaker != self._me:
            step.vip.reasserted_at = self._now
            self._effects.append(RepeatGratuitous(step.vip.address, None))

    def mark_record_alone(self, step: Step) -> None:
        """Note in the record that this speaker is alone.  It may have lost its last peer only now."""
        if _is_lone_owner(step):
            step.vip.replace(Record(step.facts.record.version, self._me, self._me, was_alone=True))

    def release_record(self, step: Step) -> None:
        """Write a record without a responder, unless this node's kernel responds because it has the address.

        If this speaker was a stand-in, the away node remains the owner.
        """
        if step.vip.address not in self._context.node_addresses:
            node = step.facts.record.node
            self.write(step.vip, node if node != self._me else "", "")

    def assign_owner(self, step: Step) -> None:
        """Write the record on behalf of the speaker that the decision names as owner."""
        assert step.decision.owner is not None
        self.write(step.vip, step.decision.owner, step.decision.owner)

    def broadcast_record(self, step: Step) -> None:
        """Send the record to all peers.  Its responder must repeat its gratuitous ARP, or may have forgotten
        the VIP.
        """
        self._context.retransmitter.broadcast(step.vip.address, self._now, self._effects)

    def write(self, vip: VipState, node: str, speaker: str, *, was_alone: bool = False) -> None:
        """Replace the record by the next version, and broadcast it."""
        is_first = vip.record is None
        vip.replace(Record((vip.record or NO_RECORD).version + 1, node, speaker, was_alone))
        # The VIP is new, so a better candidate has not failed, but may start later.  With the writer noted as
        # first candidate, the real one counts as a change, and gets the VIP then.
        if is_first:
            vip.first_candidate_at_takeover = node
        # `membership` is False if gossip is disabled.
        if self._election.membership:
            vip.written_at = self._now
            self._context.retransmitter.broadcast(vip.address, self._now, self._effects)

    def send_record(self, vip: VipState, speaker: str) -> None:
        self._effects.append(SendRecord(vip.address, speaker))

    # ------------------------------------------------------------------------------------------- events

    def report_start(self, step: Step) -> None:
        what = "stands_in" if step.decision.result is Result.STAND_IN else "took_over"
        self._effects.append(ReportEvent(what, step.vip.address, step.decision.why))

    def report_stop(self, step: Step) -> None:
        what = "handed_over" if step.decision.result is Result.FOLLOW else "withdrew"
        self._effects.append(ReportEvent(what, step.vip.address, step.decision.why))


def _is_lone_owner(step: Step) -> bool:
    """Return whether this node is the owner and reaches no peer.  Such an owner usually loses to a rival."""
    return step.facts.is_alone and step.vip.stand_in_for is None
