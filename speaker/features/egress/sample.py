"""Reduces one scan of egress SNAT's conntrack entries to a sample of bounded size.  Does no I/O.

`evidence.py` judges from the samples whether replies arrive.  It *watches* a few flows over several scans,
and each scan proposes *candidates* for that.  A conntrack entry has no timestamp, and may be days old.  So
only what has changed since the previous scan counts.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container
from socket import IPPROTO_SCTP, IPPROTO_TCP, IPPROTO_UDP
from typing import Final, NamedTuple

from crier.net.conntrack import IPS_ASSURED, IPS_SEEN_REPLY
from speaker.features.egress.flows import Flow

TCP_SYN_SENT, TCP_SYN_RECV, TCP_ESTABLISHED = 1, 2, 3
MAX_DESTINATIONS: Final = 256
"""Limit for the destinations of one VIP that have replied, and for those that have not."""
MAX_CANDIDATES: Final = 16
"""Limit for the flows of each VIP, protocol and state that one scan proposes for watching."""
_FILTER_BITS: Final = 1 << 20
_WITH_PORTS: Final = frozenset({IPPROTO_TCP, IPPROTO_UDP, IPPROTO_SCTP})
"""A ping proves nothing: Cilium passes ICMP while it drops TCP and UDP."""


class Destination(NamedTuple):
    """The server address, protocol and port of an egress flow."""

    server: bytes
    protocol: int
    port: int

    @classmethod
    def of(cls, flow: Flow) -> Destination:
        return cls(flow.server, flow.protocol, flow.server_port)


def is_replied(flow: Flow) -> bool:
    """Return whether a flow has got a reply.  TCP needs a full handshake, as proof that the pod got it."""
    return bool(flow.status & (IPS_ASSURED if flow.protocol == IPPROTO_TCP else IPS_SEEN_REPLY))


class ScanSample:
    """The result of one scan, to which `add` adds each flow.  VIPs and pods are packed addresses.

    Only the thread of the scan may use it, until the scan has ended.
    """

    def __init__(self, began_at: float, seen_before: bytearray | None, watched: Container[int]) -> None:
        """Start an empty sample.  `watched`: the conntrack IDs of the watched flows.

        `seen_before`: the filter `seen` of the previous scan; empty if all entries are new, None if unknown.
        """
        self.began_at = began_at
        self._seen_before, self._watched = seen_before, watched
        self.seen = bytearray(_FILTER_BITS // 8)
        """A Bloom filter of the entries.  A collision lets a new one look old, never the other way round."""
        self.replied: dict[bytes, set[Destination]] = defaultdict(set)
        """For each VIP, the destinations that have replied to a new flow."""
        self.overflowed: set[bytes] = set()
        """The VIPs for which more destinations have replied than `replied` takes."""
        self.watched: dict[int, Flow] = {}
        """The present state of the watched flows, by their conntrack ID."""
        self.candidates: dict[tuple[bytes, int, int], dict[Destination, Flow]] = defaultdict(dict)
        """By VIP, protocol and TCP state: one flow for each destination."""
        self.pods_with_new_flows: set[bytes] = set()
        self.connections: Counter[bytes] = Counter()
        """The number of established TCP connections of each VIP."""

    def add(self, flow: Flow) -> None:
        has_reply = is_replied(flow)
        # `has_reply` is part of the number, so a flow counts as new once more when it gets its first reply.
        is_new = self._add_to_filter(2 * flow.id + has_reply)
        if is_new:
            self.pods_with_new_flows.add(flow.pod)
        if flow.protocol not in _WITH_PORTS:
            return
        if is_new and has_reply:
            self._add_reply(flow)
        if is_established := flow.tcp_state == TCP_ESTABLISHED:
            self.connections[flow.address] += 1
        if flow.id in self._watched:
            self.watched[flow.id] = flow
        # An old TCP entry without a reply has given up.  A UDP flow may still be sending.
        elif is_established or (not has_reply and (is_new or flow.protocol == IPPROTO_UDP)):
            self._propose(flow)

    def _add_to_filter(self, number: int) -> bool:
        """Add a number to the filter.  Return True if the previous scan has certainly not had it."""
        index, bit = divmod(number % _FILTER_BITS, 8)
        self.seen[index] |= 1 << bit
        before = self._seen_before
        return before is not None and not (before and before[index] & 1 << bit)

    def _add_reply(self, flow: Flow) -> None:
        if len(self.replied[flow.address]) < MAX_DESTINATIONS:
            self.replied[flow.address].add(Destination.of(flow))
        else:
            self.overflowed.add(flow.address)

    def _propose(self, flow: Flow) -> None:
        """Keep one flow for each destination: the one with the latest packet."""
        chosen = self.candidates[flow.address, flow.protocol, flow.tcp_state]
        destination = Destination.of(flow)
        other = chosen.get(destination)
        # Each packet resets the timeout, so the later packet has left the higher one.
        if flow.timeout > other.timeout if other else len(chosen) < MAX_CANDIDATES:
            chosen[destination] = flow
