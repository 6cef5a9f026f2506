"""Tests the options of a member's sockets.

`bind_sockets` opens the UDP socket and the TCP listener, and `tcp_socket` an outgoing connection.
"""

import socket

import pytest

from memberlist.driver.opening import bind_sockets
from memberlist.driver.sockets import CLASS_SELECTOR_6, PRIORITY, tcp_socket


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_all_sockets_have_the_dscp_and_the_priority_of_network_control(host: str) -> None:
    """Otherwise, answers that wait behind downloads for 70 ms make a member unreachable."""
    udp, listening = bind_sockets((host, 0))
    options = (socket.IPPROTO_IPV6, socket.IPV6_TCLASS) if ":" in host else (socket.IPPROTO_IP, socket.IP_TOS)
    for opened in (udp, listening, tcp_socket((host, 1))):
        with opened:
            assert opened.getsockopt(*options) == CLASS_SELECTOR_6
            assert opened.getsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY) == PRIORITY
