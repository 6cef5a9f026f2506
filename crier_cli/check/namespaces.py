"""Reports the objects of the input whose namespace is in doubt, or does not exist in time."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from crier.kube import resources as api
from crier.ops.text import short_list
from crier_cli.check.manifests import Manifests, Source
from crier_cli.check.overlay import Target, list_targets
from crier_cli.check.preflight.snapshot import Snapshot


def find_other_namespace(manifests: Manifests, usual: str) -> Source | None:
    """Return the first of Crier's own objects if all that name a namespace agree on an unusual one."""
    kinds = (
        sources for kind, sources in manifests.sources.items() if kind.api_version.startswith("metallb.io/")
    )
    named = [each for sources in kinds for each in sources.values() if each.has_namespace]
    namespaces = {each.decoded.namespace for each in named}
    return named[0] if len(namespaces) == 1 and usual not in namespaces else None


def report_ambiguous_namespaces(manifests: Manifests, live: Snapshot) -> None:
    """Report each Service without a namespace that may be meant for another one than `default`.

    Call it if neither -n nor the context names one: the tool that applies the input may still have one.
    """
    elsewhere: dict[str, list[str]] = defaultdict(list)
    for service in live.services.values():
        if service.is_load_balancer and service.namespace != "default":
            elsewhere[service.name].append(service.key)
    for source, (resource, namespace, name) in list_targets(manifests, default_namespace=""):
        if resource is api.SERVICES and not namespace and name in elsewhere:
            cause = f"metadata: it names no namespace, and may be meant for {short_list(elsewhere[name])}"
            manifests.report(source, cause, "name the namespace with -n")


def report_late_namespaces(targets: Sequence[Target], live: Snapshot, manifests: Manifests) -> None:
    """Report each Service that comes before its new namespace."""
    missing = {each.key.name for each in targets if each.key.resource is api.NAMESPACES}
    missing -= live.namespace_labels.keys()
    for source, (resource, namespace, name) in targets:
        if resource is api.NAMESPACES:
            missing.discard(name)
        elif resource is api.SERVICES and namespace in missing:
            cause = (
                f"metadata.namespace: {namespace} does not exist yet, so the API server refuses the Service"
            )
            manifests.report(source, cause, "put the Namespace before it")
