"""Checks which hosts really respond for each VIP.  Does no I/O.

Every few seconds, in a *round*, the data plane calls `evaluate` for the last queries, `choose_vips_to_query`
for the next ones, and `note_query_sent` for each that it sends.  In between, it passes the replies to
`handle_reply`.

A *query* is an ARP request or a neighbor solicitation for a VIP.  Each VIP is queried about once per
interval, less often in a large cluster, and only by its *witnesses*: all speakers if at most ten run,
otherwise the first ten that could own it.  The owner queries its own VIPs too, and then no host should reply.

A fault is reported if two queries in a row find it while the owner is the same.  The time between them is
longer than a planned move of a VIP takes, in which two nodes may reply.  After a missing reply, the next
query has a *control*: ARP requests for other nodes' own addresses.  If those get no reply either, the switch
isolates the nodes, and the VIP is not at fault.
"""

from __future__ import annotations

import math
import random
from collections import deque
from collections.abc import Callable
from collections.abc import Set as AbstractSet
from enum import Enum
from typing import Final

from msgspec import Struct, field

from speaker.dataplane.l2.links import Interfaces, is_selected
from speaker.dataplane.ownership.handover import HANDOVER_TIMEOUT
from speaker.dataplane.peers.pinger import Target
from speaker.dataplane.peers.sender import Sender

ROUND_INTERVAL: Final = 5.0
"""Seconds between two rounds of queries, plus or minus 20 %.  Each round wakes up all speakers of the
cluster."""
SHORT_ROUND_INTERVAL: Final = 0.7
"""Replaces `ROUND_INTERVAL` while replies are awaited, or a VIP must be queried soon."""
REPLY_TIMEOUT: Final = 0.5
"""Seconds that hosts have to reply.  No round begins before they have passed."""
MAX_RATE: Final = 2.0
"""Largest number of regular queries per second.  They are broadcasts, which every host of the LAN has to
process."""
MAX_SPEAKERS_AT_FULL_RATE: Final = 10
"""In a larger cluster, all speakers together send as many regular queries as this number of speakers."""
MAX_QUERIES: Final = 25
"""Largest number of VIPs that get an early query for one reason."""
MAX_EXAMINED: Final = 512
"""Largest number of VIPs among which one round looks for those of which this speaker is a witness."""
RECHECK_AFTER: Final = 2 * HANDOVER_TIMEOUT
"""Seconds until a VIP with a possible fault is queried again."""
CONFIRMATIONS: Final = 2
"""Number of queries in a row that must find a fault before it is reported."""
MAX_REPLIES: Final = 8
"""Largest number of replies that are kept for one query."""


class CheckResult(Enum):
    """The result of the queries for a VIP.  The values are the names of the reported events."""

    OK = "answered_well"
    UNANSWERED = "unanswered"
    TWICE = "answered_twice"
    """The replies name several hosts, or the owner itself gets one."""
    WRONG_HOST = "answered_by_wrong_host"
    """The replies name one host, which is not the owner."""


class Query(Struct, frozen=True):
    """A VIP and the node that should respond for it."""

    address: str
    owner: str
    candidates: tuple[str, ...]
    """The nodes that must get a reply, because they may own the VIP."""
    interfaces: Interfaces = None
    """Where to send the query; None means all."""
    control: tuple[Target, ...] = ()
    """Addresses of other nodes that are queried at the same time, to test whether the LAN carries replies."""


class Finding(Struct, frozen=True):
    """A result of the queries for a VIP that differs from the last reported one."""

    address: str
    result: CheckResult
    why: str
    mac: str = ""
    """MAC address of a host that should not have replied."""


class _OpenQuery(Struct):
    query: Query
    until: float
    replies: list[Sender] = field(default_factory=list)
    control_works: bool = False


