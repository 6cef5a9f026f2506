"""Tests the controller's findings about advertisements, peers, BFD profiles and communities.

A case is `{"kind name": spec}` and the expected messages.  The pools p and q and the nodes a and b always
exist.  A missing object is reported, but is no error.  A missing Secret is for the speakers to report.  An
advertisement without `ipAddressPools` applies to both pools.  A finding is an error only if its reason is
`CONFIGURATION_ERROR`.
"""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from allocator.config.validation import ConfigObjects, validate
from crier.kube import resources
from crier.kube.model.advertisement import L2AdvertisementObject
from crier.kube.model.bfdprofile import BfdProfileObject
from crier.kube.model.bgpadvertisement import BgpAdvertisementObject
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.community import CommunityObject
from crier.kube.model.errors import CONFIGURATION_ERROR, LIKELY_MISTAKE
from crier.kube.model.node import Node
from crier.kube.model.pool import PoolIndex, read_pools
from crier.kube.resources import Resource
from tests.allocator.clusters import SYSTEM
from tests.allocator.simulated_cluster import pool
from tests.tools.strict import strict

POOL_OBJECTS = (pool("p", "192.0.2.0/28"), pool("q", "198.51.100.0/24"))
POOLS = PoolIndex(strict(read_pools(POOL_OBJECTS)))
NODES = (Node(name="a", labels={"rack": "1"}), Node(name="b", labels={"rack": "2"}))
PEER = {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.1"}
KINDS: dict[str, tuple[str, Any, Resource]] = {
    "l2": ("l2_advertisements", L2AdvertisementObject, resources.L2_ADVERTISEMENTS),
    "bgp": ("bgp_advertisements", BgpAdvertisementObject, resources.BGP_ADVERTISEMENTS),
    "peer": ("peers", BgpPeerObject, resources.BGP_PEERS),
    "bfd": ("profiles", BfdProfileObject, resources.BFD_PROFILES),
    "community": ("communities", CommunityObject, resources.COMMUNITIES),
}

Specs = dict[str, dict[str, Any]]


def objects(specs: Specs) -> ConfigObjects:
    """Create the objects from `{"kind name": spec}`."""
    fields: dict[str, Any] = {"nodes": NODES, "pools": POOL_OBJECTS}
    for key, spec in specs.items():
        kind, name = key.split()
        field, decode, _ = KINDS[kind]
        body = {"metadata": {"namespace": SYSTEM, "name": name, "uid": f"u-{name}"}, "spec": spec}
        fields[field] = (*fields.get(field, ()), decode.decode(msgspec.json.encode(body)))
    return ConfigObjects(**fields)


def aliases(**values: str) -> dict[str, Any]:
    return {"communities": [{"name": name, "value": value} for name, value in values.items()]}


def on_rack(number: str) -> list[dict[str, Any]]:
    return [{"matchLabels": {"rack": number}}]


NO_POOL = "there is no IPAddressPool 'none': the name selects nothing"
NO_COMMUNITY = "there is no Community with 'c': the advertisement waits"
NO_NUMBERS = "invalid community format: 1: must be A:B or large:A:B:C"
TOO_SHORT = (
    "invalid aggregation length 26: prefix 28 in this pool is more specific than the aggregation length for "
    "addresses 192.0.2.0/28 of pool 'p'"
)
CONFLICT = (
    "invalid local preference 2: a has 1 for pool 'p', with the same aggregation length, peers and nodes"
)


@pytest.mark.parametrize(
    ("specs", "texts"),
    [
        ({}, []),
        (
            {
                "l2 a": {"ipAddressPools": ["p"]},
                "bgp a": {"ipAddressPools": ["q"], "peers": ["r"], "communities": ["c", "1:2"]},
                "peer r": {**PEER, "bfdProfile": "f", "passwordSecret": {"name": "later"}},
                "bfd f": {},
                "community c": aliases(c="1:1"),
            },
            [],
        ),
        (
            {"l2 a": {"ipAddressPools": ["p", "none"]}},
            [f"L2Advertisement a: spec.ipAddressPools[1]: {NO_POOL}"],
        ),
        (
            {"bgp a": {"ipAddressPools": ["none"], "peers": ["nobody"], "communities": ["c"]}},
            [
                f"BGPAdvertisement a: spec.ipAddressPools[0]: {NO_POOL}",
                "BGPAdvertisement a: spec.peers[0]: there is no BGPPeer 'nobody': no router gets the routes",
                f"BGPAdvertisement a: spec.communities[0]: {NO_COMMUNITY}",
            ],
        ),
        (
            {"peer r": {**PEER, "bfdProfile": "f"}},
            ["BGPPeer r: spec.bfdProfile: there is no BFDProfile 'f': BFD uses the default values"],
        ),
        # No node is on two racks, so no node sends a peer both values.
        (
            {
                "bgp a": {"localPref": 1, "nodeSelectors": on_rack("1")},
                "bgp b": {"localPref": 2, "nodeSelectors": on_rack("2")},
            },
            [],
        ),
    ],
)
def test_valid_configurations(specs: Specs, texts: list[str]) -> None:
    check(specs, texts, "Valid")


@pytest.mark.parametrize(
    ("specs", "texts"),
    [
        ({"bgp a": {"aggregationLength": 26}}, [f"BGPAdvertisement a: spec.aggregationLength: {TOO_SHORT}"]),
        (
            {"bgp a": {"localPref": 1}, "bgp b": {"localPref": 2, "ipAddressPools": ["p"]}},
            [f"BGPAdvertisement b: spec.localPref: {CONFLICT}"],
        ),
        (
            {"peer r": {**PEER, "password": "x", "passwordSecret": {"name": "s"}}},
            ["BGPPeer r: spec.passwordSecret: can not have both password and secret ref set"],
        ),
        (
            {
                "community one": aliases(c="1:1"),
                "community two": aliases(c="1:2"),
                "bgp a": {"communities": ["c"]},
            },
            ["Community two: spec.communities[0].name: duplicate definition of community 'c'"],
        ),
        # An invalid community is not also reported as missing.
        (
            {"community one": aliases(c="1"), "bgp a": {"communities": ["c"]}},
            [f"Community one: spec.communities[0].value: {NO_NUMBERS}"],
        ),
        # Errors come before missing references.
        (
            {"l2 a": {"ipAddressPools": ["none"]}, "bfd f": {"receiveInterval": 5}},
            [
                "BFDProfile f: spec.receiveInterval: 5 is not in 10..60000",
                f"L2Advertisement a: spec.ipAddressPools[0]: {NO_POOL}",
            ],
        ),
    ],
)
def test_invalid_configurations(specs: Specs, texts: list[str]) -> None:
    check(specs, texts, "Invalid")


def check(specs: Specs, texts: list[str], result: str) -> None:
    findings = validate(objects(specs), POOLS)
    assert [str(finding) for finding in findings] == texts
    assert all(finding.uid == f"u-{finding.name}" for finding in findings)
    assert any(finding.reason == CONFIGURATION_ERROR for finding in findings) == (result == "Invalid")


def test_an_object_that_cannot_be_decoded_is_an_error() -> None:
    undecoded = {resources.BGP_PEERS: {f"{SYSTEM}/r": 'spec.myASN: "x": expected `int`, got `str`'}}
    (finding,) = validate(ConfigObjects(undecoded=undecoded), POOLS)
    assert str(finding) == 'BGPPeer r: spec.myASN: "x": expected `int`, got `str`'
    assert finding.reason == CONFIGURATION_ERROR


def test_a_cidr_with_host_bits_and_a_pool_with_a_nodes_address_get_warnings() -> None:
    pools = (pool("p", "172.30.1.200/28"), pool("q", "192.0.2.0/24"))
    node = Node(name="n", internal_ips=("192.0.2.11",))
    findings = validate(ConfigObjects(pools=pools, nodes=(node,)), PoolIndex(strict(read_pools(pools))))
    assert [finding.reason for finding in findings] == [LIKELY_MISTAKE] * 2
    first, second = (str(finding) for finding in findings)
    assert first.startswith(
        "IPAddressPool p: spec.addresses[0]: 172.30.1.200/28 means 172.30.1.192-172.30.1.207"
    )
    assert "IPAddressPool q: spec.addresses: the pool contains 192.0.2.11 of node n" in second
