"""Judges from conntrack whether the replies to egress SNAT flows reach this node's pods.  Does no I/O.

The speaker scans conntrack every few seconds.  A flow without a reply is *watched* over several scans.  Three
places show how far its reply gets: the BPF program on the LAN interface, which records each `Arrival`,
conntrack, and the pod, whose ACK completes the handshake.

    the interface (BPF)   conntrack    the pod
    no                    no           no         UNREPLIED      a dead server, or no return path
    yes                   no           no         DROPPED        by the network plugin, or a firewall
    yes                   yes          no         NOT_FORWARDED  rp_filter, or a firewall

One flow proves the last two.  The first is a fault only for TCP, and only if a dead server cannot explain it.
A network is *doubtful* if this node's routes suggest that it has no return path (`doubtful_networks.py`).

A `Flow` is a conntrack entry, whose `address` is the VIP to which it is SNATed.  A `Destination` is a server
with protocol and port.  All times are seconds of CLOCK_MONOTONIC, as in the BPF program.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from enum import Enum, auto
from ipaddress import ip_address, ip_network
from socket import IPPROTO_TCP, IPPROTO_UDP
from typing import Final, NamedTuple

from crier.kube.model.addresses import Address, Network
from crier.net.packets import SYN
from crier.ops.dicts import put_as_newest
from speaker.features.egress.doubtful_networks import DoubtfulNetwork
from speaker.features.egress.flows import Flow
from speaker.features.egress.sample import (
    MAX_DESTINATIONS,
    TCP_ESTABLISHED,
    TCP_SYN_RECV,
    TCP_SYN_SENT,
    Destination,
    ScanSample,
    SeenEntries,
    is_replied,
)
from speaker.features.persistence.kernel.layout import Arrival

OBSERVATION_LIFETIME: Final = 120.0
"""Seconds for which an observation counts."""
REPLY_TIMEOUT: Final = 4.0
"""Seconds from the scan that finds a flow until it must have a reply.  TCP retransmits twice meanwhile."""
WATCH_TIME: Final = 35.0
"""Seconds for which a flow is watched.  A server retransmits its SYN-ACK for about as long."""
MAX_WATCHED: Final = 1024
_UDP_LOOKBACK: Final = 10.0
"""A reply belongs to a UDP flow if it arrived at most this many seconds before a scan found the flow.  An
earlier flow with the same ports has been idle for longer, or it would still have the conntrack entry.
"""
_REFUSAL_LOOKBACK: Final = 120.0
"""The same for an ICMP error: conntrack's timeout in the state SYN_SENT."""
_UNACKNOWLEDGED_TIMEOUT: Final = 300
"""conntrack lowers the timeout of a connection to this while data is unacknowledged."""
_REMOTE_PREFIX: Final = {4: 24, 6: 64}
"""The assumed size of a network behind a router."""


class Loss(Enum):
    """Where a reply gets lost: a row of the table above."""

    UNREPLIED = auto()
    DROPPED = auto()
    NOT_FORWARDED = auto()


class Fault(NamedTuple):
    """One kind of loss, and the servers whose replies it affects."""

    loss: Loss
    servers: tuple[Address, ...]
    networks: tuple[Network, ...] = ()
    """The networks of these servers; empty if the fault is not limited to certain networks."""


class ReplyVerdict(NamedTuple):
    """The evidence about the replies to one VIP on this node."""

    replied_at: float | None = None
    replying: tuple[Network, ...] = ()
    """The networks from which replies have arrived lately."""
    unreplied: tuple[Address, ...] = ()
    """The servers whose last flow has got no reply.  That alone is no fault."""
    faults: tuple[Fault, ...] = ()
    connections: int = 0
    """The number of established TCP connections."""
    with_handshakes: frozenset[Network] = frozenset()
    """The networks among `replying` whose replies have certainly reached a pod."""


class _Watch(NamedTuple):
    """A watched flow as of the last scan, and when a scan first found it."""

    flow: Flow
    since: float


class _Failure(NamedTuple):
    """The last flow to a destination whose reply was lost.  `pod` is the packed address of its sender."""

    loss: Loss
    pod: bytes
    since: float


