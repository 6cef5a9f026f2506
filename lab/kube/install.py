"""Applies Crier's manifests to an API server, and creates kubeconfigs for the service accounts."""

from __future__ import annotations

import json
import os.path
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from lab.errors import NotPossible
from lab.kube.server import Kube

MANIFESTS: Final = Path(__file__).parents[2] / "manifests"
SYSTEM: Final = "metallb-system"
"""The Kubernetes namespace in manifests/base."""
ESTABLISHED_TIMEOUT: Final = "90s"


@dataclass(frozen=True, slots=True)
class Accounts:
    """Kubeconfigs of Crier's service accounts, with the permissions in the manifests."""

    controller: Path
    speaker: Path


def install_crds(kube: Kube) -> None:
    """Apply the CRDs, and wait until the server serves them.  Raises LabError if it refuses one."""
    _apply(kube, _manifests() / "crds")


def install(kube: Kube, *, components: Sequence[str] = (), url: str | None = None) -> Accounts:
    """Apply CRDs, namespace, roles and workloads.  No pods start, because there is no kubelet.

    Args:
        components: directories in manifests/components to apply, too.
        url: address of the server for controller and speakers.  If None, the address that this process uses.
    """
    with kustomization(components) as directory:
        _apply(kube, directory)
    return Accounts(
        controller=kube.kubeconfig_of(SYSTEM, "controller", url=url),
        speaker=kube.kubeconfig_of(SYSTEM, "speaker", url=url),
    )


def _apply(kube: Kube, directory: Path) -> None:
    """Apply a kustomization that includes the CRDs, and wait until the server serves them."""
    # The name of the image is not important, because no pods start.
    kube.kubectl("apply", "--server-side", "--kustomize", str(directory))
    kube.kubectl("wait", "--for=condition=Established", f"--timeout={ESTABLISHED_TIMEOUT}", "crds", "--all")


@contextmanager
def kustomization(components: Sequence[str]) -> Iterator[Path]:
    """Yield a directory for `kubectl kustomize`: manifests/base with these parts of manifests/components."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name).resolve()
        root = os.path.relpath(_manifests(), directory)  # kustomize refuses absolute paths
        document = {
            "apiVersion": "kustomize.config.k8s.io/v1beta1",
            "kind": "Kustomization",
            "resources": [f"{root}/base"],
            "components": [f"{root}/components/{component}" for component in components],
        }
        (directory / "kustomization.yaml").write_text(json.dumps(document), encoding="utf-8")
        yield directory


def _manifests() -> Path:
    if not MANIFESTS.is_dir():
        raise NotPossible(
            f"a real API server needs our manifests, and there is no {MANIFESTS}: run from a checkout"
        )
    return MANIFESTS
