"""Handles the replies and frames of legacy speakers, and writes ownership records on their behalf.

Speakers gossip a versioned *record* that says who responds for a VIP.  *Legacy* speakers, those of MetalLB
and of Crier's earliest releases, write none.  Suppose that this speaker hands 192.0.2.10 over to one on
node-2.  It repeats an *ownership query* ("do you respond?") at each `NextQuery` timer.  An early Crier
replies.  MetalLB does not, so its gratuitous ARP ends the wait.  This speaker then writes the record for
node-2, and returns a `Cause`, with which the caller runs the VIP's state machine.
"""

from __future__ import annotations

from typing import Final

from speaker.dataplane.ownership.context import Context
from speaker.dataplane.ownership.handover import HANDOVER_TIMEOUT, MIN_QUERY_INTERVAL, PendingQueries
from speaker.dataplane.ownership.legacy_speakers import ignores_queries
from speaker.dataplane.ownership.machine import Actions
from speaker.dataplane.ownership.record import Record
from speaker.dataplane.ownership.state import (
    Cause,
    HandingOver,
    NextQuery,
    ReplyReceived,
    Responding,
    Trigger,
    VipState,
    Waiting,
)
from speaker.dataplane.peers.sender import Sender

YIELD_TIMEOUT: Final = 2.0
"""Seconds in which a legacy speaker stops responding if this speaker responds too, and comes first by name.
It needs over a second to find that out.
"""


class FinalQueries(PendingQueries):
    """The queries to a legacy speaker that should have yielded.  If it still responds, this speaker stops."""


class LegacyReplies:
    """Reacts to one ownership reply or frame of a legacy speaker, which arrives at the time `now`."""

    def __init__(self, context: Context, actions: Actions, now: float) -> None:
        self._election, self._timers = context.election, context.timers
        self._actions, self._now = actions, now

    def end_handover_on_frame(self, vip: VipState, phase: HandingOver, sender: Sender) -> bool:
        """End a handover soon, and return True, if a frame seems to be from a MetalLB successor."""
        # The sender is the successor, or has an unknown MAC address that may be the successor's.
        may_be_successor = not sender.is_other_host and sender.speaker in (phase.successor, None)
        confirms = phase.successor is not None and not ignores_queries(self._election, phase.successor)
        # Any host can forge the frame.  So it does not count if the successor will reply to the query.
        if not may_be_successor or confirms or phase.queries is None:
            return False
        # Bring the queries' timeout forward.  When it expires, this speaker stops responding.
        phase.queries.until = min(phase.queries.until, self._now + MIN_QUERY_INTERVAL)
        self._timers.set(vip.address, phase.queries.until, NextQuery())
        return True

    def query_announcer(self, vip: VipState, phase: Responding, speaker: str) -> None:
        """Send an ownership query to a legacy speaker that has sent gratuitous ARP for a VIP of this node."""
        # In both cases, ownership queries are already open or planned.
        if isinstance(phase, HandingOver) or isinstance(phase.queries, FinalQueries):
            return
        if not ignores_queries(self._election, speaker):
            phase.reacted_to_frame_at = self._now  # the caller rate-limits the reactions to such frames
            phase.queries = PendingQueries(frozenset({speaker}), self._now + HANDOVER_TIMEOUT / 2)
            self._actions.send_queries(vip, phase.queries)

    def handle(self, vip: VipState, queries: PendingQueries, reply: ReplyReceived) -> Cause | None:
        """Handle an ownership reply.  Return the cause for a new decision, if one is needed."""
        speaker = reply.speaker
        if isinstance(vip.phase, HandingOver):
            return self.yield_to_peer(vip, speaker, f"{speaker} answers") if reply.responds else None
        if not queries.sent:
            return None  # `FinalQueries` are only planned, so the reply belongs to an earlier query
        queries.speakers -= {speaker}
        # `Waiting`: this speaker has asked before it starts to respond.
        if isinstance(vip.phase, Waiting):
            if reply.responds:
                # No record exists yet.  Note locally, as version 1, that the peer is owner and responder.
                vip.set_record(Record(1, speaker, speaker))
                return Cause(f"{speaker} answers")
            return None if queries.speakers else Cause("no other speaker has it")
        if reply.responds and isinstance(vip.phase, Responding):
            return self._resolve_split_brain(vip, vip.phase, speaker)
        return None

    def _resolve_split_brain(self, vip: VipState, phase: Responding, speaker: str) -> Cause | None:
        """Keep the owner that comes first by name, unless the legacy speaker does not yield."""
        if speaker < self._election.me or isinstance(phase.queries, FinalQueries):
            return self.yield_to_peer(vip, speaker, f"{speaker} answers, too")
        # The legacy speaker should yield.  But it never yields to a node from which it has taken VIPs over,
        # and the split brain would last.  So query it once more later, and stop if it still responds.
        query_at = self._now + YIELD_TIMEOUT
        phase.queries = FinalQueries(frozenset({speaker}), query_at + HANDOVER_TIMEOUT / 2)
        self._timers.set(vip.address, query_at, NextQuery())
        return None

    def yield_to_peer(self, vip: VipState, speaker: str | None, why: str) -> Cause:
        """Write the peer's record for it, unless this speaker exits.  Return the cause to stop responding."""
        if speaker and not self._election.is_stopping:
            self._actions.write_next_record(vip, speaker, speaker)
        return Cause(why, Trigger.LET_GO)
