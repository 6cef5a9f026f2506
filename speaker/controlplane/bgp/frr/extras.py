"""Handles the ConfigMap `bgpextras`, which has an operator's own lines for FRR.  Does no I/O.

MetalLB appends the text to its frr.conf, and reloads the file.  Crier sends commands to the running daemons,
so it must undo a line that the operator deletes.  For example, after `neighbor 10.0.0.1 timers 1 3` is
deleted, `undo_lines` returns the same line with `no`, and then Crier's own `timers` line for this neighbor.

`ExtrasDriver` calls these functions.  `PeerSettings` has Crier's own lines for the BGP routers and neighbors.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from speaker.controlplane.bgp.frr.changes import FAMILY_PATHS
from speaker.controlplane.bgp.frr.render import PeerSettings

_OPENS: Final = re.compile(r"(router|route-map|interface|vrf|key chain|nexthop-group|pbr-map) \S.*|bfd")
"""Lines that open a section of FRR's configuration."""
_OPENS_INSIDE: Final[Mapping[str, re.Pattern[str]]] = {
    "router": re.compile(r"(address-family|vni) \S.*"),
    "bfd": re.compile(r"(profile|peer) \S.*"),
    "key": re.compile(r"key \d+"),
    "pbr-map": re.compile(r"seq \d+"),
}
"""Lines that open a section inside another section, by the first word of the outer section."""
_SHARED_SECTION: Final = re.compile(r"router \S.*|address-family \S.*|bfd|interface \S.*|vrf \S.*")
"""Sections that are never removed, because Crier or the system may also use them."""
_CLOSES: Final = re.compile(r"exit(-[a-z-]+)?")
_ROUTE_MAP: Final = re.compile(r"route-map (\S+) (permit|deny) \d+")
_NEIGHBOR_ROUTE_MAP: Final = re.compile(r"neighbor (\S+) route-map \S+ (in|out)")


@dataclass(frozen=True, slots=True)
class Line:
    """One command and its section.  The repr omits the command, which may contain a password."""

    section_commands: tuple[str, ...]
    """The commands that open the command's section; () outside of all sections."""
    text: str = field(repr=False)
    opens: bool = False
    """True if the line opens a section."""


def parse(text: str) -> tuple[Line, ...]:
    """Parse lines of a frr.conf, with or without indentation."""
    lines: list[Line] = []
    path: list[str] = []
    indented = False
    """True if the section has indented lines.  Then a line without indentation ends the section."""
    for raw in text.expandtabs(1).splitlines():
        line = " ".join(raw.split())
        if not line or line[0] in "!#":
            continue
        if line == "end":
            path.clear()
        elif _CLOSES.fullmatch(line):
            # Leave the innermost section, if there is one.
            path[-1:] = []
        else:
            # Texts often lack `exit`.  So a line without indentation leaves all sections if it opens a new
            # one, or if the lines before it were indented.
            if raw[0] == " ":
                indented = bool(path)
            elif indented or _OPENS.fullmatch(line):
                path.clear()
                indented = False
            inside = _OPENS_INSIDE.get(path[0].split()[0]) if path else None
            if inside is not None and inside.fullmatch(line):
                # A subsection, such as an address family, ends the previous subsection.
                del path[1:]
                lines.append(Line(tuple(path), line, opens=True))
                path.append(line)
            elif not path and _OPENS.fullmatch(line):
                lines.append(Line((), line, opens=True))
                path.append(line)
            else:
                lines.append(Line(tuple(path), line))
    return tuple(lines)


def attached_route_maps(lines: Iterable[Line], peer_settings: PeerSettings) -> tuple[Line, ...]:
    """Return lines that attach the operator's route-maps `ADDRESS-in` and `ADDRESS-VRF-in` to the neighbors.

    In MetalLB's frr.conf each neighbor has an incoming route-map with this name, and operators add entries to
    it.  Crier's neighbors have another incoming route-map, which these lines replace.
    """
    maps = {match[1] for line in lines if (match := _ROUTE_MAP.fullmatch(line.text))}
    attachments: list[Line] = []
    for router, neighbor in peer_settings.neighbors:
        name = f"{neighbor.id}{f'-{router.vrf}' if router.vrf else ''}-in"
        if name in maps:
            attachments += [
                Line((router.command, FAMILY_PATHS[version]), f"neighbor {neighbor.id} route-map {name} in")
                for version in neighbor.families
            ]
    return tuple(attachments)


