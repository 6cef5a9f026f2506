"""Decides whether Kubernetes would run a pod of a DaemonSet on a node.

The rules are those of the DaemonSet controller: the node selector, the required node affinity and the taints.

Crier uses this to find the nodes on which its speaker, the pod of its DaemonSet, should run.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

REPELLING: Final = ("NoSchedule", "NoExecute")
"""Effects of taints that keep pods away from a node."""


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

    def tolerates(self, taint: Taint) -> bool:
        if self.effect and self.effect != taint.effect:
            return False
        if self.operator == "Exists":
            return not self.key or self.key == taint.key
        return self.key == taint.key and (self.value or "") == (taint.value or "")


class _Requirement(msgspec.Struct, frozen=True, gc=False):
    key: str = ""
    operator: str = ""
    values: tuple[str, ...] | None = None

    def matches(self, labels: Mapping[str, str]) -> bool:
        value, values = labels.get(self.key), self.values or ()
        match self.operator:
            case "In":
                return value in values
            case "NotIn":
                return value not in values
            case "Exists":
                return value is not None
            case "DoesNotExist":
                return value is None
            case "Gt" | "Lt":
                try:
                    above = int(value or "") - int(values[0])
                except (ValueError, IndexError):
                    return False
                return above > 0 if self.operator == "Gt" else above < 0
        return False


class _Term(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    match_expressions: tuple[_Requirement, ...] | None = None
    """The field `matchFields` is ignored, because it names the node of each pod."""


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

    def fits(self, labels: Mapping[str, str], taints: Iterable[Taint]) -> bool:
        """Return whether a pod with these fields can run on a node with these labels and taints."""
        if any(labels.get(key) != value for key, value in self.node_selector.items()):
            return False
        required = self.affinity.node_affinity.required if self.affinity.node_affinity else None
        terms = (required.node_selector_terms or ()) if required else ()
        # One term must match, and within that term all expressions.
        if terms and not any(
            all(each.matches(labels) for each in term.match_expressions or ()) for term in terms
        ):
            return False
        return all(
            any(each.tolerates(taint) for each in self.tolerations)
            for taint in taints
            if taint.effect in REPELLING
        )
