"""The gossip ports of the peers, and the cases in which a speaker tests its own, which is 7950 here."""

import json

import pytest

from crier.kube.model.gossip_port import GOSSIP_PORT_ANNOTATION
from crier.kube.model.node_facts import NodeFacts, facts_document
from crier.kube.model.pod import Pod
from speaker.controlplane.cluster.gossip_peers import list_peers, make_seeds
from speaker.ipc.messages import Seeds
from tests.speaker.controlplane.lab import settings

ADDRESS = {"name": "METALLB_ML_BIND_ADDR", "valueFrom": {}}
PORT = {"name": "METALLB_ML_BIND_PORT", "value": "7000"}


def lease(node: str, annotation: str) -> NodeFacts:
    document = facts_document(node, "uid", {}, {}, ())
    document["metadata"]["namespace"] = "ns"
    document["metadata"]["annotations"][GOSSIP_PORT_ANNOTATION] = annotation
    return NodeFacts.decode(json.dumps(document).encode())


def seeds(*, peer="", own="", container=None, ip="192.0.2.2") -> Seeds:
    """Return the seeds for one peer.  `peer` and `own` are the annotations of the two Leases."""
    ours = settings("iris1", "--ml-bindaddr=192.0.2.1", "--ml-labels=a=b", "--ml-bindport=7950")
    spec = {"nodeName": "iris2", "containers": [{"name": "sidecar"}, container or {}]}
    pod = Pod.decode(
        json.dumps(
            {"metadata": {"name": "p", "namespace": "ns"}, "spec": spec, "status": {"podIP": ip}}
        ).encode()
    )
    return make_seeds(ours, list(list_peers(ours, [pod], [lease("iris2", peer)])), lease("iris1", own))


def test_the_lease_has_the_port_of_a_peer():
    expected = Seeds(("[2001:db8::2]:7946",), ("TCP", "UDP"))
    assert seeds(peer="port=7946,pod=p,later=1", container={"env": [PORT]}, ip="2001:db8::2") == expected


@pytest.mark.parametrize("annotation", ["", "port=1,pod=before-the-downgrade", "port=65536,pod=p", "port=²"])
@pytest.mark.parametrize(
    ("container", "port"),
    [
        ({"env": [ADDRESS]}, 7946),
        ({"env": [ADDRESS, PORT]}, 7000),
        ({"env": [PORT], "args": ["--ml-bindport", "9"]}, 9),
    ],
)
def test_the_pod_has_the_port_of_an_older_speaker_which_dials_no_new_port(annotation, container, port):
    assert seeds(peer=annotation, container=container) == Seeds((f"192.0.2.2:{port}",), ("UDP",))


@pytest.mark.parametrize(
    "container",
    [
        {},
        {"env": [ADDRESS], "envFrom": [{"configMapRef": {"name": "ports"}}]},
        {"env": [ADDRESS, {"name": "METALLB_ML_BIND_PORT", "valueFrom": {}}]},
        {"env": [ADDRESS], "args": ["--ml-bindport=$(PORT)"]},
    ],
)
def test_an_unknown_port_is_taken_for_our_own(container):
    assert seeds(container=container) == Seeds(("192.0.2.2",))


@pytest.mark.parametrize(
    ("own", "is_tested"),
    [
        pytest.param("port=7950", False, id="a restart"),
        pytest.param("port=7946", True, id="the last node of a rollout"),
        pytest.param("port=7950,former=7946", True, id="a restart while the port is blocked"),
        pytest.param("port=7000,former=7950", False, id="a rollback from a blocked port"),
    ],
)
def test_only_a_port_on_which_gossip_has_not_run_is_tested(own, is_tested):
    assert bool(seeds(peer="port=7950,pod=p", own=own).protocols_to_test) is is_tested
