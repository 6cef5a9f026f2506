"""A user's cluster and working directory: a real API server, and a shell beside the files of `make image`."""

import base64
import json
from contextlib import contextmanager

import pytest
import yaml

from lab.host import gobuild
from lab.kube.install import SYSTEM
from lab.rest import RestError
from tests.allocator.controller_process import SERVICE, program
from tests.docs.blocks import Shell
from tests.e2e.installers import nodes
from tests.manifests import prometheus_kinds
from tests.manifests.render import parse_documents
from tests.tools.waiting import eventually, wait_until

CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
BGP_PEERS = f"{CRDS}/bgppeers.metallb.io"
POOLS = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/ipaddresspools"
L2_ADVERTISEMENTS = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/l2advertisements"
WORKLOADS = {
    kind: f"/apis/apps/v1/namespaces/{SYSTEM}/{kind.lower()}s" for kind in ("Deployment", "DaemonSet")
}
WEBHOOKS = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
ROLES = [f"/apis/rbac.authorization.k8s.io/v1/{kind}" for kind in ("clusterroles", "roles")]
SECRETS = f"/api/v1/namespaces/{SYSTEM}/secrets"
SERVICES = "/api/v1/namespaces/default/services"
BGP_PEER_OBJECTS = f"/apis/metallb.io/v1beta2/namespaces/{SYSTEM}/bgppeers"
FRR_CONFIGURATIONS = f"/apis/frrk8s.metallb.io/v1beta1/namespaces/{SYSTEM}/frrconfigurations"
PEER = {
    "apiVersion": "metallb.io/v1beta2",
    "kind": "BGPPeer",
    "metadata": {"name": "router"},
    "spec": {"myASN": 64500, "peerASN": 64501, "peerAddress": "192.0.2.1"},
}
OWN_FRR_CONFIGURATION = {
    "apiVersion": "frrk8s.metallb.io/v1beta1",
    "kind": "FRRConfiguration",
    "metadata": {"name": "metallb-receive-routes"},
    "spec": {"bgp": {"routers": [{"asn": 64500}]}},
}
PROTECTED = (
    CRDS,
    POOLS,
    L2_ADVERTISEMENTS,
    BGP_PEER_OBJECTS,
    FRR_CONFIGURATIONS,
    SERVICES,
    f"{SECRETS}?labelSelector=foreign",
    *WORKLOADS.values(),
)
"""The collections from which no migration, upgrade or rollback may delete an object."""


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
    """An API server, and a shell in the user's directory."""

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

    @contextmanager
    def undisturbed(self, kubelets, *, may_delete=lambda name: False):
        """Check that the block deletes no protected object, and that its rollout stops one speaker at most.

        `may_delete` returns True for the name of an object that may disappear.
        """
        before = self._list_protected()
        try:
            yield
        finally:  # a step that fails must not delete anything either
            after = self._list_protected()
            deleted = [name for uid, name in before.items() if uid not in after]
            assert [name for name in deleted if not may_delete(name)] == []
        assert kubelets.roll_out() >= len(nodes.NAMES) - 1

    def _list_protected(self):
        """Return the names of the protected objects by their UIDs."""
        existing = filter(None, map(self.rest.get, PROTECTED))
        items = [item["metadata"] for listing in existing for item in listing["items"]]
        return {each["uid"]: each["name"] for each in items if "deletionTimestamp" not in each}

    def add_secrets(self, *names):
        """Create Secrets that belong to no installer, as the controller and the user do."""
        for name in names:
            self.rest.create(SECRETS, {"metadata": {"name": name, "labels": {"foreign": "true"}}})

    def create_unchecked(self, collection, document):
        """Create an object although no pod serves the validating webhooks."""

        def select_namespaces(labels):
            for configuration in self.list(WEBHOOKS):
                selector = {"namespaceSelector": {"matchLabels": labels} if labels else {}}
                change = {"webhooks": [webhook | selector for webhook in configuration["webhooks"]]}
                self.rest.merge(
                    f"{WEBHOOKS}/{configuration['metadata']['name']}?fieldManager=MetalLB", change
                )

        select_namespaces({"matches": "none"})
        for attempt in eventually(RestError):  # the API server learns of CRDs and webhooks with a delay
            with attempt:
                self.rest.create(collection, document)
        select_namespaces(None)

    def create_metallb_peer(self):
        """Create a BGPPeer under MetalLB's CRD, as a user did before Kubernetes was upgraded.

        MetalLB 0.14.9 declares AS numbers as int32 with a larger maximum, for which Kubernetes 1.37 refuses
        every BGPPeer.  So that format is widened for the moment.
        """
        versions = self.rest.get(BGP_PEERS)["spec"]["versions"]
        as_number = versions[-1]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["myASN"]
        is_strict = self.minor_version > 34 and as_number["format"] == "int32"
        if is_strict:
            widened = json.loads(json.dumps(versions).replace('"int32"', '"int64"'))
            self.rest.merge(BGP_PEERS, {"spec": {"versions": widened}})
        self.create_unchecked(BGP_PEER_OBJECTS, PEER)
        if is_strict:
            self.rest.merge(BGP_PEERS, {"spec": {"versions": versions}})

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
        workloads = [each for each in parse_documents(manifests) if each["kind"] in WORKLOADS]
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
        secret = f"{SECRETS}/metallb-webhook-cert"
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
        self.rest.create(SERVICES, SERVICE | {"metadata": {"name": name}})
        with program(self.kube.kubeconfig_of(SYSTEM, self.account("controller")), "--leader-elect=false"):
            wait_until(lambda: self.rest.get(f"{SERVICES}/{name}")["status"]["loadBalancer"])
        return self.rest.get(f"{SERVICES}/{name}")["status"]["loadBalancer"]["ingress"][0]["ip"]

    def add_prometheus_kinds(self):
        for crd in prometheus_kinds.build_crds():
            self.rest.create(CRDS, crd)
