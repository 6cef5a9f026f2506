"""Tracks to which peers this node can forward packets in layer 2, for connection persistence.  Does no I/O.

When a packet of an unknown flow arrives, the BPF program forwards it to the peers in turn, until one has the
flow.  It may use only tested *paths*: a path leads from one interface of this node to a MAC address of a
peer.  The test is a frame with a foreign source IP address, as a client's packets have, which the peer's
program returns.  So no MAC address is guessed, and a switch that drops such frames is noticed.

A path is *up* while its tests return, then *silent*, and at last *dead* (`path_state.py`).  If its whole node
is silent, the data plane says when (`dataplane/peers/absences.py`), and the tests only have a veto.  The data
plane cannot know of a path that fails alone, as on a second LAN, so that one dies after `--connection-wait`
of its own tests.  No path dies while this speaker is not connected.

With `--balance`, a peer also gets new connections, but only if it *serves*: it has accepted a test SYN for a
Service over the path.  It gets the next one only when it reports that clients fail.  A peer without a Service
port that can be tested serves untested.

A switch sends the frames for a MAC address to the port where it has last seen it.  So no test is sent from or
to a MAC address that several hosts share.

Nodes are keyed by their *node ID*, a hash of the name, and interfaces (`link`) by their index.
"""

from __future__ import annotations

import math
import random
import zlib
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from itertools import islice
from typing import Final, NamedTuple

from crier.documents.port_clients import Port
from speaker.features.persistence.kernel.keys import Contents, index_key
from speaker.features.persistence.kernel.layout import Bound, Order, Peer, PeerKey
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.kernel.state_file import KnownPath
from speaker.features.persistence.path_state import RETRY_INTERVAL, PathState, Schedule
from speaker.ipc.absences import DEAD_STATES, Absence, NodeState, OwnSide
from speaker.ipc.messages import LanLink, MemberStatus

MAX_ASKED: Final = int(Bound.MAX_ASKED)
"""Largest number of nodes that a *search*, the forwarding of one packet from peer to peer, visits."""
MAX_LISTENING: Final = 4096
"""The size of the BPF map `listening`, which has the peers' further MAC addresses."""
MAX_MISSES: Final = 2
"""A path is silent after this many misses in a row.  Test SYNs are allowed one miss more."""
TEST_INTERVAL: Final = 10.0
"""Seconds between two tests of a path that works."""
SHORT_TEST_INTERVAL: Final = 2.0
"""Seconds between two failing test SYNs, and at most between two tests of an unwatched path."""
UNWATCHED_TEST_INTERVAL: Final = 0.2
"""Seconds between two tests of an *unwatched* path: one that is up although gossip has lost its node.  Only
these tests can show that such a node has lost power.
"""
MAX_UNWATCHED_TEST_RATE: Final = 100
"""Limit for those tests per second.  With more such paths, the interval grows up to `SHORT_TEST_INTERVAL`."""
MAX_TEST_RATE: Final = 20
"""Limit for the regular tests per second.  With more paths, the intervals grow."""
MAX_DISCOVERY_INTERVAL: Final = 300.0
"""Longest time in seconds between two attempts to find a path.  The node may be on another LAN."""
MAX_TESTS: Final = 256
"""Number of tests after which a call of `tick` begins no more."""
VETO_TIME: Final = 1.0
"""Seconds for which the path to a dead node must have been silent, too."""
_MAX_QUICK_SYNS: Final = 10
"""After this many test SYNs without a reply, the next ones follow at `SHORT_TEST_INTERVAL`."""
_MAX_QUICK_SEARCHES: Final = 7
"""Number of attempts to find a path that take about 3 s."""
_REPLY_TIMEOUT: Final = 2.0
"""Seconds after which a reply no longer counts."""
_SILENT: Final = {NodeState.SILENT, *DEAD_STATES}
_VIRTUAL_ROUTERS: Final = (bytes.fromhex("00005e0001"), bytes.fromhex("00005e0002"))
"""The beginnings of the MAC addresses of VRRP and CARP (RFC 9568, section 7.3)."""


class Probe(NamedTuple):
    """A test frame to send.  Its reply has the same `number`."""

    number: int
    link: LanLink
    mac: bytes
    port: Port | None = None
    """The port that gets a SYN; None: the frame only tests the path."""


