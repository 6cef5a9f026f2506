"""Tests the driver and the listener with connections on loopback, in trio and in asyncio.

A `Driver` does the I/O of one BGP session, and a `Listener` hands it the connections that a router opens.
The test plays the router with `Peer`, and sends `ROUTER_OPEN` (AS 65000).  `PATIENCE` is a timeout that only
a failing test reaches.  `Notification` takes code (1: bad header, 6: Cease), subcode and data.  The session's
`rib` has its routes, each with a `Path` of attributes; `send_changes` sends the edits of the `rib`.
"""

from __future__ import annotations

import random
import socket
from dataclasses import replace
from functools import partial

import anyio

from bgp_lite.config import PeerConfig
from bgp_lite.driver.connection import Connection, connect
from bgp_lite.driver.listener import Listener
from bgp_lite.driver.peer import Driver
from bgp_lite.errors import Cease
from bgp_lite.fsm import State
from bgp_lite.prefix import parse_prefix
from bgp_lite.session import Changed, Session
from bgp_lite.wire.attributes import GRACEFUL_SHUTDOWN, Attribute, Path
from bgp_lite.wire.codec import Framer, decode, encode
from bgp_lite.wire.messages import Keepalive, Notification, Open, Update
from tests.bgp_lite.loops import on_both_loops
from tests.bgp_lite.simulated_router import HIGHER_ID, ROUTER_OPEN
from tests.tools.waiting import PATIENCE, until


async def dial_loopback(port: int) -> Connection:
    sock = socket.socket()
    sock.setblocking(False)
    await connect(sock, ("127.0.0.1", port))
    return Connection(sock)


async def accept(server: socket.socket) -> Connection:
    await anyio.wait_readable(server)
    return Connection(server.accept()[0])


class Peer:
    """The router's end of one connection.  `receive` skips messages of other types."""

    def __init__(self, stream: Connection) -> None:
        self.stream, self._framer = stream, Framer()

    async def receive(self, kind: type[object]) -> object:
        while True:
            while frame := self._framer.next_frame():
                message = decode(*frame)
                if isinstance(message, kind):
                    return message
            data = await self.stream.receive(65536)
            assert data, f"closed while a {kind.__name__} was awaited"
            self._framer.feed(data)

    async def send(self, *messages: Open | Keepalive) -> None:
        await self.stream.send(b"".join(map(encode, messages)))


class OurEnd:
    """A driver, and a method that waits until its session has a certain state."""

    def __init__(self, config: PeerConfig) -> None:
        self.session = Session(config, rng=random.Random(1))
        self.driver = Driver(self.session, self._changed)
        self.states: list[State] = []

    def _changed(self, change: Changed) -> None:
        self.states.append(change.new)

    async def reach(self, state: State) -> None:
        await until(lambda: self.session.state, lambda current: current is state)


@on_both_loops
async def test_the_peer_opens_a_passive_session_twice() -> None:
    config = PeerConfig(peer="127.0.0.1", local_as=65001, peer_as=65000, router_id="10.0.0.2", passive=True)
    our_end, listener = OurEnd(config), Listener(port=0, address="127.0.0.1")
    driver = our_end.driver
    driver.session.rib.announce(parse_prefix("203.0.113.1"), Path())
    listener.add(driver)
    (port,) = listener.ports
    async with anyio.create_task_group() as tasks:
        await tasks.start(listener.run)
        tasks.start_soon(driver.run)
        for _ in range(2):
            await our_end.reach(State.ACTIVE)
            with anyio.fail_after(PATIENCE):
                peer = Peer(await dial_loopback(port))
                await peer.send(ROUTER_OPEN)
                await peer.receive(Open)
                await peer.receive(Keepalive)
                await peer.send(Keepalive())
                update = await peer.receive(Update)
            assert isinstance(update, Update)
            assert [str(each) for each in update.announced] == ["203.0.113.1/32"]
            assert driver.peer_address == "127.0.0.1"
            peer.stream.close()
        await our_end.reach(State.ACTIVE)
        tasks.cancel_scope.cancel()
    assert our_end.states.count(State.ESTABLISHED) == 2


