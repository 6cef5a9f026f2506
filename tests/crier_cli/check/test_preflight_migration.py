"""Tests what `crier check --cluster` plans for the settings and the objects of an installation of MetalLB.

`preflight(**cluster)` judges a stock MetalLB 0.16.1, from manifests and without BGP peers.  `workload` builds
its speaker DaemonSet, or another `component`; `mode` sets the BGP backend.  `HELM` and `CHART` mark the Helm
release `lb`.  In managedFields, `INSTALLER` (Helm) owns the selector, and `editor` is an edit by hand.
`members` are further installed objects (kind, name, namespace), `related` further facts, and `BGP` adds a
peer.  The steps are the printed script; `written_file` is the Helm values or the kustomization in it.
"""

import json
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import yaml

from crier.inspect.surroundings import Surroundings
from crier.kube.errors import NotFound
from crier.kube.model.node import EXCLUDE_LABEL
from crier_cli.check.preflight.differences import Fate, find_differences
from crier_cli.check.preflight.managers import find_bundle, find_tool
from crier_cli.check.preflight.related_objects import read_related_objects
from crier_cli.check.preflight.stock import CONTROL_PLANE_TOLERATIONS
from crier_cli.check.preflight.workloads import Metadata
from tests.crier_cli.check.preflight_builders import (
    BGP,
    CHART,
    HELM,
    INSTALLER,
    SYSTEM,
    editor,
    metallb,
    mode,
    node,
    owned_object,
    preflight,
    printed_steps,
    workload,
    written_file,
)
from tests.speaker.controlplane.bgp.builders import ad


def running(*flags, **settings):
    return {"running": metallb(*flags, **settings)}


def limits(**amounts):
    return {"resources": {"limits": amounts}}


def variable(name, **source):
    return [{"name": name, **source}]


TIMES = {"initialDelaySeconds": 10, "periodSeconds": 10, "timeoutSeconds": 1}
PROBE = TIMES | {"httpGet": {}, "successThreshold": 1, "failureThreshold": 3}
KEY = {"name": "memberlist", "secret": {"secretName": "memberlist"}, "mountPath": "/etc/ml_secret_key"}
EXCLUSIONS = {"name": "metallb-excludel2", "configMap": {"name": "metallb-excludel2"}}
STOCK = {"ports": [{"containerPort": 7946}], "livenessProbe": PROBE, "volumeMounts": [KEY]}
SIDECARS = {"containers": [{"name": "logs"}, {"name": "vault", "args": ["--token=1"]}]}
SIDECAR_EDITOR = {"manager": "kubectl", "fieldsV1": {"f:containers": {'k:{"name":"vault"}': {}}}}
CRIER = {"command": ["crier-speaker"]}
# The arguments of `workload`, and the fate of each setting that is not stock.  KEPT: it stays without a step.
# CARRIED: the steps print it.  RELAXED: they raise or remove a limit (a controller needs 200m of CPU).
# DROPPED: Crier cannot use it.  LOST: the steps cannot carry it over, or it may contain a secret.
FATES = {
    "stock": ({"container": STOCK, "pod": {"volumes": [KEY, EXCLUSIONS]}}, ""),
    "a null field": ({"container": {"securityContext": None}}, ""),
    "a slower probe": ({"container": {"livenessProbe": PROBE | {"periodSeconds": 60}}}, "DROPPED"),
    "any CPU limit of a speaker": ({"container": limits(cpu="2")}, "RELAXED"),
    "a tight controller": ({"component": "controller", "container": limits(cpu="100m")}, "RELAXED"),
    "a roomy controller": ({"component": "controller", "container": limits(cpu="200m")}, "CARRIED"),
    "an invalid variable": ({"env": variable("METALLB_ML_BIND_PORT", value="x")}, "DROPPED"),
    "a value that the kubelet fills in": ({"container": {"args": ["--port=$(PORT)"]}}, "CARRIED"),
    "a stray word and a flag": ({"container": {"args": ["run", "--ml-wan-config"]}}, "DROPPED CARRIED"),
    "a value without a name": ({"pod": {"tolerations": [{"key": "a", "value": "b"}]}}, "CARRIED"),
    "a secret in an annotation": ({"pod": {"annotations": {"token": "1", "team": "a"}}}, "LOST CARRIED"),
    "manifests lose a sidecar with a secret": ({"pod": SIDECARS}, "CARRIED LOST"),
    "a chart takes a sidecar": ({"pod": {"containers": [{"name": "logs"}]}, "annotations": HELM}, "CARRIED"),
    "a chart prints all sidecars or none": (  # logs is in the Helm values, vault was added by hand; then TZ
        {"pod": SIDECARS, "annotations": HELM, "managedFields": [SIDECAR_EDITOR], "env": variable("TZ")},
        "KEPT LOST CARRIED",
    ),
    "it is migrated already": ({"container": CRIER}, "KEPT"),
}


