"""Tests `crier check --cluster FILE`.

`simulate` runs the controller's allocator on a simulated API server.  `preview` applies manifests to a copy
of that cluster, which has two nodes and an L2Advertisement for all pools.  `live` are further objects of it,
and `applied` makes one look as if kubectl had created it.  `stage` is an API server without a controller, in
which the Service `web` has 192.0.2.1 of the pool `one`.
"""

import itertools
import json
import random
from dataclasses import replace
from unittest.mock import patch

import pytest
import yaml

from allocator.addresses.reconcile import Allocator
from allocator.addresses.reservations import GRACE_PERIOD as GRACE
from crier.election import node_order
from crier.kube import resources as api
from crier_cli.check.apply import LAST_APPLIED
from crier_cli.common.allocation import configure
from tests.allocator.simulated_cluster import SimulatedCluster, key, pool, service, simulate
from tests.crier_cli.check.preflight_builders import SYSTEM, workload
from tests.crier_cli.check.previews import (
    applied,
    kinds,
    manifest,
    other,
    pool_manifest,
    preview,
    service_manifest,
)
from tests.crier_cli.command import crier

RELEASE = {f"app.kubernetes.io/{name}": "Helm" for name in ("managed-by", "name", "instance")}
LAN = pool("lan", "192.0.2.1-192.0.2.4", labels=RELEASE)


@pytest.fixture
def cluster():
    return simulate([LAN], service("web")).settle()


def test_a_rendered_chart_without_its_values_deletes_the_pools_of_the_release(cluster):
    speaker = manifest("DaemonSet", "speaker", dict(workload().spec), labels=RELEASE)
    result = preview(cluster, speaker)
    assert (result.deletions, kinds(result)) == (("IPAddressPool lan",), {"web": "loses"})
    assert not preview(cluster, pool_manifest("more", "192.0.2.9/32")).changes, "a file deletes nothing"


def test_a_lost_announcement_is_a_change(cluster):
    for_other_pool = manifest("L2Advertisement", "all", {"ipAddressPools": ["other"]})
    result = preview(cluster, for_other_pool)
    assert (kinds(result), result.findings) == ({"web": "unannounced"}, ())


def test_the_preview_computes_no_order_of_nodes(cluster, monkeypatch):
    monkeypatch.delattr(node_order, "sha256")  # it would take a hash for each Service and node
    assert not preview(cluster, pool_manifest("more", "192.0.2.9/32")).changes


def test_pools_that_only_grow_cost_one_pass_over_the_services(cluster):
    more = [pool_manifest(f"more{number}", f"198.51.100.{number}/32") for number in range(5)]
    with patch("crier_cli.check.preview.configure", wraps=configure) as use_pools:
        result = preview(cluster, pool_manifest("lan", "192.0.2.0/28"), *more, service_manifest("dns"))
    assert (kinds(result), use_pools.call_count) == ({"dns": "gains"}, 2), "the start, and all six"


def test_a_waiting_service_gets_an_address_of_the_first_new_pool():
    cluster = simulate([pool("lan", "192.0.2.1/32")], service("a"), service("b")).settle()
    result = preview(cluster, pool_manifest("z", "192.0.2.9/32"), pool_manifest("y", "192.0.2.8/32"))
    assert [each.after for each in result.changes] == [("192.0.2.9",)]


def test_a_pool_that_overlaps_one_of_the_cluster_is_an_error(cluster):
    (finding,) = preview(cluster, pool_manifest("more", "192.0.2.0/24")).findings
    assert finding.fix == "remove these addresses here or in pool lan"


def test_a_new_service_that_requests_a_held_address_is_named(cluster):
    result = preview(cluster, service_manifest("dns", loadBalancerIP="192.0.2.1"))
    assert result.pending == {"default/dns": '"192.0.2.1" is in use by default/web'}


def test_a_request_that_an_earlier_service_takes_is_named(cluster):
    any_address, dns = service_manifest("grafana"), service_manifest("dns", loadBalancerIP="192.0.2.2")
    result = preview(cluster, any_address, dns)
    assert (kinds(result), result.is_harmful) == ({"grafana": "gains"}, True)
    assert "in use by default/grafana, which is applied earlier" in result.pending["default/dns"]
    assert not preview(cluster, dns, any_address).is_harmful


def test_a_service_that_waits_already_fails_no_pipeline(cluster):
    cluster.put(service("dns", load_balancer_ip="192.0.2.1")).settle()
    result = preview(cluster, service_manifest("dns", loadBalancerIP="192.0.2.1"))
    assert (list(result.pending), result.is_harmful) == (["default/dns"], False)


