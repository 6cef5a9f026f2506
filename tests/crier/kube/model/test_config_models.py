"""Tests the checks of IPAddressPools and L2Advertisements, and of the addresses and selectors in them.

A `read_...` function returns the valid objects and the errors; `strict` raises ConfigError for these.
`Allocation` is a pool's serviceAllocation, and `why_not_allowed` says why it excludes a Service.
`PoolIndex.pool_that_may_allocate` returns the pool that has an address.  `since` is the time of an object's
last change of spec.  If pools overlap, the oldest `since` wins, then the lowest name; the loser has an error.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address, ip_network
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from crier.kube.model.address_ranges import parse_networks
from crier.kube.model.addresses import Family, family_of_all, format_quoted_list, parse_address
from crier.kube.model.advertisement import L2Advertisement, L2AdvertisementObject, read_l2_advertisements
from crier.kube.model.pool import Allocation, Pool, PoolIndex, PoolObject, read_pools
from crier.kube.model.selector import (
    Operator,
    Requirement,
    Selector,
    SelectorWire,
    parse_selector,
    parse_selectors,
)
from tests.tools.strict import ConfigError, strict


def of_labels(labels: Mapping[str, str]) -> Selector:
    """Return a selector with `matchLabels` only."""
    return Selector(tuple(Requirement(key, Operator.IN, frozenset({labels[key]})) for key in sorted(labels)))


def pool_object(name: str, *addresses: str, **spec: Any) -> PoolObject:
    body = {"metadata": {"name": name, "namespace": "m"}, "spec": {"addresses": addresses, **spec}}
    return PoolObject.decode(msgspec.json.encode(body))


def l2(name: str, **spec: Any) -> L2AdvertisementObject:
    body = {"metadata": {"name": name, "namespace": "m"}, "spec": spec}
    return L2AdvertisementObject.decode(msgspec.json.encode(body))


# ----------------------------------------------------------------------------------------- addresses


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("192.0.2.0/24", ["192.0.2.0/24"]),
        ("192.0.2.77/24", ["192.0.2.0/24"]),
        ("192.0.2.1-192.0.2.1", ["192.0.2.1/32"]),
        (" 192.0.2.0 - 192.0.2.4 ", ["192.0.2.0/30", "192.0.2.4/32"]),
        ("2001:db8::-2001:db8::4", ["2001:db8::/126", "2001:db8::4/128"]),
        ("2001:db8::1/64", ["2001:db8::/64"]),
        ("0.0.0.0/0", ["0.0.0.0/0"]),
        ("::ffff:192.0.2.0/120", ["192.0.2.0/24"]),
    ],
)
def test_an_entry_becomes_its_networks(text: str, expected: list[str]) -> None:
    assert parse_networks(text) == tuple(ip_network(each) for each in expected)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("192.0.2.1", "invalid CIDR"),
        ("192.0.2.0/33", "invalid CIDR"),
        ("192.0.2.0/255.255.255.0", "invalid CIDR"),
        ("192.0.2.0/", "invalid CIDR"),
        ("192.0.2.0/+8", "invalid CIDR"),
        ("192.0.2.0/²", "invalid CIDR"),
        ("fe80::1%eth0/64", "invalid CIDR"),
        ("", "invalid CIDR"),
        ("x-192.0.2.1", "invalid start IP 'x'"),
        ("192.0.2.1-x", "invalid end IP 'x'"),
        ("192.0.2.1-", "invalid end IP ''"),
        ("192.0.2.9-192.0.2.1", "start IP 192.0.2.9 is after the end IP 192.0.2.1"),
        ("192.0.2.1-2001:db8::1", "different families"),
        ("192.0.2.1-2-3", "invalid end IP '2-3'"),
    ],
)
def test_malformed_addresses(text: str, why: str) -> None:
    with pytest.raises(ValueError, match=r"invalid (CIDR|IP range)") as problem:
        parse_networks(text)
    assert why in str(problem.value)


@settings(deadline=None)
@given(st.ip_addresses(v=4) | st.ip_addresses(v=6, network="2001:db8::/32"), st.integers(0, 300))
def test_a_range_becomes_networks_with_the_same_addresses(first: Any, size: int) -> None:
    last = type(first)(min(int(first) + size, 2**first.max_prefixlen - 1))
    numbers: list[int] = []
    for network in parse_networks(f"{first}-{last}"):
        numbers.extend(range(int(network.network_address), int(network.broadcast_address) + 1))
    assert numbers == list(range(int(first), int(last) + 1))


@given(st.text(max_size=40) | st.from_regex(r"[0-9a-f:./%-]{1,30}"))
def test_any_text_gives_networks_or_an_error(text: str) -> None:
    with suppress(ValueError):
        assert parse_networks(text)


def test_addresses_are_parsed_as_in_go() -> None:
    assert str(parse_address("::ffff:192.0.2.1")) == "192.0.2.1"
    assert str(parse_address("2001:DB8:0:0::1")) == "2001:db8::1"
    for bad in ("fe80::1%eth0", "192.0.2.01", "192.0.2", "", " 192.0.2.1"):
        with pytest.raises(ValueError, match=r".+"):
            parse_address(bad)


@settings(max_examples=300, deadline=None)
@given(
    st.ip_addresses(v=4).map(str)
    | st.from_regex(r"[0-9]{1,4}(\.[0-9]{1,4}){0,4}\n?", fullmatch=True)
    | st.text(alphabet="0123456789.x \n\0\u0661", max_size=16)
)
def test_ipv4_addresses_are_parsed_as_in_ipaddress(text: str) -> None:
    try:
        expected = ip_address(text)
    except ValueError:
        with pytest.raises(ValueError, match="does not appear"):
            parse_address(text)
    else:
        assert parse_address(text) == expected


def test_address_families() -> None:
    four, six = parse_address("192.0.2.1"), parse_address("2001:db8::1")
    assert [family_of_all(each) for each in ([four], [six], [four, six], [six, four])] == [
        Family.IPV4,
        Family.IPV6,
        Family.DUAL,
        Family.DUAL,
    ]
    for bad in ([], [four, four], [four, six, six]):  # a Service has one address, or one of each family
        with pytest.raises(ValueError, match=r"^IPFamilyForAddresses: "):
            family_of_all(bad)
    assert format_quoted_list([four, six]) == '["192.0.2.1" "2001:db8::1"]'


# --------------------------------------------------------------------------------------------- pools


def test_all_fields_of_a_pool() -> None:
    selectors = [{"matchLabels": {"x": "y"}}]
    allocation = {"priority": 3, "namespaces": ["a"], "serviceSelectors": selectors}
    more = {"autoAssign": False, "avoidBuggyIPs": True, "serviceAllocation": allocation}
    (found,) = strict(read_pools([pool_object("p", "192.0.2.0-192.0.2.4", "2001:db8::/64", **more)]))
    assert found == Pool(
        name="p",
        networks=tuple(ip_network(each) for each in ("192.0.2.0/30", "192.0.2.4/32", "2001:db8::/64")),
        auto_assign=False,
        avoid_buggy_ips=True,
        # The priority, namespaces, namespace selectors and Service selectors.
        allocation=Allocation(3, frozenset({"a"}), (), (of_labels({"x": "y"}),)),
        # The networks again, for each entry of spec.addresses.
        items=((ip_network("192.0.2.0/30"), ip_network("192.0.2.4/32")), (ip_network("2001:db8::/64"),)),
    )


@pytest.mark.parametrize(
    ("objects", "problems"),
    [
        (
            [pool_object("p", "192.0.2.0/24", "192.0.2.128/25")],
            ['p: spec.addresses: CIDR "192.0.2.128/25" in pool "p" overlaps with already defined CIDR'],
        ),
        (
            [pool_object("b", "192.0.2.0/24"), pool_object("a", "192.0.2.128/25")],
            ['overlaps with already defined CIDR "192.0.2.128/25" in pool "a"'],
        ),
        (
            # Every fault of every pool, not only the first.
            [
                pool_object("a", "nonsense"),
                pool_object("b"),
                pool_object("c", "192.0.2.0/24", "192.0.2.0/25"),
            ],
            ["a: spec.addresses[0]", "b: spec.addresses", "overlaps"],
        ),
    ],
)
def test_errors_in_pools(objects: list[PoolObject], problems: list[str]) -> None:
    with pytest.raises(ConfigError) as found:
        strict(read_pools(objects))
    assert len(found.value.problems) == len(problems)
    for expected, problem in zip(problems, found.value.problems, strict=True):
        assert expected in problem


@settings(max_examples=200, deadline=None)
@given(
    st.lists(st.tuples(st.integers(0, 63), st.integers(26, 32)), min_size=1, max_size=8), st.integers(0, 63)
)
def test_pool_overlaps_and_pool_index(spans: list[tuple[int, int]], probe: int) -> None:
    networks = [ip_network(f"192.0.2.{start}/{bits}", strict=False) for start, bits in spans]
    objects = [pool_object(f"p{number}", str(network)) for number, network in enumerate(networks)]
    overlapping = any(one.overlaps(other) for at, one in enumerate(networks) for other in networks[at + 1 :])
    if overlapping:
        with pytest.raises(ConfigError, match="overlaps"):
            strict(read_pools(objects))
        return
    index = PoolIndex(strict(read_pools(objects)))
    address = ip_address(f"192.0.2.{probe}")
    expected = [name for name, pool in index.pools.items() if any(address in each for each in pool.networks)]
    owning_pool = index.pool_that_may_allocate(address)
    assert ([owning_pool.name] if owning_pool else []) == expected


@given(st.integers(0, 2**12 - 1), st.integers(20, 32))
def test_a_network_overlaps_a_pool_if_they_have_an_address_in_common(host: int, prefix: int) -> None:
    pools = strict(
        read_pools([pool_object("a", "10.0.2.0/25", "2001:db8::/64"), pool_object("b", "10.0.9.7-10.0.9.9")])
    )
    network = ip_network((int(ip_address("10.0.0.0")) + host, prefix), strict=False)
    wanted = any(each.version == 4 and each.overlaps(network) for pool in pools for each in pool.networks)
    assert PoolIndex(pools).overlaps(network) is wanted


def test_services_that_may_use_a_pool() -> None:
    gold, web, only = of_labels({"tier": "gold"}), of_labels({"app": "web"}), frozenset({"n"})
    # The namespace must match by name or by a selector, and the Service must match one of its selectors.
    table = [
        (Allocation(), "n", {}, {}, True),
        (Allocation(namespaces=only), "n", {}, {}, True),
        (Allocation(namespaces=only), "o", {}, {}, False),
        (Allocation(namespaces=only, namespace_selectors=(gold,)), "o", {"tier": "gold"}, {}, True),
        (Allocation(namespace_selectors=(gold,)), "o", {}, {}, False),
        (Allocation(service_selectors=(web, gold)), "o", {}, {"app": "web"}, True),
        (Allocation(service_selectors=(web,)), "o", {}, {}, False),
        (Allocation(namespaces=only, service_selectors=(web,)), "n", {}, {}, False),
        (Allocation(namespaces=only, service_selectors=(web,)), "o", {}, {"app": "web"}, False),
        (Allocation(namespaces=only, service_selectors=(web,)), "n", {}, {"app": "web"}, True),
    ]
    for allocation, namespace, namespace_labels, labels, expected in table:
        assert (allocation.why_not_allowed(namespace, namespace_labels, labels) == "") is expected, allocation


@settings(max_examples=200, deadline=None)
@given(st.lists(st.tuples(st.integers(0, 63), st.integers(0, 9), st.integers(0, 3)), min_size=1, max_size=8))
def test_an_address_belongs_to_the_pool_that_has_it_for_the_longest_time(
    spans: list[tuple[int, int, int]],
) -> None:
    objects = [
        replace(
            pool_object(f"p{number}", f"192.0.2.{start}-192.0.2.{start + more}"), since=f"2026-0{month + 1}"
        )
        for number, (start, more, month) in enumerate(spans)
    ]
    pools, problems = read_pools(reversed(objects))
    index = PoolIndex(pools)
    for host in range(80):
        holders = [
            (month, number)
            for number, (start, more, month) in enumerate(spans)
            if start <= host <= start + more
        ]
        owning_pool = index.pool_that_may_allocate(ip_address(f"192.0.2.{host}"))
        assert (owning_pool and owning_pool.name) == (f"p{min(holders)[1]}" if holders else None)
    claimed = [host for start, more, _ in spans for host in range(start, start + more + 1)]
    assert bool(problems) is (len(claimed) != len(set(claimed)))


def test_valid_parts_of_a_pool_are_used() -> None:
    selectors = [{"matchLabels": {"-": "x"}}]  # an invalid key: pool c stays, but admits no Service
    pools, problems = read_pools(
        [
            pool_object("a", "192.168.1.240-250", "192.0.2.0/28"),
            pool_object("b", "192.168.1.240-250"),  # the end of a range must be a whole address
            pool_object("c", "198.51.100.0/28", serviceAllocation={"serviceSelectors": selectors}),
        ]
    )
    assert [(pool.name, list(map(str, pool.networks))) for pool in pools] == [
        ("a", ["192.0.2.0/28"]),
        ("c", ["198.51.100.0/28"]),
    ]
    assert pools[1].allocation is not None
    assert pools[1].allocation.why_not_allowed("n", {}, {}) == "has errors in its serviceAllocation"
    assert [problem.name for problem in problems] == ["a", "b", "c"]


def test_the_age_of_an_object_is_that_of_its_spec() -> None:
    """Only kubectl has changed the spec: helm wrote metadata, and c wrote to the status subresource."""
    spec: dict[str, Any] = {"f:spec": {"f:addresses": {}}}
    meta: dict[str, Any] = {
        "name": "p",
        "namespace": "m",
        "creationTimestamp": "2020-01-01T00:00:00Z",
        "managedFields": [
            {
                "manager": "kubectl",
                "time": "2021-01-01T00:00:00Z",
                "fieldsType": "FieldsV1",
                "fieldsV1": spec,
            },
            {"manager": "helm", "time": "2022-01-01T00:00:00Z", "fieldsV1": {"f:metadata": {}}},
            {
                "manager": "c",
                "time": "2023-01-01T00:00:00Z",
                "subresource": "status",
                "fieldsV1": {"f:spec": {}},
            },
        ],
    }
    body = {"metadata": meta, "spec": {"addresses": ["192.0.2.0/24"]}}
    assert PoolObject.decode(msgspec.json.encode(body)).since == "2021-01-01T00:00:00Z"
    assert (
        L2AdvertisementObject.decode(msgspec.json.encode({"metadata": meta})).since == "2021-01-01T00:00:00Z"
    )
    del meta["managedFields"]
    assert PoolObject.decode(msgspec.json.encode(body)).since == "2020-01-01T00:00:00Z"


# ------------------------------------------------------------------------------------ advertisements


def test_all_fields_of_an_l2_advertisement() -> None:
    selectors = [{"matchLabels": {"x": "y"}}]
    ad = l2("a", ipAddressPools=["p"], interfaces=["eth0", "eth0", "eth1"], nodeSelectors=selectors)
    (found,) = strict(read_l2_advertisements([ad]))
    assert found == L2Advertisement(
        name="a", pools=("p",), interfaces=("eth0", "eth1"), node_selectors=(of_labels({"x": "y"}),)
    )


@pytest.mark.parametrize("name", ["eth0@if5", "eth0@if5:", "eth0:", "eth0:1", "eth0"])
def test_an_interface_can_have_the_name_that_ip_address_prints(name: str) -> None:
    (found,) = strict(read_l2_advertisements([l2("a", interfaces=[name, "eth0"])]))
    assert found.interfaces == ("eth0",)


def test_an_empty_advertisement_selects_everything() -> None:
    (found,) = strict(read_l2_advertisements([l2("a")]))
    (pool,) = strict(read_pools([pool_object("p", "192.0.2.0/24")]))
    assert found.selects_pool(pool)
    assert found.selects_node({})
    assert found.selects_service({})


def test_pools_are_selected_by_name_or_label() -> None:
    body = {
        "metadata": {"name": "p", "namespace": "m", "labels": {"zone": "a"}},
        "spec": {"addresses": ["192.0.2.0/24"]},
    }
    (pool,) = strict(read_pools([PoolObject.decode(msgspec.json.encode(body))]))
    table: list[tuple[dict[str, Any], bool]] = [
        ({"ipAddressPools": ["p"]}, True),
        ({"ipAddressPools": ["gone"]}, False),
        ({"ipAddressPoolSelectors": [{"matchLabels": {"zone": "a"}}]}, True),
        ({"ipAddressPoolSelectors": [{"matchLabels": {"zone": "b"}}]}, False),
        ({"ipAddressPools": ["p"], "ipAddressPoolSelectors": [{"matchLabels": {"zone": "b"}}]}, True),
    ]
    for spec, expected in table:
        (found,) = strict(read_l2_advertisements([l2("a", **spec)]))
        assert found.selects_pool(pool) is expected


# ----------------------------------------------------------------------------------------- selectors


def selector(**wire: Any) -> tuple[Selector, list[str]]:
    """Parse a Kubernetes label selector.  Return it and its errors, which start with the field name "s"."""
    problems: list[str] = []
    return parse_selector(msgspec.convert(wire, SelectorWire), "s", problems), problems


def require(key: str, operator: str, values: list[str] | None = None) -> dict[str, Any]:
    return {"matchExpressions": [{"key": key, "operator": operator, "values": values}]}


@pytest.mark.parametrize(
    ("wire", "labels", "expected", "text"),
    [
        ({}, {}, True, ""),
        ({"matchLabels": {"a": "b"}}, {"a": "b", "c": "d"}, True, "a=b"),
        ({"matchLabels": {"a": "b"}}, {"a": "x"}, False, "a=b"),
        ({"matchLabels": {"a": ""}}, {}, False, "a="),
        (require("a", "In", ["x", "b"]), {"a": "b"}, True, "a in (b,x)"),
        (require("a", "In", ["x"]), {}, False, "a=x"),
        (require("a", "NotIn", ["x"]), {}, True, "a notin (x)"),
        (require("a", "NotIn", ["x"]), {"a": "x"}, False, "a notin (x)"),
        (require("a", "Exists"), {"a": ""}, True, "a"),
        (require("a", "Exists"), {}, False, "a"),
        (require("a", "DoesNotExist"), {}, True, "!a"),
        (require("a", "DoesNotExist"), {"a": "b"}, False, "!a"),
        (
            {"matchLabels": {"a": "b"}, "matchExpressions": [{"key": "c", "operator": "Exists"}]},
            {"a": "b"},
            False,
            "a=b,c",
        ),
    ],
)
def test_selectors_match(wire: dict[str, Any], labels: dict[str, str], expected: bool, text: str) -> None:
    found, problems = selector(**wire)
    assert problems == []
    assert found.matches(labels) is expected
    assert str(found) == text


@pytest.mark.parametrize(
    ("wire", "why"),
    [
        ({"matchLabels": {"": "b"}}, "is not a label key"),
        ({"matchLabels": {"a b": "c"}}, "is not a label key"),
        ({"matchLabels": {"/a": "c"}}, "is not a label key"),
        ({"matchLabels": {"Upper.io/a": "c"}}, "is not a label key"),
        ({"matchLabels": {"a" * 64: "c"}}, "is not a label key"),
        ({"matchLabels": {"a": "b!"}}, "is not a label value"),
        ({"matchLabels": {"a": "b" * 64}}, "is not a label value"),
        ({"matchLabels": {"a": "b\n"}}, "is not a label value"),
    ],
)
def test_errors_in_selectors(wire: dict[str, Any], why: str) -> None:
    _, problems = selector(**wire)
    assert len(problems) == 1
    assert problems[0].startswith("s.match")
    assert why in problems[0]


def test_valid_label_keys() -> None:
    for key in ("a", "A", "a-b_c.D9", "example.com/a", "node.kubernetes.io/" + "a" * 63):
        assert selector(matchLabels={key: ""})[1] == []


def test_checking_many_selectors_takes_linear_time() -> None:
    """An object can have 10,000 selectors. A pairwise search for duplicates would take too long."""
    problems: list[str] = []
    wires = [SelectorWire(match_labels={"n": str(number)}) for number in range(10_000)]
    assert len(parse_selectors(wires, "s", problems)) == 10_000
    assert problems == []


def test_the_limit_for_networks_holds_for_all_pools_together(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crier.kube.model.pool.MAX_NETWORKS", 300)
    ranges = (f"2001:db8:{number}::1-2001:db8:{number}:0:ffff:ffff:ffff:fffe" for number in range(1, 5))
    pools, problems = read_pools(pool_object(f"p{number}", text) for number, text in enumerate(ranges))
    assert [(pool.name, len(pool.networks)) for pool in pools] == [("p0", 126), ("p1", 126)]
    assert [each.name for each in problems if "together have more than 300" in each.text] == ["p2", "p3"]


def test_the_parts_that_an_overlap_leaves_count_for_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crier.kube.model.pool.MAX_NETWORKS", 300)
    singles = pool_object("a", *(f"2001:db8:{number}::1/128" for number in range(1, 50)))
    pools, _ = read_pools([singles, pool_object("b", "2001:db8::/32")])
    assert sum(len(pool.networks) for pool in pools) == 300


def test_an_address_stays_in_the_pool_that_has_given_it_although_another_overlaps() -> None:
    index = PoolIndex(read_pools([pool_object("a", "192.0.2.0/24"), pool_object("b", "192.0.2.8/29")]).valid)

    def find(address: str, given_by: str) -> str | None:
        pool = index.pool_that_may_allocate_all([ip_address(address)], given_by)
        return pool and pool.name

    assert [find("192.0.2.9", given_by) for given_by in ("", "a", "b", "gone")] == ["a", "a", "b", "a"]
    assert find("192.0.2.1", "b") == "a", "the annotation alone proves nothing"
