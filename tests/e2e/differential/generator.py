"""Draws a cluster from a seed: nodes, pools and Services as people write them.

Pools are small and names few, so that Services compete for addresses and share them.
"""

import random
from dataclasses import dataclass
from ipaddress import ip_address

NAMESPACES = ("default", "mail", "shop")
PEER = "192.168.1.1"
PORTS = ((80, "TCP"), (443, "TCP"), (25, "TCP"), (53, "TCP"), (53, "UDP"), (5060, "UDP"))
POD_NETWORKS = ("10.244", "192.168")
"""flannel's default, and Calico's, which covers the nodes' LAN 192.168.1.0/24."""
IPV4_BLOCKS = (
    *("192.168.1.200", "192.168.1.240", "192.168.1.100", "203.0.113.8"),
    "192.168.1.252",  # has the broadcast address
    "192.168.1.0",  # has the network address and the BGP peer
    "192.168.1.8",  # has nodes
    "192.168.2.48",  # a second LAN, in a pod range of Calico's default
    "10.244.1.16",  # in a pod range of flannel's default
    "10.96.0.0",  # has a cluster IP
)
IPV6_BLOCKS = ("2001:db8:1::", "2001:db8:1::a0", "2001:db8:2::f0", "fd00:244:1::")
"""The first addresses of blocks of four."""


@dataclass
class Generated:
    tiers: dict
    """The label `tier` of each namespace."""
    nodes: list
    pools: list
    offers: dict
    """The addresses of each pool, by IP version."""
    has_peer: bool
    services: list
    newcomers: list
    """Services that each controller gets one at a time, on top of the others."""


def generate(seed):
    return _Generator(random.Random(seed)).cluster()


class _Generator:
    def __init__(self, rng):
        self.rng = rng
        self.blocks = {
            4: rng.sample(IPV4_BLOCKS, len(IPV4_BLOCKS)),
            6: rng.sample(IPV6_BLOCKS, len(IPV6_BLOCKS)),
        }
        self.offers = {}
        self.is_dual = self.chance(0.5)
        self.sharing, self.local = rng.choice((0.2, 0.5, 0.9)), rng.choice((0.2, 0.7))

    def chance(self, probability):
        return self.rng.random() < probability

    def cluster(self):
        rng = self.rng
        pod_network = rng.choice(POD_NETWORKS)
        return Generated(
            tiers={name: rng.choice(("gold", "silver")) for name in NAMESPACES},
            nodes=[self.node(number, pod_network) for number in range(rng.randint(2, 3))],
            pools=[
                self.pool(name) for name in rng.sample(("lan", "dmz", "public", "team"), rng.randint(1, 4))
            ],
            offers=self.offers,
            has_peer=self.chance(0.3),
            services=[self.service(f"old-{number}") for number in range(rng.randint(3, 12))],
            newcomers=[self.service(f"new-{number}", may_be_other=False) for number in range(4)],
        )

    def node(self, number, pod_network):
        families = 2 if self.is_dual else 1
        ranges = [f"{pod_network}.{number}.0/24", f"fd00:244:{number}::/64"][:families]
        addresses = [f"192.168.1.{10 + number}", f"2001:db8:1::1{number}"][:families]
        return {
            "metadata": {"name": f"node-{number}"},
            "spec": {"podCIDR": ranges[0], "podCIDRs": ranges},
            "status": {"addresses": [{"type": "InternalIP", "address": each} for each in addresses]},
        }

    def pool(self, name):
        rng = self.rng
        versions = rng.choice(((4, 6), (4, 6), (6, 4), (4,), (6,)) if self.is_dual else ((4,), (4, 4)))
        spec, self.offers[name] = {"addresses": []}, {4: [], 6: []}
        for version in versions:
            first = ip_address(self.blocks[version].pop())
            bits = first.max_prefixlen
            text, size = rng.choice(
                (
                    (f"{first}/{bits - 2}", 4),
                    (f"{first + 1}/{bits - 2}", 4),
                    (f"{first}-{first + 3}", 4),
                    (f"{first} - {first + 2}".upper(), 3),
                    (f"{first.exploded}/{bits}", 1),
                )
            )
            spec["addresses"].append(text)
            self.offers[name][version] += [str(first + offset) for offset in range(size)]
        if self.chance(0.15):
            spec["autoAssign"] = False
        if self.chance(0.3):
            spec["avoidBuggyIPs"] = True
        if self.chance(0.4):
            spec["serviceAllocation"] = self.allocation()
        return {"metadata": {"name": name}, "spec": spec}

    def allocation(self):
        rng = self.rng
        expression = {"key": "app", "operator": rng.choice(("In", "NotIn")), "values": ["dns"]}
        fields = {
            "priority": rng.choice((0, 10, 10, 50)),
            "namespaces": rng.sample((*NAMESPACES, "gone"), 2),
            "namespaceSelectors": [{"matchLabels": {"tier": rng.choice(("gold", "silver"))}}],
            "serviceSelectors": [
                rng.choice(({"matchLabels": {"app": "web"}}, {"matchExpressions": [expression]}, {}))
            ],
        }
        return {name: value for name, value in fields.items() if self.chance(0.45)}

    def service(self, name, *, may_be_other=True):
        rng = self.rng
        labels = {"app": rng.choice(("web", "web", "dns"))}
        ports = rng.sample(PORTS, rng.choice((1, 1, 2)))
        spec = {
            "ports": [
                {"name": f"{kind}-{port}".lower(), "port": port, "protocol": kind} for port, kind in ports
            ]
        }
        metadata = {"name": name, "namespace": rng.choice(NAMESPACES), "labels": labels}
        if self.chance(0.9):
            spec["selector"] = labels
        pool = rng.choice(sorted(self.offers))
        versions = self.add_families(spec)
        addresses = [rng.choice(self.offers[pool][each]) for each in versions if self.offers[pool][each]]
        if may_be_other and self.chance(0.1):
            return {"metadata": metadata, "spec": spec | {"externalIPs": addresses}}
        spec |= {
            "type": "LoadBalancer",
            "externalTrafficPolicy": "Local" if self.chance(self.local) else "Cluster",
        }
        if may_be_other and self.chance(0.05):
            spec["loadBalancerClass"] = "example.org/other"
        prefix = rng.choice(("metallb.io/", "metallb.io/", "metallb.universe.tf/"))
        metadata["annotations"] = {
            prefix + key: value for key, value in self.add_requests(spec, pool, addresses)
        }
        return {"metadata": metadata, "spec": spec}

    def add_families(self, spec):
        """Set the IP families of a Service, and return their versions."""
        versions = self.rng.choice(((4,), (4,), (6,), (4, 6), (4, 6), (6, 4))) if self.is_dual else (4,)
        spec["ipFamilies"] = [f"IPv{each}" for each in versions]
        if len(versions) == 2:
            spec["ipFamilyPolicy"] = self.rng.choice(("PreferDualStack", "RequireDualStack"))
        return versions

    def add_requests(self, spec, pool, addresses):
        """Set the requests in the spec of a Service, and yield those in its annotations."""
        if self.chance(self.sharing):
            yield "allow-shared-ip", self.rng.choice(("front", "front", "front", "true"))
        if self.chance(0.25):
            yield "address-pool", self.rng.choice((pool, pool, pool, "lan"))
        if self.chance(0.2):
            yield "loadBalancerIPs", self.rng.choice((",", ", ")).join(addresses)
        if addresses and self.chance(0.1):
            spec["loadBalancerIP"] = addresses[0]
        if self.chance(0.08):
            spec["externalIPs"] = self.rng.choice((addresses, ["192.168.1.10", "192.168.1.11"]))
