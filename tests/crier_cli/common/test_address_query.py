"""Tests that the wait for an ARP reply can time out on a busy LAN. ../test_lan.py uses a real one."""

from __future__ import annotations

import socket

import trio

from crier.net.lan_client import receive


async def test_a_timeout_ends_the_wait_while_frames_keep_arriving() -> None:
    sender, receiver = socket.socketpair(type=socket.SOCK_DGRAM)
    with sender, receiver:
        receiver.setblocking(False)
        sender.send(b"first")
        sender.send(b"second")
        assert await receive(receiver) == b"first"
        with trio.move_on_after(0) as timeout:
            await receive(receiver)
        assert timeout.cancelled_caught