@pytest.mark.parametrize(("settings", "fates"), FATES.values(), ids=FATES)
def test_each_own_setting_gets_its_fate(settings, fates):
    differences = find_differences(workload(**settings), has_chart="annotations" in settings)
    assert [each.fate for each in differences] == [Fate[name] for name in fates.split()]


def test_settings_that_were_edited_by_hand_become_the_charts_values():
    flags, secrets = ["--ignore-exclude-lb=false", "--ml-wan-config"], {"imagePullSecrets": [{"name": "a"}]}
    pod = {"tolerations": CONTROL_PLANE_TOLERATIONS[:1], "nodeSelector": {"example.org/edge": "yes"}}
    claims = {"resources": {"claims": [{"name": "nic"}]}}
    edited = {"annotations": HELM, "managedFields": [editor("kubectl", "args")]}
    controller = workload("--lb-class=lan", component="controller", pod=pod, **edited)
    speaker = workload(*flags, pod=pod | secrets, container=claims, **edited)
    assert written_file(preflight(running={"controller": controller, "speaker": speaker})) == secrets | {
        "loadBalancerClass": "lan",
        "controller": pod,
        "speaker": pod | claims | {"tolerateMaster": False, "extraArgs": flags},  # 1 of 2 stock tolerations
    }


def test_a_patch_removes_the_other_source_of_a_variable_that_crier_may_set():
    (own,) = env = variable("METALLB_ML_BIND_PORT", valueFrom={"configMapKeyRef": {"key": "port"}})
    (patch,) = written_file(preflight(**running(env=env)))["patches"]
    (container,) = yaml.safe_load(patch["patch"])["spec"]["template"]["spec"]["containers"]
    assert container["env"] == [own | {"value": None}]  # `value` and `valueFrom` exclude each other


FRR, FRR_K8S = running(env=mode("frr")), running(env=mode("frr-k8s"))
IN_CHART = running(annotations=HELM)
FRR_K8S_IN_CHART = IN_CHART | {"members": [owned_object("DaemonSet", "frr-k8s", "frr")]}
EXTRAS, OWN_FRR = {"related": {"has_bgp_extras": True}}, {"related": {"user_frr_configurations": ("a/b",)}}
OWN_EXCLUSIONS = {"related": {"excluded_interfaces": "announcedInterfacesToExclude: []"}}
EXCLUDED = {"nodes": (node("n1", {EXCLUDE_LABEL: ""}),)}
GOSSIP_FAILOVER = {"peers": (replace(BGP["peers"][0], annotations={"crier.dev/gossip-failover": "true"}),)}
EDITORS = [editor("kubectl-rollout", "annotations"), editor("Reloader", "annotations"), {"manager": "status"}]
TERRAFORM = {"manager": "terraform", "fieldsV1": {"f:selector": {}, "f:template": {}}}
GOSSIP_FLAGS = {"env": [], "args": ["--ml-bindaddr=192.0.2.1", "--ml-labels=app=metallb"]}
# The cluster, and for each finding a part of its cause, with its severity.  Known editors: kubectl, Helm.
# MetalLB's metrics use HTTPS since 0.16, as Crier's do.
FINDINGS = {
    "an unknown flag": (running("--enable-pprof"), {"would refuse --enable-pprof: unknown flag": "warning"}),
    "a flag that ends Crier": (running("--help"), {"would exit": "warning"}),
    "a flag without effect": (running("--pprof-bind-address", ":1"), {"has no effect in Crier": "warning"}),
    "a flag to carry over": (running("--log-level=debug"), {"not keep your args[--log-level]": "warning"}),
    "a wrapper": (running(container={"command": ["/wrap"]}), {"command: Crier needs its own": "warning"}),
    "no gossip": (running(container={"env": []}), {"no gossip": "warning"}),
    "gossip by flags": (running(container=GOSSIP_FLAGS), {"not keep your args": "warning"}),
    "0.12": (running(tag="v0.12.1"), {"too old": "error", "cannot gossip": "warning"}),
    "a future version": (running(tag="v0.99.0"), {"assumes the rules": "warning"}),
    "the version in a label": (running(tag="", labels={"app.kubernetes.io/version": "v0.16.1"}), {}),
    "the old metrics port": (running("--port=7472", tag="v0.15.2"), {"the metrics move": "warning"}),
    "the same port with HTTPS": (running("--port=7472"), {}),
    "migrated speakers": (running(container=CRIER | {"env": []}) | EXCLUDED, {}),
    "renamed manifests": (running(name="lb"), {"both would run": "error"}),
    "a renamed chart": (running(name="lb", labels=CHART), {}),
    "two DaemonSets": ({"further_workloads": (workload(name="speaker-dmz"),)}, {"a second speaker": "error"}),
    "an AddressPool": ({"related": {"address_pools": ("old",)}}, {"does not read this kind": "error"}),
    "an old ConfigMap": ({"surroundings": Surroundings(has_old_configuration=True)}, {"0.12": "warning"}),
    "a refused object": (BGP | {"bgp_advertisements": (ad(aggregationLength=99),)}, {"99": "error"}),
    "a CPU limit": ({"related": {"resource_policies": {"LimitRange a": True}}}, {"or throttle": "error"}),
    "extras for FRR": (FRR | EXTRAS, {"no effect": "error"}),
    "extras without FRR": (EXTRAS, {}),
    "FRR with peers": (FRR | BGP, {"in the mode frr": "warning"}),
    "FRR without peers": (FRR, {}),
    "FRR-K8s with peers": (FRR_K8S | GOSSIP_FAILOVER, {"nobody updates": "error", "no effect": "warning"}),
    "FRR-K8s without peers": (FRR_K8S | OWN_FRR, {}),
    "FRR-K8s only for the user": (FRR_K8S_IN_CHART | OWN_FRR, {"and so stop it": "error"}),
    "own exclusions in manifests": (OWN_EXCLUSIONS, {"interfaces": "warning"}),
    "own exclusions in a chart": (IN_CHART | OWN_EXCLUSIONS, {"interfaces": "error"}),
    "an unknown editor": (running(managedFields=[INSTALLER, *EDITORS]), {"Reloader": "warning"}),
    "an unknown installer": (running(managedFields=[TERRAFORM]), {"managed by terraform": "error"}),
    "two installers": ({"running": metallb() | {"speaker": workload(annotations=HELM)}}, {"differ": "error"}),
}


