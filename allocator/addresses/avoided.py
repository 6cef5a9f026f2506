"""Lists the reasons to avoid an address of a pool.  Each is either certain or suspect.

The controller never chooses an address that is certainly in use.  A suspect one is its last choice, and never
a reason for a Service to stay pending: the evidence may be stale, forged, or written by another tenant.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from itertools import chain
from typing import Final, NamedTuple

from allocator import events
from allocator.events import ServiceEvent
from crier.kube.model.addresses import Address, Network
from crier.kube.model.other_hosts import AddressUser
from crier.kube.model.taken_addresses import Taken


class Risk(IntEnum):
    """Of two addresses, a Service gets the one with the lower risk."""

    NONE = 0
    POD_RANGE = 1
    """It is in a Node's podCIDRs, which Calico's and Cilium's own IPAM do not use."""
    EXTERNAL_IP = 2
    """A Service has it in spec.externalIPs.  That conflicts only on equal ports."""
    TAKEN = 3
    """A host has replied to the probe for it."""
    SUBNET_ADDRESS = 4
    """It is the network or broadcast address of a subnet, which may still work from behind a router."""
    CERTAIN = 5
    """A node, a gateway, a BGP peer or the API server has it, or it is a cluster IP."""


UNUSABLE: Final = Risk.TAKEN
"""From this risk on, a suspect address probably does not work.  Speakers may report that only after a Service
has got the address, so the Service leaves it while it is untried."""


class Reason(NamedTuple):
    risk: Risk
    what: str = ""
    """Completes the sentence "ADDRESS is ..."."""
    since: float = 0.0
    """Unix time of the evidence, if it ages.  Of equal risks, the oldest is chosen first."""


class ServiceAddresses:
    """Indexes one field of all Services by the addresses in it."""

    def __init__(self) -> None:
        self.services: dict[Address, list[str]] = {}
        self._addresses: dict[str, tuple[Address, ...]] = {}

    def put(self, service: str, addresses: Iterable[Address]) -> set[Address]:
        """Replace the addresses of a Service.  Return those that it has gained or lost."""
        before, after = set(self._addresses.pop(service, ())), set(addresses)
        if after:
            self._addresses[service] = tuple(after)
        for address in after - before:
            self.services.setdefault(address, []).append(service)
        for address in before - after:
            self.services[address].remove(service)
            if not self.services[address]:
                del self.services[address]
        return before ^ after


class AvoidedAddresses:
    """Holds the evidence.  Only `AllocationTable` changes it, because its ranges must follow."""

    def __init__(self) -> None:
        self.hosts: Mapping[Address, AddressUser] = {}
        self.cluster_ips = ServiceAddresses()
        self.subnet_addresses: Mapping[Address, str] = {}
        self.taken: Mapping[Address, Taken] = {}
        self.external_ips = ServiceAddresses()
        self.pod_ranges: Mapping[Network, str] = {}
        """The pod ranges that overlap a pool, each with its node."""

    def __iter__(self) -> Iterator[Address]:
        """Yield the addresses that have a reason of their own, unlike those in a pod range."""
        of_services = chain(self.cluster_ips.services, self.external_ips.services)
        return chain(self.hosts, self.subnet_addresses, self.taken, of_services)

    def find(self, address: Address) -> Reason:
        """Return the strongest reason to avoid the address."""
        if host := self.hosts.get(address):
            return Reason(Risk.CERTAIN, f"an address of {host}")
        if services := self.cluster_ips.services.get(address):
            return Reason(Risk.CERTAIN, f"the cluster IP of {services[0]}")
        if what := self.subnet_addresses.get(address):
            return Reason(Risk.SUBNET_ADDRESS, what)
        if taken := self.taken.get(address):
            return Reason(Risk.TAKEN, f"in use by {taken.host}", taken.at)
        if services := self.external_ips.services.get(address):
            return Reason(Risk.EXTERNAL_IP, f"in spec.externalIPs of {services[0]}")
        for network, node in self.pod_ranges.items():
            if address in network:
                return Reason(Risk.POD_RANGE, f"in the pod range {network} of node {node}")
        return Reason(Risk.NONE)

    def find_mirroring_node(self, address: Address) -> str:
        """Return the node that has replied for this taken address and for another one, or "".

        One address may really be the node's own.  But kube-proxy's IPVS mode without strictARP makes a node
        reply for whatever address a Service gets, so to move on would only use up the pool.
        """
        taken = self.taken.get(address)
        if taken is None or not taken.node:
            return ""
        same_family = (each for other, each in self.taken.items() if other.version == address.version)
        return taken.node if sum(each.node == taken.node for each in same_family) > 1 else ""

    def report_kept(self, service: str, address: Address, why: str) -> ServiceEvent:
        """Return the Event for a Service that gets a suspect address."""
        if taken := self.taken.get(address):
            return events.taken_kept(service, address, taken.host, why)
        return events.suspect_kept(service, address, self.find(address).what, why)

    def report_replaced(self, service: str, address: Address, new: Sequence[Address]) -> ServiceEvent:
        """Return the Event for a Service that leaves a suspect address."""
        if taken := self.taken.get(address):
            return events.taken_replaced(service, address, taken.host, new)
        return events.suspect_replaced(service, address, self.find(address).what, new)
