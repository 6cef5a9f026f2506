"""Tests the idle TCP connections with which a member notices at once that a peer's process has ended.

`Connections.keep` and `tcp.keep_connection` open them, and call back with True when one is open and with
False when it has ended.  Each begins with a ping and its ack.  A listener holds at most `MAX_HELD_OPEN` of
them, and closes further ones after the ack; `keep_connection` then returns False without calling back.  A
*watcher* is the member that opens one.  `Wire()` means no encryption.
"""

import socket
from pathlib import Path

import trio

from memberlist import open_member
from memberlist.driver import tcp
from memberlist.driver.connections import Connections
from memberlist.wire.messages import Ack, Address, Ping, StreamMessage
from memberlist.wire.packet import Wire
from tests.memberlist.local_members import config
from tests.tools.waiting import PATIENCE


def reply_with_ack(message: StreamMessage) -> StreamMessage:
    assert isinstance(message, Ping)
    return Ack(message.seq_no)


async def test_the_end_of_a_process_is_reported() -> None:
    send, receive = trio.open_memory_channel[tuple[Address, bool]](10)
    listening = socket.create_server(("127.0.0.1", 0))
    listening.setblocking(False)
    listener = tcp.Listener(listening, Wire(), timeout=PATIENCE, serve=reply_with_ack)
    with trio.fail_after(PATIENCE), listening:
        async with trio.open_nursery() as watcher_tasks:
            async with trio.open_nursery() as peer_tasks:
                peer_tasks.start_soon(listener.run)
                connections = Connections(
                    watcher_tasks, Wire(), PATIENCE, lambda *change: send.send_nowait(change)
                )
                connections.keep([listening.getsockname()])
                assert await receive.receive() == (listening.getsockname(), True)
                peer_tasks.cancel_scope.cancel()  # closes all connections, as the kernel does for a process
            assert await receive.receive() == (listening.getsockname(), False)
            watcher_tasks.cancel_scope.cancel()


async def test_further_connections_do_not_end_the_first_ones() -> None:
    """If gossip is not encrypted, any host can open them.  The first ones may belong to watchers."""
    send, receive = trio.open_memory_channel[tuple[int, bool]](2 * tcp.MAX_HELD_OPEN)
    with trio.fail_after(PATIENCE):
        async with open_member(config("a")) as member, trio.open_nursery() as nursery:

            async def connect(number: int) -> None:
                def changed(is_open: bool) -> None:
                    send.send_nowait((number, is_open))

                changed(await tcp.keep_connection(member.address, Wire(), changed, timeout=PATIENCE))

            for number in range(tcp.MAX_HELD_OPEN):
                nursery.start_soon(connect, number)
            for _ in range(tcp.MAX_HELD_OPEN):
                assert (await receive.receive())[1]
            nursery.start_soon(connect, tcp.MAX_HELD_OPEN)
            assert await receive.receive() == (tcp.MAX_HELD_OPEN, False)
            nursery.cancel_scope.cancel()


async def test_an_idle_connection_has_tcp_keepalive() -> None:
    """A peer whose host has lost power does not close its connection."""
    with trio.fail_after(PATIENCE):
        async with open_member(config("a")) as member, trio.open_nursery() as nursery:
            is_open = trio.Event()

            async def connect() -> None:
                await tcp.keep_connection(member.address, Wire(), lambda _: is_open.set(), timeout=PATIENCE)

            nursery.start_soon(connect)
            await is_open.wait()
            assert timer_of(member.address[1]) == "02", "keepalive, see proc_net_tcp.txt of the kernel"
            nursery.cancel_scope.cancel()


def timer_of(port: int) -> str:
    """Return the timer of the inbound connection to this port."""
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
    # Columns 1, 3 and 5 are the local address, the state (01 is established), and the timer.
    return next(row[5][:2] for row in rows if row[1].endswith(f":{port:04X}") and row[3] == "01")
