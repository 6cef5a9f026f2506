"""Changes the lab's Service `web`, and uses it as a client."""

from __future__ import annotations

import json
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from http.client import HTTPConnection

from crier.kube.model.annotations import NODE_ANNOTATION
from crier.net.packets import SYN, Segment
from lab.cluster import Cluster
from lab.host import netns
from lab.node.kubelet import slice_manifest, slice_name
from lab.rest import Object
from lab.services import NAMESPACE
from tests.e2e.plain_cluster import STATUSES, open_cluster
from tests.tools.waiting import PATIENCE, until

SLICES = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"
WEB = f"/api/v1/namespaces/{NAMESPACE}/services/web"
TERMINATING = {"ready": False, "serving": True, "terminating": True}


class Web:
    """The lab's Service.  At first, it has a pod on each node, and its VIP is on `first`."""

    def __init__(self, cluster: Cluster, vip: str) -> None:
        self.cluster, self.api, self.vip = cluster, cluster.kubelet.api, vip
        self.first = self.second = self.third = ""

    def find_status(self) -> Object:
        """Return the only ServiceL2Status; an empty one during a move."""
        items = [item for item in self.api.request("GET", STATUSES)["items"] if "status" in item]
        return items[0] if len(items) == 1 else {"metadata": {}, "status": {"node": ""}}

    def find_owner(self) -> str:
        return self.find_status()["status"]["node"]

    def read_report(self, annotation: str) -> str:
        return self.find_status()["metadata"].get("annotations", {}).get(annotation, "")

    def read_annotation(self, annotation: str) -> str:
        return self.api.get(WEB)["metadata"]["annotations"].get(annotation, "")

    def list_events(self, reason: str) -> list[str]:
        events = self.api.request("GET", f"/api/v1/namespaces/{NAMESPACE}/events")["items"]
        return [event["message"] for event in events if event["reason"] == reason]

    def set_pods(self, *ready: str, terminating: str = "") -> None:
        (service,) = self.cluster.settings.services
        hosts = [self.cluster.lan.nodes[name] for name in (*ready, terminating) if name]
        endpoints = slice_manifest(service, "IPv4", hosts, prefer_same_node=False)["endpoints"]
        if terminating:
            endpoints[-1]["conditions"] = TERMINATING
        self.api.merge(f"{SLICES}/{slice_name(service, 'IPv4')}", {"endpoints": endpoints})

    def cordon(self, node: str, *, is_cordoned: bool = True) -> None:
        self.api.merge(f"/api/v1/nodes/{node}", {"spec": {"unschedulable": is_cordoned}})

    def drop(self, namespace: str, family: str, condition: str = "") -> None:
        """Let a host or the switch drop the packets that meet the condition; without one, drop none again."""
        rule = f"{condition} drop;" if condition else ""
        chain = f"chain early {{ type filter hook prerouting priority -300; {rule} }}"
        netns.nft(namespace, f"table {family} x\ndelete table {family} x\ntable {family} x {{ {chain}; }}\n")

    def connect(self, timeout: float = PATIENCE) -> HTTPConnection:
        connection = HTTPConnection(self.vip, 80, timeout=timeout)
        netns.inside(self.cluster.lan.client.netns, connection.connect)
        connection.auto_open = 0  # no reconnect, which would hide a reset
        return connection

    def try_request(self) -> str:
        """Return the node whose pod serves a new connection; "" if the connection fails."""
        with suppress(OSError), closing(self.connect(timeout=0.5)) as connection:
            return find_server(connection)
        return ""

    def forge_syn(self, source: str) -> None:
        lan = self.cluster.lan
        syn = Segment(socket.inet_aton(source), socket.inet_aton(self.vip), 40000, 80, SYN, 1)
        with netns.open_socket(lan.client.netns, socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as sock:
            sock.sendto(syn.encode(), (self.vip, 0))


def find_server(connection: HTTPConnection) -> str:
    connection.request("GET", "/")
    return json.loads(connection.getresponse().read())["node"]


@asynccontextmanager
async def open_web(**options: bool) -> AsyncIterator[Web]:
    async with open_cluster(nodes=3, **options) as cluster:
        cluster.lan.limit_frames()  # so that a forwarding loop cannot overload this machine
        web = Web(cluster, (await cluster.addresses())["web"][0])
        await until(lambda: web.find_owner() == web.read_annotation(NODE_ANNOTATION) and web.try_request())
        web.first = web.read_annotation(NODE_ANNOTATION)
        # In the order of the election, so that a failover would choose `second`.
        document = await until(lambda: cluster.status(web.first))
        web.second, web.third = (name for name in document["vips"][0]["candidates"] if name != web.first)
        yield web
