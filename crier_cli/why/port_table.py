"""Defines the table of ports, from which `crier why` derives its verdict.  Does no I/O.

A row is one port of one address of the Service, such as TCP 80 of 192.0.2.10.  It has the outcomes of the
tests from four places: `ok`, `fail`, `partial` if only some connections have worked, `inconclusive` after a
failure that a client need not have, or "" without a test.  Only two of the places can prove that the port
works: this machine, on which `crier` runs, and the Service's real clients.  The tests of nodes bypass the
clients' routes, so they can only find faults.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final, Literal

from crier.diagnosis.finding import Finding
from crier.diagnosis.scales import PortOutcome
from crier.ops.text import format_ranges
from crier_cli.common.output import Table
from crier_cli.common.tables import colour_state

FAILURES: Final = frozenset({"partial", "fail"})
SUCCESSES: Final = frozenset({"ok", "partial"})
"""The outcomes in which at least one connection has failed, and those in which at least one has worked."""
MAX_NAMED_RANGES: Final = 20
WORKS_IN_PART: Final = "It works only in part"


class Unproven(Enum):
    """Why a port without a fault is not proven to work.  The most telling reason is first."""

    FAILS_HERE = auto()
    """This machine gets no connection, which may be its own fault."""
    UNREPLIED = auto()
    """Clients have sent datagrams, and have got no reply.  Some applications send none."""
    CLOSED_IN_RANGE = auto()
    """A port of a range has refused a test.  The application may open it on demand."""
    NOT_SENT = auto()
    """This machine has sent no test to the address."""
    OVER_LIMIT = auto()
    """The Service has more ports than this machine tests."""
    NEEDS_APPLICATION = auto()
    """The protocol has no handshake that `crier` can test."""


@dataclass(frozen=True, slots=True)
class PortRow:
    """The outcomes of one port of one address."""

    address: str
    """An address of the Service."""
    protocol: str
    """`TCP`, `UDP` or `SCTP`."""
    port: int
    """The Service's port."""
    this_machine: PortOutcome = ""
    """The connections of the machine on which `crier` runs."""
    clients: PortOutcome = ""
    """The recent attempts of real clients, as the serving nodes count them."""
    other_nodes: PortOutcome = ""
    """The SYNs of other nodes, over the LAN."""
    serving_nodes: PortOutcome = ""
    """The own connections of the nodes that get the packets."""
    range_state: Literal["idle", "closed", ""] = ""
    """For a port of a range: `idle` if it needs no proof, or else `closed` if it has refused a test."""

    @property
    def is_proven(self) -> bool:
        """True if a client gets through.  The replies to others never cancel a failure of this machine."""
        return (self.this_machine or self.clients) == "ok" and not self.range_state

    @property
    def has_failed(self) -> bool:
        return not FAILURES.isdisjoint(
            (self.this_machine, self.clients, self.other_nodes, self.serving_nodes)
        )

    @property
    def serves_clients(self) -> bool:
        """True if real clients have got replies, and no newer test of a node contradicts that."""
        is_contradicted = self.range_state or "fail" in (self.other_nodes, self.serving_nodes)
        return self.clients in SUCCESSES and not is_contradicted


def combine(outcomes: Iterable[PortOutcome]) -> PortOutcome:
    """Return the outcome of one port that was tested on several nodes."""
    distinct = set(outcomes) - {""}
    conclusive = distinct - {"inconclusive"}
    if len(conclusive) > 1:
        return "partial"
    return min(conclusive or distinct, default="")


def proves_all_ports(rows: Sequence[PortRow]) -> bool:
    """Return whether a client gets through on every port that is not idle, and no test has failed."""
    used = _drop_idle(rows)
    return bool(used) and all(row.is_proven and not row.has_failed for row in used)


def _drop_idle(rows: Iterable[PortRow]) -> list[PortRow]:
    return [row for row in rows if row.range_state != "idle"]


def drop_outweighed(findings: Iterable[Finding], rows: Sequence[PortRow]) -> list[Finding]:
    """Remove what only follows from kube-proxy's rules, if the ports that it concerns work."""
    working, all_ports = _find_working_ports(rows), {row.port for row in rows}
    return [
        each
        for each in findings
        if not (each.assumes_kube_proxy and working and working >= (each.ports or all_ports))
    ]


