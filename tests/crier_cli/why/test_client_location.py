"""Tests what `crier why` makes of its tests from this machine.  test_lan.py sends them on a LAN."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from crier.inspect.lan_document import LanConnection
from crier.inspect.local_probe import Answer, ClientLocation, LocalProbe
from crier.inspect.speaker_documents import KernelRoute, SpeakerInterface
from crier.net import tcp_check
from crier_cli.why.client_location import Machine, find_location
from crier_cli.why.command import Explanation, explain
from crier_cli.why.local_probes import confirm_with_kernel, try_closing
from tests.crier.diagnosis.builders import with_host
from tests.crier_cli.admission_states import CLIENTS, VIP, cluster_with_policies

NODE_MAC, STRANGER, SOURCE = "02:00:00:00:00:01", "02:00:00:00:00:99", "10.20.30.50"
STATE = with_host(
    cluster_with_policies(), "iris1", interfaces=(SpeakerInterface("eth0", up=True, mac=NODE_MAC),)
)
DEFAULT, LAN = KernelRoute("0.0.0.0/0", "wlan0", "192.168.1.1"), KernelRoute("10.20.0.0/16", "eth0")
BESIDE, FAR = ClientLocation(SOURCE, "eth0"), ClientLocation("192.168.1.5", doubt="it may have no way there")
OPENS = "It works from this machine, as far as a handshake shows."
OPENS_AND_CLOSES = "It works from this machine: connections open and close. No request was sent."
NODES_CONNECT = {"iris2": [LanConnection("iris1", VIP, 80, sent=3, accepted=3)]}


@pytest.mark.parametrize(
    ("machine", "source", "interface", "is_doubted", "is_sent"),
    [
        (Machine(routes=[DEFAULT, LAN], api_host="10.20.31.101"), SOURCE, "eth0", False, True),
        (
            Machine(routes=[LAN], neighbors=[NODE_MAC], api_host="127.0.0.1"),
            SOURCE,
            "eth0",
            False,
            True,
        ),  # kind
        (
            Machine(routes=[DEFAULT, LAN], neighbors=[STRANGER], api_host="k8s.example.org"),
            SOURCE,
            "eth0",
            True,
            True,
        ),
        (Machine(routes=[DEFAULT], api_host="10.20.31.101"), "192.168.1.5", "", True, True),
        (Machine(routes=[DEFAULT], api_host="127.0.0.1"), "192.168.1.5", "", False, False),  # an SSH tunnel
        (Machine(routes=[LAN], api_host="10.20.31.101"), "10.20.31.102", "", False, False),  # a node
        (Machine(routes=[], api_host="10.20.31.101"), "", "", False, False),
    ],
)
def test_the_place(machine: Machine, source: str, interface: str, is_doubted: bool, is_sent: bool) -> None:
    location = find_location(STATE, machine, VIP, source)
    assert (location.interface, bool(location.doubt), not location.obstacle) == (
        interface,
        is_doubted,
        is_sent,
    )


def why(location: ClientLocation, accepted: int, *macs: str, asks: bool = True) -> Explanation:
    nodes = tuple("iris1" if mac == NODE_MAC else "" for mac in macs)
    answer = Answer(VIP, macs, nodes=nodes) if asks else None
    own = LocalProbe(
        VIP, location, answer=answer, connections=(LanConnection("", VIP, 80, sent=3, accepted=accepted),)
    )
    return explain(STATE, STATE.services["default/web"], NODES_CONNECT, [own])


def test_the_node_that_answers_is_named() -> None:
    explanation = why(BESIDE, 3, NODE_MAC)
    assert (explanation.conclusion, explanation.remedy) == (OPENS, "")
    assert f"{VIP}: iris1 ({NODE_MAC}) answers this machine" in [step.text for step in explanation.steps]


def test_a_stranger_that_answers_is_named_although_it_accepts_connections() -> None:
    explanation = why(BESIDE, 3, NODE_MAC, STRANGER)
    assert (explanation.healthy, explanation.grade) == (False, "seen")
    assert f"iris1 and host {STRANGER}, which has no speaker, both answer" in explanation.conclusion
    explanation = why(BESIDE, 3, STRANGER)
    assert (explanation.healthy, explanation.grade) == (True, "possible"), (
        "an access point may answer for the node"
    )
    assert f"{STRANGER} answers this machine, and is not a node" in explanation.conclusion


def test_a_machine_without_a_way_there_finds_no_fault() -> None:
    for found in (why(FAR, 0, asks=False), why(replace(BESIDE, doubt="it may be another LAN"), 0)):
        assert found.healthy
        assert found.conclusion.startswith("Not confirmed: other nodes connect to it over the LAN, but ")
    assert not why(BESIDE, 0).healthy
    assert why(FAR, 3, asks=False).conclusion == OPENS


@pytest.mark.parametrize("routes", [(LAN,), (LAN, DEFAULT)])
def test_a_node_without_a_route_back_is_named(routes: tuple[KernelRoute, ...]) -> None:
    state = with_host(STATE, "iris1", routes=routes)
    own = LocalProbe(
        VIP, replace(FAR, source="192.168.1.5"), connections=(LanConnection("", VIP, 80, sent=3),)
    )
    explanation = explain(state, state.services["default/web"], NODES_CONNECT, [own])
    assert explanation.healthy, "this machine may have no way there"
    assert (explanation.command == "ip route get 192.168.1.5") == (DEFAULT not in routes)


def test_a_machine_outside_the_source_ranges_finds_no_fault() -> None:
    state = cluster_with_policies(has_source_ranges=True, source_ranges=(CLIENTS,))
    own = LocalProbe(VIP, BESIDE, connections=(LanConnection("", VIP, 80, sent=3),))
    assert explain(state, state.services["default/web"], {}, [own]).healthy


def test_a_client_that_connects_outweighs_nodes_that_do_not() -> None:
    own = LocalProbe(VIP, BESIDE, connections=(LanConnection("", VIP, 80, sent=3, accepted=3),))
    explanation = explain(
        STATE, STATE.services["default/web"], {"iris2": [LanConnection("iris1", VIP, 80, sent=3)]}, [own]
    )
    assert explanation.conclusion == OPENS


@pytest.mark.parametrize("error", [None, TimeoutError()])
async def test_it_works_from_here_only_if_programs_can_connect(
    error: OSError | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel may choose another source address than the frames had, to which the node has no route."""

    async def connect(*_: object) -> OSError | None:
        await trio.lowlevel.checkpoint()
        return error

    monkeypatch.setattr(tcp_check, "connect", connect)
    answer = Answer(VIP, (NODE_MAC,), nodes=("iris1",))
    own = await confirm_with_kernel(
        LocalProbe(
            VIP, BESIDE, answer=answer, connections=(LanConnection("", VIP, 80, sent=12, accepted=12),)
        )
    )
    explanation = explain(STATE, STATE.services["default/web"], NODES_CONNECT, [own])
    assert explanation.healthy == (error is None)
    assert ("route back to this machine" in explanation.conclusion) == (error is not None)
    assert ("old MAC address" in explanation.conclusion) == (error is not None)
    assert "admits only the cluster" not in explanation.conclusion, "its frames have passed"


