"""Which gateways a node uses, and on which interfaces."""

from ipaddress import ip_network

import pytest

from crier.kube.model.gateways import explain_invalid, parse_gateways
from speaker.controlplane.symmetric.plan import PATIENCE, ReturnPathPlanner, locate_gateways
from speaker.ipc.messages import InterfaceSubnet, LanLink, NodeAddresses
from tests.speaker.controlplane.builders import ad_object, configuration, pool_object

SUBNETS = {"10.0.0.0/24": "eth0", "10.1.0.0/24": "vlan1", "fd00:1::/64": "vlan1"}


def locate(text, *, bare=(), named=(), elsewhere=()):
    pool = pool_object("p", "10.1.0.200/30", "10.2.0.200/30", "fd00:1::200/120")
    config = configuration(ad_object(interfaces=named), pools=[pool])
    links = tuple(LanLink(index, name, b"") for index, name in enumerate(("eth0", "vlan1", *bare)))
    own = NodeAddresses((), tuple(InterfaceSubnet(*each) for each in SUBNETS.items()), links)
    known = [ip_network(each) for each in elsewhere]
    return list(
        locate_gateways(config.pools.pools["p"], parse_gateways(text), config.attached["p"], own, known)
    )


@pytest.mark.parametrize(
    ("text", "more", "interfaces"),
    [
        ("10.1.0.1/24,\n fe80::1/64\n", {}, ["vlan1", "vlan1"]),
        ("10.2.0.1/24", {}, [None]),
        ("10.2.0.1/24", {"bare": ["vlan2"]}, ["vlan2"]),
        ("10.2.0.1/24", {"bare": ["vlan2", "vlan3"]}, [None]),
        ("10.2.0.1/24", {"bare": ["vlan2", "vlan3"], "named": ["vlan3"]}, ["vlan3"]),
        ("10.2.0.1/24", {"named": ["vlan3"]}, []),
        ("10.2.0.1/24", {"elsewhere": ["10.2.0.0/24"]}, []),
        ("10.1.0.1/24 10.2.0.1/24", {}, ["vlan1"]),
    ],
)
def test_the_interface_of_a_gateway(text, more, interfaces):
    assert [each.uplink and each.uplink.interface for each in locate(text, **more)] == interfaces


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("10.1.0.1", "no prefix length"),
        ("10.1.0.0/24", "not the address of a router"),
        ("fe80::1%eth0/64", "not the address of a router"),
        ('["10.1.0.1/24"]', "not an IP address"),
        ("10.1.0.1/24, 10.1.0.2/24", "two gateways"),
        ("x" * 2000, "at most"),
    ],
    ids=range(6),
)
def test_a_malformed_annotation_is_explained(text, words):
    assert words in explain_invalid(text)


def test_only_a_gateway_that_replies_is_used():
    planner, wanted = ReturnPathPlanner(7, {}), locate("10.1.0.1/24")

    def step(now, *, replies):
        paths = planner.plan(wanted, [wanted[0].uplink] * replies, now)
        return len(paths), planner.describe(wanted, "", now)[0].state

    assert step(0, replies=False) == (0, "waiting")
    assert step(PATIENCE, replies=False) == (0, "no_reply")
    assert step(20, replies=True) == step(21, replies=False) == (1, "active")
    assert step(20 + PATIENCE, replies=False) == (0, "waiting")


def test_an_uplink_keeps_its_number_and_gives_it_up_only_when_it_is_gone():
    old, new, late = (locate(f"10.1.0.{number}/24")[0] for number in (1, 2, 3))
    planner = ReturnPathPlanner(2, {old.uplink.key: 1})

    def numbers(now, *wanted):
        return [path.number for path in planner.plan(wanted, [each.uplink for each in wanted], now)]

    assert numbers(0, new, old, late) == [2, 1]
    assert [planner.describe([late], "", now)[0].state for now in (0, PATIENCE)] == ["waiting", "no_mark"]
    assert numbers(PATIENCE, new, late) == [2, 1]
