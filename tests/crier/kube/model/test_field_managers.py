"""Tests whether `crier.dev/node` is a user's choice of a node (`is_pinned_by_user`), or Crier's."""

from __future__ import annotations

import json

import pytest

from crier.kube.model.service import Service


def owning(manager: str, annotation: str = "crier.dev/node") -> dict:
    """Return an entry of managedFields which says that this client has written the annotation."""
    return {
        "manager": manager,
        "fieldsV1": {"f:metadata": {"f:annotations": {".": {}, f"f:{annotation}": {}}}},
    }


@pytest.mark.parametrize(
    ("managed_fields", "is_pinned_by_user"),
    [
        ([owning("crier"), owning("kubectl", "example.org/other"), {"manager": "helm"}], False),
        ([owning("kubectl-annotate")], True),
        ([owning("crier"), owning("argocd-controller")], True),
        (None, True),  # the writer is unknown
        ([{"fieldsV1": {"f:metadata": 7}}], True),
    ],
)
def test_the_annotation_is_a_user_s_unless_only_crier_has_written_it(
    managed_fields, is_pinned_by_user
) -> None:
    metadata = {"name": "web", "namespace": "default", "managedFields": managed_fields}
    assert not Service.decode(json.dumps({"metadata": metadata}).encode()).is_pinned_by_user
    metadata["annotations"] = {"crier.dev/node": "a"}
    assert Service.decode(json.dumps({"metadata": metadata}).encode()).is_pinned_by_user is is_pinned_by_user


CHOSEN = "placement.crier.dev/chosen-node"


@pytest.mark.parametrize(
    ("chosen", "managed_fields", "is_pinned_by_user"),
    [
        pytest.param("a", [owning("velero"), owning("velero", CHOSEN)], False, id="restored"),
        pytest.param("a", None, False, id="restored without managedFields"),
        pytest.param("b", [owning("kubectl"), owning("kubectl", CHOSEN)], True, id="edited in the file"),
        pytest.param("a", [owning("kubectl"), owning("crier", CHOSEN)], True, id="removed and set again"),
        pytest.param("b", [owning("crier"), owning("crier", CHOSEN)], False, id="by an earlier release"),
    ],
)
def test_a_copy_of_both_annotations_is_still_the_choice_of_crier(
    chosen, managed_fields, is_pinned_by_user
) -> None:
    annotations = {"crier.dev/node": "a", CHOSEN: chosen}
    metadata = {"name": "web", "namespace": "x", "annotations": annotations, "managedFields": managed_fields}
    assert Service.decode(json.dumps({"metadata": metadata}).encode()).is_pinned_by_user is is_pinned_by_user
