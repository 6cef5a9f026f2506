"""Runs the DHCP leases of all Services on one interface, and spaces their messages.  Does no I/O.

A pool with DHCP gets the VIP of each Service from the LAN's DHCP server, under a made-up MAC address
(`chaddr`).  The controller lists the leases that it wants, `lease.py` is the state machine of one lease, and
`transport.py` sends the messages.
"""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Network
from math import inf
from random import Random
from typing import Final

from crier.kube.model.dynamic_pools import WantedLease
from speaker.features.dhcp.lease import Lease
from speaker.features.dhcp.messages import ClientMessage, MessageType, Reply

MESSAGE_INTERVAL: Final = 0.2
"""Least number of seconds between two messages.  Switches with DHCP snooping shut a port that sends many."""


class DhcpClient:
    """The DHCP client of one interface.  Call `next_message` at `next_deadline`."""

    def __init__(self, rng: Random) -> None:
        self.leases: dict[tuple[str, bytes], Lease] = {}
        """By the name of the pool and the made-up MAC address."""
        self.subnets: tuple[IPv4Network, ...] = ()
        """The subnets of the interface.  Offers outside them are ignored."""
        self._rng = rng
        self._quiet_until = -inf

    @property
    def next_deadline(self) -> float:
        return max(self._quiet_until, min((lease.due_at for lease in self.leases.values()), default=inf))

    def set_wanted(self, wanted: Iterable[WantedLease], now: float) -> None:
        """Run the leases that the controller wants.  Others get no RELEASE: another speaker may keep them."""
        before, self.leases = self.leases, {}
        for each in wanted:
            key = each.pool, each.chaddr
            lease = self.leases[key] = before.get(key) or Lease(each, now, self._rng)
            lease.update(each, now)

    def next_message(self, now: float) -> ClientMessage | None:
        """Return the message that has been due for the longest time, if one may be sent now."""
        # A due lease may send nothing, and pause after a timeout instead.  Then try the next one.
        while self.next_deadline <= now:
            if message := min(self.leases.values(), key=lambda lease: lease.due_at).next_message(now):
                self._quiet_until = now + MESSAGE_INTERVAL
                return message
        return None

    def handle_reply(self, reply: Reply, now: float) -> None:
        """Give a server's reply to the lease with its MAC address."""
        # A server that offers one Service's address to another MAC address has forgotten the first lease.
        # That Service must keep its address, so drop the offer and renew the forgotten lease.
        if reply.type is MessageType.OFFER and (holder := self._find_other_holder(reply)):
            holder.renew_early(now)
            return
        for (_, chaddr), lease in self.leases.items():
            if chaddr == reply.chaddr:
                lease.handle_reply(reply, self.subnets, now)

    def _find_other_holder(self, offer: Reply) -> Lease | None:
        """Return the lease of another MAC address that has the offered address."""
        others = (lease for (_, chaddr), lease in self.leases.items() if chaddr != offer.chaddr)
        return next((lease for lease in others if lease.holds(offer.address)), None)
