"""Tests every field of every kind, and every annotation, with invalid values.

Each invalid value must give one message that names the field, the value and what is valid.  In the tables,
"" is a part that is not checked.  Each object is named x.
`lb(family, *ips_in_status)` builds the Service default/s, by default for IPv4.  Its keyword `ip` is
spec.loadBalancerIP; `ips`, `pool` and `share` stand for MetalLB's annotations.
`simulate(pools, service).settle()` runs the allocator until nothing changes.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import msgspec
import pytest
import yaml

from crier.kube.model.advertisement import L2AdvertisementObject, read_l2_advertisements
from crier.kube.model.annotations import (
    ADDRESS_POOL,
    ALLOCATED_FROM,
    ALLOW_SHARED_IP,
    LOAD_BALANCER_IPS,
    OLD_PREFIX,
    PREFIX,
    list_with_old_prefix,
)
from crier.kube.model.bfdprofile import BfdProfileObject, read_bfd_profiles
from crier.kube.model.bgpadvertisement import BgpAdvertisementObject
from crier.kube.model.bgppeer import BgpPeerObject, read_bgp_peers
from crier.kube.model.community import CommunityObject, read_communities
from crier.kube.model.errors import DecodeError
from crier.kube.model.pool import PoolObject, read_pools
from crier.kube.model.secret import Secret
from crier.kube.model.states import ConfigurationState, ServiceBgpStatus, ServiceL2Status
from tests.allocator.service_cases import lb
from tests.allocator.simulated_cluster import pool, simulate
from tests.tools.strict import ConfigError, read_attached, strict

CRDS: Final = Path(__file__).parents[2] / "manifests" / "chart" / "files" / "crds"
POOL: Final = {"addresses": ["192.0.2.0/24"]}
PEER: Final = {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.1"}
INTERNAL: Final = {"myASN": 64512, "peerAddress": "192.0.2.1"}  # valid only with a dynamicASN

Parse = Callable[[bytes], object]


# Each of these decodes and validates one kind.  `strict` raises ConfigError if a reader has found errors.
def _pool(raw: bytes) -> object:
    return strict(read_pools([PoolObject.decode(raw)]))


def _l2(raw: bytes) -> object:
    return strict(read_l2_advertisements([L2AdvertisementObject.decode(raw)]))


def _bgp(raw: bytes) -> object:
    pools = strict(read_pools([pool("p", "192.0.2.0/24")]))
    return read_attached([BgpAdvertisementObject.decode(raw)], pools, {}, {})  # no aliases or nodes


def _peer(raw: bytes) -> object:
    return strict(read_bgp_peers([BgpPeerObject.decode(raw)], {}, None))


def _bfd(raw: bytes) -> object:
    return strict(read_bfd_profiles([BfdProfileObject.decode(raw)]))


def _community(raw: bytes) -> object:
    return strict(read_communities([CommunityObject.decode(raw)]))


def problems_of(parse: Parse, raw: bytes) -> list[str]:
    """Return the message that a user reads."""
    try:
        parse(raw)
    except ConfigError as problem:
        return list(problem.problems)
    except DecodeError as problem:
        return [f"x: {problem}"]  # the caller adds the object's name
    return []


def document(spec: object, **more: Any) -> bytes:
    return msgspec.json.encode({"metadata": {"name": "x", "namespace": "n"}, "spec": spec, **more})


def selector(**fields: Any) -> list[dict[str, Any]]:
    return [fields]


SELECTORS: Final[list[tuple[Any, str, str, str]]] = [
    # selectors, where in them, value as shown, what would be right
    (selector(matchLabels={"-a": "b"}), "[0].matchLabels", "'-a'", "is not a label key"),
    (selector(matchLabels={"a": "b c"}), "[0].matchLabels", "'b c'", "is not a label value"),
    (
        selector(matchExpressions=[{"key": "a", "operator": "Is"}]),
        "[0].matchExpressions[0].operator", "'Is'", "must be one of In, NotIn, Exists",
    ),
    (
        selector(matchExpressions=[{"operator": "Exists"}]),
        "[0].matchExpressions[0].key", "''", "is not a label key",
    ),
    (
        selector(matchExpressions=[{"key": "a", "operator": "In"}]),
        "[0].matchExpressions[0].values", "In", "needs values",
    ),
    (
        selector(matchExpressions=[{"key": "a", "operator": "Exists", "values": ["b"]}]),
        "[0].matchExpressions[0].values", "Exists", "no values",
    ),
    (
        selector(matchExpressions=[{"key": "a", "operator": "In", "values": ["b", "c d"]}]),
        "[0].matchExpressions[0].values[1]", "'c d'", "is not a label value",
    ),
    (
        selector(matchExpressions=[{"key": "a", "operator": "In", "values": ["b", "b"]}]),
        "[0].matchExpressions[0].values", "b", "duplicate definition",
    ),
    (
        selector(matchExpressions=[{"key": "a", "operator": "Exists"}] * 2),
        "[0].matchExpressions[1]", "'a'", "duplicate definition",
    ),
    ([{"matchLabels": {"a": "b"}}] * 2, "[1]", "a=b", "duplicate definition"),
]  # fmt: skip


def selectors(parse: Parse, base: dict[str, Any], path: str) -> list[Any]:
    """Return the rows of `ROWS` for a field with selectors.  `path` is its place in the spec `base`."""
    rows = []
    for value, where, shown, remedy in SELECTORS:
        outer, _, inner = path.rpartition(".")
        spec = {**base, **({outer: {inner: value}} if outer else {path: value})}
        rows.append((parse, spec, f"spec.{path}{where}", shown, remedy))
    return rows


def preferences() -> list[Any]:
    """Return the rows for `preferredNodeSelectors`, whose selectors are separate and may repeat."""
    return [
        (
            _l2, {"preferredNodeSelectors": [{"weight": 1, "preference": value[0]}]},
            f"spec.preferredNodeSelectors[0].preference{where.removeprefix('[0]')}", shown, remedy,
        )
        for value, where, shown, remedy in SELECTORS
        if where.startswith("[0]") and len(value) == 1
    ]  # fmt: skip


ROWS: Final[list[tuple[Parse, Any, str, str, str]]] = [
    # parse, spec, field, value as shown, what would be right
    # ------------------------------------------------------------------------------ IPAddressPool
    (_pool, {}, "spec.addresses", "", "must be ADDRESS/BITS or FIRST-LAST"),
    (_pool, {"addresses": ["192.0.2.1"]}, "spec.addresses[0]", "'192.0.2.1'", "must be ADDRESS/BITS or"),
    (_pool, {"addresses": ["192.0.2.0/33"]}, "spec.addresses[0]", "'192.0.2.0/33'", "must be ADDRESS/BITS"),
    (_pool, {"addresses": ["a-192.0.2.1"]}, "spec.addresses[0]", "'a'", "must be ADDRESS/BITS or FIRST-LAST"),
    (_pool, {"addresses": ["192.0.2.1-b"]}, "spec.addresses[0]", "'b'", "must be ADDRESS/BITS or FIRST-LAST"),
    (_pool, {"addresses": ["192.0.2.2-192.0.2.1"]}, "spec.addresses[0]", "192.0.2.2", "after the end IP"),
    (_pool, {"addresses": ["192.0.2.2-2001:db8::"]}, "spec.addresses[0]", "192.0.2.2", "different families"),
    (_pool, {"addresses": ["192.0.2.0/24"] * 2}, "spec.addresses", "192.0.2.0/24", "overlaps"),
    *(
        (_pool, {"addresses": [text]}, "spec.addresses[0]", shown, f"; write {meant} if you mean that")
        for text, shown, meant in (
            ("192.168.1.240-250", "'192.168.1.240-250'", "192.168.1.240-192.168.1.250"),
            ("192.168.1.250-192.168.1.240", "192.168.1.250", "192.168.1.240-192.168.1.250"),
            ("192.168.001.240-192.168.001.250", "'192.168.001.240'", "192.168.1.240-192.168.1.250"),
            ("192.168.01.0/24", "'192.168.01.0/24'", "192.168.1.0/24"),
            ("192.0.2.0/255.255.255.0", "'192.0.2.0/255.255.255.0'", "192.0.2.0/24"),
            ("192.0.2.7", "'192.0.2.7'", "192.0.2.7/32"),
            ("2001:db8::7", "'2001:db8::7'", "2001:db8::7/128"),
            ("192.0.2.0/24 ", "'192.0.2.0/24 '", "192.0.2.0/24"),
            ("192.0.2.0/24\n", "'192.0.2.0/24\\n'", "192.0.2.0/24"),
            ("\ufeff192.0.2.0/24", "\\ufeff is ZERO WIDTH NO-BREAK SPACE", "192.0.2.0/24"),
            ("192.0.2.1\u2013192.0.2.9", "\\u2013 is EN DASH", "192.0.2.1-192.0.2.9"),
        )
    ),
    (_pool, {"addresses": ["192.168.1.240-192.168.1.2500"]}, "spec.addresses[0]", "1.2500'", "FIRST-LAST"),
    (_pool, {"addresses": ["10.1.0.0/24", "10.1.0.5/32"]}, "spec.addresses", "10.1.0.5/32", "overlaps"),
    (
        _pool, {**POOL, "serviceAllocation": {"namespaces": ["a", "a"]}},
        "spec.serviceAllocation.namespaces", "'a'", "duplicate definition",
    ),
    *selectors(_pool, POOL, "serviceAllocation.namespaceSelectors"),
    *selectors(_pool, POOL, "serviceAllocation.serviceSelectors"),
    # ---------------------------------------------------------------------------- L2Advertisement
    (_l2, {"ipAddressPools": ["a", "a"]}, "spec.ipAddressPools", "'a'", "duplicate definition"),
    *(
        (_l2, {"interfaces": ["bond*", text]}, "spec.interfaces[1]", repr(text), "a pattern with * and ?")
        for text in ("", "^bond", "bond[01]", "eth0|eth1", "eth0 eth1", "eth.+", "net/eth0")
    ),
    (
        _l2, {"preferredNodeSelectors": [{"weight": 101, "preference": {}}]},
        "spec.preferredNodeSelectors[0].weight", "101", "1..100",
    ),
    *preferences(),
    *selectors(_l2, {}, "ipAddressPoolSelectors"),
    *selectors(_l2, {}, "nodeSelectors"),
    *selectors(_l2, {}, "serviceSelectors"),
    # --------------------------------------------------------------------------- BGPAdvertisement
    (_bgp, {"aggregationLength": 33}, "spec.aggregationLength", "33", "1..32"),
    (_bgp, {"aggregationLength": 23}, "spec.aggregationLength", "23", "prefix 24 in this pool"),
    (_bgp, {"asPathPrepend": 11}, "spec.asPathPrepend", "11", "0..10"),
    (_bgp, {"aggregationLengthV6": -1}, "spec.aggregationLengthV6", "-1", "0..128"),
    (_bgp, {"localPref": -1}, "spec.localPref", "-1", "0..4294967295"),
    (_bgp, {"communities": ["1:65536"]}, "spec.communities[0]", "1:65536", "0..65535"),
    (_bgp, {"communities": ["1:2:3"]}, "spec.communities[0]", "1:2:3", "must be A:B or large:A:B:C"),
    (_bgp, {"communities": [f"1:{n}" for n in range(64)]}, "spec.communities", "", "more than 63"),
    (_bgp, {"aggregationLength": 0}, "spec.aggregationLength", "0", "1..32"),
    (_bgp, {"aggregationLengthV6": 129}, "spec.aggregationLengthV6", "129", "0..128"),
    (_bgp, {"communities": ["1:2", "1:2"]}, "spec.communities", "'1:2'", "duplicate definition"),
    (_bgp, {"ipAddressPools": ["a", "a"]}, "spec.ipAddressPools", "'a'", "duplicate definition"),
    (_bgp, {"peers": ["a", "a"]}, "spec.peers", "'a'", "duplicate definition"),
    (
        _bgp, {"serviceSelectors": [{}], "aggregationLength": 24},  # a selector needs the default, 32
        "spec", "32", "serviceSelectors and aggregationLength are mutually exclusive",
    ),
    *selectors(_bgp, {}, "ipAddressPoolSelectors"),
    *selectors(_bgp, {}, "nodeSelectors"),
    *selectors(_bgp, {}, "serviceSelectors"),
    # ------------------------------------------------------------------------------------ BGPPeer
    (_peer, {**PEER, "myASN": 0}, "spec.myASN", "", "missing local ASN"),
    (_peer, {**PEER, "myASN": 2**32}, "spec.myASN", str(2**32), "1..4294967295"),
    (_peer, {**PEER, "peerASN": -1}, "spec.peerASN", "-1", "1..4294967295"),
    (_peer, INTERNAL, "spec.peerASN", "", "missing peer ASN and dynamicASN"),
    (_peer, {**PEER, "dynamicASN": "internal"}, "spec.peerASN", "", "both peer ASN and dynamicASN"),
    (_peer, {**INTERNAL, "dynamicASN": "any"}, "spec.dynamicASN", "'any'", "must be internal or external"),
    (_peer, {**PEER, "localASN": 0}, "spec.localASN", "0", "1..4294967295"),
    (_peer, {**PEER, "peerAddress": "router"}, "spec.peerAddress", "'router'", "must be an IP address"),
    (_peer, {**PEER, "peerAddress": "10.0.0.1:179"}, "spec.peerAddress", "'10.0.0.1:179'", "into peerPort"),
    (_peer, {**PEER, "peerAddress": "[2001:db8::1]:179"}, "spec.peerAddress", "]:179'", "into peerPort"),
    (_peer, {**PEER, "peerAddress": "10.0.0.1 "}, "spec.peerAddress", "'10.0.0.1 '", "must be an IP address"),
    (_peer, {**PEER, "holdTime": "20h"}, "spec.holdTime", "'20h'", "at most 65535s"),
    (_peer, {**PEER, "peerAddress": ""}, "spec.peerAddress", "", "no Address or Interface"),
    (_peer, {**PEER, "interface": "eth0"}, "spec.peerAddress", "", "both Address and Interface"),
    (_peer, {**PEER, "sourceAddress": "me"}, "spec.sourceAddress", "'me'", "must be an IP address"),
    (_peer, {**PEER, "peerPort": 0}, "spec.peerPort", "0", "1..65535"),
    (_peer, {**PEER, "holdTime": "2s"}, "spec.holdTime", "'2s'", "must be 0 or >=3s"),
    (_peer, {**PEER, "holdTime": "soon"}, "spec.holdTime", "'soon'", "must be like 90s"),
    (_peer, {**PEER, "holdTime": "9s", "keepaliveTime": "10s"}, "spec.keepaliveTime", "'10s'", "be lower"),
    (_peer, {**PEER, "holdTime": "-5s"}, "spec.holdTime", "'-5s'", "must be 0 or >=3s"),
    (_peer, {**PEER, "keepaliveTime": "-1s"}, "spec.keepaliveTime", "'-1s'", ""),
    (_peer, {**PEER, "keepaliveTime": "x"}, "spec.keepaliveTime", "'x'", "must be like 90s"),
    (_peer, {**PEER, "connectTime": "500ms"}, "spec.connectTime", "'500ms'", "1..65535 seconds"),
    (_peer, {**PEER, "connectTime": "1500ms"}, "spec.connectTime", "'1500ms'", "whole seconds"),
    (_peer, {**PEER, "routerID": "::1"}, "spec.routerID", "'::1'", "must be an IPv4 address"),
    (_peer, {**PEER, "routerID": "0.0.0.0"}, "spec.routerID", "'0.0.0.0'", "must be an IPv4 address"),
    (_peer, {**PEER, "peerASN": 64512, "ebgpMultiHop": True}, "spec.ebgpMultiHop", "", "for an ibgp peer"),
    (
        _peer, {**INTERNAL, "dynamicASN": "internal", "ebgpMultiHop": True},
        "spec.ebgpMultiHop", "", "for an ibgp peer",
    ),
    (_peer, {**PEER, "password": "x" * 81}, "spec.password", "", "at most 80 bytes"),
    (
        _peer, {**PEER, "password": "x", "passwordSecret": {"name": "s"}},
        "spec.passwordSecret", "", "can not have both password and secret ref",
    ),
    *selectors(_peer, PEER, "nodeSelectors"),
    # --------------------------------------------------------------------------------- BFDProfile
    *[
        (_bfd, {field: value}, f"spec.{field}", str(value), f"{low}..{high}")
        for field, low, high in (
            ("receiveInterval", 10, 60000),
            ("transmitInterval", 10, 60000),
            ("detectMultiplier", 2, 255),
            ("echoInterval", 10, 60000),
            ("minimumTtl", 1, 254),
        )
        for value in (low - 1, high + 1)
    ],
    # ---------------------------------------------------------------------------------- Community
    (_community, {"communities": [{"value": "1:1"}]}, "spec.communities[0].name", "", "missing community"),
    (
        _community, {"communities": [{"name": "a", "value": "1"}]},
        "spec.communities[0].value", "1", "must be A:B or large:A:B:C",
    ),
    (
        _community, {"communities": [{"name": "a", "value": "large:1:2:4294967296"}]},
        "spec.communities[0].value", "large:1:2:4294967296", "0..4294967295",
    ),
    (
        _community, {"communities": [{"name": "a", "value": "1:1"}, {"name": "a", "value": "1:2"}]},
        "spec.communities[1].name", "'a'", "duplicate definition of community",
    ),
]  # fmt: skip


@pytest.mark.parametrize(("parse", "spec", "field", "value", "remedy"), ROWS)
def test_messages_name_field_value_and_remedy(
    parse: Parse, spec: Any, field: str, value: str, remedy: str
) -> None:
    (problem,) = problems_of(parse, document(spec))
    assert problem.startswith("x: ")
    assert all(text in problem for text in (field, value, remedy)), problem
    assert "\n" not in problem


def test_no_password_is_ever_shown() -> None:
    for spec in (
        {**PEER, "password": ["hunter2"]},
        {**PEER, "passwordSecret": ["hunter2"]},
        ["password=hunter2"],
    ):
        (problem,) = problems_of(_peer, document(spec))
        assert "hunter2" not in problem
    raw = msgspec.json.encode({"metadata": {"name": "s", "namespace": "n"}, "data": {"k": ["hunter2"]}})
    (problem,) = problems_of(Secret.decode, raw)
    assert "hunter2" not in problem


def test_a_long_value_is_cut() -> None:
    (problem,) = problems_of(_pool, document({"addresses": "x" * 100_000}))
    assert len(problem) < 200


# ------------------------------------------------------------------- that no field was forgotten

ANY_VALUE: Final[Mapping[str, str]] = {
    "IPAddressPool spec.autoAssign": "a boolean",
    "IPAddressPool spec.avoidBuggyIPs": "a boolean",
    "IPAddressPool spec.serviceAllocation.priority": "any number",
    "IPAddressPool spec.serviceAllocation.namespaces[]": "a namespace may be made later",
    "L2Advertisement spec.ipAddressPools[]": "config/ tests the finding about a missing object",
    "BGPAdvertisement spec.ipAddressPools[]": "config/ tests the finding about a missing object",
    "BGPAdvertisement spec.peers[]": "config/ tests the finding about a missing object",
    "BGPPeer spec.interface": "each speaker looks for it on its own node",
    "BGPPeer spec.vrf": "each speaker looks for it on its own node",
    "BGPPeer spec.bfdProfile": "config/ tests the finding about a missing object",
    "BGPPeer spec.passwordSecret.name": "only the speakers read the Secret, and report its faults",
    "BGPPeer spec.enableGracefulRestart": "a boolean",
    "BGPPeer spec.dualStackAddressFamily": "a boolean",
    "BFDProfile spec.echoMode": "a boolean",
    "BFDProfile spec.passiveMode": "a boolean",
}
"""Fields for which every value of the right type is valid, and the reason."""

NOT_READ: Final[Mapping[str, str]] = {
    "BGPPeer spec.disableMP": "has had no effect for long, nor has it in MetalLB",
    "BGPPeer spec.passwordSecret.namespace": "the Secret is in our own namespace, as in MetalLB",
    "ConfigurationState status.conditions[].lastTransitionTime": "for people",
    "ConfigurationState status.conditions[].observedGeneration": "part of the type, not used",
    **{
        f"{kind} status": "always empty"
        for kind in ("L2Advertisement", "BGPAdvertisement", "BGPPeer", "BFDProfile", "Community")
    },
    "ServiceL2Status spec": "always empty",
    "ServiceBGPStatus spec": "always empty",
}

READERS: Final[Mapping[str, Parse]] = {
    "IPAddressPool": _pool,
    "L2Advertisement": _l2,
    "BGPAdvertisement": _bgp,
    "BGPPeer": _peer,
    "BFDProfile": _bfd,
    "Community": _community,
    "ServiceL2Status": ServiceL2Status.decode,
    "ServiceBGPStatus": ServiceBgpStatus.decode,
    "ConfigurationState": ConfigurationState.decode,
}


def fields_of(schema: Mapping[str, Any], path: str) -> Iterator[tuple[str, str, bool]]:
    """Yield path, type and whether it has no fields inside, for this field and all fields inside it.

    In a path, `[]` is an item of a list, and `{}` is a value of a map.
    """
    kind = str(schema["type"])
    below = {f".{name}": field for name, field in schema.get("properties", {}).items()}
    if kind == "array":
        below["[]"] = schema["items"]
    if isinstance(values := schema.get("additionalProperties"), dict):
        below["{}"] = values
    yield path, kind, not below
    for step, field in below.items():
        yield from fields_of(field, path + step)


def all_fields() -> list[tuple[str, str, str, bool]]:
    """Return the kind and the results of `fields_of`, for all fields in the schemas of all versions."""
    found = set()
    for file in CRDS.glob("metallb.io_*.yaml"):
        spec = yaml.load(file.read_text(), yaml.CSafeLoader)["spec"]
        for version in spec["versions"]:
            properties = version["schema"]["openAPIV3Schema"]["properties"]
            for part in properties.keys() & {"spec", "status"}:
                for field in fields_of(properties[part], part):
                    found.add((spec["names"]["kind"], *field))
    return sorted(found)


FIELDS: Final = all_fields()
READ: Final = [
    (kind, path, json_type) for kind, path, json_type, _ in FIELDS if f"{kind} {path}" not in NOT_READ
]


def test_the_lists_of_exceptions_are_of_fields_that_exist() -> None:
    fields = {f"{kind} {path}" for kind, path, _, _ in FIELDS}
    assert {kind for kind, *_ in FIELDS} == READERS.keys()
    assert ANY_VALUE.keys() | NOT_READ.keys() <= fields


def test_every_field_has_a_row() -> None:
    """Fields of a status need no row, because only Crier's own programs write them."""
    readers = {parse: kind for kind, parse in READERS.items()}
    rows = {readers[parse] + " " + re.sub(r"\[[0-9]+\]", "[]", field) for parse, _, field, _, _ in ROWS}
    leaves = {
        f"{kind} {path}"
        for kind, path, _, leaf in FIELDS
        # a message about a label names the whole map
        if leaf and path.startswith("spec.") and not path.endswith("{}")
    }
    assert leaves - rows - ANY_VALUE.keys() - NOT_READ.keys() == set()
    assert rows & ANY_VALUE.keys() == set(), "these are no exceptions"


