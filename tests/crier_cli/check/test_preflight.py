"""Tests `crier check --cluster`, which predicts what a migration from MetalLB changes, and prints its steps.

`preflight(*services)` judges a cluster with the nodes n1 and n2, the pool `LAN` (192.0.2.1 to .9, and
2001:db8::/124), an L2Advertisement and MetalLB 0.16.1.  `service(name, *ips)` has `ips` in its status.
`metallb(*flags, ...)` builds the workloads with other settings of the speaker; `HELM` marks the Helm release
"lb".  `members` are the objects of that installation, `instances` those of its CRDs, and `related` other
facts from the API.  `BGP` adds the peer "tor" and an advertisement, `mode` sets METALLB_BGP_TYPE, and `CHART`
has the labels of MetalLB's chart.  In managedFields, `INSTALLER` is Helm, and `editor` a later edit.

The result has the `changes` of Services, the nodes that announce each one `before` and `after`, and the
`findings`.  A finding is an error if the migration guide's plain commands would do harm, even if the printed
steps avoid it.  `written_file` is the values or kustomization file that the steps write.  Without `HELM` or
another mark, MetalLB came from plain manifests.  A Service without `slices` counts as having pods everywhere.
"""

import json
import shlex
from dataclasses import replace

import pytest
import yaml

from crier.inspect.surroundings import WEBHOOKS, Surroundings
from crier.kube.model.annotations import ALLOCATED_FROM
from crier.kube.model.distributions import recognize_distribution
from crier.kube.model.node import EXCLUDE_LABEL
from crier.kube.model.pod import Pod
from crier.kube.model.scheduling import Taint
from crier.kube.model.service import Service
from crier.kube.model.webhooks import Webhook
from crier_cli.check.preflight.announcements import Route
from crier_cli.check.preflight.result import compute_preflight
from crier_cli.check.preflight.stock import CONTROL_PLANE_TOLERATIONS
from crier_cli.check.preflight.workloads import decode_metadata
from tests.crier_cli.check.preflight_builders import (
    BGP,
    CHART,
    HELM,
    INSTALLER,
    LAN,
    SYSTEM,
    editor,
    errors,
    metallb,
    mode,
    node,
    owned_object,
    preflight,
    printed_steps,
    service,
    snapshot,
    workload,
    written_file,
)
from tests.crier_cli.command import crier
from tests.speaker.controlplane.builders import ad_object, endpoint, pool_object, slice_of, with_labels

WEB = service("web", "192.0.2.1")
EXCLUDED = {EXCLUDE_LABEL: ""}  # exclude-from-external-load-balancers
EDGE = node("edge", {"role": "edge"}, taints=(Taint("edge", None, "NoSchedule"),))
ON_EDGE = {
    "nodes": (node("n1"), EDGE),
    "l2_advertisements": (ad_object(nodeSelectors=with_labels(role="edge")),),
}
SPEAKER_LABELS = {"app": "metallb", "component": "speaker"}
SPEAKER_ON_EDGE = Pod(namespace=SYSTEM, name="a", labels=SPEAKER_LABELS, node_name="edge", phase="Running")
TOLERATION = {"key": "edge", "operator": "Exists"}


# ---------------------------------------------------------------------------------------------- addresses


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
        nodes=(node("n1", internal_ips=("192.0.2.9",)),),
    )
    # Sorted by name.  `stays` has no change, and `foreign`, of another class, is not even counted.
    excluded, of_node, orphan, waits = result.changes
    assert [each.change for each in result.changes] == ["loses", "unannounced", "moves", "gains"]
    assert 'is not for namespace "default"' in excluded.why
    assert "192.0.2.9 is an address of node n1" in of_node.why
    # `orphan` keeps its address for a grace period, so `waits` gets the first free one.
    assert (waits.after, orphan.after, result.services) == (("192.0.2.2",), ("192.0.2.3",), 5)


def test_the_class_is_that_of_metallb():
    ours = service("web", load_balancer_class="lan")
    running = {name: workload("--lb-class", "lan", component=name) for name in ("controller", "speaker")}
    result = preflight(ours, replace(ours, name="cloud", load_balancer_class=None), running=running)
    assert [each.service for each in result.changes] == ["default/web"]  # only it gets an address


