"""Tracks to which peers this node can forward packets in layer 2, for connection persistence.  Does no I/O.

When a packet of an unknown flow arrives, the BPF program forwards it to the peers in turn, until one has the
flow.  It may use only tested *paths*: a path leads from one interface of this node to a MAC address of a
peer.  The test is a frame with a foreign source IP address, as a client's packets have, which the peer's
program returns.  So no MAC address is guessed, and a switch that drops such frames is noticed.

The life of the path from eth0 to node-2, which loses power:

    0 s      Gossip has node-2's MAC addresses.  One of them returns a test frame, so the path is *up*.
    60 s     Gossip loses node-2, or `MAX_MISSES` tests get no reply.  The path is *silent*.  Packets of
             node-2's connections are dropped and not reset, because node-2 may only have a hiccup.
    65 s     `--connection-wait` has passed.  The path is *dead* and is forgotten, so the clients get resets.
             If node-2 had announced its shutdown, that would happen after `SHUTDOWN_WAIT`.

With `--balance`, a peer also gets new connections, but only while it *serves*: it accepts a test SYN for a
Service over the path.  A peer without a Service port that can be tested serves untested.

A switch sends the frames for a MAC address to the port where it has last seen it.  So no test is sent from or
to a MAC address that several hosts share.

Nodes are keyed by their *node ID*, a hash of the name, and interfaces (`link`) by their index.  Of a gossip
member, `keeps` says that it has connection persistence, `balances` that it takes new connections from peers,
and `away` that its node works while its speaker is down.
"""

from __future__ import annotations

import math
import random
import zlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from itertools import islice
from typing import Final, NamedTuple

from msgspec import Struct, field

from speaker.features.persistence.kernel.keys import Contents, index_key
from speaker.features.persistence.kernel.layout import Bound, Order, Peer, PeerKey
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.kernel.shares import Port
from speaker.features.persistence.kernel.state_file import KnownPath
from speaker.ipc.messages import LanLink, MemberStatus

MAX_ASKED: Final = int(Bound.MAX_ASKED)
"""Largest number of nodes that a *search*, the forwarding of one packet from peer to peer, visits."""
MAX_LISTENING: Final = 4096
"""The size of the BPF map `listening`, which has the peers' further MAC addresses."""
MAX_MISSES: Final = 2
"""A path is silent after this many misses in a row.  Test SYNs are allowed one miss more."""
RETRY_INTERVAL: Final = 0.2
"""Seconds until a test is repeated if it gets no reply."""
TEST_INTERVAL: Final = 10.0
"""Seconds between two tests of a path that works."""
SHORT_TEST_INTERVAL: Final = 2.0
"""Seconds between two test SYNs, and at most between two tests of an unwatched path."""
UNWATCHED_TEST_INTERVAL: Final = 0.2
"""Seconds between two tests of an *unwatched* path: one that is up although gossip has lost its node.  Only
these tests can show that such a node has lost power.
"""
MAX_UNWATCHED_TEST_RATE: Final = 100
"""Limit for those tests per second.  With more such paths, the interval grows up to `SHORT_TEST_INTERVAL`."""
SHUTDOWN_RETRY_INTERVAL: Final = 0.1
"""Replaces `RETRY_INTERVAL` for a node that has announced its shutdown."""
SHUTDOWN_WAIT: Final = 0.4
"""Replaces `--connection-wait` for such a node, which is then dead 0.6 to 0.8 s after it has lost power.  A
client retransmits after 0.2, 0.6, 1.4 and 3 s, so it gets its reset at most 0.8 s later.
"""
MIN_SHUTDOWN_MISSES: Final = 6
"""Number of tests in a row that such a node must miss, so that a few lost frames reset no connection."""
OWN_OUTAGE_TIME: Final = 1.0
"""Seconds without any frame after which an interface, or its switch, counts as down rather than quiet."""
MAX_TEST_RATE: Final = 20
"""Limit for the regular tests per second of each kind.  With more paths, the intervals grow."""
MAX_DISCOVERY_INTERVAL: Final = 300.0
"""Longest time in seconds between two attempts to find a path.  The node may be on another LAN."""
MAX_TESTS: Final = 256
"""Number of tests after which a call of `tick` begins no more."""
_MAX_QUICK_SYNS: Final = 10
"""After this many test SYNs without a reply, the next ones follow at `SHORT_TEST_INTERVAL`."""
_REPLY_TIMEOUT: Final = 2.0
"""Seconds after which a reply no longer counts."""
_VIRTUAL_ROUTERS: Final = (bytes.fromhex("00005e0001"), bytes.fromhex("00005e0002"))
"""The beginnings of the MAC addresses of VRRP and CARP (RFC 9568, section 7.3)."""


