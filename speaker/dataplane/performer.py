"""Performs the effects that the announcer returns."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

import trio

from speaker.dataplane.announcer import Announcer
from speaker.dataplane.away_nodes import AwayNodes
from speaker.dataplane.effects import (
    Announce,
    AskPredecessor,
    AskSuccessor,
    Effect,
    QueryVip,
    ReportEvent,
    SendProbe,
    StartAnswering,
    StopAnnouncing,
    StopAnswering,
    TellRecord,
)
from speaker.dataplane.handover_messages import HandoverDialogue
from speaker.dataplane.l2.driver import Layer2Driver
from speaker.dataplane.l2.layer2 import pack
from speaker.dataplane.vip_record import Record

_FLUSH_FIRST: Final = 16
"""Number of effects after which the first frames are sent, so that they do not wait for all effects."""


class Performer:
    def __init__(
        self,
        announcer: Announcer,
        l2: Layer2Driver,
        away: AwayNodes,
        dialogue: HandoverDialogue,
        *,
        keepers: Callable[[], Iterable[str]],
        report: Callable[[str, str, str, str], None],
        on_answering: Callable[[str, bool], None] | None,
    ) -> None:
        """`keepers` returns the other speakers that keep records.  `on_answering`: see `DataPlane`."""
        self._announcer, self._l2, self._away, self._dialogue = announcer, l2, away, dialogue
        self._keepers, self._report = keepers, report
        self._on_answering = on_answering or (lambda _, __: None)

    def perform(self, effects: Sequence[Effect]) -> None:
        """Send frames first, and then the messages to other speakers, a few for all VIPs together."""
        questions: dict[tuple[str, bool], list[bytes]] = {}
        told: dict[str, dict[bytes, Record]] = {}
        for number, effect in enumerate(effects, 1):
            match effect:
                case AskSuccessor(address, speaker):
                    questions.setdefault((speaker, False), []).append(pack(address))
                case AskPredecessor(address, speaker):
                    questions.setdefault((speaker, True), []).append(pack(address))
                case TellRecord(address, speaker):
                    told.setdefault(speaker, {})[pack(address)] = self._announcer.record(address)
                case _:
                    self._perform_one(effect)
            if number == _FLUSH_FIRST:
                self._l2.flush()
        self._l2.flush()
        for speaker, records in told.items():
            self._dialogue.tell([speaker] if speaker else self._keepers(), records)
        for (speaker, takes_over), addresses in questions.items():
            self._dialogue.ask(speaker, addresses, trio.current_time(), takes_over=takes_over)

    def _perform_one(self, effect: Effect) -> None:
        match effect:
            case StartAnswering(address, interfaces, ""):
                self._on_answering(address, True)
                self._l2.start_answering(pack(address), interfaces)
            case StartAnswering(address, interfaces, away):
                self._l2.start_answering(pack(address), interfaces, self._away.nodes.get(away, {}))
            case StopAnnouncing(address):
                self._l2.stop_announcing(pack(address))
            case StopAnswering(address):
                self._l2.stop_answering(pack(address))
                self._on_answering(address, False)
            case SendProbe(address, interfaces):
                self._l2.probe(pack(address), interfaces)
            case QueryVip(address, interfaces):
                self._l2.query(pack(address), interfaces)
            case Announce(address, rounds):
                self._l2.announce(pack(address), rounds)
            case ReportEvent(what, subject, why, mac):
                self._report(what, subject, why, mac)
