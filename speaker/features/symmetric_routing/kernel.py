"""Writes the routing rules, routes and nftables table of symmetric routing to the kernel.

Symmetric routing makes replies from a pool's VIPs leave by the pool's gateway.  Each *return path*, such a
gateway on one interface, has a number, a routing table, and rules that select the table by fwmark.  All of
that outlives the speaker.  So before each change, a state file records what a later speaker must undo, even
with other settings.  Rules and routes of other programs, and of another installation of Crier, are never
changed.  The methods block, so call them in a thread.
"""

from __future__ import annotations

import errno
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Final, Literal, NamedTuple

import msgspec

from crier.kube.model.addresses import Address
from crier.net import policy_routing as ip
from crier.net.nftables.table import KernelTable
from speaker.features.symmetric_routing import rules
from speaker.features.symmetric_routing.foreign_marks import find_conflicting_numbers
from speaker.features.symmetric_routing.plan import ReturnPath
from speaker.features.symmetric_routing.rules import RoutingSettings

MAX_FILE: Final = 1 << 16
_Number = Annotated[int, msgspec.Meta(ge=1, lt=1 << 32)]


class InstalledState(msgspec.Struct, frozen=True):
    """The content of the state file: what this installation may have changed on the node."""

    priorities: frozenset[_Number] = frozenset()
    """The priorities of its routing rules."""
    tables: frozenset[tuple[Literal[4, 6], _Number]] = frozenset()
    """The IP version and the number of each of its routing tables."""
    src_valid_mark: frozenset[str] = frozenset()
    """The interfaces on which it has turned on this sysctl, which makes rp_filter use the fwmark."""
    numbers: dict[str, _Number] = {}
    """The number of each gateway, by `gateway%interface`.  Open flows have it in their marks."""


class _WantedRouting(NamedTuple):
    """What the return paths need in the kernel, beside the nftables table."""

    rules: list[ip.Rule]
    """In the order in which they must be added."""
    routes: list[ip.Route]
    ipv4_interfaces: set[str]
    """The interfaces that need `src_valid_mark`."""


def _list_wanted(paths: Collection[ReturnPath], settings: RoutingSettings) -> _WantedRouting:
    return _WantedRouting(
        rules=list(dict.fromkeys(rule for path in paths for rule in rules.list_rules(path, settings))),
        routes=[route for path in paths for route in rules.list_routes(path, settings)],
        ipv4_interfaces={path.uplink.interface for path in paths if path.uplink.gateway.version == 4},
    )


class KernelRouting:
    """Owns this installation's routing rules, routes and nftables table for symmetric routing."""

    def __init__(self, table_name: str, file: Path, settings: RoutingSettings) -> None:
        self._table, self._file, self._settings = KernelTable(table_name), file, settings
        self.installed = InstalledState()
        with suppress(OSError, msgspec.DecodeError), file.open("rb") as stream:
            self.installed = msgspec.json.decode(stream.read(MAX_FILE), type=InstalledState)

    def close(self) -> None:
        self._table.close()

    def read_foreign_marks(self) -> dict[int, str]:
        """Return the gateway numbers whose marks other programs use, with the reasons.  Raises OSError."""
        present = (rule for version in (4, 6) for rule in ip.list_rules(version))
        return find_conflicting_numbers(
            (rule for rule in present if not self._is_own(rule)), self._settings.marks
        )

    def _is_own(self, rule: ip.Rule) -> bool:
        return rule.protocol == ip.RTPROT_CRIER and rule.priority in self.installed.priorities

    def write(
        self, paths: Collection[ReturnPath], node_addresses: Collection[Address], numbers: Mapping[str, int]
    ) -> None:
        """Install these return paths, and remove all others.

        `node_addresses`: their flows are not for a Service, even if a pool contains the address.
        `numbers`: the number of each gateway, to be stored for the next speaker.
        Raises OSError, also if another program uses one of the marks, tables or priorities.
        """
        before = self.installed
        if not paths and not before.tables and not self._file.exists():
            return
        wanted = _list_wanted(paths, self._settings)
        interfaces_to_enable = {name for name in wanted.ipv4_interfaces if not ip.has_src_valid_mark(name)}
        after = InstalledState(
            priorities=frozenset(rule.priority for rule in wanted.rules),
            tables=frozenset((route.destination.version, route.table) for route in wanted.routes),
            src_valid_mark=(before.src_valid_mark & wanted.ipv4_interfaces) | interfaces_to_enable,
            numbers=dict(numbers),
        )
        present_rules, present_routes = self._read_own(after)
        missing_rules = [rule for rule in wanted.rules if rule not in present_rules]
        missing_routes = [route for route in wanted.routes if route not in present_routes]
        obsolete_rules = present_rules.difference(wanted.rules)
        obsolete_routes = present_routes.difference(wanted.routes)

        # The order makes a crash at any point harmless.  The state file is written first, so it lists all
        # that may be installed.  Routing rules exist before nftables sets their marks, and are deleted only
        # afterwards.
        self._save(_merge(before, after))
        _add(missing_rules, missing_routes, interfaces_to_enable)
        if paths:
            self._table.write(rules.build_table(paths, node_addresses, self._settings.marks))
        else:
            self._table.remove()
        _undo(obsolete_rules, obsolete_routes, before.src_valid_mark - wanted.ipv4_interfaces)
        self._save(after)

    def _read_own(self, wanted: InstalledState) -> tuple[set[ip.Rule], set[ip.Route]]:
        """Return this installation's rules and routes.  Raises OSError if those of others are in the way."""
        installed = self.installed
        tables = installed.tables | wanted.tables
        own_rules, own_routes = set(), set()
        for version, table in tables:
            for route in ip.list_routes(version, table):
                if route.protocol == ip.RTPROT_CRIER and (version, table) in installed.tables:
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

    def _check_foreign(self, rule: ip.Rule, wanted: InstalledState) -> None:
        """Raise OSError if another program's rule uses a priority, a table or a mark that is wanted."""
        if rule.priority in wanted.priorities:
            raise _conflict(f"the rule priority {rule.priority}", "--return-path-priority")
        if (rule.version, rule.table) in wanted.tables:
            raise _conflict(f"routing table {rule.table}", "--return-path-table")
        # `user` is a text such as "another program uses fwmark 0x100/0xf00".
        for number, user in find_conflicting_numbers([rule], self._settings.marks).items():
            if number in wanted.numbers.values():
                raise OSError(errno.EEXIST, f"{user}: set --return-path-mask")

    def _save(self, installed: InstalledState) -> None:
        """Replace the state file atomically, or delete it if nothing is installed."""
        if not installed.tables:
            self._file.unlink(missing_ok=True)
        elif installed != self.installed or not self._file.exists():
            new = self._file.with_name(f"{self._file.name}.new")
            new.write_bytes(msgspec.json.encode(installed))
            new.replace(self._file)
        self.installed = installed


def _merge(old: InstalledState, new: InstalledState) -> InstalledState:
    interfaces = old.src_valid_mark | new.src_valid_mark
    return InstalledState(old.priorities | new.priorities, old.tables | new.tables, interfaces, new.numbers)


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
