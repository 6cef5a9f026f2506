"""Creates a node and its speaker's Lease, for tests of a pool entry that is this node's own address."""

from crier.kube import resources
from crier.kube.model.node_facts import NODE_ENTRY_REPORT_ANNOTATION, facts_document
from tests.allocator.clusters import SYSTEM

OWN = "192.0.2.11"


async def add_node(cluster, name, address):
    body = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}}
    await cluster.api.create(resources.NODES, body)
    status = {"status": {"addresses": [{"type": "InternalIP", "address": address}]}}
    await cluster.api.patch(resources.NODES, name, status, subresource="status")


async def write_speaker_lease(cluster, text="gossip=7946"):
    # Node, its UID and annotations; no former or confirmed addresses.  An empty `text` is no report.
    body = facts_document("a", "uid", {NODE_ENTRY_REPORT_ANNOTATION: text}, {}, ())
    await cluster.api.apply(resources.LEASES, body, namespace=SYSTEM, field_manager="test")
