"""Tests how the checker of the chaos test judges a planned reboot.

Node A reboots at the times of `REBOOT`.  Connections opened a second after the cordon must end only with
their pod (else `NEEDS_CORDONED`).  A connection that ends with A must be reset by 22 s, or within 0.5 s of
its first request from 21 s on, when A's failure is known.  New ones must open.  A `Story` invents one flow on
the nodes A, B and C; times are seconds.  `exchange(at, node)` is a request that the node serves, by default
with its own pod.  `send(at, owner)` is a request without a response, with further hops as (sender, receiver,
TTL); `reset` is one that gets an RST at once.  `act` is an event; `fail` also silences the node.  `judge`
returns the broken guarantees (`HarmKind`), and the names of the documented exceptions that excuse harm.
"""

from __future__ import annotations

import pytest

from lab.nemesis.events import Event, Kind
from lab.nemesis.harm import HarmKind
from lab.nemesis.history import EventRun, Reboot
from lab.nemesis.network import Network
from tests.lab.nemesis.story import VIP, A, B, C, Story

REBOOT = Reboot(
    A,
    begin=8,
    cordoned=10,
    evicted=11,
    exited=15,  # its pods
    stopped=16,  # its speaker
    off=20,
    on=30,
    booted=31,
    uncordoned=35,
    busy=0.5,  # the share of the machine's CPU time that was used
)


def reboot_story(opened_at, protocol="TCP", *, busy=0.5):
    story = Story(protocol, any_pod=True, opened_at=opened_at)
    story.history.services = {VIP: "cluster"}
    story.history.reboots.append(REBOOT._replace(busy=busy))
    story.silence(A, REBOOT.off, REBOOT.booted)
    return story


def end_with_the_node(opened_at, *, pod=B, sent_at=21.1, reset_at=21.5, busy=0.5):
    """Return the story of a connection that A serves until it loses power.  Then B owns the VIP."""
    story = reboot_story(opened_at, busy=busy)
    story.exchange(opened_at, A, pod=pod)
    story.send(sent_at, B)
    story.reset(reset_at, B)
    return story


def fail_to_open(at):
    story = reboot_story(at)
    story.send(at, B, flags="S")
    story.answer(at + 0.001, B, "R")
    return story


@pytest.mark.parametrize(
    ("opened_at", "pod", "found"),
    [(5, B, []), (10.9, B, []), (11.1, B, [HarmKind.NEEDS_CORDONED]), (11.1, A, [])],
)
def test_a_connection_that_is_opened_after_the_cordon_ends_only_with_its_pod(opened_at, pod, found):
    assert end_with_the_node(opened_at, pod=pod).judge() == found


def test_a_connection_that_is_over_before_the_power_off_may_use_the_node():
    story = reboot_story(12)
    story.exchange(12, A, pod=B)
    assert story.judge() == []


@pytest.mark.parametrize(
    ("sent_at", "reset_at", "found"),
    [
        (20.1, 21.9, []),
        (21.1, 23.1, [HarmKind.LATE_RESET]),
        (25, 25.2, []),
        (25, 26.4, [HarmKind.LATE_RESET]),
    ],
)
def test_a_connection_that_ends_with_the_node_is_reset_within_2_s(sent_at, reset_at, found):
    assert end_with_the_node(5, sent_at=sent_at, reset_at=reset_at).judge() == found


def test_a_client_with_a_long_retransmission_timeout_gets_its_reset_when_it_retransmits():
    assert end_with_the_node(5, sent_at=20.1, reset_at=23.1).judge() == []


@pytest.mark.parametrize("small_node", [B, C], ids=["the owner", "the node that it asks"])
@pytest.mark.parametrize(("size", "found"), [(1500, ["small-mtu"]), (100, [HarmKind.LATE_RESET])])
def test_a_segment_that_exceeds_the_mtu_of_a_node_can_get_no_reset(small_node, size, found):
    story = reboot_story(5)
    story.history.network = Network(small_node=small_node)  # its MTU is 1450, and that of the others 1500
    story.exchange(5, A, pod=B)
    story.send(21.1, B, (B, C, 64), size=size)
    assert story.judge() == found


@pytest.mark.parametrize(
    ("service", "at", "flags", "found"),
    [
        ("local", 38, "S", "new-pod"),
        ("local", 38, "D", HarmKind.LOST),
        ("local", 40, "S", HarmKind.LOST),
        ("cluster", 38, "S", HarmKind.LOST),
    ],
)
def test_a_syn_may_be_lost_until_kube_proxy_knows_the_nodes_first_pod(service, at, flags, found):
    story = reboot_story(at)
    story.history.services = {VIP: service}
    story.send(at, A, flags=flags)
    story.exchange(at + 1, A, flags=flags)
    assert story.judge() == [found]