def test_a_refused_pool_is_an_error_and_an_ignored_annotation_a_warning():
    web = replace(WEB, annotations={"kube-vip.io/egress": ""})
    result = preflight(web, pools=(LAN, pool_object("typo", "192.0.2.300/32")))
    found = [(each.severity, each.object) for each in result.findings]
    assert found == [("error", "IPAddressPool typo"), ("warning", "Service default/web")]


# ------------------------------------------------------------------------------------------ announcements


def test_a_stock_installation_keeps_its_nodes_and_sessions():
    local = replace(WEB, external_traffic_policy="Local")
    result = preflight(local, slices=(slice_of("web", endpoint("n2"), endpoint("n1", ready=False)),), **BGP)
    (web,) = result.announcements
    assert web.is_unchanged
    assert (tuple(web.after.layer2), web.after.bgp) == (("n2",), (Route("192.0.2.1", "tor", ("n2",)),))
    assert (result.changes, result.findings) == ((), ())


@pytest.mark.parametrize("metadata", [{}, {"annotations": HELM}])
def test_the_steps_ignore_the_exclude_label_like_metallb_0_13(metadata):
    result = preflight(WEB, running=metallb(tag="v0.13.12", **metadata), nodes=(node("n1", EXCLUDED),))
    (error,) = errors(result)
    assert EXCLUDE_LABEL in error  # unlike MetalLB 0.13, Crier would exclude n1, the only node
    assert tuple(result.announcements[0].after.layer2) == ("n1",)
    if metadata:
        assert written_file(result) == {"speaker": {"ignoreExcludeLB": True}}
    else:
        assert printed_steps(result).count("value: --ignore-exclude-lb") == 2  # controller and speaker


def test_a_newer_metallb_reads_the_exclude_label_already():
    result = preflight(WEB, running=metallb(tag="v0.14.3"), nodes=(node("n1", EXCLUDED), node("n2")))
    assert (result.findings, tuple(result.announcements[0].before.layer2)) == ((), ("n2",))
    assert "exclude" not in printed_steps(result)


def test_the_charts_value_for_the_exclude_label_needs_no_addition():
    running = metallb("--ignore-exclude-lb", annotations=HELM)
    result = preflight(WEB, running=running, nodes=(node("n1", EXCLUDED),))
    assert (result.findings, tuple(result.announcements[0].after.layer2)) == ((), ("n1",))


def test_an_unknown_version_is_an_error_if_the_announcements_depend_on_it():
    running = metallb(tag="latest")
    assert errors(preflight(WEB, running=running)) == []
    assert "unknown" in errors(preflight(WEB, running=running, nodes=(node("n1", EXCLUDED),)))[0]


@pytest.mark.parametrize(
    ("cluster", "words"),
    [
        (  # MetalLB ignores that condition before 0.13.10
            {"running": metallb(tag="v0.13.9"), "nodes": (node("n1", network_unavailable=True),)},
            "n1: its condition NetworkUnavailable",
        ),
        # Without the label kubernetes.io/os, the DaemonSet does not select the node.
        ({"nodes": (replace(node("n1"), labels={}),)}, "n1: no speaker"),
        (ON_EDGE | {"pods": (SPEAKER_ON_EDGE,)}, "edge: no speaker"),  # the taint came after the pod
    ],
)
def test_a_service_that_no_node_would_answer_for_is_a_change(cluster, words):
    (change,) = preflight(WEB, **cluster).changes
    assert change.change == "unannounced"
    assert words in change.why


@pytest.mark.parametrize(("tag", "is_lost"), [("v0.14.9", True), ("v0.15.2", False)])
def test_ipv6_routes_that_frr_sent_to_an_ipv4_peer_before_0_15_are_lost(tag, is_lost):
    web = service("web", "2001:db8::1", cluster_ips=("fd00::9",))
    result = preflight(web, running=metallb(tag=tag, env=mode("frr")), **BGP)
    assert ["dualStackAddressFamily" in each.why for each in result.changes] == ([True] if is_lost else [])


SHARED = {"external_traffic_policy": "Local", "annotations": {"metallb.io/allow-shared-ip": "key"}}
OLD, NEW = (service(name, "192.0.2.1", created=day, **SHARED) for name, day in (("old", "1"), ("new", "2")))


def test_of_two_local_services_with_one_address_and_different_nodes_the_newer_one_is_lost():
    slices = slice_of("old", endpoint("n1")), slice_of("new", endpoint("n2"))
    (change,) = preflight(OLD, NEW, slices=slices).changes
    assert (change.service, change.change) == ("default/new", "unannounced")


