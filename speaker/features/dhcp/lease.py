"""The state machine that gets and keeps one DHCP lease.  Does no I/O.

It differs from RFC 2131, because any speaker must be able to continue without the state of its predecessor,
and because a Service should keep its address even if the server has forgotten the lease:

- It renews like a host that has rebooted (INIT-REBOOT), at least every five minutes.
- After a NAK or silence, it requests the address from the known server, and only then sends a DISCOVER.
- It accepts another address only if a server has refused the present one, or the lease has expired.
- It never gives up an address for which it has no replacement.

One run through these steps is an *attempt*.  It ends with an ACK, or with a problem and a pause.

The lease is for a Service's VIP.  `WantedLease` is the controller's order: the made-up MAC address, the known
*grant* (address, server and lease time), and whether to release the lease or to decline an address that
another host uses.  Its `revision` changes with each change of the order.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, auto
from ipaddress import IPv4Address, IPv4Network
from math import inf
from random import Random
from typing import Final

from crier.kube.model.dynamic_pools import Grant, WantedLease
from speaker.features.dhcp.messages import ClientMessage, MessageType, Reply

REPLY_TIMEOUT: Final = 4.0
"""Seconds to wait for a reply (RFC 2131 section 4.1).  dnsmasq pings an address for 3 s before its offer."""
TRANSMISSIONS: Final = 2
"""How often the message of each step is sent."""
MAX_RETRY_DELAY: Final = 30.0
MIN_RENEWAL_INTERVAL, MAX_RENEWAL_INTERVAL = 5.0, 300.0
DECLINE_DELAY: Final = 10.0
"""Seconds from a DECLINE to the next DISCOVER (RFC 2131 section 3.1)."""

NO_REPLY: Final = "no DHCP server replies"


class _Step(Enum):
    """The message that the lease sends next, or for whose reply it waits."""

    RENEW = auto()
    """A REQUEST for the present address that names no server."""
    RECLAIM = auto()
    """A REQUEST for the present address that names the server which granted it."""
    DISCOVER = auto()
    SELECT = auto()
    """A REQUEST for an offered address."""
    DECLINE = auto()
    RELEASE = auto()


_AFTER_FAILURE: Final = {_Step.RENEW: _Step.RECLAIM, _Step.RECLAIM: _Step.DISCOVER}
"""The step that follows a NAK or a timeout.  A failure of any other step ends the attempt."""


class Lease:
    """Gets, renews and releases one lease.  Call `next_message` at `due_at`."""

    def __init__(self, wanted: WantedLease, now: float, rng: Random) -> None:
        self.wanted = wanted
        self.grant = wanted.grant
        """The address that a server has granted last."""
        self.problem: str | None = None
        """Why the last attempt has failed; "" if it has succeeded; None during the first attempt."""
        self.due_at = now
        self._rng = rng
        # The time of the predecessor's last renewal is unknown, so assume the latest possible one.
        self._expires_at = now + self.grant.seconds if self.grant else inf
        self._failures = 0
        self._offer: Grant | None = None
        self._is_refused = False
        """True if a server has sent a NAK for the present address since its last ACK."""
        self._has_skipped_offer = False
        """True if a server has offered only another address since the last ACK, so it is known to run."""
        self._step, self._transmissions, self._xid = _Step.DISCOVER, 0, 0
        self._attempt_problem = NO_REPLY
        self._begin_attempt(now)
        self._release_or_decline(now)

    def update(self, wanted: WantedLease, now: float) -> None:
        """Use the controller's newest version of the lease."""
        before, self.wanted = self.wanted, wanted
        if wanted.revision == before.revision:
            return
        is_revived = before.is_released and not wanted.is_released
        # The controller has a grant that this state machine has not seen, so another speaker has got it.
        is_from_other_speaker = wanted.grant not in (None, before.grant, self.grant)
        if is_revived or is_from_other_speaker:
            self.grant, self.problem = wanted.grant, None
            self._begin_attempt(now)
        self._release_or_decline(now)

    def holds(self, address: IPv4Address) -> bool:
        """Return whether the lease has the address, and no server has refused it since."""
        has_address = self.grant is not None and self.grant.address == address
        return has_address and not self._is_refused and not self.wanted.is_released

    def renew_early(self, now: float) -> None:
        """Renew at once, because a server has forgotten the lease and offers its address to another MAC."""
        self._begin_attempt(now)

    def _release_or_decline(self, now: float) -> None:
        if self.wanted.is_released:
            self.grant = self.grant or self._offer  # the ACK may be under way
            self._enter(_Step.RELEASE, now if self.grant else inf)
        elif self.wanted.declined and (
            self.grant is None or self.grant.address == self.wanted.declined.address
        ):
            self.grant, self.problem = None, None
            self._enter(_Step.DECLINE, now)

    def next_message(self, now: float) -> ClientMessage | None:
        """Return the message that is due; None if the attempt has failed instead."""
        if self._transmissions == TRANSMISSIONS:
            self._fail_step(now)
            if now < self.due_at:
                return None
        message = self._build_message()
        self._transmissions += 1
        self.due_at = now + REPLY_TIMEOUT
        if self._step is _Step.DECLINE:
            self._begin_attempt(now + DECLINE_DELAY)
        elif self._step is _Step.RELEASE and self._transmissions == TRANSMISSIONS:
            self.due_at = inf  # a server does not confirm a RELEASE
        return message

    def _build_message(self) -> ClientMessage:
        kind, grant = {
            _Step.RENEW: (MessageType.REQUEST, self.grant),
            _Step.RECLAIM: (MessageType.REQUEST, self.grant),
            _Step.DISCOVER: (MessageType.DISCOVER, self.grant),
            _Step.SELECT: (MessageType.REQUEST, self._offer),
            _Step.DECLINE: (MessageType.DECLINE, self.wanted.declined),
            _Step.RELEASE: (MessageType.RELEASE, self.grant),
        }[self._step]
        address = grant.address if grant else None
        server = grant.server if grant and self._step not in (_Step.RENEW, _Step.DISCOVER) else None
        return ClientMessage(kind, self._xid, self.wanted.chaddr, self.wanted.host_name, address, server)

    def handle_reply(self, reply: Reply, subnets: Collection[IPv4Network], now: float) -> None:
        """Process a reply for this lease's MAC address.  `subnets`: those of the interface, if it has any."""
        # Without a transmission, the step has not begun, and no reply is expected.
        if reply.xid != self._xid or not self._transmissions:
            return
        request = self._build_message()
        if request.type is MessageType.DISCOVER and reply.type is MessageType.OFFER:
            self._handle_offer(reply, subnets, now)
        elif request.type is MessageType.REQUEST and request.server in (None, reply.server):
            if reply.type is MessageType.ACK and reply.address == request.address:
                self._handle_ack(reply, now)
            elif reply.type is MessageType.NAK:
                # A NAK in the step SELECT concerns the offered address, not the present one.
                self._is_refused |= self._step is not _Step.SELECT
                self._attempt_problem = f"the DHCP server {reply.server} refuses {request.address}"
                self._fail_step(now)

    def _handle_offer(self, offer: Reply, subnets: Collection[IPv4Network], now: float) -> None:
        offering = f"the DHCP server {offer.server} offers {offer.address}"
        if not _is_host_address(offer.address, subnets) or offer.address == offer.server:
            self._attempt_problem = f"{offering}, which is no usable address of this LAN"
        elif self.grant and offer.address != self.grant.address and not self._may_move(now):
            # The Service should keep its address.  The server may have started during this attempt, and so
            # have missed the request for it.  Ignore this offer: the next renewal may succeed.
            self._has_skipped_offer = True
            self._attempt_problem = f"{offering} instead"
            self._fail_attempt(now)
        else:
            self._offer = Grant(offer.address, offer.server, offer.lease_time)
            self._enter(_Step.SELECT, now)

    def _may_move(self, now: float) -> bool:
        """Return whether the lease may give up its address for another one that a server offers."""
        return self._is_refused or (self._has_skipped_offer and now >= self._expires_at)

    def _handle_ack(self, ack: Reply, now: float) -> None:
        # Some servers return the remaining lease time, which differs in each ACK.  Keep the first grant,
        # because each change of it costs a write to the Kubernetes API.
        if self.grant is None or (self.grant.address, self.grant.server) != (ack.address, ack.server):
            self.grant = Grant(ack.address, ack.server, ack.lease_time)
        self.problem, self._failures = "", 0
        self._is_refused = self._has_skipped_offer = False
        self._expires_at = now + ack.lease_time
        interval = min(max(ack.lease_time / 2, MIN_RENEWAL_INTERVAL), MAX_RENEWAL_INTERVAL)
        self._begin_attempt(now + interval * self._rng.uniform(0.9, 1.0))

    def _fail_step(self, now: float) -> None:
        if self._step in _AFTER_FAILURE:
            self._enter(_AFTER_FAILURE[self._step], now)
        else:
            self._fail_attempt(now)

    def _fail_attempt(self, now: float) -> None:
        self.problem = self._attempt_problem
        self._failures += 1
        self._begin_attempt(now + min(2.0 * self._failures, MAX_RETRY_DELAY) * self._rng.uniform(0.5, 1.0))

    def _begin_attempt(self, at: float) -> None:
        self._xid, self._attempt_problem = self._rng.getrandbits(32), NO_REPLY
        self._enter(_Step.RENEW if self.grant else _Step.DISCOVER, at)

    def _enter(self, step: _Step, at: float) -> None:
        self._step, self._transmissions, self.due_at = step, 0, at


def _is_host_address(address: IPv4Address, subnets: Collection[IPv4Network]) -> bool:
    """Return whether a host may have the address in one of the subnets; in any subnet if none is given."""
    if subnets:
        return any(each.network_address < address < each.broadcast_address for each in subnets)
    return not (address.is_unspecified or address.is_loopback or address.is_multicast or address.is_reserved)
