"""Tests when the new owner of a VIP reports clients without replies, and when the former owner confirms.

A report reads PROTOCOL/PORT/CLIENT.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from ipaddress import ip_address
from itertools import cycle

import pytest

from crier.documents.move_tests import Tally
from crier.kube.model.states import MAX_LISTED
from crier.net import conntrack
from speaker.features.handovers import attempts, former_owner
from speaker.features.handovers.former_owner import find_served
from speaker.features.handovers.probation import Attempt, ClientKind, NodeChange, Probation, RecentOwners

VIP, CLIENT = "10.20.30.1", "192.0.2.7"
ROUTED = ClientKind(VIP, "TCP", 80, is_routed=True)
FAILED, ANSWERED = Attempt(ROUTED, CLIENT, is_answered=False), Attempt(ROUTED, "192.0.2.8", is_answered=True)


WORKS, PARTLY, CLOSED = Tally(36, failures=0), Tally(36, failures=12), Tally(36, failures=36)
REPORT = ("TCP/80/192.0.2.7",)


def run(*rounds: list[Attempt], tests: Sequence[Tally] = (WORKS,)) -> tuple[str, ...]:
    """Return the clients that are reported after these rounds.  `tests` has the former owner's results."""
    probation = Probation(("a",), until=120.0)
    for found, test in zip(rounds, cycle(tests)):
        probation.note_attempts(found)
        for kind in probation.kinds_to_test:
            probation.note_test(kind, test)
    return probation.unanswered_clients


def test_a_client_is_reported_if_it_fails_twice_after_its_port_has_worked_through_the_former_owner() -> None:
    assert run([FAILED], [FAILED]) == ()
    assert run([FAILED], [FAILED], [FAILED]) == run([FAILED], [FAILED, FAILED]) == REPORT


@pytest.mark.parametrize("tests", [[CLOSED, CLOSED], [CLOSED, WORKS], [WORKS, CLOSED], [Tally(), Tally()]])
def test_a_port_that_opens_or_closes_is_not_blamed_on_the_move(tests) -> None:
    assert run([FAILED] * 99, [FAILED] * 99, tests=tests) == ()


def test_a_node_is_blamed_for_a_third_of_the_attempts_unless_they_fail_through_the_former_one_too() -> None:
    rounds = [[FAILED, ANSWERED, ANSWERED] * 9] * 3
    assert run(*rounds) == REPORT
    assert run(*rounds, tests=[PARTLY]) == run(*rounds, tests=[PARTLY, WORKS]) == ()
    assert run(*[[FAILED] * 9] * 3, tests=[PARTLY]) == REPORT


def test_a_client_with_a_bad_link_is_not_blamed_on_the_node_even_during_a_port_scan() -> None:
    assert run(*[[FAILED, *[ANSWERED] * 9]] * 99) == ()
    scan = [FAILED._replace(client="198.51.100.1")] * 9
    assert run(scan, [*scan, FAILED, ANSWERED]) == ("TCP/80/198.51.100.1",)


def test_a_pod_that_has_recovered_hides_no_fault_of_the_node() -> None:
    assert run(*[[FAILED, ANSWERED, ANSWERED] * 9] * 22, tests=[*[PARTLY] * 19, *[WORKS] * 3]) == REPORT


@pytest.mark.parametrize(
    ("protocol", "status", "tcp_state", "has_worked"),
    [
        pytest.param(socket.IPPROTO_TCP, conntrack.IPS_SEEN_REPLY, 2, False, id="the SYN-ACK is lost"),
        pytest.param(socket.IPPROTO_TCP, conntrack.IPS_SEEN_REPLY, 8, True, id="the client resets"),
        pytest.param(socket.IPPROTO_UDP, 0, 0, False, id="the pod is silent"),
        pytest.param(socket.IPPROTO_UDP, conntrack.IPS_SEEN_REPLY, 0, True, id="the pod replies"),
        pytest.param(socket.IPPROTO_UDP, None, 0, False, id="the node drops it"),
    ],
)
def test_an_attempt_fails_without_a_reply(monkeypatch, protocol, status, tcp_state, has_worked) -> None:
    flow = conntrack.FlowTuple(ip_address(CLIENT).packed, ip_address(VIP).packed, protocol, 40000, 80)
    entry = None if status is None else conntrack.Entry(flow, flow, 1, status, 9, tcp_state, b"", b"")
    monkeypatch.setattr(conntrack, "find", lambda _: entry)
    monkeypatch.setattr(attempts, "find_next_hop", lambda _: None)
    assert [each.is_answered for each in attempts.look_up_outcomes([flow])] == [has_worked]


