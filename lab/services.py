"""Defines the Services and address pools of the lab, the simulated cluster for tests and the demo."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Literal, TypeAlias

from crier.kube.model.annotations import GOSSIP_FAILOVER_ANNOTATION
from lab.errors import LabError

NAMESPACE: Final = "default"
POOL: Final = ("172.30.0.200-172.30.0.250", "fd00:c71e:7::200-fd00:c71e:7::250")
ROUTED_POOL: Final = ("198.51.100.1-198.51.100.50", "fd00:c71e:9::1-fd00:c71e:9::50")
ROUTED_NETWORKS: Final = ("198.51.100.0/24", "fd00:c71e:9::/64")
"""The networks of `ROUTED_POOL`.  They are not on the LAN, so clients reach them only through the router."""
POD_NETWORKS: Final = ("10.244.0.0/16", "fd00:244::/32")
"""The addresses of the pods that have a network namespace of their own."""
BFD: Final = (50, 3)
"""The BFD interval in milliseconds, and the multiplier."""
BgpFailover: TypeAlias = Literal["bfd", "gossip", "hold-time"]
"""What makes the router drop a dead node."""


@dataclass(frozen=True, slots=True)
class ServicePort:
    name: str
    protocol: str
    """`TCP` or `UDP`."""
    port: int
    target: int
    """Port of the backends, which listen on the address of their node."""


@dataclass(frozen=True, slots=True)
class LabService:
    """A LoadBalancer Service whose backends run on every node of the lab."""

    name: str
    families: tuple[str, ...]
    """`IPv4`, `IPv6`, or both in order of preference."""
    ports: tuple[ServicePort, ...]
    policy: str
    """The externalTrafficPolicy."""
    summary: str
    any_pod: bool = field(default=False, kw_only=True)
    """If True, no node prefers its own pods, also without `ClusterSettings.pod_failover`."""

    @property
    def key(self) -> str:
        return f"{NAMESPACE}/{self.name}"

    def port(self, protocol: str) -> int | None:
        return next((port.port for port in self.ports if port.protocol == protocol), None)

    def manifest(self, *, prefer_same_node: bool) -> dict[str, Any]:
        """Return the Service.

        Args:
            prefer_same_node: let each node prefer its own pods.  Then a client measures only the failover of
                the VIP, and not the failure of a pod on another node.
        """
        spec: dict[str, Any] = {
            "type": "LoadBalancer",
            "selector": {"app": self.name},
            "externalTrafficPolicy": self.policy,
            "ipFamilyPolicy": "SingleStack" if len(self.families) == 1 else "RequireDualStack",
            "ipFamilies": list(self.families),
            "ports": [
                {"name": p.name, "protocol": p.protocol, "port": p.port, "targetPort": p.target}
                for p in self.ports
            ],
        }
        if prefer_same_node and self.policy == "Cluster":
            spec["trafficDistribution"] = "PreferSameNode"
        return {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": self.name, "namespace": NAMESPACE},
            "spec": spec,
        }


CATALOGUE: Final = {
    service.name: service
    for service in (
        LabService(
            "web",
            ("IPv4",),
            (ServicePort("http", "TCP", 80, 8080), ServicePort("probe", "UDP", 8000, 9080)),
            "Cluster",
            "TCP and UDP, IPv4, any node may serve",
        ),
        LabService(
            "voice",
            ("IPv4",),
            (ServicePort("sip", "UDP", 5060, 9060),),
            "Local",
            "UDP, IPv4, the source is kept",
        ),
        LabService(
            "web6",
            ("IPv6",),
            (ServicePort("http", "TCP", 80, 8086), ServicePort("probe", "UDP", 8000, 9086)),
            "Cluster",
            "TCP and UDP, IPv6 only",
        ),
        LabService(
            "dual",
            ("IPv4", "IPv6"),
            (ServicePort("http", "TCP", 80, 8087), ServicePort("probe", "UDP", 8000, 9087)),
            "Cluster",
            "TCP and UDP, both families",
        ),
    )
}
DEFAULT: Final = ("web", "voice", "web6")


def parse_services(text: str) -> tuple[LabService, ...]:
    """Parse names of Services, separated by commas.  Raises LabError for an unknown or repeated name."""
    names = [name.strip() for name in text.split(",")]
    for name in names:
        if name not in CATALOGUE:
            raise LabError(f"{name!r} is none of {', '.join(CATALOGUE)}")
        if names.count(name) > 1:
            raise LabError(f"{name!r} is named twice")
    return tuple(CATALOGUE[name] for name in names)


def routed_manifests(
    system_namespace: str, *, router: str, router_asn: int, asn: int, failover: BgpFailover
) -> list[dict[str, Any]]:
    """Return the objects that announce `ROUTED_POOL` to a router."""
    peer = {"myASN": asn, "peerASN": router_asn, "peerAddress": router}
    # MetalLB's native mode, which has only the hold time, refuses IPv6 and the other fields.
    pool = [each for each in ROUTED_POOL if failover != "hold-time" or ":" not in each]
    if failover != "hold-time":
        peer |= {"dualStackAddressFamily": True, "connectTime": "1s"}
    specs: list[tuple[str, str, dict[str, Any]]] = [("v1beta1", "IPAddressPool", {"addresses": pool})]
    if failover == "bfd":
        interval, multiplier = BFD
        profile = {"receiveInterval": interval, "transmitInterval": interval, "detectMultiplier": multiplier}
        specs.append(("v1beta1", "BFDProfile", profile))
        peer["bfdProfile"] = "router"
    specs += [("v1beta2", "BGPPeer", peer), ("v1beta1", "BGPAdvertisement", {"ipAddressPools": ["router"]})]
    annotated = {"annotations": {GOSSIP_FAILOVER_ANNOTATION: "true"}} if failover == "gossip" else {}
    return [
        {
            "apiVersion": f"metallb.io/{version}",
            "kind": kind,
            "metadata": {
                "name": "router",
                "namespace": system_namespace,
                **(annotated if spec is peer else {}),
            },
            "spec": spec,
        }
        for version, kind, spec in specs
    ]


def pool_manifests(system_namespace: str, interfaces: Sequence[str] = ()) -> list[dict[str, Any]]:
    """Return the address pool `POOL` and its L2Advertisement.

    Without `interfaces`, all interfaces are used.
    """
    return [
        {
            "apiVersion": "metallb.io/v1beta1",
            "kind": "IPAddressPool",
            "metadata": {"name": "lan", "namespace": system_namespace},
            "spec": {"addresses": list(POOL)},
        },
        {
            "apiVersion": "metallb.io/v1beta1",
            "kind": "L2Advertisement",
            "metadata": {"name": "lan", "namespace": system_namespace},
            "spec": {"ipAddressPools": ["lan"], **({"interfaces": list(interfaces)} if interfaces else {})},
        },
    ]
