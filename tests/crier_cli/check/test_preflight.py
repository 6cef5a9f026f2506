"""Tests `crier check --cluster`.  tests/e2e/differential compares its forecast with real take-overs."""

import json
import shlex
from dataclasses import replace

import pytest

from allocator.config.validation import ConfigObjects
from crier.inspect.surroundings import Surroundings
from crier.kube.model.annotations import ALLOCATED_FROM
from crier.kube.model.node import Node
from crier.kube.model.service import Service
from crier_cli.check.preflight.command import judge
from crier_cli.check.preflight.snapshot import Snapshot
from crier_cli.check.preflight.workloads import decode_metadata, decode_workload
from tests.crier_cli.command import crier
from tests.speaker.controlplane.builders import pool_object

LAN = pool_object("lan", "192.0.2.1-192.0.2.9")
HELM = {"meta.helm.sh/release-name": "lb"}
CHART = {"helm.sh/chart": "metallb-0.16.1", "app.kubernetes.io/instance": "lb"}


def service(name, *addresses, **fields):
    usual = {"namespace": "default", "type": "LoadBalancer", "cluster_ips": ("10.96.0.9",)}
    return Service(name=name, ingress_ips=addresses, **usual | fields)


def workload(*arguments, component="controller", tag="v0.16.1", env=(), **metadata):
    container = {
        "name": component,
        "image": f"example.org:5000/metallb/{component}:{tag}",
        "args": arguments,
        "env": env,
    }
    template = {
        "metadata": {"labels": {"app": "metallb", "component": component}},
        "spec": {"containers": [container]},
    }
    document = {
        "metadata": {"name": component, "namespace": "metallb-system", **metadata},
        "spec": {"template": template},
    }
    return decode_workload(json.dumps(document).encode())


def preflight(*services, pools=(LAN,), nodes=(), running=None, crd=None):
    workloads = {running.component: running} if running else {}
    objects, by_key = ConfigObjects(pools=pools, nodes=nodes), {each.key: each for each in services}
    return judge(Snapshot("metallb-system", objects, by_key, {}, workloads, crd, Surroundings(), {}), None)


def test_each_change_has_its_reason():
    gold = pool_object("gold", "198.51.100.0/30", serviceAllocation={"namespaces": ["other"]})
    result = preflight(
        service("stays", "192.0.2.1"),
        service("node", "192.0.2.9"),
        service("waits"),
        service("excluded", "198.51.100.1", load_balancer_ip="198.51.100.1"),
        service("orphan", "203.0.113.1", annotations={ALLOCATED_FROM: "deleted"}),
        service("foreign", "203.0.113.2", load_balancer_class="other"),
        pools=(LAN, gold),
        nodes=(Node(name="n1", internal_ips=("192.0.2.9",)),),
    )
    excluded, node, orphan, waits = result.changes
    assert [each.change for each in result.changes] == ["loses", "unannounced", "moves", "gains"]
    assert 'is not for namespace "default"' in excluded.why
    assert node.why == "192.0.2.9 is an address of node n1"
    assert (waits.after, orphan.after, result.services) == (("192.0.2.2",), ("192.0.2.3",), 5)


def test_the_class_is_that_of_metallb():
    ours = service("web", load_balancer_class="lan")
    result = preflight(
        ours, replace(ours, name="cloud", load_balancer_class=None), running=workload("--lb-class", "lan")
    )
    assert [each.service for each in result.changes] == ["default/web"]


def test_a_refused_pool_is_an_error_and_an_ignored_annotation_a_warning():
    web = service("web", "192.0.2.1", annotations={"kube-vip.io/egress": ""})
    result = preflight(web, pools=(LAN, pool_object("typo", "192.0.2.300/32")))
    found = [(each.severity, each.object) for each in result.findings]
    assert found == [("error", "IPAddressPool typo"), ("warning", "Service default/web")]


@pytest.mark.parametrize(
    ("running", "words"),
    [
        (workload("--enable-pprof", "--port", "7472", "--help"), "would refuse --enable-pprof: unknown flag"),
        (workload("--webhook-http2"), "--webhook-http2 has no effect in Crier"),
        (workload("--lb-class=lan"), "would drop your --lb-class=lan"),
        (workload(tag="v0.12.1"), "too old"),
        (workload(component="speaker"), "no gossip"),
    ],
)
def test_settings_that_would_be_refused_ignored_or_dropped(running, words):
    (finding,) = preflight(running=running).findings
    assert words in finding.cause


@pytest.mark.parametrize(
    ("metadata", "tool", "words"),
    [
        ({}, "kubectl", "kubectl apply -f dist/crier-base.yaml"),
        ({"labels": CHART}, "kubectl", "helm template lb "),
        (
            {"managedFields": [{"manager": "ci", "operation": "Apply"}]},
            "kubectl-server-side",
            "--field-manager=ci",
        ),
        ({"annotations": HELM}, "helm", "helm upgrade lb dist/manifests/chart"),
        ({"annotations": HELM, "labels": {"helm.toolkit.fluxcd.io/name": "lb"}}, "flux-helmrelease", "#flux"),
        ({"labels": {"kustomize.toolkit.fluxcd.io/name": "infra"}}, "flux-kustomization", "#flux"),
        (
            {"labels": CHART, "managedFields": [{"manager": "argocd-controller"}]},
            "argo-cd",
            "manifests/chart",
        ),
        ({"ownerReferences": [{"kind": "MetalLB"}]}, "operator", "would undo"),
    ],
)
def test_the_steps_match_the_installation(metadata, tool, words):
    found = preflight(running=workload(**metadata)).installation
    assert (found.tool, found.version) == (tool, "v0.16.1")
    assert words in "\n".join(found.steps)


def test_a_server_side_installation_first_releases_the_ca_bundle():
    writer = {"manager": "it's; rm", "operation": "Update", "fieldsV1": {"f:spec": {"f:caBundle": {}}}}
    metadata = {
        "name": "bgppeers.metallb.io",
        "managedFields": [{"manager": "helm", "operation": "Apply"}, writer],
    }
    crd = decode_metadata(json.dumps({"metadata": metadata}).encode())
    first = preflight(running=workload(annotations=HELM), crd=crd).installation.steps[0]
    guard, removal = json.loads(shlex.split(first)[-1])
    assert (guard["value"], removal["path"]) == ("it's; rm", "/metadata/managedFields/1")


@pytest.mark.parametrize("arguments", [(), ("--cluster", "a.yaml"), ("--context=prod", "a.yaml")])
def test_it_checks_either_files_or_the_cluster(arguments):
    finished = crier("/nonexistent", "check", *arguments)
    assert (finished.returncode, "--cluster" in finished.stderr) == (2, True)
