"""With `--egress`: lets speakers announce a Service whose pods send from its address, although none is ready.

Egress translates the source address of the pods' outgoing connections to the Service's VIP (SNAT).  A pod may
need the replies to become ready.  But speakers announce only Services with a usable endpoint, so no node
would attract the replies.  This module adds an artificial endpoint to such Services.
"""

from __future__ import annotations

from collections import ChainMap
from contextlib import suppress
from dataclasses import replace
from typing import Final

from crier.election.cluster_state import ClusterView
from crier.kube.model.egress import EgressMistake, read_egress
from crier.kube.model.endpoints import Endpoint, EndpointSlice, has_usable_endpoint

_ANYWHERE: Final = EndpointSlice(
    namespace="", name="", service_key="", endpoints=(Endpoint(("unknown",), "", ready=False, serving=True),)
)
"""The artificial endpoint.

It names no node, so every node may announce the VIP, even with the policy Local.
"""


class UnreadySenders:
    """Keeps Services with egress SNAT announced while they have no ready pod, so that replies arrive."""

    def __init__(self) -> None:
        self._slices: dict[str, tuple[EndpointSlice, ...]] = {}
        """The slices that replace those of such Services."""
        self._view_number: int | None = None

    def add_endpoints(self, view: ClusterView) -> ClusterView:
        """Return the view with the artificial endpoints.  An invalid egress annotation counts as none."""
        # Views are numbered snapshots of the cluster.  None: the changes are unknown, so check all Services.
        changed = view.changed_services(self._view_number)
        self._view_number = view.number
        for key in view.services.keys() | self._slices.keys() if changed is None else changed:
            self._slices.pop(key, None)
            service, slices = view.services.get(key), view.slices.get(key, ())
            with suppress(EgressMistake):
                if service is not None and read_egress(service) and not has_usable_endpoint(slices):
                    self._slices[key] = (*slices, _ANYWHERE)
        if not self._slices:
            return view
        return replace(view, slices=ChainMap(self._slices.copy(), view.slices))  # type: ignore[arg-type]
