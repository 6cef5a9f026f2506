"""Runs the DHCP client, which holds leases for VIPs, against scripted servers on a simulated clock.

A `WantedLease` is the controller's order: (pool, client, Service, made-up MAC address, host name, revision).
Its `Grant` is (address, server, seconds).  A lease's `problem` is None during its first attempt, and "" after
a success.  It `holds` its address unless that was refused or released.
"""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network
from itertools import pairwise
from math import ceil
from random import Random

import pytest
from msgspec.structs import replace

from crier.kube.model.dynamic_pools import Grant, WantedLease
from speaker.features.dhcp.client import MESSAGE_INTERVAL, DhcpClient
from speaker.features.dhcp.lease import (
    MAX_RENEWAL_INTERVAL,
    MAX_RETRY_DELAY,
    NO_REPLY,
    REPLY_TIMEOUT,
    TRANSMISSIONS,
)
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
    lan.run(60, server(OURS))  # long enough for the next attempt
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
        requests_the_offer = [each.type for _, each in lan.sent[-2:]] == [DISCOVER, REQUEST]
        return (NAK, IPv4Address(0)) if requests_the_offer else None  # ignores renewals

    lan = Lan(HELD)
    lan.run(60, offer_and_take_back)
    assert lan.lease.problem == f"the DHCP server {SERVER} refuses {OURS}"
    assert lan.lease.holds(OURS)


def test_a_server_that_returns_during_a_discover_does_not_move_an_expired_lease():
    lan = Lan(HELD)
    lan.run(7200, silence)
    while [each.type for _, each in lan.sent[-2:]] != [REQUEST, DISCOVER]:
        lan.run(1, silence)
        assert lan.now < 7300
    # The server has missed this attempt's REQUESTs.  So the lease skips its offer, and requests `OURS` again.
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
    lan.client.set_wanted([replace(HELD, revision=2, declined=HELD.grant)], lan.now)  # another host has it
    assert lan.run(20, server(OTHER)) == [DECLINE, DISCOVER, REQUEST]
    lan.client.set_wanted([replace(HELD, revision=3, is_released=True)], lan.now)
    assert lan.run(1000, server(OTHER)) == [RELEASE, RELEASE]  # no server confirms it, so it is repeated
    assert lan.sent[-1][1].address == OTHER


def test_a_new_lease_does_not_take_the_address_of_one_that_the_server_has_forgotten():
    lan = Lan(HELD)
    lan.run(10, server(OURS))
    lan.client.set_wanted([HELD, replace(NEW, mac="02:00:00:00:00:02")], lan.now)
    # The new lease is offered `OURS`.  The client drops this offer, and renews the old lease at once.
    assert lan.run(1, server(OURS)) == [DISCOVER, REQUEST]
    assert lan.sent[-1][1].chaddr == HELD.chaddr  # the MAC address


def test_many_leases_are_requested_one_after_the_other():
    lan = Lan(*(replace(NEW, mac=f"02:00:00:00:00:{number:02x}") for number in range(32)))
    lan.run(20, lambda message: server(OURS + message.chaddr[-1])(message))
    assert all(lease.grant for lease in lan.client.leases.values())
    assert min(after - before for (before, _), (after, _) in pairwise(lan.sent)) == pytest.approx(
        MESSAGE_INTERVAL
    )


def test_a_grant_of_another_speaker_is_renewed_at_once():
    lan = Lan(NEW)
    lan.run(100, silence)
    lan.client.set_wanted([replace(HELD, revision=2)], lan.now)  # a grant that it never got itself
    assert lan.lease.problem is None
    assert lan.run(1, server(OURS)) == [REQUEST]


def test_a_grant_that_the_controller_echoes_causes_no_message():
    lan = Lan(NEW)
    lan.run(10, server(OURS))
    lan.client.set_wanted([replace(HELD, revision=2)], lan.now)
    assert lan.run(10, server(OURS)) == []


def test_a_released_lease_holds_nothing_until_it_is_wanted_again():
    released = replace(HELD, is_released=True)
    lan = Lan(released)
    assert lan.run(100, silence) == [RELEASE, RELEASE]
    assert not lan.lease.holds(OURS)
    lan.client.set_wanted([released], lan.now)
    assert lan.run(100, silence) == []
    lan.client.set_wanted([replace(HELD, revision=2)], lan.now)
    assert lan.run(1, server(OURS)) == [REQUEST]


