"""Finds out which tool has installed MetalLB, and which programs manage it, for `crier check --cluster`.

The evidence is in the metadata of MetalLB's Deployment or DaemonSet: labels, annotations, owner references
and field managers (together "marks").  A migration to Crier must use the same tool, or that tool would undo
it.  This module does no I/O.

A field manager `is_installer` if it has written the whole workload, and not only edited it.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from crier_cli.check.preflight.workloads import Metadata

HELM_RELEASE: Final = "meta.helm.sh/release-name"
_MANAGED_BY: Final = "app.kubernetes.io/managed-by"
_FLUX_NAME: Final = "kustomize.toolkit.fluxcd.io/name"
_ARGO_ID: Final = "argocd.argoproj.io/tracking-id"
_KNOWN: Final = re.compile(r"(helm|kubectl|kustomize|argocd).*|before-first-apply", re.IGNORECASE)
"""Matches the field managers, and the values of `managed-by`, for which the migration guide has steps."""
_RECONCILERS: Final = {
    "objectset.rio.cattle.io/hash": "Rancher (Fleet or K3s)",
    "addonmanager.kubernetes.io/mode": "the addon manager",
    "k0s.k0sproject.io/stack": "the manifest deployer of k0s",
    "kapp.k14s.io/app": "kapp",
    "config.k8s.io/owning-inventory": "an inventory of Talos, kpt or Config Sync",
    "olm.owner": "the Operator Lifecycle Manager",
}
"""Programs that would apply MetalLB again after a migration, by the label or annotation that they set."""


class Tool(StrEnum):
    """The installer of MetalLB."""

    HELM = "helm"
    FLUX_HELM_RELEASE = "flux-helmrelease"
    FLUX_KUSTOMIZATION = "flux-kustomization"
    ARGO_CD = "argo-cd"
    KUBECTL = "kubectl"
    KUBECTL_SERVER_SIDE = "kubectl-server-side"
    OPERATOR = "operator"
    OTHER = "other"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Bundle:
    """The objects that an installer tracks together, and deletes when their source no longer has them."""

    labels: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)
    application: str = ""
    """The Application, if Argo CD tracks by annotation."""

    def contains(self, meta: Metadata) -> bool:
        if self.application and not meta.annotations.get(_ARGO_ID, "").startswith(f"{self.application}:"):
            return False
        has_marks = (
            self.labels.items() <= meta.labels.items()
            and self.annotations.items() <= meta.annotations.items()
        )
        return has_marks and not meta.owner_references  # controllers copy the marks to their own objects


def find_tool(meta: Metadata, helm_charts: Collection[str] = ()) -> Tool:
    """Return the installer of a workload.  `helm_charts` are the names of the HelmCharts of K3s and RKE2.

    Operators and GitOps tools are tested first, because they leave Helm's or kubectl's marks, too.
    """
    marks = {*meta.labels, *meta.annotations, *(each.manager for each in meta.managed_fields)}
    if meta.owner_references:
        return Tool.OPERATOR
    if find_unsupported_manager(meta, helm_charts):
        return Tool.OTHER
    if "helm.toolkit.fluxcd.io/name" in marks:
        return Tool.FLUX_HELM_RELEASE
    if marks & {_FLUX_NAME, "kustomize-controller"}:
        return Tool.FLUX_KUSTOMIZATION
    if any(mark.startswith("argocd") for mark in marks):
        return Tool.ARGO_CD
    if HELM_RELEASE in marks:
        return Tool.HELM
    return Tool.KUBECTL_SERVER_SIDE if find_server_side_applier(meta) else Tool.KUBECTL


def find_release(meta: Metadata) -> str:
    """Return the name of the chart's release, also of a rendered chart; "" for manifests."""
    of_template = meta.labels.get("app.kubernetes.io/instance", "") if "helm.sh/chart" in meta.labels else ""
    return meta.annotations.get(HELM_RELEASE, of_template)


def find_server_side_applier(meta: Metadata) -> str:
    """Return the field manager that has applied the object server-side, or ""."""
    appliers = [each for each in meta.managed_fields if each.operation == "Apply"]
    installers = [each for each in meta.managed_fields if each.is_installer]
    # Prefer the installer.  If no manager is known as the installer, any applier counts.
    return next((each.manager for each in appliers if each in installers or not installers), "")


def find_unsupported_manager(meta: Metadata, helm_charts: Collection[str]) -> str:
    """Return the program that would apply MetalLB again, and for which there are no steps; or ""."""
    for owner in meta.owner_references:
        return f"the operator of its owner, {owner.kind} {owner.name}".strip()
    if meta.annotations.get("objectset.rio.cattle.io/owner-gvk", "").endswith("Kind=Addon"):
        return f"the K3s Addon {meta.annotations.get('objectset.rio.cattle.io/owner-name', '')}".strip()
    if meta.annotations.get(HELM_RELEASE) in helm_charts:
        return f"the K3s HelmChart {meta.annotations[HELM_RELEASE]}"
    return next((name for mark, name in _RECONCILERS.items() if mark in meta.labels | meta.annotations), "")


def list_unknown_installers(meta: Metadata) -> list[str]:
    """Return the programs that have installed a workload, and for which there are no migration steps."""
    names = [each.manager for each in meta.managed_fields if each.is_installer]
    return sorted(
        {name for name in (*names, meta.labels.get(_MANAGED_BY)) if name and not _KNOWN.fullmatch(name)}
    )


def list_unknown_editors(meta: Metadata) -> Iterator[str]:
    """Yield the unknown programs that have changed the pod template of an installed workload."""
    for each in meta.managed_fields:
        if each.owns("template") and not each.is_installer and not _KNOWN.fullmatch(each.manager):
            yield each.manager


def find_bundle(meta: Metadata, tool: Tool) -> Bundle | None:
    """Return how the installer recognizes its objects; None if it deletes none, or left no marks."""

    def copy(marks: Mapping[str, str], *names: str) -> dict[str, str]:
        return {name: marks[name] for name in names if name in marks}

    match tool:
        case Tool.HELM | Tool.FLUX_HELM_RELEASE if HELM_RELEASE in meta.annotations:
            release = copy(meta.annotations, HELM_RELEASE, "meta.helm.sh/release-namespace")
            return Bundle({_MANAGED_BY: "Helm"}, release)
        case Tool.FLUX_KUSTOMIZATION if _FLUX_NAME in meta.labels:
            return Bundle(copy(meta.labels, _FLUX_NAME, "kustomize.toolkit.fluxcd.io/namespace"))
        case Tool.ARGO_CD if _ARGO_ID in meta.annotations:
            return Bundle(application=meta.annotations[_ARGO_ID].partition(":")[0])
        case Tool.ARGO_CD:
            # Without the annotation, Argo CD tracks its objects by one of these labels.
            labels = copy(meta.labels, "argocd.argoproj.io/instance") or copy(
                meta.labels, "app.kubernetes.io/instance"
            )
            return Bundle(labels) if labels else None
    return None