def undo_lines(old: Sequence[Line], wanted: Sequence[Line], peer_settings: PeerSettings) -> tuple[Line, ...]:
    """Return the commands that remove the operator's old lines, and restore Crier's lines that they replaced.

    Crier's lines come first, so that no neighbor refers to a route-map that is removed next.  They come again
    at the end, because FRR sets its own default for a setting that is removed.
    """
    restored = restored_lines(old, wanted, peer_settings)
    return (*restored, *removal_lines(old, wanted, peer_settings), *restored)


def removal_lines(
    old: Sequence[Line], wanted: Sequence[Line], peer_settings: PeerSettings
) -> tuple[Line, ...]:
    """Return the commands that remove the operator's old lines, in reverse order, or whole sections.

    Lines that Crier also uses are not removed.  Nor is a route-map detached from Crier's neighbors, because
    without one FRR would filter no routes.  `restored_lines` replaces it by Crier's route-map.
    """
    own_neighbors = {neighbor.id for _, neighbor in peer_settings.neighbors}
    own_lines = {line for router in peer_settings.routers.values() for line in router.lines}
    own_lines |= {line for _, neighbor in peer_settings.neighbors for line in neighbor.lines}
    removed = _find_removed(old, wanted)
    sections = {
        (*line.section_commands, line.text)
        for line in removed
        if line.opens and not _SHARED_SECTION.fullmatch(line.text)
    }
    return tuple(
        Line(line.section_commands, f"no {line.text}")
        for line in reversed(removed)
        if not _is_inside(line, sections) and not _must_stay(line, own_lines, own_neighbors)
    )


def _is_inside(line: Line, sections: Iterable[tuple[str, ...]]) -> bool:
    return any(line.section_commands[: len(section)] == section for section in sections)


def _must_stay(line: Line, own_lines: Container[str], own_neighbors: Container[str]) -> bool:
    """Return True if no command can remove the line, or if Crier needs it."""
    if line.text.startswith("no ") or line.text in own_lines:
        return True
    if line.opens and _SHARED_SECTION.fullmatch(line.text):
        return True
    attached = _NEIGHBOR_ROUTE_MAP.fullmatch(line.text)
    return attached is not None and attached[1] in own_neighbors


def restored_lines(
    old: Sequence[Line], wanted: Sequence[Line], peer_settings: PeerSettings
) -> tuple[Line, ...]:
    """Return the lines of Crier's configuration that the operator's old lines may have replaced."""
    removed = _find_removed(old, wanted)
    # The first three words identify a setting, as in `neighbor ADDRESS timers`.
    removed_settings = {tuple(line.text.removeprefix("no ").split()[:3]) for line in removed}
    lines: list[Line] = []
    for router in peer_settings.routers.values():
        # Skip a `router bgp` section, and below a neighbor, that no removed line has touched.
        if not any(line.section_commands[:1] == (router.command,) for line in removed):
            continue
        lines += [Line((router.command,), line) for line in router.lines]
        for neighbor in router.neighbors:
            if not any(command[:2] == ("neighbor", neighbor.id) for command in removed_settings):
                continue
            lines += [
                Line((router.command,), line)
                for line in neighbor.lines
                if tuple(line.split()[:3]) in removed_settings
            ]
            for version in neighbor.families:
                path = (router.command, FAMILY_PATHS[version])
                lines += [Line(path, line) for line in neighbor.family_lines]
    return tuple(lines)


def _find_removed(old: Sequence[Line], wanted: Sequence[Line]) -> list[Line]:
    kept = frozenset(wanted)
    return [line for line in old if line not in kept]


def group_by_section(lines: Iterable[Line]) -> list[tuple[tuple[str, ...], tuple[str, ...]]]:
    """Group adjacent lines of the same section.  Return each section's opening commands with its lines."""
    groups = itertools.groupby(lines, lambda line: line.section_commands)
    return [(path, tuple(line.text for line in group)) for path, group in groups]
