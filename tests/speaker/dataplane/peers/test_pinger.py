"""Tests how the replies of one node are counted.  It is on two LANs, and gossips through a router."""

import pytest

from speaker.dataplane.peers.pinger import (
    FIRST_PINGS,
    MAX_LOST_PINGS,
    PORT_TEST_INTERVAL,
    ROUTED,
    Pinger,
    PingReply,
    Target,
)

ETH0, ETH1, GOSSIP = Target(b"lan0", b"mac-0"), Target(b"lan1", b"mac-1"), Target(b"goss", b"")
INTERFACES = {ETH0: "eth0", ETH1: "eth1", GOSSIP: ROUTED}


def start(gossip_address=GOSSIP.address):
    return Pinger.start((ETH0, ETH1), gossip_address, 0.0)


def ping(pinger, count, *replying):
    """Send pings one second apart, the first at 1 s."""
    for _ in range(count):
        pinger.count_ping(pinger.pings + 1.0)
        for target in replying:
            pinger.handle_reply(target, INTERFACES.get(target, "eth0"), PingReply.ECHO)


@pytest.mark.parametrize(
    ("address", "is_link_local"),
    [(b"\xfe\x80" + bytes(14), True), (bytes(16), False), (b"\xfe\x80\0\1", False)],
)
def test_only_an_ipv6_address_is_link_local(address, is_link_local):
    assert Target(address, b"").is_link_local == is_link_local


@pytest.mark.parametrize(
    ("before", "after", "is_alive", "is_silent", "heard_at", "reached_at"),
    [
        pytest.param((ETH0, ETH1, GOSSIP), (ETH0, ETH1, GOSSIP), True, False, 20, 20, id="works"),
        pytest.param((ETH0, ETH1, GOSSIP), (ETH0, GOSSIP), False, True, 20, 11, id="loses one LAN"),
        pytest.param((ETH0, ETH1, GOSSIP), (ETH0, ETH1), True, True, 11, 11, id="loses gossip's network"),
        pytest.param((ETH0, GOSSIP), (ETH0, GOSSIP), True, False, 20, 20, id="one LAN is filtered"),
        pytest.param((GOSSIP,), (GOSSIP,), False, False, 20, 20, id="is behind a router"),
    ],
)
def test_only_networks_that_have_replied_can_fall_silent(
    before, after, is_alive, is_silent, heard_at, reached_at
):
    pinger = start()
    ping(pinger, 10, *before)
    ping(pinger, 10, *after)
    assert (pinger.is_alive, pinger.is_silent) == (is_alive, is_silent)
    assert (pinger.heard_at, pinger.reached_at) == (heard_at, reached_at)


@pytest.mark.parametrize(("replies", "tolerated"), [(0, FIRST_PINGS), (1, MAX_LOST_PINGS)])
def test_a_node_that_has_replied_may_lose_more_pings(replies, tolerated):
    pinger = start()
    ping(pinger, replies, ETH0, GOSSIP)
    ping(pinger, tolerated)
    assert not pinger.is_silent
    ping(pinger, 1)
    assert pinger.is_silent


@pytest.mark.parametrize(("replying", "is_silent"), [(ETH0, False), (Target(b"else", b"mac-x"), True)])
def test_any_own_address_speaks_for_a_node_that_gossip_does_not_know(replying, is_silent):
    pinger = start(gossip_address=b"")
    ping(pinger, 10, replying)
    assert pinger.is_silent == is_silent


def test_the_port_is_tested_until_its_first_reply_which_then_stays():
    pinger = start()
    pinger.handle_reply(GOSSIP, ROUTED, PingReply.PORT_OPEN)  # from before the speaker has vanished
    times = (0.0, PORT_TEST_INTERVAL / 2, PORT_TEST_INTERVAL)
    assert [pinger.take_port_test(now) for now in times] == [True, False, True]
    for reply in (PingReply.ECHO, PingReply.PORT_CLOSED, PingReply.PORT_OPEN):
        pinger.handle_reply(GOSSIP, ROUTED, reply)
    assert (pinger.port_reply, pinger.take_port_test(10.0)) == (PingReply.PORT_CLOSED, False)


def test_a_node_is_not_alive_before_its_first_reply_on_a_lan():
    pinger = start()
    ping(pinger, 1, GOSSIP)
    assert not pinger.is_alive