class Probe(NamedTuple):
    """A test frame to send.  Its reply has the same `number`."""

    number: int
    link: LanLink
    mac: bytes
    port: Port | None = None
    """The port that gets a SYN; None: the frame only tests the path."""


class _TestSchedule(Struct):
    """When a repeated test is due, and how many in a row had no reply."""

    due: float = -math.inf
    unanswered: int = 0
    sent_at: float = -math.inf


class _Path(Struct):
    """The state of the path from one interface to one peer."""

    mac: bytes = b""
    """The peer's MAC address; b"" before the first reply, and after the peer's death."""
    silent_since: float | None = None
    frames_at_silence: int = 0
    """The number of frames that the interface had received when the path fell silent; 0 if it is unknown."""
    frames_at_last_test: int = 0
    """The number of frames that the interface had received at the last test."""
    shuts_down: bool = False
    """True from the node's announcement of its shutdown until it works again, even if gossip forgets it."""
    had_own_outage: bool = False
    """True if this node or the switch seemed to be down at some time since the path fell silent."""
    listening: frozenset[bytes] = frozenset()
    """All MAC addresses of the node that have replied.  It may have several interfaces on one LAN."""
    confirms: bool = False
    """True if the peer's program is new enough to confirm that it has the flow of a forwarded datagram."""
    serves: bool = False
    """True if the peer accepts test SYNs."""
    port_index: int = 0
    """Chooses the port for the test SYN.  It grows with each miss, so the next SYN tries another port.
    Otherwise one broken Service would exclude the peer from all new connections.
    """
    frame: _TestSchedule = field(default_factory=_TestSchedule)
    """The schedule of the test frames."""
    syn: _TestSchedule = field(default_factory=_TestSchedule)
    """The schedule of the test SYNs."""

    @property
    def is_up(self) -> bool:
        return bool(self.mac) and self.silent_since is None

    @property
    def expects_power_off(self) -> bool:
        """True if a silence means that the node is off.  After a fault of the switch it does not: the node's
        port may come back later than that of this node.
        """
        return self.shuts_down and not self.had_own_outage

    @property
    def retry_interval(self) -> float:
        return SHUTDOWN_RETRY_INTERVAL if self.expects_power_off else RETRY_INTERVAL

    def is_dead(self, wait: float) -> bool:
        """Return whether the path has been silent for too long.  `wait`: `--connection-wait`."""
        if self.silent_since is None or not self.frame.unanswered:
            return False
        if self.expects_power_off and self.frame.unanswered >= MIN_SHUTDOWN_MISSES:
            wait = min(wait, SHUTDOWN_WAIT)
        # Measure up to the last unanswered test, not up to the present: if this process was paused, the peer
        # had no test to reply to.
        return self.frame.sent_at + self.retry_interval >= self.silent_since + wait


class _SentTest(NamedTuple):
    """A test that waits for its reply."""

    probe: Probe
    path: _Path
    at: float


