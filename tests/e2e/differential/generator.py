"""Draws a cluster from a seed: nodes, pools and Services as people write them.

Pools are small and names few, so that Services compete for addresses and share them.  Nodes are few and often
marked, so that some Services have a single node that can announce them.
"""

import random
from dataclasses import dataclass
from ipaddress import ip_address

from crier.kube.model.node import EXCLUDE_LABEL
from lab.comparison import metallb

VERSIONS = (metallb.OLD_VERSIONS[0], metallb.VERSION)
"""The versions of MetalLB's speakers.  Their rules differ most."""
ROUTERS = ("left", "right")
EDGE, CONTROL_PLANE = "example.org/edge", "node-role.kubernetes.io/control-plane"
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
    version: str
    speaker_pod: dict
    """The fields that the user has changed in the pods of MetalLB's speakers."""
    speaker_flags: list
    l2_advertisements: list
    routers: dict
    """The `nodeSelectors` of each BGPPeer that has a router."""
    bgp_advertisements: list
    slices: list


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
        self.version = rng.choice(VERSIONS)
        self.is_new = self.version == metallb.VERSION

    def chance(self, probability):
        return self.rng.random() < probability

    def cluster(self):
        rng = self.rng
        pod_network = rng.choice(POD_NETWORKS)
        tiers = {name: rng.choice(("gold", "silver")) for name in NAMESPACES}
        nodes = [self.node(number, pod_network) for number in range(rng.choice((1, 2, 2, 3, 3)))]
        pools = [self.pool(name) for name in rng.sample(("lan", "dmz", "public", "team"), rng.randint(1, 4))]
        services = [self.service(f"old-{number}") for number in range(rng.randint(3, 12))]
        has_bgp = not self.is_dual and self.chance(0.8)  # MetalLB's native mode refuses IPv6
        routers = {name: self.node_selectors() for name in ROUTERS[: rng.randint(1, 2) * has_bgp]}
        return Generated(
            tiers=tiers,
            nodes=nodes,
            pools=pools,
            offers=self.offers,
            has_peer=self.chance(0.3),
            services=services,
            newcomers=[self.service(f"new-{number}", may_be_other=False) for number in range(4)],
            version=self.version,
            speaker_pod=self.speaker_pod(nodes),
            speaker_flags=["--ignore-exclude-lb"] * (self.is_new and self.chance(0.4)),
            l2_advertisements=[
                self.advertisement(f"l2-{each}") for each in range(rng.randint(not has_bgp, 2))
            ],
            routers=routers,
            bgp_advertisements=[self.bgp_advertisement(f"bgp-{each}") for each in range(len(routers))],
            slices=[self.endpoint_slice(each["metadata"], nodes) for each in services if self.chance(0.9)],
        )

    def node(self, number, pod_network):
        families = 2 if self.is_dual else 1
        ranges = [f"{pod_network}.{number}.0/24", f"fd00:244:{number}::/64"][:families]
        addresses = [f"192.168.1.{10 + number}", f"2001:db8:1::1{number}"][:families]
        labels, taints = {"kubernetes.io/os": "linux", "rack": self.rng.choice("ab") if number else "a"}, []
        if self.chance(0.4):  # as kubeadm and Talos set it up
            labels[EXCLUDE_LABEL] = ""
            taints += [CONTROL_PLANE] * self.chance(0.5)
        if self.chance(0.25):
            taints.append(EDGE)
        return {
            "metadata": {"name": f"node-{number + 1}", "labels": labels},
            "spec": {
                "podCIDR": ranges[0],
                "podCIDRs": ranges,
                "taints": [{"key": each, "effect": "NoSchedule"} for each in taints],
            },
            "status": {
                "addresses": [{"type": "InternalIP", "address": each} for each in addresses],
                "conditions": [{"type": "NetworkUnavailable", "status": str(self.chance(0.05))}],
            },
        }

    def speaker_pod(self, nodes):
        pod = {}
        if self.chance(0.8 if any(each["spec"]["taints"] for each in nodes) else 0.2):
            keys = self.rng.choice(((EDGE,), (EDGE, CONTROL_PLANE), (EDGE, CONTROL_PLANE)))
            pod["tolerations"] = [{"key": each, "operator": "Exists"} for each in keys]
        if self.chance(0.15):
            pod["nodeSelector"] = {"rack": "a"}
        return pod

    def node_selectors(self):
        return [{"matchLabels": {"rack": self.rng.choice("aaab")}}] * self.chance(0.2)

    def advertisement(self, name):
        spec = {"nodeSelectors": self.node_selectors()}
        if self.chance(0.15):
            spec["ipAddressPools"] = [self.rng.choice(sorted(self.offers))]
        if self.is_new and self.chance(0.15):
            spec["serviceSelectors"] = [{"matchLabels": {"app": "web"}}]
        return {"metadata": {"name": name}, "spec": spec}

    def bgp_advertisement(self, name):
        advertisement = self.advertisement(name)
        advertisement["spec"]["peers"] = [self.rng.choice(ROUTERS)] * self.chance(0.3)
        return advertisement

    def endpoint_slice(self, service, nodes):
        states = [{"ready": True}] * 6 + [{"ready": False}, {"ready": False, "serving": True}]
        endpoints = [
            {
                "addresses": [f"10.250.0.{number}"],
                "nodeName": node["metadata"]["name"],
                "conditions": self.rng.choice(states),
            }
            for number, node in enumerate(self.rng.sample(nodes, self.rng.randint(1, len(nodes))), 1)
        ]
        labels = {"kubernetes.io/service-name": service["name"]}
        metadata = {"name": service["name"], "namespace": service["namespace"], "labels": labels}
        return {"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}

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