def _find_working_ports(rows: Sequence[PortRow]) -> set[int]:
    """Return the ports that reply to other hosts at each address, and on which no test has failed."""
    doubtful = set()
    for row in rows:
        # The replies to real clients may predate a fault, so they count only where no test is possible.
        outcomes = (row.this_machine, row.other_nodes) if row.protocol == "TCP" else (row.clients,)
        if row.has_failed or "ok" not in outcomes:
            doubtful.add(row.port)
    return {row.port for row in rows} - doubtful


def passes_any_connection(rows: Sequence[PortRow]) -> bool:
    """Return whether anything gets through.  If the places disagree, the one nearest to a client counts."""
    if any(row.this_machine in SUCCESSES or row.serves_clients for row in rows):
        return True
    if any(row.this_machine == "fail" for row in rows):
        return False
    if over_lan := {row.other_nodes for row in rows} & {"ok", "partial", "fail"}:
        return over_lan != {"fail"}
    # A node's connection to itself does not cross the LAN.  It only shows that a failure is not complete.
    return any(row.has_failed for row in rows) and any(row.serving_nodes in SUCCESSES for row in rows)


def describe_partial_success(rows: Sequence[PortRow]) -> str:
    """Return who gets through to a Service that has a fault, as the first words of `crier why`."""
    if proves_all_ports(rows):
        return "Clients get through, but it has a fault"
    if any(row.this_machine in SUCCESSES for row in rows):
        return WORKS_IN_PART
    if failing_here := [row for row in rows if row.this_machine == "fail"]:
        serves_others = all(row.serves_clients for row in failing_here)
        return "Other clients get through, but not this machine" if serves_others else WORKS_IN_PART
    if any(row.has_failed or row.serves_clients for row in rows):
        return WORKS_IN_PART
    return "Other nodes get through, but it has a fault"


def find_unproven(rows: Sequence[PortRow]) -> dict[tuple[Unproven, str, str], list[int]]:
    """Return the ports without proof, by reason, address and protocol.  The most telling reason is first."""
    tested = {row.address for row in rows if row.this_machine}
    unproven: dict[tuple[Unproven, str, str], list[int]] = {}
    for row in (row for row in _drop_idle(rows) if not row.is_proven):
        if row.range_state == "closed" and row.this_machine != "inconclusive":
            reason = Unproven.CLOSED_IN_RANGE
        elif row.this_machine:
            reason = Unproven.FAILS_HERE
        elif row.protocol == "TCP":
            reason = Unproven.OVER_LIMIT if row.address in tested else Unproven.NOT_SENT
        else:
            reason = Unproven.UNREPLIED if row.clients else Unproven.NEEDS_APPLICATION
        unproven.setdefault((reason, row.address, row.protocol), []).append(row.port)
    return dict(sorted(unproven.items(), key=lambda item: item[0][0].value))


def has_differences(rows: Sequence[PortRow]) -> bool:
    """Return whether one sentence cannot describe all rows: ports or places disagree."""
    rows = _drop_idle(rows)
    if not any(row.this_machine or row.clients or row.other_nodes or row.serving_nodes for row in rows):
        return False
    proven = {row.has_failed for row in rows if row.is_proven}
    # Rows without proof are alike only if they lack it for the same reason.
    unproven = {
        (row.has_failed, row.protocol, row.this_machine, row.clients) for row in rows if not row.is_proven
    }
    fails_only_here = any(row.serves_clients and not row.is_proven for row in rows)
    return len(proven) + len(unproven) > 1 or fails_only_here


def make_ports_table(rows: Iterable[PortRow]) -> Table:
    """Return the table for people, in which the ports with the same outcomes share a line."""
    groups: dict[PortRow, list[int]] = {}
    for row in rows:
        groups.setdefault(replace(row, port=0), []).append(row.port)
    table = Table("ADDRESS", "PORTS", "THIS MACHINE", "CLIENTS", "OTHER NODES", "SERVING NODES")
    for row, ports in groups.items():
        others = map(colour_state, (row.clients, row.other_nodes, row.serving_nodes))
        names = f"{row.protocol} {format_ranges(ports, MAX_NAMED_RANGES)}"
        if row.range_state:
            names += f" ({row.range_state})"
        table.add_row(
            row.address,
            names,
            colour_state(row.this_machine or ("" if row.range_state else "not tested")),
            *others,
        )
    return table