class Paths:
    """Tracks the layer 2 path to each peer, over which the BPF program forwards packets, by test frames."""

    def __init__(self, node: str, wait: float, rng: random.Random) -> None:
        """Start without paths.  A peer counts as dead after `wait` seconds of silence."""
        self._me, self._dead_after, self._rng = node_id(node), wait, rng
        self._links: dict[int, LanLink] = {}
        self._used_interfaces: AbstractSet[str] | None = None
        self._shared_macs: AbstractSet[bytes] = frozenset()
        """The MAC addresses that several working nodes report."""
        self._members: dict[bytes, MemberStatus] = {}
        self._own: MemberStatus | None = None
        self._macs: dict[bytes, tuple[bytes, ...]] = {}
        """The MAC addresses that each peer has published in gossip, without the shared ones."""
        self._ports: Mapping[bytes, Sequence[Port]] = {}
        """For each peer, the Service ports to which a test SYN may go."""
        self._paths: dict[tuple[int, bytes], _Path] = {}
        """By interface index and node ID."""
        self._sent: dict[int, _SentTest] = {}
        """By the number of the test."""
        self._preferred_at: dict[bytes, float] = {}
        """When each node has last lost a VIP, or a part of the new flows of `--balance`.  Such a node still
        has the open connections, so a search visits the latest ones first.
        """
        self._unwatched_interval = UNWATCHED_TEST_INTERVAL
        """Seconds between two tests of an unwatched path, for the present number of such paths."""
        self.version = 0
        """Number that grows whenever the result of `list_entries` may have changed."""

    # ---------------------------------------------------------------------------------------------- inputs

    def restore(self, known: Iterable[KnownPath]) -> None:
        """Continue with the previous speaker's paths.  Gossip may not know a node whose speaker is down."""
        tested = self._list_tested_links()
        for each in known:
            if each.link in tested and each.node != self._me:
                self._paths[each.link, each.node] = _Path(each.mac, serves=each.serves)
        self.version += 1

    def set_links(self, links: Iterable[LanLink]) -> None:
        self._links = {link.index: link for link in links}
        self._update_paths()

    def limit_to_interfaces(self, interfaces: AbstractSet[str] | None) -> None:
        """Test only the interfaces with these names, because no other gets packets for VIPs.  None: all."""
        if interfaces != self._used_interfaces:
            self._used_interfaces = interfaces
            self._update_paths()

    def set_members(
        self,
        members: Iterable[MemberStatus],
        macs: Mapping[str, tuple[bytes, ...]],
        now: float,
        shutting_down: Iterable[str] = (),
    ) -> None:
        """Apply the gossip members and their MAC addresses, and retest the paths of those that changed.

        `shutting_down`: the nodes that have announced their shutdown.
        """
        before, old_macs = self._members, self._macs
        announced = set(map(node_id, shutting_down))
        self._members = {node_id(each.name): each for each in members}
        self._shared_macs = _find_shared_macs(self._members.values(), macs)
        self._set_own(self._members.pop(self._me, None))
        self._macs = {
            node: tuple(mac for mac in macs.get(each.name, ()) if not self._is_shared(mac))
            for node, each in self._members.items()
        }
        for (_, node), path in self._paths.items():
            member, has_new_macs = self._members.get(node), self._macs.get(node) != old_macs.get(node)
            _retest_after_member_change(path, before.get(node), member, now, has_new_macs=has_new_macs)
            path.shuts_down = (path.shuts_down or node in announced) and not _is_working(member)
        self._update_paths()

    def _set_own(self, own: MemberStatus | None) -> None:
        if own != self._own:  # one of its interfaces may work again
            self._own = own
            self._retest_missing_paths(self._links.keys())

    def _retest_missing_paths(self, links: AbstractSet[int]) -> None:
        """Look for the missing paths of these interfaces now.  The fault may have been this node's own."""
        for (index, _), path in self._paths.items():
            if index in links and not path.mac:
                path.frame.due = -math.inf

    def _is_shared(self, mac: bytes) -> bool:
        return mac in self._shared_macs or mac.startswith(_VIRTUAL_ROUTERS)

    def _list_tested_links(self) -> list[int]:
        return [
            index
            for index, link in self._links.items()
            if (self._used_interfaces is None or link.name in self._used_interfaces)
            and not self._is_shared(link.mac)
        ]

    def _update_paths(self) -> None:
        tested = self._list_tested_links()
        self._paths = {
            (index, node): path
            for (index, node), path in self._paths.items()
            if index in tested and not self._is_shared(path.mac)
        }
        for node, member in self._members.items():
            for index in tested if member.keeps and _is_working(member) else ():
                self._paths.setdefault((index, node), _Path())
        self.version += 1

    def set_ports(self, ports: Mapping[str, Sequence[Port]]) -> None:
        """Apply for each node some ports that it would serve, and that a SYN of this node can test."""
        if (wanted := {node_id(name): each for name, each in ports.items()}) != self._ports:
            self._ports = wanted
            self.version += 1

    def search_first(self, nodes: Iterable[bytes], now: float) -> None:
        """Search these nodes first: they have just lost a VIP or new flows, but keep the open ones."""
        if found := dict.fromkeys(nodes, now):
            self._preferred_at = {
                node: at for node, at in (self._preferred_at | found).items() if node in self._members
            }
            self.version += 1

    def handle_replies(
        self, numbers: Iterable[int], now: float, confirming: AbstractSet[int] = frozenset()
    ) -> list[Probe]:
        """Apply the numbers of the tests that got a reply.  Return the SYNs among them, which need a reset.

        `confirming`: the tests whose replies say that the peer can confirm UDP flows (`_Path.confirms`).
        """
        replied = set(numbers)
        accepted_syns: list[Probe] = []
        recovered_links: set[int] = set()
        for test, path, sent_at in [each for key, each in self._sent.items() if key in replied]:
            del self._sent[test.number]
            if test.port is not None:
                self._handle_accepted_syn(path, now)
                accepted_syns.append(test)
            elif path.silent_since is None or sent_at >= path.silent_since:  # an older reply proves nothing
                if path.silent_since is not None:
                    recovered_links.add(test.link.index)
                self._handle_returned_frame(path, test.mac, confirms=test.number in confirming)
                if test.mac == path.mac:
                    path.frame = _TestSchedule(self._next_test_at(now, TEST_INTERVAL), sent_at=sent_at)
        if recovered_links:
            self._retest_missing_paths(recovered_links)
        return accepted_syns

    def _handle_accepted_syn(self, path: _Path, now: float) -> None:
        if not path.serves:
            self.version += 1
        path.serves, path.syn = True, _TestSchedule(self._next_test_at(now, SHORT_TEST_INTERVAL))

    def _handle_returned_frame(self, path: _Path, mac: bytes, *, confirms: bool) -> None:
        """Mark the path as up, and note that its peer receives at this MAC address."""
        if not path.is_up:
            path.mac, path.silent_since = mac, None
            path.frames_at_silence, path.had_own_outage = 0, False
            self.version += 1
        if mac not in path.listening or path.confirms != confirms:
            path.listening |= {mac}
            path.confirms = confirms
            self.version += 1

    def _next_test_at(self, now: float, interval: float) -> float:
        # whole seconds, so that many tests share one wake-up
        return math.ceil(now + max(interval, len(self._paths) / MAX_TEST_RATE))

    # ----------------------------------------------------------------------------------------------- timers

    @property
    def awaited_test_numbers(self) -> AbstractSet[int]:
        """The numbers of the tests whose replies may still come."""
        return self._sent.keys()

    def next_deadline(self) -> float:
        """Return the time at which to call `tick`."""
        return min(
            (due for (_, node), path in self._paths.items() for due in self._find_due(node, path)),
            default=math.inf,
        )

    def _find_due(self, node: bytes, path: _Path) -> tuple[float, float]:
        """Return the times of the next test frame and of the next SYN."""
        member, frame = self._members.get(node), path.frame.due
        if path.is_up and not _is_working(member) and not path.frame.unanswered and frame > -math.inf:
            # multiples of the interval, so that the tests of all unwatched paths share one wake-up
            frame = (round(path.frame.sent_at / self._unwatched_interval) + 1) * self._unwatched_interval
        is_tested = path.is_up and member is not None and member.balances and node in self._ports
        return frame, path.syn.due if is_tested else math.inf

    def tick(self, now: float, frames: Mapping[int, int]) -> list[Probe]:
        """Decide which paths are silent or dead, and return the tests that are due.

        `frames`: for the interfaces in `find_links_with_silent_paths`, the number of frames that each has
        received.
        """
        self._sent = {key: test for key, test in self._sent.items() if now < test.at + _REPLY_TIMEOUT}
        self._unwatched_interval = self._choose_unwatched_interval()
        tests: list[Probe] = []
        all_silent_links = self._find_all_silent_links() if frames else set()
        for (index, node), path in tuple(self._paths.items()):
            if len(tests) >= MAX_TESTS:
                break
            frame, syn = self._find_due(node, path)
            if now >= frame:
                if path.silent_since is not None and (received := frames.get(index)):
                    _discount_own_outage(path, received, now, are_all_silent=index in all_silent_links)
                tests += self._test_path(index, node, path, now)
            if now >= syn and path.is_up:
                tests.append(self._test_service(index, self._ports[node], path, now))
        return tests

    def _choose_unwatched_interval(self) -> float:
        paths = self._paths.items()
        unwatched = sum(path.is_up and not _is_working(self._members.get(node)) for (_, node), path in paths)
        return min(max(UNWATCHED_TEST_INTERVAL, unwatched / MAX_UNWATCHED_TEST_RATE), SHORT_TEST_INTERVAL)

    def _find_all_silent_links(self) -> set[int]:
        """Return the interfaces that have several paths, and all are silent."""
        known = Counter(index for (index, _), path in self._paths.items() if path.mac)
        working = {index for (index, _), path in self._paths.items() if path.is_up}
        return {index for index, count in known.items() if count > 1} - working

    def _test_path(self, index: int, node: bytes, path: _Path, now: float) -> list[Probe]:
        """Mark the path as silent or dead if it has timed out, and return its next test frames."""
        schedule, member = path.frame, self._members.get(node)
        if path.is_up and schedule.unanswered >= MAX_MISSES:
            path.silent_since = now
            self.version += 1
        if path.is_dead(self._dead_after):
            self._paths[index, node] = path = _Path()
            schedule = path.frame
            self.version += 1
        if not path.mac and not (member is not None and member.keeps and _is_working(member)):
            del self._paths[index, node]
            return []
        if path.mac:
            pause = path.retry_interval
        else:  # no reply yet: look for the node with exponential backoff
            pause = min(RETRY_INTERVAL / 4 * 2 ** min(schedule.unanswered, 20), MAX_DISCOVERY_INTERVAL)
        path.frame = _TestSchedule(now + pause, schedule.unanswered + 1, now)
        is_known = path.is_up and schedule.sent_at > -math.inf  # and the node has not changed since
        # Test a known path only at its MAC address.  Otherwise try all that the peer has published.
        macs = dict.fromkeys((path.mac, *(() if is_known else self._macs.get(node, ()))))
        return [self._send(index, mac, path, now) for mac in macs if mac]

    def _test_service(self, index: int, ports: Sequence[Port], path: _Path, now: float) -> Probe:
        """Return the next test SYN.  After too many misses, the peer no longer serves."""
        misses = path.syn.unanswered
        if misses:
            path.port_index += 1
        # `misses` counts the unanswered SYNs before this one.  `version` grows only once in a series.
        if path.serves and misses > MAX_MISSES:
            path.serves = False
        if misses == MAX_MISSES + 1:
            self.version += 1
        path.syn = _TestSchedule(
            now + (RETRY_INTERVAL if misses < _MAX_QUICK_SYNS else SHORT_TEST_INTERVAL), misses + 1, now
        )
        return self._send(index, path.mac, path, now, ports[path.port_index % len(ports)])

    def _send(self, index: int, mac: bytes, path: _Path, now: float, port: Port | None = None) -> Probe:
        test = Probe(self._rng.randrange(1, 1 << 32), self._links[index], mac, port)
        self._sent[test.number] = _SentTest(test, path, now)
        return test

    # ---------------------------------------------------------------------------------------------- results

    def find_links_with_silent_paths(self) -> set[LanLink]:
        return {
            self._links[index] for (index, _), path in self._paths.items() if path.silent_since is not None
        }

    def find_reached_nodes(self) -> frozenset[str]:
        """Return the nodes with connection persistence to which a path is up."""
        members = (self._members.get(node) for (_, node), path in self._paths.items() if path.is_up)
        return frozenset(each.name for each in members if each is not None and each.keeps)

    def find_unreached_nodes(self) -> list[str]:
        """Return the working nodes with connection persistence to which there is no path."""
        if not self._list_tested_links():
            return []
        reached = {node for (_, node), path in self._paths.items() if path.mac}
        return sorted(
            each.name
            for node, each in self._members.items()
            if each.keeps and _is_working(each) and node not in reached
        )

    def find_nodes_taking_new_flows(self) -> frozenset[str]:
        """Return the peers that may get new flows.  A silent peer stays among them until it is dead."""
        return frozenset(
            self._members[node].name for (_, node), path in self._paths.items() if self._serves(node, path)
        )

    def find_nodes_refusing_syns(self) -> list[str]:
        """Return the peers that get no new flows because they accept no test SYN."""
        # `unanswered` includes the SYN that has just been sent.
        missed = (node for (_, node), path in self._paths.items() if path.syn.unanswered > MAX_MISSES + 1)
        names = {self._members[node].name for node in missed if node in self._members and node in self._ports}
        return sorted(names - self.find_nodes_taking_new_flows())

    def _serves(self, node: bytes, path: _Path) -> bool:
        member = self._members.get(node)
        return (
            bool(path.mac)
            and member is not None
            and member.balances
            and (path.serves or node not in self._ports)
        )

    def count_up_and_silent(self) -> tuple[int, int]:
        up_paths = sum(path.is_up for path in self._paths.values())
        return up_paths, sum(bool(path.mac) for path in self._paths.values()) - up_paths

    def list_known(self) -> tuple[KnownPath, ...]:
        return tuple(
            KnownPath(index, node, path.mac, path.serves)
            for (index, node), path in self._paths.items()
            if path.mac
        )

    def list_entries(self) -> Contents:
        """Return the entries of the maps that describe the nodes."""
        # `members`: the node of each MAC address.  `listening`: further MAC addresses that reply to tests.
        # `peers`: the state of each path.  `orders`: the order of a search on each interface.  `traffic`: an
        # empty counter for each peer, which the program fills.
        members = {mac: node for node, macs in self._macs.items() for mac in macs}
        peers = {}
        counted = {}
        listening: dict[bytes, bytes] = {}
        for (index, node), path in self._paths.items():
            if not path.mac:
                continue
            members[path.mac] = node
            counted[node] = b""
            further_macs = (path.listening - {path.mac}).intersection(self._macs.get(node, ()))
            if len(listening) + len(further_macs) < MAX_LISTENING:
                listening |= dict.fromkeys(further_macs, b"")
            takes_new = path.is_up and self._serves(node, path) and _is_working(self._members[node])
            peers[PeerKey(node, index).pack()] = Peer(path.mac, path.is_up, takes_new).pack()
        return {
            "members": members,
            "listening": listening,
            "peers": peers,
            "orders": {index_key(index): self._describe_order(index).pack() for index in self._links},
            "traffic": counted,
        }

    def _describe_order(self, link: int) -> Order:
        nodes = b"".join(self._order(link))
        paths = (path for (index, _), path in self._paths.items() if index == link and path.is_up)
        # The checksum is the order's version, by which the program notices a change.
        return Order(nodes, version=zlib.crc32(nodes) & 0xFFFF, confirms=all(path.confirms for path in paths))

    def _order(self, link: int) -> list[bytes]:
        """Return the nodes in the order of a search.  A silent node drops the packet, so those come last."""
        paths = {node: path for (index, node), path in self._paths.items() if index == link and path.mac}
        nodes = sorted(paths, key=lambda node: (-self._preferred_at.get(node, -math.inf), node))
        silent = [node for node in nodes if not paths[node].is_up][: MAX_ASKED // 2]
        up_paths = islice((node for node in nodes if paths[node].is_up), MAX_ASKED - len(silent))
        return [*up_paths, *silent]


def _find_shared_macs(members: Iterable[MemberStatus], macs: Mapping[str, tuple[bytes, ...]]) -> set[bytes]:
    uses = Counter(mac for each in members if _is_working(each) for mac in macs.get(each.name, ()))
    return {mac for mac, count in uses.items() if count > 1}


def _retest_after_member_change(
    path: _Path, old: MemberStatus | None, new: MemberStatus | None, now: float, *, has_new_macs: bool
) -> None:
    """Test a path again at once if gossip has news about its node."""
    if _is_working(old) and not _is_working(new) and path.is_up:
        path.silent_since, path.frame = now, _TestSchedule()
    elif _is_working(new) and (new != old or has_new_macs):
        path.frame = _TestSchedule()
    if new is not None and not new.balances:
        path.serves, path.syn = False, _TestSchedule()


def _discount_own_outage(path: _Path, received: int, now: float, *, are_all_silent: bool) -> None:
    """Move `silent_since` forward by the time in which this node or the switch may have been down.

    A peer must not count as dead because of a local fault.  The sign of such a fault is an interface that
    receives no frames at all.  `received`: its counter of received frames.  `are_all_silent`: all paths on
    that interface are silent.
    """
    assert path.silent_since is not None
    is_quiet_for_long = (
        received == path.frames_at_silence and path.frame.unanswered * path.retry_interval >= OWN_OUTAGE_TIME
    )
    path.had_own_outage |= are_all_silent or is_quiet_for_long
    # No frame at all has arrived since the path fell silent, so the silence starts anew.
    if received == path.frames_at_silence:
        path.silent_since = now
    elif are_all_silent and received == path.frames_at_last_test:  # none since the last test: skip that time
        path.silent_since = min(now, path.silent_since + RETRY_INTERVAL)
    path.frames_at_silence = path.frames_at_silence or received
    path.frames_at_last_test = received


def _is_working(member: MemberStatus | None) -> bool:
    """Return whether the data plane counts a node as working, with or without its speaker."""
    return member is not None and (member.reachable or member.away)
