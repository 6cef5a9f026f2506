"""Decides which MED this speaker's BGP routes have, so that those of a dead node lose.  Does no I/O.

Routers share the traffic only between routes with the same MED.  The lowest wins, and a missing MED counts as
the lowest.  For example, node-1, node-2 and node-3 announce 192.0.2.200 with the MED 1,000,000,000, and
node-3 loses power.  The router keeps its route until the hold time ends.  But node-1 and node-2 learn of the
death by gossip, and *outbid* node-3: they announce 999,999,999, and the router uses only their routes.

Each speaker publishes a `MedBid` by gossip: its MED (`med`), a hash of the BGPPeers to which it is ready to
send one (`peers`; 0 if it is not ready), and whether it really sends it (`is_sent`).  The rules:

1. The MED is the lowest that any speaker has published.  So it only falls, and a speaker that was outbid by
   mistake adopts it.
2. If a node fails, the MED falls to one below that node's.  All speakers arrive at the same number, however
   many failures they see and whenever they see them.  So do both sides of a partition: neither wins.
3. A speaker that reaches less than half of the speakers bids no further.
4. The routes have the MED only while all running speakers are ready to send it to the same BGPPeers.
5. They have none while a router may still have a route without MED from a speaker that no longer runs.  That
   route would get all the traffic.  Other speakers may not know of it, so this one says that it is not ready.

Without a MED, the routes are those of a speaker without this feature.  So in any doubt, none is sent.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from speaker.ipc.connectivity import LARGE
from speaker.ipc.messages import MedBid

FIRST_MED: Final = 1_000_000_000
"""The MED before the first failure.  It is below 2^31, because some routers compare with a sign."""
CONVERGENCE_TIME: Final = 2.0
"""Seconds in which all speakers of a large cluster notice one failure."""


class State(Enum):
    """What gossip knows about another speaker."""

    RUNNING = auto()
    AWAY = auto()
    """The speaker is down, but its node works.  With graceful restart, its routes must stay in use."""
    STOPPED = auto()
    """The speaker has said that it stops, and nothing is known about its node."""
    FAILED = auto()
    UNKNOWN = auto()
    """The speaker has a pod, but gossip has never known it, or has forgotten it."""


class Speaker(NamedTuple):
    """Another speaker that has sessions with the BGPPeers."""

    state: State
    bid: MedBid | None = None
    """None if gossip has no metadata of it."""


class _Lost(NamedTuple):
    """A speaker that does not run, and whose routes the routers may still have."""

    state: State
    bid: MedBid | None
    """Describes these routes; None if nothing is known about them."""
    until: float
    """The time at which the routers remove them."""
    has_routes: bool = True
    """False after that time.  The entry stays, so that the speaker does not count as newly lost."""


class Bidder:
    """Follows the other speakers, and derives this speaker's MED and the bid that it publishes."""

    def __init__(self, earlier: MedBid) -> None:
        """Start from the bid that this speaker has published before its BGP process restarted."""
        self.bid = earlier
        self.med: int | None = None
        """The MED of the routes, if they have one."""
        self.blocking_nodes: tuple[str, ...] = ()
        """The nodes because of which failover by gossip is not in effect."""
        self.lowest = earlier.med or FIRST_MED
        """The lowest MED so far.  It is kept while the routes have none."""
        self._running: dict[str, MedBid] = {}
        self._lost: dict[str, _Lost] = {}
        self._had_half = False
        self._previous_lowest, self._converged_at = self.lowest, -math.inf
        """`lowest` before its last fall, and the time from which all running speakers have the new value."""

    def update(self, peers: int, speakers: Mapping[str, Speaker], stale_time: float, now: float) -> None:
        """Update `med` and `bid`.  Routers keep a dead node's routes for `stale_time` seconds."""
        self._follow(speakers, stale_time, now)
        working = sum(each.state in (State.RUNNING, State.AWAY) for each in speakers.values())
        has_half = 2 * (working + 1) >= len(speakers) + 1
        # One last bid is allowed on falling below half, because the other side of the partition bids too.
        self._lower(may_bid=has_half or self._had_half, now=now)
        self._had_half = has_half
        self._decide(peers, has_half=has_half)

    def next_deadline(self) -> float:
        """Return the time at which `update` may decide otherwise without any news."""
        return min((each.until for each in self._lost.values() if each.has_routes), default=math.inf)

    def _follow(self, speakers: Mapping[str, Speaker], stale_time: float, now: float) -> None:
        """Remember each speaker that does not run, for as long as routers may have its routes."""
        running = {
            name: each.bid or MedBid() for name, each in speakers.items() if each.state is State.RUNNING
        }
        is_large = len(speakers) >= LARGE
        lost = {}
        for name in (speakers.keys() | self._lost.keys()) - running.keys():
            state, bid = speakers.get(name, Speaker(State.UNKNOWN))
            if (old := self._lost.get(name)) is None:
                if name in self._running:
                    bid = self._find_last_bid(bid or self._running[name], now, is_large=is_large)
                lost[name] = _Lost(state, bid, now + stale_time)
                continue
            # An away node may be behind a partition, and keep its sessions.
            until = now + stale_time if State.AWAY in (old.state, state) else old.until
            has_routes = now < until
            if name in speakers or has_routes:
                # Keep the old bid.  A node that only this speaker has lost adopts each new MED, and other
                # speakers relay that.  With its newer bids, it would be outbid again and again.
                lost[name] = _Lost(_find_next_state(old.state, state), old.bid, until, has_routes)
        self._running, self._lost = running, lost

    def _find_last_bid(self, published: MedBid, now: float, *, is_large: bool) -> MedBid:
        """Return what routers have from a speaker that was running until now."""
        med = published.med
        # In a large cluster, most speakers adopt a new MED without publishing it, to save gossip.  So assume
        # that this one had the lowest MED too, unless that is so new that it may not have arrived there.
        if is_large and med:
            med = min(med, self._previous_lowest if now < self._converged_at else self.lowest)
        # If this speaker sends no MED, the other one may have stopped to send it, too, and not have said so.
        return MedBid(published.peers, med, published.is_sent and self.bid.is_sent)

    def _lower(self, *, may_bid: bool, now: float) -> None:
        """Adopt the lowest published MED, and go below that of each failed node (rules 1 to 3)."""
        meds = [bid.med for bid in self._running.values() if bid.med]
        for state, bid, _, has_routes in self._lost.values():
            if bid is not None and bid.med:
                is_outbid = may_bid and state is State.FAILED and has_routes
                meds.append(max(bid.med - 1, 1) if is_outbid else bid.med)
        if (lowest := min(meds, default=FIRST_MED)) < self.lowest:
            # The first MED that a starting speaker learns is no news for the others.
            self._previous_lowest = self.lowest if self.bid.is_sent else lowest
            self.lowest, self._converged_at = lowest, now + CONVERGENCE_TIME

    def _decide(self, peers: int, *, has_half: bool) -> None:
        """Decide whether the routes carry the MED, and what this speaker publishes (rules 4 and 5)."""
        if not peers:
            self.med, self.bid, self.blocking_nodes = None, MedBid(), ()
            return
        self._assume_med_of_unknown_speakers(peers)
        unready = [name for name, bid in self._running.items() if bid.peers != peers]
        # The speakers of which a router may still have a route without MED.
        stale = {
            name: each.bid
            for name, each in self._lost.items()
            if each.has_routes and not _sends_med(each.bid, peers)
        }
        self.blocking_nodes = tuple(sorted((*unready, *stale)))
        is_in_effect = not self.blocking_nodes
        # Exception to rule 5: a speaker that starts on the small side of a partition would win all traffic
        # without a MED.  It sends one, although `is_sent` stays False.
        has_never_seen_them = all(bid is None for bid in stale.values())
        has_started_cut_off = not has_half and not unready and has_never_seen_them
        is_ready = not stale or has_started_cut_off
        self.med = self.lowest if is_in_effect or has_started_cut_off else None
        self.bid = MedBid(peers if is_ready else 0, self.lowest, is_sent=is_in_effect)

    def _assume_med_of_unknown_speakers(self, peers: int) -> None:
        """Assume that lost speakers without a bid sent the MED if a running one sends it under rule 5."""
        if any(_sends_med(bid, peers) for bid in (self.bid, *self._running.values())):
            assumed = MedBid(peers, self.lowest, is_sent=True)
            self._lost |= {
                name: each._replace(bid=assumed) for name, each in self._lost.items() if not each.bid
            }


def _sends_med(bid: MedBid | None, peers: int) -> bool:
    """Return whether the speaker with this bid sends the MED to these BGPPeers."""
    return bid is not None and bid.is_sent and bid.peers == peers


def _find_next_state(old: State, seen: State) -> State:
    """Return the state of a speaker that is still lost."""
    if seen in (State.AWAY, State.FAILED):
        return seen
    # A node that was away and no longer is has failed, whatever its speaker has said before.
    return State.FAILED if old is State.AWAY else old