@pytest.mark.parametrize(("cluster", "expected"), FINDINGS.values(), ids=FINDINGS)
def test_exactly_the_differences_that_matter_are_listed(cluster, expected):
    found = {
        next((words for words in expected if words in each.cause), each.cause): each.severity
        for each in preflight(**cluster).findings
    }
    assert found == expected


APPLIER, LIMITS_EDITOR = INSTALLER | {"operation": "Apply"}, editor("kubectl", "resources")
CI, ARGS_EDITOR = {"manager": "ci", "operation": "Apply"}, editor("kubectl", "args")
FLUX = {"kustomize.toolkit.fluxcd.io/name": "infra"}


def with_cpu_limit(*managers):
    return running(container=limits(cpu="1"), annotations=HELM, managedFields=managers)


# The cluster, words that its steps have, and words that they lack.  An installer leaves a limit that was set
# by hand, so that needs a patch.  After a server-side apply (`APPLIER`), Helm also needs --force-conflicts.
STEPS = {
    "Kubernetes 1.29": ({"related": {"has_admission_policies": False}}, "-f dist/crier-before-1.30", "base"),
    "Flux is suspended first": (running(labels=FLUX), "suspend: true", "chart"),
    "an unused FRR-K8s": (FRR_K8S, "kubectl apply -f", "frr-k8s"),
    "FRR-K8s in its own namespace": (FRR_K8S_IN_CHART | BGP, "-n frr annotate", "frrk8s:"),
    "0.13 without excluded nodes": (running(tag="v0.13.12"), "kubectl apply -f", "--ignore-exclude-lb"),
    "a limit from the values": (with_cpu_limit(APPLIER), "cpu: null", "--force"),
    "no patch without an edit": (with_cpu_limit(INSTALLER), "helm upgrade", "patch"),
    "no patch for other edits": (running("--ml-wan-config", managedFields=[ARGS_EDITOR]), "-k", "--patch"),
    "an edited limit": (with_cpu_limit(INSTALLER, LIMITS_EDITOR), "patch daemonset", "--force"),
    "an edit after an apply": (with_cpu_limit(APPLIER, LIMITS_EDITOR), "--force-conflicts", "deployment"),
    "two field managers": (running(managedFields=[CI, APPLIER]), "manager=helm", "manager=ci"),
}


