"""Renders the kustomize base with each of its components, and every variant of the Helm chart.

A real API server checks the resources, and Crier's programs their flags.  `kustomize` and `helm.render`
return the objects, and `helm.template` the finished process.  The release is `metallb` in `metallb-system`.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from allocator import settings as controller_settings
from crier.inspect.objects import ProgramPod
from crier.inspect.reader import POD_SELECTORS
from lab.api.selectors import label_predicate
from lab.kube import Kube
from lab.kube.install import MANIFESTS, Accounts
from lab.node.pods import Workloads
from speaker import settings as speaker_settings
from speaker.controlplane.bgp.frr import k8sdocument
from tests.docs.blocks import import_hack
from tests.manifests import helm, prometheus_kinds
from tests.manifests.render import COMPONENTS, Document, find, kustomize
from tests.speaker.controlplane.bgp.frr.rig import EVERY_FIELD, peer

CHECKOUT = MANIFESTS.parent
pytestmark = pytest.mark.usefixtures("helm_program")
FRR_CRDS = CHECKOUT / "tests/speaker/controlplane/bgp/frr/frrk8s-crds.yaml"
FOR_KEEPING = ["NET_ADMIN", "BPF", "PERFMON"]  # for the BPF program that keeps connections when a VIP moves
HOST_PATHS = {
    "/run/crier": ("/run/crier", "DirectoryOrCreate"),
    "/run/crier-bpffs": ("/sys/fs/bpf", "Directory"),
}
RELABELINGS = {name: [{"action": "labeldrop", "regex": "a"}] for name in ("relabelings", "metricRelabelings")}

VARIANTS: dict[str, dict[str, Any]] = {
    "defaults": {},
    "everything": {
        "imagePullSecrets": [{"name": "registry"}],
        "loadBalancerClass": "crier",
        "tls": {
            "minVersion": "VersionTLS12",
            "cipherSuites": "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
            "controllerMetricsTLSSecret": "one",
            "speakerMetricsTLSSecret": "two",
        },
        "prometheus": {
            "scrapeAnnotations": True,
            "plainMetricsPort": 7472,
            "serviceAccount": "prometheus-k8s",
            "namespace": "monitoring",
            "podMonitor": {
                "enabled": True,
                "additionalLabels": {"release": "x"},
                "interval": "15s",
                **RELABELINGS,
            },
            "prometheusRule": {
                "enabled": True,
                "extraAlerts": [{"alert": "Mine", "expr": "vector(1)"}],
                "configNotLoaded": {"enabled": False},
                "bgpSessionDown": {"labels": {"severity": "page"}},
                "addressPoolUsage": {"excludePools": "test-.*", "thresholds": [{"percent": 60}]},
            },
            "dashboard": {"enabled": True},
        },
        "controller": {
            "replicas": 2,
            "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 0}},
            "logLevel": "debug",
            "image": {"repository": "example.org/crier", "tag": "x", "pullPolicy": "Always"},
            "labels": {"a": "b"},
            "podAnnotations": {"a": "b"},
            "tolerations": [{"operator": "Exists"}],
            "priorityClassName": "system-cluster-critical",
            "serviceAccount": {"name": "other", "annotations": {"a": "b"}},
        },
        "speaker": {
            "ignoreExcludeLB": True,
            "wanConfig": True,
            "secretName": "gossip",
            "conflictPolicy": "report",
            "metallbElection": True,
            "memberlist": {"mlBindPort": 7947, "mlBindAddrOverride": "0.0.0.0"},
            "tolerations": [{"operator": "Exists"}],
            "nodeSelector": {"a": "b"},
            "updateStrategy": {"type": "OnDelete"},
            "securityContext": {"seccompProfile": {"type": "RuntimeDefault"}, "fsGroup": 1},
            "startupProbe": {"periodSeconds": 2},
        },
        "networkpolicies": {"enabled": True, "defaultDeny": True, "apiPort": 6443},
    },
    "service monitors": {
        "prometheus": {
            "serviceAccount": "prometheus-k8s",
            "namespace": "monitoring",
            "serviceMonitor": {
                "enabled": True,
                "speaker": {"annotations": {"a": "b"}},
                "interval": 15,
                **RELABELINGS,
            },
        },
        "frrk8s": {"external": True, "namespace": "frr"},
    },
    "no gossip": {"speaker": {"memberlist": {"enabled": False}, "excludeInterfaces": {"enabled": False}}},
    "only the controller": {"speaker": {"enabled": False}, "crds": {"enabled": False}},
    "only speakers": {"controller": {"enabled": False}, "rbac": {"create": False}},
    "pod failover": {
        "podFailover": {"enabled": True, "maxNodesDown": 2},
        "speaker": {"serviceAccount": {"name": "voice"}},
    },
    "egress": {"speaker": {"egress": {"enabled": True, "pools": ["a"]}, "serviceAccount": {"name": "voice"}}},
    "other names": {"fullnameOverride": "lb", "nameOverride": "balancer"},
}


@pytest.fixture(
    scope="session",
    params=[
        "base",
        *(f"base {name}" for name in COMPONENTS),
        "base egress frr pod-failover prometheus webhooks",
        *(f"chart {name}" for name in VARIANTS),
    ],
)
def documents(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> tuple[Document, ...]:
    kind, _, name = request.param.partition(" ")
    if kind == "base":
        return kustomize(*name.split())
    return helm.render(VARIANTS[name], tmp_path_factory.mktemp("chart"))


def pods(documents: tuple[Document, ...]) -> dict[str, dict[str, Any]]:
    """Return the pod specs by their label `component`: controller or speaker."""
    return {
        document["spec"]["template"]["metadata"]["labels"].get("component")
        or document["spec"]["template"]["metadata"]["labels"]["app.kubernetes.io/component"]: document[
            "spec"
        ]["template"]["spec"]
        for document in documents
        if document["kind"] in ("Deployment", "DaemonSet")
    }


@pytest.fixture(scope="module")
def validate(kube: Kube, accounts: Accounts):
    """Return a function that lets the API server check objects, also of other programs' kinds."""
    assert accounts.speaker.exists()  # the fixture `accounts` has created the namespace and Crier's CRDs
    crds = f"{yaml.safe_dump_all(prometheus_kinds.build_crds())}---\n{FRR_CRDS.read_text()}"
    kube.kubectl("apply", "--server-side", "--filename=-", stdin=crds)
    kube.kubectl("wait", "--for=condition=Established", "--filename=-", stdin=crds)

    def check(*documents: Document) -> None:
        output = kube.kubectl(
            "apply", "--server-side", "--force-conflicts", "--dry-run=server", "--validate=strict",
            "--namespace=metallb-system", "--filename=-",
            stdin="---\n".join(json.dumps(document) + "\n" for document in documents),
        )  # fmt: skip
        assert len(output.splitlines()) == len(documents) > 0, output

    return check