def test_a_connection_that_hangs_for_ever_is_not_reset_in_time():
    story = reboot_story(5)
    story.exchange(5, A, pod=B)
    story.send(21.1, B)
    assert story.judge() == [HarmKind.LATE_RESET]


@pytest.mark.parametrize(
    ("pod", "at", "found"), [(A, 14, [HarmKind.ENDED]), (A, 17, []), (B, 17, [HarmKind.ENDED])]
)
def test_before_the_power_off_a_connection_ends_only_when_its_pod_exits(pod, at, found):
    story = reboot_story(5)
    story.exchange(5, A, pod=pod)
    story.reset(at, B)
    assert story.judge() == found


@pytest.mark.parametrize("at", [15.5, 22])
def test_a_refused_connection_is_harm_also_while_the_node_is_off(at):
    assert fail_to_open(at).judge() == [HarmKind.NOT_OPENED]


def test_a_lost_syn_is_harm_although_the_next_one_works():
    story = reboot_story(22)
    story.send(22, B, flags="S")
    story.exchange(23, B, flags="S")
    assert story.judge() == [HarmKind.LOST_SYN]


@pytest.mark.parametrize(
    ("server", "pod", "at", "found"),
    [(B, A, 12, []), (B, B, 12, [HarmKind.MOVED]), (A, B, 12, [HarmKind.MOVED]), (A, B, 17, ["shutdown"])],
)
def test_a_udp_flow_leaves_an_evicted_pod_and_a_node_that_shuts_down(server, pod, at, found):
    # The flow may leave A's pod after the eviction, and node A itself only once its speaker has stopped.
    story = reboot_story(5, "UDP")
    story.exchange(at - 1.5, server, pod=pod)
    story.exchange(at, C)  # the flow has moved to C's pod
    assert story.judge() == found


@pytest.mark.parametrize(
    ("service", "at", "found"),
    [
        ("cluster", 9, "pinned"),
        ("local", 9, HarmKind.NEEDS_CORDONED),
        ("cluster", 7, HarmKind.NEEDS_CORDONED),
        ("cluster", 13, HarmKind.NEEDS_CORDONED),
    ],
)
def test_a_vip_that_a_user_has_just_pinned_may_stay_on_the_cordoned_node(service, at, found):
    story = end_with_the_node(12)
    # `MOVE` pins a Service to A; the flow's is "cluster".  It counts from `REBOOT.begin` to `opened_at`, 12.
    story.history.event_runs.append(EventRun(at, at + 0.1, Event(0.0, Kind.MOVE, A, service=service)))
    assert story.judge() == [found]


def test_a_pin_excuses_no_late_reset():
    story = end_with_the_node(5, reset_at=24)
    story.history.event_runs.append(EventRun(9, 9.1, Event(0.0, Kind.MOVE, A, service="cluster")))
    assert story.judge() == [HarmKind.LATE_RESET]


@pytest.mark.parametrize(("drained", "found"), [((B, C), "no-candidate"), ((B,), HarmKind.NEEDS_CORDONED)])
def test_a_vip_may_stay_on_the_cordoned_node_if_all_others_are_drained(drained, found):
    story = end_with_the_node(12)
    for node in drained:
        story.act(Kind.DRAIN, node, 9, 13)
    assert story.judge() == [found]


@pytest.mark.parametrize(
    ("at", "found"), [(9, "second-fault"), (3, HarmKind.NEEDS_CORDONED), (13, HarmKind.NEEDS_CORDONED)]
)
@pytest.mark.parametrize("fault", ["cut", "upgrade"])
def test_only_a_second_fault_at_the_same_time_suspends_the_guarantees(fault, at, found):
    story = end_with_the_node(12)
    # A fault counts from 2 s before the cordon until the connection is opened.
    if fault == "cut":
        story.fail(C, at, at + 0.5)
    else:
        story.restart(Kind.UPGRADE, C, at, at + 0.5)
    assert story.judge() == [found]


@pytest.mark.parametrize(
    ("opened_at", "reset_at", "found"),
    [
        (12, 21, "busy"),
        (13.5, 21, HarmKind.NEEDS_CORDONED),
        (5, 23.5, "busy"),
        (5, 26.3, HarmKind.LATE_RESET),
    ],
)
def test_a_busy_machine_gets_2_s_more(opened_at, reset_at, found):
    # From 90 % CPU use on, the limit for opening moves from 11 s to 13 s, and for the reset from 22 s to 24.
    assert end_with_the_node(opened_at, reset_at=reset_at, busy=1.0).judge() == [found]
