"""Recognizes how MetalLB was installed, and returns the steps of docs/migrating.md for it.  Does no I/O."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from crier.ops.remedies import shell
from crier_cli.check.preflight.workloads import Metadata, Workload
from crier_cli.common.command import DEFAULT_NAMESPACE

_CHART: Final = "dist/manifests/chart"
_MANIFESTS: Final = "dist/crier-base.yaml"
_GUIDE: Final = "docs/migrating.md"


class Tool(StrEnum):
    HELM = "helm"
    FLUX_HELM_RELEASE = "flux-helmrelease"
    FLUX_KUSTOMIZATION = "flux-kustomization"
    ARGO_CD = "argo-cd"
    KUBECTL = "kubectl"
    KUBECTL_SERVER_SIDE = "kubectl-server-side"
    OPERATOR = "operator"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Installation:
    tool: Tool = Tool.UNKNOWN
    version: str = ""
    """The tag of MetalLB's image."""
    release: str = ""
    """The name of the chart's release; "" for manifests."""
    steps: tuple[str, ...] = (f"# see {_GUIDE}#migrate",)
    """Lines for a shell.  Comments say what to do by hand."""


def describe_installation(workload: Workload, peers_crd: Metadata | None) -> Installation:
    meta = workload.metadata
    tool, release = _find_tool(meta), _find_release(meta)
    steps = (*_release_ca_bundle(peers_crd), *_list_steps(tool, release, meta))
    return Installation(tool, workload.version, release, steps)


def _find_tool(meta: Metadata) -> Tool:
    """Look for GitOps tools first, because they leave the marks of Helm or kubectl, too."""
    marks = {*meta.labels, *meta.annotations, *(each.manager for each in meta.managed_fields)}
    if meta.owner_references:
        return Tool.OPERATOR
    if "helm.toolkit.fluxcd.io/name" in marks:
        return Tool.FLUX_HELM_RELEASE
    if marks & {"kustomize.toolkit.fluxcd.io/name", "kustomize-controller"}:
        return Tool.FLUX_KUSTOMIZATION
    if any(mark.startswith("argocd") for mark in marks):
        return Tool.ARGO_CD
    if "meta.helm.sh/release-name" in marks:
        return Tool.HELM
    return Tool.KUBECTL_SERVER_SIDE if _find_applier(meta) else Tool.KUBECTL


def _find_release(meta: Metadata) -> str:
    of_template = meta.labels.get("app.kubernetes.io/instance", "") if "helm.sh/chart" in meta.labels else ""
    return meta.annotations.get("meta.helm.sh/release-name", of_template)


def _find_applier(meta: Metadata) -> str:
    """Return the field manager that has applied the object server-side, or ""."""
    return next((each.manager for each in meta.managed_fields if each.operation == "Apply"), "")


def _release_ca_bundle(crd: Metadata | None) -> Iterator[str]:
    """Yield the command that lets a server-side apply remove the webhook of MetalLB's CRD."""
    if crd is None or not _find_applier(crd):
        return
    for index, entry in reversed(list(enumerate(crd.managed_fields))):
        if entry.operation == "Update" and b'"f:caBundle"' in bytes(entry.fields_v1):
            path = f"/metadata/managedFields/{index}"
            patch = [
                {"op": "test", "path": f"{path}/manager", "value": entry.manager},
                {"op": "remove", "path": path},
            ]
            yield shell("kubectl", "patch", "crd", crd.name, "--type=json", "--patch", json.dumps(patch))


def _list_steps(tool: Tool, release: str, meta: Metadata) -> Iterator[str]:
    where = ("--namespace", meta.namespace)
    if not release and meta.namespace != DEFAULT_NAMESPACE:
        yield f"# first replace the namespace {DEFAULT_NAMESPACE} in {_MANIFESTS} by {meta.namespace}"
    match tool:
        case Tool.HELM:
            yield shell("helm", "get", "values", release, *where, "--output", "yaml") + " > values.yaml"
            yield shell("helm", "upgrade", release, _CHART, *where, "-f", "values.yaml")
        case Tool.FLUX_HELM_RELEASE:
            yield f"# commit {_CHART}, and point spec.chart of the same HelmRelease at it: {_GUIDE}#flux"
        case Tool.FLUX_KUSTOMIZATION:
            source = f"the output of {_CHART}" if release else _MANIFESTS
            yield f"# set prune: false in the Kustomization, and replace MetalLB by {source}: {_GUIDE}#flux"
        case Tool.ARGO_CD:
            yield f"# point the same Application at {_CHART if release else _MANIFESTS}: {_GUIDE}#argo-cd"
        case Tool.OPERATOR:
            yield f"# MetalLB's operator would undo the migration: stop it, and see {_GUIDE}#migrate"
        case _:
            yield from _list_kubectl_steps(release, meta)


def _list_kubectl_steps(release: str, meta: Metadata) -> Iterator[str]:
    file = "crier.yaml" if release else _MANIFESTS
    if release:
        yield f"# values.yaml has the values of MetalLB's chart: {_GUIDE}#a-rendered-chart"
        yield "# before Kubernetes 1.30, add --kube-version with your version"
        render = shell(
            "helm", "template", release, _CHART, "--namespace", meta.namespace, "-f", "values.yaml"
        )
        yield f"{render} > {file}"
    if manager := _find_applier(meta):
        apply = shell(
            "kubectl", "apply", "--server-side", "--force-conflicts", f"--field-manager={manager}", "-f", file
        )
        yield f"{apply} --dry-run=server && {apply}"
    else:
        yield shell("kubectl", "apply", "-f", file)
    yield "kubectl delete validatingwebhookconfiguration metallb-webhook-configuration --ignore-not-found"
