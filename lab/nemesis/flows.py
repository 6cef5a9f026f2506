"""Groups the records of a chaos test (the nemesis) by TCP or UDP flow, for `checker.py`.

A request is a client's packet to a VIP.  The node that gets it may pass it on to the node that has the flow's
conntrack entry, the serving node.  Each such frame between nodes is a hop.  Crier's BPF program puts a signal
for the next node into a hop's TTL (docs/internals/persistence.md).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final

from lab.nemesis.history import FlowStart, Frame, History, PodChange

TAKE_TTL: Final = 9
"""The TTL with which a node tells another node to serve a packet."""
TESTED_TTL: Final = 15
"""The TTL with which a node says that it serves a datagram."""
CONFIRM_TTL: Final = 16
"""The TTL with which the owner asks a node for a datagram's flow, and keeps a copy until the node replies."""
COPY_TIME: Final = 0.12
"""Seconds after which the owner asks the next node with that copy, if no reply has come."""
FORWARDING_TIME: Final = 0.1
"""Seconds within which healthy nodes pass a packet on and reply to it."""
TAIL_LOSS_PROBE_TIME: Final = 0.02
"""A segment that is repeated within this many seconds is a tail loss probe, which a busy CPU can cause."""
_HALF: Final = 1 << 31
"""Half of TCP's sequence number space."""


@dataclass(slots=True)
class Flow:
    """All records of one flow."""

    start: FlowStart
    any_pod: bool
    """True if the flow's pod can be on another node than its serving node."""
    frames: list[Frame] = field(default_factory=list)
    pod_changes: list[PodChange] = field(default_factory=list)

    @property
    def is_udp(self) -> bool:
        return self.start.protocol == "UDP"

    @property
    def is_outgoing(self) -> bool:
        """True if a pod has opened the flow.  All of the pod's packets count as replies, even the first."""
        return bool(self.start.node)

    def list_requests(self) -> list[Frame]:
        return [each for each in self.frames if each.is_request]

    def list_hops(self, request: Frame) -> list[Frame]:
        """Return the hops of a request.  Return none if nodes have passed on only its retransmission."""
        until = self.find_end_of_search(request)
        soon = (each for each in self.frames if request.at <= each.at <= until)
        same = [each for each in soon if each.number == request.number]
        before_hops = takewhile(lambda each: not each.is_hop, same)
        if any(each.is_request and each.at > request.at + TAIL_LOSS_PROBE_TIME for each in before_hops):
            return []
        return [each for each in same if each.is_hop]

    def list_handlers(self, request: Frame) -> list[str]:
        """Return the nodes that have got the packet, in their order: first the owner."""
        return [frame.receiver for frame in (request, *self.list_hops(request)) if frame.ttl != TESTED_TTL]

    def find_end_of_search(self, request: Frame) -> float:
        """Return until when the owner has held a request.  Each silent node that it asks prolongs that."""
        from_owner = (frame for frame in self.frames if frame.is_hop and frame.sender == request.receiver)
        hops = [frame for frame in from_owner if frame.number == request.number]
        if all(hop.ttl != CONFIRM_TTL for hop in hops):
            return request.at + FORWARDING_TIME
        is_waiting = hops[-1].ttl == CONFIRM_TTL
        return hops[-1].at + (COPY_TIME if is_waiting else 0.0) + FORWARDING_TIME

    def list_replies(self, until: float) -> list[Frame]:
        """Return the frames from the VIP up to a time, without TCP resets."""
        return [
            each for each in self.frames if each.at <= until and not each.to_vip and "R" not in each.flags
        ]

    def find_servers(self, at: float) -> set[str]:
        """Return the serving node at a time.  While a flow begins or moves, several nodes may reply."""
        replies = self.list_replies(at)
        if self.is_udp:
            return {each.sender for each in replies if each.at >= replies[-1].at - FORWARDING_TIME}
        replies_with_data = [each for each in replies if "D" in each.flags]
        return {each.sender for each in replies_with_data or replies}

    def find_pod(self, at: float) -> str:
        """Return the node of the pod that has replied last, or an empty string."""
        return next((each.pod for each in reversed(self.pod_changes) if each.at <= at), "")

    def find_retransmitted(self) -> Iterator[Frame]:
        """Yield the client's segments that it had to retransmit because no node has acknowledged them."""
        unacknowledged: dict[int, Frame] = {}
        for index, frame in enumerate(self.frames):
            if not frame.to_vip:
                unacknowledged = {
                    number: each
                    for number, each in unacknowledged.items()
                    if "R" not in frame.flags and not _acknowledges(frame, number)
                }
            elif frame.flags in ("S", "D") and frame.is_request:
                earlier = unacknowledged.get(frame.number)
                if earlier and frame.at > earlier.at + TAIL_LOSS_PROBE_TIME and not self._was_needless(index):
                    yield earlier
                unacknowledged[frame.number] = frame

    def _was_needless(self, index: int) -> bool:
        """Return whether the reply to a retransmission says that the original has arrived, too."""
        reply = next((frame for frame in self.frames[index:] if not frame.to_vip), None)
        return reply is not None and bool(reply.duplicate) and reply.duplicate == self.frames[index].number


def _acknowledges(frame: Frame, sequence_number: int) -> bool:
    return 0 < (frame.acknowledged - sequence_number) % (2 * _HALF) < _HALF


def gather_flows(history: History) -> dict[int, Flow]:
    """Return the flows by their port at the client."""
    frames, pod_changes = defaultdict(list), defaultdict(list)
    for frame in sorted(history.frames):
        frames[frame.port].append(frame)
    for change in history.pod_changes:
        pod_changes[change.port].append(change)
    return {
        each.port: Flow(
            each, each.vip in history.any_pod and not each.node, frames[each.port], pod_changes[each.port]
        )
        for each in history.flow_starts
    }
