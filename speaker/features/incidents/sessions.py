"""Turns this node's lost BGP sessions into incidents.  Does no I/O."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from crier.documents.speaker_documents import SpeakerBgpSession
from crier.kube.model.incidents import MAX_TEXT, Incident, Kind
from speaker.features.incidents.journal import SHORT_TIME, Journal


class LostSessions:
    """Follows the sessions that were established, and are not any more."""

    def __init__(self, me: str, journal: Journal) -> None:
        self._me, self._journal = me, journal
        self._established: set[str] = set()
        self._lost: dict[str, Incident] = {}

    def needs_review(self, now: float) -> bool:
        return any(now <= each.begin + 2 * SHORT_TIME for each in self._lost.values())

    def resume(self, incident: Incident, sessions: Iterable[SpeakerBgpSession], now: float) -> None:
        """Go on with a loss that the previous speaker has reported.  The session may be back already."""
        self._lost[incident.subject] = replace(incident, is_end_unknown=True)
        self.update(sessions, (), now)

    def update(self, sessions: Iterable[SpeakerBgpSession], services: Iterable[str], now: float) -> None:
        """Apply the state of all sessions.  `services`: those that this node announces by BGP."""
        by_peer = {each.peer: each for each in sessions}
        before = self._established
        self._established = {name for name, each in by_peer.items() if each.state == "Established"}
        for name in (before - self._established) & by_peer.keys():
            hit = dict.fromkeys(services, 0.0)
            self._lost[name] = Incident(kind=Kind.BGP, subject=name, begin=now, services=hit)
        for name, incident in list(self._lost.items()):
            if name in by_peer and name not in self._established:
                detail = incident.detail or by_peer[name].last_error[:MAX_TEXT]
                self._lost[name] = replace(
                    incident, detail=detail, nodes={self._me: 0.0}, is_end_unknown=False
                )
                if now >= incident.begin + SHORT_TIME:
                    self._journal.put(self._lost[name])
                continue
            del self._lost[name]
            # A session that is renewed for new settings has no error, and is back at once.
            if incident.detail or now >= incident.begin + SHORT_TIME:
                self._journal.put(replace(incident, end=now, nodes={self._me: now}))
