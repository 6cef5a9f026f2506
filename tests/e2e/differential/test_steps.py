"""Runs the preflight's steps with Helm and kubectl, and compares the cluster with what the preflight said.

The preflight is `crier check --cluster` on a cluster with MetalLB.  It prints the shell commands (steps) that
migrate to Crier, and the objects that these delete.  Its errors name the objects that a plain upgrade would
harm, and cause exit status 1.  The steps remove tight CPU limits, and raise tight memory limits to 512Mi.
512Mi is also Crier's default.  `source(version)` is the source tree of MetalLB.  The latest chart runs
FRR-K8s by default, which the steps keep only for a BGPPeer or a user's FRRConfiguration.  `Shell` runs a
script beside Crier's manifests and chart, returns its output, and fails if it fails; `use` adds a program.
"""

import json

import pytest
import yaml

from crier.kube.transport import Transport
from lab.comparison import metallb
from lab.kube import start_kube
from lab.kube.install import SYSTEM
from tests.crier_cli.command import crier
from tests.docs.blocks import Shell
from tests.e2e.installers.site import downloaded
from tests.e2e.migration.metallb_source import source
from tests.manifests.render import parse_documents
from tests.tools.waiting import eventually

KINDS = (
    "crds,deployments,daemonsets,services,secrets,configmaps,serviceaccounts,roles,rolebindings,clusterroles,"
    "clusterrolebindings,validatingwebhookconfigurations,networkpolicies"
)
TOLERATION = {"key": "example.org/edge", "operator": "Exists"}
SIDECAR = {"name": "logs", "image": "example.org/logs:1"}
LIMITS = {"limits": {"cpu": "100m", "memory": "100Mi"}}
BGP = """
apiVersion: metallb.io/v1beta2
kind: BGPPeer
metadata: {name: router}
spec: {myASN: 64500, peerASN: 64501, peerAddress: 192.0.2.1}
---
apiVersion: frrk8s.metallb.io/v1beta1
kind: FRRConfiguration
metadata: {name: receive-routes}
spec: {}
"""


class User:
    """A user's cluster, without nodes, and a shell with Helm 3."""

    def __init__(self, kube, directory):
        self.kube, self.directory, self.shell = kube, directory, Shell(directory)
        self.shell.use(kube.programs.kubectl)

    def run(self, script):
        return self.shell(script, self.kube.kubeconfig)

    def get(self, *words):
        return json.loads(self.kube.kubectl("get", "--namespace", SYSTEM, "--output=json", *words))

    def install_chart(self, chart, values):
        (self.directory / "own.yaml").write_text(yaml.safe_dump(values))
        self.run(f"helm install metallb {chart} --namespace {SYSTEM} --create-namespace -f own.yaml")

    def create(self, text):
        """Create configuration objects, although no controller serves the webhooks."""
        for each in self.get("validatingwebhookconfigurations")["items"]:
            path = f"/apis/{each['apiVersion']}/validatingwebhookconfigurations/{each['metadata']['name']}"
            self.kube.rest.merge(path, {"webhooks": None})
        self.kube.kubectl("wait", "--for=condition=Established", "crd", "--all")
        for attempt in eventually():
            with attempt:
                output = self.kube.kubectl("apply", "--namespace", SYSTEM, "-f", "-", stdin=text, check=False)
                assert "error" not in output.lower()

    def preflight(self):
        return json.loads(self.run("crier check --cluster --timeout 60 -o json || test $? = 1"))

    def list_objects(self):
        items = self.get(KINDS)["items"]
        return {(each["kind"], each["metadata"]["name"]) for each in items}

    def migrate(self, preflight):
        """Run the steps, and check that they delete the objects that the preflight has named."""
        before = self.list_objects()
        self.run("\n".join(preflight["installation"]["steps"]))
        for attempt in eventually():
            with attempt:
                deleted = before - self.list_objects()
                assert deleted == {(each["kind"], each["name"]) for each in preflight["deletions"]}

    def read_pod(self, name):
        return self.get(name)["spec"]["template"]["spec"]


@pytest.fixture
def user(kube_programs, helm_program, tmp_path):
    with start_kube(kube_programs) as kube:
        yield User(kube, tmp_path)


def list_errors(preflight):
    return [each["object"] for each in preflight["findings"] if each["severity"] == "error"]