def test_local_services_whose_only_common_node_is_excluded_are_reported():
    slices = slice_of("old", endpoint("n1"), endpoint("n2")), slice_of("new", endpoint("n1"), endpoint("n3"))
    nodes = node("n1", EXCLUDED), node("n2", EXCLUDED), node("n3")
    # MetalLB announces `new` from n3.  Crier tries only n1, because it alone has pods of both Services.
    result = preflight(OLD, NEW, slices=slices, nodes=nodes)
    assert [(each.service, each.change) for each in result.changes] == [("default/new", "unannounced")]


def test_a_node_that_stops_announcing_a_served_service_is_listed():
    nodes = node("n1", network_unavailable=True), node("n2")  # MetalLB 0.13.9 ignores that condition
    result = preflight(WEB, running=metallb(tag="v0.13.9"), nodes=nodes, **BGP)
    assert (result.changes, errors(result)) == ((), [])
    causes = [each.cause for each in result.findings if each.object == "Node n1"]
    assert [each.partition(":")[0] for each in causes] == [
        "would no longer answer for default/web",
        "would no longer route default/web to tor",
    ]


# ----------------------------------------------------------------------------------------------- settings


def test_a_toleration_that_a_service_needs_is_an_error_and_is_carried_over():
    result = preflight(WEB, running=metallb(pod={"tolerations": [TOLERATION]}), **ON_EDGE)
    (error,) = errors(result)
    assert error == (
        "Service default/web: after the guide's plain commands, no node would answer in layer 2 "
        "(edge: no speaker is meant to run there)"
    )
    (patch,) = written_file(result)["patches"]
    assert yaml.safe_load(patch["patch"])["spec"]["template"]["spec"] == {"tolerations": [TOLERATION]}
    assert "kubectl apply -k crier-migration" in result.installation.steps


def test_an_affinity_for_a_nodes_name_holds_before_and_after():
    terms = [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n2"]}]}]
    required = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}
    (web,) = preflight(WEB, running=metallb(pod={"affinity": {"nodeAffinity": required}})).announcements
    assert tuple(web.before.layer2) == tuple(web.after.layer2) == ("n2",)


@pytest.mark.parametrize("is_edited", [False, True])
def test_helm_keeps_a_toleration_unless_it_was_added_by_hand(is_edited):
    fields = [INSTALLER, *[editor("kubectl-edit", "tolerations")] * is_edited]
    pod = {"tolerations": [*CONTROL_PLANE_TOLERATIONS, TOLERATION]}  # the former become `tolerateMaster`
    result = preflight(WEB, running=metallb(pod=pod, annotations=HELM, managedFields=fields), **ON_EDGE)
    assert len(errors(result)) == (1 if is_edited else 0)
    assert written_file(result) == {"speaker": {"tolerateMaster": True, "tolerations": [TOLERATION]}}


@pytest.mark.parametrize("place", ["pod", "container"])
def test_an_unknown_field_is_carried_over_or_an_error(place):
    own = {place: {"fieldOfTheFuture": {"size": 1}}}
    result = preflight(running=metallb(**own))
    assert "fieldOfTheFuture" in result.findings[0].cause
    assert "fieldOfTheFuture" in written_file(result)["patches"][0]["patch"]
    assert errors(preflight(running=metallb(annotations=HELM, **own))) == [
        "DaemonSet speaker: fieldOfTheFuture: Crier's chart has no value for it"
    ]


def test_tight_limits_are_reported_and_relaxed():
    """Crier's speaker needs more memory than MetalLB's, and a CPU limit would throttle it."""
    container = {"resources": {"limits": {"cpu": "100m", "memory": "100Mi"}}}
    result = preflight(running=metallb(container=container, annotations=HELM))
    assert [(each.severity, each.cause.partition(":")[0]) for each in result.findings] == [
        ("error", "resources[limits.memory]"),
        ("warning", "resources[limits.cpu]"),
    ]
    assert written_file(result) == {"speaker": {"resources": {"limits": {"cpu": None, "memory": "512Mi"}}}}
    enough = {"resources": {"limits": {"memory": "0.5Gi"}}}
    assert preflight(running=metallb(container=enough, annotations=HELM)).findings == ()


