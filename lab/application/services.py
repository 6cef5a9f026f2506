"""Defines the application's Services.  Each LoadBalancer Service exists twice, on two different nodes."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from lab.application.server import PORT
from lab.lan import NETWORK4, NETWORK6
from lab.rest import Object

APPS: Final = ("api", "dns", "web", "ingress")
"""Each has a pod on every node.  Those of `ingress` run nginx, which sends to those of `web`."""
HTTP_PORT: Final = 80
ECHO_PORT: Final = 7777
DNS_PORT: Final = 53
_HTTP: Final = (("TCP", HTTP_PORT),)


@dataclass(frozen=True, slots=True)
class AppService:
    """A Service that selects the pods of one of `APPS`."""

    name: str
    app: str
    ports: tuple[tuple[str, int], ...]
    """Protocol and number of each port."""
    owner: str = ""
    """The node that gets the VIP.  Empty for a ClusterIP Service."""
    policy: str = "Cluster"

    def manifest(self, family: str, vip: str = "") -> Object:
        labels = {"app.kubernetes.io/name": "ingress-nginx"} if self.app == "ingress" else {}
        metadata: Object = {"name": self.name, "labels": labels}
        spec: Object = {
            "selector": {"app": self.app},
            "ipFamilies": [family],
            "ports": [
                {"name": protocol.lower(), "protocol": protocol, "port": port, "targetPort": PORT}
                for protocol, port in self.ports
            ],
        }
        if self.owner:
            metadata["annotations"] = {"metallb.io/loadBalancerIPs": vip, "crier.dev/node": self.owner}
            spec |= {"type": "LoadBalancer", "externalTrafficPolicy": self.policy}
        return {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}


def list_services(owners: Iterable[str]) -> Iterator[AppService]:
    """Yield the ClusterIP Services, and a set of LoadBalancer Services for each of these nodes."""
    yield AppService("api", "api", _HTTP)
    yield AppService("dns", "dns", (("UDP", DNS_PORT),))
    yield AppService("web", "web", _HTTP)
    for owner in owners:
        yield AppService(f"plain-{owner}", "api", (*_HTTP, ("UDP", ECHO_PORT)), owner)
        yield AppService(f"local-{owner}", "api", _HTTP, owner, "Local")
        yield AppService(f"ingress-{owner}", "ingress", _HTTP, owner)
        yield AppService(f"local-ingress-{owner}", "ingress", _HTTP, owner, "Local")


def choose_vips(services: Iterable[AppService], nodes: Sequence[str], family: str) -> dict[str, str]:
    """Return VIPs for which MetalLB elects the wanted owners, by Service.  It has no other placement."""
    free = [
        str(NETWORK4[last] if family == "IPv4" else NETWORK6[int(str(last), 16)]) for last in range(200, 251)
    ]
    vips = {}
    for service in services:
        if service.owner:
            vips[service.name] = next(vip for vip in free if _elect_like_metallb(nodes, vip) == service.owner)
            free.remove(vips[service.name])
    return vips


def _elect_like_metallb(nodes: Sequence[str], vip: str) -> str:
    return min(nodes, key=lambda node: hashlib.sha256(f"{node}#{vip}".encode()).digest())
