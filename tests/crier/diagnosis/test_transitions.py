"""Tests that `crier status` and the status page give a VIP time to start or move, and no more.

`cluster()` has the Service `web` with `VIP`.  `CHANGES` say how it has changed some seconds ago.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from crier.diagnosis.overview import overview
from crier.diagnosis.transitions import TRANSITION_TIME
from crier.documents.speaker_documents import ControllerDocument, HinderedServices
from crier.inspect.cluster import Controller
from crier.kube.model.move_history import PastMove, format_history
from crier.kube.model.states import ServiceL2Status
from crier.kube.model.timestamps import format_time
from tests.crier_cli.builders import AT, NODES, SPACE, change_documents, change_vips, cluster, event, pod

VIP, KEY = "10.20.30.1", "default/web"


def change_service(state, **fields):
    return replace(state, services={KEY: replace(state.services[KEY], **fields)})


def moved(state, at):
    move = PastMove(at, "iris1", "iris3", "iris1 was cordoned", "cordon")
    return change_service(state, history=format_history([move], state.services[KEY].uid))


CHANGES = {
    "created": lambda state, at: change_service(state, created=at),
    "allocated": lambda state, at: replace(state, events=(event(KEY, "IPAllocated", "", at),)),
    "moved": moved,
}
TRANSITIONS = {
    "no node responds": lambda: cluster(answering={VIP: ()}),
    "two respond": lambda: cluster(answering={VIP: ("iris1", "iris3")}),
    "no speaker knows it": lambda: change_documents(cluster(), vips=()),
    "it has no address": lambda: cluster({"web": ()}),
}


def list_severities(state):
    return [each.severity for each in overview(state).problems]


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("transition", TRANSITIONS)
def test_a_transition_is_a_fault_only_if_it_lasts(transition, change):
    def age(seconds):
        return CHANGES[change](TRANSITIONS[transition](), format_time(AT - seconds))

    summary = overview(age(TRANSITION_TIME - 1))
    assert (summary.problems, {vip.health for vip in summary.vips} - {"moving"}) == ((), set())
    assert list_severities(age(TRANSITION_TIME)) == list_severities(age(-3600)) == ["error"]


def test_a_move_that_the_service_does_not_show_yet_is_no_fault():
    status = ServiceL2Status(namespace=SPACE, name="web", status_service_key=KEY, safe_handover_to="iris1")
    assert list_severities(cluster(answering={VIP: ()}, l2_statuses=(status,))) == []


@pytest.mark.parametrize(("fix", "severities"), [("START_PODS", []), ("ADVERTISE", ["error"])])
def test_a_new_service_gets_time_for_its_pods_but_not_for_its_configuration(fix, severities):
    obstacle = HinderedServices(why="no node may", services=(KEY,), fix=fix)
    state = change_documents(cluster(), vips=(), unannounced=(obstacle,))
    assert list_severities(change_service(state, created=format_time(AT))) == severities


def test_a_refusal_and_a_failed_self_check_count_at_once():
    refused = cluster({"web": ()}, events=(event(KEY, "AllocationFailed", "no available IPs", "2"),))
    unheard = change_vips(cluster(), lambda *_: {"anomaly": "unanswered", "answered_by": ()})
    for state in (refused, unheard):
        assert list_severities(change_service(state, created=format_time(AT))) == ["error"]


@pytest.mark.parametrize("document", [None, ControllerDocument()], ids=["no port yet", "no Lease yet"])
@pytest.mark.parametrize(("age", "severity"), [(1, "warning"), (TRANSITION_TIME, "error")])
def test_a_controller_that_has_just_become_ready_is_starting(document, age, severity):
    started = replace(pod("c", "controller"), changed=format_time(AT - age))
    state = replace(cluster(), controllers=(Controller(started, document, "" if document else "refused"),))
    assert list_severities(state) == [severity]


@pytest.mark.parametrize(("age", "health"), [(TRANSITION_TIME - 1, "moving"), (TRANSITION_TIME, "unknown")])
def test_the_self_checks_get_time_to_confirm_a_new_owner(age, health):
    untested = change_vips(cluster(), lambda *_: {"answered_by": (), "answered_at": 0.0})
    assert overview(moved(untested, format_time(AT - age))).vips[0].health == health
    assert overview(moved(cluster(silent=NODES), format_time(AT - age))).vips[0].health == "unknown"