@pytest.mark.parametrize("helm", [4, pytest.param(3, marks=pytest.mark.long)])
def test_a_release_keeps_its_frr_k8s_and_settings_and_loses_its_tight_limits(user, helm):
    if helm == 4:
        user.shell.use(downloaded("helm-4", "helm"))
    speaker = {"resources": LIMITS, "tolerations": [TOLERATION], "extraContainers": [SIDECAR]}
    user.install_chart(source(metallb.VERSION) / "charts/metallb", {"speaker": speaker, "rbacs": True})
    user.create(BGP)
    user.run(f"kubectl set env --namespace {SYSTEM} daemonset/metallb-speaker -c speaker TZ=UTC")
    user.run(f"kubectl set resources --namespace {SYSTEM} deployment/metallb-controller --limits=memory=64Mi")

    preflight = user.preflight()
    # A plain upgrade would apply the memory limit in the Helm values to Crier, and delete FRR-K8s.  The
    # controller's limit is not in the values, so it is only a warning.
    assert list_errors(preflight) == ["DaemonSet metallb-speaker", "FRR-K8s"]
    stray = [
        (each["object"], each["fix"]) for each in preflight["findings"] if "Helm value" in each["object"]
    ]
    assert stray == [("Helm value rbacs", "did you mean rbac?")]
    user.migrate(preflight)
    assert "WARNING: rbacs: unknown key" in user.run(f"helm get notes metallb --namespace {SYSTEM}")

    assert user.get("frrconfiguration/receive-routes", "daemonset/metallb-frr-k8s")
    pod = user.read_pod("daemonset/metallb-speaker")
    (controller,) = user.read_pod("deployment/metallb-controller")["containers"]
    assert controller["resources"]["limits"] == {"memory": "512Mi"}
    own, sidecar = pod["containers"]
    # The chart's own two tolerations come first.
    assert (pod["tolerations"][2:], sidecar["image"]) == ([TOLERATION], SIDECAR["image"])
    assert own["resources"]["limits"] == {"memory": "512Mi"}
    variables = {each["name"]: each.get("value") for each in own["env"]}
    assert (variables["TZ"], variables["METALLB_BGP_TYPE"]) == ("UTC", "frr-k8s")


@pytest.mark.long
@pytest.mark.parametrize("version", [*metallb.OLD_VERSIONS, metallb.VERSION])
def test_a_release_with_default_values_needs_no_other_values(user, version):
    user.install_chart(source(version) / "charts/metallb", {})
    preflight = user.preflight()
    assert list_errors(preflight) == []
    assert "crier-values.yaml" not in " ".join(preflight["installation"]["steps"])  # a file of own values
    user.migrate(preflight)


@pytest.mark.long
def test_the_objects_of_a_parent_chart_are_named(user):
    user.run(
        f"""mkdir -p own/charts own/templates
        cp -r --no-preserve=mode {source(metallb.VERSION)}/charts/metallb own/charts
        echo '{{apiVersion: v2, name: own, version: 1.0.0}}' > own/Chart.yaml
        kubectl create secret generic mine -n default --dry-run=client -o yaml > own/templates/a.yaml"""
    )
    user.install_chart("./own", {})
    assert list_errors(user.preflight()) == ["Secret default/mine"]  # an upgrade to Crier's chart deletes it


@pytest.mark.long
def test_a_kind_that_may_not_be_listed_makes_the_result_incomplete(user):
    user.install_chart(source(metallb.VERSION) / "charts/metallb", {})
    kinds = user.run("kubectl api-resources --verbs=list --output=name").split()
    allowed = ",".join(each for each in kinds if each != "secrets")
    user.run(
        f"""kubectl create serviceaccount reader
        kubectl create clusterrole reader --verb=get,list --resource={allowed}
        kubectl create clusterrolebinding reader --clusterrole=reader --serviceaccount=default:reader"""
    )
    finished = crier(user.kube.kubeconfig_of("default", "reader"), "check", "--cluster", "--timeout=60")
    assert (finished.returncode, "Could not read secrets, so" in finished.stdout) == (6, True)  # 6: partial


