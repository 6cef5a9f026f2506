"""Turns absences into incidents: silences of other nodes, and outages of the own network.  Does no I/O.

While this node's network is down, all peers seem silent.  Such a silence is *doubtful*.  It counts only if it
outlasts the outage, or if the node turns out to have rebooted.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from math import inf
from typing import Final

from msgspec.structs import replace

from crier.kube.model.incidents import MAX_WITNESSES, Cause, Connections, Incident, Kind, Takeover
from speaker.features.incidents.journal import SHORT_TIME, Journal
from speaker.ipc.absences import DEAD_STATES, Absence, NodeState, OwnSide
from speaker.ipc.messages import Members, MemberStatus

MIN_SILENCE: Final = 1.0
"""Seconds of the shortest silence that is an incident although it has moved no VIP."""
MIN_TOTAL_SILENCE: Final = 2.0
"""The same if all peers were silent.  That may be an own outage which was too short to be noticed."""
MAX_DETECTION_TIME: Final = 1.5
"""Seconds that count before this speaker has noticed a silence.  After its own pause, more would be wrong."""
MAX_HANG_DETECTION_TIME: Final = 6.0
REJOIN_TIME: Final = 5.0
"""Seconds after an outage of the own network within which the peers are heard again."""

_OUT_OF_SERVICE: Final = {NodeState.HUNG, NodeState.SILENT, *DEAD_STATES, NodeState.REPLYING}
"""The states that are an incident.  STOPPING is mostly planned, and neither begins nor ends one."""
_CAUSES: Final = {NodeState.RETURNED: Cause.PAUSE, NodeState.REBOOTED: Cause.REBOOT, NodeState.UNWATCHED: ""}
"""The states that end an incident, each with its cause."""


@dataclass(slots=True)
class _Silence:
    incident: Incident
    noticed_at: float
    is_resumed: bool = False
    """True if only the previous speaker of this node has seen the node go missing."""
    is_doubtful: bool = False
    was_total: bool = False
    """True if all peers were silent at once, and they are at least two."""
    back_at: float = inf


class Silences:
    """Follows the nodes that are silent, or have just returned."""

    def __init__(self, me: str, journal: Journal) -> None:
        self._me, self._journal = me, journal
        self._silences: dict[str, _Silence] = {}
        self._absences: AbstractSet[Absence] = frozenset()
        self._outage: Incident | None = None
        """The outage of the own network, until it is clear whether the peers were at fault."""
        self._has_peer_survived = False
        self.rank = 0
        """This speaker's place among the reachable ones by name.  The first ones are the witnesses."""

    @property
    def silent_nodes(self) -> frozenset[str]:
        silences = self._silences.items()
        return frozenset(name for name, each in silences if each.back_at == inf and not each.is_doubtful)

    def needs_review(self, now: float) -> bool:
        """Return whether the passing of time alone can change something."""
        return self._outage is not None or any(
            each.is_doubtful or now <= each.noticed_at + 2 * SHORT_TIME for each in self._silences.values()
        )

    def resume(self, incident: Incident, members: Members, now: float) -> None:
        """Go on with a silence that the previous speaker has reported."""
        if any(each.name == incident.subject and _is_back(each) for each in members.members):
            self._journal.put(replace(incident, end=now, is_end_unknown=True))
        else:
            is_resumed = all(each.node != incident.subject for each in members.absences)
            self._silences[incident.subject] = _Silence(incident, incident.begin, is_resumed)

    def handle_members(self, members: Members, now: float) -> list[str]:
        """Apply the data plane's report.  Return the nodes that have just gone silent."""
        peers = [each for each in members.members if each.name != self._me]
        self.rank = sum(each.name < self._me and _is_back(each) for each in peers)
        changed = [each for each in members.absences if each not in self._absences]
        self._absences, known = frozenset(members.absences), set(self._silences)
        for absence in changed:
            self._follow(absence, members.silence_ages.get(absence.node, 0.0), now)
        self._end_resumed(peers, now)
        self._note_total_silence(peers)
        self._follow_own_network(now, is_connected=members.own_side is not OwnSide.CUT_OFF)
        return sorted(self._silences.keys() - known)

    def _follow(self, absence: Absence, age: float, now: float) -> None:
        """Begin, continue or end a node's incident.  `age`: the seconds since its speaker's last reply."""
        name, silence = absence.node, self._silences.get(absence.node)
        if silence is None:
            if absence.state in _OUT_OF_SERVICE:
                limit = MAX_HANG_DETECTION_TIME if absence.state is NodeState.HUNG else MAX_DETECTION_TIME
                incident = Incident(kind=Kind.NODE, subject=name, begin=round(now - min(age, limit), 3))
                self._silences[name] = _Silence(incident, now)
        elif absence.state in _CAUSES:
            self._finish(self._silences.pop(name), _CAUSES[absence.state], now)
        elif absence.state in _OUT_OF_SERVICE:
            silence.back_at = inf
        elif absence.state is not NodeState.STOPPING:
            silence.back_at = min(silence.back_at, now)

    def _end_resumed(self, peers: Iterable[MemberStatus], now: float) -> None:
        """End the silences for which the data plane has no absence, once their nodes are back."""
        for peer in filter(_is_back, peers):
            if (silence := self._silences.get(peer.name)) and silence.is_resumed:
                self._finish(self._silences.pop(peer.name), "", now)

    def _note_total_silence(self, peers: Collection[MemberStatus]) -> None:
        silent = {name for name, each in self._silences.items() if each.back_at == inf}
        if len(peers) > 1 and all(each.name in silent for each in peers):
            for silence in self._silences.values():
                silence.was_total = True

    def _follow_own_network(self, now: float, *, is_connected: bool) -> None:
        if is_connected:
            if self._outage is not None and not self._outage.end:
                self._outage = replace(self._outage, end=now, nodes={self._me: now})
            return
        young = [each for each in self._silences.values() if now < each.noticed_at + REJOIN_TIME]
        for silence in young:
            silence.is_doubtful = True
        if self._outage is None:
            self._has_peer_survived = False
            begin = min((each.incident.begin for each in young), default=now)
            self._outage = Incident(kind=Kind.NETWORK, begin=begin)
        self._outage = replace(self._outage, end=0.0)

    def add_services(self, node: str, services: Iterable[str]) -> None:
        if silence := self._silences.get(node):
            hit = silence.incident.services | dict.fromkeys(services, 0.0)
            silence.incident = replace(silence.incident, services=hit)

    def add_takeovers(self, node: str, new_owners: Mapping[str, str], now: float) -> None:
        """Note the new owner of each VIP that has left a node.  Only those from a silent node count."""
        if (silence := self._silences.get(node)) and silence.back_at == inf:
            after_ms = max(0, round(1000 * (now - silence.incident.begin)))
            new = {address: Takeover(owner, after_ms) for address, owner in new_owners.items()}
            silence.incident = replace(silence.incident, takeovers=new | silence.incident.takeovers)

    def add_connections(self, node: str, connections: Connections) -> None:
        if silence := self._silences.get(node):
            silence.incident = self._journal.add_connections(silence.incident, connections)
        else:
            self._journal.add_late_connections(node, connections)

    def review(self, existing_nodes: Container[str], now: float) -> None:
        """Give the journal what has ended, and what has lasted for long."""
        outage = self._outage
        has_rejoined = outage is None or 0 < outage.end <= now - REJOIN_TIME
        for name, silence in list(self._silences.items()):
            silence.is_doubtful &= not (has_rejoined and silence.back_at == inf)
            if name not in existing_nodes:
                self._remove(self._silences.pop(name), now)
            elif (
                silence.back_at == inf and not silence.is_doubtful and now >= silence.noticed_at + SHORT_TIME
            ):
                self._report(silence.incident)
        if outage and has_rejoined and not any(each.is_doubtful for each in self._silences.values()):
            self._outage = None
            if self._has_peer_survived and outage.end - outage.begin >= MIN_SILENCE:
                self._journal.put(outage)

    def _remove(self, silence: _Silence, now: float) -> None:
        """End the silence of a node whose Node is deleted."""
        if silence.back_at < inf:
            self._finish(silence, "", now)
        elif now - silence.noticed_at >= SHORT_TIME and not silence.is_doubtful:
            self._report(replace(silence.incident, end=now, cause=Cause.REMOVED))

    def _finish(self, silence: _Silence, cause: str, now: float) -> None:
        incident = replace(silence.incident, end=min(silence.back_at, now), cause=cause)
        shortest = MIN_TOTAL_SILENCE if silence.was_total else 0.0 if incident.takeovers else MIN_SILENCE
        if cause == Cause.REBOOT:
            self._report(incident)
        elif silence.is_doubtful:
            self._has_peer_survived = True
        elif incident.end - silence.noticed_at >= shortest:
            self._report(incident)

    def _report(self, incident: Incident) -> None:
        """Report a silence as one of its witnesses.  A former witness still reports the end."""
        known = (each for each in self._journal.incidents if each.subject == incident.subject)
        if self.rank < MAX_WITNESSES or any(each.begin == incident.begin for each in known):
            self._journal.put(incident)


def _is_back(member: MemberStatus) -> bool:
    return member.reachable and not member.in_hiccup