@pytest.mark.parametrize(("kind", "path", "json_type"), READ)
def test_every_field_with_a_value_of_another_type(kind: str, path: str, json_type: str) -> None:
    """The API server accepts such values if the cluster has older CRDs with other schemas."""
    wrong: Any = 7 if json_type == "string" else "seven"
    for step in reversed(re.findall(r"\w+|\[\]|\{\}", path)):
        wrong = [wrong] if step == "[]" else {"a": wrong} if step == "{}" else {step: wrong}
    (problem,) = problems_of(READERS[kind], document(**{"spec": {}, **wrong}))
    # The message shows the wrong value, unless that may be a password.
    value = "" if "password" in path else " 7:" if json_type == "string" else ' "seven":'
    where = path.replace("[]", "[0]").replace("{}", '["a"]')
    assert problem.startswith(f"x: {where}:{value} expected `")


# ------------------------------------------------------------------------------------- annotations

ANNOTATIONS: Final = [
    # the annotations as keywords of `lb`, and a part of the Event's message
    (
        {"ips": "nonsense"},
        'invalid metallb.io/loadBalancerIPs: "nonsense": metallb.io/loadBalancerIPs must be',
    ),
    ({"ips": "192.0.2.1/32"}, 'invalid metallb.io/loadBalancerIPs: "192.0.2.1/32": '),
    ({"ips": "192.0.2.1;2001:db8::1"}, "must be an IP address, or one of each family with a comma between"),
    ({"ips": "192.0.2.1,192.0.2.2"}, "same family: metallb.io/loadBalancerIPs must be"),
    ({"ips": "192.0.2.1,2001:db8::1,192.0.2.2"}, '"192.0.2.2"]: metallb.io/loadBalancerIPs must be'),
    ({"ips": "2001:db8::1"}, "does not match the ipFamily of the service, which is ipv4"),
    (
        {"ips": "203.0.113.9"},
        '["203.0.113.9"] is not allowed in config (one: does not have 203.0.113.9; two:',
    ),
    ({"ips": ","}, "metallb.io/loadBalancerIPs must be"),
    ({"pool": "gone"}, 'unknown pool "gone" (one: not requested; two: not requested)'),
    ({"pool": " one "}, 'unknown pool " one "'),
    (
        {"ips": "192.0.2.1", "pool": "two"},
        "is not compatible with requested address pool two (one: has what is requested)",
    ),
]


