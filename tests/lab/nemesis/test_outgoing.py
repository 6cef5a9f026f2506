"""Tests the chaos test's checker with flows that pods open from the address of their Service (egress).

A `Story` invents one flow that a pod on node A opens at 1 s; `answer` is a packet of that pod.  The other
packets come from outside: `exchange(at, node)` one that the node serves; `send`, `lose` and `reset` take the
VIP's owner, then hops as (sender, receiver, TTL).  TTL 9 means "serve this", and 10 "is this flow yours?".
`fail(node, begin, end)` silences a node, by default with a cut cable.  `restart` is a period until a node's
speaker works again.  `judge` returns the broken guarantees (`HarmKind`), and the documented limits that
excuse harm.  "lost-path": if the owner or the pod's node was silent for 5 s, the owner may drop the flow's
packets for 2 s more, but only those that it has not passed on.
"""

from __future__ import annotations

import pytest

from lab.nemesis.events import Kind
from lab.nemesis.harm import HarmKind
from lab.nemesis.history import BrokenConnection, WrongSource
from tests.lab.nemesis.story import PORT, A, B, C, Story


def open_flow(protocol):
    story = Story(protocol, opened_by=A)
    story.answer(1.001, A, "S" * (protocol == "TCP"))
    story.exchange(9, A, owner=B)
    return story


@pytest.mark.parametrize(("dead", "found"), [(A, []), (B, [HarmKind.ENDED])])
def test_only_the_death_of_its_own_node_ends_a_connection(dead, found):
    story = open_flow("TCP")
    story.fail(dead, 10, 20, Kind.POWER)
    story.reset(25, C)  # the new owner C resets the connection
    assert story.judge() == found


@pytest.mark.parametrize(
    ("kind", "node", "at", "found"),
    [
        (Kind.CUT, A, 25, []),  # the pod's node is still cut off
        (Kind.CUT, A, 35, [HarmKind.LOST]),
        (Kind.POWER, A, 35, []),  # the pod has lost its socket
        (Kind.CUT, C, 25, [HarmKind.LOST]),
    ],
)
def test_a_udp_flow_stays_with_its_pod_and_needs_no_third_node(kind, node, at, found):
    story = open_flow("UDP")
    story.fail(node, 10, 30, kind)
    story.lose(at, B, (B, C, 10))
    assert story.judge() == found


@pytest.mark.parametrize(("failed", "found"), [(A, []), (B, [HarmKind.LOST])])
def test_the_first_packet_leaves_a_healthy_node(failed, found):
    story = Story("TCP", opened_by=A)
    story.fail(failed, 0.5, 25)
    story.history.broken_connections.append(BrokenConnection(22, PORT, "No route to host"))
    assert story.judge() == found


@pytest.mark.parametrize(
    ("kind", "node", "found"),
    [
        (Kind.POWER, A, "booting"),  # the node has no SNAT rules yet
        (Kind.POWER, B, HarmKind.WRONG_SOURCE),
        (Kind.UPGRADE, A, HarmKind.WRONG_SOURCE),
    ],
)
def test_only_a_pod_on_a_node_that_boots_may_have_another_source(kind, node, found):
    story = Story("UDP", opened_by=A)
    story.restart(kind, node, 0.5, 4)
    story.history.wrong_sources.append(WrongSource(1.01, PORT, "192.0.2.11"))
    assert story.judge() == [found]


@pytest.mark.parametrize(
    ("cuts", "at", "found"),
    [
        ([(A, 10, 16)], 17, "lost-path"),
        ([(B, 10, 16)], 17, "lost-path"),
        ([(A, 10, 13), (B, 13, 16)], 17, HarmKind.LOST),  # neither was silent for 5 s
        ([(A, 13, 16)], 17, HarmKind.LOST),
        ([(C, 10, 16)], 17, HarmKind.LOST),  # a third node
        ([(A, 10, 16)], 19, HarmKind.LOST),  # too late
    ],
)
def test_the_owner_drops_packets_only_until_it_has_found_a_lost_node_again(cuts, at, found):
    story = open_flow("UDP")
    for cut in cuts:
        story.fail(*cut)
    story.lose(at, B)
    assert story.judge() == [found]


@pytest.mark.parametrize(("first_hops", "found"), [((), "lost-path"), ([(B, A, 9)], HarmKind.LOST)])
def test_a_segment_does_not_count_as_passed_on_because_its_repetition_was(first_hops, found):
    story = open_flow("TCP")
    story.fail(A, 10, 16)
    story.send(17, B, *first_hops, flags="S")
    story.send(17.03, B, (B, A, 9), flags="S")
    assert story.judge() == [found]
