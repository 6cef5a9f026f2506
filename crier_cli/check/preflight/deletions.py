"""Predicts which objects are deleted when Crier replaces MetalLB, for `crier check --cluster`.  Does no I/O.

Helm, Flux and Argo CD (the installer) prune each object of a release that the new source does not have.  That
is intended for MetalLB's own leftovers, but not for a user's objects in the same release, nor for an FRR-K8s
that still runs the BGP sessions.  `snapshot.inventory` lists the objects of the release (`members`), and the
custom resources of each of its CRDs (`instances`).  The workloads are MetalLB's controller Deployment and
speaker DaemonSet.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

from crier_cli.check.preflight.inventory import Member
from crier_cli.check.preflight.managers import Tool
from crier_cli.check.preflight.snapshot import Snapshot
from crier_cli.check.preflight.webhooks import find_metallb_webhooks
from crier_cli.check.preflight.workloads import Metadata

Origin: TypeAlias = Literal["metallb", "frr-k8s", "user"]

PROTECTIONS: Final = {
    Tool.HELM: ("helm.sh/resource-policy", "keep"),
    Tool.FLUX_HELM_RELEASE: ("helm.sh/resource-policy", "keep"),
    Tool.FLUX_KUSTOMIZATION: ("kustomize.toolkit.fluxcd.io/prune", "disabled"),
    Tool.ARGO_CD: ("argocd.argoproj.io/sync-options", "Prune=false"),
}
"""The annotation that keeps each installer from deleting an object."""

# The patterns match "Kind/name", where the name lacks the prefix of the release.
_IN_CHART_AND_MANIFESTS: Final = r"""Deployment/controller | DaemonSet/speaker | ConfigMap/excludel2
    | ServiceAccount/(controller|speaker) | (Cluster)?Role(Binding)?/controller
    | CustomResourceDefinition/(?!addresspools)[a-z0-9]+\.metallb\.io"""
"""The objects that both Crier's chart and its manifests have, so that they are replaced, not deleted."""
_IN_CHART: Final = re.compile(
    rf"""{_IN_CHART_AND_MANIFESTS} | (Cluster)?Role(Binding)?/prometheus | PodMonitor/(controller|speaker)
    | ServiceMonitor/(controller|speaker)-monitor | Service/(controller|speaker)-monitor-service
    | PrometheusRule/""",
    re.VERBOSE,
)
"""The objects that Crier's Helm chart replaces."""
_IN_MANIFESTS: Final = re.compile(
    rf"{_IN_CHART_AND_MANIFESTS} | NetworkPolicy/(default-deny|controller) | Namespace/system", re.VERBOSE
)
"""The objects that Crier's manifests replace."""
_ONLY_IN_METALLB: Final = re.compile(
    r"""ClusterRole(Binding)?/speaker | Role(Binding)?/(pod-lister|prometheus-k8s) | ConfigMap/frr-startup
    | Service/webhook-service | Secret/webhook(-server)?-cert
    | ValidatingWebhookConfiguration/webhook-configuration
    | ServiceMonitor/(controller|speaker)-monitor | Service/(controller|speaker)-monitor-service
    | NetworkPolicy/(default-deny|controller) | CustomResourceDefinition/addresspools\.metallb\.io""",
    re.VERBOSE,
)
"""MetalLB's own objects that Crier's chart, its manifests or both lack."""
_FRR_K8S_STATE: Final = frozenset({"FRRNodeState", "BGPSessionState", "FRRConfiguration"})
"""The kinds that FRR-K8s or the speakers write at run time."""


@dataclass(frozen=True, slots=True, order=True)
class Deletion:
    """An object that the migration deletes."""

    kind: str
    """Kind of the object."""
    namespace: str
    """Its namespace; "" if it is cluster-scoped."""
    name: str
    """Its name."""
    origin: Origin
    """`metallb` and `frr-k8s` ship the object or write it; `user` stands for all other objects."""

    @property
    def title(self) -> str:
        return f"{self.kind} {self.namespace}{self.namespace and '/'}{self.name}"


