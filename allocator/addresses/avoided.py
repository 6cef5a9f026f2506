"""Collects the evidence that an address of a pool is in use outside the allocation table (`table.py`).

The search for a free address skips each that is certainly in use, such as a node's.  A *suspect* address is
one that may be in use.  It is the controller's last choice, but never a reason for a Service to stay pending:
the evidence may be stale, forged, or written by another tenant.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from itertools import chain
from typing import Final, NamedTuple

from allocator import events
from allocator.events import ServiceEvent
from crier.kube.model.addresses import Address, Network
from crier.kube.model.taken_addresses import Taken
from crier.policy.node_addresses import NodeAddress
from crier.policy.node_entries import NodeEntry
from crier.policy.other_hosts import AddressUser


class Risk(IntEnum):
    """How likely an address is to conflict.  Of two addresses, a Service gets the one with the lower risk."""

    NONE = 0
    POD_RANGE = 1
    """It is in a Node's podCIDRs, which Calico's and Cilium's own IPAM do not use."""
    EXTERNAL_IP = 2
    """A Service has it in spec.externalIPs.  That conflicts only on equal ports."""
    TAKEN = 3
    """A host has replied to a speaker's ARP probe (RFC 5227) for it."""
    SUBNET_ADDRESS = 4
    """It is the network or broadcast address of a subnet, which may still work from behind a router."""
    CERTAIN = 5
    """A node, a gateway, a BGP peer or the API server has it, or it is a cluster IP."""


UNUSABLE: Final = Risk.TAKEN
"""From this risk on, a suspect address probably does not work.  Speakers, Crier's pods on the nodes, probe an
address only after a Service has got it.  So the Service then gets another one, unless the address has already
worked (`trials.py`).
"""
MAX_REPLIES_OF_HOST: Final = 2
MAX_REPLIES_OF_NODES: Final = 1
"""A Service skips at most so many addresses because of one host, and because of the cluster's nodes."""


class Reason(NamedTuple):
    """Why an address is avoided."""

    risk: Risk
    what: str = ""
    """Completes the sentence "ADDRESS is ..."."""
    since: float = 0.0
    """Unix time of the evidence, if it ages.  Of equal risks, the oldest is chosen first."""


class ServiceAddresses:
    """An index of one field of all Services, such as spec.clusterIPs, by the addresses in the field."""

    def __init__(self) -> None:
        self.services: dict[Address, list[str]] = {}
        self._addresses: dict[str, tuple[Address, ...]] = {}

    def addresses_of(self, service: str) -> tuple[Address, ...]:
        return self._addresses.get(service, ())

    def put(self, service: str, addresses: Iterable[Address]) -> set[Address]:
        """Replace the addresses of a Service.  Return those that it has gained or lost."""
        before, after = set(self._addresses.pop(service, ())), set(addresses)
        if not before and not after:
            return before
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
    """The evidence against addresses.  Only `AllocationTable` may change it, to keep its index in step."""

    def __init__(self) -> None:
        self.hosts: Mapping[Address, AddressUser] = {}
        """The addresses of nodes, gateways, BGP peers and API servers."""
        self.node_entries: Mapping[Address, NodeEntry] = {}
        """The nodes' addresses that pools offer on purpose.  The search for a free address skips them, too.
        `choose.py` tries them separately, because a Service's ports decide whether it may have one."""
        self.cluster_ips = ServiceAddresses()
        self.subnet_addresses: Mapping[Address, str] = {}
        """The network and broadcast addresses of the nodes' subnets, each with a description."""
        self.taken: Mapping[Address, Taken] = {}
        """The addresses at which a host has replied to an ARP probe."""
        self.external_ips = ServiceAddresses()
        self.pod_ranges: Mapping[Network, str] = {}
        """The pod ranges that overlap a pool, each with its node."""

    def __iter__(self) -> Iterator[Address]:
        """Yield all avoided addresses, except those that are avoided only because they lie in a pod range."""
        of_services = chain(self.cluster_ips.services, self.external_ips.services)
        return chain(self.hosts, self.node_entries, self.subnet_addresses, self.taken, of_services)

    def reason_to_avoid(self, address: Address) -> Reason:
        """Return the strongest reason to avoid the address.  Hashing it is slow, so skip empty indexes."""
        if host := self.hosts.get(address):
            return Reason(Risk.CERTAIN, f"an address of {host}")
        if self.node_entries and (entry := self.node_entries.get(address)):
            return Reason(Risk.CERTAIN, f"an address of node {entry.node}")
        if services := self.cluster_ips.services.get(address):
            return Reason(Risk.CERTAIN, f"the cluster IP of {services[0]}")
        if what := self.subnet_addresses.get(address):
            return Reason(Risk.SUBNET_ADDRESS, what)
        if self.taken and (taken := self.taken.get(address)):
            return Reason(Risk.TAKEN, f"in use by {taken.host}", taken.at)
        if self.external_ips.services and (services := self.external_ips.services.get(address)):
            return Reason(Risk.EXTERNAL_IP, f"in spec.externalIPs of {services[0]}")
        for network, node in self.pod_ranges.items():
            if address in network:
                return Reason(Risk.POD_RANGE, f"in the pod range {network} of node {node}")
        return Reason(Risk.NONE)

    def find_node_with_copy(self, address: Address) -> str:
        """Return the node on which a program has put the address, or "".  A kubelet's address is no copy."""
        host = self.hosts.get(address)
        return host.node if isinstance(host, NodeAddress) and not host.is_from_kubelet else ""

    def is_host_replying_for_all(self, address: Address, tried: Iterable[Address]) -> bool:
        """Return whether the host that has replied for an address seems to do so for whatever a Service gets.

        `tried`: the Service's addresses in this trial.  kube-vip copies each of them, and so does kube-proxy
        in IPVS mode without strictARP.  With proxy ARP, a router replies to every probe.  Further addresses
        would only use up the pool.
        """
        if (taken := self.taken.get(address)) is None:
            return False
        # A node's own addresses are known, so its replies count from all trials.
        addresses, limit = (self.taken, MAX_REPLIES_OF_NODES) if taken.node else (tried, MAX_REPLIES_OF_HOST)
        replies = (self.taken.get(each) for each in addresses if each.version == address.version)
        return sum(reply is not None and reply.source == taken.source for reply in replies) > limit

    def make_kept_event(self, service: str, address: Address, why: str) -> ServiceEvent:
        """Return the Event for a Service that gets a suspect address.  `why`: why it gets no other one."""
        if taken := self.taken.get(address):
            return events.taken_kept(service, address, taken.host, why)
        return events.suspect_kept(service, address, self.reason_to_avoid(address).what, why)

    def make_replaced_event(self, service: str, address: Address, new: Sequence[Address]) -> ServiceEvent:
        """Return the Event for a Service whose suspect address is replaced by the addresses `new`."""
        if taken := self.taken.get(address):
            return events.taken_replaced(service, address, taken.host, new)
        return events.suspect_replaced(service, address, self.reason_to_avoid(address).what, new)