@pytest.mark.parametrize(
    "own",
    [
        {"env": [{"name": "API_TOKEN", "value": "hunter2"}]},
        {"env": [{"name": "HTTPS_PROXY", "value": "http://me:hunter2@proxy"}]},
        {"pod": {"containers": [{"name": "logs", "args": ["--password", "hunter2"]}]}},
        {"container": {"args": ["--ml-secret-key=hunter2"]}},
    ],
)
@pytest.mark.parametrize("metadata", [{}, {"annotations": HELM, "managedFields": [editor("kubectl", "env")]}])
def test_a_secret_in_a_setting_is_not_printed(own, metadata):
    result = preflight(running=metallb(**own, **metadata))
    assert "hunter2" not in repr(result)
    is_in_values = metadata and "pod" in own  # the user's Helm values keep the sidecar, so nothing is lost
    assert is_in_values or any(each.object == "DaemonSet speaker" for each in result.findings)


def test_a_text_cannot_end_the_here_document():
    env = [{"name": "NOTE", "value": "\nEOF\nrm -r ~\n\x1b[2J"}]
    result = preflight(running=metallb(env=env))
    assert result.installation.steps.count("EOF") == 1
    assert all(each.isprintable() for each in result.installation.steps)
    patch = yaml.safe_load(written_file(result)["patches"][0]["patch"])
    assert patch["spec"]["template"]["spec"]["containers"][0]["env"] == env


# ---------------------------------------------------------------------------------------------- deletions

FRR_CRD = "frrconfigurations.frrk8s.metallb.io"
WITH_FRR_K8S = {
    "running": metallb(env=mode("frr-k8s"), annotations=HELM),
    "members": (
        owned_object("DaemonSet", "lb-frr-k8s"),
        owned_object("CustomResourceDefinition", FRR_CRD, ""),
    ),
}


def test_an_unused_frr_k8s_is_deleted():
    result = preflight(**WITH_FRR_K8S, instances={FRR_CRD: [owned_object("FRRConfiguration", "metallb-n1")]})
    # The DaemonSet, the CRD, and the only FRRConfiguration, which is MetalLB's own.
    assert ([each.origin for each in result.deletions], result.findings) == (["frr-k8s"] * 3, ())


def test_the_steps_keep_an_frr_k8s_that_is_in_use():
    result = preflight(
        **WITH_FRR_K8S,
        **BGP,
        instances={FRR_CRD: [owned_object("FRRConfiguration", "mine")]},
        related={"user_frr_configurations": ("metallb-system/mine",)},
    )
    (error,) = errors(result)
    assert "end all BGP sessions at once and delete your FRRConfiguration metallb-system/mine" in error
    assert result.deletions == ()
    assert (
        f"customresourcedefinition/{FRR_CRD} daemonset/lb-frr-k8s helm.sh/resource-policy=keep"
        in printed_steps(result)
    )
    assert written_file(result) == {"frrk8s": {"enabled": False, "external": True}}


def test_manifests_get_the_components_for_frr_k8s_and_for_an_api_without_admission_policies():
    result = preflight(running=metallb(env=mode("frr-k8s")), related={"has_admission_policies": False}, **BGP)
    components = [each.rpartition("/")[2] for each in written_file(result)["components"]]
    assert components == ["frr-k8s", "no-admission-policies"]


def test_the_steps_do_not_replace_a_chart_that_has_objects_of_the_user():
    kept = owned_object("L2Advertisement", "lan", **{"helm.sh/resource-policy": "keep"})
    members = owned_object("IPAddressPool", "lan"), owned_object("Deployment", "controller", "ingress"), kept
    result = preflight(running=metallb(annotations=HELM), members=members)
    deleted = ["Deployment ingress/controller", "IPAddressPool metallb-system/lan"]
    assert [each.title for each in result.deletions] == deleted
    assert [each.partition(":")[0] for each in errors(result)] == deleted
    assert "helm upgrade" not in printed_steps(result)  # it would delete these two


@pytest.mark.parametrize(
    ("sync_options", "deleted"),
    [
        ("Prune=false", []),
        ("ServerSideApply=true, Prune=false,Validate=false", []),
        ("ServerSideApply=true,Prune=confirm", ["IPAddressPool metallb-system/lan"]),
    ],
)
def test_argo_cd_keeps_an_object_with_prune_false_among_its_sync_options(sync_options, deleted):
    running = metallb(annotations={"argocd.argoproj.io/tracking-id": "lb:apps/Deployment:controller"})
    pool = owned_object("IPAddressPool", "lan", **{"argocd.argoproj.io/sync-options": sync_options})
    assert [each.title for each in preflight(running=running, members=[pool]).deletions] == deleted


