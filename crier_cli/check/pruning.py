"""Names what a tool may delete or run beyond the input of a preview, which is therefore not judged.  No I/O.

Flux, Argo CD and others *prune*: they delete the objects that they have marked, once their source lacks them.
The input does not say which source it is, so each marked object that it lacks is in doubt.  Helm's own
deletions are predicted (`helm_releases.py`).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from crier.kube import resources as api
from crier.kube.model.errors import DecodeError
from crier.ops.text import short_list
from crier_cli.check.apply import mapping_at
from crier_cli.check.manifests import Manifests
from crier_cli.check.overlay import Target, name_member
from crier_cli.check.preflight.inventory import Member
from crier_cli.check.preflight.managers import Tool, find_tool, find_unsupported_manager
from crier_cli.check.preflight.snapshot import ObjectKey, Snapshot
from crier_cli.check.preflight.workloads import Metadata, decode_metadata

_HOOKS: Final = ("helm.sh/hook", "argocd.argoproj.io/hook")
_NAMES: Final = {Tool.FLUX_HELM_RELEASE: "Flux", Tool.FLUX_KUSTOMIZATION: "Flux", Tool.ARGO_CD: "Argo CD"}
_APPLY_SET: Final = "applyset.kubernetes.io/part-of"


def list_hooks(manifests: Manifests) -> Iterator[str]:
    """Yield the hooks of the input.  A tool creates and deletes them at times of its own."""
    for source in manifests.in_order:
        if not mapping_at(source.document, "metadata", "annotations").keys().isdisjoint(_HOOKS):
            yield f"{source.title}: it is a hook"


def list_prunable(
    live: Snapshot, targets: Iterable[Target], lb_class: str, *, is_chart: bool
) -> Iterator[str]:
    """Yield for each tool the objects that it may prune.  `is_chart`: the input is one rendered chart."""
    by_tool: dict[str, list[str]] = defaultdict(list)
    for key in _list_essential(live, lb_class) - {each.key for each in targets}:
        with suppress(DecodeError):
            metadata = decode_metadata(live.documents[key])
            if tool := _find_pruning_tool(metadata, is_chart=is_chart):
                by_tool[tool].append(name_member(Member(key.resource.kind, metadata)))
    for tool, titles in sorted(by_tool.items()):
        yield f"whether {tool} would prune {short_list(sorted(titles))}, which the input lacks"


def _list_essential(live: Snapshot, lb_class: str) -> set[ObjectKey]:
    """Return the objects whose deletion can cost a Service its address or its announcement."""
    served = [each for each in live.services.values() if each.is_served_by(lb_class)]
    namespaces = {live.namespace, *(each.namespace for each in served)}
    workloads = (each.metadata.name for each in (*live.workloads.values(), *live.further_workloads))
    essential = {
        *(ObjectKey(api.SERVICES, each.namespace, each.name) for each in served),
        *(ObjectKey(api.NAMESPACES, "", name) for name in namespaces),
        *(
            ObjectKey(kind, live.namespace, name)
            for name in workloads
            for kind in (api.DEPLOYMENTS, api.DAEMON_SETS)
        ),
    }
    return {key for key in live.documents if key in essential or key.resource.group == api.METALLB}


def _find_pruning_tool(metadata: Metadata, *, is_chart: bool) -> str:
    """Return the name of the tool that has marked an object for pruning, or ""."""
    marks = metadata.labels | metadata.annotations
    is_exempt = marks.get("kustomize.toolkit.fluxcd.io/prune") == "disabled"
    if is_exempt or "Prune=false" in marks.get("argocd.argoproj.io/sync-options", ""):
        return ""
    # A controller copies the marks of the object that owns this one, and both are deleted together.
    metadata = replace(metadata, owner_references=())
    tool = find_tool(metadata)
    if is_chart and tool is Tool.FLUX_HELM_RELEASE:
        return ""  # a chart's upgrade deletes only within its own release
    apply_set = "kubectl apply --prune" if _APPLY_SET in marks else ""
    return _NAMES.get(tool) or find_unsupported_manager(metadata, ()) or apply_set
