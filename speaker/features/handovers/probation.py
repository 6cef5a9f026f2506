"""Judges whether clients get replies from a VIP that has just moved to this node.  Does no I/O.

A test from another node cannot show a fault that only concerns clients, such as a firewall rule or a missing
route back to them.  So a VIP is on *probation* for two minutes after Crier has moved it.  In each *round*,
`client_watch.py` takes a sample of the clients' *attempts*, their SYNs and UDP datagrams, and looks up a
moment later whether they got a reply.  Without attempts, nothing is concluded.

Clients of one port are of one *kind* if all are on the LAN, or all behind a router.  A single reply shows for
good that the kind is served, so a client or a pod that fails later is not blamed on the move.  Clients of any
other kind are reported in three steps:

1. Their attempts fail.
2. This node sends a test SYN for the Service to the MAC address of the *former owner*, the node that had the
   VIP before, and gets a SYN-ACK.  So the pods work, and the VIP could move back: the *way back is open*.
3. Attempts that began after this test fail, too.  So the fault lies with this node.

Anybody can forge attempts.  So the controller moves the VIP back only if the former owner finds one of the
reported clients in its own conntrack.  It then keeps the VIP away from this node for a time.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from crier.kube.model.states import MAX_LISTED
from speaker.controlplane.l2.plan import ServiceChange

PROBATION_TIME: Final = 120.0
"""Seconds for which a moved VIP is watched.  For so long, conntrack remembers a closed connection."""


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
    """For TCP, True only if the handshake is complete."""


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


@dataclass(slots=True)
class Probation:
    """The evidence about one Service since its move."""

    former_owner: str
    until: float
    _served: set[ClientKind] = field(default_factory=set)
    _failed: dict[tuple[ClientKind, str], None] = field(default_factory=dict)
    """The newest clients whose attempts have failed since the last test of the former owner."""
    _can_move_back: bool = False

    def note_attempts(self, attempts: Iterable[Attempt]) -> None:
        for kind, client, is_answered in attempts:
            if is_answered:
                self._served.add(kind)
            elif kind not in self._served:
                self._failed[kind, client] = None
        failed = [(kind, client) for kind, client in self._failed if kind not in self._served]
        self._failed = dict.fromkeys(failed[-MAX_LISTED:])
        if not failed:
            self._can_move_back = False  # any later failure needs a test of its own

    @property
    def needs_test(self) -> bool:
        """True if the former owner must be tested now."""
        return bool(self._failed) and not self._can_move_back

    def note_test(self, *, has_passed: bool) -> None:
        """Record the test of the former owner.  From now on, note only attempts that began after it."""
        self._can_move_back = has_passed
        self._failed.clear()

    @property
    def unanswered_clients(self) -> tuple[str, ...]:
        """The clients to report."""
        failed = self._failed if self._can_move_back else ()
        return tuple(sorted({describe_client(kind.protocol, kind.port, client) for kind, client in failed}))