def test_the_steps_do_not_rename_the_parent_chart_of_a_helm_release():
    running = metallb(annotations=HELM, labels={"helm.toolkit.fluxcd.io/name": "lb"})
    result = preflight(running=running, related={"flux_chart": "platform"})  # MetalLB is its subchart
    assert "Flux uninstalls" in errors(result)[0]
    assert "spec.chart" not in printed_steps(result)


# ----------------------------------------------------------------------------------------------- managers

K3S = {"objectset.rio.cattle.io/owner-gvk": "k3s.cattle.io/v1, Kind=Addon"}


@pytest.mark.parametrize(
    ("metadata", "tool", "words"),
    [
        ({}, "kubectl", "kubectl apply -f dist/crier-base.yaml"),
        ({"labels": CHART}, "kubectl", "helm template lb "),
        ({"managedFields": [{"manager": "ci", "operation": "Apply"}]}, "kubectl-server-side", "manager=ci"),
        ({"annotations": HELM}, "helm", "helm upgrade lb dist/manifests/chart"),
        (
            {"annotations": HELM, "labels": {"helm.toolkit.fluxcd.io/name": "lb"}},
            "flux-helmrelease",
            "at dist/manifests/metallb",  # Crier's chart under MetalLB's name, which Flux needs
        ),
        ({"labels": {"kustomize.toolkit.fluxcd.io/name": "infra"}}, "flux-kustomization", "#flux"),
        (
            {"labels": CHART, "managedFields": [{"manager": "argocd-controller"}]},
            "argo-cd",
            "manifests/chart",
        ),
        ({"ownerReferences": [{"kind": "MetalLB"}]}, "operator", "would undo"),
        ({"annotations": K3S}, "other", "K3s Addon would undo"),
    ],
)
def test_the_steps_match_the_installation(metadata, tool, words):
    result = preflight(running=metallb(**metadata))
    assert (result.installation.tool, result.installation.version) == (tool, "v0.16.1")
    assert words in printed_steps(result)
    assert ("spec.upgrade.crds: Skip" in printed_steps(result)) == (tool == "flux-helmrelease")


@pytest.mark.parametrize(
    ("metadata", "related", "words"),
    [
        ({"annotations": K3S}, {}, "K3s Addon"),
        ({"annotations": HELM}, {"helm_charts": ("lb",)}, "K3s HelmChart lb"),
        ({"ownerReferences": [{"kind": "MetalLB", "name": "main"}]}, {}, "MetalLB main"),
        ({"labels": {"addonmanager.kubernetes.io/mode": "Reconcile"}}, {}, "addon manager"),
        ({"labels": {"app.kubernetes.io/managed-by": "pulumi"}}, {}, "pulumi"),
    ],
)
def test_a_manager_that_could_apply_metallb_again_is_an_error(metadata, related, words):
    assert words in errors(preflight(running=metallb(**metadata), related=related))[0]


@pytest.mark.parametrize(
    ("operation", "removed"), [("Apply", [("it's; rm", "/metadata/managedFields/1")]), ("Update", [])]
)
def test_only_a_server_side_installation_first_releases_the_ca_bundle(operation, removed):
    """While another manager owns caBundle, a server-side apply cannot remove the conversion webhook."""
    writer = {"manager": "it's; rm", "operation": "Update", "fieldsV1": {"f:spec": {"f:caBundle": {}}}}
    crd_fields = [writer | {"manager": "helm", "operation": operation}, writer, editor("kubectl", "versions")]
    metadata = {"name": "bgppeers.metallb.io", "managedFields": crd_fields}
    crd = decode_metadata(json.dumps({"metadata": metadata}).encode())
    steps = preflight(running=metallb(annotations=HELM), crd=crd).installation.steps
    patches = [json.loads(shlex.split(each)[-1]) for each in steps[:-2]]  # the last two run Helm
    assert [(guard["value"], removal["path"]) for guard, removal in patches] == removed  # `writer`, if any


@pytest.mark.parametrize("arguments", [(), ("--context=prod", "a.yaml")])
def test_it_checks_either_files_or_the_cluster(arguments):
    kubeconfig = "/nonexistent"  # the arguments are refused before it is read
    finished = crier(kubeconfig, "check", *arguments)
    assert finished.returncode == 2
    assert "--cluster" in finished.stderr


def test_argo_cd_stops_syncing_before_any_other_step():
    result = preflight(running=metallb(managedFields=[{"manager": "argocd-controller"}]))
    assert "turn off automated sync" in result.installation.steps[0]


