"""Draws random Services for the comparison with kube-proxy, from a seed."""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from typing import Any, Final

from lab.lan import NETWORK4, NETWORK6
from lab.services import POD_NETWORKS
from tests.e2e.dead_nodes.servers import TARGET_PORTS
from tests.e2e.dead_nodes.services import FAMILIES, Endpoint, Pod, Port, Service

ZONES: Final = {"node-1": "east", "node-2": "west", "node-3": "east"}
VICTIM: Final = "node-3"
SOURCE_RANGES: Final = (
    *(str(NETWORK4), str(NETWORK6), *POD_NETWORKS),
    *(f"{NETWORK4[100]}/32", f"{NETWORK6[0x100]}/128"),  # the host on the LAN, without the nodes
    *("10.244.1.2/32", "fd00:244:1::2/128"),  # one of the pods
    *("192.0.2.0/24", "2001:db8::/64"),  # no client
)
TARGETS: Final[Sequence[int | str]] = (*TARGET_PORTS, "named", "named")
KINDS: Final = (
    {"type": "ClusterIP"},
    {"type": "LoadBalancer", "externalTrafficPolicy": "Cluster"},
    {"type": "LoadBalancer", "externalTrafficPolicy": "Local"},
)


def draw_services(seed: str, pods: Sequence[Pod], count: int) -> list[Service]:
    """Return Services that each have a ready pod on `VICTIM`.

    At least half of the ready pods are elsewhere, because the speakers avoid no majority that still replies.
    The first two have all pods and no further options, so that each seed needs a detour for each client.
    """
    rng = random.Random(seed)
    endpoints = tuple(map(Endpoint, pods))
    plain = [Service(f"plain-{number}", endpoints, (Port(80),), spec=KINDS[number]) for number in (1, 2)]
    return [*plain, *(_draw_service(rng, f"random-{number}", pods) for number in range(count - len(plain)))]


def _draw_service(rng: random.Random, name: str, pods: Sequence[Pod]) -> Service:
    spec: dict[str, Any] = dict(rng.choice(KINDS))
    if rng.random() < 0.2:
        spec["internalTrafficPolicy"] = "Local"
    if rng.random() < 0.15:
        spec["sessionAffinity"] = "ClientIP"
    if spec["type"] == "LoadBalancer" and rng.random() < 0.5:
        spec["loadBalancerSourceRanges"] = rng.sample(SOURCE_RANGES, rng.randint(1, 3))
    numbers = rng.sample([(80, "TCP"), (443, "TCP"), (443, "UDP"), (53, "UDP")], rng.randint(1, 2))
    ports = tuple(Port(*each, rng.choice(TARGETS)) for each in numbers)
    families = tuple(rng.sample(FAMILIES, rng.randint(1, 2)))
    return Service(name, _draw_endpoints(rng, pods), ports, families, spec)


def _draw_endpoints(rng: random.Random, pods: Sequence[Pod]) -> tuple[Endpoint, ...]:
    hinted = rng.choice([(), (), ("forZones",), ("forZones", "forNodes")])
    states = ["ready"] * 4 + ["unready", "terminating"]
    while True:
        endpoints = tuple(
            Endpoint(pod, rng.choice(states), _draw_hints(rng, pod, hinted), rng.choice(TARGET_PORTS[:2]))
            for pod in pods
            if rng.random() < 0.7
        )
        nodes = [each.pod.node for each in endpoints if each.state == "ready"]
        if 0 < nodes.count(VICTIM) <= len(nodes) / 2:
            return endpoints


def _draw_hints(rng: random.Random, pod: Pod, kinds: Sequence[str]) -> Mapping[str, Any] | None:
    """Return hints that mostly name the pod's own place.  One pod without hints turns them off for all."""
    if not kinds or rng.random() < 0.1:
        return None
    node = pod.node if rng.random() < 0.6 else rng.choice(sorted(ZONES))
    return {kind: [{"name": node if kind == "forNodes" else ZONES[node]}] for kind in kinds}
