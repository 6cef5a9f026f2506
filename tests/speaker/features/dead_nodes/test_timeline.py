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
    Phase,
    Timeline,
    find_forgetting_time,
)
from speaker.ipc.dataplane_state import RETURN_TIME
from speaker.ipc.messages import MemberStatus

SUSPECT, SILENT, DEAD, RETURNED = Phase
POD = bytes([10, 0, 2, 1])


def report(
    timeline=None, now=0.0, name="node-2", *, reachable=False, start_id=7, is_connected=True, **fields
):
    timeline = timeline or Timeline("node-1", connection_wait=5)
    member = MemberStatus(name, "192.0.2.2", 7946, "alive", reachable, start_id=start_id, **fields)
    timeline.handle_members([member], now, is_connected=is_connected)
    return timeline


def look(timeline, now=0.0, *, is_ready=True, is_current=True):
    nodes = {name: Node(name=name, ready=is_ready) for name in ("node-1", "node-2")}
    return timeline.review(nodes, (), now, is_current=is_current).get("node-2")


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
    assert report(name=name).review({"node-1": Node(name="node-1")}, (), 0.0, is_current=True) == {}


@pytest.mark.parametrize("fields", [{"down": True}, {"in_hiccup": True}])
@pytest.mark.parametrize(("connection_wait", "seconds"), [(5, 5), (3, 3), (0, 2)])  # one probe can be lost
def test_the_one_moment_of_decision_follows_one_setting(connection_wait, seconds, fields):
    timeline = report(Timeline("node-1", connection_wait), **fields)
    assert probe_for(timeline, range(seconds + 1)) == [*[SILENT] * seconds, DEAD]


def test_the_driver_learns_the_moment_of_decision():
    timeline = report(down=True)
    assert timeline.find_next_deadline() == inf
    probe_for(timeline, [1, 2, 3])
    assert timeline.find_next_deadline() == 6
    probe_for(timeline, [4, 5, 6])
    assert timeline.find_next_deadline() == inf


def test_a_silence_alone_is_not_enough():
    assert set(probe_for(report(away=True, hung=True), range(20))) == {SUSPECT}


def test_a_silence_counts_only_while_this_speaker_is_connected_and_then_starts_again():
    timeline = report(down=True)
    probe_for(timeline, range(5))
    assert set(probe_for(report(timeline, 4.5, down=True, is_connected=False), range(5, 60))) == {SILENT}
    assert probe_for(report(timeline, 60, down=True), range(60, 66)) == [*[SILENT] * 5, DEAD]


def test_a_pause_of_this_speaker_is_no_silence_of_another_node():
    assert probe_for(report(down=True), [0, 30, 31, 32]) == [*[SILENT] * 3, DEAD]


def test_late_probes_of_a_busy_speaker_do_not_delay_the_decision():
    assert probe_for(report(down=True), [0, 2.5, 5]) == [SILENT, SILENT, DEAD]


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
    assert probe_for(timeline, range(60, 65)) == [*[SUSPECT] * 4, DEAD]
    assert not timeline.living


def test_a_booting_node_stays_dead_until_its_speaker_runs():
    timeline = report(down=True)
    probe_for(timeline, range(9))
    timeline.handle_members([], 9, is_connected=True)  # gossip has forgotten it
    assert look(timeline, 9) is DEAD
    assert probe_for(report(timeline, 10), [10, 11], replies=True) == [DEAD, DEAD]
    assert timeline.living == {"node-2": {POD}}


@pytest.mark.parametrize(("start_id", "duration"), [(7, RETURN_TIME), (8, REBOOT_TIME)])
def test_former_pods_stay_avoided_only_after_a_reboot(start_id, duration):
    timeline = report(down=True)
    probe_for(timeline, range(6))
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


def test_kubernetes_wins_if_it_calls_a_node_that_replies_ready_for_two_minutes():
    timeline = report(down=True)
    times = 0, MAX_DISAGREEMENT - 1, MAX_DISAGREEMENT
    assert probe_for(timeline, times, replies=True) == [SUSPECT, SUSPECT, None]
    assert look(report(timeline, down=True), 130, is_current=False) is None
    assert look(timeline, 140, is_ready=False) is SUSPECT


@pytest.mark.parametrize("replies", [0, 100])
def test_a_silent_node_stays_dead_although_kubernetes_calls_it_ready(replies):
    timeline = report(down=True)
    probe_for(timeline, range(replies), replies=True)
    assert set(probe_for(timeline, range(replies, 600))[5:]) == {DEAD}


def test_a_deleted_node_stays_dead_while_its_pods_matter():
    timeline = report(down=True)
    probe_for(timeline, range(6))
    assert timeline.review({}, {"node-2"}, 7, is_current=True) == {"node-2": DEAD}
    assert timeline.review({}, (), 8, is_current=True) == {}


@pytest.mark.parametrize("doubt", [{"is_current": False}, {"is_ready": False}])
def test_the_two_minutes_start_again_without_such_a_word(doubt):
    timeline = report(down=True)
    timeline.handle_packet("node-2", POD)
    looks = [(0, {}), (100, doubt), (1000, doubt), (1001, {}), (1000 + MAX_DISAGREEMENT, {})]
    assert all(look(timeline, now, **more) for now, more in looks)
    assert look(timeline, 1001 + MAX_DISAGREEMENT) is None
