"""Tests how the chaos test (the nemesis) draws a network and its events from a seed.

Events are faults and operations on nodes, and come in rounds.  `PROFILES[kind].parts` are the parts of a node
that an event occupies while it lasts.  An event with `is_alone` is planned to overlap no other one.
"""

from __future__ import annotations

from dataclasses import asdict
from itertools import combinations

import pytest

from lab.errors import LabError
from lab.nemesis.events import EVENTS_PER_ROUND, PROFILES, Kind, draw_rounds
from lab.nemesis.network import Network, draw_network

SEEDS = range(40)


def test_a_seed_is_a_network_and_its_events():
    assert draw_network(1) == draw_network(1) != draw_network(2)
    network = draw_network(1)
    assert draw_rounds(1, network, 100) == draw_rounds(1, network, 100) != draw_rounds(2, network, 100)


def test_fewer_events_are_the_beginning_of_more():
    network = draw_network(1)
    few, more = draw_rounds(1, network, EVENTS_PER_ROUND + 5), draw_rounds(1, network, 3 * EVENTS_PER_ROUND)
    assert few == [more[0], more[1][:5]]


def test_each_setting_varies_and_each_event_happens():
    networks = [draw_network(seed) for seed in SEEDS]
    for name in asdict(networks[0]):
        assert len({getattr(network, name) for network in networks}) > 1, name
    assert {network.size for network in networks} == {3, 4, 5, 6, 7}
    rounds = [draw_rounds(seed, networks[seed], EVENTS_PER_ROUND)[0] for seed in SEEDS]
    assert {event.kind for events in rounds for event in events} == set(Kind)


def test_events_overlap_but_never_on_one_part_of_a_node_and_never_on_all_nodes():
    for seed in SEEDS:
        network = draw_network(seed)
        (events,) = draw_rounds(seed, network, EVENTS_PER_ROUND)
        lasting = [event for event in events if PROFILES[event.kind].parts]
        overlaps = [(one, other) for one, other in combinations(lasting, 2) if other.at < one.planned_end]
        assert overlaps
        for one, other in overlaps:
            assert one.node != other.node or set(PROFILES[one.kind].parts).isdisjoint(
                PROFILES[other.kind].parts
            )
        for event in lasting:
            touched = {each.node for each in lasting if each.at <= event.at < each.planned_end}
            assert not touched >= set(network.nodes)


def test_some_reboots_overlap_no_other_event_and_some_do():
    overlaps = set()
    for seed in SEEDS:
        (events,) = draw_rounds(seed, draw_network(seed), EVENTS_PER_ROUND)
        for reboot in (event for event in events if event.kind is Kind.REBOOT):
            others = (each for each in events if each is not reboot)
            meets = any(
                each.at < reboot.planned_end - 0.01 and reboot.at < each.planned_end for each in others
            )
            overlaps.add((reboot.is_alone, meets))
    assert {(True, False), (False, True)} <= overlaps
    assert (True, True) not in overlaps


def test_only_the_chosen_kinds_are_drawn_and_one_must_be_possible():
    (events,) = draw_rounds(1, Network(), 5, [Kind.REBOOT])
    assert [event.kind for event in events] == [Kind.REBOOT] * 5
    with pytest.raises(LabError, match="allows none of these events: move"):
        draw_rounds(1, Network(bgp=True), 5, [Kind.MOVE])  # a user's move of a VIP needs layer 2