@pytest.mark.parametrize(("cluster", "present", "absent"), STEPS.values(), ids=STEPS)
def test_the_steps_have_only_the_commands_that_the_installation_needs(cluster, present, absent):
    steps = printed_steps(preflight(**cluster))
    assert present in steps
    assert absent not in steps


def test_only_what_crier_does_not_replace_is_deleted():
    speaker = workload(name="lb-speaker", annotations=HELM, pod={"serviceAccountName": "robot"})
    replaced = [owned_object("DaemonSet", "lb-speaker"), owned_object("ServiceAccount", "robot")]
    own = [("FRRConfiguration", "frr-k8s"), ("Secret", "robot"), ("ServiceAccount", "backup")]
    # Crier has no such Role.  The `origin` of an object that neither MetalLB nor FRR-K8s ships is "user".
    members = [*replaced, owned_object("Role", "lb-pod-lister"), *(owned_object(*each) for each in own)]
    result = preflight(running={"speaker": speaker}, members=members, **BGP)
    assert [(each.kind, each.name) for each in result.deletions if each.origin == "user"] == own
    assert [each.name for each in result.deletions if each.origin != "user"] == ["lb-pod-lister"]


@pytest.mark.parametrize(
    ("labels", "of_user"),
    [(FLUX, []), ({"argocd.argoproj.io/instance": "lb"}, ["Namespace other"])],
    ids=["Flux keeps the rest of its source", "Argo CD prunes it"],
)
def test_manifests_replace_only_metallbs_namespace(labels, of_user):
    members = [owned_object("Namespace", name, namespace="") for name in (SYSTEM, "other")]
    result = preflight(**running(labels=labels), members=[*members, owned_object("Role", "pod-lister")])
    assert [each.title for each in result.deletions] == [*of_user, f"Role {SYSTEM}/pod-lister"]


ARGO_CD = {"argocd.argoproj.io/sync-wave": "1"}
# The labels and the annotations of an installation, in which NAME stands for its name.
MARKS = {
    "Helm": ({"app.kubernetes.io/managed-by": "Helm"}, {"meta.helm.sh/release-name": "NAME"}),
    "Flux": ({"kustomize.toolkit.fluxcd.io/name": "NAME"}, {}),
    "Argo CD by annotation": ({}, {"argocd.argoproj.io/tracking-id": "NAME:apps/Deployment:controller"}),
    "Argo CD by its own label": ({"argocd.argoproj.io/instance": "NAME"}, {}),
    "Argo CD by the common label": ({"app.kubernetes.io/instance": "NAME"}, ARGO_CD),
}


@pytest.mark.parametrize("marks", MARKS.values(), ids=MARKS)
def test_an_installation_has_the_objects_with_its_marks_and_without_an_owner(marks):
    def marked(name, **metadata):
        labels, annotations = json.loads(json.dumps(marks).replace("NAME", name))
        return workload(labels=labels, annotations=annotations, **metadata).metadata

    bundle = find_bundle(marked("lb"), find_tool(marked("lb")))
    assert bundle.contains(marked("lb"))
    assert not bundle.contains(marked("lb2"))
    assert not bundle.contains(marked("lb", ownerReferences=[{"kind": "Deployment"}]))


async def test_related_objects_show_forced_cpu_limits_and_the_users_frr_configurations():
    on_n1 = {"nodeSelector": {"matchLabels": {"kubernetes.io/hostname": "n1"}}}
    specs = {
        "LimitRange": {name: {"limits": [{"max": {name: "1"}}]} for name in ("cpu", "memory")},
        "ResourceQuota": {name: {"hard": {name: "1"}} for name in ("limits.cpu", "pods")},
        "FRRConfiguration": {"metallb-n1": on_n1, "mine": on_n1},  # a speaker names its own metallb-NODE
    }

    async def list_pages(resource, namespace):
        for name, spec in specs.get(resource.kind, {}).items():
            document = {"metadata": {"namespace": SYSTEM, "name": name}, "spec": spec}
            yield SimpleNamespace(items=[json.dumps(document).encode()])

    get, fetch = AsyncMock(side_effect=NotFound(404, "", "")), AsyncMock(return_value=b'{"minor": "29+"}')
    api = SimpleNamespace(list_pages=list_pages, get=get, fetch=fetch)
    related = await read_related_objects(api, SYSTEM, Metadata())
    forcing = [name for name, forces_cpu_limit in related.resource_policies.items() if forces_cpu_limit]
    assert forcing == ["LimitRange cpu", "ResourceQuota limits.cpu"]
    assert related.user_frr_configurations == (f"{SYSTEM}/mine",)
    assert (related.has_admission_policies, related.unread) == (False, ())  # the policies need 1.30
