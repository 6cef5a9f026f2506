"""Pings that this member sends because another member has asked for them (SWIM's indirect probes)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from memberlist.swim.timing import NEVER
from memberlist.wire.messages import Ack, Address, Nack

MAX_PENDING: Final = 1024
"""Limit for the requests that wait for a reply."""
NACK_AFTER: Final = 0.8
"""Part of the probe timeout after which the requester gets a nack: the target has not replied yet.
hashicorp/memberlist sends it at the end, when the requester no longer waits for it."""


@dataclass(slots=True)
class _Request:
    seq_no: int
    """Sequence number of the request.  The reply to the requester must contain it."""
    requester: Address
    nack_at: float
    expires_at: float


class IndirectPings:
    """The requests of other members that wait for the reply of the pinged member."""

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._requests: dict[int, _Request] = {}
        """The keys are the sequence numbers of the pings that this member has sent."""

    def __len__(self) -> int:
        return len(self._requests)

    def add(self, own_seq_no: int, seq_no: int, requester: Address, *, nack: bool, now: float) -> bool:
        """Remember that the local ping with number `own_seq_no` belongs to the request with number `seq_no`.

        `nack` is True if the requester wants a nack.  Return False if too many requests are waiting.
        """
        if len(self._requests) >= MAX_PENDING:
            return False
        nack_at = now + NACK_AFTER * self._timeout if nack else NEVER
        self._requests[own_seq_no] = _Request(seq_no, requester, nack_at, now + self._timeout)
        return True

    def ack_received(self, own_seq_no: int) -> tuple[Address, Ack] | None:
        """Return the requester and the message for it, or None if the ack belongs to no request."""
        request = self._requests.pop(own_seq_no, None)
        return None if request is None else (request.requester, Ack(request.seq_no))

    def next_deadline(self) -> float:
        requests = self._requests.values()
        return min((min(request.nack_at, request.expires_at) for request in requests), default=NEVER)

    def tick(self, now: float) -> list[tuple[Address, Nack]]:
        """Return the nacks that are due, each with its receiver.

        A reply that comes after the nack is still forwarded.
        """
        nacks = []
        for own_seq_no, request in tuple(self._requests.items()):
            if now >= request.nack_at:
                request.nack_at = NEVER
                nacks.append((request.requester, Nack(request.seq_no)))
            if now >= request.expires_at:
                del self._requests[own_seq_no]
        return nacks
