"""Builds the snapshots that `crier check --cluster` judges."""

import json

import yaml

from allocator.config.validation import ConfigObjects
from crier.inspect.surroundings import Surroundings
from crier.kube.model.node import Node
from crier.kube.model.service import Service
from crier_cli.check.preflight.inventory import Inventory, Member
from crier_cli.check.preflight.related_objects import RelatedObjects
from crier_cli.check.preflight.result import compute_preflight
from crier_cli.check.preflight.snapshot import Snapshot
from crier_cli.check.preflight.stock import CONTROL_PLANE_TOLERATIONS
from crier_cli.check.preflight.workloads import Metadata, decode_workload
from tests.speaker.controlplane.bgp.builders import ad, peer
from tests.speaker.controlplane.builders import ad_object, pool_object

SYSTEM = "metallb-system"
LAN = pool_object("lan", "192.0.2.1-192.0.2.9", "2001:db8::/124")
HELM = {"meta.helm.sh/release-name": "lb"}
CHART = {"helm.sh/chart": "metallb-0.16.1", "app.kubernetes.io/instance": "lb"}
BGP = {"peers": (peer("tor", peerAddress="198.51.100.1"),), "bgp_advertisements": (ad(),)}
INSTALLER = {"manager": "helm", "operation": "Update", "fieldsV1": {"f:spec": {"f:selector": {}}}}
GOSSIP = (
    {"name": "METALLB_ML_LABELS", "value": "app=metallb,component=speaker"},
    {
        "name": "METALLB_ML_BIND_ADDR",
        "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": "status.podIP"}},
    },
)


def service(name, *addresses, **fields):
    usual = {"namespace": "default", "type": "LoadBalancer", "cluster_ips": ("10.96.0.9",)}
    return Service(name=name, ingress_ips=addresses, **usual | fields)


def node(name, labels=None, **fields):
    return Node(name=name, labels={"kubernetes.io/os": "linux", **(labels or {})}, **fields)


def workload(*arguments, component="speaker", tag="v0.16.1", env=(), container=None, pod=None, **metadata):
    """Return a workload with the settings that MetalLB ships, and some more."""
    labels, is_speaker = {"app": "metallb", "component": component}, component == "speaker"
    own = {
        "name": component,
        "image": f"example.org:5000/metallb/{component}:{tag}",
        "args": arguments,
        "env": [*GOSSIP * is_speaker, *env],
    }
    pod = ({"tolerations": CONTROL_PLANE_TOLERATIONS} if is_speaker else {}) | (pod or {})
    pod["containers"] = [own | (container or {}), *pod.get("containers", ())]
    of_pods = {"labels": labels, "annotations": pod.pop("annotations", {})}
    document = {
        "metadata": {"name": component, "namespace": SYSTEM, **metadata},
        "spec": {
            "selector": {"matchLabels": labels},
            "template": {"metadata": of_pods, "spec": pod},
        },
    }
    return decode_workload(json.dumps(document).encode())


def metallb(*arguments, tag="v0.16.1", env=(), container=None, pod=None, **metadata):
    """Return both workloads.  Only the speaker has own settings."""
    speaker = workload(*arguments, tag=tag, env=env, container=container, pod=pod, **metadata)
    return {"controller": workload(component="controller", tag=tag, **metadata), "speaker": speaker}


def owned_object(kind, name, namespace=SYSTEM, **annotations):
    return Member(kind, Metadata(name, namespace, annotations=annotations))


def mode(name):
    return [{"name": "METALLB_BGP_TYPE", "value": name}]


def editor(manager, field):
    """Return an entry of managedFields which says that this client has edited a field of the pod template."""
    return {"manager": manager, "operation": "Update", "fieldsV1": {"f:template": {f"f:{field}": {}}}}


def snapshot(*services, running=None, crd=None, members=(), instances=None, related=None, **objects):
    """Return a cluster with two nodes and one pool.  `objects` are fields of ConfigObjects or Snapshot."""
    more = {name: objects.pop(name) for name in ("slices", "pods", "further_workloads") if name in objects}
    surroundings = objects.pop("surroundings", Surroundings())
    usual = {"pools": (LAN,), "l2_advertisements": (ad_object(),), "nodes": (node("n1"), node("n2"))}
    return Snapshot(
        SYSTEM,
        ConfigObjects(**usual | objects),
        {each.key: each for each in services},
        {},
        metallb() if running is None else running,
        crd,
        surroundings,
        {},
        related=RelatedObjects(**related or {}),
        inventory=Inventory(list(members), instances or {}),
        **more,
    )


def preflight(*services, **cluster):
    return compute_preflight(snapshot(*services, **cluster), None)


def errors(result):
    return [f"{each.object}: {each.cause}" for each in result.findings if each.severity == "error"]


def printed_steps(result):
    return "\n".join(result.installation.steps)


def written_file(result):
    """Return the YAML document in the here-document of the steps."""
    return yaml.safe_load(printed_steps(result).partition("<<'EOF'\n")[2].partition("\nEOF")[0])
