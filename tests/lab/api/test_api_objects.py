"""Tests metadata, conflicts, status, patches and deletion of objects on each kind of API server.

Each test runs against the lab's imitation (`lab.api`) and a real kube-apiserver, both with MetalLB's CRDs, so
both must behave alike.  `api_server.call(method, path, body)` sends JSON, or bytes as they are; `core` is the
official client's `CoreV1Api`.  `namespace` is a new Kubernetes namespace for each test.
"""

from __future__ import annotations

from typing import Any

import pytest
from kubernetes import client

from tests.lab.conftest import ApiServer

MERGE = "application/merge-patch+json"
JSON_PATCH = "application/json-patch+json"


def pools(namespace: str) -> str:
    return f"/apis/metallb.io/v1beta1/namespaces/{namespace}/ipaddresspools"


def pool(name: str, **rest: Any) -> dict[str, Any]:
    head = {"apiVersion": "metallb.io/v1beta1", "kind": "IPAddressPool", "metadata": {"name": name}}
    return {**head, "spec": {"addresses": ["10.0.0.0/24"]}, **rest}


def config_map(name: str, **data: str) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data}


def test_a_new_object_gets_its_metadata(api_server: ApiServer, namespace: str) -> None:
    made = api_server.call("POST", pools(namespace), pool("a", status={"assignedIPv4": 9})).json
    metadata = made["metadata"]
    assert metadata["namespace"] == namespace
    assert metadata["generation"] == 1
    assert len(metadata["uid"]) == 36
    assert metadata["creationTimestamp"].endswith("Z")
    assert int(metadata["resourceVersion"]) > 0
    assert "status" not in made, "the main resource does not write the status"
    read = api_server.call("GET", pools(namespace) + "/a")
    assert read.json == made


def test_generate_name_makes_names_that_differ(api_server: ApiServer, namespace: str) -> None:
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    names = {
        api_server.call("POST", path, {"metadata": {"generateName": "l2-"}}).json["metadata"]["name"]
        for _ in range(20)
    }
    assert len(names) == 20
    assert all(name.startswith("l2-") and len(name) == 8 for name in names)  # five random characters


def test_an_existing_object_is_not_created_again(api_server: ApiServer, namespace: str) -> None:
    api_server.call("POST", pools(namespace), pool("a"))
    answer = api_server.call("POST", pools(namespace), pool("a"))
    assert answer.status == 409
    assert answer.json["kind"] == "Status"
    assert answer.json["reason"] == "AlreadyExists"
    assert answer.json["message"] == 'ipaddresspools.metallb.io "a" already exists'
    assert answer.json["details"] == {"name": "a", "group": "metallb.io", "kind": "ipaddresspools"}


def test_missing_objects_and_paths_are_404(api_server: ApiServer, namespace: str) -> None:
    answer = api_server.call("GET", f"/api/v1/namespaces/{namespace}/services/none")
    assert (answer.status, answer.json["reason"]) == (404, "NotFound")
    assert answer.json["message"] == 'services "none" not found'
    for path in ("/api/v1/nonsense", "/apis/none.example/v1/x", "/apis/metallb.io/v9/ipaddresspools"):
        assert api_server.call("GET", path).status == 404


def test_an_object_needs_a_namespace_that_exists(api_server: ApiServer) -> None:
    answer = api_server.call("POST", "/api/v1/namespaces/nowhere/configmaps", config_map("a"))
    assert answer.status == 404
    assert answer.json["message"] == 'namespaces "nowhere" not found'


@pytest.mark.parametrize(
    ("body", "status"),
    [
        ({"metadata": {}}, 422),  # 422: fails validation; 400: cannot be decoded, or contradicts the path
        ({"metadata": {"name": "Not_Valid"}}, 422),
        ({"metadata": {"name": "a", "namespace": "elsewhere"}}, 400),
        ({"metadata": {"name": "a", "labels": ["not", "a", "map"]}}, 400),
        ({"kind": "Secret", "apiVersion": "v1", "metadata": {"name": "a"}}, 400),
        (["not", "an", "object"], 400),
        (b"{not json", 400),
    ],
)  # fmt: skip
def test_invalid_objects_are_refused_with_a_status(
    api_server: ApiServer, namespace: str, body: Any, status: int
) -> None:
    answer = api_server.call("POST", f"/api/v1/namespaces/{namespace}/configmaps", body)
    assert answer.status == status, answer.text
    assert answer.json["kind"] == "Status"
    assert answer.json["status"] == "Failure"
    assert answer.json["code"] == status
    assert answer.json["message"]


