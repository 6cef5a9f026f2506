"""Finds out by tests to which nodes this one can pass packets, and at which MAC addresses.  Does no I/O.

A *path* leads from one interface of this node to another node.  It exists when that node's program returns
a test frame with a foreign source address, as a client's packets have.  So no MAC address is guessed, and a
switch that drops such frames is noticed.  With `--balance`, a node gets new connections only while it also
accepts a SYN for a Service over this path.

A switch sends the frames for a MAC address to the port where it has last seen it.  So no test leaves from an
address that other hosts have, too, and none asks for an answer from one.
"""

from __future__ import annotations

import math
import random
import zlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, NamedTuple

from speaker.features.persistence.kernel.keys import Contents, number
from speaker.features.persistence.kernel.layout import Bound, Order, Peer, PeerKey
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.kernel.shares import Port
from speaker.features.persistence.kernel.state_file import KnownPath
from speaker.ipc.messages import LanLink, MemberStatus

MAX_ASKED: Final = int(Bound.MAX_ASKED)
"""Largest number of nodes in a search."""
MAX_LISTENING: Final = 4096
"""The size of the map `listening`."""
MISSES: Final = 2
"""Number of unanswered tests in a row after which a path is silent, or its node does not serve."""
RETRY: Final = 0.2
"""Seconds until a test is repeated if it gets no answer."""
INTERVAL: Final = 10.0
"""Seconds between two tests of a path that works."""
SHORT_INTERVAL: Final = 2.0
"""The same for SYNs, and for a node without a speaker."""
RATE: Final = 20
"""Largest number of tests a second of each kind while all are answered.  Then the intervals grow."""
LONGEST_INTERVAL: Final = 300.0
"""Longest time in seconds between two attempts to find a path.  The node may be on another LAN."""
MAX_TESTS: Final = 256
"""Number of tests after which a call of `tick` begins no more."""
_LATE: Final = 2.0
"""Seconds after which an answer no longer counts."""
_VIRTUAL_ROUTERS: Final = (bytes.fromhex("00005e0001"), bytes.fromhex("00005e0002"))
"""The beginnings of the MAC addresses of VRRP and CARP (RFC 9568, section 7.3)."""


class Probe(NamedTuple):
    """A frame to send."""

    number: int
    link: LanLink
    mac: bytes
    port: Port | None = None
    """The port that gets a SYN; None: the frame only tests the path."""


@dataclass(slots=True)
class _Trial:
    """A test that is repeated."""

    due: float = -math.inf
    unanswered: int = 0
    sent_at: float = -math.inf


@dataclass(slots=True)
class _Path:
    mac: bytes = b""
    """b"" before the first answer, and after the node's death."""
    silent_since: float | None = None
    frames: int = 0
    """The number of frames that the interface had received when the path fell silent; 0 if it is unknown."""
    last_frames: int = 0
    """The same at the last test."""
    listening: frozenset[bytes] = frozenset()
    """All MAC addresses of the node that have answered.  It may have several interfaces on one LAN."""
    confirms: bool = False
    """True if the node's program knows the signal CONFIRM."""
    serves: bool = False
    turn: int = 0
    """Chooses the port for the SYN.  It grows with each miss, so that one broken Service takes no share."""
    frame: _Trial = field(default_factory=_Trial)
    syn: _Trial = field(default_factory=_Trial)

    @property
    def answers(self) -> bool:
        return bool(self.mac) and self.silent_since is None


