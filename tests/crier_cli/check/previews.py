"""Builds manifests, and previews them in a copy of a simulated cluster with two nodes."""

import json
from dataclasses import replace

from allocator.config.validation import DECODERS
from crier.documents.speaker_documents import HostDocument, SpeakerInterface
from crier.inspect.cluster import ClusterState
from crier.kube import resources as api
from crier.kube.model.node_facts import NodeFacts
from crier_cli.check.apply import LAST_APPLIED
from crier_cli.check.checker import Checker
from crier_cli.check.interfaces import NodeInterfaces
from crier_cli.check.preflight.inventory import Inventory
from crier_cli.check.preflight.snapshot import ObjectKey
from crier_cli.check.preview import compute_preview
from tests.crier_cli.check.preflight_builders import SYSTEM, node, snapshot

KINDS = api.SERVICES, api.DAEMON_SETS, api.CONFIG_MAPS, *DECODERS


def other(version, kind, **fields):
    return {"apiVersion": version, "kind": kind, "metadata": {"name": "x"}, **fields}


def manifest(kind, name, spec, **metadata):
    version = next(each.api_version for each in KINDS if each.kind == kind)
    metadata.setdefault("namespace", "default" if kind == "Service" else SYSTEM)
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, **metadata}, "spec": spec}


def pool_manifest(name, *addresses):
    return manifest("IPAddressPool", name, {"addresses": list(addresses)})


def service_manifest(name, metadata=None, **spec):
    return manifest(
        "Service", name, {"type": "LoadBalancer", "ports": [{"port": 80}], **spec}, **metadata or {}
    )


def applied(document, **kept):
    """Return the object after `kubectl apply`.  `kept` are annotations that another client has added."""
    annotations = {**document["metadata"].get("annotations", {}), LAST_APPLIED: json.dumps(document), **kept}
    return {**document, "metadata": {**document["metadata"], "annotations": annotations}}


def describe(cluster):
    """Yield the objects of a simulated cluster."""
    for each in cluster.objects.values():
        yield applied(
            manifest("IPAddressPool", each.name, {"addresses": each.spec.addresses}, labels=dict(each.labels))
        )
    for each in cluster.services.values():
        spec = {"type": each.type, "loadBalancerIP": each.load_balancer_ip, "externalIPs": each.external_ips}
        document = manifest("Service", each.name, spec, namespace=each.namespace)
        yield applied(document, **each.annotations)


def preview(cluster, *manifests, live=(), hosts=None, subnets=None, lb_class="", namespace="default", **helm):
    """`hosts` has the names of each node's interfaces, and `subnets` the annotation of its Lease.

    `helm` are the fields of the `Inventory` of Helm's objects, or `skipped_files`.  A manifest may also be
    a text.
    """
    documents = {}
    for each in (*describe(cluster), manifest("L2Advertisement", "all", {}), *live):
        resource = next(kind for kind in KINDS if kind.kind == each["kind"])
        documents[ObjectKey(resource, each["metadata"]["namespace"], each["metadata"]["name"])] = json.dumps(
            each
        ).encode()
    objects = {
        name: tuple(DECODERS[kind](data) for key, data in documents.items() if key.resource is kind)
        for name, kind in (("l2_advertisements", api.L2_ADVERTISEMENTS), ("peers", api.BGP_PEERS))
    }
    objects["nodes"] = tuple(node(name, {"kubernetes.io/hostname": name}) for name in ("n1", "n2"))
    state = snapshot(*cluster.services.values(), pools=tuple(cluster.objects.values()), **objects)
    leases = tuple(NodeFacts(node=name, node_subnets=text) for name, text in (subnets or {}).items())
    nodes = {each.name: each for each in state.configuration.nodes}
    reported = ClusterState(namespace=SYSTEM, read_at=cluster.now, nodes=nodes, leases=leases)
    reports = {
        host: HostDocument(
            host, tuple(SpeakerInterface(name, up=name != "down") for name in names), exclude_l2=("^veth.*",)
        )
        for host, names in (hosts or {}).items()
    }
    checker = Checker(SYSTEM, lb_class, namespace)
    checker.manifests.skipped_files = helm.pop("skipped_files", [])
    texts = (each if isinstance(each, str) else json.dumps(each) for each in manifests)
    checker.read("-", "".join(f"---\n{text}\n" for text in texts).encode())
    stored = [each for each in cluster.allocator.table.reservations if not each.is_involuntary]
    interfaces = NodeInterfaces(reported, reports)
    return compute_preview(
        replace(state, documents=documents, inventory=Inventory(**helm)),
        reported,
        stored,
        checker,
        interfaces,
        lb_class,
    )


def kinds(result):
    return {each.service.partition("/")[2]: each.change for each in result.changes}
