"""Tests the decoders of Kubernetes objects: each field, and that a bad object raises only DecodeError."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, Final

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from crier.kube.errors import Unavailable
from crier.kube.model import wire
from crier.kube.model.advertisement import L2AdvertisementObject
from crier.kube.model.daemonset import DaemonSet
from crier.kube.model.endpoints import Endpoint, EndpointPort, EndpointSlice
from crier.kube.model.errors import DecodeError
from crier.kube.model.lease import Lease
from crier.kube.model.namespace import Namespace
from crier.kube.model.node import Node
from crier.kube.model.node_facts import FORMER_ADDRESSES_ANNOTATION, NodeFacts
from crier.kube.model.node_report import ANNOTATION, MAX_NODES, NodeReport, report_document
from crier.kube.model.pod import Pod
from crier.kube.model.pool import PoolObject
from crier.kube.model.secret import Secret
from crier.kube.model.service import MAX_SHARED_PORTS, Service, ServicePort
from crier.kube.model.states import (
    Condition,
    ConfigurationState,
    Result,
    ServiceL2Status,
    summarize_conditions,
)
from crier.kube.pages import decode_page
from crier.policy.common_mistakes import explain_unknown_annotations

Decode = Callable[[bytes], object]

DECODERS: list[Decode] = [
    Service.decode,
    Node.decode,
    EndpointSlice.decode,
    Namespace.decode,
    Pod.decode,
    Secret.decode,
    PoolObject.decode,
    L2AdvertisementObject.decode,
    Lease.decode,
    NodeReport.decode,
    DaemonSet.decode,
    ConfigurationState.decode,
    ServiceL2Status.decode,
]

# Objects that are almost right find more errors than random bytes: known names with values of any type.
FIELDS = st.sampled_from([
    "metadata", "spec", "status", "name", "namespace", "labels", "annotations", "addresses", "ports",
    "endpoints", "conditions", "ingress", "type", "data", "loadBalancer", "ip", "clusterIPs",
    "ownerReferences", "matchLabels", "nodeSelectors", "serviceAllocation", "port"
])  # fmt: skip
VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(max_size=5),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(FIELDS | st.text(max_size=3), inner, max_size=4)
    ),
    max_leaves=20,
)
OBJECTS = st.fixed_dictionaries(
    {"metadata": st.dictionaries(FIELDS, VALUES, max_size=3) | st.just({"name": "n", "namespace": "s"})},
    optional={"spec": VALUES, "status": VALUES, "endpoints": VALUES, "ports": VALUES, "data": VALUES},
)


def encode(value: Any) -> bytes:
    return json.dumps(value).encode()


@pytest.mark.parametrize("decode", DECODERS, ids=lambda d: d.__self__.__name__)
@settings(max_examples=60, deadline=None)
@given(data=OBJECTS.map(encode) | VALUES.map(encode) | st.binary(max_size=64))
def test_any_bytes_give_an_object_or_a_decode_error(decode: Decode, data: bytes) -> None:
    try:
        first = decode(data)
    except DecodeError:
        return
    assert decode(data) == first


@pytest.mark.parametrize("decode", DECODERS, ids=lambda d: d.__self__.__name__)
@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"[" * 100_000,
        b'{"metadata":' * 50_000,
        b'{"metadata": {"name": "\xff"}}',
        b"null",
        b"{}",
        b'{"metadata": {}}',
        b'{"metadata": {"name": ""}}',
    ],
)
def test_malformed_objects_are_refused(decode: Decode, data: bytes) -> None:
    with pytest.raises(DecodeError):
        decode(data)


def test_the_size_of_an_object_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wire, "MAX_OBJECT", 100)
    with pytest.raises(DecodeError, match="an object of 1"):  # the first digit of its size
        Namespace.decode(encode({"metadata": {"name": "n" * 100}}))


WEB: Final = {
    "metadata": {
        "name": "web",
        "namespace": "shop",
        "uid": "u",
        "resourceVersion": "7",
        "creationTimestamp": "2026-01-01T00:00:00Z",
        "annotations": {"metallb.universe.tf/address-pool": "old", "metallb.io/allow-shared-ip": "k"},
        "managedFields": [{"anything": [1, 2, {"at": "all"}]}],
    },
    "spec": {
        "type": "LoadBalancer",
        "loadBalancerClass": "crier",
        "clusterIP": "10.0.0.1",
        "clusterIPs": ["10.0.0.1", "fd00::1"],
        "ipFamilies": ["IPv4", "IPv6"],
        "ipFamilyPolicy": "PreferDualStack",
        "externalTrafficPolicy": "Local",
        "externalIPs": ["192.0.2.1"],
        "selector": {"app": "web"},
        "ports": [{"port": 53, "protocol": "UDP", "nodePort": 30053, "targetPort": "dns"}, {"port": 80}],
    },
    "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1", "ipMode": "VIP"}, {"hostname": "x"}]}},
}


def test_all_fields_of_a_service() -> None:
    service = Service.decode(encode(WEB))
    assert service == Service(
        namespace="shop",
        name="web",
        uid="u",
        type="LoadBalancer",
        load_balancer_class="crier",
        cluster_ips=("10.0.0.1", "fd00::1"),
        ip_families=("IPv4", "IPv6"),
        ip_family_policy="PreferDualStack",
        external_traffic_policy="Local",
        external_ips=("192.0.2.1",),
        selector={"app": "web"},
        ports=(ServicePort("UDP", 53, node_port=30053, target="dns"), ServicePort("TCP", 80)),
        tcp_ports=(80,),
        annotations={"metallb.universe.tf/address-pool": "old", "metallb.io/allow-shared-ip": "k"},
        ingress_ips=("192.0.2.1", ""),  # "" for the entry with only a host name
        resource_version="7",
        created="2026-01-01T00:00:00Z",
    )
    assert (service.key, service.has_local_policy, service.is_load_balancer) == ("shop/web", True, True)
    assert service.metallb_annotation("address-pool") == "old"  # with either prefix of MetalLB
    assert service.metallb_annotation("loadBalancerIPs") == ""


def test_programs_keep_little_of_what_users_write() -> None:
    """Every speaker and controller has a copy of all Services, and users can write a MiB into each."""
    long = "x" * 200_000
    web = {
        "metadata": {
            **WEB["metadata"],
            "labels": {f"l{number}": "v" for number in range(20_000)},
            "annotations": {
                "crier.dev/node": long,
                "metallb.io/allow-shared-ip": f"{long}1",
                "notes": long,
                **{f"metallb/{number:05}": long[:9] for number in range(100)},
            },
        },
        "spec": {
            **WEB["spec"],
            "selector": {f"s{number}": "v" for number in range(20_000)},
            "ports": [{"port": 1 + number} for number in range(20_000)],
            "loadBalancerIP": long,
        },
    }
    data = encode(web)
    # The second argument has the only label keys to keep, those that selectors use.
    controller = Service.decode_for_controller(data, frozenset({"l7", "other"}))
    speaker = Service.decode_for_speaker(data, frozenset({"l7", "other"}))
    for found in (controller, speaker):
        assert dict(found.labels) == {"l7": "v"}
        assert len(repr(found)) < 200_000
        assert (found.key, found.has_local_policy, found.uid) == ("shop/web", True, "u")
    assert len(repr(speaker)) < 3000  # a speaker needs even less than the controller
    assert len(explain_unknown_annotations(controller.annotations)) == 5 + 1  # misspelled keys; the node
    assert len(controller.ports) == MAX_SHARED_PORTS + 1, "so the controller sees that there are too many"

    web["metadata"]["annotations"]["metallb.io/allow-shared-ip"] = f"{long}2"
    web["spec"]["selector"]["s7"] = "w"
    other = Service.decode_for_controller(encode(web), frozenset())
    name = "metallb.io/allow-shared-ip"
    assert other.annotations[name] != controller.annotations[name], "different values stay different"
    assert other.selector != controller.selector


def test_the_current_annotation_prefix_overrides_the_old_one() -> None:
    service = Service(
        namespace="n",
        name="s",
        annotations={"metallb.io/address-pool": "", "metallb.universe.tf/address-pool": "old"},
    )
    assert service.metallb_annotation("address-pool") == ""


def test_a_service_without_cluster_ips() -> None:
    service = Service.decode(
        encode({"metadata": {"name": "s", "namespace": "n"}, "spec": {"clusterIP": "10.0.0.1"}})
    )
    assert service.cluster_ips == ("10.0.0.1",)
    assert (service.type, service.ip_family_policy, service.ingress_ips) == ("ClusterIP", "SingleStack", ())


def test_all_fields_of_a_node() -> None:
    body = {
        "metadata": {"name": "n1", "labels": {"node.kubernetes.io/exclude-from-external-load-balancers": ""}},
        "status": {
            "conditions": [
                {"type": "Ready", "status": "False"},
                {"type": "NetworkUnavailable", "status": "True"},
            ],
            "addresses": [
                {"type": "InternalIP", "address": "10.0.0.1"},
                {"type": "Hostname", "address": "n1"},
            ],
        },
    }
    node = Node.decode(encode(body))
    assert (node.network_unavailable, node.excluded, node.internal_ips) == (True, True, ("10.0.0.1",))
    body["status"]["conditions"][0]["lastHeartbeatTime"] = "2026-01-01T00:00:00Z"  # type: ignore[index]
    assert Node.decode(encode(body)) == node, "a heartbeat is no news"


@pytest.mark.parametrize(
    ("conditions", "expected"),  # ready, serving, terminating
    [
        (None, (True, True, False)),
        ({}, (True, True, False)),
        ({"ready": True}, (True, True, False)),
        ({"ready": False}, (False, False, False)),
        ({"ready": False, "serving": True, "terminating": True}, (False, True, True)),
        ({"ready": False, "serving": False, "terminating": True}, (False, False, True)),
        ({"ready": None, "serving": None}, (True, True, False)),
    ],
)
def test_endpoint_conditions(conditions: dict[str, Any] | None, expected: tuple[bool, bool, bool]) -> None:
    endpoint = {"addresses": ["10.1.0.1"], "nodeName": "n1"} | (
        {} if conditions is None else {"conditions": conditions}
    )
    endpoint_slice = EndpointSlice.decode(
        encode(
            {
                "metadata": {
                    "name": "web-x",
                    "namespace": "shop",
                    "labels": {"kubernetes.io/service-name": "web"},
                },
                "endpoints": [endpoint],
                "ports": [{"name": "http", "port": 8080}],
            }
        )
    )
    assert endpoint_slice.service_key == "shop/web"
    assert endpoint_slice.endpoints == (Endpoint(("10.1.0.1",), "n1", *expected),)
    assert endpoint_slice.ports == (EndpointPort("http", "TCP", 8080),)


def test_the_repr_of_a_secret_hides_its_data() -> None:
    body = {"metadata": {"name": "m", "namespace": "n"}, "data": {"secretkey": "aHVzaCBodXNo"}}
    secret = Secret.decode(encode(body))
    assert secret.data["secretkey"] == b"hush hush"
    assert "hush" not in repr(secret)
    assert "aHVz" not in repr(secret)
    with pytest.raises(DecodeError, match=r"^data\.secretkey is not base64$"):
        Secret.decode(encode(body | {"data": {"secretkey": "not base64!"}}))


@pytest.mark.parametrize(
    ("conditions", "expected"),
    [
        ([], (Result.UNKNOWN, "")),
        ([Condition("a", "True", "Reconciled")], (Result.VALID, "")),  # type, status, reason, [message]
        ([Condition("a", "False", "UnknownError", "x")], (Result.VALID, "")),
        (
            [
                Condition("a", "False", "ConfigurationError", "x"),
                Condition("b", "False", "ConfigurationError", "y"),
            ],
            (Result.INVALID, "x\ny"),
        ),
    ],
)
def test_result_of_conditions(conditions: list[Condition], expected: tuple[Result, str]) -> None:
    """Only a condition with the reason ConfigurationError makes a ConfigurationState invalid."""
    assert summarize_conditions(conditions) == expected


def test_a_pool_with_an_incomplete_status() -> None:
    pool = PoolObject.decode(
        encode({"metadata": {"name": "p", "namespace": "n"}, "spec": {}, "status": {"assignedIPv4": 1}})
    )
    assert pool.counters is not None
    # -1 differs from every real count, so the controller writes the status again.
    assert pool.counters.available_ipv6 == -1, "what is missing equals no count, so it is written"
    assert PoolObject.decode(encode({"metadata": {"name": "p", "namespace": "n"}})).counters is None


def test_a_page_keeps_the_json_of_its_items() -> None:
    """A page is one response to a list request.  A bad one counts as a failure of the API server."""
    page = decode_page(b'{"metadata": {"resourceVersion": "5", "continue": "t"}, "items": [{"a": 1}, 2]}')
    assert [msgspec.json.decode(item) for item in page.items] == [{"a": 1}, 2]
    assert (page.resource_version, page.next_page) == ("5", "t")
    for bad in (b"<html>", b"{}", b'{"metadata": 1}', b'{"metadata": {}, "items": {}}'):
        with pytest.raises(Unavailable):
            decode_page(bad)


def test_a_report_is_read_as_it_was_written() -> None:
    """A speaker's Lease reports the nodes that it finds to be down, each with the Unix time."""
    down = {"node-2": 1e9 + 0.25, "node-3": 1e9}
    document = report_document("node-1", "uid-1", down, 1e9)  # the node, its UID, the report, the time
    document["metadata"]["namespace"] = "metallb-system"
    report = NodeReport.decode(json.dumps(document).encode())
    assert (report.speaker, report.down) == ("node-1", down)


