"""Tests the command's own ARP and NDP requests, with real frames between three hosts."""

from __future__ import annotations

import pytest
import trio

from crier.net import lan_client
from crier_cli.common.address_query import resolve
from lab.host import netns
from tests.speaker.lan import lan

pytestmark = pytest.mark.netns


def test_a_host_that_replies_only_after_the_owner_is_found(monkeypatch):
    decode, joined = lan_client.decode_owner, []
    with lan(["client", "owner", "slow"]) as (client, owner, slow):

        def let_slow_host_join(frame, address):
            if not joined:
                joined.append(netns.ip(slow.namespace, f"address add {owner.ipv4}/32 dev eth0"))
            return decode(frame, address)

        monkeypatch.setattr(lan_client, "decode_owner", let_slow_host_join)
        macs = netns.inside(client.namespace, lambda: trio.run(resolve, "eth0", owner.ipv4)).macs
        assert macs == tuple(sorted((owner.mac(), slow.mac())))
