"""Judges whether clients get replies from a VIP that has just moved to this node.  Does no I/O.

A test from another node cannot show a fault that only concerns clients, such as a firewall rule or a missing
route back to them.  So a VIP is on *probation* for two minutes after Crier has moved it.  In each *round*,
`client_watch.py` takes a sample of the clients' *attempts*, their SYNs and UDP datagrams, and looks up a
moment later whether they got a reply.  Without attempts, nothing is concluded.

Clients of one port are of one *kind* if all are on the LAN, or all behind a router.  After each round in
which a kind has failures, this node tests that port through the *former owner*, which had the VIP before.
Attempts count only between two such tests, and are compared with the worse of them.  So a pod that opens or
closes a port is not blamed on the node.  Clients are reported if their kind fails clearly more often than the
tests, and than clients do anyway.

No test can judge a UDP port, and a server may ignore datagrams.  So a datagram has failed only if its pod has
not replied to anybody through this node, and such failures must last for some rounds.

Anybody can forge attempts.  So the controller moves the VIP back only if the former owner confirms the
report (`former_owner.py`).  It then keeps the VIP away from this node for a time.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from itertools import takewhile
from typing import Final, NamedTuple

from msgspec import Struct, field

from crier.documents.move_tests import MAX_TESTED_NODES, Tally
from crier.kube.model.states import MAX_LISTED
from speaker.controlplane.l2.plan import ServiceChange
from speaker.controlplane.node_tests.compare import is_worse

PROBATION_TIME: Final = 120.0
"""Seconds for which a moved VIP is watched.  For so long, conntrack remembers a closed connection."""
USUAL_FAILURES: Final = Tally(tries=1000, failures=150)
"""So many attempts may fail on a healthy node, because of port scanners and clients with bad links."""
USUAL_TOLERANCE: Final = 3.0
"""Standard deviations by which clients must exceed that.  Two failures of two do, and twelve of 35."""
FORMER_OWNER_TOLERANCE: Final = 4.0
"""The same for the former owner's failures.  With a broken pod, clients get many chances to be unlucky."""
ATTEMPTS_TO_CLEAR: Final = 10
"""Number of attempts after which a kind with no more than the usual failures is no longer suspect."""
MIN_UDP_ROUNDS: Final = 3
"""Number of rounds with failures, after the first, in which each pod has the time to reply to somebody."""
MAX_KINDS: Final = 64
MAX_CLIENTS: Final = 256
"""Limits for the suspect kinds of one Service, and for the remembered clients of one kind."""


class ClientKind(NamedTuple):
    """Clients that a fault of the node would hit alike."""

    vip: str
    protocol: str
    port: int
    is_routed: bool


class Attempt(NamedTuple):
    """A client's SYN or UDP datagram, and its outcome."""

    kind: ClientKind
    client: str
    is_answered: bool
    pod: bytes = b""
    """For UDP: the packed address to which this node has forwarded the datagram."""


def describe_client(protocol: str, port: int, address: str) -> str:
    """Return a client as the report in the ServiceL2Status lists it, such as `TCP/443/198.51.100.7`."""
    return f"{protocol}/{port}/{address}"


class NodeChange(NamedTuple):
    """The controller's move of a Service."""

    old_node: str
    new_node: str


def read_move_by_controller(change: ServiceChange) -> NodeChange | None:
    """Return the nodes if Crier has moved the Service.  A user's choice is never undone, so it is no move."""
    # The Service before and after a change.  `placed_on` is its node.
    _, before, after = change
    if before is None or after is None or after.service.is_pinned_by_user:
        return None
    move = NodeChange(before.placed_on, after.placed_on)
    return move if move.old_node and move.new_node and move.old_node != move.new_node else None


class RecentOwners:
    """Remembers the former owners of each Service while one of its moves is on probation."""

    def __init__(self) -> None:
        self._moves: dict[str, tuple[float, tuple[str, ...]]] = {}
        """The end of the probation and the former owners, by Service.  The earliest end comes first."""

    def note_move(self, service: str, move: NodeChange, now: float) -> tuple[str, ...]:
        """Record a move, and return the former owners."""
        for key in list(takewhile(lambda key: self._moves[key][0] <= now, self._moves)):
            del self._moves[key]
        _, earlier = self._moves.pop(service, (now, ()))
        owners = (move.old_node, *(each for each in earlier if each not in move))[:MAX_TESTED_NODES]
        self._moves[service] = now + PROBATION_TIME, owners
        return owners


