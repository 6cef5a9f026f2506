"""Tests when the new owner of a VIP reports clients without replies, and when the former owner confirms.

After a move, the VIP is on *probation*: its new owner samples whether the attempts of clients get replies.
Clients are of one *kind* if they use the same VIP and port, and are all on the LAN or all routed.  If
attempts fail, the new owner *tests* the former one with a SYN.  A report reads PROTOCOL/PORT/CLIENT.
"""

from __future__ import annotations

import socket
from ipaddress import ip_address

import pytest

from crier.kube.model.states import MAX_LISTED
from crier.net import conntrack
from speaker.features.handovers.former_owner import find_served
from speaker.features.handovers.probation import Attempt, ClientKind, Probation

VIP, CLIENT = "10.20.30.1", "192.0.2.7"
ROUTED = ClientKind(VIP, "TCP", 80, is_routed=True)
FAILED, ANSWERED = Attempt(ROUTED, CLIENT, is_answered=False), Attempt(ROUTED, "192.0.2.8", is_answered=True)


def run(*rounds: list[Attempt], former_owner_works: bool = True) -> tuple[str, ...]:
    """Return the clients that are reported after these rounds of attempts."""
    probation = Probation("a", until=120.0)
    for attempts in rounds:
        probation.note_attempts(attempts)
        if probation.needs_test:
            probation.note_test(has_passed=former_owner_works)
    return probation.unanswered_clients


def test_a_client_is_reported_if_it_fails_before_and_after_the_former_owner_has_passed_a_test() -> None:
    assert run([FAILED]) == ()
    assert run([FAILED], [FAILED]) == ("TCP/80/192.0.2.7",)


def test_a_service_that_fails_on_the_former_owner_too_is_not_blamed_on_the_move() -> None:
    assert run([FAILED], [FAILED], [FAILED], former_owner_works=False) == ()


@pytest.mark.parametrize("place", range(3))
def test_one_reply_clears_the_node_for_all_such_clients(place: int) -> None:
    rounds = [[FAILED], [FAILED], [FAILED]]
    rounds[place].append(ANSWERED)
    assert run(*rounds) == ()


@pytest.mark.parametrize("other", [{"is_routed": False}, {"port": 443}, {"vip": "fd00::1"}], ids=str)
def test_replies_to_other_kinds_of_clients_prove_nothing(other) -> None:
    answered = ANSWERED._replace(kind=ROUTED._replace(**other))
    assert run([answered], [FAILED, answered], [answered, FAILED]) == ("TCP/80/192.0.2.7",)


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
    assert find_served({VIP}, {client, *others}) == ({(VIP, client)} if is_served else set())
