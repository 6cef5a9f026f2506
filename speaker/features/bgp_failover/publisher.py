"""Decides when this speaker's *bid* goes into its gossip metadata.  Does no I/O.

A bid has the speaker's MED (`med`), and its readiness: to which BGPPeers it can send a MED (`peers`), and to
which it does (`sent_to`).

Each change of the metadata is a message to every speaker.  All speakers change their bids at the same moment,
so 1,000 of them would send a million messages.  From `LARGE` (50) speakers on, they therefore wait in the
order of their names, and a speaker does not publish a MED or a flapping node that another one has published.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final, Literal

from speaker.features.bgp_failover.participants import Speaker, State
from speaker.ipc.connectivity import LARGE
from speaker.ipc.messages import MedBid

TURN: Final = 0.02
"""Seconds between two speakers that publish a change which all of them must publish."""
ROUND: Final = 0.05
"""Seconds between the rounds in which speakers may publish a new MED.  Each round has twice as many speakers
as the one before, so the last of 1,000 waits for 0.5 s."""


class Publisher:
    """Holds a changed bid back until it is this speaker's turn."""

    def __init__(self, me: str, published: MedBid) -> None:
        self._me = me
        self.published = published
        self.due_at = math.inf
        """The time at which to call `publish_if_due` again."""
        self._waiting_since: dict[Literal["readiness", "med"], float] = {}
        """Since when each of the two parts of the bid has waited to be published."""

    def publish_if_due(self, bid: MedBid, speakers: Mapping[str, Speaker], now: float) -> bool:
        """Return True if `published` has changed, and must be sent."""
        if bid == self.published:
            self._waiting_since, self.due_at = {}, math.inf
            return False
        self.due_at = self._find_turn(bid, speakers, now) if len(speakers) >= LARGE else now
        if now < self.due_at:
            return False
        self.published, self._waiting_since, self.due_at = bid, {}, math.inf
        return True

    def _find_turn(self, bid: MedBid, speakers: Mapping[str, Speaker], now: float) -> float:
        """Return the time at which to publish the bid; infinity if no other speaker needs it."""
        old = self.published
        if bid.is_held_down != old.is_held_down:  # concerns only this speaker
            return now
        running = {name: each for name, each in speakers.items() if each.state is State.RUNNING}
        rank = sum(name < self._me for name in running)
        known = [old, *(each.bid for each in running.values() if each.bid and each.has_bgp_peers)]
        delays: dict[Literal["readiness", "med"], float] = {}
        has_released_node = not set(old.flapping) <= set(bid.flapping)
        has_new_readiness = (bid.peers, bid.sent_to, bool(bid.med)) != (old.peers, old.sent_to, bool(old.med))
        if has_new_readiness or has_released_node:
            delays["readiness"] = TURN * rank
        has_new_flapping_node = set(bid.flapping).difference(*(each.flapping for each in known))
        if has_new_flapping_node or all(each.med != bid.med for each in known):
            delays["med"] = ROUND * rank.bit_length()
        self._waiting_since = {part: self._waiting_since.get(part, now) for part in delays}
        return min((self._waiting_since[part] + delay for part, delay in delays.items()), default=math.inf)