def test_a_service_before_its_new_namespace_is_an_error(cluster):
    shop, web = manifest("Namespace", "shop", {}), service_manifest("web", {"namespace": "shop"})
    assert [each.fix for each in preview(cluster, web, shop).findings] == ["put the Namespace before it"]
    assert not preview(cluster, shop, web).findings


def test_an_object_without_a_namespace_is_applied_to_the_given_one():
    cluster = simulate([LAN], service("shop/web")).settle()
    edited = service_manifest("web", {"namespace": None}, loadBalancerIP="192.0.2.4")
    assert [
        str(each).partition(" from")[0] for each in preview(cluster, edited, namespace="shop").changes
    ] == ["shop/web would change"]
    stray = manifest("IPAddressPool", "lan", {"addresses": ["192.0.2.9/32"]}, namespace=None)
    result = preview(cluster, stray, namespace="shop")
    assert (result.changes, len(result.findings)) == ((), 1), "Crier would not read it"


OWNED = {
    "f:metadata": {"f:annotations": {".": {}, "f:metallb.io/loadBalancerIPs": {}}},
    "f:spec": {"f:type": {}},
}
FIXED = {"annotations": {"metallb.io/loadBalancerIPs": "192.0.2.3"}}


def managed_by(manager, operation):
    entry = {"manager": manager, "operation": operation, "fieldsV1": OWNED}
    return service_manifest("web", {**FIXED, "managedFields": [entry]})


@pytest.mark.parametrize(
    ("live", "is_kept"),
    [
        (applied(service_manifest("web"), **FIXED["annotations"]), True),
        (applied(service_manifest("web", FIXED)), False),
        (managed_by("kubectl-create", "Update"), True),
        (managed_by("helm", "Update"), False),
        (managed_by("kustomize-controller", "Apply"), False),
    ],
    ids=["kubectl annotate", "kubectl apply", "kubectl create", "Helm", "server-side apply"],
)
def test_only_what_the_applying_tool_has_set_is_removed(live, is_kept):
    """With the annotation and the new field, the request is invalid, and the Service keeps its address."""
    cluster = simulate([LAN], service("web", **FIXED)).settle()
    result = preview(cluster, service_manifest("web", loadBalancerIP="192.0.2.4"), live=[live])
    assert kinds(result) == ({} if is_kept else {"web": "moves"})


def test_a_sharing_key_from_kubectl_annotate_still_counts():
    shared = {"annotations": {"metallb.io/allow-shared-ip": "key"}, "load_balancer_ip": "192.0.2.1"}
    cluster = simulate([LAN], service("a", **shared), service("b", **shared, ports=())).settle()
    edited = [
        service_manifest(name, loadBalancerIP="192.0.2.1", ports=[{"port": ord(name)}]) for name in "ab"
    ]
    assert not preview(cluster, *edited).is_harmful


@pytest.mark.parametrize(
    ("spec", "why"),
    [
        ({"loadBalancerClass": "ours", "type": "ClusterIP"}, "its type would be ClusterIP"),
        ({"loadBalancerClass": "ours", "type": None}, "its type would be ClusterIP"),
        ({}, "its loadBalancerClass would be empty"),
        ({"loadBalancerClass": "other"}, "its loadBalancerClass would be other"),
    ],
)
def test_a_service_that_loses_its_class_or_type_loses_its_address(spec, why):
    cluster = SimulatedCluster(allocator=Allocator(lb_class="ours")).set_pools(LAN)
    cluster.put(service("web", load_balancer_class="ours")).settle()
    live = applied(service_manifest("web", loadBalancerClass="ours"))
    (change,) = preview(cluster, service_manifest("web", **spec), live=[live], lb_class="ours").changes
    assert (change.change, change.why) == ("loses", why)


HOSTS = {"n1": ["eth0", "eth1", "down", "veth7"], "n2": ["eth0", "bond0"]}
ON_ETH0 = dict.fromkeys(HOSTS, "192.0.2.0/24=eth0")


