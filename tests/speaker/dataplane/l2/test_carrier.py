"""Tests when an interface counts as lost, and when it counts again after its carrier has returned.

`update(links, now)` takes all present interfaces.  `have_all_failed(patterns, now)` is true if the node has
had such interfaces, and none of them works, by default for IPv4.  None stands for all that lead to a LAN, or
without any, for the tunnels.  A `Link` is (index, name, MAC address); `ndp` is false without a link-local
address, and `reach` says whether it leads to a LAN (the default), a tunnel or only pods.  A new interface
works at once, and one that returns after `SETTLE_TIME`, 1 s.  `next_deadline` is the end of that wait.
"""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address

import trio
from hypothesis import given
from hypothesis import strategies as st

from crier.net.rtnetlink import AddressSeen, LinkGone, LinkSeen
from memberlist import Config
from speaker.dataplane.dataplane import DataPlane
from speaker.dataplane.l2.carrier import IPV6, MAX_KNOWN, SETTLE_TIME, CarrierMonitor
from speaker.dataplane.l2.links import Excluded, Link
from speaker.dataplane.l2.topology import Reach
from speaker.dataplane.settings import DataPlaneSettings
from tests.speaker.dataplane.l2.link_tables import PERMANENT, link_seen

ETH0 = Link(2, "eth0", b"\2\0\0\0\0\1", arp=True, ndp=True, carrier=True)
ETH1 = Link(3, "eth1", b"\2\0\0\0\0\2", arp=True, ndp=True, carrier=True)
UNPLUGGED = replace(ETH0, carrier=False)


def test_an_interface_that_never_existed_does_not_count_as_lost() -> None:
    carrier = CarrierMonitor()
    assert not carrier.have_all_failed(None, 0.0)
    carrier.update([ETH0], 0.0)
    assert not carrier.have_all_failed(frozenset({"eth9"}), 0.0)


def test_an_interface_is_lost_without_carrier_and_when_removed() -> None:
    for links in ([UNPLUGGED, ETH1], [ETH1]):
        carrier = CarrierMonitor()
        carrier.update([ETH0, ETH1], 0.0)
        carrier.update(links, 5.0)
        assert carrier.have_all_failed(frozenset({"eth0"}), 5.0)
        assert not carrier.have_all_failed(None, 5.0), "there is another"
        assert not carrier.have_all_failed(frozenset({"eth0", "eth1"}), 5.0)
        assert carrier.have_all_failed(frozenset({"*0"}), 5.0)
        assert not carrier.have_all_failed(frozenset({"eth*"}), 5.0)


def test_an_interface_without_carrier_from_the_start_is_lost() -> None:
    carrier = CarrierMonitor()
    carrier.update([UNPLUGGED], 0.0)
    assert carrier.have_all_failed(None, 0.0)


def test_an_interface_that_returns_counts_only_after_it_has_worked_for_a_while() -> None:
    carrier = CarrierMonitor()
    carrier.update([ETH0], 0.0)
    carrier.update([UNPLUGGED], 1.0)
    carrier.update([ETH0], 2.0)
    assert carrier.have_all_failed(None, 2.5)
    carrier.update([UNPLUGGED], 2.6)
    carrier.update([ETH0], 2.8)
    assert carrier.next_deadline() == 2.8 + SETTLE_TIME
    assert carrier.have_all_failed(None, 3.5)
    assert not carrier.have_all_failed(None, 2.8 + SETTLE_TIME)
    carrier.update([ETH0], 2.8 + SETTLE_TIME)
    assert carrier.next_deadline() == float("inf")


def test_the_number_of_remembered_interfaces_is_bounded() -> None:
    carrier = CarrierMonitor()
    for number in range(3 * MAX_KNOWN):
        carrier.update([ETH0, replace(ETH1, name=f"pod{number}")], float(number))
    assert len(carrier._works_since) <= MAX_KNOWN
    carrier.update([], 1e6)  # eth0 counts as lost only if the removed pod interfaces have not displaced it
    assert carrier.have_all_failed(frozenset({"eth0"}), 1e6), "what stayed is not forgotten for what went"


