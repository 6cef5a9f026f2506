"""Maps the URL paths of the lab's small Kubernetes API server to resources."""

from __future__ import annotations

from dataclasses import dataclass

from lab.api.errors import no_such_path
from lab.api.kinds import Kinds, ResourceKind


@dataclass(frozen=True, slots=True)
class ResourcePath:
    """The resource that a path names.  If `name` is empty, it is a collection."""

    kind: ResourceKind
    version: str
    namespace: str
    name: str
    subresource: str


def parse_target(path: str, kinds: Kinds) -> ResourcePath:
    """Decode `/api/v1/...` or `/apis/<group>/<version>/...`.

    Raises:
        RefusedRequest: 404, there is no such path.
    """
    steps = [step for step in path.split("/") if step]
    match steps:
        case ["api", version, *rest]:
            group = ""
        case ["apis", group, version, *rest]:
            pass
        case _:
            raise no_such_path()
    namespace = ""
    # /namespaces/<name> and /namespaces/<name>/status name the Namespace itself, not an object in it
    if len(rest) >= 3 and rest[0] == "namespaces" and rest[2] != "status":
        namespace, rest = rest[1], rest[2:]
    if not 1 <= len(rest) <= 3:
        raise no_such_path()
    plural, name, subresource = [*rest, "", ""][:3]
    kind = kinds.find(group, version, plural)
    if kind is None or (namespace and not kind.namespaced):
        raise no_such_path()
    if name and kind.namespaced and not namespace:
        raise no_such_path()
    if subresource and not (subresource == "status" and kind.has_status):
        raise no_such_path()
    return ResourcePath(kind, version, namespace, name, subresource)
