"""Tests who counts as the writer of the annotation `crier.dev/node`."""

from __future__ import annotations

import json

import pytest

from crier.kube.model.service import Service


def owning(manager: str, annotation: str = "crier.dev/node") -> dict:
    return {
        "manager": manager,
        "fieldsV1": {"f:metadata": {"f:annotations": {".": {}, f"f:{annotation}": {}}}},
    }


@pytest.mark.parametrize(
    ("managed_fields", "is_pinned"),
    [
        ([owning("crier"), owning("kubectl", "example.org/other"), {"manager": "helm"}], False),
        ([owning("kubectl-annotate")], True),
        ([owning("crier"), owning("argocd-controller")], True),
        (None, True),
        ([{"fieldsV1": {"f:metadata": 7}}], True),
    ],
)
def test_the_annotation_is_a_user_s_unless_only_crier_has_written_it(managed_fields, is_pinned) -> None:
    metadata = {"name": "web", "namespace": "default", "managedFields": managed_fields}
    assert not Service.decode(json.dumps({"metadata": metadata}).encode()).is_pinned
    metadata["annotations"] = {"crier.dev/node": "a"}
    assert Service.decode(json.dumps({"metadata": metadata}).encode()).is_pinned is is_pinned
