"""Tests requests for all objects of one kind."""

from __future__ import annotations

import socket

from bgp_lite.host import netlink


def test_a_dump_keeps_only_the_chosen_messages() -> None:
    ours, kernel = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
    with ours, kernel:
        kernel.send(netlink.encode(20, 0, b"this") + netlink.encode(20, 0, b"that"))
        kernel.send(netlink.encode(netlink.DONE, 0, b""))
        found = netlink.dump(ours, 20, b"", lambda message: message.body == b"that")
    assert [message.body for message in found] == [b"that"]
