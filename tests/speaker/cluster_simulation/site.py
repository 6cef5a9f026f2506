"""Describes the place of a story: nodes on hosts and switches, the speakers' settings, and the Services."""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import Final

SIZES: Final = {
    (1, 1): 2,
    (2, 2): 20,
    (3, 3): 38,
    (4, 4): 18,
    (5, 6): 11,
    (7, 12): 3.5,
    (13, 20): 0.5,
    (21, 50): 0.1,
}
"""The weight of each range of sizes.  The cost of a story grows with the square of the size."""
MAX_BGP_SIZE: Final = 20
"""Limit for a site with failover by gossip.  Each speaker's bid makes all others review all members."""


@dataclass(frozen=True, slots=True)
class Site:
    """A cluster.  The clients, the API server and the gateway are attached to switch 0."""

    size: int = 3
    nodes_per_host: int = 1
    switches: int = 1
    has_guests: bool = False
    """True if each host has a further guest, whose broadcasts reach its nodes even without the switch."""
    has_gateway: bool = True
    wait: float = 5.0
    """`--connection-wait`."""
    has_persistence: bool = True
    has_bgp: bool = False
    """True if a BGPPeer has failover by gossip.  The clients use layer 2 all the same."""
    pod_start: float = 3.0
    """Seconds from the start of a pod until it is ready."""
    services: tuple[tuple[int, ...], ...] = ((0, 1, 2),)
    """For each Service, the numbers of the nodes of its pods."""

    @property
    def names(self) -> list[str]:
        return [f"n{number}" for number in range(self.size)]

    def find_host(self, node: int) -> int:
        return node // self.nodes_per_host

    def find_switch(self, node: int) -> int:
        return self.find_host(node) % self.switches

    def __str__(self) -> str:
        parts = (
            f"{self.size} nodes",
            self.nodes_per_host > 1 and f"{self.nodes_per_host} on each host",
            self.switches > 1 and "hosts on two switches in turn",
            self.has_guests and "other guests",
            not self.has_gateway and "no gateway",
            f"a wait of {self.wait:g} s",
            not self.has_persistence and "no persistence",
            self.has_bgp and "failover by gossip",
            f"pods start in {self.pod_start:g} s",
            *(f"s{number} has pods on {name_nodes(pods)}" for number, pods in enumerate(self.services)),
        )
        return ", ".join(filter(None, parts))


def name_nodes(numbers: tuple[int, ...]) -> str:
    return "+".join(f"n{number}" for number in numbers)


def draw_site(rng: random.Random, size: int | None = None) -> Site:
    """Draw a site; with `size`, one that has so many nodes."""
    drawn_size = rng.randint(*rng.choices(list(SIZES), list(SIZES.values()))[0])
    size = size or drawn_size
    pod_counts = [rng.randint(2, 5), *(rng.choice((1, 2, 3)) for _ in range(rng.randint(0, 2)))]
    return Site(
        size=size,
        nodes_per_host=rng.choice((1, 1, 1, 2, 2, 3) if size > 3 else (1, 1, 1, 1, 2)),
        switches=rng.choice((1, 1, 1, 2)),
        has_guests=rng.random() < 0.3,
        has_gateway=rng.random() < 0.8,
        wait=rng.choice((5.0, 5.0, 5.0, 5.0, 5.0, 10.0, 30.0)),
        has_persistence=rng.random() < 0.9,
        has_bgp=rng.random() < 0.2 and size <= MAX_BGP_SIZE,
        pod_start=rng.choice((2.0, 3.0, 3.0, 10.0, 10.0, 70.0)),
        services=tuple(tuple(sorted(rng.sample(range(size), min(size, count)))) for count in pod_counts),
    )
