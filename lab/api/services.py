"""Fills in the defaults, IP families and cluster IPs of Services, for the lab's small Kubernetes API server.

The cluster is dual-stack, and IPv4 is the first family.  Services get no node ports, because the lab does not
need them.
"""

from __future__ import annotations

import copy
import ipaddress
import random
from typing import Final

from lab.api import errors
from lab.api.store import Object

NETWORKS: Final = {
    "IPv4": ipaddress.ip_network("10.96.0.0/16"),
    "IPv6": ipaddress.ip_network("fd00:10:96::/112"),
}


class Services:
    """Fills in missing fields of Services, and assigns unique cluster IPs."""

    def __init__(self, *, rng: random.Random) -> None:
        self._rng = rng
        self._addresses: set[str] = set()

    def admit(self, new: Object, old: Object | None) -> None:
        """Fill in missing fields of `new` in place.

        Raises:
            RefusedRequest: 422, `loadBalancerClass` changed, or a Service of another type has an ingress.
        """
        spec = new["spec"] = copy.deepcopy(new.get("spec") or {})
        before = (old or {}).get("spec") or {}
        spec.setdefault("type", "ClusterIP")
        spec.setdefault("sessionAffinity", "None")
        spec.setdefault("internalTrafficPolicy", "Cluster")
        for port in spec.get("ports") or ():
            port.setdefault("protocol", "TCP")
            port.setdefault("targetPort", port["port"])
        is_load_balancer, was_load_balancer = (
            spec["type"] == "LoadBalancer",
            before.get("type") == "LoadBalancer",
        )
        if is_load_balancer:
            spec.setdefault("externalTrafficPolicy", "Cluster")
        elif was_load_balancer:
            spec.pop("externalTrafficPolicy", None)
            spec.pop("loadBalancerClass", None)
        if (
            is_load_balancer
            and was_load_balancer
            and spec.get("loadBalancerClass") != before.get("loadBalancerClass")
        ):
            raise _invalid(new, "spec.loadBalancerClass", "Invalid value: may not change once set")
        self._choose_addresses(spec, before)
        status = {"loadBalancer": {}, **(new.get("status") or {})}
        ingress = (status["loadBalancer"] or {}).get("ingress") or []
        if ingress and not (is_load_balancer or was_load_balancer):
            text = "Forbidden: may only be used when `spec.type` is 'LoadBalancer'"
            raise _invalid(new, "status.loadBalancer.ingress", text)
        # `ipMode` is VIP by default (KEP-1860)
        shown = [{"ipMode": "VIP", **entry} if entry.get("ip") else entry for entry in ingress]
        new["status"] = {**status, "loadBalancer": {"ingress": shown} if shown else {}}

    def _choose_addresses(self, spec: Object, before: Object) -> None:
        """Set IP families and cluster IPs.  Existing ones are not changed."""
        if spec["type"] == "ExternalName":
            return
        addresses = spec.get("clusterIPs") or [spec["clusterIP"]] if spec.get("clusterIP") else []
        addresses = [*(addresses or before.get("clusterIPs") or ())]
        families = list(spec.get("ipFamilies") or before.get("ipFamilies") or ["IPv4"])
        policy = spec.setdefault("ipFamilyPolicy", before.get("ipFamilyPolicy", "SingleStack"))
        if policy == "SingleStack":
            families = families[:1]
        elif len(families) == 1:
            families.append("IPv6" if families == ["IPv4"] else "IPv4")
        if addresses != ["None"]:
            addresses = [*addresses[: len(families)], *map(self._free_address, families[len(addresses) :])]
        spec.update(ipFamilies=families, clusterIP=addresses[0], clusterIPs=addresses)

    def _free_address(self, family: str) -> str:
        network = NETWORKS[family]
        while True:
            address = str(network[self._rng.randrange(1, network.num_addresses - 1)])
            if address not in self._addresses:
                return address

    def changed(self, old: Object | None, new: Object | None) -> None:
        self._addresses.difference_update(((old or {}).get("spec") or {}).get("clusterIPs") or ())
        self._addresses.update(((new or {}).get("spec") or {}).get("clusterIPs") or ())


def _invalid(service: Object, field: str, text: str) -> errors.RefusedRequest:
    return errors.invalid("", "Service", service["metadata"]["name"], ("FieldValueInvalid", field, text))
