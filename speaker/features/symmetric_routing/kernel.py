"""Makes the kernel's rules, routes and marks match the return paths.  Call it in a thread.

All of that outlives the speaker.  Before each change, a file notes what a later speaker must undo, even with
other settings.  Rules and routes of other programs, and of another installation, are never changed.
"""

from __future__ import annotations

import errno
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Final, Literal

import msgspec

from crier.kube.model.addresses import Address
from crier.net import policy_routing as ip
from crier.net.nftables.table import KernelTable
from speaker.features.symmetric_routing import rules
from speaker.features.symmetric_routing.neighbors import find_taken_numbers
from speaker.features.symmetric_routing.plan import ReturnPath
from speaker.features.symmetric_routing.rules import Layout

MAX_FILE: Final = 1 << 16
_Number = Annotated[int, msgspec.Meta(ge=1, lt=1 << 32)]


class Footprint(msgspec.Struct, frozen=True):
    """What this installation may have changed on the node."""

    priorities: frozenset[_Number] = frozenset()
    tables: frozenset[tuple[Literal[4, 6], _Number]] = frozenset()
    src_valid_mark: frozenset[str] = frozenset()
    """The interfaces on which it was off before."""
    numbers: dict[str, _Number] = {}
    """See `ReturnPathPlanner.numbers`."""


class KernelRouting:
    """Owns this installation's routing rules, routes and nftables table for symmetric routing."""

    def __init__(self, table_name: str, file: Path, layout: Layout) -> None:
        self._table, self._file, self._layout = KernelTable(table_name), file, layout
        self.footprint = Footprint()
        with suppress(OSError, msgspec.DecodeError), file.open("rb") as stream:
            self.footprint = msgspec.json.decode(stream.read(MAX_FILE), type=Footprint)

    def close(self) -> None:
        self._table.close()

    def find_taken_numbers(self) -> dict[int, str]:
        """Return the gateway numbers whose marks other programs use, with the reasons.  Raises OSError."""
        present = (rule for version in (4, 6) for rule in ip.list_rules(version))
        return find_taken_numbers((rule for rule in present if not self._is_own(rule)), self._layout.marks)

    def _is_own(self, rule: ip.Rule) -> bool:
        return rule.protocol == ip.RTPROT_CRIER and rule.priority in self.footprint.priorities

    def write(
        self, paths: Collection[ReturnPath], own: Collection[Address], numbers: Mapping[str, int]
    ) -> None:
        """Leave only these paths.  Raises OSError, also if another program has the mask or a table."""
        layout, before = self._layout, self.footprint
        if not paths and not before.tables and not self._file.exists():
            return
        wanted_rules = dict.fromkeys(rule for path in paths for rule in rules.list_rules(path, layout))
        wanted_routes = [route for path in paths for route in rules.list_routes(path, layout)]
        filtering = {path.uplink.interface for path in paths if path.uplink.gateway.version == 4}
        lacking_mark = {name for name in filtering if not ip.has_src_valid_mark(name)}
        after = Footprint(
            frozenset(rule.priority for rule in wanted_rules),
            frozenset((route.destination.version, route.table) for route in wanted_routes),
            before.src_valid_mark & filtering | lacking_mark,
            dict(numbers),
        )
        present_rules, present_routes = self._read_own(after)
        self._note(_unite(before, after))

        _add(
            [rule for rule in wanted_rules if rule not in present_rules],
            [route for route in wanted_routes if route not in present_routes],
            lacking_mark,
        )
        if paths:
            self._table.write(rules.build_table(paths, own, layout.marks))
        else:
            self._table.remove()
        _undo(
            present_rules - wanted_rules.keys(),
            present_routes - {*wanted_routes},
            before.src_valid_mark - filtering,
        )
        self._note(after)

    def _read_own(self, wanted: Footprint) -> tuple[set[ip.Rule], set[ip.Route]]:
        """Return this installation's rules and routes.  Raises OSError if those of others are in the way."""
        noted = self.footprint
        tables = noted.tables | wanted.tables
        own_rules, own_routes = set(), set()
        for version, table in tables:
            for route in ip.list_routes(version, table):
                if route.protocol == ip.RTPROT_CRIER and (version, table) in noted.tables:
                    own_routes.add(route)
                elif (version, table) in wanted.tables:
                    raise _conflict(f"routing table {table}", "--return-path-table")
        for version in {version for version, _ in tables}:
            for rule in ip.list_rules(version):
                if self._is_own(rule):
                    own_rules.add(rule)
                elif wanted.tables:
                    self._check_foreign(rule, wanted)
        return own_rules, own_routes

    def _check_foreign(self, rule: ip.Rule, wanted: Footprint) -> None:
        if rule.priority in wanted.priorities:
            raise _conflict(f"the rule priority {rule.priority}", "--return-path-priority")
        if (rule.version, rule.table) in wanted.tables:
            raise _conflict(f"routing table {rule.table}", "--return-path-table")
        for number, user in find_taken_numbers([rule], self._layout.marks).items():
            if number in wanted.numbers.values():
                raise OSError(errno.EEXIST, f"{user}: set --return-path-mask")

    def _note(self, footprint: Footprint) -> None:
        if not footprint.tables:
            self._file.unlink(missing_ok=True)
        elif footprint != self.footprint or not self._file.exists():
            new = self._file.with_name(f"{self._file.name}.new")
            new.write_bytes(msgspec.json.encode(footprint))
            new.replace(self._file)
        self.footprint = footprint


def _unite(old: Footprint, new: Footprint) -> Footprint:
    interfaces = old.src_valid_mark | new.src_valid_mark
    return Footprint(old.priorities | new.priorities, old.tables | new.tables, interfaces, new.numbers)


def _add(new_rules: Iterable[ip.Rule], new_routes: Iterable[ip.Route], interfaces: Iterable[str]) -> None:
    for route in new_routes:
        ip.replace_route(route)
    for rule in new_rules:
        ip.add_rule(rule)
    for name in interfaces:
        ip.set_src_valid_mark(name, on=True)


def _undo(old_rules: Iterable[ip.Rule], old_routes: Iterable[ip.Route], interfaces: Iterable[str]) -> None:
    for rule in old_rules:
        ip.delete_rule(rule)
    for route in old_routes:
        ip.delete_route(route)
    for name in interfaces:
        with suppress(FileNotFoundError):  # the interface is gone
            if ip.has_src_valid_mark(name):
                ip.set_src_valid_mark(name, on=False)


def _conflict(what: str, flag: str) -> OSError:
    return OSError(errno.EEXIST, f"another program uses {what}: set {flag}")