def test_every_annotation_has_a_row() -> None:
    """The sharing key needs no row, because any text is valid."""
    read = {ADDRESS_POOL: "pool", LOAD_BALANCER_IPS: "ips", ALLOW_SHARED_IP: ""}  # the keywords of `lb`
    rows = {name for given, _ in ANNOTATIONS for name in given}
    assert rows == {name for name in read.values() if name}
    # `list_with_old_prefix` returns those that Crier reads with MetalLB's former prefix, metallb.universe.tf.
    old = {f"{OLD_PREFIX}{name}": "x" for name in read}
    assert list_with_old_prefix(old) == tuple(old), "all that are read"


@pytest.mark.parametrize(("annotations", "text"), ANNOTATIONS)
@pytest.mark.parametrize("prefix", [PREFIX, OLD_PREFIX])
def test_invalid_annotations(prefix: str, annotations: dict[str, str], text: str) -> None:
    requesting = lb(**annotations)
    notes = {name.replace(PREFIX, prefix): value for name, value in requesting.annotations.items()}
    cluster = simulate(
        [pool("one", "192.0.2.0/24"), pool("two", "198.51.100.0/24")], replace(requesting, annotations=notes)
    )
    cluster.settle()
    (message,) = cluster.event_messages("AllocationFailed")
    assert '"default/s"' in message
    assert text in message
    assert cluster.ips("s") == ()


