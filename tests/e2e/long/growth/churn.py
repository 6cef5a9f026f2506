"""The soak's rounds.  Each creates things with new names and addresses, sees them work, and removes them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from ipaddress import ip_address
from typing import Final

from lab.errors import LabError
from lab.faults.stage import Stage
from lab.host import netns
from lab.node.kubelet import SYSTEM, node_manifest, slice_manifest, speaker_pod
from lab.rest import Object
from lab.router import NODES_ASN
from lab.services import CATALOGUE
from tests.e2e.long.growth.cluster import NODES

METALLB: Final = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}"
L2_STATUSES, BGP_STATUSES = f"{METALLB}/servicel2statuses", f"{METALLB}/servicebgpstatuses"
LEASES: Final = f"/apis/coordination.k8s.io/v1/namespaces/{SYSTEM}/leases"
WRITTEN_BY_CRIER: Final = (L2_STATUSES, BGP_STATUSES, LEASES, f"{METALLB}/configurationstates")
POOLS: Final = {"layer2": ["10.64.0.0/12", "fd00:64::/32"], "bgp": ["10.80.0.0/12"], "dhcp": ["0.0.0.0/32"]}
LARGE_ROUND_INTERVAL: Final = 4
"""One of this many rounds also has a new speaker, and new sessions with the real router."""
TIMEOUT: Final = 120.0


class Churn(Stage):
    """Runs the rounds."""

    def prepare(self) -> None:
        for name, addresses in POOLS.items():
            self.create("pool", _manifest(name, addresses=addresses, autoAssign=False))
            kind = "bgpadvertisement" if name == "bgp" else "l2advertisement"
            self.create(kind, _manifest(name, ipAddressPools=[name]))
        slow = {"receiveInterval": 1000, "transmitInterval": 1000}  # FRR has no real-time priority here
        self.api.merge(f"{METALLB}/bfdprofiles/router", {"spec": slow})
        self._router_peer = "router"

    async def run_round(self, number: int, services: range) -> None:
        """Run a round with the Services of these numbers.  Raises LabError if they are not announced."""
        with ExitStack() as self._undo:
            subnet = f"fd00:64:{number + 1:x}:"
            self._add_interfaces(number, subnet)
            self._add("node", _manifest(f"without-speaker-{number}"))
            self._add_silent_peer(number, f"{subnet}:fe")
            if number % LARGE_ROUND_INTERVAL == 0:
                self._replace_router_peer(number)
                await self._add_speaker(number // LARGE_ROUND_INTERVAL)
            await self._add_services(services, subnet)
            for node in NODES:  # the nodes lose the subnet while it still has a VIP
                self.run(node, f"ip -6 address flush dev eth0 to {subnet}:/64")

    async def wait_until_empty(self) -> None:
        await self.expect("the end of all announcements", lambda: not self._list_announced())
        await self.expect("the withdrawal of all routes but one", lambda: len(self.router.fib()) == 1)

    async def expect(self, what: str, condition: Callable[[], bool]) -> None:
        if not await self.wait(condition, TIMEOUT):
            raise LabError(f"waited {TIMEOUT:g} s for {what}")

    def list_objects(self, collection: str) -> list[Object]:
        return list(self.api.request("GET", collection)["items"])

    def _list_announced(self) -> set[str]:
        return {each.get("status", {}).get("serviceName", "") for each in self.list_objects(L2_STATUSES)}

    def _add(self, kind: str, item: Object) -> None:
        self.create(kind, item)
        self._undo.callback(self.api.delete, self.path(f"{kind}/{item['metadata']['name']}"))

    def _add_interfaces(self, number: int, subnet: str) -> None:
        for index, node in enumerate(NODES, 1):
            namespace, address = self.lan.nodes[node].netns, f"{subnet}:{index}/64 dev eth0"
            pair = f"link add lan{number} up type veth peer name veth{number}", f"link set veth{number} up"
            netns.ip(namespace, f"address add {address} nodad", *pair)
            self._undo.callback(netns.ip, namespace, f"link delete lan{number}")

    def _add_silent_peer(self, number: int, address: str) -> None:
        spec = {"myASN": NODES_ASN, "peerASN": 65001, "bfdProfile": "router", "password": f"word-{number}"}
        self._add("bgppeer", _manifest(f"silent-{number}", peerAddress=address, **spec))

    def _replace_router_peer(self, number: int) -> None:
        old, self._router_peer = f"bgppeer/{self._router_peer}", f"router-{number}"
        spec = self.object(old)["spec"]
        self.api.delete(self.path(old))
        self.create("bgppeer", _manifest(self._router_peer, **spec))

    async def _add_speaker(self, number: int) -> None:
        """Let a new node join the gossip.  At the end of the round it loses power, and is deleted."""
        name, cluster = f"guest-{number}", self.cluster
        host = self.lan.nodes[name] = self.lan.plug_in(name, 200 + number)
        self.create("node", node_manifest(host))
        cluster.host_files(name).create()
        cluster.kubelet.run_pod(speaker_pod(name), "speaker", host)
        cluster.kubelet.mount_secret(name)
        cluster.start_speaker(name)
        self._undo.callback(self._remove_speaker, name)
        await self.expect(f"the speaker of {name}", lambda: self.is_ready(name))

    def _remove_speaker(self, node: str) -> None:
        self.cluster.power_off(node)
        del self.lan.nodes[node]
        owners = {node: "node", speaker_pod(node): "speaker"}
        for name, kind in owners.items():
            self.api.delete(self.path(f"{kind}/{name}?gracePeriodSeconds=0"))
        for collection in WRITTEN_BY_CRIER:  # as Kubernetes' garbage collector does
            for metadata in (each["metadata"] for each in self.list_objects(collection)):
                if any(owner["name"] in owners for owner in metadata.get("ownerReferences", ())):
                    self.api.delete(f"{collection}/{metadata['name']}")

    async def _add_services(self, numbers: range, subnet: str) -> None:
        leased, ipv6, egress, shared, pending, *ordinary = numbers
        self._add_service(pending, f"missing-{pending}")
        in_layer2 = {
            self._add_service(leased, "dhcp"),
            self._add_service(ipv6, "layer2", {"metallb.io/loadBalancerIPs": f"{subnet}:99"}, "IPv6"),
            self._add_service(egress, "layer2", {"crier.dev/egress": "true"}),
            self._add_service(shared, "layer2", {"metallb.io/allow-shared-ip": f"key-{shared}"}),
        }
        routed = {number: str(ip_address("10.80.0.0") + number) for number in ordinary[::3]}
        for number in ordinary:
            if number in routed:
                self._add_service(number, "bgp", {"metallb.io/loadBalancerIPs": routed[number]})
            else:
                in_layer2.add(self._add_service(number, "layer2"))

        def is_routed() -> bool:
            next_hops = self.router.fib()
            return all(len(next_hops.get(address, ())) == len(NODES) for address in routed.values())

        await self.expect("the announcements in layer 2", lambda: in_layer2 <= self._list_announced())
        await self.expect("the routes of both nodes", is_routed)

    def _add_service(
        self, number: int, pool: str, annotations: dict[str, str] | None = None, family: str = "IPv4"
    ) -> str:
        policy = "Cluster" if number % 5 else "Local"
        service = replace(CATALOGUE["web"], name=f"service-{number}", families=(family,), policy=policy)
        hosts = (self.lan.nodes[node] for node in NODES)
        self._add("endpoints", slice_manifest(service, family, hosts, prefer_same_node=False))
        manifest = service.manifest(prefer_same_node=False)
        manifest["metadata"]["annotations"] = {"metallb.io/address-pool": pool, **(annotations or {})}
        self._add("service", manifest)
        return service.name


def _manifest(name: str, **spec: object) -> Object:
    return {"metadata": {"name": name}, "spec": spec}