def test_an_offered_address_is_released_because_its_ack_may_be_under_way():
    lan = Lan(NEW)
    lan.run(1, lambda message: (OFFER, OURS) if message.type is DISCOVER else None)
    lan.client.set_wanted([replace(NEW, revision=2, is_released=True)], lan.now)
    assert lan.run(1, silence) == [RELEASE]  # the repetition is not due yet
    assert lan.sent[-1][1].address == OURS


@pytest.mark.parametrize(
    ("grant", "sent"),
    [(None, DECLINE), (Grant(OTHER, SERVER, 3600), REQUEST)],
    ids=["a successor declines it", "it has been replaced"],
)
def test_an_address_is_declined_until_it_has_been_replaced(grant, sent):
    lan = Lan(replace(NEW, grant=grant, declined=HELD.grant))  # a speaker that has just taken over
    assert lan.run(1, silence) == [sent]


def test_a_refusal_ends_with_the_next_ack():
    lan = Lan(HELD)
    lan.run(1, lambda message: None if message.server else (NAK, OURS))
    assert not lan.lease.holds(OURS)
    lan.run(10, server(OURS))
    assert lan.lease.holds(OURS)


def test_a_renewal_postpones_the_expiry():
    lan = Lan(HELD)
    lan.run(3500, server(OURS))  # renews at least every 5 minutes, each time for 3600 s
    lan.run(3000, server(OTHER))
    assert lan.lease.grant == HELD.grant


def test_the_pauses_between_failed_attempts_grow_and_each_has_its_own_transaction():
    lan = Lan(NEW)
    lan.run(1000, silence)
    pauses = [after - before for (before, _), (after, _) in pairwise(lan.sent)]
    assert min(pauses) == pytest.approx(REPLY_TIMEOUT)
    first_retry = pauses[TRANSMISSIONS - 1]
    assert first_retry < REPLY_TIMEOUT + MAX_RETRY_DELAY / 10
    assert REPLY_TIMEOUT + MAX_RETRY_DELAY / 2 <= max(pauses) <= REPLY_TIMEOUT + MAX_RETRY_DELAY
    assert len({message.xid for _, message in lan.sent}) == ceil(len(lan.sent) / TRANSMISSIONS)


@pytest.mark.parametrize(
    ("wanted", "seconds", "kind", "address", "sender"),
    [
        pytest.param(NEW, 0, ACK, OURS, SERVER, id="an ACK for a DISCOVER"),
        pytest.param(NEW, 0, NAK, OURS, SERVER, id="a NAK for a DISCOVER"),
        pytest.param(HELD, 0, OFFER, OURS, SERVER, id="an OFFER for a REQUEST"),
        pytest.param(HELD, 0, ACK, OTHER, SERVER, id="an ACK for another address"),
        pytest.param(HELD, 2 * REPLY_TIMEOUT, NAK, OURS, OTHER, id="a NAK of a server that was not asked"),
    ],
)
def test_a_reply_that_does_not_fit_the_last_message_is_ignored(wanted, seconds, kind, address, sender):
    lan, undisturbed = Lan(wanted), Lan(wanted)
    for each in (lan, undisturbed):
        each.run(seconds, silence)
    lan.client.handle_reply(Reply(kind, lan.sent[-1][1].xid, wanted.chaddr, address, sender, 3600), lan.now)
    for each in (lan, undisturbed):
        each.run(60, silence)
    assert lan.sent == undisturbed.sent


def test_a_repeated_nak_does_not_skip_the_next_step():
    lan = Lan(HELD)
    lan.run(0, lambda _: (NAK, OURS))
    lan.client.handle_reply(Reply(NAK, lan.sent[-1][1].xid, HELD.chaddr, OURS, SERVER, 0), lan.now)
    assert lan.run(1, silence) == [REQUEST]  # the one that names the server, and no DISCOVER


@pytest.mark.parametrize("offered", ["0.0.0.0", "127.0.0.1", "224.0.0.1", "240.0.0.1"])
def test_an_interface_without_a_subnet_accepts_only_the_address_of_a_host(offered):
    lan = Lan(NEW)
    lan.client.subnets = ()
    assert set(lan.run(20, server(IPv4Address(offered)))) == {DISCOVER}
    lan.run(20, server(OURS))
    assert lan.lease.holds(OURS)
