"""Describes the documents that `crier -o json` prints, for hack/reference.py.

Names and types come from the dataclasses, and a field's meaning from its docstring, which each must have.
"""

from __future__ import annotations

import ast
import inspect
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import fields, is_dataclass
from enum import StrEnum
from itertools import pairwise
from types import NoneType, UnionType
from typing import Final, Literal, Union, get_args, get_origin, get_type_hints

from crier.diagnosis.message import Message
from crier.diagnosis.overview import Overview
from crier_cli import doctor, rebalance, simulate, undrain
from crier_cli.check import command as check
from crier_cli.check.preflight.result import Preflight
from crier_cli.check.preview import Preview
from crier_cli.drain import node_drain
from crier_cli.drill.verdict import Drilled
from crier_cli.events import Events
from crier_cli.history import History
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
    "Drill": ("drill", Drilled),
    "Pools": ("pools", Pools),
    "History": ("history", History),
    "Events": ("events", Events),
    "Simulation": ("simulate", simulate.Simulation),
    "Drain": ("drain", node_drain.Drained),
    "Undrain": ("undrain", undrain.Undrained),
    "Rebalance": ("rebalance", rebalance.Rebalanced),
    "SupportBundle": ("support-bundle", SupportBundle),
    "Check": ("check", check.Checked),
    "Preview": ("check --cluster FILE", Preview),
    "Preflight": ("check --cluster", Preflight),
}
"""The subcommand and the class for each `kind`."""


SCALARS: Final[Mapping[object, str]] = {
    str: "string", Message: "string", int: "integer", float: "number", bool: "boolean", NoneType: "null",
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
        if field.name not in docstrings:
            sys.exit(f"{form.__module__}: {form.__name__}.{field.name} needs a docstring for the manual")
        meaning = re.sub(r"\bNone\b", "null", " ".join(docstrings[field.name].split()))
        yield f"| `{field.name}` | {describe(hints[field.name], parts)} | {meaning} |\n"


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
