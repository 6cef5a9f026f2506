"""Tests that the manual's ignore lists have the annotations that the controller writes, and no user's."""

import json
import re
from pathlib import Path

from crier.kube.model import annotations as names
from crier.kube.model.field_managers import OWN_MANAGER
from crier.kube.model.move_history import MOVES_ANNOTATION

PAGE = (Path(__file__).parents[2] / "docs/guides/gitops.md").read_text()
ALL = {*names.DECLARED, MOVES_ANNOTATION} - {names.OLD_ALLOCATED_FROM}
WRITTEN = (ALL - names.SET_BY_USERS) | {names.NODE_ANNOTATION}


def test_the_patterns_for_terraform() -> None:
    (line,) = re.findall(r"ignore_annotations = (.*)", PAGE)
    assert set(filter(re.compile("|".join(json.loads(line))).search, ALL)) == WRITTEN


def test_the_lists_for_operators_and_argo_cd() -> None:
    assert set(re.findall(r"^- (\S+)$", PAGE, re.MULTILINE)) == WRITTEN
    assert f"managedFieldsManagers: [{OWN_MANAGER}]" in PAGE


def test_the_advice_in_findings_names_each_prefix() -> None:
    assert all(f" {name.partition('/')[0]}" in names.IGNORE_ADVICE for name in WRITTEN)
