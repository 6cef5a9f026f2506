"""Tests how the distribution of a node is recognized.

A distribution of Kubernetes, such as K3s, decides the commands in Crier's advice; kubeadm is the default.
Talos lists the labels that it restores after a removal in the annotation `OWNED`.  `EXCLUDE_LABEL` is
node.kubernetes.io/exclude-from-external-load-balancers.
"""

import json

import pytest

from crier.kube.model.distributions import DISTRIBUTIONS, GUIDE
from crier.kube.model.node import EXCLUDE_LABEL, Node
from tests.docs.blocks import CHECKOUT

OWNED = "talos.dev/owned-labels"


def decode(info=None, **metadata):
    document = {"metadata": {"name": "a", **metadata}, "status": {"nodeInfo": info or {}}}
    return Node.decode(json.dumps(document).encode())


@pytest.mark.parametrize(
    ("fields", "name"),
    [
        ({"info": {"kubeletVersion": "v1.36.1+k3s1", "osImage": "Debian GNU/Linux 13"}}, "K3s"),
        ({"info": {"kubeletVersion": "v1.36.4+rke2r1"}}, "RKE2"),
        ({"info": {"kubeletVersion": "v1.36.2+k0s"}}, "k0s"),
        ({"info": {"kubeletVersion": "v1.36.2", "osImage": "Talos (v1.13.2)"}}, "Talos"),
        ({"annotations": {OWNED: "[]"}}, "Talos"),
        ({"labels": {"microk8s.io/cluster": "true"}}, "MicroK8s"),
        (
            {"info": {"kubeletVersion": "v1.36.2-eks-1"}, "labels": {"talos": "", "my.talos.dev/a": ""}},
            "kubeadm",
        ),
        ({}, "kubeadm"),
    ],
)
def test_a_node_shows_its_distribution(fields, name):
    assert decode(**fields).distribution.name == name


@pytest.mark.parametrize(("owned", "is_restored"), [([EXCLUDE_LABEL], True), (["role"], False)])
def test_talos_restores_only_its_own_labels(owned, is_restored):
    node = decode(labels={EXCLUDE_LABEL: ""}, annotations={OWNED: json.dumps(owned)})
    assert node.restores_exclude_label == is_restored


@pytest.mark.parametrize("distribution", DISTRIBUTIONS, ids=lambda each: each.name)
def test_the_guide_has_a_section_for_each_distribution(distribution):
    text = (CHECKOUT / GUIDE).read_text()
    assert any(distribution.name in line for line in text.splitlines() if line.startswith("## "))
