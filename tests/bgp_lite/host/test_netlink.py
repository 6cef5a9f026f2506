"""Tests netlink dumps and acknowledged requests.  A socket pair plays the kernel; 20 is RTM_NEWADDR.

`encode` takes a message's type, flags and body.  `dump(socket, type, body, keep)` requests all objects of a
type, and `confirm` waits for the acknowledgement, an ERROR message whose 4-byte error number is 0.
"""

from __future__ import annotations

import errno
import socket
import struct

import pytest

from bgp_lite.host import netlink


def test_a_dump_keeps_only_the_chosen_messages() -> None:
    ours, kernel = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
    with ours, kernel:
        kernel.send(netlink.encode(20, 0, b"this") + netlink.encode(20, 0, b"that"))
        kernel.send(netlink.encode(netlink.DONE, 0, b""))
        found = netlink.dump(ours, 20, b"", lambda message: message.body == b"that")
    assert [message.body for message in found] == [b"that"]


def test_a_dump_that_the_kernel_aborts_is_an_error_but_that_of_a_missing_table_is_empty() -> None:
    ours, kernel = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
    with ours, kernel:
        kernel.send(netlink.encode(20, 0, b"half"))
        kernel.send(netlink.encode(netlink.DONE, 0, struct.pack("=i", -errno.EMSGSIZE)))
        with pytest.raises(OSError, match="too long"):
            netlink.dump(ours, 20, b"")
        kernel.send(netlink.encode(netlink.DONE, 0, struct.pack("=i", -errno.ENOENT)))
        assert netlink.dump(ours, 20, b"") == []


@pytest.mark.parametrize("size", [0, 3])
def test_a_truncated_error_is_no_acknowledgement(size: int) -> None:
    ours, kernel = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
    with ours, kernel:
        kernel.send(netlink.encode(netlink.ERROR, 0, bytes(size)))
        with pytest.raises(netlink.BadNetlink, match=f"error message of {size} bytes"):
            netlink.confirm(ours, netlink.encode(20, netlink.ACK, b""))
