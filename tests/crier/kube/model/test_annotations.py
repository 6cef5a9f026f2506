"""Tests that a row in the table of annotations is enough for decoding and warnings.

The table is `DECLARED`, and the tests add a row to it.  `BY_LOWER_CASE` has the annotations that users set.
`explain_unknown_annotations` returns a warning for each unknown name or value.
"""

import json

import pytest

from crier.kube.model.annotations import BY_LOWER_CASE, DECLARED, Declaration, read_choice
from crier.kube.model.service import Service
from crier.policy.common_mistakes import explain_unknown_annotations
from tests.docs.blocks import CHECKOUT

NEW = "crier.dev/colour"


@pytest.fixture
def new_row(monkeypatch):
    monkeypatch.setitem(DECLARED, NEW, Declaration(set_by_users=True, choices=("red", "blue")))


def test_each_decoder_keeps_exactly_the_declared_annotations(new_row):
    declared = dict.fromkeys(DECLARED, "value")
    metadata = {"namespace": "a", "name": "b", "annotations": declared | {"example.org/other": "value"}}
    data = json.dumps({"metadata": metadata, "spec": {"type": "LoadBalancer"}}).encode()
    assert Service.decode(data).annotations == declared
    assert Service.decode_for_speaker(data, set()).annotations == declared  # the set: labels to keep
    assert Service.decode_for_controller(data, set()).annotations == declared


@pytest.mark.parametrize(("value", "choice"), [("red", "red"), (" Blue\n", "blue"), ("pink", ""), ("", "")])
def test_a_value_is_a_choice_or_gets_a_warning(new_row, value, choice):
    assert read_choice({NEW: value}, NEW) == choice
    assert len(explain_unknown_annotations({NEW: value})) == (0 if choice else 1)


def test_the_manual_has_a_row_for_each_annotation_that_users_set():
    manual = "".join(page.read_text(encoding="utf-8") for page in CHECKOUT.glob("docs/**/*.md"))
    assert [name for name in BY_LOWER_CASE.values() if f"| `{name}` |" not in manual] == []
