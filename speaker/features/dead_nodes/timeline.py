"""Decides which nodes are *gone*, and what happens to their pods at which time.  Does no I/O.

A node is gone for the same reasons for which it loses its VIPs: it is silent, hangs or reboots.  A node that
only lacks its speaker, as during an upgrade, is not.

Gossip's word is enough for a step that can be undone.  All others come at one *moment of decision*, after a
*silence* of `--connection-wait`: a time in which no packet has come from the node or its pods, although this
node has asked for one (`probes.py`).  A silence counts only while this node's own network surely works.

`Phase` has the steps, and the end has two more rules.  A detour outlasts a pod's removal from its
EndpointSlice (`find_forgetting_time`).  And Kubernetes wins if it calls a node that replies ready for
`MAX_DISAGREEMENT`.  A silent node stays gone, whatever happens to its Node.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from math import inf
from typing import Final, NamedTuple

from crier.kube.model.node import Node
from speaker.ipc.dataplane_state import RETURN_TIME
from speaker.ipc.messages import MemberStatus

PROBE_INTERVAL: Final = 1.0
MIN_SILENCE: Final = 1.5 * PROBE_INTERVAL
"""Seconds of the shortest silence that counts, whatever the settings say.  It takes two lost probes."""
MAX_PROBE_GAP: Final = 3 * PROBE_INTERVAL
"""Seconds that count as silence after one probe.  On a busy node, the next one may be that late."""
REBOOT_TIME: Final = 60.0
"""Longest time in seconds for which a node's former pods are avoided after it has rebooted."""
LINGER_TIME: Final = 10.0
"""Seconds by which kube-proxy and ingress controllers may follow an EndpointSlice later than this speaker."""
MAX_LINGER_TIME: Final = 120.0
"""The limit if kube-proxy says that it has not written its rules yet."""
MAX_DISAGREEMENT: Final = 120.0
"""Seconds after which a node that replies no longer counts as gone, if a working watch has shown it as ready
all the time.  The fault is then more likely one of gossip."""


class Steps(NamedTuple):
    """What happens to a gone node's pods.  In all phases, new flows avoid them."""

    avoids_majority: bool
    """If False, they are avoided only while at least half of a Service's ready pods remain."""
    avoids_new_pods: bool
    """If False, only its *former* pods are avoided: those that it had before the moment of decision."""
    gives_up: bool
    """Each former pod is *dead*, unless it sends a packet.  Its UDP flows move, its TCP clients get a reset,
    and the connections of proxies go to a substitute."""


class Phase(Enum):
    """The timeline of a gone node."""

    # fmt: off
    #                avoids_majority  avoids_new_pods  gives_up
    SUSPECT  = Steps(False,           True,            False)  # it hangs or reboots, but replies
    SILENT   = Steps(True,            True,            False)  # at once
    DEAD     = Steps(True,            True,            True)   # after --connection-wait, and in a boot
    RETURNED = Steps(True,            False,           True)   # it was dead, and its speaker runs
    # fmt: on

    @property
    def steps(self) -> Steps:
        return self.value


class _Silence(NamedTuple):
    """Counts from the first probe after a node's last packet.

    At most `MAX_PROBE_GAP` counts after each probe, so a pause of this speaker makes no node dead.
    """

    since: float
    probed_at: float

    def add_probe(self, now: float) -> _Silence:
        return _Silence(self.since + max(0.0, now - self.probed_at - MAX_PROBE_GAP), now)

    def has_lasted(self, seconds: float, now: float) -> bool:
        return min(now, self.probed_at + MAX_PROBE_GAP) >= self.since + seconds


@dataclass(slots=True)
class _Absence:
    start_id: int
    """That of the speaker which the node had."""
    in_hiccup: bool = False
    is_down_in_gossip: bool = False
    """It stays True, because a kernel replies early in a boot, but no pod."""
    has_replied: bool = False
    """True if a packet has come since the node's last long silence."""
    silence: _Silence | None = None
    is_dead: bool = False
    ready_since: float = inf
    """Since when the node replies, and Kubernetes is known to call it ready."""

    @property
    def is_silent_in_gossip(self) -> bool:
        return self.in_hiccup or self.is_down_in_gossip

    @property
    def phase(self) -> Phase:
        if self.is_dead:
            return Phase.DEAD
        return Phase.SILENT if self.is_silent_in_gossip and not self.has_replied else Phase.SUSPECT


class _Return(NamedTuple):
    at: float
    former_start_id: int
    duration: float = RETURN_TIME


