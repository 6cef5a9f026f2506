"""Tests the comparison of two nodes, and the choice of ports.  Strings have a letter for each pod's node."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest

from crier.documents.move_tests import Tally
from speaker.controlplane.node_tests.compare import count_pods, is_worse, measure_gap
from speaker.controlplane.node_tests.ports import choose_ports, count_syns
from tests.speaker.controlplane.builders import endpoint, service, slice_of

VIP = "10.20.30.1"
NODES = {
    name: SimpleNamespace(labels={"topology.kubernetes.io/zone": zone}) for name, zone in ("a1", "b1", "c2")
}


def planned(pods="a", addresses=(VIP,), **fields):
    made = replace(service("web", VIP), **{"tcp_ports": (80,), **fields})
    return SimpleNamespace(service=made, slices=[slice_of("web", *map(endpoint, pods))], addresses=addresses)


@pytest.mark.parametrize(
    ("tested", "reference", "excused_share", "gap"),
    [
        (Tally(50, 30), Tally(50, 20), 0, 2.0),
        (Tally(50, 20), Tally(50, 30), 0, -2.0),
        (Tally(50, 50), Tally(50, 50), 0, 0.0),
        (Tally(100, 60), Tally(100, 0), 0.5, 2.0),
        (Tally(50, 30), Tally(50, 20), 0.1, 2.0),
        (Tally(100, 100), Tally(100, 0), 1, 0.0),
    ],
)
def test_the_gap_is_what_neither_the_other_node_nor_the_excuse_explains(
    tested, reference, excused_share, gap
):
    assert measure_gap(tested, reference, excused_share) == pytest.approx(gap)


@pytest.mark.parametrize(
    ("tested", "reference", "excused_share", "expected"),
    [
        (Tally(36, 0), Tally(36, 0), 0, False),
        (Tally(36, 1), Tally(36, 0), 0, True),
        (Tally(3, 3), Tally(), 0, True),
        (Tally(36, 36), Tally(), 1 / 3, True),
        (Tally(36, 13), Tally(36, 11), 0, False),
        (Tally(36, 24), Tally(36, 11), 0, True),
        (Tally(36, 13), Tally(36, 0), 1 / 3, False),
    ],
)
def test_the_tolerance_applies_only_if_failures_are_expected(tested, reference, excused_share, expected):
    assert is_worse(tested, reference, 1.5, excused_share) is expected


@pytest.mark.parametrize(
    ("traits", "shares"),
    [
        ({}, (0.25, 0.25, 0.0)),
        ({"has_local_policy": True}, (0.0, 1.0, 0.0)),
        ({"prefers_same_node": True}, (0.0, 1.0, 0.0)),
        ({"prefers_same_zone": True}, (0.5, 0.5, 0.0)),
    ],
)
def test_a_node_is_excused_for_its_own_pods_unless_both_nodes_use_only_theirs(traits, shares):
    web = planned("abce")
    defaults = dict.fromkeys(("has_local_policy", "prefers_same_node", "prefers_same_zone"), False)
    web.service = SimpleNamespace(**defaults | traits)
    pods = count_pods(web, NODES)
    assert tuple(pods.find_excused_share(*nodes) for nodes in ("ab", "ad", "da")) == shares


def test_each_testable_service_and_address_gets_a_port_before_any_gets_two():
    services = [
        planned(tcp_ports=()),
        planned(tcp_ports=(22,), has_source_ranges=True),
        planned(addresses=(VIP, "fd00::1"), tcp_ports=(80, 443)),
        planned(tcp_ports=(25, 587)),
    ]
    assert list(choose_ports(services, 4)) == [(VIP, 80), ("fd00::1", 80), (VIP, 25), (VIP, 443)]


def test_more_pods_get_more_syns_up_to_a_limit():
    assert [count_syns(planned("a" * pods).slices) for pods in (0, 1, 2, 100)] == [3, 3, 24, 60]