@pytest.mark.parametrize(("node", "has_moved"), [("iris1", False), ("iris3", True), ("", False)])
def test_an_answer_of_another_node_shows_that_the_address_has_moved(node: str, has_moved: bool) -> None:
    own = LocalProbe(VIP, BESIDE, answer=Answer(VIP, (NODE_MAC,), nodes=(node,)))
    assert explain(STATE, STATE.services["default/web"], NODES_CONNECT, [own]).has_moved == has_moved


@pytest.mark.parametrize(
    ("answers", "verdict"),
    [
        ([True] * 3, OPENS_AND_CLOSES),
        ([False] * 3, "It does not work"),
        ([True, False, True], "It works only in"),
    ],
)
async def test_a_handshake_alone_is_not_enough(
    answers: list[bool], verdict: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def close(*_: object) -> bool:
        await trio.lowlevel.checkpoint()
        return next(results)

    results = iter(answers)
    monkeypatch.setattr(tcp_check, "is_fin_acknowledged", close)
    state = with_host(STATE, "iris1", routes=(LAN,))
    location = find_location(
        state, Machine(routes=[KernelRoute("0.0.0.0/0", "eth0", "10.20.0.1")]), VIP, SOURCE
    )
    own = await try_closing(
        LocalProbe(VIP, location, connections=(LanConnection("", VIP, 80, sent=3, accepted=3),))
    )
    explanation = explain(state, state.services["default/web"], NODES_CONNECT, [own])
    assert explanation.conclusion.startswith(verdict)
    path = "the SYN went to the router 10.20.0.1, and the reply came straight from iris1"
    assert (path in explanation.conclusion, explanation.healthy) == (not all(answers), all(answers))


@pytest.mark.parametrize(
    ("known", "asks", "accepted", "is_old"),
    [
        (STRANGER, True, 3, True),
        (NODE_MAC, True, 3, False),
        (STRANGER, False, 0, True),
        (STRANGER, False, 3, False),
    ],
)
def test_an_old_entry_of_the_neighbor_table_is_named(
    known: str, asks: bool, accepted: int, is_old: bool
) -> None:
    answer = Answer(VIP, (NODE_MAC,), nodes=("iris1",)) if asks else None
    own = LocalProbe(
        VIP,
        BESIDE,
        answer=answer,
        connections=(LanConnection("", VIP, 80, sent=3, accepted=accepted),),
        known_mac=known,
    )
    explanation = explain(STATE, STATE.services["default/web"], NODES_CONNECT, [own])
    assert (f"still had the MAC address of a former owner ({known})" in explanation.conclusion) == is_old
    assert explanation.healthy != is_old


def test_a_machine_whose_connections_work_in_part_has_a_way_there() -> None:
    assert why(FAR, 1, asks=False).conclusion.startswith("It works only in part")
