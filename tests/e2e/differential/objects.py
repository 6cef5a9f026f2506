"""Writes a generated cluster into the API."""

import functools
import json

import yaml

from crier.kube import resources
from tests.allocator.clusters import CONFIGURATION, SYSTEM
from tests.e2e.differential.generator import NAMESPACES, PEER
from tests.e2e.differential.speakers import ROUTER_ASN, ROUTER_PORT, router_address, schedule
from tests.e2e.migration.metallb_source import source
from tests.tools.waiting import PATIENCE

IN_SYSTEM = (
    *CONFIGURATION, resources.CONFIGURATION_STATES, resources.LEASES, resources.EVENTS, resources.NODES,
    resources.DEPLOYMENTS, resources.DAEMON_SETS, resources.SERVICE_L2_STATUSES,
    resources.SERVICE_BGP_STATUSES,
)  # fmt: skip
IN_NAMESPACES = (resources.SERVICES, resources.ENDPOINT_SLICES, resources.EVENTS)


class Writer:
    """Writes over one connection, which saves a TLS handshake for each request."""

    def __init__(self, transport):
        self._request = functools.partial(transport.request, timeout=PATIENCE)

    def create(self, resource, item):
        path = resource.path(item["metadata"].get("namespace", SYSTEM))
        body = json.dumps({"apiVersion": resource.api_version, "kind": resource.kind, **item}).encode()
        self._request("POST", path, query={"fieldManager": "kubectl-create"}, body=body)

    def _merge(self, path, change):
        self._request(
            "PATCH", path, body=json.dumps(change).encode(), content_type="application/merge-patch+json"
        )

    def _delete(self, path, **selection):
        query = {"gracePeriodSeconds": "0", "fieldSelector": "metadata.name!=kubernetes", **selection}
        self._request("DELETE", path, query=query)

    def clear(self):
        """Delete the objects of the previous cluster."""
        for resource in IN_SYSTEM:
            self._delete(resource.path(SYSTEM))
        for name in NAMESPACES:
            for resource in IN_NAMESPACES:
                self._delete(resource.path(name))

    def set_up(self, generated):
        """Replace the objects of the previous cluster.  Return the DaemonSet of MetalLB's speakers."""
        self.clear()
        for name in NAMESPACES:
            labels = {"tier": generated.tiers[name]}
            self._merge(resources.NAMESPACES.path(name=name), {"metadata": {"labels": labels}})
        # No node has a session with this peer, because its address is outside the test's networks.
        peers = [make_peer("tor", PEER, [{"matchLabels": {"rack": "none"}}])] * generated.has_peer
        peers += [make_peer(name, router_address(name), nodes) for name, nodes in generated.routers.items()]
        controller, speaker = make_workloads(generated)
        for resource, items in (
            (resources.NODES, generated.nodes),
            (resources.IP_ADDRESS_POOLS, generated.pools),
            (resources.L2_ADVERTISEMENTS, generated.l2_advertisements),
            (resources.BGP_ADVERTISEMENTS, generated.bgp_advertisements),
            (resources.BGP_PEERS, peers),
            (resources.DEPLOYMENTS, [controller]),
            (resources.DAEMON_SETS, [speaker]),
            (resources.ENDPOINT_SLICES, generated.slices),
            (resources.SERVICES, generated.services),
        ):
            for item in items:
                self.create(resource, item)
        return speaker

    def create_speaker_pods(self, daemon_set, generated, lan):
        """Replace the speakers' pods by those of a DaemonSet.  Return their nodes, and their flags."""
        template = daemon_set["spec"]["template"]
        self._delete(resources.PODS.path(SYSTEM), labelSelector="component=speaker")
        nodes = schedule(template["spec"], generated.nodes)
        for node in nodes:
            metadata = {"name": f"speaker-{node}", "labels": template["metadata"]["labels"]}
            self.create(resources.PODS, {"metadata": metadata, "spec": template["spec"] | {"nodeName": node}})
            status = {"phase": "Running", "podIP": str(lan.nodes[node].ipv4)}
            self._merge(resources.PODS.path(SYSTEM, metadata["name"], "status"), {"status": status})
        arguments = template["spec"]["containers"][0]["args"]
        return nodes, [each for each in arguments if not each.startswith("--port")]


def make_peer(name, address, selectors):
    spec = {"myASN": 64500, "peerASN": ROUTER_ASN, "peerAddress": address, "peerPort": ROUTER_PORT}
    return {"metadata": {"name": name}, "spec": spec | {"nodeSelectors": selectors}}


def find_document(manifests, kind):
    (text,) = (each for each in manifests.split("\n---\n") if f"\nkind: {kind}\n" in each)
    return yaml.load(text, yaml.CSafeLoader)


@functools.cache
def read_manifests(version):
    return (source(version) / "config/manifests/metallb-native.yaml").read_text()


def make_workloads(generated):
    """Return MetalLB's own Deployment and DaemonSet, with the user's changes."""
    controller, speaker = (
        find_document(read_manifests(generated.version), kind) for kind in ("Deployment", "DaemonSet")
    )
    pod = speaker["spec"]["template"]["spec"]
    pod |= generated.speaker_pod
    pod["containers"][0]["args"] += generated.speaker_flags
    return controller, speaker
