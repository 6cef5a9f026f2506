"""Writes the steps of a migration from MetalLB to Crier: a shell script that `crier check --cluster` prints.

The steps are those of docs/install/migrating.md for the tool that installed MetalLB (kubectl, Helm, Flux or
Argo CD), with the user's own settings carried over.  `migration.differences` has these settings, each with
its `fate`, such as `RELAXED` for a resource limit that is too tight for Crier.  This module does no I/O.

A workload is MetalLB's controller Deployment or speaker DaemonSet, the two components.  `migration.release`
is the name of the Helm release, or "" if MetalLB came from manifests.  `make image` writes Crier's manifests
and chart into `dist/`.  The admission policies in them need Kubernetes 1.30.  `snapshot` is the cluster as it
was read, and `snapshot.inventory.members` are the objects that were installed together with MetalLB.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from crier.diagnosis.checks.webhooks import delete_command
from crier.inspect.surroundings import WEBHOOKS
from crier.ops.remedies import format_command, kubectl
from crier.ops.text import escape_and_cut
from crier_cli.check.preflight.carry_over import make_merge_patch, make_patches, make_values, render
from crier_cli.check.preflight.deletions import PROTECTIONS
from crier_cli.check.preflight.differences import Fate, list_changes
from crier_cli.check.preflight.managers import Tool, find_server_side_applier, find_unsupported_manager
from crier_cli.check.preflight.migration import Migration
from crier_cli.check.preflight.related_objects import EXCLUDED_INTERFACES
from crier_cli.check.preflight.settings import is_edited
from crier_cli.check.preflight.snapshot import Snapshot
from crier_cli.check.preflight.webhooks import find_metallb_webhooks
from crier_cli.check.preflight.workloads import Metadata, Workload
from crier_cli.common.flags import DEFAULT_NAMESPACE

KUSTOMIZATION: Final = "crier-migration"
"""The directory, and `VALUES` the file, into which the script writes the user's settings."""
VALUES: Final = "crier-values.yaml"
_CHART: Final = "dist/manifests/chart"
_CHART_FOR_FLUX: Final = "dist/manifests/metallb"
"""Crier's chart under MetalLB's name, because Flux uninstalls a release whose chart changes its name."""
_GUIDE: Final = "docs/install/migrating.md"


@dataclass(frozen=True, slots=True)
class Installation:
    """How MetalLB was installed, and how to migrate it."""

    tool: Tool = Tool.UNKNOWN
    """The installer.  `other` is a program for which there are no steps; `unknown` means no MetalLB workload
    was found.
    """
    version: str = ""
    """The tag of MetalLB's image."""
    release: str = ""
    """The name of the chart's release; "" for manifests."""
    steps: tuple[str, ...] = (f"# see {_GUIDE}#migrate",)
    """The lines of a shell script.  Comments say what to do by hand."""


def describe_installation(snapshot: Snapshot, migration: Migration) -> Installation:
    """Return how MetalLB was installed, with the steps that migrate it."""
    if (workload := snapshot.main_workload) is None:
        return Installation()
    steps = _Steps(snapshot, migration, workload).list_lines()
    return Installation(migration.tool, workload.tag, migration.release, tuple(steps))