@given(
    st.lists(st.tuples(st.floats(0, 3), st.sampled_from([(), (ETH0,), (UNPLUGGED,), (ETH0, ETH1), (ETH1,)])))
)
def test_the_deadline_is_the_time_at_which_the_result_changes(steps):
    """Without updates the result changes only at `next_deadline`, and only to "works"."""
    carrier, now = CarrierMonitor(), 0.0
    for wait, links in steps:
        now += wait
        carrier.update(links, now)
        before = carrier.have_all_failed(None, now)
        at = carrier.next_deadline()
        if at < float("inf"):
            assert carrier.have_all_failed(None, (now + at) / 2) == before or (now + at) / 2 == at
            assert before or not carrier.have_all_failed(None, at)
        else:
            assert carrier.have_all_failed(None, now + 1e6) == before


def test_without_a_link_local_address_an_interface_is_lost_for_ipv6_only() -> None:
    carrier = CarrierMonitor()
    carrier.update([replace(ETH0, ndp=False)], 0.0)
    assert not carrier.have_all_failed(None, 0.0)
    assert carrier.have_all_failed(None, 0.0, IPV6)
    carrier.update([ETH0], 5.0)
    assert carrier.next_deadline() == 5.0 + SETTLE_TIME
    assert not carrier.have_all_failed(None, 5.0 + SETTLE_TIME, IPV6)


def test_a_bridge_of_containers_replaces_no_interface() -> None:
    carrier, bridge = CarrierMonitor(), replace(ETH1, name="br-1", reach=Reach.PODS)
    carrier.update([ETH0, bridge], 0.0)
    carrier.update([UNPLUGGED, bridge], 1.0)
    assert carrier.have_all_failed(None, 1.0)
    assert not carrier.have_all_failed(frozenset({"br-1"}), 1.0), "unless an L2Advertisement names it"


def test_a_tunnel_replaces_no_cable() -> None:
    carrier, tunnel = CarrierMonitor(), replace(ETH1, name="vxlan7", reach=Reach.TUNNEL)
    carrier.update([UNPLUGGED, tunnel], 0.0)
    assert carrier.have_all_failed(None, 0.0)
    assert not carrier.have_all_failed(frozenset({"vxlan7"}), 0.0), "unless an L2Advertisement names it"


def test_a_tunnel_counts_on_a_node_that_has_nothing_else() -> None:
    carrier, tunnel = CarrierMonitor(), replace(ETH1, name="tap0", reach=Reach.TUNNEL)
    carrier.update([tunnel], 0.0)
    assert not carrier.have_all_failed(None, 0.0)
    carrier.update([], 1.0)
    assert carrier.have_all_failed(None, 1.0)


async def test_ipv6_returns_also_if_it_settles_while_the_speaker_handles_ipv4(autojump_clock, monkeypatch):
    """After `ip link set up`, the link-local address comes a moment later than the carrier."""
    plane = DataPlane(DataPlaneSettings("a"), Config.local(name="a"), Excluded(()))
    monkeypatch.setattr(plane.l2, "_open", lambda link: False)  # open no sockets

    def set_links_slowly(*_):
        autojump_clock.jump(0.002)  # IPv6 settles 1 ms after IPv4, and so during this call
        return []

    def report(*messages: LinkSeen | LinkGone | AddressSeen) -> None:
        for message in messages:
            plane.l2._table.handle(message)
        plane.l2.update_links()

    vip = ip_address("fd00::200").packed
    # Netlink messages: (interface index, address, flags, prefix length).  `link_seen()` is eth0, index 2.
    in_subnet = AddressSeen(2, ip_address("fd00::1").packed, PERMANENT, 64)
    link_local = AddressSeen(2, ip_address("fe80::1").packed, PERMANENT, 64)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(plane.run_timers)  # at each `next_deadline`, updates the links
        report(link_seen(), in_subnet, link_local)
        report(LinkGone(2))
        report(link_seen(), in_subnet)
        await trio.sleep(0.001)
        report(link_local)
        monkeypatch.setattr(plane.l2.layer2, "set_links", set_links_slowly)
        assert not plane.l2.subnets.has_working_interface(vip, None)  # in the VIP's subnet; any name
        await trio.sleep(2 * SETTLE_TIME)
        assert plane.l2.subnets.has_working_interface(vip, None)
        nursery.cancel_scope.cancel()
