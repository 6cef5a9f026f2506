"""With `--egress`: lets speakers announce a Service whose pods send from its address, although none is ready.

Egress translates the source address of the pods' outgoing connections to the Service's VIP (SNAT).  A pod may
need the replies to become ready.  But speakers announce only Services with a serving endpoint, so no node
would attract the replies.  This module adds an artificial endpoint to such Services.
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
"""The artificial endpoint.

It names no node, so every node may announce the VIP, even with the policy Local.
"""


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
        """Check the `changed` Services, given as `namespace/name`, again.  An invalid egress annotation
        counts as none.
        """
        for key in changed:
            self.slices.pop(key, None)
            own = slices.get(key, ())
            with suppress(EgressMistake):
                if key in services and read_egress(services[key]) and not any(serving_endpoints(own)):
                    self.slices[key] = (*own, _ANYWHERE)
