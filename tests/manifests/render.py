"""Renders manifests as `kubectl apply -k` and `helm install` would send them."""

from __future__ import annotations

import subprocess
from typing import Any, TypeAlias

import yaml

from lab.kube.install import MANIFESTS, kustomization

COMPONENTS = tuple(sorted(path.name for path in (MANIFESTS / "components").iterdir()))

Document: TypeAlias = dict[str, Any]


def kustomize(*components: str) -> tuple[Document, ...]:
    """Return the resources that `kubectl kustomize` renders for manifests/base with these components."""
    with kustomization(components) as directory:
        done = subprocess.run(
            ["kubectl", "kustomize", str(directory)],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
    assert done.returncode == 0, done.stderr
    return parse_documents(done.stdout)


def parse_documents(text: str) -> tuple[Document, ...]:
    """Return the YAML documents that are not empty.  libyaml reads the CRDs ten times faster than PyYAML."""
    return tuple(filter(None, yaml.load_all(text, yaml.CSafeLoader)))


def find(documents: tuple[Document, ...], kind: str, name: str) -> Document:
    (found,) = [
        document for document in documents if (document["kind"], document["metadata"]["name"]) == (kind, name)
    ]
    return found
