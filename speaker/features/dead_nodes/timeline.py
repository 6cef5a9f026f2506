"""Decides which nodes are *gone*, and what happens to their pods at which time.  Does no I/O.

A node is gone for the same reasons for which it loses its VIPs: it is silent, hangs or reboots.  A node that
only lacks its speaker, as during an upgrade, is not.

Gossip's word is enough for a step that can be undone.  The others need a *silence*: a time in which no packet
has come from the node or its pods, although this node has asked for one (`probes.py`).

`Phase` has the steps, and the end has two more rules.  A detour outlasts a pod's removal from its
EndpointSlice (`find_forgetting_time`).  And Kubernetes wins if it calls the node ready for
`MAX_DISAGREEMENT`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from math import inf
from typing import Final, NamedTuple

from crier.kube.model.node import Node
from speaker.ipc.messages import MemberStatus

PROBE_INTERVAL: Final = 1.0
MIN_SILENCE: Final = 1.5 * PROBE_INTERVAL
"""Seconds of the shortest silence that counts, whatever the settings say.  It takes two lost probes."""
RETURN_TIME: Final = 2.0
"""Seconds after a node's return within which gossip shows whether its speaker is a new one."""
REBOOT_TIME: Final = 60.0
"""Longest time in seconds for which a node's former pods are avoided after it has rebooted."""
LINGER_TIME: Final = 10.0
"""Seconds by which kube-proxy and ingress controllers may follow an EndpointSlice later than this speaker."""
MAX_LINGER_TIME: Final = 120.0
"""The limit if kube-proxy says that it has not written its rules yet."""
MAX_DISAGREEMENT: Final = 120.0
"""Seconds after which a node no longer counts as gone, if a working watch has shown it as ready all the time.
Kubernetes notices a dead node in less than half of that, so the fault is more likely one of gossip."""


class Steps(NamedTuple):
    """What happens to a gone node's pods.  In all phases, new flows avoid them."""

    avoids_majority: bool
    """If False, they are avoided only while at least half of a Service's ready pods remain."""
    avoids_new_pods: bool
    """If False, only its *former* pods are avoided: those that it had before it was down."""
    redirects: bool
    """The connections of proxies go to other pods, unless the pod itself has sent a packet."""
    ends_flows: bool
    """UDP flows move, and TCP clients get a reset."""


class Phase(Enum):
    """The timeline of a gone node."""

    # fmt: off
    #                avoids_majority  avoids_new_pods  redirects  ends_flows
    SUSPECT  = Steps(False,           True,            False,     False)  # it hangs or reboots, but replies
    SILENT   = Steps(True,            True,            False,     False)  # at once
    DOWN     = Steps(True,            True,            True,      False)  # after --hiccup-time, and in a boot
    DEAD     = Steps(True,            True,            True,      True)   # after --connection-wait
    RETURNED = Steps(True,            False,           True,      False)  # it was down, and its speaker runs
    # fmt: on

    @property
    def steps(self) -> Steps:
        return self.value


@dataclass(slots=True)
class _Absence:
    start_id: int
    """That of the speaker which the node had."""
    in_hiccup: bool = False
    is_down_in_gossip: bool = False
    """It stays True, because a kernel replies early in a boot, but no pod."""
    has_replied: bool = False
    silent_since: float = inf
    """The time of the first probe after the last packet."""
    was_down: bool = False
    """True once a silence has outlasted a hiccup."""
    ready_since: float = inf
    """Since when Kubernetes is known to call the node ready."""


class _Return(NamedTuple):
    at: float
    former_start_id: int
    duration: float = RETURN_TIME


class Timeline:
    """Remembers each node that is gone until it is back, although gossip forgets dead members earlier."""

    def __init__(self, me: str, hiccup_time: float, connection_wait: float) -> None:
        self._me = me
        self._down_after = max(hiccup_time, MIN_SILENCE)
        self._dead_after = max(connection_wait, self._down_after)
        self._absences: dict[str, _Absence] = {}
        self._returns: dict[str, _Return] = {}
        self.living: dict[str, frozenset[bytes]] = {}
        """For each gone node, the addresses that have sent a packet since its last long silence."""

    @property
    def knows_gone_nodes(self) -> bool:
        return bool(self._absences or self._returns)

    def handle_members(self, members: Iterable[MemberStatus], now: float) -> None:
        for member in members:
            if member.name != self._me and _is_gone(member):
                absence = self._absences.setdefault(member.name, _Absence(member.start_id))
                absence.in_hiccup = member.in_hiccup
                absence.is_down_in_gossip |= member.down
            else:
                self._handle_working_node(member, now)

    def _handle_working_node(self, member: MemberStatus, now: float) -> None:
        absence = self._absences.pop(member.name, None)
        if absence is not None and absence.was_down:
            self._returns[member.name] = _Return(now, absence.start_id)
        returned = self._returns.get(member.name)
        if returned is not None and member.start_id != returned.former_start_id:
            self._returns[member.name] = returned._replace(duration=REBOOT_TIME)

    def handle_packet(self, node: str, source: bytes) -> None:
        """Note a packet from a node, or from one of its pods."""
        self.living[node] = self.living.get(node, frozenset()) | {source}
        if absence := self._absences.get(node):
            absence.has_replied, absence.silent_since = True, inf

    def handle_probes(self, nodes: Iterable[str], now: float) -> None:
        """Note that these nodes were asked for a packet, and that the kernel would record it."""
        for absence in filter(None, map(self._absences.get, nodes)):
            absence.silent_since = min(absence.silent_since, now)

    def handle_deafness(self) -> None:
        """Note that the kernel no longer records packets, so that their lack proves nothing."""
        for absence in self._absences.values():
            absence.silent_since = inf

    def review(self, nodes: Mapping[str, Node], now: float, *, is_current: bool) -> dict[str, Phase]:
        """Return the phase of each gone node.  Pass all packets to `handle_packet` first.

        `is_current`: the watch of `nodes` works.  Call this regularly while the result matters.
        """
        self._absences = {name: each for name, each in self._absences.items() if name in nodes}
        self._returns = {name: each for name, each in self._returns.items() if now < each.at + each.duration}
        phases = dict.fromkeys(self._returns, Phase.RETURNED)
        for name, absence in self._absences.items():
            is_ready = nodes[name].ready
            if is_ready and now >= absence.ready_since + MAX_DISAGREEMENT:
                continue
            absence.ready_since = min(absence.ready_since, now) if is_ready and is_current else inf
            if self._has_been_silent(absence, self._down_after, now):
                absence.was_down = True
                self.living.pop(name, None)
            phases[name] = self._choose_phase(absence, now)
        self.living = {name: each for name, each in self.living.items() if name in phases}
        return phases

    def find_next_deadline(self, now: float) -> float:
        """Return when a silence next becomes long enough for a further step."""
        durations = self._down_after, self._dead_after
        times = (each.silent_since + duration for each in self._absences.values() for duration in durations)
        return min((time for time in times if time > now), default=inf)

    def _choose_phase(self, absence: _Absence, now: float) -> Phase:
        if self._has_been_silent(absence, self._dead_after, now):
            return Phase.DEAD
        if absence.was_down:
            return Phase.DOWN
        is_silent = (absence.in_hiccup or absence.is_down_in_gossip) and not absence.has_replied
        return Phase.SILENT if is_silent else Phase.SUSPECT

    @staticmethod
    def _has_been_silent(absence: _Absence, duration: float, now: float) -> bool:
        return absence.is_down_in_gossip and now >= absence.silent_since + duration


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
