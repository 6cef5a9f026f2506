"""Tests the speaker's Kubernetes Events.

A conflict with another host *lasts* if it is reported `MIN_REPORTS` times within `WINDOW` seconds.  A
`CheckResult` is the result of a speaker's own ARP requests for a VIP, and `VIP_CHECKS` has its Event's (type,
reason).
"""

from __future__ import annotations

from speaker.controlplane.status.events import VIP_CHECKS, ConflictFilter, assigned, no_interface, vip_checked
from speaker.dataplane.self_check.monitor import CheckResult
from tests.speaker.controlplane.builders import service


def test_the_events_have_metallbs_texts() -> None:
    event = assigned(service("web"), "iris1")
    assert (event.type, event.reason) == ("Normal", "nodeAssigned")
    assert event.message == 'announcing from node "iris1" with protocol "layer2"'
    assert (event.about.kind, event.about.namespace, event.about.name) == ("Service", "default", "web")
    event = no_interface(service("web"), "10.20.30.1", "iris1")
    assert (event.type, event.reason) == ("Warning", "announceFailed")
    assert event.message == (
        'the interfaces specified by LB IP "10.20.30.1" doesn\'t exist in assigned node "iris1" '
        'with protocol "layer2"'
    )


def test_only_a_lasting_conflict_is_reported() -> None:
    conflicts = ConflictFilter()
    reports = [conflicts.is_lasting("10.20.30.1", float(at)) for at in range(ConflictFilter.MIN_REPORTS + 1)]
    assert reports == [False] * (ConflictFilter.MIN_REPORTS - 1) + [True, True]
    assert not conflicts.is_lasting("10.20.30.2", 3.0)


def test_conflicts_far_apart_are_not_lasting() -> None:
    conflicts = ConflictFilter()
    assert not any(conflicts.is_lasting("10.20.30.1", at * (ConflictFilter.WINDOW + 1)) for at in range(10))
    assert not any(
        conflicts.is_lasting(f"10.20.{at}.1", 1e6 + at * ConflictFilter.WINDOW) for at in range(100)
    )
    assert len(conflicts._times) <= 2, "what is over is forgotten"


def test_every_result_has_its_event() -> None:
    assert set(VIP_CHECKS) == {result.value for result in CheckResult}
    kinds = {what: kind for what, (kind, _) in VIP_CHECKS.items()}
    assert [what for what, kind in kinds.items() if kind == "Normal"] == [CheckResult.OK.value]


def test_the_event_names_the_address_the_node_and_the_finding() -> None:
    event = vip_checked(service("web"), "unanswered", "10.20.30.1", "b", "no host answers; a should")
    assert (event.type, event.reason, event.about.name) == ("Warning", "addressUnanswered", "web")
    assert event.message == 'LB IP "10.20.30.1", as node "b" sees it: no host answers; a should'
