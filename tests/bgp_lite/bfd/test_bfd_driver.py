"""Tests that the BFD driver returns a router's echo packets, on loopback, in trio and in asyncio.

It must return only those from its peer with TTL 255.  A lower TTL means that the packet was returned before.
"""

from __future__ import annotations

import random
import socket

import anyio
import pytest

from bgp_lite.bfd import sockets
from bgp_lite.bfd.driver import Driver, Peer, _ancillary
from bgp_lite.bfd.session import Profile
from tests.bgp_lite.loops import on_both_loops
from tests.tools.places import free_port
from tests.tools.waiting import PATIENCE


@on_both_loops
async def test_echo_packets_of_a_peer_are_returned_once(monkeypatch: pytest.MonkeyPatch) -> None:
    # BFD's two UDP ports, for control and for echo packets, may be in use on this machine.
    for name in ("SINGLE_HOP", "ECHO"):
        monkeypatch.setattr(sockets, name, free_port())
    driver = Driver(rng=random.Random(1))
    async with anyio.create_task_group() as tasks:
        await tasks.start(driver.run)
        driver.add(Peer("127.0.0.2", local="127.0.0.1"), Profile(echo_interval=0.05), lambda _: None)
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as peer, other_host() as other:
            peer.bind(("127.0.0.2", 0))
            peer.setsockopt(socket.IPPROTO_IP, sockets.IP_RECVTTL, 1)
            for sock, ttl, data in ((other, 255, b"other"), (peer, 254, b"returned"), (peer, 255, b"echo")):
                sock.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, ttl)
                sock.sendto(data, ("127.0.0.1", sockets.ECHO))
            with anyio.fail_after(PATIENCE):
                await anyio.wait_readable(peer)
            data, ancillary, _, _ = peer.recvmsg(100, 100)
            # `_ancillary` reads the packet's TTL, which is 254 on the way back.
            assert (data, _ancillary(ancillary)[0]) == (b"echo", sockets.RETURNED_TTL)
            with pytest.raises(BlockingIOError):
                other.recv(100)
        tasks.cancel_scope.cancel()


def other_host() -> socket.socket:
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    sock.bind(("127.0.0.3", 0))
    return sock