@pytest.mark.parametrize(
    ("interface", "subnets", "lack"),
    [
        ("eth0", ON_ETH0, ""),
        ("bond*", None, ""),
        ("eno1", ON_ETH0, "no usable interface eno1"),
        ("eno1", None, "no usable interface eno1"),
        ("down", None, "no usable interface down"),
        ("veth7", None, "no usable interface veth7"),
        ("eth1", ON_ETH0, "no interface eth1 in the subnet of 192.0.2.1"),
    ],
)
def test_interfaces_are_judged_by_what_the_speakers_report(cluster, interface, subnets, lack):
    edited = manifest("L2Advertisement", "all", {"interfaces": [interface]})
    result = preview(cluster, edited, hosts=HOSTS, subnets=subnets)
    expected = [f"no node would answer in layer 2 (n1, n2: {lack})"] if lack else []
    assert ([each.why for each in result.changes], result.not_judged) == (expected, ())
    assert not preview(cluster, edited, live=[edited], hosts=HOSTS, subnets=subnets).changes, (
        "it is as before"
    )


def test_selecting_only_nodes_outside_the_subnet_is_an_outage(cluster):
    only_n2 = {"nodeSelectors": [{"matchLabels": {"kubernetes.io/hostname": "n2"}}]}
    subnets = {"n1": "192.0.2.0/24=eth0", "n2": ""}
    (change,) = preview(cluster, manifest("L2Advertisement", "all", only_n2), subnets=subnets).changes
    assert change.why.endswith("(n2: no interface in the subnet of 192.0.2.1)")


def test_interfaces_are_not_judged_while_a_speaker_is_silent(cluster):
    edited = manifest("L2Advertisement", "all", {"interfaces": ["eno1"]})
    result = preview(cluster, edited, hosts={"n1": ["eth0"]})
    assert (result.changes, [each.partition(",")[0] for each in result.not_judged]) == (
        (),
        ["L2Advertisement all: spec.interfaces"],
    )


def speaker_manifest(*arguments, **pod):
    return manifest("DaemonSet", "speaker", json.loads(json.dumps(workload(*arguments, pod=pod).spec)))


def peer_manifest(**spec):
    return manifest("BGPPeer", "tor", {"myASN": 1, "peerASN": 2, "peerAddress": "10.0.0.1", **spec})


def exclusions(text):
    return manifest("ConfigMap", "metallb-excludel2", {}) | {"data": {"excludel2.yaml": text}}


UNJUDGED = {
    "Service default/web: spec.selector": (
        service_manifest("web", selector={"app": "web"}),
        service_manifest("web", selector={"app": "wbe"}),
    ),
    "Service default/web: spec.ports": (
        service_manifest("web", ports=[{"port": 80, "targetPort": 8080}]),
        service_manifest("web", ports=[{"port": 80, "targetPort": 8000}]),
    ),
    "Service default/web: spec.publishNotReadyAddresses": (
        service_manifest("web", publishNotReadyAddresses=True),
        service_manifest("web"),
    ),
    "Service default/web: metadata.annotations[crier.dev/node]": (
        service_manifest("web"),
        service_manifest("web", {"annotations": {"crier.dev/node": "n2"}}),
    ),
    "BGPPeer tor: spec.peerASN, spec.peerPort": (peer_manifest(peerPort=1179), peer_manifest(peerASN=3)),
    "DaemonSet speaker: spec.template.spec.containers": (
        speaker_manifest(),
        speaker_manifest("--lb-class=a"),
    ),
    "DaemonSet speaker: spec.template.spec.nodeSelector": (
        speaker_manifest(),
        speaker_manifest(nodeSelector={"a": "b"}),
    ),
    "ConfigMap metallb-excludel2: data": (exclusions("[]"), exclusions("[eth0]")),
}


@pytest.mark.parametrize(("line", "versions"), UNJUDGED.items(), ids=UNJUDGED)
def test_another_changed_field_is_named_as_not_judged(cluster, line, versions):
    old, new = versions
    assert preview(cluster, new, live=[applied(old)]).not_judged == (line,)
    assert preview(cluster, old, live=[applied(old)]).not_judged == ()


def test_what_the_server_adds_to_a_service_is_no_change(cluster):
    given = service_manifest(
        "web", ports=[{"port": 80}, {"port": 53, "protocol": "UDP"}], sessionAffinity="ClientIP"
    )
    ports = [
        {"port": 53, "protocol": "UDP", "targetPort": 53, "nodePort": 30053},
        {"port": 80, "protocol": "TCP", "targetPort": 80, "nodePort": 30080},
    ]
    added = {
        "allocateLoadBalancerNodePorts": True,
        "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 10800}},
    }
    owned = {"f:spec": {f"f:{name}": {} for name in ("ports", *added)}}
    metadata = {"managedFields": [{"manager": "helm", "operation": "Update", "fieldsV1": owned}]}
    live = service_manifest("web", metadata, ports=ports, sessionAffinity="ClientIP", **added)
    assert preview(cluster, given, live=[live]).not_judged == ()