@pytest.mark.parametrize("namespace", [SYSTEM, "network"])
@pytest.mark.parametrize("annotations", [{}, HELM])
def test_only_plain_manifests_need_an_edit_for_another_namespace(namespace, annotations):
    cluster = replace(snapshot(running=metallb(annotations=annotations)), namespace=namespace)
    needs_edit = f"in dist/ by {namespace}" in printed_steps(compute_preflight(cluster, None))
    assert needs_edit == (namespace != SYSTEM and not annotations)


# No endpoint serves `HOOK`.  It counts as MetalLB's if its Service is gone, or selects MetalLB's controller.
HOOK = Webhook(kind="ValidatingWebhookConfiguration", name="any-name", service=f"{SYSTEM}/hooks")
HOOK_SERVICE = Service(namespace=SYSTEM, name="hooks", selector={"component": "controller"})
DELETE_HOOK = "kubectl delete validatingwebhookconfiguration any-name --ignore-not-found"


@pytest.mark.parametrize("services", [(), (HOOK_SERVICE,)])
@pytest.mark.parametrize("metadata", [{}, {"annotations": HELM}])
def test_the_steps_delete_the_webhooks_of_metallb_under_any_name(services, metadata):
    result = preflight(*services, running=metallb(**metadata), surroundings=Surroundings(webhooks=(HOOK,)))
    assert DELETE_HOOK in result.installation.steps
    assert [(each.name, each.origin) for each in result.deletions] == [("any-name", "metallb")]
    assert [(each.severity, each.object) for each in result.findings] == [("warning", HOOK.title)]


def test_helm_deletes_the_webhooks_of_its_release_itself():
    result = preflight(
        running=metallb(annotations=HELM),
        members=[owned_object(HOOK.kind, HOOK.name, "")],
        surroundings=Surroundings(webhooks=(HOOK,)),
    )
    assert errors(result) == []
    assert len(result.deletions) == 1
    assert DELETE_HOOK not in printed_steps(result)


@pytest.mark.parametrize(
    ("webhook", "selector"),
    [
        (HOOK, {"app": "policy"}),
        (HOOK, {}),  # its endpoints are written by hand
        (replace(HOOK, service="other/hooks"), HOOK_SERVICE.selector),
        # Its configuration also covers other resources than MetalLB's.
        (replace(HOOK, is_dedicated=False), HOOK_SERVICE.selector),
    ],
)
def test_another_webhook_without_a_server_is_an_error_but_is_not_deleted(webhook, selector):
    result = preflight(
        replace(HOOK_SERVICE, selector=selector), surroundings=Surroundings(webhooks=(webhook,))
    )
    assert [each.partition(":")[0] for each in errors(result)] == [HOOK.title]
    assert result.deletions == ()
    assert "delete" not in printed_steps(result)


def test_unread_webhooks_make_the_result_incomplete():
    result = preflight(surroundings=Surroundings(unread={WEBHOOKS: "forbidden"}))
    assert result.unread == (WEBHOOKS,)
    assert "delete MetalLB's webhook configuration" in printed_steps(result)


@pytest.mark.parametrize(
    ("distribution", "words"),
    [
        (recognize_distribution("", ["microk8s.io/cluster"]), "microk8s disable metallb"),
        (recognize_distribution("+k0s", ()), "Helm extension"),
    ],
)
def test_an_addon_that_can_remove_crier_is_named(distribution, words):
    (found,) = preflight(nodes=(node("n1", distribution=distribution),)).findings
    assert found.severity == "warning"
    assert words in found.cause


@pytest.mark.parametrize(("manager", "is_listed"), [("HashiCorp", True), ("terraform-provider-helm", False)])
def test_services_of_terraform_are_listed(manager: str, is_listed: bool) -> None:
    entries = [
        {"manager": "controller", "subresource": "status"},
        {"manager": "kubectl-label"},
        {"manager": manager, "fieldsV1": {"f:spec": {"f:type": {}}}},
    ]
    metadata = {"name": "web", "namespace": "default", "managedFields": entries}
    managers = Service.decode(json.dumps({"metadata": metadata}).encode()).managers
    assert managers == (manager, "kubectl-label")
    findings = preflight(service("web", "192.0.2.1", managers=managers)).findings
    assert [each.object for each in findings if "gitops.md" in each.fix] == [
        "Service default/web"
    ] * is_listed
