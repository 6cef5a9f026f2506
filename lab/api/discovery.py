"""The discovery documents of the lab's small Kubernetes API server, in which kubectl finds resources."""

from __future__ import annotations

from typing import Final

from lab.api.errors import no_such_path
from lab.api.kinds import Kinds, ResourceKind
from lab.api.store import Object

VERSION: Final = {
    "major": "1", "minor": "32", "gitVersion": "v1.32.0-crier-lab", "gitCommit": "", "gitTreeState": "clean",
    "buildDate": "1970-01-01T00:00:00Z", "goVersion": "none", "compiler": "none", "platform": "linux/amd64",
}  # fmt: skip
OPENAPI_V2: Final = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf"
VERBS: Final = ("create", "delete", "get", "list", "patch", "update", "watch")


def api_versions() -> Object:
    return {"kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": []}


def api_groups(kinds: Kinds) -> Object:
    versions: dict[str, list[str]] = {}
    for kind in kinds:
        if kind.group:
            served = versions.setdefault(kind.group, [])
            served.extend(version for version in kind.versions if version not in served)
    groups = []
    for name, served in versions.items():
        listed = [{"groupVersion": f"{name}/{version}", "version": version} for version in served]
        groups.append({"name": name, "versions": listed, "preferredVersion": listed[0]})
    return {"kind": "APIGroupList", "apiVersion": "v1", "groups": groups}


def api_resources(kinds: Kinds, group: str, version: str) -> Object:
    """Return the resources of a group and version.  Raises RefusedRequest (404) if there is none."""
    resources = [
        resource
        for kind in kinds
        if kind.group == group and version in kind.versions
        for resource in _resources(kind)
    ]
    if not resources:
        raise no_such_path()
    group_version = f"{group}/{version}" if group else version
    return {
        "kind": "APIResourceList",
        "apiVersion": "v1",
        "groupVersion": group_version,
        "resources": resources,
    }


def _resources(kind: ResourceKind) -> list[Object]:
    resource: Object = {
        "name": kind.plural, "singularName": kind.kind.lower(), "namespaced": kind.namespaced,
        "kind": kind.kind, "verbs": list(VERBS), "shortNames": list(kind.short_names),
    }  # fmt: skip
    if not kind.has_status:
        return [resource]
    return [resource, {**resource, "name": f"{kind.plural}/status", "verbs": ["get", "patch", "update"]}]