def test_a_new_object_must_not_have_a_resource_version(api_server: ApiServer, namespace: str) -> None:
    body = config_map("a")
    body["metadata"]["resourceVersion"] = "5"  # a client's mistake, but kube-apiserver returns 500 for it
    answer = api_server.call("POST", f"/api/v1/namespaces/{namespace}/configmaps", body)
    assert answer.status in (400, 500), "the real server forgot to call it the client's fault"
    assert answer.json["message"] == "resourceVersion should not be set on objects to be created"


@pytest.mark.parametrize("missing", ["apiVersion", "kind"])
def test_a_custom_object_needs_version_and_kind(api_server: ApiServer, namespace: str, missing: str) -> None:
    body = {key: value for key, value in pool("a").items() if key != missing}
    answer = api_server.call("POST", pools(namespace), body)
    assert (answer.status, answer.json["reason"]) == (400, "BadRequest")
    made = api_server.call("POST", pools(namespace), pool("a")).json
    changed = {key: value for key, value in made.items() if key != missing}
    assert api_server.call("PUT", pools(namespace) + "/a", changed).status == 400
    patch = {"metadata": {"labels": {"a": "b"}}}  # only a patch needs neither
    assert api_server.call("PATCH", pools(namespace) + "/a", patch, content_type=MERGE).status == 200


def test_defaults_of_metallbs_kinds(api_server: ApiServer, namespace: str) -> None:
    spec = api_server.call("POST", pools(namespace), pool("a")).json["spec"]
    assert spec == {"addresses": ["10.0.0.0/24"], "autoAssign": True, "avoidBuggyIPs": False}
    unset = [{"op": "remove", "path": "/spec/autoAssign"}]
    again = api_server.call("PATCH", pools(namespace) + "/a", unset, content_type=JSON_PATCH)
    assert again.json["spec"] == spec  # the CRD's default returns
    path = f"/apis/metallb.io/v1beta1/namespaces/{namespace}/bgpadvertisements"
    body = {"apiVersion": "metallb.io/v1beta1", "kind": "BGPAdvertisement", "metadata": {"name": "a"}}
    made = api_server.call("POST", path, {**body, "spec": {"aggregationLength": 24}}).json["spec"]
    assert made == {"aggregationLength": 24, "aggregationLengthV6": 128}


def test_a_body_of_more_than_three_mebibytes_is_refused(api_server: ApiServer, namespace: str) -> None:
    body = config_map("big", a="x" * (3 * 1024 * 1024 + 1))
    answer = api_server.call("POST", f"/api/v1/namespaces/{namespace}/configmaps", body)
    assert (answer.status, answer.json["reason"]) == (413, "RequestEntityTooLarge")


def test_an_update_with_an_old_resource_version_conflicts(api_server: ApiServer, namespace: str) -> None:
    path = pools(namespace) + "/a"
    first = api_server.call("POST", pools(namespace), pool("a")).json
    second = api_server.call("PUT", path, {**first, "spec": {"addresses": ["10.1.0.0/24"]}}).json
    assert int(second["metadata"]["resourceVersion"]) > int(first["metadata"]["resourceVersion"])
    answer = api_server.call("PUT", path, {**first, "spec": {"addresses": ["10.2.0.0/24"]}})
    assert (answer.status, answer.json["reason"]) == (409, "Conflict")
    assert answer.json["message"] == (
        'Operation cannot be fulfilled on ipaddresspools.metallb.io "a": the object has been modified; '
        "please apply your changes to the latest version and try again"
    )
    assert api_server.call("GET", path).json == second


def test_only_builtin_objects_are_updated_without_a_version(api_server: ApiServer, namespace: str) -> None:
    api_server.call("POST", pools(namespace), pool("a"))
    answer = api_server.call("PUT", pools(namespace) + "/a", pool("a"))
    assert (answer.status, answer.json["reason"]) == (422, "Invalid")
    assert "must be specified for an update" in answer.json["message"]
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    api_server.call("POST", path, config_map("c", a="1"))
    assert api_server.call("PUT", path + "/c", config_map("c", a="2")).json["data"] == {"a": "2"}


def test_a_write_that_changes_nothing_is_no_write(api_server: ApiServer, namespace: str) -> None:
    made = api_server.call("POST", pools(namespace), pool("a")).json
    again = api_server.call("PUT", pools(namespace) + "/a", made)
    assert again.json == made


