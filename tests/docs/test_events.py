"""Compares the list of Events in docs/reference/telemetry.md with the code."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from itertools import pairwise

import pytest

from allocator.config.validation import UNKNOWN_REFERENCE
from crier.kube.model.annotations import INVALID_GATEWAYS
from crier.kube.model.errors import CONFIGURATION_ERROR, LIKELY_MISTAKE
from tests.docs.blocks import CHECKOUT

TYPES = ("Normal", "Warning")
OF_FINDINGS = {
    (reason, "Warning")
    for reason in (CONFIGURATION_ERROR, UNKNOWN_REFERENCE, LIKELY_MISTAKE, INVALID_GATEWAYS)
}
"""The Events about the configuration, whose reason the controller takes from a finding."""


def find_events(package: str) -> Iterator[tuple[str, str]]:
    """Yield reason and type wherever a call or a tuple has the type of an Event, followed by a text."""
    for file in (CHECKOUT / package).rglob("*.py"):
        source = file.read_text(encoding="utf-8")
        if not any(f'"{kind}"' in source for kind in TYPES):
            continue
        for node in ast.walk(ast.parse(source)):
            if not isinstance(node, ast.Call | ast.Tuple):
                continue
            for pair in pairwise(node.args if isinstance(node, ast.Call) else node.elts):
                match pair:
                    case ast.Constant(str(kind)), ast.Constant(str(reason)):
                        if kind in TYPES and reason not in TYPES:
                            yield reason, kind


@pytest.mark.parametrize(
    ("program", "package", "others"),
    [("controller", "allocator", OF_FINDINGS), ("speaker", "speaker", set())],
)
def test_the_list_has_exactly_the_events_of_a_program(
    program: str, package: str, others: set[tuple[str, str]]
) -> None:
    text = (CHECKOUT / "docs/reference/telemetry.md").read_text(encoding="utf-8")
    listed = re.findall(rf"^\| `([^`]+)` \| (\w+) \| {program} \|", text, re.MULTILINE)
    assert listed
    assert sorted(listed) == sorted({*find_events(package), *others})
