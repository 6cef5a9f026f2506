"""Defines what a user is told about a Service that gets no address."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

from allocator.addresses.dhcp import LeaseKey
from allocator.events import NO_POOL
from crier.ops.remedies import Remedy, edit_service, kubectl_edit_command


class RefusalReason(Enum):
    """Groups of obstacles, each with its usual remedy."""

    EXHAUSTED = "add addresses to the pool"
    UNKNOWN_POOL = "name an existing pool in its annotation metallb.io/address-pool"
    NOT_ALLOWED = "request an address of an IPAddressPool, or add this one to a pool"
    NOT_COMPATIBLE = "correct spec.serviceAllocation of the pool"
    IN_USE = "request another address, or let both Services share it (docs/guides/address-pools.md)"
    WRONG_FAMILY = "request addresses of its ipFamilies"
    INVALID = "correct the request in its annotations or in spec.loadBalancerIP"
    WRONG_POOL = "request an address of the pool that the annotation names"


@dataclass(frozen=True, slots=True)
class Explanation:
    """The reason why a Service gets no address, and the remedy.  The text starts with that of MetalLB."""

    reason: RefusalReason
    text: str
    pools: tuple[tuple[str, str], ...] = ()
    """Each pool that was considered, and why it was not used."""
    hint: str = ""
    """The remedy, if it is not the usual one in the value of `reason`."""
    faulty_pool: str = ""
    """The pool that the user must edit; "" if the user must edit the Service."""
    awaited_lease: LeaseKey | None = None
    """The DHCP lease that would give the Service its address."""
    holder: str = ""
    """Another Service that the user should edit instead, because it could have any address."""

    def find_remedy(self, service: str, namespace: str) -> Remedy:
        """Return the change that ends the refusal, with a kubectl command for it.

        `service`: the Service, as `namespace/name`.  `namespace`: the namespace of the pools.
        """
        what = self.hint or self.reason.value
        if self.hint == NO_POOL:  # there is no pool to edit
            return Remedy(what)
        pool = self.faulty_pool
        return Remedy(
            what,
            kubectl_edit_command("ipaddresspool", namespace, pool)
            if pool
            else edit_service(self.holder or service),
        )

    def __str__(self) -> str:
        return self.explain()

    def explain(self, suffix: str = "") -> str:
        """Return the whole message: the reason for the refusal, then `suffix`, then the pools.

        The pools are last, because an Event cuts off the end of a long message.
        """
        pools = "; ".join(f"{pool}: {reason}" for pool, reason in self.pools)
        return f"{self.text}{suffix}{f' ({pools})' if pools else ''}"
