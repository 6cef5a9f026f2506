"""Tests what hosts without the key, or with invalid data, can do to a member of a gossip cluster.

`with_drivers` runs a test with each named event loop.  `config(name)` has settings for a free port on
loopback, without encryption unless a `keyring` is given.  `open_cluster` opens members that have joined each
other; `join` returns how many members replied.  `PATIENCE` (60 s) is a timeout that only a failing test
reaches.  `tcp.exchange` sends one message and returns the reply; `Wire()` means no encryption.  On TCP, the
first byte is the type: 0x06 a member list (`PushPull`), 0x07 a compound, 0x09 compressed, and 0x0a encrypted,
with a length after it.
"""

import gc
import socket
import struct
import tracemalloc
from contextlib import AsyncExitStack, suppress

import anyio
import anyio.lowlevel
import pytest

from memberlist import DecodeError, Keyring, UserMessage
from memberlist.driver import tcp
from memberlist.wire import stream
from memberlist.wire.messages import Ack, Ping, PushPull
from memberlist.wire.packet import Wire
from tests.memberlist.drivers import open_member, with_drivers
from tests.memberlist.local_members import address_of, config, member_names, next_event, open_cluster
from tests.tools.waiting import PATIENCE, until


@with_drivers("trio", "asyncio")
async def test_invalid_packets_are_counted() -> None:
    async with open_cluster("a", "b", keyring=Keyring([bytes(32)])) as (a, b):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as stranger:
            for number in range(3000):
                stranger.sendto(bytes(number % 1400), a.address)
                if number % 100 == 0:
                    await anyio.lowlevel.checkpoint()
        inbox = a.events()
        b.send("a", b"still there?")
        with anyio.fail_after(PATIENCE):
            assert await next_event(inbox) == UserMessage(b"still there?")
        assert a.statistics().packets_dropped > 0
        await until(lambda: [node.reachable for node in b.members()] == [True, True])  # a and b itself


@with_drivers("trio", "asyncio")
async def test_idle_connections_keep_no_member_out() -> None:
    async with open_cluster("a", "b") as (a, b), AsyncExitStack() as idle:
        for _ in range(tcp.MAX_INBOUND + 10):  # above this limit, a new connection replaces the oldest
            await idle.enter_async_context(await anyio.connect_tcp(*a.address))
        inbox = a.events()
        b.send("a", b"hello")
        with anyio.fail_after(PATIENCE / 2):  # idle connections time out after `PATIENCE`
            assert await next_event(inbox) == UserMessage(b"hello")
            assert await b.join([address_of(a)]) == 1


@pytest.mark.parametrize(
    ("rubbish", "is_cut_off"),
    [
        (b"\xff" * 50, False),  # an unknown type
        (b"\x0a\x7f\xff\xff\xff", False),  # a length of 2 GiB
        (b"\x09\xc1", False),  # 0xc1 is no valid MessagePack
        (b"\x07\x01\x00\x01\x00", False),  # a compound is only valid over UDP
        (b"\x06\x83", True),  # the start of a map
        (b"", True),
    ],
)
@with_drivers("trio", "asyncio")
async def test_a_connection_with_invalid_data_is_closed(rubbish: bytes, is_cut_off: bool) -> None:
    async with open_member(config("a", tcp_timeout=2 * PATIENCE)) as a:  # so no timeout closes it
        with anyio.fail_after(PATIENCE):
            connection = await anyio.connect_tcp(*a.address)
            async with connection:
                await connection.send(rubbish)
                if is_cut_off:  # until the EOF, the bytes could still become a valid message
                    await connection.send_eof()
                async for _ in connection:
                    pass
            async with open_member(config("b")) as b:
                assert await b.join([address_of(a)]) == 1


@with_drivers("trio", "asyncio")
async def test_a_tcp_ping_is_answered_for_our_name_only() -> None:
    async with open_member(config("a")) as a:
        with anyio.fail_after(PATIENCE):
            answer = await tcp.exchange(a.address, Ping(7, "a"), Wire(), timeout=PATIENCE)
            assert answer == Ack(7)  # the ping's sequence number
            with pytest.raises(DecodeError, match="closed without an answer"):
                await tcp.exchange(a.address, Ping(7, "b"), Wire(), timeout=PATIENCE)


@with_drivers("trio", "asyncio")
async def test_a_request_for_members_adds_no_member() -> None:
    """A client that lists no members, not even itself, can read the member list without joining."""
    async with open_member(config("a")) as a:
        with anyio.fail_after(PATIENCE):
            answer = await tcp.exchange(a.address, PushPull(join=False, nodes=()), Wire(), timeout=PATIENCE)
        assert isinstance(answer, PushPull)
        assert [node.name for node in answer.nodes] == ["a"]
        assert member_names(a) == ["a"]


@with_drivers("trio", "asyncio")
async def test_a_host_without_the_key_takes_no_memory() -> None:
    """The host announces 20 MiB, and sends 1 MiB.  The member must see the wrong key in the first bytes."""
    junk = bytes(1 << 20)
    gc.collect()
    gc.disable()  # so that buffers in reference cycles would add up
    tracemalloc.start()
    try:
        async with open_member(config("a", keyring=Keyring([bytes(16)]))) as a:
            for _ in range(8):
                async with await anyio.connect_tcp(*a.address) as connection:
                    with suppress(anyio.BrokenResourceError, anyio.EndOfStream):
                        await connection.send(b"\x0a" + struct.pack("!I", stream.MAX_ENCRYPTED) + junk)
                        await connection.receive()
            assert tracemalloc.get_traced_memory()[1] < 4 * len(junk)  # the peak: half of what was sent
    finally:
        tracemalloc.stop()
        gc.enable()


@with_drivers("trio", "asyncio")
async def test_junk_connections_do_not_fill_the_log(caplog: pytest.LogCaptureFixture) -> None:
    """The same event is logged at most once in 10 s, and on a slow machine the test may take `PATIENCE`."""
    async with open_member(config("a")) as a:
        for _ in range(20):
            async with await anyio.connect_tcp(*a.address) as connection:
                await connection.send(b"junk")
                with suppress(anyio.BrokenResourceError, anyio.EndOfStream):
                    await connection.receive()
    assert 1 <= caplog.messages.count("stream_dropped") <= 1 + PATIENCE / 10
