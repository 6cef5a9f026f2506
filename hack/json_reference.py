"""Describes the documents that `crier -o json` prints, for hack/reference.py.

Names and types come from the dataclasses, and a field's meaning from its docstring or from `MEANINGS`.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import fields, is_dataclass
from enum import StrEnum
from itertools import pairwise
from types import NoneType, UnionType
from typing import Final, Literal, Union, get_args, get_origin, get_type_hints

from crier.diagnosis.overview import Overview
from crier_cli import doctor, rebalance, simulate, undrain
from crier_cli.check import command as check
from crier_cli.check.preflight.result import Preflight
from crier_cli.drain import command as drain
from crier_cli.events import Events
from crier_cli.pools import Pools
from crier_cli.support_bundle import SupportBundle
from crier_cli.verify import command as verify
from crier_cli.why import command as why

MARK: Final = "<!-- From here on: made by hack/reference.py from the classes in crier_cli. -->\n"

DOCUMENTS: Final[Mapping[str, tuple[str, type]]] = {
    "Status": ("status", Overview),
    "Why": ("why", why.Explanation),
    "Doctor": ("doctor", doctor.Report),
    "Verification": ("verify", verify.Verification),
    "Pools": ("pools", Pools),
    "Events": ("events", Events),
    "Simulation": ("simulate", simulate.Simulation),
    "Drain": ("drain", drain.Drained),
    "Undrain": ("undrain", undrain.Undrained),
    "Rebalance": ("rebalance", rebalance.Rebalanced),
    "SupportBundle": ("support-bundle", SupportBundle),
    "Check": ("check", check.Checked),
    "Preflight": ("check --cluster", Preflight),
}
"""The subcommand and the class for each `kind`."""

GRADE: Final = '[How sure it is](cli.md#how-sure-is-a-finding); "" if nothing was found.'
CHECK: Final = "Its name in `crier doctor`."
COMMAND: Final = "The command with which the fix ends, to paste."
MEANINGS: Final = {
    "Overview.versions": "The versions that run, the newest first. There are several during an upgrade.",
    "NodeLine.away": "True if the speaker does not run, but the node works and keeps its VIPs.",
    "NodeLine.failure_timeout_ms": "Milliseconds for which the node [may be silent](failover.md) until other "
    "nodes take over its VIPs; 0 if unknown.",
    "VipLine.answering": "Nodes whose speakers report that they answer ARP or NDP queries for the VIP.",
    "Cause.check": CHECK,
    "Cause.detail": "More about this address.",
    "Cause.grade": GRADE,
    "Problem.severity": "`info` is a hint, and no problem.",
    "Problem.addresses": "The VIPs that it affects.",
    "Problem.check": CHECK,
    "Problem.command": COMMAND,
    "Problem.grade": GRADE,
    "VersionLine.speakers": "Number of speakers that run it.",
    "VersionLine.controllers": "Number of controllers that run it.",
    "Step.grade": GRADE,
    "Check.command": COMMAND,
    "Check.grade": GRADE,
    "Shift.outcome": "`lost`: clients lose the address. `none`: no node announces it, before or after.",
    "Drained.connections": "Number of open connections that still need the node; null if the drain is not "
    "complete, the node keeps no connections, or its speaker does not answer.",
    "Simulation.moves": "Number of shifts with the outcome `moves`.",
    "Simulation.lost": "Number of shifts with the outcome `lost`.",
    "Undrained.label": "Value of the label `node.kubernetes.io/exclude-from-external-load-balancers` if the "
    "node keeps it, because `crier drain` did not set it.",
}
"""Meanings of the fields that have no docstring, or one that only a developer understands."""

SCALARS: Final[Mapping[object, str]] = {
    str: "string", int: "integer", float: "number", bool: "boolean", NoneType: "null",
}  # fmt: skip


def reference() -> Iterator[str]:
    """Yield a table for each document, and then one for each kind of object in them."""
    parts: list[type] = []
    for kind, (subcommand, form) in DOCUMENTS.items():
        yield f"\n### {kind}\n\nThe document of `crier {subcommand}`.\n"
        yield from table(form, parts)
    yield "\n### Objects in the documents\n"
    for form in parts:  # the list grows meanwhile
        yield f"\n#### {title(form)}\n"
        yield from table(form, parts)


def title(form: type) -> str:
    """Return the name of a class in the reference.  `Check` is the name of a document already."""
    return "Result" if form is doctor.Check else form.__name__.removesuffix("Line")


def table(form: type, parts: list[type]) -> Iterator[str]:
    """Yield the table of a dataclass.  Append the dataclasses of its fields to `parts`."""
    hints, docstrings = get_type_hints(form), read_docstrings(form)
    yield "\n| field | type | meaning |\n|---|---|---|\n"
    for field in fields(form):
        meaning = MEANINGS.get(f"{form.__name__}.{field.name}") or docstrings.get(field.name, "")
        yield f"| `{field.name}` | {describe(hints[field.name], parts)} | {' '.join(meaning.split())} |\n"


def describe(hint: object, parts: list[type]) -> str:
    """Return the JSON type for a type hint.  Raises KeyError for a type that has no JSON form here."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Literal:
        return ", ".join(f'`"{value}"`' for value in arguments)
    if origin in (Union, UnionType):
        return " or ".join(describe(each, parts) for each in arguments)
    if origin in (tuple, list, Sequence):
        return f"list of {describe(arguments[0], parts)}"
    if origin in (dict, Mapping):
        return f"map to {describe(arguments[1], parts)}"
    if isinstance(hint, type) and is_dataclass(hint):
        if hint not in parts:
            parts.append(hint)
        return f"[{title(hint)}](#{title(hint).lower()})"
    if isinstance(hint, type) and issubclass(hint, StrEnum):
        return ", ".join(f'`"{each}"`' for each in hint)
    return SCALARS[hint]


def read_docstrings(form: type) -> dict[str, str]:
    """Return the docstring of each field that has one, also of inherited fields."""
    found = {}
    for each in filter(is_dataclass, reversed(form.__mro__)):
        (definition,) = ast.parse(inspect.getsource(each)).body
        assert isinstance(definition, ast.ClassDef)
        for pair in pairwise(definition.body):
            match pair:
                case ast.AnnAssign(ast.Name(name)), ast.Expr(ast.Constant(str(docstring))):
                    found[name] = docstring
    return found
