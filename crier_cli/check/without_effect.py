"""Finds what Kubernetes would accept in a manifest, but Crier would ignore.  For `crier check`; no I/O.

Examples are a misspelled kind or field, an annotation in the wrong place, and a variable that was not
substituted.  `Fields` and `Entries` are a YAML mapping and list that know the line of each key or entry.
`SET_BY_USERS` has the names of the annotations with which users configure a Service.
"""

from __future__ import annotations

import difflib
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from crier.kube.model.annotations import ALLOW_SHARED_IP, SET_BY_USERS
from crier.kube.resources import Resource
from crier.ops.text import escape_and_cut, find_unsubstituted_variable
from crier.policy.common_mistakes import OLD_CONFIG_MAP, OLD_CONFIG_MAP_FIX, is_config_map_format
from crier_cli.check.documents import Entries, Fields

_FIELDS: Final = (
    "externalIPs",
    "externalTrafficPolicy",
    "loadBalancerClass",
    "loadBalancerIP",
    "loadBalancerSourceRanges",
)
"""The fields of a Service's spec that concern a load balancer."""
MIN_SIMILARITY: Final = 0.8
"""How similar a wrong name must be to a right one (difflib's ratio) to count as its misspelling."""


class Remark(NamedTuple):
    """A warning about one line of a manifest."""

    line: int
    cause: str
    fix: str


def get_mapping(document: Any, *keys: str) -> Fields:
    """Return the mapping below these keys; an empty one if there is none."""
    for key in keys:
        document = document.get(key) if isinstance(document, dict) else None
    return document if isinstance(document, Fields) else Fields()


def find_old_configuration(document: Fields) -> Iterator[Remark]:
    """Find the ConfigMap that configured MetalLB up to 0.12.  Crier reads only custom resources."""
    data = get_mapping(document, "data")
    if document.get("kind") == "ConfigMap" and is_config_map_format(str(data.get("config"))):
        yield Remark(data.lines["config"], f"data.config: {OLD_CONFIG_MAP}", OLD_CONFIG_MAP_FIX)


def find_misspelled_type(document: Fields, checked: Iterable[Resource]) -> Iterator[Remark]:
    """Find an object that is skipped, although its `kind` and `apiVersion` are nearly those of a checked one.

    Other API groups have kinds of the same names, such as Knative's Service and Calico's BGPPeer.
    """
    # The keys are compared in lower case, because `apiversion` is a mistake to find, too.
    texts = ((key, value) for key, value in document.items() if isinstance(value, str))
    given = {key.lower(): (value[:100], document.lines[key]) for key, value in texts}
    (kind, line), (version, _) = given.get("kind", ("", 0)), given.get("apiversion", ("", 0))
    kinds = {resource.kind.lower(): resource for resource in checked}
    group = version.partition("/")[0].lower()
    for similar in difflib.get_close_matches(kind.lower(), kinds, n=1, cutoff=MIN_SIMILARITY):
        meant = kinds[similar]
        # Warn only if the object has no real API group, or one like the expected group.
        if "." not in group or difflib.get_close_matches(group, [meant.group], cutoff=MIN_SIMILARITY):
            shown = escape_and_cut(f"{version} {kind}".strip())
            cause = f"{shown} is not checked: its kind or apiVersion is wrong"
            yield Remark(line, cause, f"write apiVersion: {meant.api_version} and kind: {meant.kind}")


def find_service_mistakes(document: Fields) -> Iterator[Remark]:
    """Find wrong places and spellings in a Service.  With Helm, unknown fields are dropped silently."""
    spec, meta = get_mapping(document, "spec"), get_mapping(document, "metadata")
    annotations = get_mapping(meta, "annotations")
    if spec.get("type") != "LoadBalancer":
        for key in sorted(SET_BY_USERS & annotations.keys()):
            cause = f"{key} has no effect, because the type of the Service is not LoadBalancer"
            yield Remark(annotations.lines[key], cause, "set spec.type to LoadBalancer, or remove it")
        return
    for path, fields in (("", document), ("metadata.", meta), ("spec.", spec)):
        for key in fields:
            if fix := _correct_key(path, key):
                yield Remark(
                    fields.lines[key], f"{path}{escape_and_cut(key, 100)}: there is no such field", fix
                )


def _correct_key(path: str, key: str) -> str:
    """Return the fix for a key of a Service that is nearly right; "" for all others."""
    if key in SET_BY_USERS:
        return "move it to metadata.annotations"
    if key.lower() in ("annotation", "annotations") and path + key != "metadata.annotations":
        return "write metadata.annotations"
    spellings = {field.lower(): field for field in _FIELDS}
    # The cutoff is strict, so that a valid field such as `internalTrafficPolicy` is not reported.
    similar = difflib.get_close_matches(key[:100].lower(), spellings, n=1, cutoff=0.93)
    if not similar or path + key == f"spec.{spellings[similar[0]]}":
        return ""
    return f"write spec.{spellings[similar[0]]}"


def find_variables(document: Fields) -> Iterator[Remark]:
    """Find variables such as ${POOL} in the fields that Crier reads.  Print no value: it may be secret."""
    annotations = get_mapping(document, "metadata", "annotations")
    # `services.py` reports a variable in allow-shared-ip, so that annotation is skipped here.
    keys = (key for key in SET_BY_USERS & annotations.keys() if not key.endswith(ALLOW_SHARED_IP))
    values = [(key, annotations[key], annotations.lines[key]) for key in keys]
    for path, value, line in (*values, *_walk("spec", document.get("spec"), 0)):
        if isinstance(value, str) and find_unsubstituted_variable(value):
            cause = f"{escape_and_cut(path, 200)}: nothing has replaced the variable by its value"
            yield Remark(line, cause, "check the result of envsubst, or of the tool that replaces it")


def _walk(path: str, value: Any, line: int) -> Iterator[tuple[str, Any, int]]:
    """Yield the path, value and line of each scalar below a value."""
    if isinstance(value, Fields):
        for key, inner in value.items():
            yield from _walk(f"{path}.{key}", inner, value.lines.get(key, line))
    elif isinstance(value, Entries):
        for index, inner in enumerate(value):
            yield from _walk(f"{path}[{index}]", inner, value.lines[index])
    else:
        yield path, value, line
