"""Schedules the self-checks, in which a speaker tests which hosts really respond for VIPs.  Does no I/O.

A *query* is an ARP request or neighbor solicitation for a VIP.  Every few seconds, at `next_round_at`, the
data plane runs a *round*: it evaluates the replies to the last queries, and sends the next ones.  Each VIP
has its regular query, and gets an early one if it has moved, if a peer misses its replies, or if a user asks.
Only its *witnesses* query it: the first ten running speakers that could own it.

Queries wait for the speaker's budget of frames.  The replies count at the responder's switch port, so a
speaker asks each responder only once a second, and only `EARLY_CHECKERS` speakers react to the same event.

A node is *away* if it works while its speaker is down.  It keeps its VIPs then, and a peer, its *stand-in*,
replies to ARP with the node's MAC address.  If the queries show that this fails, the node loses its VIPs.

`VipMonitor` chooses the VIPs and judges the replies.  `OwnNodeTests` concludes whether this node itself
cannot use a LAN.  The returned *effects* are gossip messages and events for the caller to send.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterable
from typing import Final

from speaker.dataplane.l2.budget import WINDOW
from speaker.dataplane.l2.subnets import Subnets
from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.effects import Effect, ReportEvent
from speaker.dataplane.ownership.peer_protocol import PeerProtocol
from speaker.dataplane.ownership.timers import LONG_AGO, NEVER
from speaker.dataplane.peers.view import Peers
from speaker.dataplane.self_check.control import choose_control
from speaker.dataplane.self_check.monitor import MAX_QUERIES, RECHECK_AFTER, CheckResult, Query, VipMonitor
from speaker.dataplane.self_check.own_node import OwnNodeTests
from speaker.dataplane.self_check.stand_in import StandInTest

MAX_VIPS_FOR_MOVE_CHECKS: Final = 1000
"""With more VIPs than this, a new or moved VIP gets no early query."""
EARLY_CHECKERS: Final = 3
"""Number of speakers, beside the owner, that send a VIP's early query."""
REQUEST_TIMEOUT: Final = 10.0
"""Seconds for which `check_on_request` waits for a result."""