def find_deletions(snapshot: Snapshot, tool: Tool, *, has_chart: bool, keeps_frr_k8s: bool) -> list[Deletion]:
    """Return the objects that the migration deletes.

    Args:
        has_chart: True if Crier is installed from its Helm chart, False for its manifests.
        keeps_frr_k8s: True if the migration protects the objects of FRR-K8s.
    """
    pruned = _list_pruned(snapshot, tool, has_chart=has_chart, keeps_frr_k8s=keeps_frr_k8s)
    # The migration deletes MetalLB's webhook configurations whatever the installer is.
    webhooks = (Deletion(each.kind, "", each.name, "metallb") for each in find_metallb_webhooks(snapshot))
    return sorted({each.title: each for each in (*pruned, *webhooks)}.values())


def _list_pruned(
    snapshot: Snapshot, tool: Tool, *, has_chart: bool, keeps_frr_k8s: bool
) -> Iterator[Deletion]:
    """Yield the members of the release that Crier does not replace, and the instances of deleted CRDs."""
    replaced = _IN_CHART if has_chart else _IN_MANIFESTS
    for member in snapshot.inventory.members:
        meta, short_name = member.metadata, _shorten(member, snapshot)
        if _is_protected(meta, tool) or replaced.fullmatch(short_name):
            continue
        origin: Origin = "metallb" if _ONLY_IN_METALLB.fullmatch(short_name) else "user"
        if re.search("frr-?k8s", meta.name) and member.kind not in _FRR_K8S_STATE:
            origin = "frr-k8s"
        if origin == "frr-k8s" and keeps_frr_k8s:
            continue
        if origin == "user" and tool is Tool.FLUX_KUSTOMIZATION:
            continue  # the migration replaces only MetalLB's part of the source
        yield Deletion(member.kind, meta.namespace, meta.name, origin)
        if member.kind == "CustomResourceDefinition":
            yield from (
                _describe_instance(each, snapshot) for each in snapshot.inventory.instances.get(meta.name, ())
            )


def _shorten(member: Member, snapshot: Snapshot) -> str:
    """Return "Kind/name" without the prefix that the chart or the manifests give their objects.

    In the release `lb`, the Deployment `lb-metallb-controller` becomes "Deployment/controller".  An
    object of another namespace gives "", which no pattern matches.  The workloads' ServiceAccounts can have
    any name, so both get the name of the main workload, which is `controller` if there is one.
    """
    meta, workload = member.metadata, snapshot.main_workload
    assert workload is not None
    if meta.namespace not in ("", snapshot.namespace):
        return ""
    accounts = {
        each.spec["template"]["spec"].get("serviceAccountName") for each in snapshot.workloads.values()
    }
    if member.kind == "ServiceAccount" and meta.name in accounts:
        return f"ServiceAccount/{workload.component}"
    if member.kind == "Namespace":
        return "Namespace/system" if meta.name == snapshot.namespace else ""
    release = workload.metadata.name.removesuffix(workload.component).removesuffix("-") or "metallb"
    prefix = rf"^(metallb-system:|{re.escape(release)}([-:]|$)|metallb-)"
    return f"{member.kind}/{re.sub(prefix, '', meta.name)}"


def _is_protected(meta: Metadata, tool: Tool) -> bool:
    """Return whether an object has the installer's annotation against pruning.  Argo CD's is a list."""
    name, value = PROTECTIONS[tool]
    return value in meta.annotations.get(name, "").replace(" ", "").split(",")


def _describe_instance(instance: Member, snapshot: Snapshot) -> Deletion:
    """Return the deletion of a custom resource, which Kubernetes deletes together with its CRD."""
    meta = instance.metadata
    is_written_by_user = f"{meta.namespace}/{meta.name}" in snapshot.related.user_frr_configurations
    origin: Origin = "frr-k8s" if instance.kind in _FRR_K8S_STATE and not is_written_by_user else "user"
    return Deletion(instance.kind, meta.namespace, meta.name, origin)