UNKNOWN = {
    "Flux": other("helm.toolkit.fluxcd.io/v2", "HelmRelease"),
    "Argo CD": other("argoproj.io/v1alpha1", "Application"),
    "K3s": other("helm.cattle.io/v1", "HelmChart"),
    "a Gateway": other("gateway.networking.k8s.io/v1", "Gateway"),
    "a harmless kind's name in another group": other("example.org/v1", "Deployment"),
    "a typed List": other("metallb.io/v1beta1", "IPAddressPoolList", items=[{"metadata": {"name": "lan"}}]),
    "a List of any name": other("v1", "ConfigMap", items=[service_manifest("web")]),
    "a chart's values": {"ipAddressPools": {}},
    "no name": {"apiVersion": "v1", "kind": "Service", "metadata": {"generateName": "web-"}},
}


@pytest.mark.parametrize("document", UNKNOWN.values(), ids=UNKNOWN)
def test_an_object_that_the_preview_does_not_understand_is_not_judged(cluster, document):
    assert len(preview(cluster, document).not_judged) == 1


def test_a_kind_that_cannot_affect_an_address_is_skipped(cluster):
    harmless = other("apps/v1", "Deployment"), other("v1", "Secret"), other("networking.k8s.io/v1", "Ingress")
    result = preview(cluster, *harmless, other("v1", "List", items=harmless))
    assert (result.not_judged, result.is_harmful) == ((), False)


def test_a_misspelled_pool_is_a_lost_address(cluster):
    edited = service_manifest("web", {"annotations": {"metallb.io/address-pool": "privat"}})
    assert kinds(preview(cluster, edited, live=[applied(service_manifest("web"))])) == {"web": "loses"}


@pytest.mark.parametrize("tool", ["helm", "kubectl-client-side-apply", "kustomize-controller"])
def test_of_several_tools_the_one_with_the_worst_result_counts(tool):
    """Only one of them has set the label that the advertisement selects, and it is not the last."""
    label = {"labels": {"exposed": "lan"}}
    entries = [
        {
            "manager": manager,
            "operation": "Apply" if manager == "kustomize-controller" else "Update",
            "fieldsV1": {"f:metadata": {"f:labels": {"f:exposed": {}}}}
            if manager == tool
            else {"f:spec": {"f:type": {}}},
        }
        for manager in ("helm", "kubectl-client-side-apply", "kustomize-controller")
    ]
    last_applied = service_manifest("web", label if tool.startswith("kubectl") else {})
    web = service_manifest(
        "web", {**label, "managedFields": entries, "annotations": {LAST_APPLIED: json.dumps(last_applied)}}
    )
    selective = manifest("L2Advertisement", "all", {"serviceSelectors": [{"matchLabels": label["labels"]}]})
    cluster = simulate([LAN], service("web", **label)).settle()
    assert kinds(preview(cluster, service_manifest("web"), live=[web, selective])) == {"web": "unannounced"}


def test_of_a_new_service_only_egress_is_not_judged(cluster):
    new = service_manifest("new", {"annotations": {"crier.dev/egress": "true"}}, selector={"app": "new"})
    assert preview(cluster, new).not_judged == (
        "Service default/new: metadata.annotations[crier.dev/egress]",
    )


def test_helm_does_not_delete_what_it_must_keep(cluster):
    speaker = manifest("DaemonSet", "speaker", dict(workload().spec), labels=RELEASE)
    kept = applied(pool_manifest("lan", "192.0.2.1-192.0.2.4"), **{"helm.sh/resource-policy": "keep"})
    assert preview(cluster, speaker, live=[kept]).deletions == ()


def draw_range(rng, base):
    first = base + rng.randint(1, 6)
    return f"192.0.2.{first}-192.0.2.{first + rng.randint(1, 5)}"