class SelfChecks:
    """Schedules the self-checks, which are ARP requests for VIPs, and evaluates their replies."""

    def __init__(
        self,
        ownership: Ownership,
        peers: Peers,
        peer_protocol: PeerProtocol,
        interval: float,
        *,
        now: float,
        rng: random.Random,
    ) -> None:
        """Schedule the first round.  Each VIP is queried once in `interval` seconds; 0 means never."""
        self._ownership, self._peers, self._peer_protocol = ownership, peers, peer_protocol
        self._is_enabled = interval > 0
        self.monitor = VipMonitor(ownership.me, interval or NEVER, rng)
        self.own_node = OwnNodeTests(ownership, self.monitor)
        self.stand_in = StandInTest(ownership, self.monitor, peer_protocol)
        self.next_round_at = now + self.monitor.time_to_next_round() if self._is_enabled else NEVER
        self.control_addresses: frozenset[bytes] = frozenset()
        """Other nodes' own addresses, for which this round sends ARP requests as a control experiment.  If
        these get no reply either, the switch isolates the nodes, and the VIP is not at fault.
        """
        self._requested: dict[str, float] = {}
        """The VIPs for which a user or a peer awaits a result, and the time of each request."""
        self._claimed: frozenset[str] = frozenset()
        """The addresses of the last call of `check_vips_that_nodes_list_as_own`."""
        self._owners: dict[str, str | None] = {}
        """The owner of each VIP at the last round."""
        self._decision_count = 0
        """`Ownership.decision_count` at that time.  No owner changes without a decision."""
        self._asked_at: dict[tuple[str, bool], float] = {}
        """The time of each recent query, by its responder and by whether the VIP is an IPv6 address."""
        self._silent_on_lan: set[str] = set()
        """The away nodes that have missed their last control."""

    # ------------------------------------------------------------------- the steps of a round, in order

    def evaluate(self, now: float) -> list[Effect]:
        """Report faults, and tell other speakers which replies are missing."""
        effects: list[Effect] = []
        self._silent_on_lan &= self._peers.view.away
        self.monitor.repeat_disturbed_queries(now, self._fell_into_hiccup)
        for finding in self.monitor.evaluate(now, self._expected_owner):
            effects.append(ReportEvent(finding.result.value, finding.address, finding.why, finding.mac))
            if finding.result is CheckResult.UNANSWERED and (owner := self._expected_owner(finding.address)):
                effects += self.stand_in.handle_missing_reply(finding.address, owner, now)
        for query in self.monitor.replied_by_speaker:
            if self._has_lost_lan(query, now):
                effects += self._peer_protocol.fail_away_node(query.owner)
        return effects + self.stand_in.evaluate(now) + self.own_node.evaluate(now)

    def _fell_into_hiccup(self, query: Query, sent_at: float) -> bool:
        """Return whether the owner or its stand-in was silent.  That must not look like an ARP filter."""
        nodes = {query.owner, self._ownership.record(query.address).speaker}
        return any(self._peers.away_nodes.was_silent(node, sent_at) for node in nodes)

    def _has_lost_lan(self, query: Query, now: float) -> bool:
        """Return whether an away owner has lost its link to the LAN on which its stand-in has just replied.

        That reply shows that the switch does not isolate the nodes.  A firewall may drop the pings there, so
        the owner must also miss two controls.
        """
        assumed = self._peers.list_assumed_targets(query.owner, query.interfaces)
        if not assumed or query.control != assumed:
            return False
        if self.monitor.has_working_control(query.address, since=LONG_AGO):
            self._silent_on_lan.discard(query.owner)
            return False
        was_silent = query.owner in self._silent_on_lan
        self._silent_on_lan.add(query.owner)
        self.monitor.check_soon(query.address, now)
        return was_silent

    def finish_requests(self, now: float) -> bool:
        """Forget the requests that have a result or have timed out.  Return whether one has a result."""
        has_result = False
        for address, requested_at in tuple(self._requested.items()):
            is_evaluated = (self.monitor.evaluated_at(address) or 0.0) > requested_at
            has_result = has_result or is_evaluated
            if is_evaluated or now >= requested_at + REQUEST_TIMEOUT:
                del self._requested[address]
        return has_result

    def choose_queries(self, subnets: Subnets, now: float) -> list[Query]:
        """Return the queries of this round; none while this speaker is still starting."""
        self._check_moved(now)
        if not self._ownership.has_joined:
            return []
        # In a large cluster, each speaker sends fewer queries.
        speakers = len(self._ownership.peers.reachable or ()) or 1
        self._asked_at = {key: at for key, at in self._asked_at.items() if now < at + WINDOW}
        queries: list[Query] = []

        def admit(address: str) -> bool:
            if (query := self._make_query(address, subnets)) is None:
                return True  # nothing is sent
            vip = self._ownership.vip_state(address)
            if vip and vip.record is None and now < vip.probed_until and address not in self._claimed:
                return False  # its owner may still probe, and writes the first record when it responds
            if has_room := self._charge(query, queries, now):
                queries.append(query)
            return has_room

        ownership = self._ownership
        self.monitor.choose_vips_to_query(ownership.addresses(), now, speakers, ownership.is_witness, admit)
        self.control_addresses = frozenset(target.address for query in queries for target in query.control)
        return queries

    def _charge(self, query: Query, same_round: Iterable[Query], now: float) -> bool:
        """Count the frames of a query and the reply that it draws.  Return False if it must wait."""
        responder = self._ownership.record(query.address).speaker or query.owner
        key = responder, ":" in query.address
        controls = set(query.control).difference(*(other.control for other in same_round))
        if key in self._asked_at or not self._ownership.budget.take_request(now, 1 + len(controls)):
            return False
        self._asked_at[key] = now
        return True

    def schedule_round(self, now: float) -> None:
        self.next_round_at = min(now + self.monitor.time_to_next_round(), self.stand_in.next_deadline)
        if self._requested and (due_at := self.monitor.replies_due_at) is not None:
            self.next_round_at = due_at  # somebody waits for the result

    # ------------------------------------------------------------------------- reasons to check a VIP soon

    def handle_peer_got_no_reply(self, address: str, speaker: str, now: float) -> list[Effect]:
        """Handle a peer's report that it gets no reply for a VIP, and query the VIP soon."""
        if not self._is_enabled:
            return []
        effects = self.own_node.handle_peer_got_no_reply(address, speaker, now)
        self.stand_in.handle_question(address, speaker, now)
        self._request(address, now)
        return effects

    def check_vip_of_away_node(self, owner: str, now: float) -> None:
        """Query a VIP of a node that has just become away.  A switch may drop the replies of its stand-in."""
        # Open queries may have been sent when its speaker had ended, and no stand-in replied yet.
        self.monitor.repeat_disturbed_queries(now, lambda query, _: query.owner == owner)
        vips = filter(None, map(self._ownership.vip_state, self._ownership.addresses()))
        vip = next((vip for vip in vips if vip.owner == owner), None)
        if vip is not None and self._is_enabled and self._is_early_checker(vip.address):
            self._check_soon(vip.address, now)

    def _is_early_checker(self, address: str) -> bool:
        """Return whether this speaker owns a VIP, or is one of the first running ones, candidates first."""
        vip = self._ownership.vip_state(address)
        me, running = self._ownership.me, self._ownership.peers.reachable
        if vip is None or vip.owner == me or running is None:
            return True
        candidates = vip.entry.candidates
        others = (name for name in sorted(running) if name not in candidates)
        order = itertools.chain(filter(running.__contains__, candidates), others)
        return me in itertools.islice((name for name in order if name != vip.owner), EARLY_CHECKERS)

    def _check_soon(self, address: str, now: float) -> None:
        """Query a VIP in the next round, and bring that round forward."""
        self.monitor.check_soon(address, now)
        self.next_round_at = min(self.next_round_at, now + self.monitor.time_to_next_round())

    def check_vips_that_nodes_list_as_own(self, addresses: Iterable[str], now: float) -> None:
        """Query soon the VIPs that another node newly lists as its own addresses, to see who replies."""
        before, self._claimed = self._claimed, frozenset(addresses)
        for address in sorted(self._claimed - before):
            if self._is_enabled and self._ownership.is_witness(address):
                self._check_soon(address, now)

    def _check_moved(self, now: float) -> None:
        """Check soon who responds for VIPs that are new or have moved, unless there are many."""
        addresses, decision_count = self._ownership.addresses(), self._ownership.decision_count
        if len(addresses) > MAX_VIPS_FOR_MOVE_CHECKS or decision_count == self._decision_count:
            return
        self._decision_count = decision_count
        vips = {address: self._ownership.vip_state(address) for address in addresses}
        owners = {address: vip.owner for address, vip in vips.items() if vip is not None}
        moved = [address for address, owner in owners.items() if owner and self._owners.get(address) != owner]
        self._owners = owners
        if len(moved) > MAX_QUERIES:
            return
        for address in moved:
            if self._is_early_checker(address):
                # The time is the earliest for the query.  By then, the old owner has stopped replying.
                self.monitor.check_soon(address, now + RECHECK_AFTER)

    def check_on_request(self, addresses: Iterable[str], now: float) -> None:
        """Check which hosts respond for these VIPs, without the random pause, because a user waits."""
        self._asked_at.clear()  # rounds are still `REPLY_TIMEOUT` apart
        for address in itertools.islice(addresses, MAX_QUERIES):
            self._request(address, now)
        # Without the pause, two queries could fall into one handover, and confirm it as a fault.
        if self._requested and not self.monitor.has_unconfirmed_fault:
            self.next_round_at = self.monitor.replies_due_at or now

    def _request(self, address: str, now: float) -> None:
        """Query a VIP soon, and report the result as soon as there is one."""
        if self._is_enabled and self._ownership.vip_state(address) is not None:
            self._requested[address] = now
            self._check_soon(address, now)

    # ------------------------------------------------------------------------------------------ queries

    def _make_query(self, address: str, subnets: Subnets) -> Query | None:
        """Return the query for a VIP; None if no owner is expected to reply."""
        owner = self._expected_owner(address)
        if owner is None:
            return None
        # Each entry lists *candidates*, the nodes that may own the VIP.  There are several entries if
        # Services with different candidates share the address.
        entries = self._ownership.desired_entries(address)
        candidates = next((entry.candidates for entry in entries if owner in entry.candidates), ())
        own_entries = [entry for entry in entries if self._ownership.me in entry.candidates]
        # The query uses the interfaces on which this node would respond for the VIP.
        interfaces = self._ownership.select_interfaces(own_entries or entries)
        if (vip := self._ownership.vip_state(address)) is not None and vip.stand_in_for:
            return Query(address, owner, (), interfaces)  # a stand-in does not get its own reply
        # A control is needed after an unanswered query, or if `OwnNodeTests` has asked for one.
        if not self.monitor.needs_control(address):
            assumed = self._peers.list_assumed_targets(owner, interfaces)  # see `_has_lost_lan`
            return Query(address, owner, candidates, interfaces, assumed)
        others = (name for name in candidates if name != self._ownership.me)
        control = choose_control(others, self._ownership.peers, subnets, interfaces)
        return Query(address, owner, candidates, interfaces, control)

    def _expected_owner(self, address: str) -> str | None:
        """Return the node that should respond for a VIP.

        Return None while this node takes the VIP over or hands it over.
        """
        vip = self._ownership.vip_state(address)
        if vip is None:
            return None
        if vip.stand_in_for:
            return vip.stand_in_for
        is_elected = vip.owner == self._ownership.me
        responds_as_owner = self._ownership.owns(address)
        return vip.owner if is_elected == responds_as_owner else None
