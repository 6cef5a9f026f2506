"""Tells which changes can end an *idle* plan: one with nothing to do until a pod gets ready.  Does no I/O.

That is the plan for a node that stays off for weeks, also if it had the only pod of a Service.  Meanwhile the
changes of all other Services must not cost a new plan.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Mapping

from crier.kube.model.endpoints import EndpointNodes
from crier.kube.model.service import Service
from speaker.features.dead_nodes.plan import Plan
from speaker.features.dead_nodes.port_pods import Inputs


def is_idle(plan: Plan, inputs: Inputs) -> bool:
    awaits_decision = bool(plan.ports) and any(each.awaits_decision for each in inputs.phases.values())
    return not (awaits_decision or plan.substitutes or any(pods.remaining for pods in plan.ports.values()))


class IdlePlanInputs:
    """The objects on which an idle plan depends: those of the Services that have or had a gone pod."""

    def __init__(self, plan: Plan, inputs: Inputs, slices: Mapping[str, EndpointNodes]) -> None:
        """`slices`: those of `inputs`, by their keys."""
        self._gone_nodes = set(map(hash, inputs.phases))
        self._services = {key.service: inputs.services.get(key.service) for key in plan.ports}
        self._slices = {key: each for key, each in slices.items() if self._matters(each)}
        for each in self._slices.values():
            self._services[each.service_key] = inputs.services.get(each.service_key)

    def _matters(self, endpoint_slice: EndpointNodes) -> bool:
        has_gone_pod = not self._gone_nodes.isdisjoint(array("q", endpoint_slice.ready))
        return has_gone_pod or endpoint_slice.service_key in self._services

    def have_changed(
        self,
        find_service: Callable[[str], Service | None],
        slices: Mapping[str, EndpointNodes],
        changed_slices: Iterable[str],
    ) -> bool:
        """Compare them with the present objects.  The caller must pass the key of each changed slice once."""
        return any(find_service(key) is not each for key, each in self._services.items()) or any(
            key in self._slices or (key in slices and self._matters(slices[key])) for key in changed_slices
        )
