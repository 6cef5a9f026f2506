"""Sends an operator's own FRR configuration, the ConfigMap `bgpextras`, to FRR's daemons.

`FrrBackend` calls it after Crier's own configuration.  It also reports the lines that FRR refuses.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from types import MappingProxyType
from typing import Final

from crier.ops import logs
from speaker.controlplane.bgp.frr.changes import BGPD, Block, render_lines
from speaker.controlplane.bgp.frr.extras import Line, attached_route_maps, group_by_section, parse, undo_lines
from speaker.controlplane.bgp.frr.render import PeerSettings, without_password
from speaker.controlplane.bgp.frr.vty import MAX_REFUSALS, Response, Vty, VtyError
from speaker.controlplane.cluster.watches import EXTRAS

log = logs.get(__name__)

UNKNOWN_COMMAND: Final = 2
"""The status that a daemon returns for a command that it does not know."""


_LIST_SEQUENCE_NUMBER: Final = re.compile(r"(?<=-list )(?P<name>\S+) seq \d+ ")
"""Matches `NAME seq NUMBER` in a line of a prefix-list or access-list."""
_ALREADY_PRESENT: Final = Response("", 0)
"""Counts as a success for a line that was not sent, because the daemon has it."""


class ExtrasDriver:
    """Keeps the operator's lines in FRR's configuration equal to a text."""

    def __init__(self, run_dir: Path) -> None:
        """Start without lines.  `run_dir` is the directory of the daemons' vty sockets."""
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

    def changes(self, peer_settings: PeerSettings) -> tuple[tuple[Line, ...], tuple[Line, ...]]:
        """Return the lines that undo the old text, and those of the new one.

        `peer_settings`: Crier's own lines, which the undo must restore.  If the text defines a route-map
        `ADDRESS-in`, the new lines also attach it to that neighbor, as MetalLB's own configuration does.
        """
        wanted = (*self._lines, *attached_route_maps(self._lines, peer_settings))
        return undo_lines(self._sent, wanted, peer_settings), wanted

    def render(self, peer_settings: PeerSettings) -> str:
        """Return the text for a frr.conf file, as the operator wrote it."""
        if not self.text:
            return ""
        return f"{self.text}\n{render_lines(to_blocks(attached_route_maps(self._lines, peer_settings)))}"

    def record_sent(self, lines: tuple[Line, ...]) -> None:
        """Record that FRR has got these lines in a frr.conf file instead of by `send`."""
        self._sent = lines

    async def send(self, peer_settings: PeerSettings) -> None:
        """Send the changes to all daemons.  Each daemon accepts only the lines that it knows.

        Raises VtyError.
        """
        undo, wanted = self.changes(peer_settings)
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
            for path, lines in group_by_section(undo):
                await _send_section(daemons, path, lines)
            entries = {vty.name: await _read_list_entries(vty) for vty in daemons}
            for path, lines in group_by_section(wanted):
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
    return [Block(BGPD, path, texts) for path, texts in group_by_section(lines)]


async def _read_list_entries(vty: Vty) -> frozenset[str]:
    """Return the entries of a daemon's prefix-lists and access-lists, without their numbers.

    Raises VtyError.
    """
    _, response = await vty.execute_many(["end", "show running-config"])
    return frozenset(
        _LIST_SEQUENCE_NUMBER.sub(r"\g<name> ", line)
        for line in response.text.splitlines()
        if _LIST_SEQUENCE_NUMBER.search(line)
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
    responses_of_daemons: list[list[Response]] = []
    try:
        for vty in daemons:
            opened = await vty.execute_many(["end", "configure terminal", *path])
            if all(response.ok for response in opened):  # otherwise the lines would apply to another section
                present = entries.get(vty.name, frozenset())
                new = [line for line in lines if line not in present]
                response_of = dict(zip(new, await vty.execute_many(new), strict=True)) if new else {}
                responses_of_daemons.append([response_of.get(line, _ALREADY_PRESENT) for line in lines])
    except ValueError as problem:  # a line is no valid vty command
        return [f"{EXTRAS}: {problem}"]
    faults: list[str] = []
    # Transpose: for each line, the responses of all daemons that could open the section.
    for line, responses in zip(lines, zip(*responses_of_daemons, strict=True), strict=False):
        if any(response.ok for response in responses):
            continue
        why = next(
            (response.why for response in responses if response.status != UNKNOWN_COMMAND),
            "no daemon knows it",
        )
        faults.append(f"{EXTRAS}: FRR refuses {without_password(line)!r}: {without_password(why)}")
    return faults
