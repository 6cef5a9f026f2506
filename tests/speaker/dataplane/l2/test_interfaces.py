"""Tests interfaces that are selected, removed and added again, on a LAN of network namespaces.

`lan` makes network namespaces on a bridge, and `dataplane` runs the real program in one of them.
`set_vips(*vips("a"))` gives it the VIPs `V4` and `V6` with the candidate a.  `vip` and `events` return its
reports.  `arping` asks once and `wait_for_arp` until a host replies; both return the MAC addresses.
`ndisc6` and `wait_for_ndp` do so for IPv6.  `ALL_GRATUITOUS` is an ARP request and reply, and an NA.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.speaker.dataplane.on_lan import (
    ALL_GRATUITOUS,
    V4,
    V6,
    arping,
    ndisc6,
    vips,
    wait_for_arp,
    wait_for_gratuitous,
    wait_for_ndp,
)
from tests.speaker.lan import lan
from tests.speaker.running import dataplane
from tests.tools.waiting import wait_until

pytestmark = [pytest.mark.netns, pytest.mark.system]


def test_a_changed_list_of_interfaces_moves_the_replies(tmp_path: Path) -> None:
    """Each listed interface responds, although only eth0 has an address in the VIPs' subnets."""
    with lan(["client", "a"]) as (client, a):
        a.attach("eth1", mac="02:00:00:00:0a:01")
        macs = {"eth0": a.mac("eth0"), "eth1": a.mac("eth1")}
        with dataplane(a, tmp_path / "a") as running:
            # None: only the interface in the subnet
            for wanted in (["eth0"], ["eth1"], ["eth0", "eth1"], ["bogus0"], ["bogus0", "eth1"], None):
                names = [name for name in macs if name in (wanted or ["eth0"])]
                running.set_vips(*vips("a", interfaces=wanted))
                wait_until(lambda: running.vip(V4).get("interfaces") == names)  # noqa: B023
                wait_until(lambda: running.vip(V6).get("interfaces") == names)  # noqa: B023
                assert wait_for_arp(client, answers=len(names)) == {macs[name] for name in names}
                assert set(filter(None, [ndisc6(client)])) <= {macs[name] for name in names}
                assert running.vip(V4)["missing_interfaces"] is (not names)


def test_a_removed_interface_responds_again_after_its_return(tmp_path: Path) -> None:
    with lan(["client", "a"]) as (client, a):
        a.attach("eth1", mac="02:00:00:00:0a:01")
        with dataplane(a, tmp_path / "a") as running:
            running.set_vips(*vips("a", interfaces=["eth1"]))
            wait_until(lambda: running.vip(V6).get("interfaces") == ["eth1"])
            a.ip("link", "delete", "eth1")
            wait_until(lambda: running.events("interface_removed"))
            assert arping(client) == set()
            with client.packet_socket() as sock:
                a.attach("eth1", mac="02:00:00:00:0a:02")
                assert wait_for_gratuitous(sock, "02:00:00:00:0a:02") == ALL_GRATUITOUS
            assert wait_for_arp(client) == {"02:00:00:00:0a:02"}
            assert wait_for_ndp(client) == "02:00:00:00:0a:02"

            a.ip("-6", "address", "flush", "dev", "eth1")
            wait_until(lambda: not running.vip(V6)["interfaces"])  # no NDP without a link-local address
            assert wait_for_arp(client) == {"02:00:00:00:0a:02"}
            a.ip("address", "add", "fe80::a/64", "dev", "eth1", "nodad")
            wait_until(lambda: running.vip(V6)["interfaces"] == ["eth1"])
            assert wait_for_ndp(client) == "02:00:00:00:0a:02"