class Timeline:
    """Remembers each node that is gone until it is back, although gossip forgets dead members earlier."""

    def __init__(self, me: str, connection_wait: float) -> None:
        self._me, self._dead_after = me, max(connection_wait, MIN_SILENCE)
        self._is_connected = False
        self._reviewed_at = -inf
        self._absences: dict[str, _Absence] = {}
        self._returns: dict[str, _Return] = {}
        self.living: dict[str, frozenset[bytes]] = {}
        """For each gone node, the addresses that have sent a packet since its last long silence."""

    @property
    def knows_gone_nodes(self) -> bool:
        return bool(self._absences or self._returns)

    def handle_members(self, members: Iterable[MemberStatus], now: float, *, is_connected: bool) -> None:
        """Apply the data plane's report.  `is_connected`: this node's own network surely works."""
        self._is_connected = is_connected
        if not is_connected:
            self.handle_deafness()
        for member in members:
            if member.name != self._me and _is_gone(member):
                absence = self._absences.setdefault(member.name, _Absence(member.start_id))
                absence.in_hiccup = member.in_hiccup
                absence.is_down_in_gossip |= member.down
            else:
                self._handle_working_node(member, now)

    def _handle_working_node(self, member: MemberStatus, now: float) -> None:
        absence = self._absences.pop(member.name, None)
        if absence is not None and absence.is_dead:
            self._returns[member.name] = _Return(now, absence.start_id)
        returned = self._returns.get(member.name)
        if returned is not None and member.start_id != returned.former_start_id:
            self._returns[member.name] = returned._replace(duration=REBOOT_TIME)

    def handle_packet(self, node: str, source: bytes) -> None:
        """Note a packet from a node, or from one of its pods."""
        self.living[node] = self.living.get(node, frozenset()) | {source}
        if absence := self._absences.get(node):
            absence.has_replied, absence.silence = True, None

    def handle_probes(self, nodes: Iterable[str], now: float) -> None:
        """Note that these nodes were asked for a packet, and that the kernel would record it."""
        for absence in filter(None, map(self._absences.get, nodes)) if self._is_connected else ():
            absence.silence = absence.silence.add_probe(now) if absence.silence else _Silence(now, now)

    def handle_deafness(self) -> None:
        """Note that packets may go unnoticed, so that their lack proves nothing.  All clocks start again."""
        for absence in self._absences.values():
            absence.silence = None

    def review(
        self, nodes: Mapping[str, Node], with_pods: Container[str], now: float, *, is_current: bool
    ) -> dict[str, Phase]:
        """Return the phase of each gone node.  Pass all packets to `handle_packet` first.

        `with_pods`: the gone nodes whose pods still matter.  `is_current`: the watch of `nodes` works.  Call
        this regularly while the result matters.
        """
        self._reviewed_at = now
        self._absences = {
            name: each for name, each in self._absences.items() if name in nodes or name in with_pods
        }
        self._returns = {name: each for name, each in self._returns.items() if now < each.at + each.duration}
        phases = dict.fromkeys(self._returns, Phase.RETURNED)
        for name, absence in self._absences.items():
            is_ready = name in nodes and nodes[name].ready
            if is_ready and now >= absence.ready_since + MAX_DISAGREEMENT:
                continue
            if self._has_been_silent_for_too_long(absence, now):
                absence.is_dead, absence.has_replied = True, False
                self.living.pop(name, None)
            disagrees = is_ready and is_current and absence.has_replied
            absence.ready_since = min(absence.ready_since, now) if disagrees else inf
            phases[name] = absence.phase
        self.living = {name: each for name, each in self.living.items() if name in phases}
        return phases

    def find_next_deadline(self) -> float:
        """Return the first moment of decision after the last review."""
        times = (each.silence.since + self._dead_after for each in self._absences.values() if each.silence)
        return min((time for time in times if time > self._reviewed_at), default=inf)

    def _has_been_silent_for_too_long(self, absence: _Absence, now: float) -> bool:
        silence = absence.silence
        return (
            absence.is_silent_in_gossip and silence is not None and silence.has_lasted(self._dead_after, now)
        )


def find_forgetting_time(now: float, written_until: float) -> float:
    """Return the time before which the removal of a pod from its EndpointSlice needs no detour any more.

    `written_until`: kube-proxy's rules have all changes that it had learned of by then.
    """
    return max(min(now, written_until) - LINGER_TIME, now - MAX_LINGER_TIME)


def _is_gone(member: MemberStatus) -> bool:
    # A node in a hiccup may still count as reachable, because the takeover of its VIPs waits.
    if member.in_hiccup or member.hung:
        return True
    return not member.reachable and (member.down or not member.away)