def test_generation_counts_the_spec_only(api_server: ApiServer, namespace: str) -> None:
    path = pools(namespace) + "/a"
    api_server.call("POST", pools(namespace), pool("a"))
    labelled = api_server.call("PATCH", path, {"metadata": {"labels": {"a": "b"}}}, content_type=MERGE).json
    assert labelled["metadata"]["generation"] == 1
    status = {"assignedIPv4": 1, "assignedIPv6": 0, "availableIPv4": 255, "availableIPv6": 0}
    written = api_server.call("PATCH", path + "/status", {"status": status}, content_type=MERGE).json
    assert written["metadata"]["generation"] == 1
    assert written["status"] == status
    changed = api_server.call("PATCH", path, {"spec": {"autoAssign": False}}, content_type=MERGE).json
    assert changed["metadata"]["generation"] == 2
    assert changed["status"] == status


def test_only_the_status_subresource_writes_the_status_and_it_writes_nothing_else(
    api_server: ApiServer, namespace: str
) -> None:
    path = pools(namespace) + "/a"
    made = api_server.call("POST", pools(namespace), pool("a")).json
    status = {"assignedIPv4": 1, "assignedIPv6": 0, "availableIPv4": 255, "availableIPv6": 0}
    both = {**made, "spec": {"addresses": ["10.9.0.0/24"]}, "status": status}
    both["metadata"] = {**made["metadata"], "annotations": {"written": "here"}}
    by_status = api_server.call("PUT", path + "/status", both).json
    assert by_status["status"] == status
    assert by_status["spec"] == made["spec"]
    assert "annotations" not in by_status["metadata"], "a custom object's status carries no metadata"
    both["metadata"]["resourceVersion"] = by_status["metadata"]["resourceVersion"]
    both["status"] = {**status, "assignedIPv4": 77}
    by_main = api_server.call("PUT", path, both).json
    assert by_main["status"] == status
    assert by_main["spec"]["addresses"] == ["10.9.0.0/24"]
    assert by_main["metadata"]["annotations"] == {"written": "here"}


def test_annotations_travel_on_a_services_status(api_server: ApiServer, namespace: str) -> None:
    """MetalLB writes the annotation `metallb.io/ip-allocated-from-pool` together with the status."""
    core = api_server.core
    spec = {"type": "LoadBalancer", "ports": [{"port": 80}]}
    made = core.create_namespaced_service(namespace, {"metadata": {"name": "web"}, "spec": spec})
    made.metadata.annotations = {"metallb.io/ip-allocated-from-pool": "a"}
    made.spec.session_affinity = "ClientIP"
    ingress = client.V1LoadBalancerIngress(ip="10.0.0.1")
    made.status.load_balancer = client.V1LoadBalancerStatus(ingress=[ingress])
    written = core.replace_namespaced_service_status("web", namespace, made)
    assert written.metadata.annotations == {"metallb.io/ip-allocated-from-pool": "a"}
    assert written.status.load_balancer.ingress[0].ip == "10.0.0.1"
    assert written.spec.session_affinity == "None"


def test_system_metadata_cannot_be_written(api_server: ApiServer, namespace: str) -> None:
    made = api_server.call("POST", pools(namespace), pool("a")).json
    metadata = {**made["metadata"], "creationTimestamp": "2001-01-01T00:00:00Z", "generation": 40}
    changed = api_server.call("PUT", pools(namespace) + "/a", {**made, "metadata": metadata}).json
    assert changed == made
    metadata = {**made["metadata"], "uid": "00000000-0000-4000-8000-000000000000"}
    answer = api_server.call("PUT", pools(namespace) + "/a", {**made, "metadata": metadata})
    assert answer.status in (409, 422)  # a failed precondition or an immutable field; both refuse it


MOVE = [{"op": "test", "path": "/data/a", "value": "1"}, {"op": "move", "from": "/data/a", "path": "/data/x"}]
SWAP = [{"op": "remove", "path": "/data/a"}, {"op": "add", "path": "/data/c", "value": "3"}]


