"""Decides which MED this speaker's BGP routes have, so that those of a dead node lose.  Does no I/O.

Routers share the traffic only between the routes with the lowest MED.  For example, node-1, node-2 and node-3
announce 192.0.2.200 with the MED 5,000, and node-3 loses power.  The router keeps its *stale* route until the
hold time ends.  But node-1 and node-2 learn of the death by gossip, and *outbid* node-3: they announce 4,999.

The priorities are: first, no route of a dead node beats that of a living one; second, routers see few
changes; third, the traffic is spread evenly.  Each speaker publishes a `MedBid` by gossip.  The rules:

1. The *common MED* is the lowest that any speaker has published.  It starts from the clock, and only falls.
2. If a node fails, it falls to one below that node's.  All speakers arrive at the same number, however many
   failures they see and whenever they see them.  So do both sides of a partition: neither wins.
3. A speaker that reaches less than half of the speakers bids no further.
4. A BGPPeer gets the common MED only while all running speakers are ready to send it there.  A speaker is
   ready unless that router may have a stale route without the common MED.
5. Otherwise the BGPPeer gets the MED 0 while it may have stale routes, and then none.  Some routers rank a
   missing MED first and others last, but 0 loses nowhere.
6. A node that keeps failing is *held down*: it stays one above the common MED, so its next failure changes
   nothing, and route flap damping (RFC 2439) spares the healthy nodes.  It never stays behind a dead node.
7. A silent node has failed only after its hiccup if an outbid would reset connections.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final, NamedTuple

from crier.ops.dicts import put_as_newest
from crier.ops.hold_down import FlappingNodes
from speaker.features.bgp_failover.participants import NO_PEERS, PeerNames, Speaker, State, hash_names
from speaker.ipc.connectivity import LARGE, Connectivity, Side
from speaker.ipc.messages import MAX_FLAPPING_NODES, MedBid

HIGHEST_MED: Final = 1_000_000_000
"""The upper limit of the common MED.  It is below 2^31, because some routers compare with a sign."""
MED_EPOCH: Final = 1_767_225_600
"""The Unix time at which a new cluster starts with `HIGHEST_MED`: the beginning of 2026."""
CONVERGENCE_TIME: Final = 2.0
"""Seconds in which all speakers of a large cluster notice one failure."""
UNSEEN_START_TIME: Final = 3.0
"""Seconds after which an away node may have a new speaker that gossip does not reach, and that therefore
sends the MED 0.  A starting speaker waits this long for the others (the data plane's `JOIN_TIMEOUT`)."""
MAX_PEER_SETS: Final = 16
"""Number of recent sets of BGPPeers whose hashes a speaker recognizes."""


def find_first_med(unix_time: float) -> int:
    """Return the MED for speakers that have none to adopt, as after a power cut.

    It falls by one each second, and so faster than by failures.  It therefore beats even the stale routes of
    which no speaker can know, because their Node was deleted.
    """
    return max(HIGHEST_MED - max(int(unix_time) - MED_EPOCH, 0), HIGHEST_MED // 10)


class _Lost(NamedTuple):
    """A speaker that does not run, and whose routes the routers may still have."""

    state: State
    bid: MedBid
    """Its bid when it was lost.  A node that only this speaker has lost adopts each new MED, and other
    speakers relay that.  With its newer bids, it would be outbid again and again."""
    med: int
    """The MED to outbid; 0 if it had none, or if that is unknown."""
    safe_peers: PeerNames | None
    """The BGPPeers that have no route from it without that MED; None if nothing is known."""
    since: float
    until: float
    """The time by which the routers have removed its routes."""
    is_outbid: bool = False
    """True if it has failed, and had a MED."""


class Bidder:
    """Follows the other speakers, and derives this speaker's MEDs and the bid that it publishes."""

    def __init__(self, me: str, earlier: MedBid, first_med: int, now: float) -> None:
        """Start from the bid that this speaker has published before its BGP process restarted."""
        self.bid = earlier
        self.meds: dict[str, int] = {}
        """The MED for each BGPPeer that gets one."""
        self.blocking_nodes: tuple[str, ...] = ()
        """The nodes because of which some BGPPeer does not get the common MED."""
        self.next_deadline = math.inf
        """The time at which `update` may decide otherwise without any news."""
        self._own_hash = hash_names([me])
        self._first_med, self._started_at = first_med, now
        self._lowest = earlier.med or HIGHEST_MED
        """The common MED.  It is kept while the routes do not have it."""
        self._previous_lowest, self._converged_at = self._lowest, -math.inf
        """`_lowest` before its last fall, and the time from which all running speakers have the new value."""
        self._speakers: Mapping[str, Speaker] = {}
        self._running: dict[str, MedBid] = {}
        """The running speakers that have sessions with the BGPPeers."""
        self._lost: dict[str, _Lost] = {}
        self._had_half = False
        self._flaps = FlappingNodes()
        self._peer_sets: dict[int, PeerNames] = {}
        """The recent sets of BGPPeers, by their hashes in the bids."""
        self._recent_peers = NO_PEERS
        """The annotated BGPPeers, and those that may still have a MED from the time when they were."""

    @property
    def is_outbidding(self) -> bool:
        """True while routers may have the routes of a failed node that is outbid."""
        return any(each.is_outbid for each in self._lost.values())

    def update(
        self,
        peers: PeerNames,
        speakers: Mapping[str, Speaker],
        stale_time: float,
        now: float,
        *,
        has_bgp_peers: bool = True,
        would_reset: bool = False,
    ) -> None:
        """Update `meds` and `bid`.  Routers keep a dead node's routes for at most `stale_time` seconds.

        Without `has_bgp_peers`, this speaker only follows the others.  So nothing changes for them when an
        edit of a BGPPeer selects its node.  `would_reset`: an outbid would reset connections.
        """
        peers_hash = self._remember(peers)
        if would_reset:
            speakers = self._ignore_hiccups(speakers)
        self._follow(speakers, stale_time, now)
        if not peers:
            self._flaps = FlappingNodes()
        is_flapping = self._is_named_as_flapping()
        self._lower(now, may_bid=has_bgp_peers and not is_flapping)
        self._trust_senders_about_unknown_speakers()
        ready, agreed = self._agree_on_peers(peers, peers_hash)
        is_first_sender = agreed and not self._find_sender() and (has_bgp_peers or not self._running)
        if is_first_sender and now < self._started_at + stale_time:
            self._lowest = self._previous_lowest = min(self._lowest, self._first_med)
        med = self._find_held_down_med() if is_flapping and agreed else self._lowest
        self.meds = dict.fromkeys(self._find_peers_at_risk(peers, peers_hash), 0) | dict.fromkeys(agreed, med)
        self.bid = MedBid(
            peers=self._remember(ready),
            med=max(med, self._lowest) if peers or self.meds else 0,
            is_sent=bool(agreed) and agreed == ready,
            sent_to=self._remember(agreed),
            is_held_down=med > self._lowest,
            flapping=self._name_flapping_nodes(),
        )
        self.next_deadline = min((self._flaps.due_at, *(each.until for each in self._lost.values())))

    # ------------------------------------------------------------------------------- what routers may hold

    def _ignore_hiccups(self, speakers: Mapping[str, Speaker]) -> dict[str, Speaker]:
        """Return the speakers, but those in a hiccup with their last state (rule 7)."""
        return {
            name: each._replace(state=self._speakers.get(name, each).state) if each.in_hiccup else each
            for name, each in speakers.items()
        }

    def _follow(self, speakers: Mapping[str, Speaker], stale_time: float, now: float) -> None:
        """Remember each speaker that does not run, for as long as routers may have its routes."""
        running = {name: each for name, each in speakers.items() if each.state is State.RUNNING}
        lost, newly_failed = {}, []
        for name in (speakers.keys() | self._speakers.keys() | self._lost.keys()) - running.keys():
            seen, before = speakers.get(name, Speaker(State.UNKNOWN)), self._speakers.get(name)
            if (entry := self._lost.get(name)) is None:
                if before is not None and not before.is_working and not seen.is_working:
                    continue  # its routes have expired
                entry = self._describe_lost(seen, before, now + stale_time, now)
            entry = _apply_state(entry, seen.state, stale_time, now)
            if entry.state is State.FAILED and entry.med and not entry.is_outbid:
                entry = entry._replace(is_outbid=True)
                newly_failed.append(name)
            if now < entry.until:
                lost[name] = entry
        self._speakers, self._lost = speakers, lost
        self._running = {name: each.bid or MedBid() for name, each in running.items() if each.has_bgp_peers}
        if _has_majority(speakers):
            self._flaps.update(newly_failed, running, now)
        else:
            self._flaps = FlappingNodes()  # the fault may be this node's own

    def _describe_lost(self, seen: Speaker, before: Speaker | None, until: float, now: float) -> _Lost:
        """Return what routers have from a speaker that has just been lost, or was never seen running."""
        if before is None or before.state is not State.RUNNING:
            if seen.bid is None or not seen.has_bgp_peers:  # a BGPPeer may have selected it earlier
                return _Lost(seen.state, MedBid(), 0, None, now, until)
            return _Lost(seen.state, seen.bid, seen.bid.med, self._find_sent_peers(seen.bid), now, until)
        if not before.has_bgp_peers:
            return _Lost(seen.state, MedBid(), 0, self._recent_peers, now, until)
        bid = seen.bid or before.bid or MedBid()
        med = bid.med
        # In a large cluster, most speakers adopt a new MED without publishing it, to save gossip.  So assume
        # that this one had the lowest MED too, unless that is so new that it may not have arrived there.
        if len(self._speakers) >= LARGE and not bid.is_held_down:
            med = min(med, self._previous_lowest if now < self._converged_at else self._lowest)
        # Where this speaker sends no common MED, the other one may have stopped, too, and not have said so.
        safe_peers = self._find_sent_peers(bid) & self._find_sent_peers(self.bid)
        return _Lost(seen.state, bid, med, safe_peers, now, until)

    def _trust_senders_about_unknown_speakers(self) -> None:
        """Assume that lost speakers without a bid are harmless where a running one sends under rule 4."""
        unknown = [name for name, each in self._lost.items() if each.safe_peers is None]
        if unknown and (sender := self._find_sender()):
            for name in unknown:
                med = self._lowest if self._speakers.get(name, Speaker(State.UNKNOWN)).has_bgp_peers else 0
                self._lost[name] = self._lost[name]._replace(
                    med=med, safe_peers=self._find_sent_peers(sender)
                )

    def _find_sender(self) -> MedBid | None:
        """Return the bid of a running speaker that sends the common MED, which may be this one."""
        return next(filter(self._find_sent_peers, (self.bid, *self._running.values())), None)

    def _find_sent_peers(self, bid: MedBid) -> PeerNames:
        """Return the BGPPeers to which a speaker is known to send the common MED."""
        return self._peer_sets.get(bid.peers if bid.is_sent else bid.sent_to, NO_PEERS)

    def _remember(self, peers: PeerNames) -> int:
        """Return the hash of a set of BGPPeers, and recognize it in the bids from now on."""
        peers_hash = hash_names(peers)
        put_as_newest(self._peer_sets, peers_hash, peers, MAX_PEER_SETS)
        return peers_hash

    # ------------------------------------------------------------------------------------------- the rules

    def _lower(self, now: float, *, may_bid: bool) -> None:
        """Adopt the lowest published MED, and go below that of each failed node (rules 1 to 3)."""
        are_working = [each.is_working for each in self._speakers.values() if each.has_bgp_peers]
        has_half = 2 * (sum(are_working) + 1) >= len(are_working) + 1
        # One last bid is allowed on falling below half, because the other side of the partition bids too.
        may_bid = may_bid and (has_half or self._had_half)
        self._had_half = has_half
        meds = [bid.med for bid in self._running.values() if bid.med]
        stale = (each for each in self._lost.values() if each.med)
        meds += (_outbid(each.med) if may_bid and each.is_outbid else each.med for each in stale)
        if (lowest := min(meds, default=HIGHEST_MED)) < self._lowest:
            # The first MED that a starting speaker learns is no news for the others.
            self._previous_lowest = self._lowest if self.bid.sent_to else lowest
            self._lowest, self._converged_at = lowest, now + CONVERGENCE_TIME

    def _agree_on_peers(self, peers: PeerNames, peers_hash: int) -> tuple[PeerNames, PeerNames]:
        """Return the BGPPeers for which this speaker is ready, and those for which all are (rule 4)."""
        safe = {name: each.safe_peers or NO_PEERS for name, each in self._lost.items()}
        # A speaker with an unknown hash has read an edit of a BGPPeer first.  If it goes on sending the
        # common MED, so does this one, and the sessions of the other BGPPeers see no change.
        unchanged = self._find_sent_peers(self.bid)
        others_ready = {
            name: self._peer_sets.get(bid.peers, unchanged) if bid.sent_to else NO_PEERS
            for name, bid in self._running.items()
            if bid.peers != peers_hash
        }
        limits = safe | others_ready
        too_small = {each for each in set(limits.values()) if not each >= peers}
        self.blocking_nodes = tuple(sorted(name for name, each in limits.items() if each in too_small))
        return peers.intersection(*set(safe.values())), peers.intersection(*too_small)

    def _find_peers_at_risk(self, peers: PeerNames, peers_hash: int) -> PeerNames:
        """Return the BGPPeers at which a route without MED could lose to a stale one (rule 5)."""
        self._recent_peers |= peers
        stale = [each for each in self._lost.values() if peers or each.med or each.safe_peers is None]
        if any(each.state is not State.AWAY for each in stale):
            return self._recent_peers
        # These speakers know of a stale route, or have not read the same BGPPeers.
        if any(bid.med and (not peers or bid.peers != peers_hash) for bid in self._running.values()):
            return peers
        if not stale:
            self._recent_peers = peers
        return NO_PEERS

    def _name_flapping_nodes(self) -> tuple[int, ...]:
        """Return the hashes of the nodes to hold down.  At least half of the nodes keep their traffic."""
        names = [
            name
            for name in sorted(self._flaps.names & self._speakers.keys())
            if name in self._running or name in self._lost
        ]
        count = len(self._running.keys() | names) + 1
        return tuple(hash_names([name]) for name in names[: min(count // 2, MAX_FLAPPING_NODES)])

    def _is_named_as_flapping(self) -> bool:
        """Return whether a speaker that does not flap itself asks to hold this node down."""
        # Lost speakers count, because this node loses them all whenever its link fails.
        bids = self._running | {name: each.bid for name, each in self._lost.items()}
        named = {node for bid in (self.bid, *bids.values()) for node in bid.flapping}
        return any(
            self._own_hash in bid.flapping and hash_names([name]) not in named for name, bid in bids.items()
        )

    def _find_held_down_med(self) -> int:
        """Return the MED of a node that keeps failing (rule 6)."""
        meds = [self._lowest + 1]
        for each in self._lost.values():
            if not each.med or each.state is State.AWAY:
                continue
            # As the last living node, it goes below the common MED.  It does not publish that, because its
            # own link has probably failed again, and the healthy nodes would have to follow afterwards.
            is_last = not self._running and each.is_outbid
            meds.append(_outbid(each.med) if is_last else max(_outbid(each.med), self._lowest))
        return min(meds)


def _has_majority(others: Mapping[str, Speaker]) -> bool:
    reached = sum(each.is_working and not each.in_hiccup for each in others.values())
    return Connectivity(reached + 1, len(others) + 1).side is Side.MAJORITY


def _outbid(med: int) -> int:
    """Return the next lower MED.  It is never 0, which stands for no MED in a bid."""
    return max(med - 1, 1)


def _apply_state(entry: _Lost, seen: State, stale_time: float, now: float) -> _Lost:
    """Return the entry of a speaker that is still lost, given the state in which gossip sees it now."""
    if State.AWAY in (entry.state, seen):  # behind a partition, it would keep its sessions
        entry = entry._replace(until=now + stale_time, is_outbid=False)
        may_have_restarted_unseen = now >= entry.since + UNSEEN_START_TIME
        if seen is not State.AWAY and entry.med and may_have_restarted_unseen:
            entry = entry._replace(safe_peers=NO_PEERS)
    return entry._replace(state=_find_next_state(entry.state, seen))


def _find_next_state(old: State, seen: State) -> State:
    """Return the state of a speaker that is still lost."""
    if seen in (State.AWAY, State.FAILED):
        return seen
    # A node that was away and no longer is has failed, whatever its speaker has said before.
    return State.FAILED if old is State.AWAY else old
