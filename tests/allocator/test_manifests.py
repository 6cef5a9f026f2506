"""Tests that the manifests match the controller's flags, fields and webhooks, and MetalLB's names.

`kustomize(*components)` renders the manifests, and `find(objects, kind, name)` returns one object.  `parse`
reads the controller's settings from flags and variables.  `SYSTEM` is the namespace metallb-system.
"""

from __future__ import annotations

import pytest

from allocator.features.webhook.admission import RULES
from allocator.features.webhook.app import CONVERT
from allocator.settings import parse
from crier.kube import resources
from crier.kube.resources import Resource
from tests.allocator.clusters import SYSTEM
from tests.manifests.render import Document, find, kustomize

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def base() -> tuple[Document, ...]:
    return kustomize()


# ----------------------------------------------------------------------------------------------- CRDs

COLUMNS = {
    "IPAddressPool": ["Auto Assign", "Avoid Buggy IPs", "Addresses"],
    "L2Advertisement": ["IPAddressPools", "IPAddressPool Selectors", "Interfaces", "Node Selectors"],
    "BGPAdvertisement": ["IPAddressPools", "IPAddressPool Selectors", "Peers", "Node Selectors"],
    "BGPPeer": ["Address", "ASN", "BFD Profile", "Multi Hops"],
    "BFDProfile": ["Passive Mode", "Transmit Interval", "Receive Interval", "Multiplier"],
    "Community": [],
    "ServiceL2Status": ["Allocated Node", "Service Name", "Service Namespace"],
    "ServiceBGPStatus": ["Node", "Service Name", "Service Namespace"],
    "ConfigurationState": ["Result", "ErrorSummary", "Age"],
}


def test_the_crds_have_metallbs_kinds_versions_and_columns(base: tuple[Document, ...]) -> None:
    crds = {
        item["spec"]["names"]["kind"]: item for item in base if item["kind"] == "CustomResourceDefinition"
    }
    assert crds.keys() == COLUMNS.keys()
    known = {item.kind: item for item in vars(resources).values() if isinstance(item, Resource)}
    for kind, crd in crds.items():
        resource = known[kind]
        assert crd["metadata"]["name"] == f"{resource.plural}.metallb.io"
        assert (crd["spec"]["group"], crd["spec"]["scope"]) == (resource.group, "Namespaced")
        versions = {item["name"]: item for item in crd["spec"]["versions"]}
        assert versions[resource.version]["storage"]
        for version in versions.values():
            assert version["served"]
            assert version["subresources"] == {"status": {}}
            assert [item["name"] for item in version.get("additionalPrinterColumns", ())] == COLUMNS[kind]
    assert [item["name"] for item in crds["BGPPeer"]["spec"]["versions"]] == ["v1beta1", "v1beta2"]


def test_every_field_we_read_is_in_the_schema(base: tuple[Document, ...]) -> None:
    """Otherwise the API server would remove the field from the object."""
    from crier.kube.model import advertisement, pool

    # A `...Wire` class is the msgspec struct into which Crier decodes that part of the object.
    for kind, wire in [("IPAddressPool", pool._SpecWire), ("L2Advertisement", advertisement._SpecWire)]:
        crd = find(base, "CustomResourceDefinition", f"{kind.lower()}s.metallb.io")
        schema = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]
        assert schema.keys() == set(wire.__struct_encode_fields__)
        if kind == "IPAddressPool":
            allocation = schema["serviceAllocation"]["properties"]
            assert allocation.keys() == set(pool._AllocationWire.__struct_encode_fields__)


# ---------------------------------------------------------------------------------------- deployment


