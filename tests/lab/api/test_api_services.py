"""Tests default values and validation of Services on each kind of API server.

Each test runs against a real kube-apiserver, and against the imitation that Crier's tests use in its place.
Both are dual-stack, with IPv4 first.  `namespace` is a new Kubernetes namespace for each test.
"""

from __future__ import annotations

import ipaddress
from typing import Any

import pytest

from tests.lab.conftest import ApiServer

MERGE = "application/merge-patch+json"
PORT = {"port": 80}


def services(namespace: str) -> str:
    return f"/api/v1/namespaces/{namespace}/services"


def make(api_server: ApiServer, namespace: str, name: str = "s", **spec: Any) -> dict[str, Any]:
    answer = api_server.call("POST", services(namespace), {"metadata": {"name": name}, "spec": spec})
    assert answer.status == 201, answer.text
    made: dict[str, Any] = answer.json
    return made


def patch(api_server: ApiServer, namespace: str, name: str, spec: dict[str, Any]) -> dict[str, Any]:
    answer = api_server.call("PATCH", f"{services(namespace)}/{name}", {"spec": spec}, content_type=MERGE)
    assert answer.status == 200, answer.text
    patched: dict[str, Any] = answer.json["spec"]
    return patched


def test_defaults_of_a_cluster_ip(api_server: ApiServer, namespace: str) -> None:
    made = make(api_server, namespace, ports=[PORT], selector={"a": "b"})
    spec = made["spec"]
    address = spec.pop("clusterIP")
    assert spec == {
        "type": "ClusterIP",
        "clusterIPs": [address],
        "ipFamilies": ["IPv4"],
        "ipFamilyPolicy": "SingleStack",
        "internalTrafficPolicy": "Cluster",
        "sessionAffinity": "None",
        "selector": {"a": "b"},
        "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}],
    }
    assert made["status"] == {"loadBalancer": {}}
    assert ipaddress.ip_address(address).version == 4


def test_defaults_of_a_load_balancer(api_server: ApiServer, namespace: str) -> None:
    spec = make(api_server, namespace, type="LoadBalancer", ports=[PORT])["spec"]
    assert spec["externalTrafficPolicy"] == "Cluster"


@pytest.mark.parametrize(
    ("asked", "families", "policy"),
    [
        ({}, ["IPv4"], "SingleStack"),
        ({"ipFamilies": ["IPv6"]}, ["IPv6"], "SingleStack"),
        ({"ipFamilyPolicy": "PreferDualStack"}, ["IPv4", "IPv6"], "PreferDualStack"),
        ({"ipFamilyPolicy": "RequireDualStack"}, ["IPv4", "IPv6"], "RequireDualStack"),
        (
            {"ipFamilyPolicy": "PreferDualStack", "ipFamilies": ["IPv6"]},
            ["IPv6", "IPv4"],
            "PreferDualStack",
        ),
        (
            {"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv6", "IPv4"]},
            ["IPv6", "IPv4"],
            "RequireDualStack",
        ),
    ],
)
def test_the_ip_families_and_their_policy_get_defaults_and_a_cluster_ip_each(
    api_server: ApiServer, namespace: str, asked: dict[str, Any], families: list[str], policy: str
) -> None:
    spec = make(api_server, namespace, ports=[PORT], **asked)["spec"]
    assert (spec["ipFamilies"], spec["ipFamilyPolicy"]) == (families, policy)
    versions = [f"IPv{ipaddress.ip_address(address).version}" for address in spec["clusterIPs"]]
    assert versions == families
    assert spec["clusterIP"] == spec["clusterIPs"][0]


def test_a_family_is_added_and_dropped(api_server: ApiServer, namespace: str) -> None:
    first = make(api_server, namespace, ports=[PORT])["spec"]
    dual = patch(api_server, namespace, "s", {"ipFamilyPolicy": "PreferDualStack"})
    assert dual["ipFamilies"] == ["IPv4", "IPv6"]
    assert dual["clusterIPs"][0] == first["clusterIP"]
    single = patch(api_server, namespace, "s", {"ipFamilyPolicy": "SingleStack"})
    assert (single["ipFamilies"], single["clusterIPs"]) == (["IPv4"], [first["clusterIP"]])


def test_an_external_name_has_no_address(api_server: ApiServer, namespace: str) -> None:
    spec = make(api_server, namespace, type="ExternalName", externalName="example.com")["spec"]
    assert not {"clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"} & set(spec)


def test_an_update_without_cluster_ips_keeps_them(api_server: ApiServer, namespace: str) -> None:
    made = make(api_server, namespace, type="LoadBalancer", ports=[PORT])
    bare = {"metadata": {"name": "s"}, "spec": {"type": "LoadBalancer", "ports": [PORT]}}
    updated = api_server.call("PUT", services(namespace) + "/s", bare)
    assert updated.status == 200, updated.text
    assert updated.json["spec"]["clusterIPs"] == made["spec"]["clusterIPs"]


def test_a_change_of_the_type_removes_or_adds_the_external_traffic_policy(
    api_server: ApiServer, namespace: str
) -> None:
    made = make(api_server, namespace, type="LoadBalancer", externalTrafficPolicy="Local", ports=[PORT])[
        "spec"
    ]
    spec = patch(api_server, namespace, "s", {"type": "ClusterIP"})
    assert "externalTrafficPolicy" not in spec
    assert spec["clusterIP"] == made["clusterIP"]
    spec = patch(api_server, namespace, "s", {"type": "LoadBalancer"})
    assert spec["externalTrafficPolicy"] == "Cluster"


def test_the_status_of_a_load_balancer(api_server: ApiServer, namespace: str) -> None:
    make(api_server, namespace, type="LoadBalancer", ports=[PORT])
    path = services(namespace) + "/s/status"

    def write(ingress: Any) -> Any:
        return api_server.call(
            "PATCH", path, {"status": {"loadBalancer": {"ingress": ingress}}}, content_type=MERGE
        )

    written = write([{"ip": "10.0.0.1"}, {"ip": "fc00::1", "ipMode": "Proxy"}]).json["status"]["loadBalancer"]
    assert written == {"ingress": [{"ip": "10.0.0.1", "ipMode": "VIP"}, {"ip": "fc00::1", "ipMode": "Proxy"}]}
    assert write(None).json["status"] == {"loadBalancer": {}}  # null in a merge patch deletes the field
    patch(api_server, namespace, "s", {"type": "ClusterIP"})
    assert write([{"ip": "10.0.0.1"}]).status == 422, "only a load balancer has addresses"


def test_the_class_cannot_change(api_server: ApiServer, namespace: str) -> None:
    make(api_server, namespace, type="LoadBalancer", loadBalancerClass="example.com/a", ports=[PORT])
    body = {"spec": {"loadBalancerClass": "example.com/b"}}
    answer = api_server.call("PATCH", services(namespace) + "/s", body, content_type=MERGE)
    assert (answer.status, answer.json["details"]["causes"][0]["field"]) == (422, "spec.loadBalancerClass")


def test_a_name_is_a_dns_label(api_server: ApiServer, namespace: str) -> None:
    """A label of RFC 1035 starts with a letter, has no dot, and has at most 63 characters."""
    for name in ("1st", "a.b", "a" * 64):
        body = {"metadata": {"name": name}, "spec": {"ports": [PORT]}}
        assert api_server.call("POST", services(namespace), body).status == 422