def test_the_api_server_accepts_all_resources(validate, documents: tuple[Document, ...]) -> None:
    validate(*documents)


def test_the_api_server_accepts_each_field_of_the_speakers_frr_configuration(validate):
    others = k8sdocument.build_spec([peer(local_asn=65009, password_secret="tor")], {}, "a", secrets=True)
    for spec in (yaml.safe_load(EVERY_FIELD), others):
        validate(k8sdocument.build_object("metallb-system", "a", spec))


def test_each_namespaced_object_names_its_namespace(documents):
    """Neither `helm template` nor kustomize's `helmCharts` adds one."""
    for document in documents:
        if not document["kind"].startswith(("Cluster", "CustomResource", "Validating", "Namespace")):
            assert document["metadata"].get("namespace") == "metallb-system", document


def host_paths(spec: Document) -> dict[str, tuple[str, str]]:
    """Return path and type of each hostPath volume of a pod, by the path in its container."""
    sources = {each["name"]: each["hostPath"] for each in spec.get("volumes", ()) if "hostPath" in each}
    mounts = [
        mount
        for container in (*spec["containers"], *spec.get("initContainers", ()))
        for mount in container.get("volumeMounts", ())
        if mount["name"] in sources
    ]
    assert sorted(mount["name"] for mount in mounts) == sorted(sources), "one container mounts each"
    assert all(mount.keys() == {"name", "mountPath"} for mount in mounts), "writable, without propagation"
    return {
        mount["mountPath"]: (sources[mount["name"]]["path"], sources[mount["name"]]["type"])
        for mount in mounts
    }