class Paths:
    """Tracks the layer 2 path to each peer, over which the BPF program forwards packets, by test frames."""

    def __init__(self, node: str, wait: float, rng: random.Random) -> None:
        """`wait`: seconds after which a silent node counts as dead."""
        self._me, self._wait, self._rng = node_id(node), wait, rng
        self._links: dict[int, LanLink] = {}
        self._used: AbstractSet[str] | None = None
        self._shared: AbstractSet[bytes] = frozenset()
        """The MAC addresses that several working nodes report."""
        self._members: dict[bytes, MemberStatus] = {}
        self._own: MemberStatus | None = None
        self._macs: dict[bytes, tuple[bytes, ...]] = {}
        self._ports: Mapping[bytes, Sequence[Port]] = {}
        self._paths: dict[tuple[int, bytes], _Path] = {}
        self._sent: dict[int, tuple[Probe, _Path, float]] = {}
        self._recent: dict[bytes, float] = {}
        self.version = 0
        """Number that grows whenever the result of `list_entries` may have changed."""

    # ---------------------------------------------------------------------------------------------- inputs

    def restore(self, known: Iterable[KnownPath]) -> None:
        """Go on with the paths of an earlier speaker.  Gossip may not know a node without a speaker."""
        tested = self._list_tested_links()
        for each in known:
            if each.link in tested and each.node != self._me:
                self._paths[each.link, each.node] = _Path(each.mac, serves=each.serves)
        self.version += 1

    def set_links(self, links: Iterable[LanLink]) -> None:
        self._links = {link.index: link for link in links}
        self._update_paths()

    def use_only(self, interfaces: AbstractSet[str] | None) -> None:
        """Test only the interfaces with these names, because no other gets packets for VIPs.  None: all."""
        if interfaces != self._used:
            self._used = interfaces
            self._update_paths()

    def set_members(
        self, members: Iterable[MemberStatus], macs: Mapping[str, tuple[bytes, ...]], now: float
    ) -> None:
        before, old_macs = self._members, self._macs
        self._members = {node_id(each.name): each for each in members}
        self._shared = _find_shared_macs(self._members.values(), macs)
        self._set_own(self._members.pop(self._me, None))
        self._macs = {
            node: tuple(mac for mac in macs.get(each.name, ()) if not self._is_shared(mac))
            for node, each in self._members.items()
        }
        for (_, node), path in self._paths.items():
            has_new_macs = self._macs.get(node) != old_macs.get(node)
            _follow_member(path, before.get(node), self._members.get(node), now, has_new_macs=has_new_macs)
        self._update_paths()

    def _set_own(self, own: MemberStatus | None) -> None:
        if own != self._own:  # one of its interfaces may work again
            self._own = own
            self._look_again(self._links.keys())

    def _look_again(self, links: AbstractSet[int]) -> None:
        """Look for the missing paths of these interfaces now.  The fault may have been this node's own."""
        for (index, _), path in self._paths.items():
            if index in links and not path.mac:
                path.frame.due = -math.inf

    def _is_shared(self, mac: bytes) -> bool:
        return mac in self._shared or mac.startswith(_VIRTUAL_ROUTERS)

    def _list_tested_links(self) -> list[int]:
        return [
            index
            for index, link in self._links.items()
            if (self._used is None or link.name in self._used) and not self._is_shared(link.mac)
        ]

    def _update_paths(self) -> None:
        tested = self._list_tested_links()
        self._paths = {
            key: path
            for key, path in self._paths.items()
            if key[0] in tested and not self._is_shared(path.mac)
        }
        for node, member in self._members.items():
            for index in tested if member.keeps and _runs(member) else ():
                self._paths.setdefault((index, node), _Path())
        self.version += 1

    def set_ports(self, ports: Mapping[str, Sequence[Port]]) -> None:
        """Apply for each node some ports that it would serve, and that a SYN of this node can test."""
        if (wanted := {node_id(name): each for name, each in ports.items()}) != self._ports:
            self._ports = wanted
            self.version += 1

    def prefer(self, nodes: Iterable[bytes], now: float) -> None:
        """Ask these nodes first, because they have just lost a VIP or a share, but not their connections."""
        if found := dict.fromkeys(nodes, now):
            self._recent = {node: at for node, at in (self._recent | found).items() if node in self._members}
            self.version += 1

    def answered(
        self, numbers: Iterable[int], now: float, confirming: AbstractSet[int] = frozenset()
    ) -> list[Probe]:
        """Apply the numbers of answered tests.  Return the SYNs among them, whose connections must end.

        `confirming`: those whose answers say that the node knows the signal CONFIRM.
        """
        heard, accepted, returned = set(numbers), [], set()
        for test, path, sent_at in [each for key, each in self._sent.items() if key in heard]:
            del self._sent[test.number]
            if test.port is not None:
                if not path.serves:
                    self.version += 1
                path.serves, path.syn = True, _Trial(self._later(now, SHORT_INTERVAL))
                accepted.append(test)
            elif path.silent_since is None or sent_at >= path.silent_since:
                if path.silent_since is not None:
                    returned.add(test.link.index)
                if not path.answers:
                    path.mac, path.silent_since, path.frames = test.mac, None, 0
                    self.version += 1
                if test.mac not in path.listening or path.confirms != (test.number in confirming):
                    path.listening |= {test.mac}
                    path.confirms = test.number in confirming
                    self.version += 1
                if test.mac == path.mac:
                    path.frame = _Trial(self._later(now, INTERVAL), sent_at=sent_at)
        if returned:
            self._look_again(returned)
        return accepted

    def _later(self, now: float, interval: float) -> float:
        return math.ceil(now + max(interval, len(self._paths) / RATE))  # many tests for one wake-up

    # ----------------------------------------------------------------------------------------------- timers

    @property
    def awaited(self) -> AbstractSet[int]:
        """The numbers of the tests whose answers may still come."""
        return self._sent.keys()

    def next_deadline(self) -> float:
        """Return the time at which to call `tick`."""
        return min(
            (due for key, path in self._paths.items() for due in self._find_due(key[1], path)),
            default=math.inf,
        )

    def _find_due(self, node: bytes, path: _Path) -> tuple[float, float]:
        """Return the times of the next test frame and of the next SYN."""
        member, frame = self._members.get(node), path.frame.due
        if path.answers and not _runs(member) and not path.frame.unanswered:
            frame = min(frame, path.frame.sent_at + SHORT_INTERVAL)  # gossip would not notice its death
        is_tested = path.answers and member is not None and member.balances and node in self._ports
        return frame, path.syn.due if is_tested else math.inf

    def tick(self, now: float, frames: Mapping[int, int]) -> list[Probe]:
        """Decide which paths are silent or dead, and return the tests that are due.

        `frames`: for the interfaces in `find_doubted`, the number of frames that each has received.
        """
        self._sent = {key: each for key, each in self._sent.items() if now < each[2] + _LATE}
        tests: list[Probe] = []
        cut_off = self._find_cut_off() if frames else set()
        for (index, node), path in tuple(self._paths.items()):
            if len(tests) >= MAX_TESTS:
                break
            frame, syn = self._find_due(node, path)
            if now >= frame:
                if path.silent_since is not None and (received := frames.get(index)):
                    _excuse_silence(path, received, now, is_cut_off=index in cut_off)
                tests += self._test_path(index, node, path, now)
            if now >= syn and path.answers:
                tests.append(self._test_service(index, self._ports[node], path, now))
        return tests

    def _find_cut_off(self) -> set[int]:
        """Return the interfaces that have several paths, and all are silent."""
        known = Counter(index for (index, _), path in self._paths.items() if path.mac)
        working = {index for (index, _), path in self._paths.items() if path.answers}
        return {index for index, count in known.items() if count > 1} - working

    def _test_path(self, index: int, node: bytes, path: _Path, now: float) -> list[Probe]:
        trial, member = path.frame, self._members.get(node)
        if path.answers and trial.unanswered >= MISSES:
            path.silent_since = now
            self.version += 1
        # The last test counts and not the clock, because this process may have stood still.
        if (
            path.silent_since is not None
            and trial.unanswered
            and trial.sent_at + RETRY >= path.silent_since + self._wait
        ):
            self._paths[index, node] = path = _Path()
            trial = path.frame
            self.version += 1
        if not path.mac and not (member is not None and member.keeps and _runs(member)):
            del self._paths[index, node]
            return []
        pause = RETRY if path.mac else min(RETRY / 4 * 2 ** min(trial.unanswered, 20), LONGEST_INTERVAL)
        path.frame = _Trial(now + pause, trial.unanswered + 1, now)
        is_known = path.answers and trial.sent_at > -math.inf  # and the node has not changed since
        macs = dict.fromkeys((path.mac, *(() if is_known else self._macs.get(node, ()))))
        return [self._send(index, mac, path, now) for mac in macs if mac]

    def _test_service(self, index: int, ports: Sequence[Port], path: _Path, now: float) -> Probe:
        misses = path.syn.unanswered
        if misses:
            path.turn += 1
        if path.serves and misses > MISSES:
            path.serves = False
        if misses == MISSES + 1:
            self.version += 1
        path.syn = _Trial(now + (RETRY if misses < 10 else SHORT_INTERVAL), misses + 1, now)
        return self._send(index, path.mac, path, now, ports[path.turn % len(ports)])

    def _send(self, index: int, mac: bytes, path: _Path, now: float, port: Port | None = None) -> Probe:
        test = Probe(self._rng.randrange(1, 1 << 32), self._links[index], mac, port)
        self._sent[test.number] = test, path, now
        return test

    # ---------------------------------------------------------------------------------------------- results

    def find_doubted(self) -> set[LanLink]:
        """Return the interfaces with a silent path."""
        return {
            self._links[index] for (index, _), path in self._paths.items() if path.silent_since is not None
        }

    def find_unreached(self) -> list[str]:
        """Return the nodes that keep connections and run, but to which there is no path."""
        if not self._list_tested_links():
            return []
        reached = {node for (_, node), path in self._paths.items() if path.mac}
        return sorted(
            each.name
            for node, each in self._members.items()
            if each.keeps and _runs(each) and node not in reached
        )

    def find_serving(self) -> frozenset[str]:
        """Return the other nodes that may have shares.  A silent one keeps its own until it is dead."""
        return frozenset(
            self._members[node].name for (_, node), path in self._paths.items() if self._serves(node, path)
        )

    def find_refusing(self) -> list[str]:
        """Return the nodes that have no share because they accept no SYN."""
        missed = (node for (_, node), path in self._paths.items() if path.syn.unanswered > MISSES + 1)
        names = {self._members[node].name for node in missed if node in self._members and node in self._ports}
        return sorted(names - self.find_serving())

    def _serves(self, node: bytes, path: _Path) -> bool:
        member = self._members.get(node)
        return (
            bool(path.mac)
            and member is not None
            and member.balances
            and (path.serves or node not in self._ports)
        )

    def count(self) -> tuple[int, int]:
        """Return the numbers of paths that answer, and of silent ones."""
        answering = sum(path.answers for path in self._paths.values())
        return answering, sum(bool(path.mac) for path in self._paths.values()) - answering

    def list_known(self) -> tuple[KnownPath, ...]:
        return tuple(
            KnownPath(index, node, path.mac, path.serves)
            for (index, node), path in self._paths.items()
            if path.mac
        )

    def list_entries(self) -> Contents:
        """Return the entries of the maps that describe the nodes."""
        members = {mac: node for node, macs in self._macs.items() for mac in macs}
        peers = {}
        counted = {}
        listening: dict[bytes, bytes] = {}
        for (index, node), path in self._paths.items():
            if not path.mac:
                continue
            members[path.mac] = node
            counted[node] = b""
            others = (path.listening - {path.mac}).intersection(self._macs.get(node, ()))
            listening |= dict.fromkeys(others if len(listening) < MAX_LISTENING - len(others) else (), b"")
            takes_new = path.answers and self._serves(node, path) and _runs(self._members[node])
            peers[PeerKey(node, index).pack()] = Peer(path.mac, path.answers, takes_new).pack()
        return {
            "members": members,
            "listening": listening,
            "peers": peers,
            "orders": {number(index): self._describe_order(index).pack() for index in self._links},
            "traffic": counted,
        }

    def _describe_order(self, link: int) -> Order:
        nodes = b"".join(self._order(link))
        paths = (path for (index, _), path in self._paths.items() if index == link and path.answers)
        return Order(nodes, zlib.crc32(nodes) & 0xFFFF, all(path.confirms for path in paths))

    def _order(self, link: int) -> list[bytes]:
        """Return the nodes that a search asks.  A silent one swallows the packet, so those come last."""
        paths = {node: path for (index, node), path in self._paths.items() if index == link and path.mac}
        nodes = sorted(paths, key=lambda node: (-self._recent.get(node, -math.inf), node))
        silent = [node for node in nodes if not paths[node].answers][: MAX_ASKED // 2]
        answering = islice((node for node in nodes if paths[node].answers), MAX_ASKED - len(silent))
        return [*answering, *silent]


def _find_shared_macs(members: Iterable[MemberStatus], macs: Mapping[str, tuple[bytes, ...]]) -> set[bytes]:
    uses = Counter(mac for each in members if _runs(each) for mac in macs.get(each.name, ()))
    return {mac for mac, count in uses.items() if count > 1}


def _follow_member(
    path: _Path, old: MemberStatus | None, new: MemberStatus | None, now: float, *, has_new_macs: bool
) -> None:
    """Test a path again at once if gossip has news about its node."""
    if _runs(old) and not _runs(new) and path.answers:
        path.silent_since, path.frame = now, _Trial()
    elif _runs(new) and (new != old or has_new_macs):
        path.frame = _Trial()
    if new is not None and not new.balances:
        path.serves, path.syn = False, _Trial()


def _excuse_silence(path: _Path, received: int, now: float, *, is_cut_off: bool) -> None:
    """Do not count the time in which this node may be the one that is cut off, or the switch is.

    `received`: the number of frames that the interface has received.
    """
    assert path.silent_since is not None
    if received == path.frames:
        path.silent_since = now
    elif is_cut_off and received == path.last_frames:  # it has come after the other node's silence
        path.silent_since = min(now, path.silent_since + RETRY)
    path.frames, path.last_frames = path.frames or received, received


def _runs(member: MemberStatus | None) -> bool:
    """Return whether the data plane counts a node as working, with or without its speaker."""
    return member is not None and (member.reachable or member.away)
