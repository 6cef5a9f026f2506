"""`report` gives the data plane's conclusion about node-2, and `look` returns its phase; None if it works.

`probe_for` plays the driver: each second, it passes on the packets, looks, and sends probes.
"""

from math import inf

import pytest

from speaker.features.dead_nodes.timeline import (
    LINGER_TIME,
    MAX_LINGER_TIME,
    Phase,
    Timeline,
    find_forgetting_time,
)
from speaker.ipc.absences import Absence, NodeState

SUSPECT, SILENT, BOOTING, DEAD, RETURNED, REBOOTED = Phase
POD = bytes([10, 0, 2, 1])


def report(state, timeline=None, *, is_overdue=False):
    timeline = timeline or Timeline()
    timeline.handle_absences([Absence("node-2", state, is_overdue=is_overdue or state is NodeState.DEAD)])
    return timeline


def look(timeline, now=0.0):
    return timeline.review({"node-2"}, (), now).get("node-2")


def probe_for(timeline, seconds, *, replies=False):
    phases = []
    for now in seconds:
        if replies:
            timeline.handle_packet("node-2", POD)
        phases.append(look(timeline, now))
        timeline.handle_probes(["node-2"], now)
    return phases


def give_up():
    timeline = report(NodeState.DEAD)
    assert probe_for(timeline, range(3)) == [SILENT, SILENT, DEAD]
    return timeline


@pytest.mark.parametrize(
    ("state", "at_first", "after_a_silence", "after_a_death"),
    [
        (NodeState.AWAY, None, RETURNED, RETURNED),
        (NodeState.HUNG, SUSPECT, SUSPECT, SUSPECT),
        (NodeState.STOPPING, SUSPECT, SUSPECT, SUSPECT),
        (NodeState.SILENT, SILENT, SILENT, DEAD),
        (NodeState.REPLYING, BOOTING, BOOTING, DEAD),
        (NodeState.UNPLUGGED, None, RETURNED, RETURNED),
        (NodeState.RETURNING, None, RETURNED, RETURNED),
        (NodeState.RETURNED, None, None, None),
        (NodeState.UNWATCHED, None, None, None),
        (NodeState.REBOOTED, REBOOTED, REBOOTED, REBOOTED),
    ],
)
def test_each_state_has_its_phase(state, at_first, after_a_silence, after_a_death):
    assert look(report(state)) is at_first
    assert look(report(state, report(NodeState.SILENT))) is after_a_silence
    assert look(report(state, give_up(), is_overdue=True), 3) is after_a_death


def test_lost_probes_alone_are_not_enough():
    assert set(probe_for(report(NodeState.SILENT), range(60))) == {SILENT}


def test_the_data_planes_word_alone_is_not_enough():
    timeline = report(NodeState.DEAD)
    assert look(timeline, 30) is SILENT, "no probe was sent"
    probe_for(timeline, [30, 31])
    assert look(timeline, 31.1) is SILENT, "the second reply may be on its way"
    timeline.handle_deafness()
    assert look(timeline, 60) is SILENT


def test_a_packet_is_a_veto_and_a_sign_of_life():
    timeline = report(NodeState.DEAD)
    assert set(probe_for(timeline, range(60), replies=True)) == {SILENT}
    assert (timeline.signs_of_life, timeline.living) == ({"node-2"}, {"node-2": {POD}})
    assert probe_for(timeline, [60, 61]) == [SILENT, DEAD]
    assert (timeline.signs_of_life, timeline.living) == (set(), {})


@pytest.mark.parametrize("before", [NodeState.STOPPING, NodeState.RETURNED])
def test_a_packet_from_before_the_silence_is_no_sign_of_life(before):
    timeline = report(before)
    timeline.handle_packet("node-2", POD)
    look(report(NodeState.SILENT, timeline))
    assert (timeline.signs_of_life, timeline.living) == (set(), {})


def test_a_new_silence_after_a_return_needs_a_new_decision():
    timeline = report(NodeState.RETURNING, give_up(), is_overdue=True)
    assert look(report(NodeState.SILENT, timeline), 3) is SILENT


def test_a_reboot_makes_one_plan_even_if_a_hiccup_has_followed():
    timeline = give_up()
    absences = [Absence("node-2", NodeState.REBOOTED), Absence("node-2", NodeState.SILENT, id=1)]
    for phase in (REBOOTED, SILENT):
        timeline.handle_absences(absences)
        assert look(timeline, 3) is phase


def test_a_stranger_is_not_gone():
    assert report(NodeState.SILENT).review({"node-1"}, (), 0.0) == {}


@pytest.mark.parametrize(("nodes", "with_pods"), [((), ()), ({"node-2"}, {"node-2"})])
def test_a_deleted_node_stays_dead_until_its_pods_are_gone_or_it_registers_again(nodes, with_pods):
    timeline = report(NodeState.REMOVED, give_up(), is_overdue=True)
    timeline.handle_absences([])
    assert timeline.review({}, {"node-2"}, 7) == {"node-2": DEAD}
    assert timeline.review(nodes, with_pods, 8) == {}
    assert not timeline.knows_gone_nodes


@pytest.mark.parametrize(
    ("written_until", "age"), [(inf, LINGER_TIME), (970, 30 + LINGER_TIME), (0, MAX_LINGER_TIME)]
)
def test_a_detour_lingers_until_kube_proxy_has_written_its_rules(written_until, age):
    assert find_forgetting_time(1000, written_until) == 1000 - age
