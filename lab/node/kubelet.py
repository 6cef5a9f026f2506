"""Simulates kubelets and Kubernetes' own controllers for the lab, whose cluster has only an API server.

It creates the objects that they would create: Nodes, Pods and EndpointSlices.  It also writes the file of the
Secret with the gossip key, which is mounted into the speakers.  One Pod on each node stands for the pods of
all Services (`lab.node.backend`).  `lab.node.endpoints` updates the EndpointSlices.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from lab.lan import Host
from lab.node.datapath import SERVICE_LABEL
from lab.node.endpoints import TERMINATING
from lab.rest import Object, Rest, RestError
from lab.services import NAMESPACE, LabService, pool_manifests

SYSTEM: Final = "metallb-system"
SECRET: Final = "memberlist"  # noqa: S105  (the Secret's name)
SECRET_FILE: Final = "secretkey"  # noqa: S105  (the file's name)
GRACE: Final = 45.0
"""Seconds after which Kubernetes notices that a node has failed, and its Node and pods become unready.

It waits 50 s since the kubelet's last report (--node-monitor-grace-period), and a kubelet reports every 10 s.
"""
VIEWER: Final = "crier-viewer"
CONTROLLER_POD: Final = "controller-0"


POLICIES: Final = (f"crier-controller.{SYSTEM}", f"crier-speaker.{SYSTEM}")
"""The admission policies in manifests/chart/files/pod-failover."""


def speaker_pod(node: str) -> str:
    return f"speaker-{node}"


def backend_pod(node: str) -> str:
    return f"backend-{node}"


def node_manifest(host: Host) -> Object:
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {
            "name": host.name,
            "labels": {"kubernetes.io/hostname": host.name, "kubernetes.io/os": "linux"},
        },
        "spec": {},
        "status": node_status(host, ready=True),
    }


def node_status(host: Host, *, ready: bool) -> Object:
    condition = {
        "type": "Ready",
        "status": "True" if ready else "Unknown",
        "reason": "KubeletReady" if ready else "NodeStatusUnknown",
        "message": "" if ready else "Kubelet stopped posting node status.",
    }
    return {
        "conditions": [condition],
        "addresses": [
            {"type": "InternalIP", "address": str(host.internal4)},
            {"type": "InternalIP", "address": str(host.internal6)},
            {"type": "Hostname", "address": host.name},
        ],
    }


def pod_manifest(namespace: str, name: str, component: str, node: str) -> Object:
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": name,
            "namespace": namespace,
            "labels": {"app": "metallb", "component": component},
        },
        "spec": {
            "serviceAccountName": component,
            "nodeName": node,
            "hostNetwork": True,
            "containers": [{"name": component, "image": "crier"}],
        },
    }


def pod_status(host: Host, component: str) -> Object:
    return {
        "phase": "Running",
        "hostIP": str(host.internal4),
        "podIP": str(host.internal4),
        "podIPs": [{"ip": str(host.internal4)}, {"ip": str(host.internal6)}],
        "conditions": [{"type": "Ready", "status": "True"}],
        "containerStatuses": [
            {"name": component, "image": "crier", "imageID": "", "ready": True, "restartCount": 0}
        ],
    }


def deployment_manifest() -> Object:
    labels = {"app": "metallb", "component": "controller"}
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": "controller", "namespace": SYSTEM, "labels": labels},
        "spec": {
            "replicas": 1,
            "selector": {"matchLabels": labels},
            "template": {
                "metadata": {"labels": labels},
                "spec": {"containers": [{"name": "controller", "image": "crier"}]},
            },
        },
    }


def slice_name(service: LabService, family: str) -> str:
    return f"{service.name}-{family.lower()}"


def slice_manifest(
    service: LabService, family: str, hosts: Iterable[Host], *, prefer_same_node: bool
) -> Object:
    """Return an EndpointSlice with one endpoint on each node.  An endpoint has the address of its node."""
    return {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "name": slice_name(service, family),
            "namespace": NAMESPACE,
            "labels": {SERVICE_LABEL: service.name},
        },
        "addressType": family,
        "ports": [{"name": p.name, "protocol": p.protocol, "port": p.target} for p in service.ports],
        "endpoints": [
            {
                "addresses": [str(host.internal4 if family == "IPv4" else host.internal6)],
                "nodeName": host.name,
                "targetRef": {"kind": "Pod", "namespace": NAMESPACE, "name": backend_pod(host.name)},
                "conditions": {"ready": True, "serving": True, "terminating": False},
                # kube-proxy looks only at the hints, and not at `trafficDistribution`
                **({"hints": {"forNodes": [{"name": host.name}]}} if prefer_same_node else {}),
            }
            for host in hosts
        ],
    }


class Kubelet:
    """Simulates the kubelets of all nodes and Kubernetes' own controllers.  Calls block for milliseconds."""

    def __init__(
        self,
        api: Rest,
        hosts: Iterable[Host],
        services: Iterable[LabService],
        secrets: Path,
        announcement: Sequence[Object] | None = None,
        *,
        pod_failover: bool = False,
    ) -> None:
        """Store the settings.

        Args:
            announcement: the metallb.io objects; if None, a pool for layer 2.
            pod_failover: see `ClusterSettings.pod_failover`.
        """
        self.api = api
        self._hosts = {host.name: host for host in hosts}
        self._services = tuple(services)
        self._secrets = secrets
        self._announcement = announcement
        self._pod_failover = pod_failover
        self._without_backend: set[str] = set()
        """The nodes whose backend pod has been evicted and removed."""

    def populate(self) -> None:
        """Create all objects that must exist before the programs start, including the Services."""
        for name in (SYSTEM, NAMESPACE):
            self._ensure(
                "/api/v1/namespaces", {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}
            )
        # `crier` uses this account for requests to speakers.  With a real server, the manifests create it.
        self._ensure(
            f"/api/v1/namespaces/{SYSTEM}/serviceaccounts",
            {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": VIEWER}},
        )
        for host in self._hosts.values():
            self._ensure("/api/v1/nodes", node_manifest(host))
            self._set_node_status(host, ready=True)
            self.run_pod(backend_pod(host.name), "backend", host, namespace=NAMESPACE)
        if self._pod_failover:
            self._prepare_pod_failover()
        self._ensure(f"/apis/apps/v1/namespaces/{SYSTEM}/deployments", deployment_manifest())
        interfaces = ("eth0",) if any(host.on_fabric for host in self._hosts.values()) else ()
        announcement = self._announcement
        for item in pool_manifests(SYSTEM, interfaces) if announcement is None else announcement:
            path = f"/apis/{item['apiVersion']}/namespaces/{SYSTEM}/{item['kind'].lower()}s"
            self._ensure(path, item)
        for service in self._services:
            prefer_same_node = not (self._pod_failover or service.any_pod)
            manifest = service.manifest(prefer_same_node=prefer_same_node)
            self._ensure(f"/api/v1/namespaces/{NAMESPACE}/services", manifest)
            for family in service.families:
                self._ensure(
                    f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices",
                    slice_manifest(service, family, self._hosts.values(), prefer_same_node=prefer_same_node),
                )

    def _prepare_pod_failover(self) -> None:
        """Create the objects that `--pod-failover` needs, unless the manifests have created them."""
        admission = "/apis/admissionregistration.k8s.io/v1"
        for policy in POLICIES:
            for kind in ("validatingadmissionpolicies", "validatingadmissionpolicybindings"):
                if self.api.get(f"{admission}/{kind}/{policy}") is None:
                    self.api.create(f"{admission}/{kind}", {"metadata": {"name": policy}, "spec": {}})
        speakers = f"/apis/apps/v1/namespaces/{SYSTEM}/daemonsets"
        if self.api.get(f"{speakers}/speaker") is None:
            self.api.create(speakers, {"metadata": {"name": "speaker"}, "spec": {}})
        numbers = ("desiredNumberScheduled", "currentNumberScheduled", "numberReady")
        status = {**dict.fromkeys(numbers, len(self._hosts)), "numberMisscheduled": 0}
        self.api.merge(f"{speakers}/speaker/status", {"status": status})

    def run_pod(self, name: str, component: str, host: Host, *, namespace: str = SYSTEM) -> None:
        """Create the Pod object for a program that runs on `host`."""
        pods = f"/api/v1/namespaces/{namespace}/pods"
        self._ensure(pods, pod_manifest(namespace, name, component, host.name))
        self.api.merge(f"{pods}/{name}/status", {"status": pod_status(host, component)})

    def secret_directory(self, node: str) -> Path:
        return self._secrets / node / SECRET

    def mount_secret(self, node: str) -> bool:
        """Write the Secret `memberlist` to the node's directory.

        Return False if the Secret does not exist yet.
        """
        secret = self.api.get(f"/api/v1/namespaces/{SYSTEM}/secrets/{SECRET}")
        try:
            key = base64.b64decode((secret or {})["data"][SECRET_FILE], validate=True)
        except KeyError, TypeError, binascii.Error:
            return False
        directory = self.secret_directory(node)
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        file = directory / SECRET_FILE
        file.touch(mode=0o600)
        file.write_bytes(key)
        return True

    def set_ready(self, node: str, ready: bool) -> None:
        """Set the readiness of a Node and of its pods, as its kubelet or Kubernetes' node controller does."""
        self._set_node_status(self._hosts[node], ready=ready)
        self.set_pods_ready(node, ready)

    def drain(self, node: str, drained: bool) -> None:
        """Let other nodes take all VIPs of a node, as `crier drain` does, or end that."""
        annotations = {"crier.dev/drain": "*" if drained else None}
        self.api.merge(f"/api/v1/nodes/{node}", {"metadata": {"annotations": annotations}})

    def cordon(self, node: str, cordoned: bool) -> None:
        """Mark a node as unschedulable, as `kubectl cordon` does, or end that."""
        self.api.merge(f"/api/v1/nodes/{node}", {"spec": {"unschedulable": True if cordoned else None}})

    def evict(self, node: str) -> None:
        """Let a node's backend pod terminate, as `kubectl drain` does.  It still serves."""
        self.api.merge(self._backend_path(node), {"metadata": {"annotations": {TERMINATING: "true"}}})

    def remove_evicted(self, node: str) -> None:
        """Remove a terminating backend pod, as its kubelet does when the containers have exited."""
        self._without_backend.add(node)
        self.api.request("DELETE", f"{self._backend_path(node)}?gracePeriodSeconds=0")

    def replace_evicted(self, node: str) -> None:
        """Give a node a ready backend pod again."""
        self.run_pod(backend_pod(node), "backend", self._hosts[node], namespace=NAMESPACE)
        self._without_backend.discard(node)

    def annotate(self, service: str, annotations: Mapping[str, str | None]) -> None:
        """Change annotations of a Service, as a user does.  None removes one."""
        path = f"/api/v1/namespaces/{NAMESPACE}/services/{service}"
        self.api.merge(path, {"metadata": {"annotations": dict(annotations)}})

    def pin(self, service: str, node: str) -> None:
        """Keep a Service's VIP on a node as a user's choice, even if the controller has chosen that node."""
        for value in (None, node):
            self.annotate(service, {"crier.dev/node": value})

    def place(self, service: str, node: str) -> None:
        """Move a Service's VIP to a node as Crier's own choice, which the controller may change."""
        # Only a client that changes both annotations has copied a choice.  One may name the node already.
        for value in (None, node):
            self.annotate(service, {"crier.dev/node": value, "placement.crier.dev/chosen-node": value})

    def exclude(self, node: str, excluded: bool) -> None:
        """Take a node out of all load balancers, which is the way to drain it with MetalLB, or end that."""
        labels = {"node.kubernetes.io/exclude-from-external-load-balancers": "" if excluded else None}
        self.api.merge(f"/api/v1/nodes/{node}", {"metadata": {"labels": labels}})

    def set_pods_ready(self, node: str, ready: bool) -> None:
        status = {"conditions": [{"type": "Ready", "status": str(ready)}]}
        if node not in self._without_backend:
            self.api.merge(f"{self._backend_path(node)}/status", {"status": status})
        self.api.merge(f"/api/v1/namespaces/{SYSTEM}/pods/{speaker_pod(node)}/status", {"status": status})

    def addresses(self) -> dict[str, list[str]]:
        """Return the addresses of each Service by name."""
        addresses = {}
        for service in self._services:
            item = self.api.get(f"/api/v1/namespaces/{NAMESPACE}/services/{service.name}") or {}
            ingress: list[dict[str, Any]] = (
                item.get("status", {}).get("loadBalancer", {}).get("ingress") or []
            )
            addresses[service.name] = [entry["ip"] for entry in ingress if "ip" in entry]
        return addresses

    # -- helpers

    def _backend_path(self, node: str) -> str:
        return f"/api/v1/namespaces/{NAMESPACE}/pods/{backend_pod(node)}"

    def _set_node_status(self, host: Host, *, ready: bool) -> None:
        self.api.merge(f"/api/v1/nodes/{host.name}/status", {"status": node_status(host, ready=ready)})

    def _ensure(self, collection: str, item: Object) -> None:
        try:
            self.api.create(collection, item)
        except RestError as problem:
            if problem.status != 409:  # it exists already
                raise
