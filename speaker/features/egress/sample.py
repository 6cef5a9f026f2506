"""Reduces one scan of egress SNAT's conntrack entries to a sample of bounded size.  Does no I/O.

Egress SNAT gives pods their Service's VIP as source.  The speaker scans conntrack every few seconds, to find
out whether the replies to such flows arrive (`evidence.py`).  There may be a million entries, so it keeps:

- the destinations that have replied to a new flow;
- a few *candidates*: flows without a reply, and established connections.  `evidence.py` picks the ones that
  it *watches*, which means that the next scans report their state, too.

A conntrack entry has no timestamp, and may be days old.  So only an entry that the previous scan did not have
counts as new.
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


class SeenEntries:
    """The conntrack entries of one scan, as a Bloom filter with one hash.

    A collision lets a new entry look old, which only delays a conclusion.
    """

    def __init__(self) -> None:
        self._bits = bytearray(_FILTER_BITS // 8)

    def add(self, key: int) -> None:
        index, bit = divmod(key % _FILTER_BITS, 8)
        self._bits[index] |= 1 << bit

    def __contains__(self, key: int) -> bool:
        index, bit = divmod(key % _FILTER_BITS, 8)
        return bool(self._bits[index] >> bit & 1)


class ScanSample:
    """The result of one scan.  VIPs (`Flow.address`) and pods are packed addresses.

    Only the thread of the scan may use it, until the scan has ended.
    """

    def __init__(self, began_at: float, seen_before: SeenEntries | None, watched: Container[int]) -> None:
        """Start an empty sample.  `watched`: the conntrack IDs of the watched flows.

        `seen_before`: `seen` of the previous scan.  It is None for a speaker's first scan, which finds the
        entries of an earlier speaker.  Then no entry counts as new.
        """
        self.began_at = began_at
        self._seen_before, self._watched = seen_before, watched
        self.seen = SeenEntries()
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
        # The key includes `has_reply`, so a flow counts as new once more when it gets its first reply.
        key = 2 * flow.id + has_reply
        self.seen.add(key)
        is_new = self._seen_before is not None and key not in self._seen_before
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
            return
        # An old TCP entry without a reply has given up.  A UDP flow may still be sending.
        awaits_reply = not has_reply and (is_new or flow.protocol == IPPROTO_UDP)
        if is_established or awaits_reply:
            self._add_candidate(flow)

    def _add_reply(self, flow: Flow) -> None:
        if len(self.replied[flow.address]) < MAX_DESTINATIONS:
            self.replied[flow.address].add(Destination.of(flow))
        else:
            self.overflowed.add(flow.address)

    def _add_candidate(self, flow: Flow) -> None:
        """Keep one flow for each destination: the one with the latest packet."""
        candidates = self.candidates[flow.address, flow.protocol, flow.tcp_state]
        destination = Destination.of(flow)
        if (rival := candidates.get(destination)) is None:
            if len(candidates) < MAX_CANDIDATES:
                candidates[destination] = flow
        elif flow.timeout > rival.timeout:  # each packet resets the timeout
            candidates[destination] = flow
