"""Decodes the fields that decide on which nodes a pod can run: node selector, node affinity and taints.

`crier/policy/scheduling.py` applies Kubernetes' rules to them.
"""

from __future__ import annotations

import msgspec


class Taint(msgspec.Struct, frozen=True, gc=False):
    """A taint of a node."""

    key: str = ""
    value: str | None = None
    effect: str = ""


class Toleration(msgspec.Struct, frozen=True, gc=False):
    """A toleration of a pod."""

    key: str | None = None
    operator: str | None = None
    value: str | None = None
    effect: str | None = None


class NodeRequirement(msgspec.Struct, frozen=True, gc=False):
    """An entry of `matchExpressions` in a node affinity."""

    key: str = ""
    operator: str = ""
    values: tuple[str, ...] | None = None


class _Term(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    match_expressions: tuple[NodeRequirement, ...] | None = None
    """`matchFields` is ignored: the DaemonSet controller sets it in each pod, to bind the pod to one node."""


class _Terms(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    node_selector_terms: tuple[_Term, ...] | None = None


class _NodeAffinity(msgspec.Struct, frozen=True, gc=False):
    required: _Terms | None = msgspec.field(
        default=None, name="requiredDuringSchedulingIgnoredDuringExecution"
    )


class Affinity(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    """The affinity of a pod, as far as it is about nodes."""

    node_affinity: _NodeAffinity | None = None


class Scheduling(msgspec.Struct, frozen=True, gc=False):
    """The fields of a pod that decide on which nodes it can run."""

    node_selector: dict[str, str] = {}
    affinity: Affinity = Affinity()
    tolerations: tuple[Toleration, ...] = ()