class _History:
    """The last success and the last failure of each destination of one VIP."""

    def __init__(self) -> None:
        self.replies: dict[Destination, float] = {}
        """When a new flow to each destination has last got a reply."""
        self.traffic: dict[Destination, float] = {}
        """When an established connection has last got one.  That refutes no failure, because stateful
        firewalls let established connections pass.
        """
        self.failures: dict[Destination, _Failure] = {}
        self.overflowed_at = -math.inf
        """The time of the last reply that did not fit into `replies`.  It may have come from any network."""
        self.connections = 0

    def add_reply(self, destination: Destination, now: float) -> None:
        self.failures.pop(destination, None)
        self.replies.pop(destination, None)  # so that the oldest stays first
        self.replies[destination] = now
        if len(self.replies) > MAX_DESTINATIONS:
            self.overflowed_at = max(self.overflowed_at, self.replies.pop(next(iter(self.replies))))

    def add_traffic(self, destination: Destination, now: float) -> None:
        if destination not in self.failures and len(self.traffic) < MAX_DESTINATIONS:
            self.traffic[destination] = now

    def add_failure(self, destination: Destination, failure: _Failure) -> None:
        """Record a lost reply, unless a flow to the same destination has got a reply since."""
        if self.replies.get(destination, -math.inf) > failure.since:
            return
        self.replies.pop(destination, None)
        self.traffic.pop(destination, None)
        # DROPPED and NOT_FORWARDED say more than UNREPLIED.  A server's retransmissions are far apart, so a
        # new flow often looks UNREPLIED only because none was seen yet.  Keep the older finding then.
        known = self.failures.get(destination, failure)
        shows_less = failure.loss is Loss.UNREPLIED and known.loss is not Loss.UNREPLIED
        keeps_known = shows_less and failure.since < known.since + WATCH_TIME
        put_as_newest(self.failures, destination, known if keeps_known else failure, MAX_DESTINATIONS)

    def forget_before(self, oldest: float) -> None:
        self.replies = {each: at for each, at in self.replies.items() if at >= oldest}
        self.traffic = {each: at for each, at in self.traffic.items() if at >= oldest}
        self.failures = {each: found for each, found in self.failures.items() if found.since >= oldest}


