"""Decides which doubts about nodes this speaker reports to the controller in its Lease.  Does no I/O.

All speakers know the doubts, but a large cluster cannot afford a write of each, and an ill node may have lost
the API server.  So a node's *reporter* is the next running speaker after it, in the ring of their names.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from itertools import islice
from typing import Final

from crier.election.ranking import Reason
from crier.kube.model.node_doubts import MAX_DOUBTS, ReportedDoubt
from speaker.ipc.availability import Availability

LIFETIME: Final = 300.0
"""Seconds for which a report counts.  It is renewed after half of that time."""
_OTHER_NETWORK: Final = -1
"""A network ID that no VIP has, so that only the doubts for all networks apply."""


def list_doubts_to_report(
    me: str, availability: Availability, known: Container[str], published: Sequence[ReportedDoubt], now: float
) -> tuple[ReportedDoubt, ...]:
    """Return the doubts that this node's Lease must have, instead of the `published` ones.

    `known`: the nodes whose speaker has a ConfigurationState.  The controller believes only these, so the
    former reporter goes on until a restarted speaker has one.  `now`: the Unix time.
    """
    expires_at = min((each.expires_at for each in published), default=0.0)
    if not now + LIFETIME / 2 < expires_at <= now + LIFETIME:
        expires_at = float(int(now + LIFETIME))
    others = [name for name in availability.reachable or () if name in known and name != me]
    previous = max(others, key=lambda name: (name < me, name), default=me)

    def is_reporter_of(node: str) -> bool:
        return previous <= node < me if previous < me else not me <= node < previous

    doubts = (
        ReportedDoubt(node, reason, expires_at, network_id)
        for node, reason, network_id in _list_doubts(availability)
        # The controller sees a cordon itself.
        if is_reporter_of(node) and reason != Reason.CORDONED
    )
    return tuple(islice(doubts, MAX_DOUBTS))


def _list_doubts(availability: Availability) -> Iterator[tuple[str, str, int | None]]:
    for node, doubt in sorted(availability.find_doubts(_OTHER_NETWORK).items()):
        yield node, doubt.reason, None
    # An interface that a node has never had is left out: it is no fault, and would be reported forever.
    for node, network_id in sorted(availability.unheard | availability.cut_off):
        yield node, Reason.UNHEALTHY, network_id