class _Steps:
    """Writes the script for one migration."""

    def __init__(self, snapshot: Snapshot, migration: Migration, workload: Workload) -> None:
        self._snapshot, self._migration, self._workload = snapshot, migration, workload
        self._namespace = snapshot.namespace
        self._changes = {name: list(list_changes(each)) for name, each in migration.differences.items()}
        """For each component, the settings that the values or the kustomization must have."""
        self._values = self._make_values() if migration.release else {}
        self._kustomization = {} if migration.release else self._make_kustomization()

    def list_lines(self) -> Iterator[str]:
        """Yield the lines of the script."""
        if not self._migration.release and self._namespace != DEFAULT_NAMESPACE:
            yield _comment(f"first replace the namespace {DEFAULT_NAMESPACE} in dist/ by {self._namespace}")
        if self._migration.tool is Tool.FLUX_KUSTOMIZATION:
            yield _comment("first commit suspend: true and prune: false in the Kustomization")
        if self._migration.tool is Tool.ARGO_CD:
            yield _comment("first turn off automated sync in the Application")
        yield from _release_ca_bundle(self._snapshot.peers_crd)
        yield from self._protect_from_pruning()
        if self._values:
            yield from _write_file(VALUES, self._values)
        if self._kustomization:
            yield format_command("mkdir", "-p", KUSTOMIZATION)
            yield from _write_file(f"{KUSTOMIZATION}/kustomization.yaml", self._kustomization)
        yield from self._replace_metallb()
        yield from self._delete_webhooks()
        yield from self._relax_edited_limits()

    def _make_values(self) -> dict[str, Any]:
        values = make_values(self._changes)
        if self._migration.keeps_frr_k8s:
            # Use the FRR-K8s that runs already, and install no second one.
            values["frrk8s"] = {"enabled": False, "external": True}
        return values

    def _make_kustomization(self) -> dict[str, Any]:
        """Return the kustomization with the user's settings; {} if Crier's manifests need no change."""
        patches = make_patches(self._changes)
        # The user has changed the list of interfaces on which nothing is announced.
        if text := self._migration.edited_excludel2:
            operation = {"op": "replace", "path": "/data/excludel2.yaml", "value": text}
            target = {"kind": "ConfigMap", "name": EXCLUDED_INTERFACES}
            patches.append({"target": target, "patch": render([operation])})
        components = ["frr-k8s"] if self._migration.keeps_frr_k8s else []
        if not patches and not components:
            return {}
        if not self._snapshot.related.has_admission_policies:
            components.append("no-admission-policies")
        fields = {
            "apiVersion": "kustomize.config.k8s.io/v1beta1",
            "kind": "Kustomization",
            "resources": ["../dist/manifests/base"],
            "components": [f"../dist/manifests/components/{name}" for name in components],
            "patches": patches,
        }
        return {name: value for name, value in fields.items() if value}

    @property
    def _manifests(self) -> str:
        """The directory of the user's kustomization if there is one, or else Crier's released manifests."""
        if self._kustomization:
            return KUSTOMIZATION
        has_policies = self._snapshot.related.has_admission_policies
        return "dist/crier-base.yaml" if has_policies else "dist/crier-before-1.30.yaml"

    def _describe_source(self, chart: str = _CHART) -> str:
        """Return the words for what replaces MetalLB: Crier's manifests, or its chart with the values."""
        if not self._migration.release:
            return self._manifests
        return f"{chart} with your values and {VALUES}" if self._values else f"{chart} with your values"

    def _protect_from_pruning(self) -> Iterator[str]:
        """Yield the commands that annotate the objects of FRR-K8s, so that Helm, Flux or Argo CD keeps them.

        FRR-K8s runs the BGP sessions, and was installed together with MetalLB.  The installer would delete
        it, because Crier's chart and manifests do not contain it.

        `migration.protected` also lists custom resources that are not part of the release, and that
        Kubernetes would delete only together with their CRD.  Annotating the CRD saves them, so they are
        skipped here.
        """
        release_objects = {(each.kind, each.metadata.name) for each in self._snapshot.inventory.members}
        names_by_namespace: dict[str, list[str]] = defaultdict(list)
        for each in self._migration.protected:
            if (each.kind, each.name) in release_objects:
                names_by_namespace[each.namespace or self._namespace].append(
                    f"{each.kind.lower()}/{each.name}"
                )
        for namespace, object_names in names_by_namespace.items():
            annotation = "=".join(PROTECTIONS[self._migration.tool])
            yield kubectl(namespace, "annotate", "--overwrite", *object_names, annotation)

    def _replace_metallb(self) -> Iterator[str]:
        """Yield the commands that put Crier in MetalLB's place, or comments if that needs a commit to Git."""
        migration, source = self._migration, self._describe_source()
        # A release with the user's objects, or with another chart name, has MetalLB only as a dependency.
        # Crier's chart in its place would delete those objects.
        is_subchart = migration.deleted_user_objects or migration.parent_chart
        match migration.tool:
            case Tool.OPERATOR | Tool.OTHER:
                manager = find_unsupported_manager(
                    self._workload.metadata, self._snapshot.related.helm_charts
                )
                yield _comment(f"{manager} would undo the migration; see {_GUIDE}#other-managers")
                yield _comment(f"stop it without deleting anything, and then apply {source}")
            case Tool.HELM | Tool.FLUX_HELM_RELEASE if is_subchart:
                yield _comment("the release is of your own chart, so do not replace that chart")
                yield _comment(f"replace its dependency on MetalLB by {source}: {_GUIDE}#helm")
            case Tool.HELM:
                yield from self._upgrade_with_helm()
            case Tool.FLUX_HELM_RELEASE:
                # `flux_chart` is the name of the chart that is installed now.
                chart = _CHART if self._snapshot.related.flux_chart == "crier" else _CHART_FOR_FLUX
                yield _comment(f"commit {chart}: Flux uninstalls a release whose chart changes its name")
                source = self._describe_source(chart)
                yield _comment(f"point spec.chart of the same HelmRelease at {source}: {_GUIDE}#flux")
                yield _comment("in the same commit, set spec.upgrade.crds: Skip; the chart updates the CRDs")
            case Tool.FLUX_KUSTOMIZATION:
                yield _comment(
                    f"in one commit, replace MetalLB by {source}, and remove suspend: {_GUIDE}#flux"
                )
            case Tool.ARGO_CD:
                yield _comment(f"point the same Application at {source}: {_GUIDE}#argo-cd")
            case _:
                yield from self._apply_with_kubectl()

    def _delete_webhooks(self) -> Iterator[str]:
        """Yield the commands that delete MetalLB's webhook configurations, unless Helm deletes them."""
        tool, members = self._migration.tool, self._snapshot.inventory.members
        if WEBHOOKS in self._snapshot.surroundings.unread:  # they could not be listed
            yield _comment(f"afterwards, delete MetalLB's webhook configuration: {_GUIDE}#afterwards")
        is_helm = tool in (Tool.HELM, Tool.FLUX_HELM_RELEASE)
        pruned = {(each.kind, each.metadata.name) for each in members if is_helm}
        for webhook in find_metallb_webhooks(self._snapshot):
            if (webhook.kind, webhook.name) not in pruned:
                command = delete_command(webhook)
                is_scripted = tool in (Tool.KUBECTL, Tool.KUBECTL_SERVER_SIDE, Tool.HELM)
                yield command if is_scripted else _comment(f"afterwards: {command}")

    def _upgrade_with_helm(self) -> Iterator[str]:
        release, where = self._migration.release, ("--namespace", self._namespace)
        get_values = format_command("helm", "get", "values", release, *where, "--output", "yaml")
        yield f"test -f values.yaml || {get_values} > values.yaml"
        force = ("--force-conflicts",) if self._has_conflicts() else ()
        yield format_command("helm", "upgrade", release, _CHART, *where, *self._value_files, *force)

    def _has_conflicts(self) -> bool:
        """Return whether `helm upgrade` needs --force-conflicts.

        If Helm applies server-side, it refuses to change a field that somebody has set with kubectl.
        """
        return bool(find_server_side_applier(self._workload.metadata)) and any(
            is_edited(self._snapshot.workloads[component], each.setting)
            for component, differences in self._migration.differences.items()
            for each in differences
        )

    @property
    def _value_files(self) -> tuple[str, ...]:
        return ("-f", "values.yaml", "-f", VALUES) if self._values else ("-f", "values.yaml")

    def _apply_with_kubectl(self) -> Iterator[str]:
        source = ("-k" if self._kustomization else "-f", self._manifests)
        # MetalLB's chart was rendered with `helm template`, and then applied with kubectl.
        if release := self._migration.release:
            source = ("-f", "crier.yaml")
            yield _comment(f"values.yaml has the values of MetalLB's chart: {_GUIDE}#a-rendered-chart")
            version = () if self._snapshot.related.has_admission_policies else ("--kube-version", "1.29.0")
            where = ("--namespace", self._namespace)
            yield (
                format_command("helm", "template", release, _CHART, *where, *version, *self._value_files)
                + " > crier.yaml"
            )
        # After a server-side apply, only the same field manager can remove MetalLB's fields.
        if manager := find_server_side_applier(self._workload.metadata):
            server_side = "--server-side", "--force-conflicts", f"--field-manager={manager}"
            apply = format_command("kubectl", "apply", *server_side, *source)
            yield f"{apply} --dry-run=server && {apply}"
        else:
            yield format_command("kubectl", "apply", *source)

    def _relax_edited_limits(self) -> Iterator[str]:
        """Yield patches that raise or remove the resource limits which were set by hand and are too tight for
        Crier.  An installer would leave them, because it removes only its own fields.
        """
        for component, differences in self._migration.differences.items():
            workload = self._snapshot.workloads[component]
            relaxed = (each for each in differences if each.fate is Fate.RELAXED)
            edited = (each for each in relaxed if is_edited(workload, each.setting))
            if limits := list(list_changes(edited)):
                patch = json.dumps(make_merge_patch(component, limits))
                yield kubectl(
                    self._namespace, "patch", workload.kind.lower(), workload.metadata.name, "--patch", patch
                )


def _comment(text: str) -> str:
    return f"# {escape_and_cut(text)}"


def _write_file(name: str, document: object) -> Iterator[str]:
    """Yield a here-document.  YAML indents all but the top-level keys, so no text can end it early."""
    yield f"cat > {name} <<'EOF'"
    yield from render(document).splitlines()
    yield "EOF"


def _release_ca_bundle(crd: Metadata | None) -> Iterator[str]:
    """Yield the command that drops the field manager of the `caBundle` in MetalLB's BGPPeer CRD.

    While MetalLB's controller owns that field, a server-side apply cannot remove the CRD's conversion
    webhook.
    """
    if crd is None or not any(each.operation == "Apply" for each in crd.managed_fields):
        return
    # Go backwards, because each removal shifts the later indexes.
    for index, entry in reversed(list(enumerate(crd.managed_fields))):
        if entry.operation == "Update" and entry.owns("caBundle"):
            path = f"/metadata/managedFields/{index}"
            patch = [
                {"op": "test", "path": f"{path}/manager", "value": entry.manager},
                {"op": "remove", "path": path},
            ]
            yield format_command(
                "kubectl", "patch", "crd", crd.name, "--type=json", "--patch", json.dumps(patch)
            )