@on_both_loops
async def test_both_connect_at_once_and_one_connection_stays() -> None:
    """The peer has the higher router ID, so its connection is kept."""
    theirs = replace(ROUTER_OPEN, router_id=HIGHER_ID)
    server = socket.create_server(("127.0.0.1", 0))
    config = PeerConfig(
        peer="127.0.0.1",
        port=server.getsockname()[1],
        local_as=65001,
        peer_as=65000,
        router_id="10.0.0.2",
    )
    our_end, listener = OurEnd(config), Listener(port=0, address="127.0.0.1")
    driver = our_end.driver
    listener.add(driver)
    async with anyio.create_task_group() as tasks:
        await tasks.start(listener.run)
        tasks.start_soon(driver.run)
        with anyio.fail_after(PATIENCE):
            our_connection = Peer(await accept(server))
            await our_connection.receive(Open)
            their_connection = Peer(await dial_loopback(listener.ports[0]))
            await their_connection.send(theirs)
            cease = await our_connection.receive(Notification)
            await their_connection.receive(Keepalive)
            await their_connection.send(Keepalive())
            our_connection.stream.close()
            await our_end.reach(State.ESTABLISHED)
            await their_connection.receive(Update)  # end-of-RIB
            await driver.stop(Cease.ADMIN_SHUTDOWN, "enough")
            bye = await their_connection.receive(Notification)
            their_connection.stream.close()
        tasks.cancel_scope.cancel()
    assert cease == Notification(6, Cease.COLLISION)
    assert bye == Notification(6, Cease.ADMIN_SHUTDOWN, b"\x06enough")  # the text follows its length
    server.close()


@on_both_loops
async def test_unknown_peers_are_disconnected_and_invalid_messages_answered() -> None:
    config = PeerConfig(peer="127.0.0.1", local_as=65001, peer_as=65000, router_id="10.0.0.2", passive=True)
    driver = Driver(Session(config, rng=random.Random(1)), lambda _: None)
    listener = Listener(port=0, address="127.0.0.1")
    listener.add(driver)
    port = listener.ports[0]
    async with anyio.create_task_group() as tasks:
        await tasks.start(listener.run)
        tasks.start_soon(driver.run)
        with anyio.fail_after(PATIENCE):
            invalid_peer = Peer(await dial_loopback(port))
            await invalid_peer.stream.send(b"GET / HTTP/1.1\r\n\r\n")
            assert await invalid_peer.receive(Notification) == Notification(1, 1)
            invalid_peer.stream.close()
            # 127.0.0.2 is not the configured peer.
            with socket.socket() as raw:
                raw.bind(("127.0.0.2", 0))
                raw.connect(("127.0.0.1", port))
                assert await Connection(raw).receive(1) == b""
        tasks.cancel_scope.cancel()


@on_both_loops
async def test_a_planned_end_drains_withdraws_and_sends_cease() -> None:
    """The routes change during the drain, and a second `stop` with a shorter time ends the drain early."""
    server = socket.create_server(("127.0.0.1", 0))
    port = server.getsockname()[1]
    config = PeerConfig(peer="127.0.0.1", port=port, local_as=65001, peer_as=65000, router_id="10.0.0.2")
    our_end = OurEnd(config)
    prefix, failed = parse_prefix("203.0.113.1"), parse_prefix("203.0.113.2")
    rib = our_end.session.rib
    rib.replace(dict.fromkeys((prefix, failed), Path()))
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(our_end.driver.run)
        with anyio.fail_after(PATIENCE):
            peer = Peer(await accept(server))
            await peer.send(ROUTER_OPEN, Keepalive())
            announced = await peer.receive(Update)
            await peer.receive(Update)  # end-of-RIB for IPv4 and for IPv6
            await peer.receive(Update)
            # For `graceful` seconds, the routes are "drained": sent with the community GRACEFUL_SHUTDOWN.
            tasks.start_soon(partial(our_end.driver.stop, Cease.ADMIN_SHUTDOWN, "bye", graceful=100))
            drained = await peer.receive(Update)
            rib.withdraw(failed)
            rib.announce(prefix, Path())  # sends nothing: the route stays drained
            our_end.driver.send_changes()
            withdrawn_early = await peer.receive(Update)
            tasks.start_soon(partial(our_end.driver.stop, Cease.ADMIN_SHUTDOWN, "bye", graceful=0.001))
            withdrawn = await peer.receive(Update)
            assert await peer.receive(Notification) == Notification(6, Cease.ADMIN_SHUTDOWN, b"\x03bye")
            peer.stream.close()
            await our_end.reach(State.IDLE)
        tasks.cancel_scope.cancel()
    server.close()
    assert isinstance(announced, Update)
    assert isinstance(drained, Update)
    assert isinstance(withdrawn, Update)
    assert announced.announced == drained.announced == (prefix, failed)
    assert withdrawn_early == Update(withdrawn=(failed,))
    assert withdrawn == Update(withdrawn=(prefix,))
    communities = [each.value for each in drained.attributes if each.type == Attribute.COMMUNITIES]
    assert communities == [GRACEFUL_SHUTDOWN.to_bytes(4)]
    assert rib.wanted == {prefix: Path()}, "what is wanted outlives the session"  # for a next start