@pytest.mark.parametrize("seed", range(150))
def test_the_preview_equals_what_the_controller_then_does(seed):
    rng, cluster, times = random.Random(seed), simulate([LAN]).settle(), itertools.count()
    for _ in range(6):
        manifests, pools, services = [], [], []
        for name, base in (("lan", 0), ("other", 20)):
            if rng.random() < 0.4:
                addresses = draw_range(rng, base)
                manifests.append(pool_manifest(name, addresses))
                pools.append(pool(name, addresses))
        for name in rng.sample("abcdefg", rng.randint(0, 3)):
            address, kind = f"192.0.2.{rng.randint(1, 9)}", rng.choice(["LoadBalancer"] * 5 + ["ClusterIP"])
            request, external = rng.choice([("", ()), ("", ()), (address, ()), ("", (address,))])
            manifests.append(
                service_manifest(name, type=kind, loadBalancerIP=request, externalIPs=list(external))
            )
            services.append((name, {"type": kind, "load_balancer_ip": request, "external_ips": external}))
        predicted = {each.service: each.after for each in preview(cluster, *manifests).changes}
        before = {name: each.ingress_ips for name, each in cluster.services.items()}
        for each in pools:
            cluster.set_pools(*(cluster.objects | {each.name: each}).values()).settle()
        for name, fields in services:
            old = cluster.services.get(key(name)) or service(name, created=f"{next(times):09}")
            cluster.put(replace(old, **fields)).settle()
        cluster.wait(GRACE)
        after = {name: each.ingress_ips for name, each in cluster.services.items()}
        assert predicted == {name: ips for name, ips in after.items() if ips != before.get(name, ())}
        if cluster.services and rng.random() < 0.3:
            cluster.delete(rng.choice(sorted(cluster.services)))
        cluster.wait(rng.choice([1, 1, 700]))


@pytest.mark.parametrize(
    ("addresses", "status", "line"),
    [
        ("192.0.2.0/29", 0, "default/waits would get 192.0.2.0"),
        ("198.51.100.0/30", 1, "default/web would change from 192.0.2.1 to 198.51.100."),
    ],
)
def test_the_command_ends_with_1_for_a_change_and_writes_nothing(stage, tmp_path, addresses, status, line):
    file, path = tmp_path / "pool.yaml", f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/ipaddresspools/one"
    file.write_text(yaml.safe_dump(pool_manifest("one", addresses)))
    before = stage.rest.get(path)
    done = crier(stage.kubeconfig, "check", "--cluster", str(file), "--timeout=30")
    assert (done.returncode, line in done.stdout) == (status, True), done.stdout + done.stderr
    assert stage.rest.get(path) == before


@pytest.mark.parametrize(
    ("flags", "of_context", "status"),
    [([], "", 1), (["-n", "default"], "shop", 1), (["-n", "shop"], "", 0), ([], "shop", 0)],
)
def test_the_namespace_comes_from_the_flag_or_the_context(stage, tmp_path, flags, of_context, status):
    file, kubeconfig = tmp_path / "web.yaml", yaml.safe_load(stage.kubeconfig.read_text())
    file.write_text(yaml.safe_dump(service_manifest("web", {"namespace": None}, type="ClusterIP")))
    kubeconfig["contexts"][0]["context"]["namespace"] = of_context
    (tmp_path / "kubeconfig").write_text(yaml.safe_dump(kubeconfig))
    done = crier(tmp_path / "kubeconfig", "check", "--cluster", str(file), "--timeout=30", *flags)
    assert (done.returncode, "default/web would lose" in done.stdout) == (status, bool(status)), done


def test_without_either_a_service_that_exists_in_another_namespace_is_an_error(stage, tmp_path):
    stage.rest.create(api.NAMESPACES.path(), {"metadata": {"name": "preview"}})
    stage.rest.create(api.SERVICES.path("preview"), service_manifest("cart", {"namespace": "preview"}))
    file = tmp_path / "cart.yaml"
    file.write_text(yaml.safe_dump(service_manifest("cart", {"namespace": None})))
    done = crier(stage.kubeconfig, "check", "--cluster", str(file), "--timeout=30")
    stage.rest.delete(api.SERVICES.path("preview", "cart"))
    assert (done.returncode, "may be meant for preview/cart" in done.stdout) == (1, True), done


def test_the_summary_does_not_say_that_nothing_would_change_if_a_field_was_not_judged(stage, tmp_path):
    file = tmp_path / "web.yaml"
    web = service_manifest(
        "web", ports=[{"name": "http", "port": 80}], loadBalancerSourceRanges=["10.0.0.0/8"]
    )
    file.write_text(yaml.safe_dump_all([web, service_manifest("waits", type="ClusterIP")]))
    done = crier(stage.kubeconfig, "check", "--cluster", str(file), "--timeout=30")
    assert (done.returncode, done.stdout.splitlines()[-2:]) == (
        6,
        [
            "Not judged: Service default/web: spec.loadBalancerSourceRanges",
            "The effect on the Services is unknown, because some changes were not judged.",
        ],
    )
