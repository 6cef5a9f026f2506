"""Tests the vty protocol, also with daemons that violate it."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from speaker.controlplane.bgp.frr import state
from speaker.controlplane.bgp.frr.state import BadState, NeighborState
from speaker.controlplane.bgp.frr.vty import MAX_COMMAND, TIMEOUT, Decoder, Response, Vty, VtyError, encode

texts = st.text(st.characters(min_codepoint=1, max_codepoint=0x2FF), max_size=40)


@given(st.lists(st.tuples(texts, st.integers(0, 255))), st.lists(st.integers(1, 9)))
def test_replies_can_be_split_anywhere(responses: list[tuple[str, int]], cuts: list[int]) -> None:
    data = b"".join(text.encode() + b"\0\0\0" + bytes((status,)) for text, status in responses)
    decoder, found = Decoder(), list[Response]()
    for cut in [*cuts, len(data)]:
        found += decoder.feed(data[:cut])
        data = data[cut:]
    assert found == [Response(text, status) for text, status in responses]


@given(st.lists(st.binary(max_size=20)))
def test_any_bytes_are_replies_or_raise_vty_error(pieces: list[bytes]) -> None:
    decoder = Decoder(limit=64)
    with suppress(VtyError):
        for piece in pieces:
            assert all(0 <= response.status <= 255 for response in decoder.feed(piece))


def test_a_reply_that_is_too_long_is_refused() -> None:
    decoder = Decoder(limit=100)
    decoder.feed(b"x" * 100)
    with pytest.raises(VtyError, match="more than 100 bytes"):
        decoder.feed(b"x")


@pytest.mark.parametrize("command", ["", "one\0two", "one\ntwo", "a\x7f", "x" * (MAX_COMMAND + 1)])
def test_an_invalid_command_is_refused(command: str) -> None:
    with pytest.raises(ValueError, match="command"):
        encode(command)


def test_the_reason_of_an_error_is_one_line() -> None:
    assert Response("% [BGP] Unknown command:\n  x\n\n", 2).why == "[BGP] Unknown command: x"
    assert Response("", 13).why == "status 13"


Serve = Callable[[trio.SocketStream], Awaitable[None]]


@asynccontextmanager
async def daemon(home: Path, serve: Serve, name: str = "bgpd") -> AsyncIterator[Path]:
    """Open a vty socket.  `serve` replies to the commands."""
    path, sock = home / f"{name}.vty", trio.socket.socket(trio.socket.AF_UNIX)
    await sock.bind(str(path))
    sock.listen()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, serve, [trio.SocketListener(sock)])
        yield path
        nursery.cancel_scope.cancel()


async def echo_commands(stream: trio.SocketStream) -> None:
    """Reply with the command itself.  Commands that begin with "no" are unknown."""
    rest = b""
    async for data in stream:
        *commands, rest = (rest + data).split(b"\0")
        for command in commands:
            await stream.send_all(command + b"\0\0\0" + bytes((2 * command.startswith(b"no"),)))


async def test_many_commands_get_their_replies_in_order(tmp_path: Path) -> None:
    async with daemon(tmp_path, echo_commands) as path:
        vty = await Vty.open(path)
        commands = [f"{'no ' if number % 3 == 0 else ''}network {number}" for number in range(2000)]
        responses = await vty.execute_many(commands)
        assert [response.text for response in responses] == commands
        assert [response.ok for response in responses] == [not text.startswith("no") for text in commands]
        with pytest.raises(ValueError, match="one line"):
            await vty.execute("show\nversion")
        assert (await vty.execute("show version")).text == "show version"
        await vty.aclose()


async def like_mgmtd(stream: trio.SocketStream) -> None:
    """Reply like mgmtd: commands that arrive together with another one are lost."""
    async for data in stream:
        first, _, _ = data.partition(b"\0")
        await stream.send_all(first + b"\0\0\0\0")


async def test_mgmtd_gets_one_command_after_the_other(tmp_path: Path) -> None:
    async with daemon(tmp_path, like_mgmtd, "mgmtd") as path:  # `Vty` knows the daemon by the socket's name
        vty = await Vty.open(path)
        commands = ["end", "configure terminal", "ip prefix-list ours permit 10.20.0.0/16"]
        with trio.fail_after(TIMEOUT / 2):
            assert [response.text for response in await vty.execute_many(commands)] == commands
        await vty.aclose()


async def closes(stream: trio.SocketStream) -> None:
    await stream.receive_some()
    await stream.aclose()


async def replies_twice(stream: trio.SocketStream) -> None:
    await stream.receive_some()
    await stream.send_all(b"\0\0\0\0" * 2)
    await trio.sleep_forever()


async def garbled(stream: trio.SocketStream) -> None:
    await stream.receive_some()
    await stream.send_all(b"ok\0what?")
    await trio.sleep_forever()


@pytest.mark.parametrize(
    ("serve", "why"),
    [
        (closes, "bgpd: the daemon closed the connection"),
        (replies_twice, "bgpd: 2 answers to 1 commands"),
        (garbled, "bgpd: zero bytes in the middle"),
    ],
)
async def test_a_daemon_that_violates_the_protocol_causes_a_vty_error(tmp_path, serve, why):
    async with daemon(tmp_path, serve) as path:
        with pytest.raises(VtyError, match=why):
            await Vty.open(path)


async def test_a_silent_daemon_breaks_the_connection_after_the_timeout(autojump_clock):
    ours, _theirs = trio.testing.lockstep_stream_pair()  # the daemon neither reads nor replies
    vty = Vty(ours, "bgpd")
    started = trio.current_time()
    with pytest.raises(VtyError, match="bgpd: silent for 30 s"):
        await vty.execute_many(["x" * 1000] * 1000)
    assert trio.current_time() - started == TIMEOUT
    with pytest.raises(VtyError, match="broke before"):
        await vty.execute("x")


async def test_a_missing_socket_is_named(tmp_path: Path) -> None:
    with pytest.raises(VtyError, match=r"bgpd\.vty"):
        await Vty.open(tmp_path / "bgpd.vty")


# ------------------------------------------------------------------------------------ what it shows

NEIGHBOR = {
    "bgpState": "Established",
    "bgpTimerUpEstablishedEpoch": 1795444598,
    "connectionsDropped": 0,
    "lastResetDueTo": "Waiting for peer OPEN",
    "messageStats": {"updatesSent": 169, "totalRecv": 7},
    # `sent` is the sum over the families.
    "addressFamilyInfo": {"ipv4Unicast": {"sentPrefixCounter": 5}, "ipv6Unicast": {"sentPrefixCounter": 2}},
}


def neighbor_state(**more: Any) -> NeighborState:
    text = json.dumps({"default": {"vrfId": 0, "vrfName": "default", "10.9.0.1": NEIGHBOR | more}})
    return state.decode_neighbors(text)["", "10.9.0.1"]  # by VRF and address; "" is the default VRF


def test_state_and_counters_of_a_session_are_decoded() -> None:
    found = neighbor_state()
    assert (found.state, found.established_at, found.error, found.sent) == ("Established", 1795444598, "", 7)
    # The counters have the names of MetalLB's metrics, here for `updatesSent` and `totalRecv`.
    assert (found.counters["updates_total"], found.counters["total_received"]) == (169, 7)
    assert neighbor_state(bgpState="Clearing").state == "Idle"  # a state that only FRR has
    assert neighbor_state(bgpState="Active").established_at is None
    assert neighbor_state(bgpTimerUpEstablishedEpoch=0).established_at is None
    # `versions` are the IP versions that the router accepts; without this capability, only IPv4.
    only_ipv6 = {"multiprotocolExtensions": {"ipv6Unicast": {"advertisedAndReceived": True}}}
    assert (found.versions, neighbor_state(neighborCapabilities=only_ipv6).versions) == ((4,), (6,))
    assert neighbor_state(lastResetDueTo="No route").error == "", "it never went down"


@pytest.mark.parametrize(
    "fields",
    [{"bgpState": 1}, {"messageStats": []}, *({"connectionsDropped": each} for each in ("1", True, 1 << 64))],
)
def test_a_field_of_a_wrong_type_raises_bad_state(fields: dict[str, Any]) -> None:
    with pytest.raises(BadState):
        neighbor_state(**fields)


def test_the_reason_for_the_end_of_a_session_is_decoded() -> None:
    fields = {
        "connectionsDropped": 1,
        "lastResetDueTo": "BGP Notification received",
        "lastNotificationReason": "Cease/Administrative Shutdown",
        "lastShutdownDescription": "bye\n\x1b[31m!!",  # the router's control characters become spaces
    }
    assert neighbor_state(**fields).error == (
        "BGP Notification received: Cease/Administrative Shutdown: bye  [31m!!"
    )
    assert neighbor_state(bgpState="Idle", lastResetDueTo="Waiting for Peer IPv6 LLA").error == (
        "Waiting for Peer IPv6 LLA"
    )
    # "Waiting for peer OPEN" in `NEIGHBOR` is only FRR's default while no connection was dropped.
    assert neighbor_state(bgpState="Active").error == "", "it never was up, and nothing is wrong yet"


def test_a_notification_from_the_router_is_explained() -> None:
    fields = {"localAs": 65001, "connectionsDropped": 1, "lastErrorCodeSubcode": "0202"}  # hex: 2/2
    error = neighbor_state(**fields, lastResetDueTo="BGP Notification received").error
    assert "Bad Peer AS (2/2). Likely cause: it expects another AS number than 65001 from" in str(error)
    assert "from this node" in str(error)
    error = neighbor_state(**fields, lastResetDueTo="BGP Notification received", hostLocal="10.9.0.2").error
    assert "from 10.9.0.2" in str(error)
    assert neighbor_state(**fields, lastResetDueTo="No route").error == "No route", "the code is an old one"


def test_bfd_sessions_are_found_by_address_and_by_interface() -> None:
    peers = '[{"peer":"10.9.0.1","interface":"eth0","status":"up"},{"peer":"10.9.0.3","status":"down"}]'
    counters = (
        '[{"peer":"10.9.0.1","interface":"eth0","control-packet-input":7,"session-up":1},'
        '{"peer":"10.9.0.1","interface":"eth1","control-packet-input":9}]'
    )
    found = state.decode_bfd(peers, counters)
    assert {address: each.state for address, each in found.items()} == {
        "10.9.0.1": "Up",
        "10.9.0.3": "Down",
        "eth0": "Up",
    }
    assert found["10.9.0.1"].counters == {"control_packet_input": 7, "session_up_events": 1}
    assert state.decode_bfd("", "") == {}


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=5),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(["default", "peer", "status", "interface", "session-up", *NEIGHBOR]),
            inner,
            max_size=4,
        )
    ),
    max_leaves=20,
)


@given(st.text(max_size=20) | json_values.map(json.dumps), json_values.map(json.dumps))
def test_any_json_is_decoded_or_raises_bad_state(one: str, other: str) -> None:
    with suppress(BadState):
        for found in state.decode_neighbors(one).values():
            assert found.state
    with suppress(BadState):
        state.decode_bfd(one, other)