def test_a_node_counts_as_a_former_owner_until_a_probation_has_ended() -> None:
    recent = RecentOwners()
    moves = {0: "ab", 100: "bc", 200: "ca", 320: "ad"}
    assert ["".join(recent.note_move("web", NodeChange(*move), at)) for at, move in moves.items()] == [
        "a",
        "ba",
        "cb",
        "a",
    ]


def test_earlier_replies_do_not_end_the_probation() -> None:
    assert run([FAILED], *[[ANSWERED] * 99] * 9, [FAILED], [FAILED], [FAILED]) == REPORT


@pytest.mark.parametrize("other", [{"is_routed": False}, {"port": 443}, {"vip": "fd00::1"}], ids=str)
def test_replies_to_other_kinds_of_clients_prove_nothing(other) -> None:
    answered = ANSWERED._replace(kind=ROUTED._replace(**other))
    assert run(*[[FAILED, *[answered] * 9]] * 3) == REPORT


def test_a_flood_of_forged_clients_makes_a_short_report() -> None:
    flood = [FAILED._replace(client=f"198.51.100.{number}") for number in range(200)]
    assert len(run(flood, flood)) == MAX_LISTED


@pytest.mark.parametrize(
    ("protocol", "status", "is_served"),
    [
        ("TCP", conntrack.IPS_SEEN_REPLY | conntrack.IPS_ASSURED, True),
        pytest.param("TCP", conntrack.IPS_SEEN_REPLY, False, id="a forged SYN"),
        ("UDP", conntrack.IPS_SEEN_REPLY, True),
        pytest.param("UDP", 0, False, id="syslog"),
    ],
)
def test_the_former_owner_confirms_only_clients_that_got_its_replies(
    monkeypatch: pytest.MonkeyPatch, protocol: str, status: int, is_served: bool
) -> None:
    number = getattr(socket, f"IPPROTO_{protocol}")
    flow = conntrack.FlowTuple(ip_address(CLIENT).packed, ip_address(VIP).packed, number, 40000, 80)
    monkeypatch.setattr(conntrack, "dump", lambda _: [conntrack.Entry(flow, flow, 1, status, 9, 0, b"", b"")])
    monkeypatch.setattr(conntrack, "decode", lambda body, _: body)
    monkeypatch.setattr(conntrack, "peek_original_destination", lambda body, _: body.original.destination)
    client, others = f"{protocol}/80/{CLIENT}", {f"{protocol}/81/{CLIENT}", f"{protocol}/80/192.0.2.8"}
    assert (
        find_served({VIP}, {client, *others})
        == find_served({VIP}, None)
        == {VIP: {client} if is_served else set()}
    )


@pytest.mark.parametrize(("replied", "silent", "is_served"), [(9, 1, True), (1, 1, False)])
def test_a_udp_client_counts_only_if_nearly_all_its_flows_got_replies(
    monkeypatch, replied, silent, is_served
):
    flow = conntrack.FlowTuple(ip_address(CLIENT).packed, ip_address(VIP).packed, socket.IPPROTO_UDP, 1, 53)
    statuses = [conntrack.IPS_SEEN_REPLY] * replied + [0] * silent
    entries = [(VIP, conntrack.Entry(flow, flow, 1, status, 9, 0, b"", b"")) for status in statuses]
    monkeypatch.setattr(former_owner, "read_entries", lambda *_: entries)
    assert bool(find_served({VIP}, None)[VIP]) == is_served


def datagram(pod: bytes, *, is_answered: bool = False) -> Attempt:
    return Attempt(ClientKind(VIP, "UDP", 53, is_routed=True), CLIENT, is_answered, pod)


def test_a_udp_client_is_reported_if_some_pods_stay_silent_through_this_node() -> None:
    found = [datagram(b"local", is_answered=True), datagram(b"far"), datagram(b"farther")] * 9
    assert run(*[found] * 3, tests=[Tally(1)]) == ()
    assert run(*[found] * 4, tests=[Tally(1)]) == (f"UDP/53/{CLIENT}",)


def test_datagrams_that_a_replying_pod_ignores_are_no_failures_even_with_a_real_clients_address() -> None:
    forged = [datagram(b"one"), datagram(b"two")] * 50
    replies = [[*forged, datagram(pod, is_answered=True)] for pod in (b"one", b"two")]
    story = [forged, forged, replies[0], forged, forged, replies[1], *[forged] * 9]
    assert not any(run(*story[:end], tests=[Tally(1)]) for end in range(len(story)))
