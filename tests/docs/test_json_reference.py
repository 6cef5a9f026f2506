"""Checks that the generated reference of `crier`'s JSON output matches what the subcommands print.

`REFERENCE.DOCUMENTS` has, for each `kind`, the subcommand and the dataclass whose fields it describes.
"""

from __future__ import annotations

import ast
import json
from collections.abc import Iterator
from dataclasses import dataclass, fields
from pathlib import Path

import pytest

from crier_cli.check import command as check
from tests.docs.blocks import CHECKOUT, import_hack

REFERENCE = import_hack("json_reference")


def find_documents() -> Iterator[tuple[str, ast.expr]]:
    """Yield the kind and the content of each call that prints a document, except that of `crier check`."""
    for file in (CHECKOUT / "crier_cli").rglob("*.py"):
        for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
            match node:
                case ast.Call(
                    ast.Attribute(ast.Name("command"), "print_document" | "print_result"),
                    [ast.Constant(str(kind)), content, *_],
                ):
                    yield kind, content


def list_fields(kind: str) -> list[str]:
    _, form = REFERENCE.DOCUMENTS[kind]
    return [field.name for field in fields(form)]


def test_the_reference_has_each_kind_and_no_command_prints_a_plain_dictionary() -> None:
    documents = dict(find_documents())
    assert {*documents, "Check"} == set(REFERENCE.DOCUMENTS)
    assert not [kind for kind, content in documents.items() if isinstance(content, ast.Dict)]


def test_the_reference_has_the_keys_of_crier_check(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "empty.yaml").touch()
    check.main([str(tmp_path / "empty.yaml"), "--json"])
    assert list(json.loads(capsys.readouterr().out)) == ["apiVersion", "kind", *list_fields("Check")]


@dataclass
class HalfDescribed:
    described: int
    """Number of things."""
    bare: int


def test_the_generator_refuses_a_field_without_a_meaning() -> None:
    with pytest.raises(SystemExit, match=r"HalfDescribed\.bare needs a docstring"):
        list(REFERENCE.table(HalfDescribed, []))