class _SentTest(NamedTuple):
    """A test that waits for its reply."""

    probe: Probe
    path: PathState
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
        self._existing_nodes: Mapping[bytes, str] = {}
        """The name of each Node object."""
        self.is_connected = True
        self._states: Mapping[bytes, NodeState] = {}
        """What has become of each missing node."""
        self._dead_macs: dict[tuple[int, bytes], bytes] = {}
        """The last MAC address of each path that has died, while its Node exists.  The node may return while
        this speaker is down.  If the program ignored its tests then, it would reset this node's connections.
        """
        self._ports: Mapping[bytes, Sequence[Port]] = {}
        """For each peer, the Service ports to which a test SYN may go."""
        self._paths: dict[tuple[int, bytes], PathState] = {}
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
                self._paths[each.link, each.node] = PathState(each.mac, serves=each.serves)
        self.version += 1

    def set_links(self, links: Iterable[LanLink]) -> None:
        self._links = {link.index: link for link in links}
        self._update_paths()

    def limit_to_interfaces(self, interfaces: AbstractSet[str] | None) -> None:
        """Test only the interfaces with these names, because no other gets packets for VIPs.  None: all."""
        if interfaces != self._used_interfaces:
            self._used_interfaces = interfaces
            self._update_paths()

    def set_nodes(self, names: Iterable[str]) -> None:
        """Apply the names of the cluster's Node objects."""
        self._existing_nodes = {node_id(name): name for name in names}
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

    def set_absences(self, absences: Iterable[Absence], own_side: OwnSide, now: float) -> None:
        """Apply the data plane's conclusions.  After an outage at either end, a silence starts anew."""
        before, self._states = self._states, {node_id(each.node): each.state for each in absences}
        was_connected, self.is_connected = self.is_connected, own_side is OwnSide.CONNECTED
        for (_, node), path in self._paths.items():
            replies_again = before.get(node) is NodeState.SILENT and self._states.get(node) not in _SILENT
            if self.is_connected and not was_connected:
                path.restart_silence(now)
            elif replies_again and path.silent_since is not None and not path.shuts_down:
                path.silent_since = now

    def _set_own(self, own: MemberStatus | None) -> None:
        if own != self._own:  # one of its interfaces may work again
            self._own = own
            self._retest_missing_paths(self._links.keys())

    def _retest_missing_paths(self, links: AbstractSet[int]) -> None:
        """Look for the missing paths of these interfaces now.  The fault may have been this node's own."""
        for (index, _), path in self._paths.items():
            if index in links and not path.mac:
                path.frame_test.due = -math.inf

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
        self._dead_macs = {
            (index, node): mac
            for (index, node), mac in self._dead_macs.items()
            if index in tested and node in self._existing_nodes
        }
        for node, member in self._members.items():
            for index in tested if _runs_persistence(member) else ():
                self._paths.setdefault((index, node), PathState())
        self.version += 1

    def set_ports(self, ports: Mapping[str, Sequence[Port]]) -> None:
        """Apply for each node some ports that it would serve, and that a SYN of this node can test."""
        if (wanted := {node_id(name): each for name, each in ports.items()}) != self._ports:
            self._ports = wanted
            self.version += 1

    def retest_service(self, name: str, failing: Sequence[Port]) -> None:
        """Test a peer whose clients fail on these ports.  The first SYN goes there, and spares idle pods."""
        for link in self._links if failing else ():
            if (path := self._paths.get((link, node_id(name)))) and path.serves:
                path.suspect_port, path.syn_test.due = failing[0], -math.inf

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

        `confirming`: the tests whose replies say that the peer can confirm UDP flows (`PathState.confirms`).
        """
        replied = set(numbers)
        accepted_syns: list[Probe] = []
        recovered_links: set[int] = set()
        for test, path, sent_at in [each for key, each in self._sent.items() if key in replied]:
            del self._sent[test.number]
            if test.port is not None:
                self._handle_accepted_syn(path)
                accepted_syns.append(test)
            elif path.silent_since is None or sent_at >= path.silent_since:  # an older reply proves nothing
                if path.silent_since is not None:
                    recovered_links.add(test.link.index)
                self._handle_returned_frame(path, test.mac, confirms=test.number in confirming)
                if test.mac == path.mac:
                    path.frame_test = Schedule(self._next_test_at(now), sent_at=sent_at)
        if recovered_links:
            self._retest_missing_paths(recovered_links)
        return accepted_syns

    def _handle_accepted_syn(self, path: PathState) -> None:
        if not path.serves:
            self.version += 1
        path.serves, path.syn_test = True, Schedule(math.inf)

    def _handle_returned_frame(self, path: PathState, mac: bytes, *, confirms: bool) -> None:
        """Mark the path as up, and note that its peer receives at this MAC address."""
        if not path.is_up:
            path.mac, path.silent_since = mac, None
            path.frames_at_silence, path.had_own_outage = 0, False
            self.version += 1
        if mac not in path.listening or path.confirms != confirms:
            path.listening |= {mac}
            path.confirms = confirms
            self.version += 1

    def _next_test_at(self, now: float) -> float:
        # whole seconds, so that many tests share one wake-up
        return math.ceil(now + max(TEST_INTERVAL, len(self._paths) / MAX_TEST_RATE))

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

    def _find_due(self, node: bytes, path: PathState) -> tuple[float, float]:
        """Return the times of the next test frame and of the next SYN."""
        member, frame = self._members.get(node), path.frame_test.due
        if path.is_up and not _is_working(member) and not path.frame_test.unanswered and frame > -math.inf:
            # multiples of the interval, so that the tests of all unwatched paths share one wake-up
            frame = (round(path.frame_test.sent_at / self._unwatched_interval) + 1) * self._unwatched_interval
        is_tested = path.is_up and member is not None and member.balances and node in self._ports
        return frame, path.syn_test.due if is_tested else math.inf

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
                    path.discount_own_outage(received, now, are_all_silent=index in all_silent_links)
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

    def _test_path(self, index: int, node: bytes, path: PathState, now: float) -> list[Probe]:
        """Mark the path as silent or dead if it has timed out, and return its next test frames."""
        if path.is_up and path.frame_test.unanswered >= MAX_MISSES:
            path.silent_since = now
            self.version += 1
        if self.is_connected and path.is_dead(self._find_wait(node)):
            if node in self._existing_nodes:
                self._dead_macs[index, node] = path.mac
            self._paths[index, node] = path = PathState()
            self.version += 1
        if not path.mac and not _runs_persistence(self._members.get(node)):
            del self._paths[index, node]
            return []
        path.note_test(now)
        schedule = path.frame_test
        if path.mac:
            pause = path.retry_interval
        else:  # no reply yet: look for the node with exponential backoff
            pause = min(RETRY_INTERVAL / 4 * 2 ** min(schedule.unanswered, 20), MAX_DISCOVERY_INTERVAL)
        path.frame_test = Schedule(now + pause, schedule.unanswered + 1, now)
        is_first_since_change = schedule.sent_at == -math.inf
        published_macs = self._macs.get(node, ()) if is_first_since_change or not path.is_up else ()
        return [
            self._send(index, mac, path, now) for mac in dict.fromkeys((path.mac, *published_macs)) if mac
        ]

    def _find_wait(self, node: bytes) -> float:
        """Return the seconds of silence after which the path to a node is dead."""
        state = self._states.get(node)
        if state is NodeState.SILENT:
            return math.inf
        return min(self._dead_after, VETO_TIME) if state in DEAD_STATES else self._dead_after

    def _test_service(self, index: int, ports: Sequence[Port], path: PathState, now: float) -> Probe:
        """Return the next test SYN.  After too many misses, the peer no longer serves."""
        misses = path.syn_test.unanswered
        if misses:
            path.port_index += 1
        if misses == MAX_MISSES + 1:
            path.serves = False
            self.version += 1
        pause = RETRY_INTERVAL if misses < _MAX_QUICK_SYNS else SHORT_TEST_INTERVAL
        path.syn_test = Schedule(now + pause, misses + 1, now)
        port, path.suspect_port = path.suspect_port or ports[path.port_index % len(ports)], None
        return self._send(index, path.mac, path, now, port)

    def _send(self, index: int, mac: bytes, path: PathState, now: float, port: Port | None = None) -> Probe:
        test = Probe(self._rng.randrange(1, 1 << 32), self._links[index], mac, port)
        self._sent[test.number] = _SentTest(test, path, now)
        return test

    # ---------------------------------------------------------------------------------------------- results

    def find_links_with_silent_paths(self) -> set[LanLink]:
        return {
            self._links[index] for (index, _), path in self._paths.items() if path.silent_since is not None
        }

    def find_silent_nodes(self) -> frozenset[str]:
        """Return the nodes that do not reply, or that a search would miss although they are just back."""
        reached = {node for (_, node), path in self._paths.items() if path.is_up}
        lost = {node for node, member in self._members.items() if not _is_working(member)}
        lost |= {node for (_, node), path in self._paths.items() if path.silent_since is not None}
        lost |= {node for index, node in self._dead_macs if self._may_reply_again(index, node)}
        return frozenset(
            self._existing_nodes[node] for node in lost - reached if node in self._existing_nodes
        )

    def _may_reply_again(self, index: int, node: bytes) -> bool:
        """Return False if a node whose path has died works again, but returns no test."""
        if not _is_working(self._members.get(node)):
            return True
        path = self._paths.get((index, node))
        return path is not None and path.frame_test.unanswered < _MAX_QUICK_SEARCHES

    def find_reached_nodes(self) -> frozenset[str]:
        """Return the nodes with connection persistence to which a path is up."""
        members = (self._members.get(node) for (_, node), path in self._paths.items() if path.is_up)
        return frozenset(each.name for each in members if each is not None and each.keeps)

    def find_nodes_without_path(self) -> frozenset[str]:
        """Return the nodes with connection persistence whose flows this node could not forward to them.

        A silent path counts as a path only while its whole node is silent.
        """
        members = self._list_members_without(
            lambda path, member: path.is_up or (bool(path.mac) and not _is_working(member))
        )
        return frozenset(each.name for each in members if each.keeps)

    def find_unreached_nodes(self) -> list[str]:
        """Return the working nodes with connection persistence to which there is no path."""
        members = self._list_members_without(lambda path, _: bool(path.mac))
        return sorted(each.name for each in members if _runs_persistence(each))

    def _list_members_without(
        self, counts: Callable[[PathState, MemberStatus | None], bool]
    ) -> list[MemberStatus]:
        """Return the peers that have no path which `counts`; none if this node tests no interface."""
        if not self._list_tested_links():
            return []
        reached = {node for (_, node), path in self._paths.items() if counts(path, self._members.get(node))}
        return [each for node, each in self._members.items() if node not in reached]

    def find_nodes_taking_new_flows(self) -> frozenset[str]:
        """Return the peers that may get new flows.  A silent peer stays among them until it is dead."""
        return frozenset(
            self._members[node].name for (_, node), path in self._paths.items() if self._serves(node, path)
        )

    def find_nodes_refusing_syns(self) -> list[str]:
        """Return the peers that get no new flows because they accept no test SYN."""
        # `unanswered` includes the SYN that has just been sent.
        missed = (
            node for (_, node), path in self._paths.items() if path.syn_test.unanswered > MAX_MISSES + 1
        )
        names = {self._members[node].name for node in missed if node in self._members and node in self._ports}
        return sorted(names - self.find_nodes_taking_new_flows())

    def _serves(self, node: bytes, path: PathState) -> bool:
        member = self._members.get(node)
        is_untestable = node not in self._ports
        return bool(path.mac) and member is not None and member.balances and (path.serves or is_untestable)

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
        members = {mac: node for (_, node), mac in self._dead_macs.items() if not self._is_shared(mac)}
        members |= {mac: node for node, macs in self._macs.items() for mac in macs}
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
    path: PathState, old: MemberStatus | None, new: MemberStatus | None, now: float, *, has_new_macs: bool
) -> None:
    """Test a path again at once if gossip has news about its node."""
    has_failed = _is_working(old) and not _is_working(new)
    has_lost_link = old is not None and new is not None and not set(new.unable).issubset(old.unable)
    if (has_failed or has_lost_link) and path.is_up:
        path.silent_since, path.frame_test = now, Schedule()
    elif _is_working(new) and (new != old or has_new_macs):
        path.frame_test = Schedule()
    if new is not None and not new.balances:
        path.serves, path.syn_test = False, Schedule()


def _runs_persistence(member: MemberStatus | None) -> bool:
    return member is not None and member.keeps and _is_working(member)


def _is_working(member: MemberStatus | None) -> bool:
    """Return whether the data plane counts a node as working, with or without its speaker."""
    return member is not None and (member.reachable or member.away) and not member.in_hiccup
