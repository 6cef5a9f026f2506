"""Tests what a stolen token of a speaker or of the controller can do on a real API server.

`install` applies Crier's manifests.  Besides RBAC, their admission policy limits a speaker to the objects of
the node that its token names: a Lease or ConfigurationState `speaker-NODE`, and a ServiceBGPStatus with that
node in `NODE_LABEL`.  Only a token that is bound to a pod names a node.  `kube.rest` is an administrator.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from crier.kube.client import Api, PatchType
from crier.kube.errors import Forbidden
from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.model.names import speaker_object_name
from crier.kube.model.node_facts import facts_document
from crier.kube.model.states import NODE_LABEL, SERVICE_NAME_LABEL, SERVICE_NAMESPACE_LABEL
from crier.kube.resources import (
    CONFIGURATION_STATES,
    LEASES,
    ROLES,
    SERVICE_BGP_STATUSES,
    SERVICE_L2_STATUSES,
    Resource,
)
from crier.kube.transport import Transport
from lab.kube import Kube, KubePrograms, start_kube
from lab.kube.install import SYSTEM, install
from speaker.controlplane.status import configuration_state as configstate
from speaker.controlplane.status import service_statuses
from tests.tools.waiting import wait_until

OWN, OTHER = "node-1", "node-2"


@dataclass(frozen=True)
class Stolen:
    """The tokens on one worker node, which runs a speaker and the controller."""

    kube: Kube
    speaker: Api
    controller: Api


@pytest.fixture(scope="module")
def stolen(kube_programs: KubePrograms) -> Iterator[Stolen]:
    with start_kube(kube_programs) as kube:
        install(kube)
        for node in (OWN, OTHER):
            kube.rest.create("/api/v1/nodes", {"metadata": {"name": node}})
        apis = []
        for account in ("speaker", "controller"):
            spec = {
                "nodeName": OWN,
                "serviceAccountName": account,
                "containers": [{"name": "c", "image": "c"}],
            }
            pod = {"metadata": {"name": f"{account}-0"}, "spec": spec}
            kube.rest.create(f"/api/v1/namespaces/{SYSTEM}/pods", pod)
            config = kube.kubeconfig_of(SYSTEM, account, pod=f"{account}-0")
            apis.append(Api(Transport(from_kubeconfig(str(config)))))
        found = Stolen(kube, *apis)
        wait_until(lambda: is_refused(lambda: publish(found.speaker, OTHER)))  # the policy takes a moment
        yield found
        for api in apis:
            api.close()


def is_refused(request: Any) -> bool:
    try:
        request()
    except Forbidden:
        return True
    return False


def publish(api: Api, node: str) -> None:
    """Write a node's Lease.  It claims 192.0.2.200 as the node's address, which no Service may then get."""
    body = facts_document(node, f"uid-{node}", {"crier.dev/node-addresses": "192.0.2.200=eth0"}, {}, ())
    path, query = LEASES.path(SYSTEM, speaker_object_name(node)), {"fieldManager": "test", "force": "true"}
    api.call("PATCH", path, query=query, body=body, content_type=PatchType.APPLY.value)


def head(kind: Resource, **metadata: Any) -> dict[str, Any]:
    return {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": metadata}


def test_a_speaker_publishes_facts_only_about_its_own_node(stolen: Stolen) -> None:
    publish(stolen.speaker, OWN)
    for node in (OTHER, f"{OWN}-x"):
        with pytest.raises(Forbidden, match="the name of its own node"):
            publish(stolen.speaker, node)
    leader = head(LEASES, name="crier-controller") | {"spec": {"holderIdentity": "mallory"}}
    with pytest.raises(Forbidden, match="the name of its own node"):
        stolen.speaker.call("POST", LEASES.path(SYSTEM), body=leader)


def test_a_speaker_writes_only_its_own_configuration_state(stolen: Stolen) -> None:
    path, rest = CONFIGURATION_STATES.path(SYSTEM), stolen.kube.rest
    rest.create(path, head(CONFIGURATION_STATES, name=f"speaker-{OTHER}"))
    stolen.speaker.call("POST", path, body=head(CONFIGURATION_STATES, name=f"speaker-{OWN}"))
    claim = {"metadata": {"annotations": {"crier.dev/node-addresses": "192.0.2.200=eth0"}}}
    merge = PatchType.MERGE.value
    stolen.speaker.call("PATCH", f"{path}/speaker-{OWN}", body=claim, content_type=merge)
    for name, change in (
        (f"speaker-{OTHER}", claim),
        (f"speaker-{OTHER}/status", {"status": {"result": "Invalid"}}),
    ):
        with pytest.raises(Forbidden, match="the name of its own node"):
            stolen.speaker.call("PATCH", f"{path}/{name}", body=change, content_type=merge)
    with pytest.raises(Forbidden, match="the name of its own node"):
        stolen.speaker.call("POST", path, body=head(CONFIGURATION_STATES, name="controller"))


def make_status(kind: Resource, node: str) -> dict[str, Any]:
    labels = {NODE_LABEL: node, SERVICE_NAME_LABEL: "web", SERVICE_NAMESPACE_LABEL: "shop"}
    return head(kind, name=f"x-{node}", labels=labels) | {"spec": {}}


def test_a_speaker_writes_only_bgp_statuses_of_its_own_node(stolen: Stolen) -> None:
    kind, merge = SERVICE_BGP_STATUSES, PatchType.MERGE.value
    path, details = kind.path(SYSTEM), {"serviceName": "web", "serviceNamespace": "shop"}
    stolen.speaker.call("POST", path, body=make_status(kind, OWN))
    written = {"status": {"node": OWN, **details}}
    stolen.speaker.call("PATCH", f"{path}/x-{OWN}/status", body=written, content_type=merge)
    with pytest.raises(Forbidden, match="of its own node"):
        stolen.speaker.call("POST", path, body=make_status(kind, OTHER))
    stolen.kube.rest.create(path, make_status(kind, OTHER))
    for subresource, change in (("/status", written), ("", {"metadata": {"labels": {NODE_LABEL: OWN}}})):
        with pytest.raises(Forbidden, match="of its own node"):
            stolen.speaker.call("PATCH", f"{path}/x-{OTHER}{subresource}", body=change, content_type=merge)
    with pytest.raises(Forbidden, match="of its own node"):
        stolen.speaker.call("DELETE", f"{path}/x-{OTHER}")


@pytest.mark.parametrize("size", [64, 253])  # too long for a label; 253 also for `speaker-NODE`
def test_a_long_node_name_gives_the_same_rights(stolen: Stolen, size: int) -> None:
    own, other = "n" * (size - 1) + "1", "n" * (size - 1) + "2"
    stolen.kube.rest.create("/api/v1/nodes", {"metadata": {"name": own}})
    spec = {"nodeName": own, "serviceAccountName": "speaker", "containers": [{"name": "c", "image": "c"}]}
    stolen.kube.rest.create(
        f"/api/v1/namespaces/{SYSTEM}/pods", {"metadata": {"name": f"p{size}"}, "spec": spec}
    )
    api = Api(Transport(from_kubeconfig(str(stolen.kube.kubeconfig_of(SYSTEM, "speaker", pod=f"p{size}")))))

    def create(kind: Resource, body: dict[str, Any]) -> None:
        api.call("POST", kind.path(SYSTEM), body=head(kind) | body)

    writes: tuple[Callable[[str], None], ...] = (
        lambda node: publish(api, node),
        lambda node: create(CONFIGURATION_STATES, configstate.new_object(node, None)),
        lambda node: create(
            SERVICE_BGP_STATUSES, service_statuses.new_object(service_statuses.BGP_STATUS, "a/b", node, None)
        ),
    )
    for write in writes:
        write(own)
        with pytest.raises(Forbidden, match="of its own node"):
            write(other)
    api.close()


def test_a_speaker_may_write_the_l2_status_of_another_node(stolen: Stolen) -> None:
    """While a node's speaker is down, another speaker replies to ARP for it, and writes its status."""
    path = SERVICE_L2_STATUSES.path(SYSTEM)
    stolen.speaker.call("POST", path, body=make_status(SERVICE_L2_STATUSES, OTHER))
    stolen.speaker.call("DELETE", f"{path}/x-{OTHER}")


