"""Tests the validation rules of Crier's CRDs, which have MetalLB's kinds, on a real API server.

The fixtures `system` (HTTP) and `kube` (kubectl) are an administrator's access to a server with Crier's
manifests.  A row of `REFUSED` has the resource, the spec, and a part of the expected message.
"""

from __future__ import annotations

import re
from typing import Any

import pytest

from crier.kube.model.community import parse_community_value
from lab.errors import LabError
from lab.kube import Kube
from lab.kube.install import SYSTEM, install_crds
from tests.lab.conftest import ApiServer

PEER = {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.1"}
POOL = {"addresses": ["192.0.2.0/24"]}
SELECTOR = {"matchLabels": {"a": "b"}}
EXCLUSIVE = (
    "serviceSelectors and aggregationLength are mutually exclusive, can only be used together with default "
    "aggregationLength (32) and aggregationLengthV6 (128)"
)


COMMUNITY_FAULTS = [
    ("1:2:3", "invalid community format: 1:2:3: must be"),
    ("99999999:1", "invalid community value: invalid section in 99999999:1: must be A:B, each part 0..65535"),
    ("1:65536", "invalid community value: invalid section in 1:65536"),
    ("a:b", "invalid community value: invalid section in a:b"),
    (
        "lar:123:9999:123",
        "lar:123:9999:123: expected community to be of format large:A:B:C, each part 0..4294967295",
    ),
    ("large:1:2:4294967296", "expected community to be of format large:A:B:C"),
]
"""Invalid communities and their error messages, with the words that MetalLB's own tests expect."""


def without(spec: dict[str, Any], *fields: str) -> dict[str, Any]:
    return {name: value for name, value in spec.items() if name not in fields}


ACCEPTED: list[tuple[str, dict[str, Any]]] = [
    ("ipaddresspools", POOL),
    ("ipaddresspools", {"addresses": ["192.0.2.1-192.0.2.9", " 192.0.2.20 - 192.0.2.29 ", "2001:db8::/120"]}),
    ("ipaddresspools", {**POOL, "autoAssign": False, "avoidBuggyIPs": True}),
    ("ipaddresspools", {"addresses": ["255.255.255.255/032", "::ffff:192.0.2.0/120", "::/0", "0.0.0.0/1"]}),
    ("ipaddresspools", {"addresses": ["2001:db8::1 - 2001:db8::9", "10.0.0.9-10.0.0.10"]}),
    ("ipaddresspools", {"addresses": ["10.0.0.9-10.0.0.10\n", "64:ff9b::10.0.0.0/120", "1:2:3:4:5:6::/96"]}),
    ("ipaddresspools", {"addresses": [f"10.{n // 256}.{n % 256}.0/24" for n in range(4096)]}),
    ("ipaddresspools", {**POOL, "serviceAllocation": {"priority": 5}}),
    ("ipaddresspools", {**POOL, "serviceAllocation": {"priority": -1}}),
    (
        "ipaddresspools",
        {
            **POOL,
            "serviceAllocation": {
                "namespaces": ["a", "b"],
                "namespaceSelectors": [SELECTOR],
                "serviceSelectors": [{"matchExpressions": [{"key": "a", "operator": "Exists"}]}],
            },
        },
    ),
    ("l2advertisements", {}),
    (
        "l2advertisements",
        {
            "ipAddressPools": ["a"],
            "ipAddressPoolSelectors": [SELECTOR],
            "nodeSelectors": [SELECTOR, {"matchLabels": {"c": "d"}}],
            "serviceSelectors": [SELECTOR],
            "interfaces": ["eth0", "bond*", "eth?.100", "br-lan_1"],
        },
    ),
    ("bgpadvertisements", {}),
    ("bgpadvertisements", {"aggregationLength": 24, "aggregationLengthV6": 64, "localPref": 100}),
    ("bgpadvertisements", {"communities": ["65535:65282", "large:4294967295:1:2", "an-alias"]}),
    ("bgpadvertisements", {"serviceSelectors": [SELECTOR], "aggregationLength": 32}),
    ("bgppeers", PEER),
    ("bgppeers", {"myASN": 1, "peerASN": 4294967295, "peerAddress": "2001:db8::1", "peerPort": 16384}),
    ("bgppeers", {"myASN": 64512, "dynamicASN": "external", "interface": "eth0"}),
    ("bgppeers", {**PEER, "holdTime": "0s", "sourceAddress": "", "routerID": "192.0.2.9"}),
    ("bgppeers", {**PEER, "holdTime": "1m30s", "keepaliveTime": "1.5s", "sourceAddress": "::ffff:192.0.2.2"}),
    ("bgppeers", {**PEER, "holdTime": "3s", "keepaliveTime": "1s"}),
    ("bgppeers", {**PEER, "connectTime": "10s", "ebgpMultiHop": True}),
    ("bgppeers", {**PEER, "passwordSecret": {"name": "s", "namespace": SYSTEM}}),
    ("bgppeers", {**PEER, "password": "word", "bfdProfile": "fast", "vrf": "red"}),
    ("bfdprofiles", {}),
    (
        "bfdprofiles",
        {"receiveInterval": 10, "transmitInterval": 60000, "detectMultiplier": 2, "echoInterval": 50,
         "echoMode": True, "passiveMode": True, "minimumTtl": 254},
    ),
    ("communities", {"communities": [{"name": "a", "value": "1:2"}, {"name": "b", "value": "large:1:2:3"}]}),
]  # fmt: skip

REFUSED: list[tuple[str, dict[str, Any], str]] = [
    ("ipaddresspools", {}, "spec.addresses: Required value"),
    ("ipaddresspools", {"addresses": []}, "should have at least 1 items"),
    *(
        ("ipaddresspools", {"addresses": [text]}, f"such as 192.0.2.10-192.0.2.20; not {text!r}")
        for text in (
            "192.0.2.1",  # a single address needs /32
            "nonsense",
            "192.0.2.0/33",
            "300.0.2.0/24",
            "192.0.2/24",
            "192.0.2.0/255.255.255.0",
            "2001:db8::/129",
            "192.0.2.1-2001:db8::1",
            "192.0.2.1-192.0.2.2-192.0.2.3",
            "192.168.1.240-250",
            "192.168.001.240-192.168.001.250",
            "192.168.01.0/24",  # a leading zero
            "192.168.1.240-192.168.1.2500",
            "192.0.2.0/24 ",
            "2001:db8::1",
            "2001:db8::1-9",
            "1:2:3/64",
        )
    ),
    *(
        ("ipaddresspools", {"addresses": [text]}, f"{shown}, in which a character is invisible or only looks")
        for text, shown in (
            ("192.0.2.0/24\n", "not '192.0.2.0/24↵'"),
            ("192.0.2.1–192.0.2.9", "not '192.0.2.1–192.0.2.9'"),
            ("\ufeff192.0.2.0/24", "192.0.2.0/24'"),
        )
    ),
    *(
        ("ipaddresspools", {"addresses": [text]}, f"'{text}': the first address is after the last one")
        for text in ("192.168.1.250-192.168.1.240", "2001:db8::20 - 2001:db8::1f")
    ),
    *(
        ("ipaddresspools", {"addresses": texts}, "two entries overlap; each address may be in one entry: ")
        for texts in (
            ["10.1.0.0/24", "10.1.0.5/32"],
            ["2001:db8::/64", "10.0.0.0/9", "9.0.0.0-10.0.0.0"],
            # The rule compares at most 32 entries.
            [f"10.0.{number}.0/24" for number in range(31)] + ["10.0.30.255-10.0.31.0"],
        )
    ),
    ("ipaddresspools", {**POOL, "autoAssign": "yes"}, "spec.autoAssign"),
    ("ipaddresspools", {**POOL, "serviceAllocation": {"namespaces": ["a", "a"]}}, "Duplicate value"),
    (
        "ipaddresspools",
        {
            **POOL,
            "serviceAllocation": {
                "serviceSelectors": [{"matchExpressions": [{"key": "a", "operator": "Near"}]}]
            },
        },
        "Unsupported value",
    ),
    ("l2advertisements", {"ipAddressPools": ["a", "a"]}, "Duplicate value"),
    ("l2advertisements", {"interfaces": "eth0"}, "spec.interfaces"),
    *(
        ("l2advertisements", {"interfaces": [text]}, f"'{text}' must be the name of an interface, ")
        for text in ("^bond", "bond[01]", "eth0|eth1", "eth0 eth1", "eth.+", "bond\\d", "net/eth0")
    ),
    ("bgpadvertisements", {"aggregationLength": 0}, "spec.aggregationLength"),
    ("bgpadvertisements", {"aggregationLength": 33}, "spec.aggregationLength"),
    ("bgpadvertisements", {"aggregationLengthV6": 129}, "spec.aggregationLengthV6"),
    ("bgpadvertisements", {"communities": ["1:2", "1:2"]}, "Duplicate value"),
    ("bgpadvertisements", {"peers": ["a", "a"]}, "Duplicate value"),
    ("bgpadvertisements", {"localPref": -1}, "spec.localPref"),
    ("bgpadvertisements", {"serviceSelectors": [SELECTOR], "aggregationLength": 24}, EXCLUSIVE),
    ("bgpadvertisements", {"serviceSelectors": [SELECTOR], "aggregationLengthV6": 64}, EXCLUSIVE),
    ("bgppeers", without(PEER, "myASN"), "spec.myASN: Required value"),
    ("bgppeers", {**PEER, "myASN": 0}, "missing local ASN"),
    ("bgppeers", {**PEER, "myASN": 4294967296}, "spec.myASN"),
    ("bgppeers", without(PEER, "peerASN"), "missing peer ASN and dynamicASN"),
    ("bgppeers", {**PEER, "dynamicASN": "external"}, "both peer ASN and dynamicASN specified"),
    ("bgppeers", {**without(PEER, "peerASN"), "dynamicASN": "both"}, "Unsupported value"),
    ("bgppeers", without(PEER, "peerAddress"), "peer has no Address or Interface specified"),
    ("bgppeers", {**PEER, "interface": "eth0"}, "peer has both Address and Interface specified"),
    ("bgppeers", {**PEER, "localASN": 0}, "spec.localASN"),
    ("bgppeers", {**PEER, "peerPort": 0}, "spec.peerPort"),
    ("bgppeers", {**PEER, "peerPort": 16385}, "spec.peerPort"),  # the maximum is 16384
    ("bgppeers", {**PEER, "peerAddress": "1.1.1"}, "invalid BGPPeer address '1.1.1': must be an IP address"),
    ("bgppeers", {**PEER, "peerAddress": "10.0.0.1:179"}, "'10.0.0.1:179': must be an IP address; write"),
    ("bgppeers", {**PEER, "peerAddress": "[2001:db8::1]:179"}, "must be an IP address; write the port"),
    ("bgppeers", {**PEER, "peerAddress": "10.0.0.1 "}, "'10.0.0.1 ': must be an IP address"),
    ("bgppeers", {**PEER, "sourceAddress": "me"}, "invalid source IP 'me': must be an IP address"),
    ("bgppeers", {**PEER, "routerID": "::1"}, "invalid router ID '::1': must be an IPv4 address"),
    ("bgppeers", {**PEER, "routerID": "0.0.0.0"}, "invalid router ID '0.0.0.0'"),
    ("bgppeers", {**PEER, "holdTime": "20h"}, "'20h': must be 0 or >=3s, such as 90s, and at most 65535s"),
    # The default hold time, three times as long, would exceed 65535 s.
    ("bgppeers", {**PEER, "keepaliveTime": "6h4m6s"}, "without holdTime, keepaliveTime must be at most"),
    ("bgppeers", {**PEER, "holdTime": "2s"}, "invalid hold time '2s': must be 0 or >=3s, such as 90s"),
    ("bgppeers", {**PEER, "holdTime": "soon"}, "invalid hold time 'soon': must be 0 or >=3s, such as 90s"),
    ("bgppeers", {**PEER, "keepaliveTime": "5"}, "invalid keepaliveTime '5': must be a duration"),
    ("bgppeers", {**PEER, "holdTime": "9s", "keepaliveTime": "x"}, "invalid keepaliveTime 'x': must be"),
    ("bgppeers", {**PEER, "connectTime": "soon"}, "between 1 seconds to 65535, such as 10s; not soon"),
    ("bgppeers", {**PEER, "holdTime": "9s", "keepaliveTime": "10s"}, "keepaliveTime must be lower"),
    ("bgppeers", {**PEER, "connectTime": "0s"}, "connect time should be between 1 seconds to 65535"),
    ("bgppeers", {**PEER, "connectTime": "1500ms"}, "connect time should contain a whole number of seconds"),
    (
        "bgppeers",
        {**PEER, "password": "a", "passwordSecret": {"name": "s"}},
        "can not have both password and secret ref set",
    ),
    ("bgppeers", {**PEER, "peerASN": 64512, "ebgpMultiHop": True}, "ebgp-multihop parameter set for an ibgp"),
    ("bfdprofiles", {"receiveInterval": 9}, "spec.receiveInterval"),
    ("bfdprofiles", {"transmitInterval": 60001}, "spec.transmitInterval"),
    ("bfdprofiles", {"echoInterval": 5}, "spec.echoInterval"),
    ("bfdprofiles", {"detectMultiplier": 1}, "spec.detectMultiplier"),
    ("bfdprofiles", {"detectMultiplier": 256}, "spec.detectMultiplier"),
    ("bfdprofiles", {"minimumTtl": 0}, "spec.minimumTtl"),
    ("bfdprofiles", {"minimumTtl": 255}, "spec.minimumTtl"),
    *(
        ("communities", {"communities": [{"name": "a", "value": text}]}, reason)
        for text, reason in (
            ("nonsense", "invalid community format: nonsense: must be A:B or large:A:B:C"),
            *COMMUNITY_FAULTS,
        )
    ),
    *(("bgpadvertisements", {"communities": [text]}, reason) for text, reason in COMMUNITY_FAULTS),
    ("communities", {"communities": [{"name": "a", "value": "1:2"}] * 2}, "Duplicate value"),
]  # fmt: skip


def collection(plural: str, version: str = "v1beta1") -> str:
    # another namespace than Crier's, so that these objects do not configure the programs of other tests
    return f"/apis/metallb.io/{version}/namespaces/default/{plural}"


KINDS = {
    "ipaddresspools": "IPAddressPool",
    "l2advertisements": "L2Advertisement",
    "bgpadvertisements": "BGPAdvertisement",
    "bgppeers": "BGPPeer",
    "bfdprofiles": "BFDProfile",
    "communities": "Community",
    "servicel2statuses": "ServiceL2Status",
    "servicebgpstatuses": "ServiceBGPStatus",
}


def newest(plural: str) -> str:
    return "v1beta2" if plural == "bgppeers" else "v1beta1"


def thing(plural: str, name: str, spec: Any, version: str = "") -> dict[str, Any]:
    head = {"apiVersion": f"metallb.io/{version or newest(plural)}", "kind": KINDS[plural]}
    return {**head, "metadata": {"name": name}, "spec": spec}


def create(server: ApiServer, plural: str, spec: Any) -> tuple[int, str]:
    """Let the server check an object without storing it.  Return the status code, and the body or error."""
    answer = server.call("POST", collection(plural, newest(plural)) + "?dryRun=All", thing(plural, "a", spec))
    return answer.status, answer.text if answer.status == 201 else answer.json["message"]


@pytest.mark.parametrize(("plural", "spec"), ACCEPTED)
def test_valid_objects_are_accepted_by_the_api_server(
    system: ApiServer, plural: str, spec: dict[str, Any]
) -> None:
    status, said = create(system, plural, spec)
    assert status == 201, said


@pytest.mark.parametrize(("plural", "spec", "reason"), REFUSED)
def test_invalid_objects_are_refused_with_an_explanation(
    system: ApiServer, plural: str, spec: dict[str, Any], reason: str
) -> None:
    status, said = create(system, plural, spec)
    assert (status, reason in said) == (422, True), said
    assert "should match" not in said, "a regular expression is no explanation"
    assert "evaluating rule" not in said, "an error of the rule itself is no explanation"


@pytest.mark.parametrize(("text", "reason"), COMMUNITY_FAULTS)
def test_criers_own_parser_uses_the_words_of_the_crd(text: str, reason: str) -> None:
    with pytest.raises(ValueError, match=re.escape(reason)):
        parse_community_value(text)


@pytest.mark.parametrize(
    ("plural", "spec", "expected"),
    [
        ("ipaddresspools", POOL, {"autoAssign": True, "avoidBuggyIPs": False}),
        ("bgpadvertisements", {}, {"aggregationLength": 32, "aggregationLengthV6": 128}),
        ("bgppeers", PEER, {"peerPort": 179, "disableMP": False, "dualStackAddressFamily": False}),
    ],
)
def test_defaults(system: ApiServer, plural: str, spec: dict[str, Any], expected: dict[str, Any]) -> None:
    path = collection(plural, newest(plural))
    made = system.call("POST", path + "?dryRun=All", thing(plural, "a", spec)).json["spec"]
    assert made == {**spec, **expected}


def test_graceful_restart_cannot_be_changed(system: ApiServer) -> None:
    path = collection("bgppeers", "v1beta2")
    body = thing("bgppeers", "steady", {**PEER, "enableGracefulRestart": True})
    assert system.call("POST", path, body).status == 201
    change = {"spec": {"enableGracefulRestart": False}}
    answer = system.call("PATCH", path + "/steady", change, content_type="application/merge-patch+json")
    assert answer.status == 422
    assert "EnableGracefulRestart cannot be changed after creation" in answer.json["message"]


@pytest.mark.parametrize("plural", ["servicel2statuses", "servicebgpstatuses"])
def test_the_node_of_a_status_cannot_change(system: ApiServer, plural: str) -> None:
    path = collection(plural)
    assert system.call("POST", path, thing(plural, "s", {})).status == 201
    status = {"node": "n", "serviceName": "s", "serviceNamespace": "d"}
    merge = "application/merge-patch+json"
    written = system.call("PATCH", f"{path}/s/status", {"status": status}, content_type=merge)
    assert (written.status, written.json["status"]) == (200, status)
    for field in status:
        answer = system.call("PATCH", f"{path}/s/status", {"status": {field: "other"}}, content_type=merge)
        assert (answer.status, "Value is immutable" in answer.text) == (422, True), answer.text


def test_the_status_of_a_pool_needs_all_four_counters(system: ApiServer) -> None:
    path = collection("ipaddresspools")
    system.call("POST", path, thing("ipaddresspools", "counted", POOL))
    counters = {"assignedIPv4": 1, "assignedIPv6": 0, "availableIPv4": 255, "availableIPv6": 0}
    merge = "application/merge-patch+json"
    half = system.call("PATCH", path + "/counted/status", {"status": {"assignedIPv4": 1}}, content_type=merge)
    assert half.status == 422
    whole = system.call("PATCH", path + "/counted/status", {"status": counters}, content_type=merge)
    assert whole.json["status"] == counters


def test_the_old_version_of_a_peer_warns(system: ApiServer) -> None:
    path = collection("bgppeers")
    body = thing("bgppeers", "old", PEER, "v1beta1")
    answer = system.call("POST", path + "?dryRun=All", body)
    assert answer.status == 201, answer.text
    assert "v1beta1 is deprecated, please use v1beta2" in answer.headers["Warning"]


def test_no_kind_has_a_short_name(system: ApiServer) -> None:
    for version in ("v1beta1", "v1beta2"):
        for resource in system.call("GET", f"/apis/metallb.io/{version}").json["resources"]:
            assert not resource.get("shortNames"), resource["name"]


def test_applying_again_changes_nothing(kube: Kube) -> None:
    """Default values that the API server adds to a CRD do not count as a difference."""
    shown = (
        "get",
        "crds",
        "-o",
        "jsonpath={range .items[*]}{.metadata.name} {.metadata.resourceVersion} {end}",
    )
    before = kube.kubectl(*shown)
    assert before.count("metallb.io") == 9  # `KINDS` and ConfigurationState
    install_crds(kube)
    assert kube.kubectl(*shown) == before


def test_kubectl_prints_the_reason(kube: Kube) -> None:
    body = (
        "apiVersion: metallb.io/v1beta1\nkind: IPAddressPool\n"
        f"metadata: {{name: bad, namespace: {SYSTEM}}}\nspec: {{addresses: [], autoAsign: true}}\n"
    )
    with pytest.raises(LabError, match=r'unknown field "spec\.autoAsign"'):
        kube.kubectl("create", "-f", "-", stdin=body)