@pytest.mark.parametrize(("kind", "name"), [("Deployment", "controller"), ("DaemonSet", "speaker")])
def test_names_that_others_depend_on(base: tuple[Document, ...], kind: str, name: str) -> None:
    """Labels, names and ports equal MetalLB's, which users' monitoring and scripts rely on."""
    found = find(base, kind, name)
    labels = {"app": "metallb", "component": name}
    assert found["metadata"]["namespace"] == SYSTEM
    assert found["spec"]["selector"]["matchLabels"] == labels
    template = found["spec"]["template"]
    assert template["metadata"]["labels"] == labels
    assert template["spec"]["serviceAccountName"] == name
    (container,) = template["spec"]["containers"]
    assert container["name"] == name
    assert ("metricshttps", 9120) in [(item["name"], item["containerPort"]) for item in container["ports"]]
    for probe in ("livenessProbe", "readinessProbe"):
        assert container[probe]["httpGet"]["port"] == 17472
    assert container["securityContext"]["readOnlyRootFilesystem"] is True
    assert container["securityContext"]["capabilities"]["drop"] == ["ALL"]


def test_the_controller_understands_its_own_manifest(base: tuple[Document, ...]) -> None:
    (container,) = find(base, "Deployment", "controller")["spec"]["template"]["spec"]["containers"]
    fields = {"metadata.namespace": SYSTEM, "metadata.name": "controller-0"}
    environ = {
        item["name"]: item.get("value") or fields[item["valueFrom"]["fieldRef"]["fieldPath"]]
        for item in container["env"]
    }
    settings = parse(container["args"], environ)
    assert (settings.namespace, settings.pod_name, settings.metrics_port) == (SYSTEM, "controller-0", 9120)
    # The Secret with the speakers' gossip key, which the controller creates, and the Secret's owner.
    assert (settings.ml_secret_name, settings.deployment) == ("memberlist", "controller")
    assert settings.leader_elect


def test_the_component_ha_runs_two_controllers(base: tuple[Document, ...]) -> None:
    """The component `ha` changes only the controller's Deployment, and adds a PodDisruptionBudget."""
    built = kustomize("ha")
    budget = find(built, "PodDisruptionBudget", "controller")
    assert budget["spec"]["minAvailable"] == 1
    assert budget["spec"]["selector"]["matchLabels"] == {"app": "metallb", "component": "controller"}
    (deployment,) = [item for item in built if item not in (*base, budget)]
    assert (deployment["kind"], deployment["metadata"]["name"]) == ("Deployment", "controller")
    assert deployment["spec"]["replicas"] == 2
    assert deployment["spec"]["strategy"]["type"] == "RollingUpdate"
    assert len(built) == len(base) + 1


def test_the_component_webhooks_matches_the_server(base: tuple[Document, ...]) -> None:
    built = kustomize("webhooks")
    configured = find(built, "ValidatingWebhookConfiguration", "metallb-webhook-configuration")["webhooks"]
    assert {item["clientConfig"]["service"]["path"] for item in configured} == RULES.keys()
    for item in configured:
        ((rule,), place) = item["rules"], item["clientConfig"]["service"]
        # `RULES` maps each path that the webhook serves to the resource and operations that it validates.
        asked = RULES[place["path"]]
        assert rule["resources"] == [asked.resource.plural]
        assert rule["apiVersions"] == [asked.resource.version]
        assert set(rule["operations"]) == set(asked.operations)
        assert (item["failurePolicy"], item["sideEffects"]) == ("Fail", "None")
        assert (place["name"], place["namespace"]) == ("metallb-webhook-service", SYSTEM)
    crd = find(built, "CustomResourceDefinition", "bgppeers.metallb.io")
    assert crd["spec"]["conversion"]["webhook"]["clientConfig"]["service"]["path"] == CONVERT
    (container,) = find(built, "Deployment", "controller")["spec"]["template"]["spec"]["containers"]
    environ = {"METALLB_NAMESPACE": SYSTEM, "METALLB_POD_NAME": "controller-0"}
    settings = parse(container["args"], environ)
    assert settings.webhook_mode == "enabled"
    assert ("webhook-server", settings.webhook_port) in [
        (item["name"], item["containerPort"]) for item in container["ports"]
    ]
    (port,) = find(built, "Service", settings.webhook_service)["spec"]["ports"]
    assert (port["port"], port["targetPort"]) == (443, settings.webhook_port)
    assert find(built, "Secret", settings.webhook_secret)
    (container,) = find(base, "Deployment", "controller")["spec"]["template"]["spec"]["containers"]
    assert parse(container["args"], environ).webhook_mode == "disabled"
