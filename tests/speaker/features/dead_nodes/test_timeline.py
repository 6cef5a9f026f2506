"""The speaker runs on node-1, with the default times.  `look` returns the phase of node-2; None if it works.

`probe_for` plays the driver: each second, it passes on the packets, looks, and sends probes.
"""

from math import inf

import pytest

from crier.kube.model.node import Node
from speaker.features.dead_nodes.timeline import (
    LINGER_TIME,
    MAX_DISAGREEMENT,
    MAX_LINGER_TIME,
    REBOOT_TIME,
    RETURN_TIME,
    Phase,
    Timeline,
    find_forgetting_time,
)
from speaker.ipc.messages import MemberStatus

SUSPECT, SILENT, DOWN, DEAD, RETURNED = Phase
POD = bytes([10, 0, 2, 1])


def report(timeline=None, now=0.0, name="node-2", *, reachable=False, start_id=7, **fields):
    timeline = timeline or Timeline("node-1", hiccup_time=2, connection_wait=5)
    member = MemberStatus(name, "192.0.2.2", 7946, "alive", reachable, start_id=start_id, **fields)
    timeline.handle_members([member], now)
    return timeline


def look(timeline, now=0.0, *, is_ready=True, is_current=True):
    nodes = {name: Node(name=name, ready=is_ready) for name in ("node-1", "node-2")}
    return timeline.review(nodes, now, is_current=is_current).get("node-2")


def probe_for(timeline, seconds, *, replies=False):
    phases = []
    for now in seconds:
        if replies:
            timeline.handle_packet("node-2", POD)
        phases.append(look(timeline, now))
        timeline.handle_probes(["node-2"], now)
    return phases


@pytest.mark.parametrize(
    ("fields", "result"),
    [
        ({"reachable": True}, None),
        ({"away": True, "stopping": True}, None),
        ({"away": True, "crashed": True}, None),
        ({"reachable": True, "down": True}, None),  # a node that flaps stays down after its return
        ({"in_hiccup": True}, SILENT),
        ({"reachable": True, "in_hiccup": True}, SILENT),
        ({"down": True}, SILENT),
        ({"away": True, "down": True}, SILENT),
        ({"away": True, "hung": True}, SUSPECT),
        ({}, SUSPECT),
    ],
)
def test_a_node_is_gone_if_it_is_silent_hangs_or_has_lost_its_vips(fields, result):
    assert look(report(**fields)) is result


@pytest.mark.parametrize("name", ["node-1", "no node"])
def test_neither_this_node_nor_a_stranger_is_gone(name):
    assert report(name=name).review({"node-1": Node(name="node-1")}, 0.0, is_current=True) == {}


@pytest.mark.parametrize(
    ("hiccup_time", "connection_wait", "phases"),
    [
        (2, 5, [SILENT, SILENT, DOWN, DOWN, DOWN, DEAD]),
        (4, 3, [SILENT, SILENT, SILENT, SILENT, DEAD, DEAD]),
        (0, 0, [SILENT, SILENT, DEAD, DEAD, DEAD, DEAD]),  # one lost probe proves nothing
    ],
)
def test_the_steps_follow_the_two_settings(hiccup_time, connection_wait, phases):
    timeline = report(Timeline("node-1", hiccup_time, connection_wait), down=True)
    assert probe_for(timeline, range(6)) == phases


def test_the_driver_learns_the_time_of_each_step():
    timeline = report(down=True)
    assert timeline.find_next_deadline(0) == inf
    probe_for(timeline, [1])
    assert [timeline.find_next_deadline(now) for now in (1, 3, 6)] == [3, 6, inf]


@pytest.mark.parametrize("fields", [{"in_hiccup": True}, {"away": True, "hung": True}])
def test_a_silence_alone_is_not_enough(fields):
    assert not {DOWN, DEAD} & set(probe_for(report(**fields), range(20)))


def test_gossips_word_alone_is_not_enough():
    timeline = report(down=True)
    assert look(timeline, 30) is SILENT, "no probe was sent"
    timeline.handle_probes(["node-2"], 30)
    timeline.handle_deafness()
    assert look(timeline, 60) is SILENT


def test_a_node_that_sends_packets_is_alive_until_it_really_falls_silent():
    timeline = report(down=True)
    assert set(probe_for(timeline, range(60), replies=True)) == {SUSPECT}
    assert timeline.living == {"node-2": {POD}}
    assert probe_for(timeline, range(60, 65)) == [SUSPECT, DOWN, DOWN, DOWN, DEAD]
    assert not timeline.living


def test_a_booting_node_stays_down_until_its_speaker_runs():
    timeline = report(down=True)
    probe_for(timeline, range(9))
    timeline.handle_members([], 9)  # gossip has forgotten it
    assert look(timeline, 9) is DEAD
    assert probe_for(report(timeline, 10), [10, 11], replies=True) == [DOWN, DOWN]


@pytest.mark.parametrize(("start_id", "duration"), [(7, RETURN_TIME), (8, REBOOT_TIME)])
def test_former_pods_stay_avoided_only_after_a_reboot(start_id, duration):
    timeline = report(down=True)
    probe_for(timeline, range(3))
    report(timeline, 10, reachable=True)
    report(timeline, 11, reachable=True, start_id=start_id)  # gossip brings the metadata later
    assert look(report(timeline, 11, in_hiccup=True), 11) is SILENT
    report(timeline, 11, reachable=True, start_id=start_id)
    assert [look(timeline, 10 + duration + offset) for offset in (-0.1, 0)] == [RETURNED, None]
    assert not timeline.knows_gone_nodes


def test_a_new_speaker_on_a_node_that_has_always_replied_is_no_reboot():
    timeline = report(down=True)
    probe_for(timeline, range(9), replies=True)
    assert look(report(timeline, 9, reachable=True, start_id=8), 9) is None
    assert not timeline.living


@pytest.mark.parametrize(
    ("written_until", "age"), [(inf, LINGER_TIME), (970, 30 + LINGER_TIME), (0, MAX_LINGER_TIME)]
)
def test_a_detour_lingers_until_kube_proxy_has_written_its_rules(written_until, age):
    assert find_forgetting_time(1000, written_until) == 1000 - age


def test_kubernetes_wins_if_it_calls_the_node_ready_for_two_minutes():
    timeline = report(down=True)
    assert [look(timeline, now) for now in (0, MAX_DISAGREEMENT - 1, MAX_DISAGREEMENT)] == [
        SILENT,
        SILENT,
        None,
    ]
    assert look(report(timeline, down=True), 130, is_current=False) is None
    assert look(timeline, 140, is_ready=False) is SILENT


@pytest.mark.parametrize("doubt", [{"is_current": False}, {"is_ready": False}])
def test_the_two_minutes_start_again_without_such_a_word(doubt):
    timeline = report(down=True)
    looks = [(0, {}), (100, doubt), (1000, doubt), (1001, {}), (1000 + MAX_DISAGREEMENT, {})]
    assert all(look(timeline, now, **more) for now, more in looks)
    assert look(timeline, 1001 + MAX_DISAGREEMENT) is None
