"""Tests the control plane's end of the socket to the data plane.

A frame is a length of 4 bytes and MessagePack.  `send` only queues a message, at the end, and drops a queued
one of the same type; `send_waiting` writes the queue.  `Seeds` serves as a small message.
"""

from __future__ import annotations

import socket
from contextlib import suppress

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from speaker.ipc import messages
from speaker.ipc.connection import DataPlaneConnection, DataPlaneGone
from speaker.ipc.messages import (
    ConnectionRules,
    DataPlaneHealth,
    DesiredState,
    GroupedVip,
    GroupedVips,
    Hello,
    Members,
    MessageError,
    Seeds,
    SendToPeer,
    Vip,
)

HELLO = Hello(messages.PROTOCOL, "iris1", 3, True, 1)  # node, generation, gossip enabled, number of starts


def vip(number: int, candidates: int) -> Vip:
    names = tuple(f"node-{each}" for each in range(candidates))
    return Vip(f"10.0.{number >> 8}.{number & 255}", (f"default/web-{number}",), names)


async def test_messages_can_arrive_byte_by_byte() -> None:
    ours, theirs = trio.testing.memory_stream_pair()
    link = DataPlaneConnection(theirs)
    data = b"".join(
        messages.encode(each)
        for each in (HELLO, Members((), joined=True), DataPlaneHealth(1.0, 0.0, 0.0, 0, 0))
    )

    async def dribble() -> None:
        for byte in data:
            await ours.send_all(bytes((byte,)))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(dribble)
        assert await link.hello() == HELLO
        assert await link.receive() == Members((), joined=True)
        assert isinstance(await link.receive(), DataPlaneHealth)


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"", DataPlaneGone),
        (b"\x00\x00", DataPlaneGone),
        (messages.encode(HELLO)[:-1], DataPlaneGone),
        (b"\xff\xff\xff\xff", MessageError),  # too long a frame
        (b"\x00\x00\x00\x01\xc1", MessageError),  # no MessagePack
        (messages.encode(Seeds(())), MessageError),  # only the control plane sends it
        (messages.encode(Members((), joined=True)), MessageError),  # valid, but no Hello
        (messages.encode(Hello(messages.PROTOCOL + 1, "iris1", 0, True, 1)), MessageError),
    ],
)
async def test_a_first_message_that_is_no_hello_is_an_error(data: bytes, error: type[Exception]) -> None:
    ours, theirs = trio.testing.memory_stream_pair()
    await ours.send_all(data)
    await ours.aclose()
    with pytest.raises(error):
        await DataPlaneConnection(theirs).hello()


@given(st.binary(max_size=200))
def test_any_bytes_decode_or_raise_one_of_the_two_errors(data: bytes) -> None:
    async def read() -> None:
        ours, theirs = trio.testing.memory_stream_pair()
        await ours.send_all(data)
        await ours.aclose()
        link = DataPlaneConnection(theirs)
        with suppress(DataPlaneGone, MessageError):
            while True:
                await link.receive()

    trio.run(read)


async def test_only_the_newest_desired_state_waits_for_a_slow_dataplane() -> None:
    left, right = socket.socketpair()
    left.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
    link = DataPlaneConnection(trio.SocketStream(trio.socket.from_stdlib_socket(left)))
    reader = trio.SocketStream(trio.socket.from_stdlib_socket(right))
    last = 200
    seen: list[int] = []
    async with trio.open_nursery() as nursery, reader, trio.open_nursery() as inner:
        inner.start_soon(link.send_waiting)
        for generation in range(1, last + 1):
            link.send(DesiredState(generation, tuple(vip(each, 5) for each in range(200))))
            link.send(Seeds((str(generation),)))
            await trio.testing.wait_all_tasks_blocked()
        buffer = bytearray()
        while last not in seen:
            buffer += await reader.receive_some(1 << 20)
            while len(buffer) >= 4 and len(buffer) >= 4 + messages.frame_length(bytes(buffer[:4])):
                size = messages.frame_length(bytes(buffer[:4]))
                message = messages.decode(bytes(buffer[4 : 4 + size]))
                del buffer[: 4 + size]
                if isinstance(message, DesiredState):
                    seen.append(message.generation)
        inner.cancel_scope.cancel()
        nursery.cancel_scope.cancel()
    assert seen == sorted(seen)
    assert len(seen) < 20, "what waits is replaced, not queued"
    left.close()


async def test_a_dataplane_that_goes_is_noticed_while_sending() -> None:
    ours, theirs = trio.testing.memory_stream_pair()
    await ours.aclose()
    link = DataPlaneConnection(theirs)
    link.send(Seeds(()))
    with pytest.raises(DataPlaneGone):
        await link.send_waiting()


async def test_a_too_long_message_is_dropped_and_the_next_one_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(messages, "MAX_FRAME", 100)
    ours, theirs = trio.testing.memory_stream_pair()
    link = DataPlaneConnection(theirs)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.send_waiting)
        link.send(DesiredState(1, tuple(vip(each, 5) for each in range(9))))
        link.send(Seeds(()))
        assert await ours.receive_some() == messages.encode(Seeds(()))
        nursery.cancel_scope.cancel()


def test_ten_thousand_vips_with_their_own_lists_of_nodes_fit_into_one_frame() -> None:
    nodes = tuple(f"ip-10-0-100-{number}.eu-central-1.compute.internal" for number in range(50))  # long names
    vips = tuple(GroupedVip(f"10.0.{n >> 8}.{n & 255}", (), 0, "", only_on=nodes) for n in range(10_000))
    messages.encode(DesiredState(1, (), grouped=GroupedVips(vips=vips)))  # raises if it is too long


async def test_messages_are_sent_in_the_order_of_the_calls() -> None:
    """The data plane must learn that its BPF program is not ready before a desired state gives it a VIP."""
    ours, theirs = trio.testing.memory_stream_pair()
    link = DataPlaneConnection(theirs)
    wait = ConnectionRules(ready=False, keeps=False, spreads=False)
    for message in (DesiredState(1, ()), wait, DesiredState(2, ())):
        link.send(message)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.send_waiting)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    expected = messages.encode(wait) + messages.encode(DesiredState(2, ()))  # state 2 has replaced state 1
    assert await ours.receive_some() == expected


async def test_no_message_for_a_peer_replaces_another() -> None:
    ours, theirs = trio.testing.memory_stream_pair()
    link, sent = DataPlaneConnection(theirs), [SendToPeer(name, b"list") for name in "bc"]
    for message in sent:
        link.send(message)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.send_waiting)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert await ours.receive_some() == b"".join(map(messages.encode, sent))
