"""Sends the lines of the ConfigMap `bgpextras` to FRR's daemons, and reports the lines that FRR refuses."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from types import MappingProxyType
from typing import Final

from crier.ops import logs
from speaker.controlplane.bgp.frr.changes import BGPD, Block, render_lines
from speaker.controlplane.bgp.frr.extras import Line, attached_route_maps, parse, sections, undo_lines
from speaker.controlplane.bgp.frr.render import Base, without_password
from speaker.controlplane.bgp.frr.vty import MAX_REFUSALS, Answer, Vty, VtyError
from speaker.controlplane.cluster.watches import EXTRAS

log = logs.get(__name__)

UNKNOWN: Final = 2
"""The status with which a daemon answers a command that it does not know."""


_NUMBER: Final = re.compile(r"(?<=-list )(?P<name>\S+) seq \d+ ")
_KNOWN: Final = Answer("", 0)


class ExtrasDriver:
    """Keeps the operator's lines in FRR's configuration equal to a text."""

    def __init__(self, run_dir: Path) -> None:
        """`run_dir`: the directory of the daemons' vty sockets."""
        self.text = ""
        self.faults: tuple[str, ...] = ()
        """Why FRR refused lines when they were last sent."""
        self._run_dir = run_dir
        self._lines: tuple[Line, ...] = ()
        self._sent: tuple[Line, ...] = ()
        """The lines that FRR got last."""

    def set_text(self, text: str) -> None:
        """Replace the text.  FRR gets it with the next `send`."""
        self.text, self._lines = text, parse(text)

    def changes(self, base: Base) -> tuple[tuple[Line, ...], tuple[Line, ...]]:
        """Return the lines that undo the old text, and those of the new one."""
        wanted = (*self._lines, *attached_route_maps(self._lines, base))
        return undo_lines(self._sent, wanted, base), wanted

    def render(self, base: Base) -> str:
        """Return the text for a frr.conf file, as the operator wrote it."""
        if not self.text:
            return ""
        return f"{self.text}\n{render_lines(to_blocks(attached_route_maps(self._lines, base)))}"

    def record_sent(self, lines: tuple[Line, ...]) -> None:
        """Record that FRR has got these lines, for the next `changes`."""
        self._sent = lines

    async def send(self, base: Base) -> None:
        """Send the changes to all daemons.  Each daemon accepts only the lines that it knows.

        Raises VtyError.
        """
        undo, wanted = self.changes(base)
        if not self._sent and not wanted:
            return
        faults: list[str] = []
        async with AsyncExitStack() as stack:
            daemons: list[Vty] = []
            for socket in sorted(self._run_dir.glob("*.vty")):
                try:
                    daemons.append(await Vty.open(socket))
                except VtyError:
                    continue  # the socket of a daemon that has ended
                stack.push_async_callback(daemons[-1].aclose)
            for path, lines in sections(undo):
                await _send_section(daemons, path, lines)
            entries = {vty.name: await _read_list_entries(vty) for vty in daemons}
            for path, lines in sections(wanted):
                faults += await _send_section(daemons, path, lines, entries)
        self._sent, self.faults = wanted, tuple(faults[:MAX_REFUSALS])
        for why in self.faults:
            log.warning("frr_refused", why=why)
        log.info("frr_extras_configured", lines=len(wanted), taken_back=len(undo), refused=len(faults))


def to_blocks(lines: Iterable[Line]) -> list[Block]:
    """Convert lines to blocks for a configuration file.

    All blocks name bgpd as their daemon.  This has no effect, because FRR finds the daemon for each line
    itself.
    """
    return [Block(BGPD, path, texts) for path, texts in sections(lines)]


async def _read_list_entries(vty: Vty) -> frozenset[str]:
    """Return the entries of a daemon's prefix-lists and access-lists, without their numbers.

    Raises VtyError.
    """
    _, answer = await vty.ask_many(["end", "show running-config"])
    return frozenset(
        _NUMBER.sub(r"\g<name> ", line) for line in answer.text.splitlines() if _NUMBER.search(line)
    )


async def _send_section(
    daemons: Sequence[Vty],
    path: tuple[str, ...],
    lines: tuple[str, ...],
    entries: Mapping[str, frozenset[str]] = MappingProxyType({}),
) -> list[str]:
    """Send lines of one section to all daemons.  Return an error for each line that no daemon accepted.

    `path`: the commands that open the section.  `entries`: for each daemon, the entries of lists that it has
    already.  FRR 10 would add them again with another number.  Raises VtyError.
    """
    answers_of_daemons: list[list[Answer]] = []
    try:
        for vty in daemons:
            opened = await vty.ask_many(["end", "configure terminal", *path])
            if all(answer.ok for answer in opened):  # otherwise the lines would apply to another section
                known = entries.get(vty.name, frozenset())
                new = [line for line in lines if line not in known]
                answer_of = dict(zip(new, await vty.ask_many(new), strict=True)) if new else {}
                answers_of_daemons.append([answer_of.get(line, _KNOWN) for line in lines])
    except ValueError as problem:
        return [f"{EXTRAS}: {problem}"]
    faults: list[str] = []
    for line, answers in zip(lines, zip(*answers_of_daemons, strict=True), strict=False):
        if any(answer.ok for answer in answers):
            continue
        why = next((answer.why for answer in answers if answer.status != UNKNOWN), "no daemon knows it")
        faults.append(f"{EXTRAS}: FRR refuses {without_password(line)!r}: {without_password(why)}")
    return faults
