"""Tests CustomResourceDefinitions on each kind of API server.

Each test runs against the lab's imitation (`lab.api`) and a real kube-apiserver, so both must behave alike.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.lab.conftest import ApiServer
from tests.tools.waiting import wait_until

MERGE = "application/merge-patch+json"
CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
COLLECTION = "/apis/lab.example.com/v1/widgets"

OPEN_SCHEMA = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
WIDGETS: dict[str, Any] = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "widgets.lab.example.com"},
    "spec": {
        "group": "lab.example.com",
        "scope": "Cluster",
        "names": {"plural": "widgets", "kind": "Widget", "shortNames": ["wd"]},
        "versions": [
            {"name": "v1alpha1", "served": True, "storage": False, "schema": OPEN_SCHEMA},
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": OPEN_SCHEMA,
                "subresources": {"status": {}},
            },
            {"name": "v0", "served": False, "storage": False, "schema": OPEN_SCHEMA},
        ],
    },
}


def create_widgets(api_server: ApiServer) -> None:
    answer = api_server.call("POST", CRDS, WIDGETS)
    assert answer.status == 201, answer.text
    crd = CRDS + "/widgets.lab.example.com"

    def established() -> bool:
        conditions = api_server.call("GET", crd).json.get("status", {}).get("conditions") or ()
        return ("Established", "True") in [
            (condition["type"], condition["status"]) for condition in conditions
        ]

    wait_until(established)
    wait_until(lambda: api_server.call("GET", COLLECTION).status == 200)


def delete_widgets(api_server: ApiServer) -> None:
    crd = CRDS + "/widgets.lab.example.com"
    assert api_server.call("DELETE", crd).status == 200
    wait_until(lambda: api_server.call("GET", crd).status == 404)
    wait_until(lambda: api_server.call("GET", "/apis/lab.example.com/v1").status == 404)


@pytest.fixture
def widgets(api_server: ApiServer) -> Iterator[str]:
    """Create a custom resource for one test, and yield the path of its objects."""
    create_widgets(api_server)
    yield COLLECTION
    delete_widgets(api_server)


def test_a_crd_serves_its_versions_and_its_status(api_server: ApiServer, widgets: str) -> None:
    body = {
        "apiVersion": "lab.example.com/v1",
        "kind": "Widget",
        "metadata": {"name": "w"},
        "spec": {"size": 3},
    }
    made = api_server.call("POST", widgets, {**body, "status": {"lost": True}})
    assert made.status == 201, made.text
    assert "status" not in made.json
    old = api_server.call("GET", widgets.replace("v1", "v1alpha1") + "/w").json
    assert old["apiVersion"] == "lab.example.com/v1alpha1"
    assert api_server.call("GET", widgets.replace("v1", "v0")).status == 404
    status = {"status": {"conditions": [{"type": "Ready", "status": "True"}]}}
    assert api_server.call("PATCH", widgets + "/w/status", status, content_type=MERGE).status == 200


def test_a_crd_is_discovered(api_server: ApiServer, widgets: str) -> None:
    assert widgets
    groups = {group["name"]: group for group in api_server.call("GET", "/apis").json["groups"]}
    assert groups["lab.example.com"]["preferredVersion"]["version"] == "v1"
    resources = api_server.call("GET", "/apis/lab.example.com/v1").json["resources"]
    by_name = {resource["name"]: resource for resource in resources}
    assert by_name["widgets"]["kind"] == "Widget"
    assert by_name["widgets"]["singularName"] == "widget"
    assert by_name["widgets"]["shortNames"] == ["wd"]
    assert by_name["widgets"]["namespaced"] is False
    assert {"get", "list", "watch", "create", "update", "patch", "delete"} <= set(by_name["widgets"]["verbs"])
    assert "widgets/status" in by_name


def test_deleting_a_crd_deletes_its_objects(api_server: ApiServer, widgets: str) -> None:
    api_server.call(
        "POST", widgets, {"metadata": {"name": "w"}, "apiVersion": "lab.example.com/v1", "kind": "Widget"}
    )
    delete_widgets(api_server)
    wait_until(lambda: api_server.call("GET", widgets).status == 404)

    def groups() -> set[str]:
        return {group["name"] for group in api_server.call("GET", "/apis").json["groups"]}

    wait_until(groups, lambda names: "lab.example.com" not in names)
    create_widgets(api_server)
    assert api_server.call("GET", widgets).json["items"] == []


def test_metallbs_kinds_are_there(api_server: ApiServer) -> None:
    resources = api_server.call("GET", "/apis/metallb.io/v1beta1").json["resources"]
    kinds = {resource["kind"] for resource in resources}
    assert kinds == {
        *("IPAddressPool", "L2Advertisement", "BGPAdvertisement", "BGPPeer", "BFDProfile", "Community"),
        *("ServiceL2Status", "ServiceBGPStatus", "ConfigurationState"),
    }
    assert all(resource["namespaced"] for resource in resources)
    assert sum(resource["name"].endswith("/status") for resource in resources) == 9
    two = api_server.call("GET", "/apis/metallb.io/v1beta2").json["resources"]
    assert {resource["kind"] for resource in two} == {"BGPPeer"}