@pytest.mark.parametrize(
    ("content_type", "patch", "data"),
    [
        (MERGE, {"data": {"a": None, "c": "3"}}, {"b": "2", "c": "3"}),
        (JSON_PATCH, SWAP, {"b": "2", "c": "3"}),
        (JSON_PATCH, MOVE, {"b": "2", "x": "1"}),
        (JSON_PATCH, [{"op": "copy", "from": "/data/a", "path": "/data/x"}], {"a": "1", "b": "2", "x": "1"}),
        (JSON_PATCH, [{"op": "replace", "path": "/data", "value": {"z": "9"}}], {"z": "9"}),
    ],
)
def test_patches(
    api_server: ApiServer, namespace: str, content_type: str, patch: Any, data: dict[str, str]
) -> None:
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    api_server.call("POST", path, config_map("c", a="1", b="2"))
    answer = api_server.call("PATCH", path + "/c", patch, content_type=content_type)
    assert answer.status == 200, answer.text
    assert answer.json["data"] == data


@pytest.mark.parametrize(
    ("content_type", "patch", "status"),
    [
        (JSON_PATCH, [{"op": "test", "path": "/data/a", "value": "2"}], 422),
        (JSON_PATCH, [{"op": "remove", "path": "/data/none"}], 422),
        (JSON_PATCH, {"not": "a list"}, 400),
        (MERGE, {"metadata": {"resourceVersion": "1"}}, 409),  # an outdated version
        ("application/x-unknown+json", {}, 415),
    ],
)
def test_patches_that_do_not_fit(
    api_server: ApiServer, namespace: str, content_type: str, patch: Any, status: int
) -> None:
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    made = api_server.call("POST", path, config_map("c", a="1")).json
    answer = api_server.call("PATCH", path + "/c", patch, content_type=content_type)
    assert answer.status == status, answer.text
    assert api_server.call("GET", path + "/c").json == made


def test_delete_with_preconditions(api_server: ApiServer, namespace: str) -> None:
    made = api_server.call("POST", pools(namespace), pool("a")).json
    wrong = {"preconditions": {"uid": "00000000-0000-4000-8000-000000000000"}}
    assert api_server.call("DELETE", pools(namespace) + "/a", wrong).status == 409
    right = {"preconditions": {"uid": made["metadata"]["uid"]}}
    assert api_server.call("DELETE", pools(namespace) + "/a", right).status == 200


def test_only_one_candidate_takes_a_lease(api_server: ApiServer, namespace: str) -> None:
    leases: Any = client.CoordinationV1Api(api_server.client)
    body = {"metadata": {"name": "leader"}, "spec": {"holderIdentity": "one", "leaseDurationSeconds": 15}}
    lease = leases.create_namespaced_lease(namespace, body)
    lease.spec.holder_identity = "two"
    taken = leases.replace_namespaced_lease("leader", namespace, lease)
    assert taken.spec.holder_identity == "two"
    lease.spec.holder_identity = "three"  # `lease` still has the resourceVersion from before "two" took it
    with pytest.raises(client.ApiException) as refused:
        leases.replace_namespaced_lease("leader", namespace, lease)
    assert refused.value.status == 409


def test_a_kind_in_two_versions_is_one_object(api_server: ApiServer, namespace: str) -> None:
    body = {
        "apiVersion": "metallb.io/v1beta2",
        "kind": "BGPPeer",
        "metadata": {"name": "p"},
        "spec": {"myASN": 64512, "peerASN": 64513, "peerAddress": "10.0.0.1"},
    }
    path = f"/apis/metallb.io/v1beta2/namespaces/{namespace}/bgppeers"
    made = api_server.call("POST", path, body).json
    assert made["apiVersion"] == "metallb.io/v1beta2"
    older = api_server.call("GET", path.replace("v1beta2", "v1beta1") + "/p").json
    assert older["apiVersion"] == "metallb.io/v1beta1"
    assert older["metadata"]["uid"] == made["metadata"]["uid"]


def test_nodes_register_with_a_status(api_server: ApiServer, namespace: str) -> None:
    core = api_server.core
    name = f"node-{namespace}"  # only for a unique name
    status = {"addresses": [{"type": "InternalIP", "address": "10.0.0.9"}]}
    made = core.create_node({"metadata": {"name": name}, "status": status})
    assert made.status.addresses[0].address == "10.0.0.9"
    condition = {"type": "Ready", "status": "True", "reason": "KubeletReady", "message": ""}
    patch = {"status": {"conditions": [condition]}}
    patched = api_server.call("PATCH", f"/api/v1/nodes/{name}/status", patch, content_type=MERGE).json
    assert [condition["type"] for condition in patched["status"]["conditions"]] == ["Ready"]
    assert patched["status"]["addresses"] == status["addresses"]
    core.delete_node(name)
