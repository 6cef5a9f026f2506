"""A user's cluster and working directory: a real API server, and a shell beside the files of `make image`."""

import base64

import pytest
import yaml

from lab.host import gobuild
from lab.kube.install import SYSTEM
from tests.allocator.controller_process import SERVICE, program
from tests.docs.blocks import Shell
from tests.tools.waiting import wait_until

CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
BGP_PEERS = f"{CRDS}/bgppeers.metallb.io"
POOLS = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/ipaddresspools"
WORKLOADS = {
    kind: f"/apis/apps/v1/namespaces/{SYSTEM}/{kind.lower()}s" for kind in ("Deployment", "DaemonSet")
}
WEBHOOKS = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
ROLES = [f"/apis/rbac.authorization.k8s.io/v1/{kind}" for kind in ("clusterroles", "roles")]


def downloaded(directory, name):
    """Return the path of a program that hack/setup.sh downloads."""
    path = gobuild.cache_directory(directory) / "bin" / name
    if not path.exists():
        pytest.fail(f"{path} is missing: install micromamba, and run `hack/setup.sh long`")
    return path


def effective_spec(workload):
    """Return the spec without two fields that depend on its history, and have no effect."""
    spec = workload["spec"]
    if spec.get("updateStrategy", {}).get("type") == "OnDelete":
        spec["updateStrategy"].pop("rollingUpdate", None)
    # Client-side apply merges ports by number, so it adds only the first of TCP and UDP 7946.  A pod on the
    # host's network needs neither entry.
    for container in spec["template"]["spec"]["containers"]:
        container["ports"] = [port for port in container.get("ports", ()) if port["protocol"] == "TCP"]
    return spec


class Site:
    def __init__(self, kube, directory):
        self.kube, self.rest, self.directory = kube, kube.rest, directory
        self.minor_version = int(self.rest.get("/version")["gitVersion"].split(".")[1])
        self.shell = Shell(directory)
        self.shell.use(kube.programs.kubectl)

    def run(self, script):
        return self.shell(script, self.kube.kubeconfig)

    def write(self, name, document):
        (self.directory / name).write_text(yaml.safe_dump(document))

    def list(self, *collections):
        return [item for path in collections for item in self.rest.get(path)["items"]]

    def metadata(self, field, *collections):
        return {item["metadata"]["name"]: item["metadata"][field] for item in self.list(*collections)}

    def refusal_of(self, action):
        """Return the output of an action that must fail without having changed anything."""
        watched = (CRDS, *WORKLOADS.values(), *ROLES)
        before = self.metadata("resourceVersion", *watched)
        with pytest.raises(AssertionError) as refusal:
            action()
        assert self.metadata("resourceVersion", *watched) == before
        return str(refusal.value)

    def check_workloads(self, manifests):
        """Check that each workload equals a newly created one, so that nothing is left of earlier ones."""
        documents = filter(None, yaml.load_all(manifests, yaml.CSafeLoader))
        workloads = [each for each in documents if each["kind"] in WORKLOADS]
        assert workloads
        for wanted in workloads:
            path = WORKLOADS[wanted["kind"]]
            fresh = self.rest.create(f"{path}?dryRun=All", wanted | {"metadata": {"name": "fresh"}})
            live = self.rest.get(f"{path}/{wanted['metadata']['name']}")
            assert effective_spec(live) == effective_spec(fresh)

    def conversion(self):
        return self.rest.get(BGP_PEERS)["spec"]["conversion"]["strategy"]

    def inject_ca(self):
        """Write the fields that a running controller with webhooks writes."""
        config = {"caBundle": base64.b64encode(self.kube.keys.authority.read_bytes()).decode()}
        change = {"spec": {"conversion": {"webhook": {"clientConfig": config}}}}
        self.rest.merge(f"{BGP_PEERS}?fieldManager=MetalLB", change)
        path = f"{WEBHOOKS}/metallb-webhook-configuration"
        webhooks = self.rest.get(path)["webhooks"]
        for webhook in webhooks:
            webhook["clientConfig"] |= config
        self.rest.merge(f"{path}?fieldManager=MetalLB", {"webhooks": webhooks})
        secret = f"/api/v1/namespaces/{SYSTEM}/secrets/metallb-webhook-cert"
        if self.rest.get(secret):
            self.rest.merge(f"{secret}?fieldManager=MetalLB", {"data": {"ca.crt": config["caBundle"]}})

    def account(self, component):
        (workload,) = (
            each for each in self.list(*WORKLOADS.values()) if each["metadata"]["name"].endswith(component)
        )
        return workload["spec"]["template"]["spec"]["serviceAccountName"]

    def speaker_may_watch(self, resource):
        account = f"--as=system:serviceaccount:{SYSTEM}:{self.account('speaker')}"
        answer = self.kube.kubectl("auth", "can-i", "watch", resource, "-n", SYSTEM, account, check=False)
        return answer.startswith("yes")

    def serve(self, name):
        """Run the controller with the installed account, and return the address of a new Service."""
        path = "/api/v1/namespaces/default/services"
        self.rest.create(path, SERVICE | {"metadata": {"name": name}})
        with program(self.kube.kubeconfig_of(SYSTEM, self.account("controller")), "--leader-elect=false"):
            wait_until(lambda: self.rest.get(f"{path}/{name}")["status"]["loadBalancer"])
        return self.rest.get(f"{path}/{name}")["status"]["loadBalancer"]["ingress"][0]["ip"]

    def add_prometheus_kinds(self):
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        for kind in ("PodMonitor", "ServiceMonitor", "PrometheusRule"):
            plural, group = f"{kind.lower()}s", "monitoring.coreos.com"
            spec = {
                "group": group,
                "scope": "Namespaced",
                "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
            }
            self.rest.create(CRDS, {"metadata": {"name": f"{plural}.{group}"}, "spec": spec})
