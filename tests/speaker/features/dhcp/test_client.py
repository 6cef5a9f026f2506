"""Runs the DHCP client against scripted servers on a simulated clock.

The client holds leases for VIPs.  A `WantedLease` is the controller's order: (pool, client, Service, made-up
MAC address, host name, revision).  Its `Grant` is (address, server, seconds).  A held lease is renewed by a
REQUEST without a server, then by one that names it, and only then by a DISCOVER.
"""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network
from itertools import pairwise
from random import Random

import pytest
from msgspec.structs import replace

from crier.kube.model.dynamic_pools import Grant, WantedLease
from speaker.features.dhcp.client import MESSAGE_INTERVAL, DhcpClient
from speaker.features.dhcp.lease import MAX_RENEWAL_INTERVAL, NO_REPLY
from speaker.features.dhcp.messages import MessageType, Reply

DISCOVER, OFFER, REQUEST, DECLINE, ACK, NAK, RELEASE = MessageType
SERVER, OURS, OTHER = (IPv4Address(f"192.0.2.{number}") for number in (1, 50, 60))
NEW = WantedLease("home", "default/web", "default/web", "02:00:00:00:00:01", "web-default-crier", 1)
HELD = replace(NEW, grant=Grant(OURS, SERVER, 3600))


def server(offers, *, otherwise=None):
    """Return a server that grants one address, and replies with `otherwise` to requests for another."""

    def reply(message):
        if message.type is DISCOVER:
            return OFFER, offers
        if message.type is REQUEST and message.address == offers:
            return ACK, offers
        return (otherwise, IPv4Address(0)) if otherwise and message.type is REQUEST else None

    return reply


def silence(_):
    return None


class Lan:
    def __init__(self, *wanted):
        self.client, self.now, self.sent = DhcpClient(Random(1)), 0.0, []
        self.client.subnets = (IPv4Network("192.0.2.0/24"),)
        self.client.set_wanted(wanted, self.now)
        self.lease = next(iter(self.client.leases.values()))

    def run(self, seconds, respond, *, xid_error=0):
        """Let time pass, and return the types of the messages sent."""
        end, first = self.now + seconds, len(self.sent)
        while (at := max(self.client.next_deadline, self.now)) <= end:
            self.now = at
            if message := self.client.next_message(at):
                self.sent.append((at, message))
                if reply := respond(message):
                    xid = message.xid + xid_error
                    self.client.handle_reply(Reply(reply[0], xid, message.chaddr, reply[1], SERVER, 3600), at)
        self.now = end
        return [message.type for _, message in self.sent[first:]]


def test_a_new_lease_is_requested_and_then_renewed_without_naming_the_server():
    lan = Lan(NEW)
    assert lan.run(MAX_RENEWAL_INTERVAL + 1, server(OURS)) == [DISCOVER, REQUEST, REQUEST]
    assert [message.server for _, message in lan.sent] == [None, SERVER, None]
    assert (lan.lease.grant, lan.lease.problem) == (HELD.grant, "")


def test_without_a_server_the_address_stays_beyond_its_expiry():
    lan = Lan(HELD)
    lan.run(7200, silence)
    assert (lan.lease.grant, lan.lease.problem) == (HELD.grant, NO_REPLY)
    lan.run(60, server(OURS))
    assert lan.lease.problem == ""


def test_after_a_nak_the_address_is_requested_from_its_server_before_any_discover():
    lan = Lan(HELD)
    assert lan.run(10, lambda message: (ACK if message.server else NAK, OURS)) == [REQUEST, REQUEST]
    assert lan.lease.problem == ""


def test_a_refused_address_is_replaced():
    lan = Lan(HELD)
    assert lan.run(10, server(OTHER, otherwise=NAK)) == [REQUEST, REQUEST, DISCOVER, REQUEST]
    assert lan.lease.grant.address == OTHER


def test_without_a_nak_another_address_is_accepted_only_after_the_expiry():
    lan = Lan(HELD)
    lan.run(3500, server(OTHER))
    assert lan.lease.grant == HELD.grant
    assert lan.lease.problem == f"the DHCP server {SERVER} offers {OTHER} instead"
    lan.run(200, server(OTHER))
    assert lan.lease.grant.address == OTHER


def test_a_nak_for_an_offer_does_not_refuse_the_present_address():
    def offer_and_take_back(message):
        if message.type is DISCOVER:
            return OFFER, OURS
        return (NAK, IPv4Address(0)) if lan.sent[-2:][0][1].type is DISCOVER else None

    lan = Lan(HELD)
    lan.run(60, offer_and_take_back)
    assert lan.lease.problem == f"the DHCP server {SERVER} refuses {OURS}"
    assert lan.lease.holds(OURS)


def test_a_server_that_returns_during_a_discover_does_not_move_an_expired_lease():
    lan = Lan(HELD)
    lan.run(7200, silence)
    while lan.run(1, silence) != [DISCOVER] or lan.sent[-2][1].type is DISCOVER:
        pass
    lan.run(60, lambda message: (OFFER, OTHER) if message.type is DISCOVER else (ACK, message.address))
    assert (lan.lease.grant, lan.lease.problem) == (HELD.grant, "")


@pytest.mark.parametrize("offered", ["0.0.0.0", "192.0.2.1", "192.0.2.255", "198.51.100.7"])  # .1: the server
def test_an_unusable_offer_is_ignored(offered):
    lan = Lan(NEW)
    assert set(lan.run(20, server(IPv4Address(offered)))) == {DISCOVER}
    assert "no usable address" in lan.lease.problem


def test_a_reply_to_another_transaction_is_ignored():
    assert set(Lan(NEW).run(20, server(OURS), xid_error=1)) == {DISCOVER}


def test_the_controller_orders_decline_and_release():
    lan = Lan(HELD)
    lan.client.set_wanted([replace(HELD, revision=2, declined=HELD.grant)], lan.now)
    assert lan.run(20, server(OTHER)) == [DECLINE, DISCOVER, REQUEST]
    lan.client.set_wanted([replace(HELD, revision=3, is_released=True)], lan.now)
    assert lan.run(1000, server(OTHER)) == [RELEASE, RELEASE]  # no server confirms it, so it is repeated
    assert lan.sent[-1][1].address == OTHER


def test_a_new_lease_does_not_take_the_address_of_one_that_the_server_has_forgotten():
    lan = Lan(HELD)
    lan.run(10, server(OURS))
    lan.client.set_wanted([HELD, replace(NEW, mac="02:00:00:00:00:02")], lan.now)
    assert lan.run(1, server(OURS)) == [DISCOVER, REQUEST]
    assert lan.sent[-1][1].chaddr == HELD.chaddr


def test_many_leases_are_requested_one_after_the_other():
    lan = Lan(*(replace(NEW, mac=f"02:00:00:00:00:{number:02x}") for number in range(32)))
    lan.run(20, lambda message: server(OURS + message.chaddr[-1])(message))
    assert all(lease.grant for lease in lan.client.leases.values())
    assert min(after - before for (before, _), (after, _) in pairwise(lan.sent)) == pytest.approx(
        MESSAGE_INTERVAL
    )