@pytest.mark.parametrize(
    ("annotation", "complaint"),
    [
        ("node-2", "'node-2' is not NODE=TIME"),
        ("node-2=yesterday", "is not NODE=TIME"),
        ("a=1970-01-01T00:00:00Z," * (MAX_NODES + 1), f"more than {MAX_NODES} nodes"),
    ],
)
def test_an_invalid_report_names_the_annotation(annotation: str, complaint: str) -> None:
    metadata = {"name": "speaker-a", "namespace": "n", "annotations": {ANNOTATION: annotation}}
    with pytest.raises(DecodeError, match=f"{ANNOTATION}.*{complaint}"):
        NodeReport.decode(json.dumps({"metadata": metadata}).encode())


@pytest.mark.parametrize("time", ["9999-12-31T23:59:59-23:00", "0001-01-01T00:00:00+23:00"])
def test_a_time_that_cannot_be_written_again_is_invalid(time: str) -> None:
    """In UTC, these times are outside the years 1 to 9999.  Both decoders read a speaker's Lease."""
    annotations = {FORMER_ADDRESSES_ANNOTATION: f"192.0.2.1={time}", ANNOTATION: f"b={time}"}
    lease = encode({"metadata": {"name": "speaker-a", "namespace": "n", "annotations": annotations}})
    assert NodeFacts.decode(lease).former == {}  # the node's former addresses; a bad entry is skipped
    with pytest.raises(DecodeError, match="is not NODE=TIME"):
        NodeReport.decode(lease)
