"""Decides what happens to the pods of a *gone* node, which is silent, hangs or reboots.  Does no I/O.

The data plane says what has become of the node (`dataplane/peers/absences.py`).  `_PHASES` maps that to a
`Phase`, which has the steps.  A node that only lacks its speaker, as during an upgrade, is not gone.

This node's own probes (`probes.py`) have a veto, because they take the pods' network, which gossip may not.
A dead node's pods are given up only after `MIN_LOST_PROBES`.  And each packet from the node or its pods goes
to the data plane as a *sign of life*, which starts the clock for `--connection-wait` again.

A detour outlasts a pod's removal from its EndpointSlice (`find_forgetting_time`).  A silent node stays gone,
whatever happens to its Node.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from enum import Enum, auto
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct

from speaker.ipc.absences import DEAD_STATES, Absence, NodeState

PROBE_INTERVAL: Final = 1.0
MIN_LOST_PROBES: Final = 2
REPLY_TIME: Final = 0.5
"""Seconds after which a probe counts as lost."""
LINGER_TIME: Final = 10.0
"""Seconds by which kube-proxy and ingress controllers may follow an EndpointSlice later than this speaker."""
MAX_LINGER_TIME: Final = 120.0
"""The limit if kube-proxy says that it has not written its rules yet."""


class Fate(Enum):
    """What a gone node's pod has been through."""

    NEW = auto()
    """It has become ready after the node's silence."""
    FORMER = auto()
    """It was ready before."""
    LOST = auto()
    """It was ready before, and its node has rebooted.  It is avoided and dead, whatever follows."""
    REUSED = auto()
    """It is lost, but its address replies again.  It is only avoided."""


class Steps(NamedTuple):
    """What happens to a gone node's pods."""

    avoids: bool
    """New flows avoid them."""
    avoids_majority: bool
    """If False, they are avoided only while at least half of a Service's ready pods remain."""
    gives_up: bool
    """All but the new pods are *dead*, unless they send a packet.  Proxies get a substitute, and as far as
    Crier is the authority, UDP flows move and TCP clients get a reset."""
    marks: Fate
    """With FORMER, all pods become former ones.  With LOST, the former ones become lost."""


class Phase(Enum):
    """The timeline of a gone node."""

    # fmt: off
    #                avoids  avoids_majority  gives_up  marks
    SUSPECT  = Steps(True,   False,           False,    Fate.FORMER)
    SILENT   = Steps(True,   True,            False,    Fate.FORMER)
    BOOTING  = Steps(True,   False,           False,    Fate.NEW)
    DEAD     = Steps(True,   True,            True,     Fate.NEW)  # also while it boots
    RETURNED = Steps(False,  True,            False,    Fate.NEW)  # it may still turn out to have rebooted
    REBOOTED = Steps(False,  True,            False,    Fate.LOST)  # for one plan
    # fmt: on

    @property
    def steps(self) -> Steps:
        return self.value

    @property
    def awaits_decision(self) -> bool:
        return self.steps.avoids and not self.steps.gives_up


_PHASES: Final = {
    NodeState.AWAY: Phase.RETURNED,
    NodeState.HUNG: Phase.SUSPECT,
    NodeState.STOPPING: Phase.SUSPECT,
    NodeState.SILENT: Phase.SILENT,
    NodeState.DEAD: Phase.SILENT,
    NodeState.REMOVED: Phase.SILENT,
    NodeState.REPLYING: Phase.BOOTING,
    NodeState.UNPLUGGED: Phase.RETURNED,
    NodeState.RETURNING: Phase.RETURNED,
}
"""The phase for each state, until the probes have confirmed a death.  In the other states, a node works."""
_STAYS_DEAD: Final = {*DEAD_STATES, NodeState.SILENT, NodeState.REPLYING}
"""A running speaker ends a death.  Resets that have waited for a ready pod would else hit a working node."""


class _GoneNode(Struct):
    state: NodeState = NodeState.RETURNED
    is_reported: bool = True
    """False if the data plane has forgotten the node, because its Node is deleted."""
    is_given_up: bool = False
    probes: int = 0
    """Number of rounds of probes since the last packet."""
    probed_at: float = -inf

    def count_lost_probes(self, now: float) -> int:
        return self.probes - (now < self.probed_at + REPLY_TIME)


