"""Tests that a process with spares opens no further packet socket, with real frames between two hosts."""

from __future__ import annotations

import socket
from contextlib import closing
from ipaddress import ip_address

import pytest
import trio

from crier.net import bpf, packet_sockets
from crier.net.lan_client import AddressQuery
from lab.host import netns
from tests.speaker.lan import lan
from tests.tools.waiting import PATIENCE, wait_until

pytestmark = pytest.mark.netns


def test_one_spare_serves_both_ip_versions_in_turn_and_listens_to_no_lan_in_between(monkeypatch):
    monkeypatch.setattr(packet_sockets, "MAX_SPARES", 1)
    monkeypatch.setattr(packet_sockets, "_spares", None)

    async def resolve(address):
        with closing(AddressQuery("eth0", ip_address(address))) as query, trio.fail_after(PATIENCE):
            query.send()
            query.send()  # the second reply stays unread
            return query.mac.hex(":"), await query.receive()

    with lan(["node", "peer"]) as (node, peer):
        netns.inside(node.namespace, packet_sockets.keep_spares)
        with packet_sockets._spares[0] as spare:
            monkeypatch.setattr(bpf, "open_unbound_socket", lambda: pytest.fail("a new socket"))
            for address in (peer.ipv4, peer.ipv6, peer.ipv4):
                macs = netns.inside(node.namespace, lambda address=address: trio.run(resolve, address))
                assert macs == (node.mac(), peer.mac())
                wait_until(lambda: list(packet_sockets._spares) == [spare])
                assert spare.getsockname()[0] == "lo"
                with pytest.raises(BlockingIOError):
                    spare.recv(1, socket.MSG_DONTWAIT)
