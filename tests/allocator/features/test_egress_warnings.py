"""Tests the controller's warnings for Services that ask for egress and cannot get it.

Egress, the SNAT of a Service's pods to its address, needs a speaker with `--egress`.  Such a speaker says so
in its Lease.  Numbers in the first tests are times in seconds.  `open_cluster` starts an in-process API
server, and `open_controller` a controller.  The Event EgressOff comes when a Service has lacked such a
speaker for `WARNING_GRACE_PERIOD` (30 s).  `events_with(reason)` lists (object, message, count).
"""

from __future__ import annotations

from dataclasses import replace
from math import inf

import trio

from allocator.addresses.reconcile import Allocator
from allocator.controller import EVENT_REPEAT_INTERVAL
from allocator.feature import NodeSnapshot, PassContext
from allocator.features.egress_warnings import WARNING_GRACE_PERIOD, EgressWarnings
from crier.kube.client import Api
from crier.kube.model.node_facts import EGRESS_PORTS_ANNOTATION, NodeFacts, facts_document
from crier.kube.model.service import Service
from crier.kube.model.states import NODE_NAME_LABEL, ConfigurationState
from crier.kube.resources import CONFIGURATION_STATES, LEASES
from tests.allocator.clusters import SYSTEM, open_cluster, open_controller
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until

EGRESS = {"crier.dev/egress": "true"}
PODS = {"app": "mail"}
MAIL = Service(namespace="default", name="mail", type="LoadBalancer", annotations=EGRESS, selector=PODS)


def make_feature(lb_class: str = "") -> EgressWarnings:
    """Return the part of the controller that warns.  Of its context, only `lb_class` matters here."""
    return EgressWarnings(
        PassContext(Api.at("http://unused.invalid"), SYSTEM, lb_class, Allocator(), {}, lambda: None)
    )


def run_speakers(warnings: EgressWarnings, now: float, *running: str, with_egress: str = "") -> None:
    """Say that speakers run on these nodes; "" is the controller.  Only `with_egress` has the flag."""
    # Each running program has a ConfigurationState.  A Lease outlives its speaker.
    states = [ConfigurationState(namespace=SYSTEM, name=node or "controller", node=node) for node in running]
    # `egress_ports` is None without the flag.
    leases = [NodeFacts(node=node, egress_ports="" if node == with_egress else None) for node in ("a", "b")]
    warnings.handle_nodes(NodeSnapshot({}, states, leases), now)


def new_event_reasons(warnings: EgressWarnings, now: float, *changed: Service) -> list[str]:
    """Tell the feature of the changed Services, and return the reasons of the Events that it sends now."""
    services = {each.key: each for each in changed}
    return [event.reason for event in warnings.finish_pass(services, services, now)]


def test_no_warning_while_speakers_start_or_one_has_the_flag() -> None:
    warnings = make_feature()
    run_speakers(warnings, 0, "")  # only the controller
    assert new_event_reasons(warnings, 0, MAIL) == new_event_reasons(warnings, 1000) == []
    run_speakers(warnings, 1000, "a", "b")  # the 30 s begin only now that speakers run, without the flag
    assert new_event_reasons(warnings, 1000 + WARNING_GRACE_PERIOD - 1) == []
    run_speakers(warnings, 1000 + WARNING_GRACE_PERIOD - 1, "a", "b", with_egress="b")
    assert (new_event_reasons(warnings, 2000), warnings.next_at) == ([], inf)  # no timer is left


def test_the_lease_of_a_speaker_that_has_ended_does_not_count() -> None:
    warnings = make_feature()
    run_speakers(warnings, 0, "a", with_egress="b")  # b's Lease has the flag, but only a's speaker runs
    assert new_event_reasons(warnings, 100, MAIL) == []
    assert new_event_reasons(warnings, 110, MAIL) == [], "a change of the Service does not delay the warning"
    assert warnings.next_at == 100 + WARNING_GRACE_PERIOD
    assert new_event_reasons(warnings, 100 + WARNING_GRACE_PERIOD) == ["EgressOff"]
    assert new_event_reasons(warnings, 200, MAIL) == new_event_reasons(warnings, 1000) == []
    assert len(warnings.list_warnings()) == 1  # the Event is sent once, but the warning still applies


def test_a_warning_ends_with_its_reason() -> None:
    warnings = make_feature()
    run_speakers(warnings, 0, "a")
    # Without a selector, a Service has no pods whose traffic could be translated.
    assert new_event_reasons(warnings, 0, replace(MAIL, selector={})) == ["InvalidEgress"]
    assert new_event_reasons(warnings, 1, MAIL) == []
    assert warnings.list_warnings() == []
    assert warnings.finish_pass({}, [MAIL.key], 2) == []  # the Service is deleted
    assert new_event_reasons(warnings, 1000) == []


def test_a_service_of_another_class_gets_no_warning() -> None:
    warnings = make_feature("other")  # serves only this loadBalancerClass, and MAIL has none
    run_speakers(warnings, 0, "a")
    assert (
        new_event_reasons(warnings, 0, MAIL, replace(MAIL, name="b", selector={}))
        == new_event_reasons(warnings, 1000)
        == []
    )


@on_virtual_clock
async def test_a_wrong_annotation_gets_an_event_and_the_service_its_address() -> None:
    async with open_cluster() as cluster, open_controller(cluster):
        await cluster.add_pool("one", "192.0.2.0/29")
        await cluster.add_service_and_wait("right", annotations=EGRESS, selector=PODS)
        await cluster.add_service_and_wait("word", annotations={"crier.dev/egress": "on"}, selector=PODS)
        await cluster.add_service("inner", annotations=EGRESS, selector=PODS, type="ClusterIP")
        await cluster.rest()  # until no object changes any more
        inner, word = cluster.events_with("InvalidEgress")
        assert inner[0] == "inner"
        assert inner[1].endswith("a Service of the type ClusterIP gets none; write LoadBalancer")
        assert word[0] == "word"
        assert word[1] == (
            "its pods do not send from its address: annotation crier.dev/egress: 'on' is no switch; "
            'write "true" or "false"'
        )


@on_virtual_clock
async def test_a_missing_component_gets_an_event_until_a_speaker_has_the_flag() -> None:
    async with open_cluster() as cluster, open_controller(cluster):
        # This object shows that a speaker runs on node a.
        state = {"apiVersion": CONFIGURATION_STATES.api_version, "kind": CONFIGURATION_STATES.kind}
        metadata = {"name": "speaker-a", "labels": {NODE_NAME_LABEL: "a"}}
        await cluster.api.create(CONFIGURATION_STATES, {**state, "metadata": metadata}, namespace=SYSTEM)
        await cluster.add_pool("one", "192.0.2.0/29")
        await cluster.add_service_and_wait("mail", annotations=EGRESS, selector=PODS)
        await trio.sleep(WARNING_GRACE_PERIOD + 5)
        ((name, message, _),) = cluster.events_with("EgressOff")
        assert name == "mail"
        assert "add the component egress" in message
        await trio.sleep(EVENT_REPEAT_INTERVAL)  # the controller repeats warnings that still apply
        await until(lambda: sum(count for *_, count in cluster.events_with("EgressOff")) == 2)
        # Now the speaker of node a says that it has the flag.
        lease = facts_document("a", "uid-a", {EGRESS_PORTS_ANNOTATION: ""}, {}, ())
        await cluster.api.create(LEASES, lease, namespace=SYSTEM)
        await trio.sleep(EVENT_REPEAT_INTERVAL)
        assert sum(count for *_, count in cluster.events_with("EgressOff")) == 2
