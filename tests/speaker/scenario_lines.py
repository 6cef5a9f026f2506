"""Says what a speaker does, in the words of the files in `scenarios/`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from speaker.dataplane.ownership.effects import (
    Effect,
    QuerySuccessor,
    ReportEvent,
    SendRecord,
    StartResponding,
    StopResponding,
)
from speaker.dataplane.ownership.record import Record


def describe(effects: Sequence[Effect], written: Record | None) -> Iterator[str]:
    """Yield a line for each effect that matters.  `written`: the record, if the speaker has written it."""
    why = next((effect.why for effect in effects if isinstance(effect, ReportEvent)), "it gives no reason")
    for effect in effects:
        match effect:
            case StartResponding(_, _, away):
                who = f"in place of {away}'s speaker" if away else "with its own MAC address"
                yield f"answers {who}: {why}"
            case StopResponding():
                yield f"stops answering: {why}"
            case QuerySuccessor(_, other):
                yield f"asks {other} to answer"
            case SendRecord(_, None) if written is not None:
                yield f"writes the record: {_render(written)}"


def _render(record: Record) -> str:
    if not record.node:
        return "no node has the VIP"
    answers = f", the speaker of {record.speaker} answers" if record.speaker != record.node else ""
    return f"{record.node} has the VIP{answers}"