@pytest.mark.parametrize("flags", ["", pytest.param("--server-side", marks=pytest.mark.long)])
def test_manifests_keep_all_own_settings(user, flags):
    own_pod = {
        "tolerations": [TOLERATION],
        "nodeSelector": {"kubernetes.io/os": "linux", "role": "edge"},
        "hostAliases": [{"ip": "192.0.2.1", "hostnames": ["router"]}],
        "imagePullSecrets": [{"name": "registry"}],
    }
    own_variables = [{"name": "METALLB_ML_BIND_ADDR", "value": "0.0.0.0"}, {"name": "TZ", "value": "UTC"}]
    text = (source(metallb.OLD_VERSIONS[0]) / "config/manifests/metallb-frr.yaml").read_text()
    documents = parse_documents(text.replace("^veth.*", "^wg.*"))  # in excludel2.yaml
    (template,) = (each["spec"]["template"] for each in documents if each["kind"] == "DaemonSet")
    speaker = template["spec"]["containers"][-1]
    speaker["args"] += ["--lb-class", "lan"]
    speaker["env"] = [
        each for each in speaker["env"] if each["name"] != "METALLB_ML_BIND_ADDR"
    ] + own_variables
    template["spec"] |= own_pod
    template["spec"]["containers"].append(SIDECAR)
    template["metadata"]["labels"]["team"] = "net"
    (controller,) = (each["spec"]["template"] for each in documents if each["kind"] == "Deployment")
    controller["spec"]["containers"][0]["args"].append("--lb-class=lan")
    (user.directory / "metallb.yaml").write_text(yaml.dump_all(documents, Dumper=yaml.CSafeDumper))
    user.run(f"kubectl apply {flags} -f metallb.yaml")
    user.run(f"kubectl set resources --namespace {SYSTEM} daemonset/speaker -c speaker --limits=cpu=100m")

    user.migrate(user.preflight())

    pod = user.read_pod("daemonset/speaker")
    assert {name: pod[name] for name in own_pod} == own_pod
    own, sidecar = pod["containers"]  # Crier's speaker replaces MetalLB's, and FRR's containers are gone
    assert (own["command"], own["args"][-2:]) == (["crier-speaker"], ["--lb-class", "lan"])
    assert (own["resources"]["limits"], sidecar["image"]) == ({"memory": "512Mi"}, SIDECAR["image"])
    assert all(each in own["env"] for each in own_variables)
    assert user.get("daemonset/speaker")["spec"]["template"]["metadata"]["labels"]["team"] == "net"
    assert "^wg.*" in user.get("configmap/metallb-excludel2")["data"]["excludel2.yaml"]


@pytest.mark.long
def test_the_objects_of_an_argo_cd_application_are_named_and_no_secret_is_read(user, monkeypatch):
    text = (source(metallb.VERSION) / "config/manifests/metallb-frr-k8s.yaml").read_text()
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "mine"}, "data": {"a": "c2VjcmV0"}}
    quota = {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "small"}}
    documents = [*parse_documents(text), secret]
    for each in documents:
        each["metadata"].setdefault("annotations", {})["argocd.argoproj.io/tracking-id"] = "lb:any"
    documents.append(quota | {"spec": {"hard": {"limits.cpu": "2"}}})
    create = "create", "--field-manager=argocd-controller", "--namespace", SYSTEM, "-f", "-"
    user.kube.kubectl(*create, stdin=yaml.dump_all(documents, Dumper=yaml.CSafeDumper))
    user.kube.kubectl("wait", "--for=condition=Established", "crd", "--all")
    responses, request = [], Transport.request

    def record(*arguments, **options):
        responses.append(request(*arguments, **options))
        return responses[-1]

    monkeypatch.setattr(Transport, "request", record)
    preflight = json.loads(crier(user.kube.kubeconfig, "check", "--cluster", "--timeout=60", "--json").stdout)
    # The quota refuses pods without a CPU limit, such as Crier's.  Argo CD would prune the Secret.
    assert list_errors(preflight) == ["ResourceQuota small", f"Secret {SYSTEM}/mine"]
    assert ("DaemonSet", "frr-k8s-daemon") in {
        (each["kind"], each["name"]) for each in preflight["deletions"]
    }
    assert not any(b"c2VjcmV0" in each for each in responses)


@pytest.mark.long
def test_a_webhook_configuration_with_the_name_of_early_versions_is_deleted(user):
    """MetalLB 0.13.3, which the addon of MicroK8s installs up to 1.32, has this name."""
    name = "validating-webhook-configuration"
    text = (source(metallb.OLD_VERSIONS[0]) / "config/manifests/metallb-native.yaml").read_text()
    user.kube.kubectl("apply", "-f", "-", stdin=text.replace("metallb-webhook-configuration", name))
    assert f"ValidatingWebhookConfiguration {name}" in user.run("crier doctor --timeout 60 --json || true")
    user.migrate(user.preflight())
    assert user.get("validatingwebhookconfigurations")["items"] == []  # Crier installs none by default