class _Suspicion(Struct):
    """The evidence about one kind of clients since one of them has failed."""

    untested: Tally = field(default_factory=Tally)
    """The attempts since the last test of the former owner."""
    last_test: Tally | None = None
    attempts: Tally = field(default_factory=Tally)
    """The attempts between two tests."""
    tests: Tally = field(default_factory=Tally)
    failures_by_client: Counter[str] = field(default_factory=Counter)

    @property
    def is_cleared(self) -> bool:
        total = self.attempts.plus(self.untested)
        return total.tries >= ATTEMPTS_TO_CLEAR and total.failure_rate <= USUAL_FAILURES.failure_rate

    def note_test(self, test: Tally) -> None:
        if self.last_test is not None:
            reference = max(self.last_test, test, key=lambda each: each.failure_rate)
            if self.tests.failures and not reference.failures:  # the pods have recovered, so start afresh
                self.attempts = self.tests = Tally()
            self.attempts, self.tests = self.attempts.plus(self.untested), self.tests.plus(reference)
        self.untested, self.last_test = Tally(), test

    def list_harmed_clients(self) -> list[str]:
        """Return the clients for whose failures this node is to blame, those with the most first."""
        is_unusual = is_worse(self.attempts, USUAL_FAILURES, USUAL_TOLERANCE)
        if not is_unusual or not is_worse(self.attempts, self.tests, FORMER_OWNER_TOLERANCE):
            return []
        # While other clients get replies, a single failure may be a lost packet.
        enough = 1 if self.attempts.failure_rate == 1 else 3
        return [client for client, count in self.failures_by_client.most_common() if count >= enough]


class Probation(Struct):
    """The evidence about one Service since its move."""

    former_owners: tuple[str, ...]
    """The nodes that have had the VIP lately, the last one first.  It may be faulty, too."""
    until: float
    _suspicions: dict[ClientKind, _Suspicion] = field(default_factory=dict)
    _replying_pods: set[tuple[int, bytes]] = field(default_factory=set)
    """Each UDP port and pod that has replied through this node."""

    def note_attempts(self, attempts: Collection[Attempt]) -> None:
        """Record the attempts of one round.  They must have begun after the last test."""
        for kind, _, is_answered, pod in attempts:
            if is_answered and pod and (kind.port, pod) not in self._replying_pods:
                self._replying_pods.add((kind.port, pod))
                for is_routed in (False, True):  # the failures so far may be this pod's
                    self._suspicions.pop(kind._replace(is_routed=is_routed), None)
        for kind, client, is_answered, pod in sorted(attempts, key=lambda each: each.is_answered):
            if not is_answered and (kind.port, pod) in self._replying_pods:
                continue
            if not is_answered and (kind in self._suspicions or len(self._suspicions) < MAX_KINDS):
                self._suspicions.setdefault(kind, _Suspicion()).failures_by_client[client] += 1
            if suspicion := self._suspicions.get(kind):
                suspicion.untested = suspicion.untested.plus(Tally(tries=1, failures=not is_answered))
        self._suspicions = {kind: each for kind, each in self._suspicions.items() if not each.is_cleared}
        for each in self._suspicions.values():
            each.failures_by_client = Counter(dict(each.failures_by_client.most_common(MAX_CLIENTS)))

    @property
    def kinds_to_test(self) -> list[ClientKind]:
        """The kinds whose port must be tested through the former owner now."""
        return [kind for kind, each in self._suspicions.items() if each.untested.failures]

    def note_test(self, kind: ClientKind, test: Tally) -> None:
        """Record such a test.  If the port does not work there either, the failures so far prove nothing."""
        if test.failures == test.tries:
            del self._suspicions[kind]
        else:
            self._suspicions[kind].note_test(test)

    @property
    def unanswered_clients(self) -> tuple[str, ...]:
        """The clients to report.  The kinds take turns, so that a flood on one port hides no other."""
        ranked = sorted(
            (rank, describe_client(kind.protocol, kind.port, client))
            for kind, suspicion in self._suspicions.items()
            if kind.protocol != "UDP" or suspicion.tests.tries >= MIN_UDP_ROUNDS
            for rank, client in enumerate(suspicion.list_harmed_clients())
        )
        return tuple(sorted({client for _, client in ranked[:MAX_LISTED]}))