def test_containers_are_confined(documents: tuple[Document, ...]) -> None:
    for component, spec in pods(documents).items():
        assert spec["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        for container in spec["containers"]:
            security = container["securityContext"]
            assert security["allowPrivilegeEscalation"] is False
            assert security["readOnlyRootFilesystem"] is True
            assert security["capabilities"]["drop"] == ["ALL"]
            assert not security.get("privileged")
            loads_bpf = "BPF" in security["capabilities"].get("add", ())
            # SELinux denies bpf() to the default type of containers.
            assert security.get("seLinuxOptions") == ({"type": "spc_t"} if loads_bpf else None)
            if component == "controller":
                assert "add" not in security["capabilities"]
                assert spec["securityContext"]["runAsNonRoot"] is True
                assert not spec.get("hostNetwork")
        names = {container["name"]: container for container in spec["containers"]}
        requests = names[component]["resources"]["requests"]
        assert requests.keys() >= {"cpu", "memory"}
        limits = names[component]["resources"]["limits"]
        assert limits.keys() == {"memory"}, "a limit of the processor would delay answers"
        assert {"livenessProbe", "readinessProbe"} <= names[component].keys()
        startup = names[component]["startupProbe"]
        # Each failed probe causes a Warning event, and a program answers only after some seconds.
        assert startup["initialDelaySeconds"] >= 5
        assert startup["periodSeconds"] * startup["failureThreshold"] >= 60
        assert host_paths(spec) == (HOST_PATHS if component == "speaker" else {})


def list_privileges(documents, programs):
    """Return the rows that docs/reference/permissions.md needs for these objects, without their names."""
    reference = import_hack("permission_reference")
    rules = {
        (
            programs.get(grant.holder.removeprefix("Service account ")),
            grant.scope,
            json.dumps(
                grant.rule | {"resourceNames": len(grant.rule.get("resourceNames", ()))}, sort_keys=True
            ),
        )
        for grant in reference.list_grants(documents)
    }
    return rules | set(reference.list_containers(documents))


@pytest.fixture(scope="session")
def documented_privileges():
    components = import_hack("permission_reference").read_components()
    programs = {"controller": "controller", "speaker": "speaker"}
    return set().union(*(list_privileges(each, programs) for each in components.values()))


def test_no_template_or_patch_grants_more_than_the_manual_lists(documents, documented_privileges):
    programs = {pod["serviceAccountName"]: program for program, pod in pods(documents).items()}
    assert list_privileges(documents, programs) - documented_privileges == set()


def test_the_network_policy_opens_only_the_controllers_ports(documents: tuple[Document, ...]) -> None:
    policies = [each for each in documents if each["kind"] == "NetworkPolicy" and each["spec"].get("ingress")]
    if policies:
        (container,) = pods(documents)["controller"]["containers"]
        used = {port["containerPort"] for port in container["ports"]}
        opened = {port["port"] for rule in policies[0]["spec"]["ingress"] for port in rule["ports"]}
        assert opened == used | {container["livenessProbe"]["httpGet"]["port"]}


FIELDS = {
    "metadata.name": "pod-1",
    "metadata.namespace": "metallb-system",
    "spec.nodeName": "node-1",
    "status.hostIP": "192.0.2.1",
    "status.podIP": "192.0.2.1",
}


def read_environment(container: dict[str, Any]) -> dict[str, str]:
    return {
        variable["name"]: str(variable["value"])
        if "value" in variable
        else FIELDS[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        for variable in container.get("env", ())
    }


def test_programs_take_the_flags_and_variables(documents: tuple[Document, ...]) -> None:
    for component, spec in pods(documents).items():
        container = next(container for container in spec["containers"] if container["name"] == component)
        environ = read_environment(container)
        port: dict[str, Any] = container["readinessProbe"]["httpGet"]
        mounts = {mount["mountPath"] for mount in container.get("volumeMounts", ())}
        if component == "controller":
            assert container["command"] == ["crier-controller"]
            controller = controller_settings.parse(container["args"], environ)
            assert controller.health_port == port["port"]
            assert not controller.metrics_cert_dir or controller.metrics_cert_dir in mounts
            assert controller.leader_elect
        else:
            assert container["command"] == ["crier-speaker"]
            speaker = speaker_settings.parse(container["args"], environ)
            assert (speaker.health_port, "127.0.0.1") == (port["port"], port["host"])
            assert speaker.ml_secret_key_path is None or str(speaker.ml_secret_key_path) in mounts
            assert not speaker.metrics_cert_dir or speaker.metrics_cert_dir in mounts
            named = {port["name"]: port["containerPort"] for port in container["ports"]}
            if speaker.membership:  # gossip is on
                assert named["memberlist-tcp"] == named["memberlist-udp"] == speaker.ml_bind_port
            assert named["metricshttps"] == speaker.metrics_port
            assert named.get("metrics", 0) == speaker.plain_metrics_port  # 0: no HTTP port
            assert container["securityContext"]["capabilities"]["add"] == [
                "NET_RAW",
                "SYS_NICE",
                *FOR_KEEPING,
            ]


def test_crier_finds_their_pods(documents: tuple[Document, ...]) -> None:
    """The commands and the status page find controller and speakers by their labels."""
    predicates = [label_predicate(labels) for labels in POD_SELECTORS]
    components = []
    for document in documents:
        if document["kind"] in ("DaemonSet", "Deployment"):
            template = document["spec"]["template"]
            pod = {
                "metadata": template["metadata"] | {"name": "x", "namespace": "y"},
                "spec": template["spec"],
            }
            assert any(predicate is not None and predicate(pod) for predicate in predicates)
            components.append(ProgramPod.decode(json.dumps(pod).encode()).component)
    assert sorted(components) == sorted(pods(documents)) != []


def test_each_object_that_a_manifest_refers_to_exists(documents: tuple[Document, ...]) -> None:
    """Accounts, roles, Secrets and ConfigMaps that a manifest names exist, or the controller creates them."""
    by_kind: dict[str, set[str]] = {}
    for document in documents:
        by_kind.setdefault(document["kind"], set()).add(document["metadata"]["name"])
    specs = pods(documents)
    made = {  # the Secret with the speakers' gossip key, which the controller creates
        container["value"]
        for spec in specs.values()
        for container in spec["containers"][0].get("env", ())
        if container["name"] == "METALLB_ML_SECRET_NAME"
    }
    for spec in specs.values():
        if "ServiceAccount" in by_kind:
            assert spec["serviceAccountName"] in by_kind["ServiceAccount"]
        for volume in spec.get("volumes", ()):
            if "configMap" in volume and not volume["configMap"].get("optional"):
                assert volume["configMap"]["name"] in by_kind["ConfigMap"]
            if volume["name"] == "memberlist" and "controller" in specs:
                assert {volume["secret"]["secretName"]} == made
    for document in documents:
        if document["kind"].endswith("RoleBinding"):
            assert document["roleRef"]["name"] in by_kind[document["roleRef"]["kind"]]
            for subject in document["subjects"]:
                if subject["namespace"] == "metallb-system":
                    assert subject["name"] in by_kind["ServiceAccount"]
    if "Deployment" in by_kind and "Role" in by_kind:
        (deployment,) = by_kind["Deployment"]
        granted = [
            name
            for document in documents
            if document["kind"] == "Role"
            for rule in document.get("rules", ())
            if rule["resources"] == ["deployments"]
            for name in rule.get("resourceNames", ())
        ]
        assert deployment in granted  # the controller reads it, to make it the owner of the gossip Secret


# ----------------------------------------------------------------------------------------- the chart


def test_the_schema_of_the_values_is_up_to_date() -> None:
    command = [sys.executable, str(CHECKOUT / "hack" / "values_schema.py"), "--check"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"run `make generate`:\n{done.stdout}"


def test_several_controllers_run_on_different_nodes(documents: tuple[Document, ...]) -> None:
    """Also after the failure of a node.  Otherwise the next failure could end all of them."""
    for document in documents:
        if document["kind"] == "Deployment" and document["spec"].get("replicas", 1) > 1:
            (constraint,) = document["spec"]["template"]["spec"]["topologySpreadConstraints"]
            assert constraint["whenUnsatisfiable"] == "DoNotSchedule"
            assert constraint["matchLabelKeys"] == ["pod-template-hash"], "an update needs no further node"


def test_an_empty_section_is_the_default(tmp_path: Path) -> None:
    """People delete or comment out the content of a section, and leave its name."""
    defaults = yaml.safe_load((helm.CHART / "values.yaml").read_text())
    empty = dict.fromkeys(name for name, value in defaults.items() if isinstance(value, dict))
    inner = {
        "speaker": dict.fromkeys(defaults["speaker"]),
        "controller": dict.fromkeys(defaults["controller"]),
    }
    usual = helm.template({}, tmp_path).stdout
    assert usual
    for values in (empty, inner):
        assert helm.template(values, tmp_path).stdout == usual


def test_values_without_quotes_are_text_in_labels_and_selectors(tmp_path: Path) -> None:
    given = {"a": True, "b": 1, "c": 1000000, "d": 1.5, "e": "text"}
    text = {"a": "true", "b": "1", "c": "1000000", "d": "1.5", "e": "text"}
    terms = [{"matchExpressions": [{"key": "a", "operator": "In", "values": [True, 1, "x"]}]}]
    pods_apart = [{"topologyKey": "zone", "labelSelector": {"matchLabels": given}}]
    component = {
        "labels": given,
        "podAnnotations": given,
        "nodeSelector": given,
        "serviceAccount": {"annotations": given},
        "tolerations": [{"key": "a", "value": True}, {"key": "b", "tolerationSeconds": 30}],
        "affinity": {
            "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}},
            "podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": pods_apart},
        },
    }
    alerts = {"enabled": True, "additionalLabels": given, "staleConfig": {"labels": given}}
    documents = helm.render(
        {"controller": component, "speaker": component, "prometheus": {"prometheusRule": alerts}}, tmp_path
    )
    workloads = [
        each["spec"]["template"] for each in documents if each["kind"] in ("Deployment", "DaemonSet")
    ]
    assert len(workloads) == 2
    for pod in workloads:
        assert pod["metadata"]["labels"].items() >= text.items()
        assert pod["metadata"]["annotations"] == text
        assert pod["spec"]["nodeSelector"].items() >= text.items()
        assert {"key": "a", "value": "true"} in pod["spec"]["tolerations"]
        assert {"key": "b", "tolerationSeconds": 30} in pod["spec"]["tolerations"]
        (rule,) = pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"][
            "nodeSelectorTerms"
        ][0]["matchExpressions"]
        assert rule["values"] == ["true", "1", "x"]
        (apart,) = pod["spec"]["affinity"]["podAntiAffinity"][
            "requiredDuringSchedulingIgnoredDuringExecution"
        ]
        assert apart["labelSelector"]["matchLabels"] == text
    accounts = [each["metadata"] for each in documents if each["kind"] == "ServiceAccount"]
    assert [account["annotations"] for account in accounts if "annotations" in account] == [text, text]
    (rules,) = (each for each in documents if each["kind"] == "PrometheusRule")
    assert rules["metadata"]["labels"].items() >= text.items()
    assert text in [each.get("labels") for group in rules["spec"]["groups"] for each in group["rules"]]


def test_null_removes_an_object_or_a_field(tmp_path):
    lan = {"addresses": ["192.0.2.0/28"]}
    pools = {"dmz": None, "lan": lan | {"autoAssign": None, "labels": None}}
    documents = helm.render({"ipAddressPools": pools}, tmp_path)
    assert [each["spec"] for each in documents if each["kind"] == "IPAddressPool"] == [lan]


def test_a_pool_carries_its_annotations(tmp_path):
    spec, gateways = {"addresses": ["192.0.2.16/28"]}, {"crier.dev/gateways": "192.0.2.1/24, 2001:db8::1/64"}
    documents = helm.render({"ipAddressPools": {"dmz": spec | {"annotations": gateways}}}, tmp_path)
    (pool,) = (each for each in documents if each["kind"] == "IPAddressPool")
    assert (pool["metadata"]["annotations"], pool["spec"]) == (gateways, spec)


def test_a_value_turns_failover_by_gossip_on(tmp_path):
    spec = {"myASN": 64500, "peerASN": 64501, "peerAddress": "192.0.2.1"}
    peers = {"tor": spec | {"gossipFailover": True, "annotations": {"a": "b"}}}
    (peer,) = (each for each in helm.render({"bgpPeers": peers}, tmp_path) if each["kind"] == "BGPPeer")
    assert peer["metadata"]["annotations"] == {"crier.dev/gossip-failover": "true", "a": "b"}
    assert peer["spec"] == spec


def test_the_examples_in_the_values_give_pools_with_a_nodes_address_dhcp_and_the_lans_prefix(tmp_path):
    text = (helm.CHART / "values.yaml").read_text(encoding="utf-8")
    examples = [
        yaml.safe_load(line[1:]) for line in text.splitlines() if line.startswith("#   ipAddressPools:")
    ]
    pools = {name: spec for each in examples for name, spec in each["ipAddressPools"].items()}
    documents = helm.render({"ipAddressPools": pools}, tmp_path)
    entries = {
        entry for each in documents if each["kind"] == "IPAddressPool" for entry in each["spec"]["addresses"]
    }
    assert entries >= {"192.0.2.11/32", "0.0.0.0/32", "::200-::250"}  # a node's, DHCP, the LAN's prefix


def test_extra_flags_and_variables_override_the_charts(tmp_path):
    variables = [{"name": "METALLB_POD_NAME", "value": "mine"}, {"name": "NUMBER", "value": 1000000}]
    extra = {"extraArgs": ["--log-level=debug"], "extraEnv": variables}
    specs = pods(helm.render({"controller": extra, "speaker": extra}, tmp_path))
    for component, settings in (("controller", controller_settings), ("speaker", speaker_settings)):
        (container,) = specs[component]["containers"]
        environment = read_environment(container)
        parsed = settings.parse(container["args"], environment)
        assert (parsed.log_level, parsed.pod_name) == ("debug", "mine")
        assert {"name": "NUMBER", "value": "1000000"} in container["env"]
        assert len(container["env"]) == len(environment)


def test_values_of_metallb_0_16_2(tmp_path: Path) -> None:
    tls = {"ca": {"configMap": {"name": "ca", "key": "ca.crt"}}}
    documents = helm.render(
        {
            "enabled": True,  # Helm passes it on if a condition such as `metallb.enabled` includes this chart
            "controller": {"revisionHistoryLimit": 3},
            "speaker": {"revisionHistoryLimit": 0, "gratuitousARPInterval": 1000000},
            "frrk8s": {"external": True, "namespace": "frr-k8s-system", "secretPassthrough": True},
            "prometheus": {"rbacPrometheus": False, "podMonitor": {"enabled": True, "tlsConfig": tls}},
        },
        tmp_path,
    )
    workloads = {
        each["kind"]: each["spec"] for each in documents if each["kind"] in ("Deployment", "DaemonSet")
    }
    assert [workloads[kind]["revisionHistoryLimit"] for kind in ("Deployment", "DaemonSet")] == [3, 0]
    (speaker,) = workloads["DaemonSet"]["template"]["spec"]["containers"]
    assert {"--gratuitous-interval=1000000", "--frrk8s-secret-passthrough"} <= set(speaker["args"])
    monitors = [each["spec"]["podMetricsEndpoints"][0] for each in documents if each["kind"] == "PodMonitor"]
    # The given `tlsConfig` is merged with the chart's default.
    assert [monitor["tlsConfig"] for monitor in monitors] == [{**tls, "insecureSkipVerify": True}] * 2


@pytest.mark.parametrize(
    ("values", "complaint"),
    [
        ({"speaker": {"logLevel": "loud"}}, "at '/speaker/logLevel': value must be one of"),
        (
            {"speaker": {"frr": {"enabled": True}}, "bfdProfiles": {"fast": {"echoMode": True}}},
            "speaker.frr.enabled: bfdProfiles.fast.echoMode needs FRR",
        ),
        (
            {
                "speaker": {
                    "frr": {"enabled": True},
                    "extraContainers": [{"name": "exporter", "volumeMounts": [{"name": "frr-sockets"}]}],
                }
            },
            "speaker.frr.enabled: a volume mount in speaker.extraContainers needs FRR",
        ),
        ({"frrk8s": {"enabled": True}}, "frrk8s.enabled: set `false`, because"),
        ({"configInline": {"address-pools": []}}, "configInline: create IPAddressPools"),
        ({"prometheus": {"speakerMetricsTLSSecret": "x"}}, "set tls.speakerMetricsTLSSecret instead"),
        ({"controller": {"webhookMode": "enabled"}}, "controller.webhookMode: this chart has no webhooks"),
        ({"controller": {"webhookMode": "on"}}, "at '/controller/webhookMode': value must be one of"),
        ({"controller": {"strategy": {"type": "Rolling"}}}, "at '/controller/strategy/type'"),
        ({"speaker": {"extraEnv": [{"value": "a"}]}}, "missing property 'name'"),
        ({"l2Advertisements": {"lan": {"ipAddresspools": ["lan"]}}}, "ipAddresspools"),
        ({"speaker": {"image": {"repository": "a/metallb/speaker"}}}, "speaker.image.repository: a/metallb/"),
        ({"controller": {"image": {"tag": "v0.15.2"}}}, "controller.image.tag: v0.15.2 is a version of"),
        ({"prometheus": {"metricsPort": "9120"}}, "at '/prometheus/metricsPort': got string, want integer"),
        ({"prometheus": {"metricsPort": 0}}, "at '/prometheus/metricsPort': minimum: got 0, want 1"),
        (
            {"controller": {"replicas": 2, "strategy": {"type": "Recreate"}}},
            "controller.replicas: several controllers need controller.strategy",
        ),
        ({"speaker": {"command": "/speaker"}}, "speaker.command: remove"),
        (
            {"prometheus": {"serviceAccount": "x", "podMonitor": {"enabled": True}}},
            "prometheus.namespace: set the namespace",
        ),
        (
            {"prometheus": {"podMonitor": {"enabled": True}}},
            "prometheus.serviceAccount: set the service account",
        ),
        (
            {"prometheus": {"podMonitor": {"enabled": True}, "serviceMonitor": {"enabled": True}}},
            "prometheus.serviceMonitor.enabled: set only this or",
        ),
        (
            {"prometheus": {"prometheusRule": {"addressPoolUsage": {"thresholds": [{"labels": {}}]}}}},
            "missing property 'percent'",
        ),
        ({"networkpolicies": {"apiPort": 0}}, "at '/networkpolicies/apiPort': minimum: got 0, want 1"),
        (
            {"speaker": {"memberlist": {"enabled": False}, "nodeSelector": {"a": "b"}}},
            "speaker.nodeSelector: needs speaker.memberlist.enabled",
        ),
        ({"speaker": {"balance": True, "keepConnections": False}}, "needs speaker.keepConnections"),
        ({"bgpPeers": {"tor": {"gossipFailover": "yes"}}}, "at '/bgpPeers/tor/gossipFailover'"),
        (
            {"bgpPeers": {"tor": {"gossipFailover": True}}, "frrk8s": {"external": True}},
            "does not work with frrk8s.external",
        ),
        ({"speaker": {"connectionWait": 3601}}, "at '/speaker/connectionWait': maximum"),
        ({"podFailover": {"maxNodesDown": 257}}, "at '/podFailover/maxNodesDown': maximum"),
        ({"speaker": {"failoverTime": "9ms"}}, "speaker.failoverTime: 9ms is not in 10ms..10s"),
        ({"speaker": {"failoverTime": "10.1s"}}, "speaker.failoverTime: 10.1s is not in 10ms..10s"),
        ({"speaker": {"balance": True, "netAdmin": False}}, "speaker.balance: needs speaker.netAdmin"),
        (
            {"speaker": {"egress": {"enabled": True}, "keepConnections": False}},
            "speaker.egress.enabled: needs speaker.keepConnections",
        ),
        (
            {"speaker": {"egress": {"enabled": True}, "netAdmin": False}},
            "speaker.egress.enabled: needs speaker.netAdmin",
        ),
        ({"speaker": {"egress": {"enabled": True, "pools": [""]}}}, "at '/speaker/egress/pools/0'"),
        ({"speaker": {"egress": {"enabled": True, "pools": "a"}}}, "at '/speaker/egress/pools'"),
        ({"speaker": {"readinessProbe": {"port": 1}}}, "speaker.readinessProbe.port: must be the same"),
    ],
)
def test_the_chart_refuses_wrong_values(values: dict[str, Any], complaint: str, tmp_path: Path) -> None:
    done = helm.template(values, tmp_path)
    assert done.returncode != 0
    assert complaint in done.stderr


def test_the_chart_warns_of_limits_that_suit_metallb_but_are_too_low_for_crier(tmp_path: Path) -> None:
    small = {"resources": {"limits": {"cpu": "100m", "memory": "100Mi"}}}  # each limit gets a warning
    assert helm.template({"speaker": small, "controller": small}, tmp_path).stdout.count("# WARNING") == 4
    done = helm.template({"speaker": {"resources": None}}, tmp_path)
    assert (done.returncode, done.stdout.count("# WARNING")) == (0, 0)


@pytest.mark.parametrize(
    ("values", "settings", "has_net_admin"),
    [
        ({}, (True, 5, False), True),  # keep_connections, connection_wait, balance
        ({"balance": True, "connectionWait": 0}, (True, 0, True), True),
        ({"keepConnections": False}, (False, 5, False), True),
        ({"netAdmin": False}, (True, 5, False), False),
    ],
)
def test_the_values_for_connections(
    values: dict[str, Any], settings: tuple[bool, int, bool], has_net_admin: bool, tmp_path: Path
) -> None:
    (speaker,) = pods(helm.render({"speaker": values}, tmp_path))["speaker"]["containers"]
    parsed = speaker_settings.parse(speaker["args"], read_environment(speaker))
    assert (parsed.keep_connections, parsed.connection_wait, parsed.balance) == settings
    added = speaker["securityContext"]["capabilities"]["add"]
    assert added == ["NET_RAW", "SYS_NICE", *(FOR_KEEPING if has_net_admin else ())]
    assert ("seLinuxOptions" in speaker["securityContext"]) == has_net_admin


def read_egress(documents: tuple[Document, ...]) -> tuple[bool, str, list[str]]:
    """Return whether egress SNAT is on, for which pools ("": all), and the speaker's RBAC verbs on pods."""
    spec = pods(documents)["speaker"]
    (container,) = spec["containers"]
    parsed = speaker_settings.parse(container["args"], read_environment(container))
    account = {"kind": "ServiceAccount", "name": spec["serviceAccountName"], "namespace": "metallb-system"}
    bindings = (each for each in documents if each["kind"] == "ClusterRoleBinding")
    roles = (each["roleRef"]["name"] for each in bindings if account in each["subjects"])
    rules = (rule for role in roles for rule in find(documents, "ClusterRole", role)["rules"])
    verbs = [verb for rule in rules if "pods" in rule.get("resources", ()) for verb in rule["verbs"]]
    return parsed.egress, parsed.egress_pools, verbs


def test_only_the_component_egress_lets_speakers_read_all_pods() -> None:
    assert read_egress(kustomize("egress")) == (True, "", ["list", "watch"])
    assert read_egress(kustomize("balance", "pod-failover", "prometheus")) == (False, "", [])


@pytest.mark.parametrize(
    ("egress", "expected"),
    [
        (None, (False, "", [])),
        ({"pools": ["mail"]}, (False, "", [])),
        ({"enabled": True}, (True, "", ["list", "watch"])),
        ({"enabled": True, "pools": ["mail", "sip"]}, (True, "mail,sip", ["list", "watch"])),
    ],
)
def test_the_values_for_egress(egress: Document | None, expected: object, tmp_path: Path) -> None:
    values = {"speaker": {"egress": egress}, "frrk8s": {"external": True}}  # FRR-K8s adds no verbs on pods
    assert read_egress(helm.render(values, tmp_path)) == expected


@pytest.mark.parametrize(
    ("values", "mounted"),
    [
        ({"keepConnections": False}, ["/run/crier", "/run/crier-bpffs"]),  # to remove earlier speakers' state
        ({"mountBPFFS": False}, ["/run/crier"]),
        ({"netAdmin": False}, []),  # no BPF program, so no state on the node
    ],
)
def test_the_values_for_the_nodes_directories(
    values: dict[str, Any], mounted: list[str], tmp_path: Path
) -> None:
    assert list(host_paths(pods(helm.render({"speaker": values}, tmp_path))["speaker"])) == mounted


@pytest.mark.parametrize(
    ("values", "variable"), [({}, None), ({"answerPings": False}, "false"), ({"answerPings": True}, "true")]
)
def test_only_an_explicit_value_changes_whose_pings_are_answered(
    values: dict[str, Any], variable: str | None, tmp_path: Path
) -> None:
    (speaker,) = pods(helm.render({"speaker": values}, tmp_path))["speaker"]["containers"]
    assert read_environment(speaker).get("CRIER_ANSWER_PINGS") == variable


@pytest.mark.parametrize("time", [None, "10ms", "0.5s", "10s"])
def test_a_value_sets_the_failover_time(time: str | None, tmp_path: Path) -> None:
    values = {"failoverTime": time} if time else {}
    (speaker,) = pods(helm.render({"speaker": values}, tmp_path))["speaker"]["containers"]
    assert read_environment(speaker).get("CRIER_FAILOVER_TIME") == time


def test_alerts_are_chosen_one_by_one(tmp_path: Path) -> None:
    def alerts(values: dict[str, Any]) -> dict[str, dict[str, Any]]:
        documents = helm.render({"prometheus": {"prometheusRule": {"enabled": True, **values}}}, tmp_path)
        (rule,) = (document for document in documents if document["kind"] == "PrometheusRule")
        rules = (each for group in rule["spec"]["groups"] for each in group["rules"])
        return {each["alert"]: each for each in rules}

    usual = alerts({})
    source = yaml.safe_load((MANIFESTS / "chart" / "files" / "prometheus" / "alerts.yaml").read_text())
    assert usual == {rule["alert"]: rule for group in source["spec"]["groups"] for rule in group["rules"]}
    for disabled in (["CrierClientsFail", "MetalLBAddressPoolUsage85Percent"], list(usual)):
        assert alerts({"disabledAlerts": disabled}).keys() == usual.keys() - disabled
    chosen = alerts(
        {
            "configNotLoaded": {"enabled": False},
            "addressPoolUsage": {"enabled": False},
            "addressPoolExhausted": {"excludePools": "a|b"},
            "bgpSessionDown": {"labels": {"severity": "page"}},
        }
    )
    # By default, `addressPoolUsage` is three alerts, one for each of these thresholds.
    gone = {"MetalLBConfigNotLoaded", *(f"MetalLBAddressPoolUsage{n}Percent" for n in (75, 85, 95))}
    assert usual.keys() - chosen.keys() == gone
    assert 'in_use_total{pool!~"a|b"} >=' in chosen["MetalLBAddressPoolExhausted"]["expr"]
    assert chosen["MetalLBBGPSessionDown"]["labels"] == {"severity": "page"}
    changed = {"MetalLBAddressPoolExhausted", "MetalLBBGPSessionDown"}
    assert {name for name in chosen if chosen[name] != usual[name]} == changed
    own = [{"percent": 60, "labels": {"severity": "page"}}, {"percent": 90}]
    chosen = alerts({"addressPoolUsage": {"thresholds": own, "excludePools": "rack-75"}})
    percents = [name for name in chosen if name.startswith("MetalLBAddressPoolUsage")]
    assert percents == ["MetalLBAddressPoolUsage60Percent", "MetalLBAddressPoolUsage90Percent"]
    assert chosen[percents[0]] == {
        "alert": percents[0],
        "expr": '(metallb_allocator_addresses_in_use_total{pool!~"rack-75"} / '
        "metallb_allocator_addresses_total) * 100 > 60 or on (instance) max without (alertstate) "
        f'(ALERTS{{alertname="{percents[0]}", alertstate="firing"}}) and on (instance) up == 0',
        "labels": {"severity": "page"},
        "annotations": {"summary": "Pool {{ $labels.pool }} is more than 60 % in use"},
    }


def test_pod_monitors_get_a_token_that_may_only_read_metrics(tmp_path: Path) -> None:
    values = {
        "fullnameOverride": "lb",
        "prometheus": {"rbacPrometheus": False, "podMonitor": {"enabled": True}},
    }
    documents = helm.render(values, tmp_path)
    (endpoint,) = find(documents, "PodMonitor", "lb-speaker")["spec"]["podMetricsEndpoints"]
    secret = find(documents, "Secret", endpoint["authorization"]["credentials"]["name"])
    account = secret["metadata"]["annotations"]["kubernetes.io/service-account.name"]
    assert find(documents, "ServiceAccount", account)
    subject = {"kind": "ServiceAccount", "name": account, "namespace": "metallb-system"}
    (role,) = (each["roleRef"]["name"] for each in documents if subject in each.get("subjects", ()))
    assert find(documents, "ClusterRole", role)["rules"] == [
        {"nonResourceURLs": ["/metrics"], "verbs": ["get"]}
    ]
    for without in ({"rbac": {"create": False}}, {"prometheus": {}}):
        assert secret not in helm.render(values | without, tmp_path)


def test_monitors_select_the_pods(tmp_path: Path) -> None:
    """Each monitor selects pods of Crier, or Services that select them, by labels and port name."""
    for kind, monitor in (("PodMonitor", "podMonitor"), ("ServiceMonitor", "serviceMonitor")):
        scraper = {"serviceAccount": "prometheus-k8s", "namespace": "monitoring"}
        documents = helm.render({"prometheus": {**scraper, monitor: {"enabled": True}}}, tmp_path)
        templates = {
            document["spec"]["template"]["metadata"]["labels"]["app.kubernetes.io/component"]: document[
                "spec"
            ]["template"]
            for document in documents
            if document["kind"] in ("Deployment", "DaemonSet")
        }
        components = set()
        for document in documents:
            if document["kind"] != kind:
                continue
            wanted, ports = document["spec"]["selector"]["matchLabels"], set()
            endpoints = document["spec"].get("podMetricsEndpoints") or document["spec"]["endpoints"]
            if kind == "ServiceMonitor":
                (service,) = (
                    other
                    for other in documents
                    if other["kind"] == "Service" and wanted.items() <= other["metadata"]["labels"].items()
                )
                assert document["spec"]["namespaceSelector"] == {"matchNames": ["metallb-system"]}
                wanted = service["spec"]["selector"]
                ports = {port["name"] for port in service["spec"]["ports"]}
                assert {port["targetPort"] for port in service["spec"]["ports"]} == ports
            (component,) = (
                name
                for name, template in templates.items()
                if wanted.items() <= template["metadata"]["labels"].items()
            )
            components.add(component)
            (container,) = templates[component]["spec"]["containers"]
            assert [endpoint["scheme"] for endpoint in endpoints] == ["https"]
            for name in {endpoint["port"] for endpoint in endpoints} | ports:
                assert name in {port["name"] for port in container["ports"]}
        assert components == {"controller", "speaker"}
        (role,) = (document for document in documents if document["metadata"]["name"] == "metallb-prometheus"
                   and document["kind"] == "Role")  # fmt: skip
        assert {"pods", "services", "endpoints"} <= set(role["rules"][0]["resources"])


def test_a_release_of_metallbs_chart_is_replaced_in_place(tmp_path: Path) -> None:
    """Names, selectors and gossip Secret are MetalLB's, so an upgrade updates the same DaemonSet."""
    documents = helm.render({}, tmp_path)
    by_kind = {document["kind"]: document for document in documents}
    for kind, component in (("Deployment", "controller"), ("DaemonSet", "speaker")):
        assert by_kind[kind]["metadata"]["name"] == f"metallb-{component}"
        assert by_kind[kind]["spec"]["selector"]["matchLabels"] == {
            "app.kubernetes.io/name": "metallb",
            "app.kubernetes.io/instance": "metallb",
            "app.kubernetes.io/component": component,
        }
    environ = {
        document["name"]: document.get("value")
        for document in by_kind["DaemonSet"]["spec"]["template"]["spec"]["containers"][0]["env"]
    }
    assert (
        environ["METALLB_ML_LABELS"] == "app.kubernetes.io/name=metallb,app.kubernetes.io/component=speaker"
    )
    volumes = by_kind["DaemonSet"]["spec"]["template"]["spec"]["volumes"]
    assert volumes[0]["secret"]["secretName"] == "metallb-memberlist"


def test_the_same_workloads_by_kustomize_and_by_chart(tmp_path: Path) -> None:
    one, other = pods(kustomize()), pods(helm.render({}, tmp_path))
    for component in ("controller", "speaker"):
        (left,), (right,) = one[component]["containers"], other[component]["containers"]
        assert left["command"] == right["command"]
        assert left["securityContext"] == right["securityContext"]
        assert left["resources"] == right["resources"]
        assert left.get("volumeMounts") == right.get("volumeMounts")
        assert left["livenessProbe"]["httpGet"] == right["livenessProbe"]["httpGet"]
        assert one[component]["securityContext"] == other[component]["securityContext"]


def test_workloads_are_found_for_the_lab() -> None:
    workloads = Workloads(kustomize(), Path("/"))  # the lab starts its programs from these pod specs
    assert workloads.template("speaker")["hostNetwork"] is True
    assert workloads.template("controller")["serviceAccountName"] == "controller"


def test_the_schema_has_exactly_the_top_level_values() -> None:
    values = yaml.safe_load((helm.CHART / "values.yaml").read_text(encoding="utf-8"))
    schema = json.loads((helm.CHART / "values.schema.json").read_text(encoding="utf-8"))
    of_metallb = {"configInline", "frr-k8s", "psp"}  # values of MetalLB's chart that Crier does not need
    # Helm adds `global` and `enabled` for a subchart.  "USER-SUPPLIED VALUES" heads `helm get values`.
    assert schema["properties"].keys() == {*values, "global", "enabled", "USER-SUPPLIED VALUES", *of_metallb}