def test_an_edited_pool_annotation_is_corrected() -> None:
    for value in ("two", "", "nonsense"):  # the controller writes the address's pool into `ALLOCATED_FROM`
        requesting = replace(lb("v4", "192.0.2.7"), annotations={ALLOCATED_FROM: value})
        cluster = simulate([pool("one", "192.0.2.0/24")], requesting).settle()
        assert cluster.services["default/s"].annotations[ALLOCATED_FROM] == "one"
        assert (cluster.ips("s"), cluster.events) == (("192.0.2.7",), [])


@pytest.mark.parametrize("annotations", [{"ips": "nonsense"}, {"ips": "192.0.2.1,192.0.2.2"}, {"ips": ","}])
def test_an_invalid_request_keeps_the_address(annotations: dict[str, str]) -> None:
    cluster = simulate([pool("one", "192.0.2.0/24")], lb("v4", "192.0.2.7", **annotations)).settle()
    assert cluster.ips("s") == ("192.0.2.7",)
    assert cluster.event_messages("LoadBalancerFailed")  # the Warning about an invalid request


def test_any_text_is_a_sharing_key() -> None:
    for key in ("\u00e4 b", "x" * 5000, "[]", "null"):
        one = lb("v4", ip="192.0.2.1", share=key)
        cluster = simulate([pool("one", "192.0.2.0/24")], one).settle()
        assert cluster.ips("s") == ("192.0.2.1",)
