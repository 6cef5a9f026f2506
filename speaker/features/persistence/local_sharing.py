"""Finds the Services with `crier.dev/share-local` whose packets this node cannot bring to their pods.

That annotation lets Services with externalTrafficPolicy Local share a VIP although their pods run on
different nodes.  The VIP's owner, which replies to ARP, must then forward each port to the nodes with the
pods of that port's Service.  That needs `--balance`, and a tested layer 2 path to those nodes.  The `L2Plan`
lists all Services.  Each problem becomes a Kubernetes Event.  Does no I/O.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Iterator, Mapping
from typing import Final, NamedTuple

from crier.kube.model.annotations import BALANCE_ANNOTATION
from crier.kube.model.service import Service
from crier.ops.text import short_list
from speaker.controlplane.l2.plan import L2Plan, PlannedService
from speaker.features.persistence.kernel.shares import Weights

REVIEW_INTERVAL: Final = 5.0
"""Seconds between two reviews, the calls of `find_new_problems`."""
REVIEWS_BEFORE_REPORT: Final = 3
"""Number of reviews in a row after which a problem is reported.  A speaker's start causes a short one."""


class NodeState(NamedTuple):
    """What this node announces, and whether it can forward packets."""

    name: str
    in_layer2: Container[str]
    """The Services that this node announces in layer 2."""
    in_bgp: Container[str]
    has_program: bool
    """True if the BPF program that forwards packets to other nodes works."""
    find_weights: Callable[[str], Weights] | None
    """Returns the nodes that get a Service's new flows; None without `--balance`."""


class LocalSharing:
    """Reviews the Services with `crier.dev/share-local`, and reports those that this node cannot serve."""

    def __init__(self) -> None:
        self._plan = L2Plan()
        self._groups: list[list[PlannedService]] = []
        """The Services with the annotation, grouped by the VIP that they share."""
        self._reviews: Counter[tuple[str, str]] = Counter()
        """For each Service and problem text, the number of reviews in a row that have found it."""

    def find_new_problems(self, plan: L2Plan, node: NodeState) -> list[tuple[Service, str]]:
        """Return the problems that are new and have lasted."""
        # The old and the new version of each changed Service; one is None if it was added or deleted.
        changed = (each for _, *versions in plan.list_changes(self._plan) for each in versions if each)
        if any(each.service.shares_local for each in changed):
            self._groups = _group_by_address(plan.services)
        self._plan = plan
        found = (problem for group in self._groups for problem in _find_problems(group, node))
        self._reviews = Counter({problem: self._reviews[problem] + 1 for problem in found})
        return [
            (plan.services[key].service, why)
            for (key, why), count in self._reviews.items()
            if count == REVIEWS_BEFORE_REPORT
        ]


def _group_by_address(services: Mapping[str, PlannedService]) -> list[list[PlannedService]]:
    groups: dict[str, list[PlannedService]] = {}
    for planned in services.values():
        for address in planned.addresses if planned.service.shares_local else ():
            groups.setdefault(address, []).append(planned)
    return [group for group in groups.values() if len(group) > 1]


def _find_problems(group: list[PlannedService], node: NodeState) -> Iterator[tuple[str, str]]:
    """Yield the key and the problem of each Service with the policy Local that this node cannot serve."""
    is_routed = any(each.service.key in node.in_bgp for each in group)
    is_owner = any(each.service.key in node.in_layer2 for each in group)
    for each in (each for each in group if each.service.has_local_policy):
        if is_routed:
            yield (
                each.service.key,
                "BGP routes all ports of an address alike; use a pool that has only layer 2",
            )
        elif is_owner and (why := _explain_owner(each, node)):
            yield each.service.key, why


def _explain_owner(planned: PlannedService, node: NodeState) -> str:
    """Return why this node, which owns the VIP, cannot forward a Service's packets; "" if it can."""
    if node.find_weights is None:
        return f"the speaker of {node.name} runs without --balance; add the component balance"
    if planned.service.refuses_balance:
        return f"it has {BALANCE_ANNOTATION}: false; remove that"
    if not node.has_program:
        return f"{node.name} has the address, but no working BPF program; see crier doctor"
    # With the policy Local, `only_on` has the nodes with the Service's endpoints.
    with_pods = planned.vips[0].only_on if planned.vips else None
    if with_pods and node.name not in with_pods and not node.find_weights(planned.service.key):
        causes = "it is drained, or lacks --balance, the BPF program or a path"
        return f"{node.name} cannot pass them to {short_list(with_pods)}: {causes}; see crier doctor"
    return ""
