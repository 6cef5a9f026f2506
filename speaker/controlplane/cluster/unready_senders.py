"""With `--egress`: lets speakers announce a Service whose pods send from its address, although none is ready.

A pod may need the replies to become ready.  Without this, no node would attract them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from crier.election.candidates import serving_endpoints
from crier.kube.model.egress import EgressMistake, read_egress
from crier.kube.model.endpoints import Endpoint, EndpointSlice
from crier.kube.model.service import Service

_ANYWHERE: Final = EndpointSlice(
    namespace="", name="", service_key="", endpoints=(Endpoint(("unknown",), "", ready=False, serving=True),)
)
"""An endpoint without a node makes all nodes candidates, also with the policy Local."""


class UnreadySenders:
    """Keeps Services with egress SNAT announced while they have no ready pod, so that replies arrive."""

    def __init__(self) -> None:
        self.slices: dict[str, tuple[EndpointSlice, ...]] = {}
        """The slices that replace those of such Services."""

    def update(
        self,
        changed: Iterable[str],
        services: Mapping[str, Service],
        slices: Mapping[str, tuple[EndpointSlice, ...]],
    ) -> None:
        for key in changed:
            self.slices.pop(key, None)
            own = slices.get(key, ())
            with suppress(EgressMistake):
                if key in services and read_egress(services[key]) and not any(serving_endpoints(own)):
                    self.slices[key] = (*own, _ANYWHERE)