class ReplyEvidence:
    """Remembers which servers have replied to SNATed flows, and judges whether the return path works."""

    def __init__(self, *, inherits_flows: bool) -> None:
        """Start without evidence.  `inherits_flows`: an earlier speaker's entries must not count as new."""
        self._seen = None if inherits_flows else SeenEntries()
        """The entries of the last scan; None if they are unknown."""
        self._scanned_at = -math.inf
        self._watches: dict[int, _Watch] = {}
        """The watched flows, by conntrack ID."""
        self._histories: dict[bytes, _History] = defaultdict(_History)
        """By packed VIP."""

    def list_watched(self) -> list[Flow]:
        return [each.flow for each in self._watches.values()]

    def begin_scan(self, now: float) -> ScanSample:
        """Return an empty sample.  The scan adds the replies to new flows, and some flows worth watching."""
        return ScanSample(now, self._seen, frozenset(self._watches))

    def end_scan(self, sample: ScanSample, arrivals: Mapping[int, Arrival], now: float) -> None:
        """Add the results of a conntrack scan to the history.

        `arrivals`: the last reply to each watched flow at the interface, as read before the scan.
        """
        for vip, destinations in sample.replied.items():
            for destination in destinations:
                self._histories[vip].add_reply(destination, now)
        for vip in sample.overflowed:
            self._histories[vip].overflowed_at = now
        for vip in {*self._histories, *sample.connections}:
            self._histories[vip].connections = sample.connections[vip]
        for number, watch in self._watches.items():
            if flow := sample.watched.get(number):
                self._evaluate_watch(watch, flow, arrivals.get(number), sample.began_at)
        self._renew_watches(sample, now)
        self._seen, self._scanned_at = sample.seen, now

    def _evaluate_watch(self, watch: _Watch, flow: Flow, arrival: Arrival | None, now: float) -> None:
        """Record a success or a failure, if the change of a watched flow since the last scan shows one."""
        history = self._histories[flow.address]
        if flow.tcp_state == watch.flow.tcp_state == TCP_ESTABLISHED:
            is_acknowledged = _has_acknowledged_data(watch.flow, flow, now - self._scanned_at)
            has_reply = arrival and not arrival.is_icmp_error and arrival.second >= int(self._scanned_at)
            if is_acknowledged and has_reply:
                history.add_traffic(Destination.of(flow), now)
        elif now >= watch.since + REPLY_TIMEOUT and (loss := _find_loss(watch, flow, arrival)):
            history.add_failure(Destination.of(flow), _Failure(loss, flow.pod, watch.since))

    def _renew_watches(self, sample: ScanSample, now: float) -> None:
        """End the watches of flows that are gone or too old, and watch the flows that the scan proposes."""
        self._watches = {
            number: _Watch(sample.watched[number], watch.since)
            for number, watch in self._watches.items()
            if number in sample.watched and now < watch.since + WATCH_TIME
        }
        candidates = (flow for chosen in sample.candidates.values() for flow in chosen.values())
        for flow in candidates:
            # Connections that work must leave room for those that do not.
            if len(self._watches) < (MAX_WATCHED // 4 if is_replied(flow) else MAX_WATCHED):
                self._watches[flow.id] = _Watch(flow, now)

    def forget(
        self, vips: Iterable[Address], is_snated: Callable[[Address, Address], bool], now: float
    ) -> None:
        """Forget old observations, other VIPs, and failures whose pod and server no longer get SNAT."""
        for vip in self._histories.keys() - {each.packed for each in vips}:
            del self._histories[vip]
        for history in self._histories.values():
            history.forget_before(now - OBSERVATION_LIFETIME)
            for destination, failure in tuple(history.failures.items()):
                if not is_snated(ip_address(failure.pod), ip_address(destination.server)):
                    del history.failures[destination]

    def has_failures_in(self, networks: Collection[Network]) -> bool:
        servers = _list_servers(each for history in self._histories.values() for each in history.failures)
        return any(server in network for network in networks for server in servers)

    def evaluate_replies(
        self,
        vip: Address,
        subnets: Iterable[Network],
        doubts: Collection[DoubtfulNetwork],
        alive: Iterable[Address],
    ) -> ReplyVerdict:
        """Judge one VIP.  `subnets` are directly connected; the hosts in `alive` reply to ARP or NDP."""
        # Servers are grouped by these networks.  A default route (prefix length 0) would group them all.
        known = {*subnets, *(each.network for each in doubts if each.network.prefixlen)}
        doubtful_lans = [each.network for each in doubts if each.is_directly_connected]
        history = self._histories[vip.packed]
        doubtful_hosts = {host for host in alive if any(host in each for each in doubtful_lans)}
        successes = history.replies | history.traffic
        networks = {
            each.server: _find_network(each.server, known) for each in (*successes, *history.failures)
        }
        return ReplyVerdict(
            replied_at=max((*history.replies.values(), *history.traffic.values()), default=None),
            replying=tuple(sorted({networks[each.server] for each in successes}, key=str)),
            unreplied=_list_servers(history.failures),
            faults=tuple(_FaultFinder(history, networks, doubtful_hosts).find()),
            connections=history.connections,
            with_handshakes=frozenset(networks[to.server] for to in successes if to.protocol == IPPROTO_TCP),
        )


def _has_acknowledged_data(before: Flow, after: Flow, elapsed: float) -> bool:
    """Return whether a connection has had an ACK between two scans.  Each packet resets its timeout."""
    timeout_if_idle = before.timeout - elapsed + 1
    return after.timeout > max(timeout_if_idle, _UNACKNOWLEDGED_TIMEOUT)


def _find_loss(watch: _Watch, flow: Flow, arrival: Arrival | None) -> Loss | None:
    """Return where the reply to a watched flow was lost; None if nothing shows a loss."""
    if is_replied(flow):  # for TCP, only a complete handshake counts
        return None
    if arrival and arrival.is_icmp_error:
        # A refusal has found its way back.  conntrack does not note it, and leaves the entry unreplied.
        if arrival.second >= watch.since - _REFUSAL_LOOKBACK:
            return None
        arrival = None  # it concerned an earlier flow with the same ports
    if flow.protocol == IPPROTO_UDP:
        return Loss.DROPPED if arrival and arrival.second >= watch.since - _UDP_LOOKBACK else None
    if flow.tcp_state == TCP_SYN_SENT:
        has_syn_ack = arrival and arrival.tcp_flags & SYN and arrival.second >= int(watch.since)
        return Loss.DROPPED if has_syn_ack else Loss.UNREPLIED
    return Loss.NOT_FORWARDED if flow.tcp_state == watch.flow.tcp_state == TCP_SYN_RECV else None


def _find_network(server: bytes, known: Iterable[Network]) -> Network:
    """Return the smallest known network that contains a server, or else the server's /24 or /64."""
    address = ip_address(server)
    smallest = max((each for each in known if address in each), key=lambda each: each.prefixlen, default=None)
    return smallest or ip_network((address, _REMOTE_PREFIX[address.version]), strict=False)


def _list_servers(destinations: Iterable[Destination]) -> tuple[Address, ...]:
    return tuple(map(ip_address, sorted({each.server for each in destinations})))


class _FaultFinder:
    """Finds the failures that neither a later reply refutes nor a dead server explains."""

    def __init__(
        self, history: _History, networks: Mapping[bytes, Network], doubtful_hosts: Container[Address]
    ) -> None:
        """Index the replies.  `doubtful_hosts` are known to be up, but may have no return path."""
        self._history, self._networks, self._doubtful_hosts = history, networks, doubtful_hosts
        self._last_replies: dict[tuple[int, Network | None], float] = {}
        """By protocol and network.  None stands for any network."""
        for each, at in history.replies.items():
            self._last_replies[each.protocol, networks[each.server]] = at
            self._last_replies[each.protocol, None] = at

    def find(self) -> Iterator[Fault]:
        """Yield at most one fault for each kind of loss."""
        # A later reply from any network refutes DROPPED.  But rp_filter depends on the route to the server,
        # so only a reply from the same network refutes NOT_FORWARDED.
        dropped, not_forwarded, unexplained = [], [], []
        for each, failure in self._history.failures.items():
            last_from_anywhere = self._replied_at(each.protocol, None)
            last_from_network = self._replied_at(IPPROTO_TCP, self._networks[each.server])
            if failure.loss is Loss.DROPPED and failure.since >= last_from_anywhere:
                dropped.append(each)
            elif failure.loss is Loss.NOT_FORWARDED and failure.since >= last_from_network:
                not_forwarded.append(each)
            elif each.protocol == IPPROTO_TCP:
                unexplained.append(each)
        if not_forwarded:
            yield self._make_fault(Loss.NOT_FORWARDED, not_forwarded)
        # A node that drops replies explains the unreplied flows too, so those are then no fault of their own.
        if dropped:
            yield Fault(Loss.DROPPED, _list_servers(dropped))
        else:
            yield from self._find_unreplied(unexplained)

    def _find_unreplied(self, failed: Collection[Destination]) -> Iterator[Fault]:
        """Yield a fault for the networks without a return path, or else for all destinations together."""
        by_network = defaultdict(list)
        for each in failed:
            by_network[self._networks[each.server]].append(each)
        without_return_path = [
            each
            for network, destinations in by_network.items()
            if self._lacks_return_path(destinations, network)
            for each in destinations
        ]
        if without_return_path:
            yield self._make_fault(Loss.UNREPLIED, without_return_path)
        elif self._lacks_return_path(failed, None):
            yield Fault(Loss.UNREPLIED, _list_servers(failed))

    def _lacks_return_path(self, failed: Iterable[Destination], network: Network | None) -> bool:
        """Return whether enough servers of a network, or of any, are silent to rule out dead servers."""
        replied_at = self._replied_at(IPPROTO_TCP, network)
        servers = _list_servers(each for each in failed if self._history.failures[each].since > replied_at)
        if (IPPROTO_TCP, network) in self._last_replies:
            return len(servers) >= 3  # another server has worked when it was last tried
        # One silent server may be dead.  It suffices only if ARP or NDP shows that it is up.
        return len(servers) >= 2 or any(each in self._doubtful_hosts for each in servers)

    def _replied_at(self, protocol: int, network: Network | None) -> float:
        """Return the time of the last reply that came, or may have come, from a network; None: any."""
        return max(self._last_replies.get((protocol, network), -math.inf), self._history.overflowed_at)

    def _make_fault(self, loss: Loss, failed: Collection[Destination]) -> Fault:
        networks = sorted({self._networks[each.server] for each in failed}, key=str)
        return Fault(loss, _list_servers(failed), tuple(networks))