class _History(Struct):
    """Earlier results of the queries for one VIP."""

    answered_by: tuple[str, ...] = ()
    """Who replied to the last query: speakers by name, other hosts by MAC address."""
    evaluated_at: float = 0.0
    """Time at which the replies to the last query were evaluated."""
    owner: str = ""
    """The node that should have replied to it."""
    heard_owner: str = ""
    """The owner at the last query without a fault."""
    reported: CheckResult = CheckResult.OK
    latest: CheckResult = CheckResult.OK
    count: int = 0
    """Number of queries in a row with the result `latest`."""
    had_control: bool = False
    control_works: bool = False
    """True if a node has replied to the control of the last query."""

    def add(self, open_query: _OpenQuery, result: CheckResult, me: str, now: float) -> None:
        self.owner, self.evaluated_at = open_query.query.owner, now
        own_name = {me} if self.owner == me else set()  # an owner does not get its own reply
        self.answered_by = tuple(sorted(own_name | {sender.name for sender in open_query.replies}))
        self.had_control, self.control_works = bool(open_query.query.control), open_query.control_works
        self.count = self.count + 1 if result is self.latest else 1
        self.latest = result
        if result is CheckResult.OK:
            self.heard_owner = self.owner


class VipMonitor:
    """Chooses the VIPs to query, and evaluates the replies.

    `interval`: seconds in which each VIP is queried once, greater than 0.
    """

    def __init__(self, me: str, interval: float, rng: random.Random) -> None:
        self._me = me
        self._interval = interval
        self._rng = rng
        self._still_to_query: deque[str] = deque()
        """VIPs in random order that are still to be queried in this interval."""
        self._round_interval = min(max(interval / 12, 1.0), ROUND_INTERVAL)
        """Seconds between two regular rounds: a twelfth of the interval, within limits."""
        self._tokens = 0.0
        """The token bucket that spreads the regular queries over the interval."""
        self._refilled_at = -math.inf
        self._is_behind = False
        """True if a regular query waits for the budget of frames."""
        self._open_queries: dict[str, _OpenQuery] = {}
        self._recheck_at: dict[str, float] = {}
        self._histories: dict[str, _History] = {}
        self._needs_control: set[str] = set()
        """VIPs whose next query gets a control, although the last one has not failed."""
        self.newly_checked_vips: set[str] = set()
        """VIPs that were queried since the set was last cleared."""
        self.unanswered_queries: list[Query] = []
        """The queries of the last `evaluate` that have found or confirmed the fault `UNANSWERED`."""
        self.replied_by_speaker: list[Query] = []
        """The queries of the last `evaluate` that got a reply with the MAC address of the owner."""

    def time_to_next_round(self) -> float:
        """Return the seconds until the next round.  They are random, so that not all nodes query at once."""
        is_busy = self._open_queries or self._recheck_at or self._is_behind
        seconds = SHORT_ROUND_INTERVAL if is_busy else self._round_interval
        return seconds * self._rng.uniform(0.8, 1.2)

    @property
    def replies_due_at(self) -> float | None:
        """The time from which all open queries can be evaluated; None if there is none."""
        return max((each.until for each in self._open_queries.values()), default=None)

    @property
    def has_unconfirmed_fault(self) -> bool:
        """True if a VIP waits for the query that would confirm its fault."""
        histories = filter(None, map(self._histories.get, self._recheck_at))
        return any(each.latest is not CheckResult.OK and each.count < CONFIRMATIONS for each in histories)

    def choose_vips_to_query(
        self,
        addresses: AbstractSet[str],
        now: float,
        speakers: int = 1,
        is_witness: Callable[[str], bool] = lambda _: True,
        admit: Callable[[str], bool] = lambda _: True,
    ) -> list[str]:
        """Return the VIPs to query in this round: first the early queries, the newest reason first.

        `speakers`: the number of running speakers.  `is_witness` returns whether this speaker monitors a VIP.
        `admit` charges a query to the budget of frames, or returns False if it must wait for a later round.
        """
        due = [address for address, at in self._recheck_at.items() if at <= now]
        due.sort(key=self._recheck_at.__getitem__, reverse=True)
        chosen = list(filter(admit, due[:MAX_QUERIES]))
        for address in chosen:
            del self._recheck_at[address]
        self._refill(len(addresses), speakers, now)
        self._is_behind = False
        for _ in range(MAX_EXAMINED):
            if self._tokens < 1 or not addresses:
                break
            if not self._still_to_query:
                self._begin_interval(addresses)
            if is_witness(address := self._still_to_query[0]):
                if address not in self._open_queries and address not in chosen:
                    if not admit(address):
                        self._is_behind = True
                        break
                    chosen.append(address)
                self._tokens -= 1
            self._still_to_query.popleft()
        return chosen

    def _refill(self, vips: int, speakers: int, now: float) -> None:
        """Add the tokens for regular queries, unless this is an early round."""
        elapsed = min(now - self._refilled_at, 2 * ROUND_INTERVAL)
        if elapsed >= self._round_interval / 2:
            rate = min(vips / self._interval, MAX_RATE) * min(1, MAX_SPEAKERS_AT_FULL_RATE / speakers)
            self._tokens = min(self._tokens + rate * elapsed, 2 * MAX_RATE * ROUND_INTERVAL)
            self._refilled_at = now

    def _begin_interval(self, addresses: AbstractSet[str]) -> None:
        """Queue all VIPs in a new random order, and forget the VIPs that no longer exist."""
        shuffled = sorted(addresses)
        self._rng.shuffle(shuffled)
        self._still_to_query.extend(shuffled)
        for address in self._histories.keys() - addresses:
            del self._histories[address]
            self._recheck_at.pop(address, None)
        self._needs_control &= addresses

    def check_soon(self, address: str, now: float, *, with_control: bool = False) -> None:
        """Request a query for this VIP in the first round at or after the time `now`."""
        self._recheck_at.pop(address, None)  # VIPs with the same time keep the order of the calls
        self._recheck_at[address] = now
        if with_control:
            self._needs_control.add(address)

    def needs_control(self, address: str) -> bool:
        """Return whether the next query for a VIP must have a control."""
        history = self._histories.get(address)
        return address in self._needs_control or (
            history is not None and history.latest is CheckResult.UNANSWERED
        )

    def note_query_sent(self, query: Query, now: float) -> None:
        self._open_queries[query.address] = _OpenQuery(query, now + REPLY_TIMEOUT)

    def handle_reply(self, address: str, sender: Sender) -> None:
        """Note the reply of a host that has the address, if a query waits for replies."""
        query = self._open_queries.get(address)
        if query is not None and sender not in query.replies and len(query.replies) < MAX_REPLIES:
            query.replies.append(sender)

    def handle_control_reply(self, target: Target, interface: str) -> None:
        """Note that the kernel of another node has replied to a control, on this interface."""
        for open_query in self._open_queries.values():
            if target in open_query.query.control and is_selected(interface, open_query.query.interfaces):
                open_query.control_works = True
                self._needs_control.discard(open_query.query.address)

    def repeat_disturbed_queries(self, now: float, is_disturbed: Callable[[Query, float], bool]) -> None:
        """Replace open queries that show nothing.  `is_disturbed` gets a query, and when it was sent."""
        for address, open_query in tuple(self._open_queries.items()):
            if is_disturbed(open_query.query, open_query.until - REPLY_TIMEOUT):
                del self._open_queries[address]
                self.check_soon(address, now + RECHECK_AFTER)

    def evaluate(self, now: float, owner_of: Callable[[str], str | None]) -> list[Finding]:
        """Evaluate the queries for which the time to reply has ended."""
        findings: list[Finding] = []
        self.unanswered_queries = []
        self.replied_by_speaker = []
        for address, open_query in [*self._open_queries.items()]:
            if open_query.until <= now:
                del self._open_queries[address]
                if owner_of(address) == open_query.query.owner:
                    self._evaluate(open_query, now, findings)
                else:  # the VIP has moved since the query
                    self._histories.pop(address, None)
        return findings

    def last_repliers_and_fault(self, address: str) -> tuple[tuple[str, ...], str]:
        """Return the hosts that replied to the last query, and the reported fault or "".

        The hosts are sorted.  A speaker appears by its name, and another host by its MAC address.
        """
        history = self._histories.get(address)
        if history is None:
            return (), ""
        return history.answered_by, "" if history.reported is CheckResult.OK else history.reported.value

    def evaluated_at(self, address: str) -> float | None:
        """Return when the last query for a VIP was evaluated; None if there was none."""
        history = self._histories.get(address)
        return None if history is None else history.evaluated_at

    def blames_former_owner(self, address: str, owner: str | None) -> bool:
        """Return True if the last query has found a fault, but the VIP has moved since."""
        history = self._histories.get(address)
        return history is not None and history.latest is not CheckResult.OK and history.owner != owner

    def got_reply(self, address: str, since: float) -> bool:
        """Return True if the last query was evaluated after `since`, and a host has replied to it."""
        history = self._histories.get(address)
        return history is not None and history.evaluated_at > since and bool(history.answered_by)

    def is_confirmed(self, address: str, since: float) -> bool:
        """Return True if the last query was evaluated after `since`, and has found only the owner.

        Only then do the replies that other speakers miss show a fault of a node.  A switch that has another
        host in its ARP cache answers some nodes with that host, and drops the requests of others.
        """
        history = self._histories.get(address)
        return history is not None and history.evaluated_at > since and history.latest is CheckResult.OK

    def has_heard(self, address: str, owner: str) -> bool:
        """Return True if an earlier query has shown that the network knows this owner of the VIP."""
        history = self._histories.get(address)
        return history is not None and history.heard_owner == owner

    def has_working_control(self, address: str, since: float) -> bool:
        """Return True if the last query was evaluated after `since`, and its control has worked."""
        history = self._histories.get(address)
        return history is not None and history.evaluated_at > since and history.control_works

    def is_isolated(self, address: str) -> bool:
        """Return True if neither the last query nor its control got a reply."""
        history = self._histories.get(address)
        return (
            history is not None and history.had_control and not (history.control_works or history.answered_by)
        )

    def got_replies_only_from_others(self, address: str, mac: str, since: float) -> bool:
        """Return True if a query after `since` got a reply, but not from `mac`, which is no speaker's."""
        history = self._histories.get(address)
        # A query is evaluated at least `REPLY_TIMEOUT` after it was sent.
        if history is None or history.evaluated_at <= since + REPLY_TIMEOUT:
            return False
        return bool(history.answered_by) and mac not in history.answered_by

    def _evaluate(self, open_query: _OpenQuery, now: float, findings: list[Finding]) -> None:
        """Add a query to the VIP's history.  Recheck a new fault, or report a confirmed change."""
        query, replies = open_query.query, open_query.replies
        address, owner = query.address, query.owner
        result = self._result(query, replies)
        if result is None:
            return
        history = self._histories.setdefault(address, _History())
        history.add(open_query, result, self._me, now)
        self.newly_checked_vips.add(address)
        if any(sender.speaker == owner for sender in replies):
            self.replied_by_speaker.append(query)
        if result is not CheckResult.OK and history.count < CONFIRMATIONS:
            self._recheck_at[address] = now + RECHECK_AFTER
            return
        if result is CheckResult.UNANSWERED:
            self.unanswered_queries.append(query)
        if result is not history.reported and not self.is_isolated(address):
            history.reported = result
            intruders = (sender.mac for sender in replies if sender.speaker != owner)
            mac = "" if result is CheckResult.OK else next(intruders, "")
            findings.append(Finding(address, result, _explain(result, owner, history.answered_by), mac))

    def _result(self, query: Query, replies: list[Sender]) -> CheckResult | None:
        """Return the result of one query.  None: it shows nothing."""
        names = {sender.name for sender in replies}
        if query.owner == self._me:
            # This node does not receive its own reply, so any reply comes from another host or a cache.
            return CheckResult.TWICE if names else CheckResult.OK
        if not names:
            # A node that is not a candidate may be on another network, where it receives no reply.
            return CheckResult.UNANSWERED if self._me in query.candidates else None
        if len(names) > 1:
            return CheckResult.TWICE
        may_be_owner = replies[0].speaker == query.owner or not replies[0].certain  # an unknown MAC address
        return CheckResult.OK if may_be_owner else CheckResult.WRONG_HOST


def _explain(result: CheckResult, owner: str, answered_by: tuple[str, ...]) -> str:
    names = " and ".join(answered_by)
    match result:
        case CheckResult.UNANSWERED:
            return f"no host answers; {owner} should"
        case CheckResult.TWICE | CheckResult.WRONG_HOST:
            return f"the replies name {names}, but only {owner} has it: a stale ARP cache, or a second host"
        case CheckResult.OK:
            return f"answered by {names} alone again"
