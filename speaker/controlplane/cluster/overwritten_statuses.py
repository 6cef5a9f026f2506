"""Keeps the addresses of Services whose status another load balancer has overwritten.

If a second load balancer runs in the cluster, it and Crier's controller may overwrite each other's address in
`status.loadBalancer`, for hours.  The speaker's plans use the `restored` copy of such a Service, so that its
VIP stays announced meanwhile.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

from crier.election.own_addresses import find_status_addresses_in_pools
from crier.kube.model.pool import PoolIndex
from crier.kube.model.service import Service


class OverwrittenStatuses:
    """Remembers Crier's addresses of each Service, in case another load balancer overwrites its status."""

    def __init__(self) -> None:
        self.restored: dict[str, Service] = {}
        """Copies of the overwritten Services, with the addresses that Crier's controller wrote last."""
        self._written: dict[str, tuple[str, tuple[str, ...]]] = {}
        """For each Service, its UID and the addresses that the controller wrote last."""
        self._pools: PoolIndex | None = None

    def update(
        self, changed: Iterable[str], services: Mapping[str, Service], pools: PoolIndex | None
    ) -> set[str]:
        """Read the changed Services again.  Return their keys, and those that new pools may affect."""
        keys = {*changed}
        if pools is not self._pools:
            self._pools = pools
            without_known_address = services.keys() - self._written.keys()
            keys |= self.restored.keys() | without_known_address
        for key in keys:
            self.restored.pop(key, None)
            service = services.get(key)
            if service is None or not service.is_load_balancer:
                self._written.pop(key, None)
                continue
            uid, addresses = self._written.get(key, ("", ()))
            # The addresses in the status that lie in a pool are Crier's.  If there are none, use the
            # remembered ones, unless the Service was created anew, or the controller has taken them away.
            if own := find_status_addresses_in_pools(service, pools) if pools is not None else ():
                addresses = own
                self._written[key] = service.uid, own
            elif uid != service.uid or _is_released(service):
                self._written.pop(key, None)
                continue
            if addresses != service.ingress_ips:
                self.restored[key] = replace(service, ingress_ips=addresses)
        return keys


def _is_released(service: Service) -> bool:
    """Return whether the controller took the Service's addresses away.  It removes the annotation, too."""
    return not service.ingress_ips and not service.allocated_from
