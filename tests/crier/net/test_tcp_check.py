"""Tests `is_fin_acknowledged`, which finds a firewall that passes only the handshake of a connection.

It returns None if there is no connection at all.  The server listens on port 80 in a network namespace.
"""

from __future__ import annotations

import socket

import pytest
import trio

from crier.net.tcp_check import is_fin_acknowledged
from lab.host import netns, run_directory
from tests.tools.waiting import PATIENCE

pytestmark = pytest.mark.netns
ONLY_SYNS = "table inet wall { chain in { type filter hook input priority 0; tcp flags & syn == 0 drop; }; }"


@pytest.mark.parametrize(
    ("port", "has_firewall", "expected"), [(80, False, True), (80, True, False), (81, False, None)]
)
def test_a_handshake_does_not_show_that_the_next_packet_passes(
    port: int, has_firewall: bool, expected: bool | None
) -> None:
    with run_directory.create() as run:
        name = run.netns("node")
        netns.add(name)
        netns.ip(name, "link set lo up")
        if has_firewall:
            netns.nft(name, ONLY_SYNS)
        timeout = 1.0 if has_firewall else PATIENCE  # on the loopback, the handshake ends within `connect`
        with netns.inside(name, lambda: socket.create_server(("127.0.0.1", 80))):
            assert (
                netns.inside(name, lambda: trio.run(is_fin_acknowledged, "127.0.0.1", port, timeout))
                is expected
            )
