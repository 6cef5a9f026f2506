"""Tests which of a pool's gateways a node uses for the replies from its VIPs, and on which interfaces.

Each gateway in use gets a *number*, from which its fwmark and its routing table follow.  An *uplink* is a
gateway with its interface.  `ReturnPathPlanner` takes the highest number and the previous speaker's numbers,
and `plan` the wanted gateways and the uplinks that reply to ARP.  An uplink stays in use, with its number,
for `GATEWAY_GRACE_PERIOD` (10 s) after its last reply.  Once `list_statuses` finds a gateway unusable, it
shows "waiting" for another such period, and only then the reason.
"""

from ipaddress import ip_network

import pytest

from crier.kube.model.gateways import explain_invalid_gateways, parse_gateways
from crier.net.policy_routing import Rule
from speaker.features.symmetric_routing.foreign_marks import find_conflicting_numbers
from speaker.features.symmetric_routing.marks import Marks
from speaker.features.symmetric_routing.plan import GATEWAY_GRACE_PERIOD, ReturnPathPlanner, locate_gateways
from speaker.ipc.messages import InterfaceSubnet, LanLink, NodeAddresses
from tests.speaker.controlplane.builders import ad_object, configuration, pool_object

SUBNETS = {"10.0.0.0/24": "eth0", "10.1.0.0/24": "vlan1", "fd00:1::/64": "vlan1"}  # this node's


def locate(text, *, bare=(), named=(), elsewhere=()):
    """Locate the gateways of a pool's annotation.  `bare`: further interfaces, without an address.
    `named`: the interfaces that the L2Advertisement lists.  `elsewhere`: the subnets of other nodes.
    """
    pool = pool_object("p", "10.1.0.200/30", "10.2.0.200/30", "fd00:1::200/120")
    config = configuration(ad_object(interfaces=named), pools=[pool])
    links = tuple(LanLink(index, name, b"") for index, name in enumerate(("eth0", "vlan1", *bare)))
    own = NodeAddresses((), tuple(InterfaceSubnet(*each) for each in SUBNETS.items()), links)
    known = [ip_network(each) for each in elsewhere]
    return list(
        locate_gateways(config.pools.pools["p"], parse_gateways(text), config.ads_by_pool["p"], own, known)
    )


@pytest.mark.parametrize(
    ("text", "more", "interfaces"),
    [
        ("10.1.0.1/24,\n fe80::1/64\n", {}, ["vlan1", "vlan1"]),  # link-local: by the pool's subnet
        ("10.2.0.1/24", {}, [None]),  # wanted, but without an interface
        ("10.2.0.1/24", {"bare": ["vlan2"]}, ["vlan2"]),
        ("10.2.0.1/24", {"bare": ["vlan2", "vlan3"]}, [None]),  # ambiguous
        ("10.2.0.1/24", {"bare": ["vlan2", "vlan3"], "named": ["vlan3"]}, ["vlan3"]),
        ("10.2.0.1/24", {"named": ["vlan3"]}, []),  # this node lacks that interface
        ("10.2.0.1/24", {"elsewhere": ["10.2.0.0/24"]}, []),  # the subnet of other nodes only
        ("10.1.0.1/24 10.2.0.1/24", {}, ["vlan1"]),  # the second is taken to be for other nodes
    ],
)
def test_a_gateway_is_on_the_interface_of_its_subnet_or_the_only_one_without_address(text, more, interfaces):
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
    assert words in explain_invalid_gateways(text)


def test_only_a_gateway_that_replies_is_used():
    planner, wanted = ReturnPathPlanner(7, {}), locate("10.1.0.1/24")

    def step(now, *, replies):
        paths = planner.plan(wanted, [wanted[0].uplink] * replies, now)
        return len(paths), planner.list_statuses(wanted, "", now)[0].state  # "": no error of the kernel

    assert step(0, replies=False) == (0, "waiting")
    assert step(GATEWAY_GRACE_PERIOD, replies=False) == (0, "no_reply")
    assert step(20, replies=True) == step(21, replies=False) == (1, "active")
    assert step(20 + GATEWAY_GRACE_PERIOD, replies=False) == (0, "waiting")


def test_an_uplink_keeps_its_number_and_gives_it_up_only_when_it_is_gone():
    old, new, late = (locate(f"10.1.0.{number}/24")[0] for number in (1, 2, 3))
    planner = ReturnPathPlanner(2, {old.uplink.key: 1})

    def numbers(now, *wanted):
        return [path.number for path in planner.plan(wanted, [each.uplink for each in wanted], now)]

    assert numbers(0, new, old, late) == [2, 1]  # no number is left for `late`
    assert [planner.list_statuses([late], "", now)[0].state for now in (0, GATEWAY_GRACE_PERIOD)] == [
        "waiting",
        "no_mark",  # both numbers are in use
    ]
    assert numbers(GATEWAY_GRACE_PERIOD, new, late) == [2, 1]


@pytest.mark.parametrize(
    ("fwmark", "fwmask", "mask", "taken"),
    [
        (0x40, 0x60, 0x7C, {2, 3, 4, 5, 6, 7}),  # KubeSpan
        (0x40, 0x60, 0x1F, set()),
        (0x1BD00, 0xFFFF_FFFF, 0x7C, {1, 2}),  # NetBird, known to set 0x1BD10 and 0x1BD20 too
        (0xCA6C, 0xFFFF_FFFF, 0x7C, {6}),  # wg-quick
        (0x10, 0x10, 0x7C, {1, 3, 5, 7}),
        (0x200, 0xF00, 0x7C, set()),  # Cilium
        (0x80000, 0xFF0000, 0x7C, set()),  # Tailscale
        (0x1, 0xFF, 0x7C, set()),
    ],
)
def test_the_marks_that_a_foreign_rule_matches_count_as_taken(fwmark, fwmask, mask, taken):
    # Crier's `mask` 0x7C stores a number (1 to 7) in the bits 0x70, and 0x1F in the bits 0x1C.  A foreign
    # IPv4 rule takes the number that its `fwmark` has in these bits.  If its `fwmask` covers only some of
    # them, they are flags, so it also takes each number in which one of them is set.
    assert find_conflicting_numbers([Rule(9, 4, fwmark, fwmask)], Marks(mask)).keys() == taken


def test_a_gateway_leaves_a_mark_to_another_program_and_names_it_if_none_is_left():
    first, second = wanted = [locate(f"10.1.0.{number}/24")[0] for number in (1, 2)]
    planner = ReturnPathPlanner(3, {first.uplink.key: 1, second.uplink.key: 2})

    def plan(*taken):
        planner.avoid_numbers(dict.fromkeys(taken, "KubeSpan uses fwmark 0x40/0x60"))
        return [path.number for path in planner.plan(wanted, [each.uplink for each in wanted], 0)]

    assert plan(2) == [1, 3]
    assert plan(2, 3) == [1]
    planner.list_statuses(wanted, "", 0)  # starts the grace period
    works, refused = planner.list_statuses(wanted, "", GATEWAY_GRACE_PERIOD)
    assert (works.state, works.error, refused.state) == ("active", "", "mark_conflict")
    assert "10.1.0.2/24, because KubeSpan uses fwmark 0x40/0x60" in refused.problem


def test_a_restart_keeps_the_highest_number_and_drops_those_beyond_the_mask():
    assert ReturnPathPlanner(2, {"a": 1, "b": 2, "c": 3}).numbers == {"a": 1, "b": 2}
