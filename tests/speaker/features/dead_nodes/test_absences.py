"""`look` returns whether node-2 is silent if it is gone, and None otherwise.  The speaker runs on node-1."""

import pytest

from crier.kube.model.node import Node
from speaker.features.dead_nodes.absences import MAX_DISAGREEMENT, Absences
from speaker.ipc.messages import MemberStatus

SILENT, REPLIES = True, False


def report(absences, name="node-2", *, reachable=False, **fields):
    absences.handle_members([MemberStatus(name, "192.0.2.2", 7946, "alive", reachable, **fields)])
    return absences


def look(absences, now=0.0, *, is_ready=True, is_current=True):
    nodes = {name: Node(name=name, ready=is_ready) for name in ("node-1", "node-2")}
    return absences.find_gone(nodes, now, is_current=is_current).get("node-2")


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
        ({"away": True, "hung": True}, REPLIES),
        ({}, REPLIES),
    ],
)
def test_a_node_is_gone_if_it_is_silent_hangs_or_has_lost_its_vips(fields, result):
    assert look(report(Absences("node-1"), **fields)) is result


@pytest.mark.parametrize("name", ["node-1", "no node"])
def test_neither_this_node_nor_a_stranger_is_gone(name):
    absences = report(Absences("node-1"), name)
    assert absences.find_gone({"node-1": Node(name="node-1")}, 0.0, is_current=True) == {}


def test_a_dead_node_stays_silent_until_it_is_back():
    absences = report(Absences("node-1"), down=True)
    absences.handle_members([])  # gossip has forgotten it
    assert look(absences) is SILENT
    assert look(report(absences)) is SILENT, "its kernel boots"
    assert look(report(absences, reachable=True)) is None
    assert look(report(report(absences, in_hiccup=True))) is REPLIES


def test_kubernetes_wins_if_it_calls_the_node_ready_for_two_minutes():
    absences = report(Absences("node-1"), down=True)
    assert [look(absences, now) for now in (0, MAX_DISAGREEMENT - 1, MAX_DISAGREEMENT)] == [
        SILENT,
        SILENT,
        None,
    ]
    assert look(report(absences, down=True), 130, is_current=False) is None
    assert look(absences, 140, is_ready=False) is SILENT


@pytest.mark.parametrize("doubt", [{"is_current": False}, {"is_ready": False}])
def test_the_two_minutes_start_again_without_such_a_word(doubt):
    absences = report(Absences("node-1"), down=True)
    looks = [(0, {}), (100, doubt), (1000, doubt), (1001, {}), (1000 + MAX_DISAGREEMENT, {})]
    assert all(look(absences, now, **more) for now, more in looks)
    assert look(absences, 1001 + MAX_DISAGREEMENT) is None