def test_a_token_that_names_no_node_writes_nothing(stolen: Stolen) -> None:
    api = Api(Transport(from_kubeconfig(str(stolen.kube.kubeconfig_of(SYSTEM, "speaker")))))
    with pytest.raises(Forbidden, match="must name its node"):
        publish(api, OWN)
    api.close()


PASSWORDS = {
    "apiGroups": [""],
    "resources": ["secrets"],
    "resourceNames": ["tor"],
    "verbs": ["get", "list", "watch"],
}
TOO_MUCH: tuple[dict[str, Any], ...] = (
    {"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]},
    {"apiGroups": [""], "resources": ["pods"], "verbs": ["create"]},
    {"apiGroups": [""], "resources": ["pods/exec"], "verbs": ["create"]},
    {"apiGroups": ["apps"], "resources": ["daemonsets"], "verbs": ["patch"]},
    {"apiGroups": [""], "resources": ["secrets"], "verbs": ["delete"]},
)


def test_the_controller_gives_speakers_no_right_that_it_lacks(stolen: Stolen) -> None:
    """The controller writes the speakers' Role for BGP passwords, and may itself read Secrets."""
    role, merge = ROLES.path(SYSTEM, "speaker-bgp-passwords"), PatchType.MERGE.value
    stolen.controller.call("PATCH", role, body={"rules": [PASSWORDS]}, content_type=merge)
    for rule in TOO_MUCH:
        with pytest.raises(Forbidden, match="attempting to grant RBAC permissions not currently held"):
            stolen.controller.call("PATCH", role, body={"rules": [rule]}, content_type=merge)
    binding = head(ROLES, name="more") | {
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "ServiceAccount", "name": "speaker", "namespace": SYSTEM}],
    }
    for kind, path in (
        ("RoleBinding", f"/apis/{ROLES.api_version}/namespaces/{SYSTEM}/rolebindings"),
        ("ClusterRoleBinding", f"/apis/{ROLES.api_version}/clusterrolebindings"),
    ):
        with pytest.raises(Forbidden):
            stolen.controller.call("POST", path, body=binding | {"kind": kind})
    stolen.controller.call("PATCH", role, body={"rules": []}, content_type=merge)  # restores the Role
