"""An index that finds the Services whose selectors match a pod, without comparing the pod with every Service.

Egress (the SNAT of a Service's pods to its address) needs this for each pod of a node, and `crier check` for
each workload.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import NamedTuple


class _Entry[Value](NamedTuple):
    order: int
    selector: Mapping[str, str]
    value: Value


class SelectorIndex[Value]:
    """Maps selectors to values, such as Services.  Each is filed under its namespace and its first label."""

    def __init__(self) -> None:
        self._by_label: dict[tuple[str, tuple[str, str]], list[_Entry[Value]]] = defaultdict(list)
        self._count = 0

    def add(self, namespace: str, selector: Mapping[str, str], value: Value) -> None:
        """Add a value.  `selector` needs at least one label."""
        self._by_label[namespace, min(selector.items())].append(_Entry(self._count, selector, value))
        self._count += 1

    def find(self, namespace: str, labels: Mapping[str, str]) -> list[Value]:
        """Return the values whose selectors match these labels, in the order in which they were added."""
        # A selector can only match if the pod has the label under which it is filed.
        similar = (each for label in labels.items() for each in self._by_label.get((namespace, label), ()))
        matching = [each for each in similar if each.selector.items() <= labels.items()]
        return [each.value for each in sorted(matching, key=lambda each: each.order)]
