"""Turns the gossip members into incidents: silences of other nodes, and outages of the own network.  No I/O.

While this node's network is down, all peers seem silent.  Such a silence is *doubtful*.  It counts only if it
outlasts the outage, or if the node turns out to have rebooted.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass
from math import inf
from typing import Final

from msgspec.structs import replace

from crier.kube.model.incidents import MAX_WITNESSES, Cause, Connections, Incident, Kind, Takeover
from speaker.features.incidents.journal import SHORT_TIME, Journal
from speaker.ipc.dataplane_state import RETURN_TIME
from speaker.ipc.messages import Members, MemberStatus

MIN_SILENCE: Final = 1.0
"""Seconds of the shortest silence that is an incident although it has moved no VIP."""
MAX_DETECTION_TIME: Final = 1.5
"""Seconds that count before this speaker has noticed a silence.  After its own pause, more would be wrong."""
REJOIN_TIME: Final = 5.0
"""Seconds after an outage of the own network within which the peers are heard again."""


@dataclass(slots=True)
class _Silence:
    incident: Incident
    noticed_at: float
    start_id: int | None
    """That of the node's speaker; None if the previous speaker of this node has seen the silence begin."""
    is_doubtful: bool = False
    was_total: bool = False
    """True if all peers were silent at once, and they are at least two."""
    back_at: float = inf
    has_rebooted: bool = False


class Silences:
    """Follows the nodes that are silent, or have just returned."""

    def __init__(self, me: str, journal: Journal) -> None:
        self._me, self._journal = me, journal
        self._silences: dict[str, _Silence] = {}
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
            each.back_at < inf or each.is_doubtful or now <= each.noticed_at + 2 * SHORT_TIME
            for each in self._silences.values()
        )

    def resume(self, incident: Incident, members: Members, now: float) -> None:
        """Go on with a silence that the previous speaker has reported."""
        if any(each.name == incident.subject and _is_back(each) for each in members.members):
            self._journal.put(replace(incident, end=now, is_end_unknown=True))
        else:
            self._silences[incident.subject] = _Silence(incident, incident.begin, None)

    def handle_members(self, members: Members, now: float) -> list[str]:
        """Apply the data plane's report.  Return the nodes that have just gone silent."""
        peers = [each for each in members.members if each.name != self._me]
        self.rank = sum(each.name < self._me and _is_back(each) for each in peers)
        new = []
        for peer in peers:
            silence = self._silences.get(peer.name)
            if silence is not None:
                _follow(silence, peer, now)
            elif _is_silent(peer):
                age = min(members.silence_ages.get(peer.name, 0.0), MAX_DETECTION_TIME)
                incident = Incident(kind=Kind.NODE, subject=peer.name, begin=round(now - age, 3))
                self._silences[peer.name] = _Silence(incident, now, peer.start_id)
                new.append(peer.name)
        if len(peers) > 1 and all(map(_is_silent, peers)):
            for silence in self._silences.values():
                silence.was_total = True
        self._follow_own_network(now, is_connected=members.is_connected)
        return new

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
            if now >= silence.back_at + RETURN_TIME or name not in existing_nodes:
                self._finish(self._silences.pop(name), now)
            elif (
                silence.back_at == inf and not silence.is_doubtful and now >= silence.noticed_at + SHORT_TIME
            ):
                self._report(silence.incident)
        if outage and has_rejoined and not any(each.is_doubtful for each in self._silences.values()):
            self._outage = None
            if self._has_peer_survived and outage.end - outage.begin >= MIN_SILENCE:
                self._journal.put(outage)

    def _finish(self, silence: _Silence, now: float) -> None:
        incident, seconds = silence.incident, silence.back_at - silence.noticed_at
        if silence.back_at == inf:
            if now - silence.noticed_at >= SHORT_TIME and not silence.is_doubtful:
                self._report(replace(incident, end=now, cause=Cause.REMOVED))
        elif silence.has_rebooted:
            self._report(replace(incident, end=silence.back_at, cause=Cause.REBOOT))
        elif silence.is_doubtful:
            self._has_peer_survived = True
        elif seconds >= (RETURN_TIME if silence.was_total else 0.0 if incident.takeovers else MIN_SILENCE):
            cause = "" if silence.start_id is None else Cause.PAUSE
            self._report(replace(incident, end=silence.back_at, cause=cause))

    def _report(self, incident: Incident) -> None:
        """Report a silence as one of its witnesses.  A former witness still reports the end."""
        known = (each for each in self._journal.incidents if each.subject == incident.subject)
        if self.rank < MAX_WITNESSES or any(each.begin == incident.begin for each in known):
            self._journal.put(incident)


def _follow(silence: _Silence, peer: MemberStatus, now: float) -> None:
    if _is_back(peer):
        silence.back_at = min(silence.back_at, now)
        silence.has_rebooted |= bool(silence.start_id) and peer.start_id != silence.start_id
    elif _is_silent(peer):
        silence.back_at = inf
    elif peer.away and not peer.hung:  # its kernel forwards again, as after a hiccup during an upgrade
        silence.back_at = min(silence.back_at, now)


def _is_silent(member: MemberStatus) -> bool:
    return member.in_hiccup or (member.down and not member.reachable)


def _is_back(member: MemberStatus) -> bool:
    return member.reachable and not member.in_hiccup
