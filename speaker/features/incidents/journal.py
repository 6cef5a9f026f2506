"""Keeps the incidents that this speaker reports, until the record has them.  Does no I/O."""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Final

from crier.kube.model.incidents import MAX_REPORT_SIZE, MAX_REPORTED, Incident, digest, sign
from crier.kube.model.names import speaker_object_name
from crier.policy.incidents import shorten, trim

SHORT_TIME: Final = 15.0
"""Seconds after which an incident is reported although it still lasts."""
LIFETIME: Final = 86_400.0
"""Seconds after its end at which an incident is forgotten, even if no controller has recorded it."""


class Journal:
    """Has the report of one witness."""

    def __init__(self, me: str) -> None:
        self.witness = digest(speaker_object_name(me))
        self.incidents: list[Incident] = []

    def adopt(self, earlier: Iterable[Incident]) -> None:
        """Keep the report of the previous speaker, which the controller may not have read yet."""
        self.incidents = [*earlier, *self.incidents]

    def put(self, incident: Incident) -> None:
        """Add an incident, or replace its open version."""
        incident = shorten(sign(incident, self.witness))
        if incident not in self.incidents:
            others = (each for each in self.incidents if each.id != incident.id)
            self.incidents = trim([*others, incident], MAX_REPORTED, MAX_REPORT_SIZE)

    def forget(self, receipts: Container[str], now: float) -> None:
        self.incidents = [
            each
            for each in self.incidents
            if not each.end or (digest(each) not in receipts and now < each.end + LIFETIME)
        ]