class Timeline:
    """Turns the data plane's conclusions and this node's probes into phases."""

    def __init__(self) -> None:
        self._gone: dict[str, _GoneNode] = {}
        self._known_reboots: set[int] = set()
        self._rebooted: set[str] = set()
        self._fallen_silent: set[str] = set()
        self._heard: set[str] = set()
        """The nodes that have done each of these since the last review."""
        self.signs_of_life: frozenset[str] = frozenset()
        """The nodes that the last review has found alive.  The data plane must be told."""
        self.living: dict[str, frozenset[bytes]] = {}
        """For each gone node, the addresses that have sent a packet since it has last fallen silent."""

    @property
    def knows_gone_nodes(self) -> bool:
        return bool(self._gone or self._rebooted)

    def handle_absences(self, absences: Sequence[Absence]) -> None:
        """Apply the data plane's report."""
        reboots = {each.id: each.node for each in absences if each.state is NodeState.REBOOTED}
        self._rebooted.update(reboots[each] for each in reboots.keys() - self._known_reboots)
        self._known_reboots = set(reboots)
        before = self._gone
        self._gone = {name: each for name, each in before.items() if each.state is NodeState.REMOVED}
        for gone in self._gone.values():
            gone.is_reported = False
        for name, absence in {each.node: each for each in absences}.items():
            self._gone.pop(name, None)
            phase = _PHASES.get(absence.state)
            if phase is not None and (name in before or phase.steps.avoids):
                self._gone[name] = self._follow(before.get(name) or _GoneNode(), absence)

    def _follow(self, gone: _GoneNode, absence: Absence) -> _GoneNode:
        if absence.state is NodeState.SILENT and gone.state is not NodeState.SILENT:
            self._fallen_silent.add(absence.node)
        gone.state, gone.is_reported = absence.state, True
        gone.is_given_up &= absence.is_overdue and absence.state in _STAYS_DEAD
        return gone

    def handle_packet(self, node: str, source: bytes) -> None:
        """Note a packet from a node, or from one of its pods."""
        self.living[node] = self.living.get(node, frozenset()) | {source}
        if gone := self._gone.get(node):
            gone.probes = 0
            self._heard.add(node)

    def handle_probes(self, nodes: Iterable[str], now: float) -> None:
        """Note that these nodes were asked for a packet, and that the kernel would record it."""
        for gone in filter(None, map(self._gone.get, nodes)):
            gone.probes, gone.probed_at = gone.probes + 1, now

    def handle_deafness(self) -> None:
        """Note that packets may go unnoticed, so that their lack proves nothing."""
        for gone in self._gone.values():
            gone.probes = 0

    def review(self, nodes: Container[str], with_pods: Container[str], now: float) -> dict[str, Phase]:
        """Return the phase of each gone node.  Pass all packets to `handle_packet` first.

        `nodes`: the names of all Nodes.  `with_pods`: the nodes whose pods the plan still remembers.  Make a
        plan from each result, and review again at once if a node has rebooted.
        """
        # The packets that were read just after a node fell silent are older than that.
        self.signs_of_life = frozenset(self._heard - self._fallen_silent)
        self._gone = {
            name: gone
            for name, gone in self._gone.items()
            if (gone.is_reported if name in nodes else name in with_pods)
        }
        phases = {}
        for name, gone in self._gone.items():
            if gone.state in DEAD_STATES and gone.count_lost_probes(now) >= MIN_LOST_PROBES:
                gone.is_given_up = True
                self.living.pop(name, None)
            phases[name] = Phase.DEAD if gone.is_given_up else _PHASES[gone.state]
        phases |= dict.fromkeys(self._rebooted, Phase.REBOOTED)
        self.living = {
            name: addresses
            for name, addresses in self.living.items()
            if name not in self._fallen_silent and (name in phases or name in with_pods)
        }
        self._rebooted, self._fallen_silent, self._heard = set(), set(), set()
        return phases


def select_avoided(phases: Mapping[str, Phase]) -> set[str]:
    return {node for node, phase in phases.items() if phase.steps.avoids}


def find_forgetting_time(now: float, written_until: float) -> float:
    """Return the time before which the removal of a pod from its EndpointSlice needs no detour any more.

    `written_until`: kube-proxy's rules have all changes that it had learned of by then.
    """
    return max(min(now, written_until) - LINGER_TIME, now - MAX_LINGER_TIME)
