"""Speakers that run keep their permissions when other manifests are applied: new ones, or earlier ones again.

An update replaces the speakers node by node.  A speaker that restarts before its turn must still be able to
read what it needs, for example the passwords of its BGP peers.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterable, Iterator
from itertools import product
from pathlib import Path

import pytest
import yaml

from lab.comparison import metallb
from lab.kube.install import MANIFESTS
from tests.e2e.migration import releases
from tests.e2e.migration.metallb_source import source
from tests.manifests.render import Document

pytestmark = pytest.mark.system

Right = tuple[str, str, str, str, str]
"""Namespace, API group, resource, name and verb.  An empty name stands for all objects."""
UNUSED_AFTER_ROLLBACK = {
    ("", "apps", "daemonsets", "cilium", "get"),
    ("", "", "configmaps", "cilium-config", "get"),
}
"""A speaker works without these: MetalLB's roles lack them."""


def manifests(version: str, directory: Path) -> tuple[Document, ...]:
    """Return the roles and their bindings of a version of Crier or MetalLB; "": the source in `directory`."""
    if version in metallb.VERSIONS:
        text = (source(version) / "config" / "manifests" / "metallb-native.yaml").read_text(encoding="utf-8")
    else:
        if version:
            releases.unpack(version, directory)
        command = ["kubectl", "kustomize", str(directory / "manifests" / "base")]
        text = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    roles = (
        each for each in text.split("\n---\n") if re.search(r"^kind: (Cluster)?Role", each, re.MULTILINE)
    )
    return tuple(map(yaml.safe_load, roles))


def key(kind: str, document: Document) -> tuple[str, str, str]:
    return kind, document.get("namespace", ""), document["name"]


def rights(account: str, documents: Iterable[Document]) -> Iterator[Right]:
    """Yield the permissions of a service account.  The last of several objects with the same name counts."""
    objects = {key(document["kind"], document["metadata"]): document for document in documents}
    for (kind, namespace, _), binding in objects.items():
        if kind.endswith("RoleBinding") and account in [each["name"] for each in binding["subjects"]]:
            role = objects[key(binding["roleRef"]["kind"], {**binding["roleRef"], "namespace": namespace})]
            for rule in role.get("rules") or ():
                names = rule.get("resourceNames", [""])
                for right in product(rule["apiGroups"], rule["resources"], names, rule["verbs"]):
                    yield (namespace, *right)


def includes(given: Right, needed: Right) -> bool:
    every = ("", "*", "*", "", "*")  # the wildcard for each part of a Right
    return all(mine in (other, all_) for mine, other, all_ in zip(given, needed, every, strict=True))


@pytest.mark.parametrize("version", [*releases.RELEASES, *metallb.VERSIONS])
def test_running_speakers_keep_their_permissions(version: str, tmp_path: Path) -> None:
    earlier, ours = manifests(version, tmp_path), manifests("", MANIFESTS.parent)
    for running, applied, unused in ((earlier, ours, set()), (ours, earlier, UNUSED_AFTER_ROLLBACK)):
        needed = set(rights("speaker", running)) - unused
        left = set(rights("speaker", (*running, *applied)))
        assert needed
        lost = {right for right in needed if not any(includes(given, right) for given in left)}
        # The API group `policy` is that of PodSecurityPolicy, which no longer exists.
        assert not {right for right in lost if right[1] != "policy"}
