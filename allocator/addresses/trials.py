"""Tracks the *untried* addresses: the controller has chosen them, and no node has announced them yet.

Before a speaker announces a new address, it sends an ARP probe (RFC 5227).  If another host replies, the
Service gets another address.  That happens only during the *trial*, while the address is untried, so a forged
reply cannot take away an address that clients use.  An annotation of the Service tells the speakers and the
next controller which addresses are untried.

A trial ends

- soon after a node has announced the Service,
- after `BGP_TRIAL_TIMEOUT` if the cluster has a BGPPeer, because BGP announces without a probe,
- if the address appears on a node on which an earlier one has appeared, so that a program there copies them,
- if one host seems to reply for whatever the Service gets (`AvoidedAddresses.is_host_replying_for_all`),
- after `MAX_RETRIES` replacements, or if no other address is free.

In the last three cases, the Service keeps the address, and the speakers' `--conflict-policy` decides whether
they announce it.

The allocator cannot replace the address of a DHCP lease.  Its trial is *suspended* until the server has
granted another address, or `allocator/features/dynamic_pools/dhcp_leases.py` gives up.

The end of a trial costs a write, which removes the annotation.  So a Service that only BGP can announce gets
no trial, and the trial of a Service that no node announces stays open.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from math import inf
from typing import Final

from allocator.timers import ServiceTimers
from crier.kube.model.addresses import Address
from crier.kube.model.service import Service
from crier.policy.node_addresses import STOP_COPYING

ANNOUNCED_GRACE_PERIOD: Final = 3.0
"""Seconds from the announcement of a Service to the end of its trial.  A dual-stack Service counts as
announced with its first address, and a report about its second one may still be under way."""
BGP_TRIAL_TIMEOUT: Final = 30.0
"""Seconds after which a trial ends if clients may use the address without a probe."""
MAX_RETRIES: Final = 32
"""Limit on the replacements for one Service if different hosts reply, as in the range of a DHCP server."""


@dataclass(slots=True)
class _Trial:
    addresses: tuple[Address, ...]
    suspects: frozenset[str]
    """The `Trials.suspects` from before the addresses were chosen."""
    earlier: tuple[tuple[Address, ...], ...] = ()
    """The untried addresses before each replacement."""
    ends_at: float = inf
    """Unix time."""
    is_suspended: bool = False
    why_futile: str = ""
    """Why the DHCP lease gets no other address; "" if it may."""


class Trials:
    """Tracks the untried addresses of each Service, and when their trials end.

    Call `schedule_ends` after changes.  Reconcile the Services of `take_ended` when a timer expires.
    """

    def __init__(self) -> None:
        self._announced: dict[str, tuple[Address, ...]] = {}
        """The last addresses that a node has announced for each Service.  They need no second trial."""
        self._trials: dict[str, _Trial] = {}
        self.suspects: frozenset[str] = frozenset()
        """The nodes on whose interfaces an untried address has appeared."""
        self.timers = ServiceTimers()
        self._ended: dict[str, None] = {}
        """The Services whose annotation must be removed, in the order of their ends."""

    @property
    def services(self) -> Iterable[str]:
        return self._trials.keys()

    def untried_addresses(self, service: str) -> tuple[Address, ...]:
        trial = self._trials.get(service)
        return trial.addresses if trial is not None else ()

    def list_tried_addresses(self, service: str) -> set[Address]:
        """Return the addresses that a Service with a trial has had in it, also the present ones."""
        trial = self._trials[service]
        return set(trial.addresses).union(*trial.earlier)

    def last_announced_addresses(self, service: str) -> tuple[Address, ...]:
        """Return the last addresses that a node has announced for a Service of this name."""
        return self._announced.get(service, ())

    def note_announced(self, service: str, addresses: tuple[Address, ...]) -> None:
        """Remember the addresses that a node announces, so that they get no second trial."""
        if service not in self._trials:  # during a trial, the report may still be about the old addresses
            self._announced[service] = addresses

    def forget(self, service: str, *, may_return: bool) -> None:
        """End the trial of a deleted Service.  `may_return`: its addresses are still reserved."""
        self._trials.pop(service, None)
        if not may_return:
            self._announced.pop(service, None)

    def explain_futile_retry(self, service: str, nodes: Iterable[str] = ()) -> str:
        """Return why a Service with a trial gets no further address to try, or "" if it may get one.

        `nodes`: those on whose interfaces its untried addresses have appeared.
        """
        if node := min(self._trials[service].suspects.intersection(nodes), default=""):
            return f"a program on {node} copies each new address; {STOP_COPYING}"
        if len(self._trials[service].earlier) >= MAX_RETRIES:
            return f"hosts have answered for {MAX_RETRIES} other addresses, too"
        return self._trials[service].why_futile

    def is_suspended(self, service: str) -> bool:
        """Return whether the Service waits for its DHCP lease to get another address."""
        return service in self._trials and self._trials[service].is_suspended

    def set_suspended(self, service: str, *, is_suspended: bool) -> None:
        """Suspend or resume a trial.  A suspended one does not end, so no speaker announces its address."""
        if (trial := self._trials.get(service)) is not None:
            trial.is_suspended = is_suspended
            if is_suspended:
                trial.ends_at = inf

    def give_up(self, service: str, why: str) -> None:
        """Let a Service keep the address of its DHCP lease, although it may be in use."""
        if (trial := self._trials.get(service)) is not None:
            trial.is_suspended, trial.why_futile = False, why

    def begin(self, service: str, addresses: Iterable[Address], *, is_retry: bool = False) -> None:
        """Replace the untried addresses of a Service.  Without addresses, end its trial.

        `is_retry`: they replace addresses that another host has.
        """
        before = self._trials.pop(service, None)
        if untried := tuple(addresses):
            earlier = (*before.earlier, before.addresses) if before and is_retry else ()
            self._trials[service] = _Trial(untried, self.suspects, earlier)

    def restore(self, service: Service) -> None:
        """Continue the trial that the previous controller has begun."""
        self.begin(service.key, service.untried_addresses)

    def end_all_except(self, service: str, addresses: Iterable[Address]) -> None:
        """End the trial of all the Service's addresses except these."""
        if (trial := self._trials.get(service)) is not None:
            kept = frozenset(addresses)
            trial.addresses = tuple(address for address in trial.addresses if address in kept)
            if not trial.addresses:
                del self._trials[service]

    def schedule_ends(self, services: Iterable[str], find_time: Callable[[str], float], now: float) -> None:
        """Let the trials of these Services end in `find_time(service)` seconds, unless they end earlier."""
        for service in services:
            trial = self._trials.get(service)
            if trial is None or trial.is_suspended:
                continue
            if (ends_at := now + find_time(service)) < trial.ends_at:
                trial.ends_at = ends_at
                self.timers.add(service, ends_at)

    def take_ended(self, limit: int, now: float) -> Iterator[str]:
        """End the trials that are over.  Yield at most `limit` Services that still have the annotation."""
        for service in self.timers.take_expired(now):
            if (trial := self._trials.get(service)) is not None and trial.ends_at <= now:
                del self._trials[service]
                self._ended[service] = None
        for service in tuple(islice(self._ended, max(0, limit))):
            del self._ended[service]
            yield service
