"""Says which hosts the configuration admits to a Service: loadBalancerSourceRanges and NetworkPolicies.

A test that fails proves nothing if its sender is not admitted.  Policies of network plugins are not read.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from crier.inspect.cluster import ClusterState
from crier.kube.model.endpoints import EndpointPort, EndpointSlice
from crier.kube.model.network_policy import NetworkPolicy, is_within
from crier.kube.model.selector import Selector, parse_selector
from crier.kube.model.service import Service
from crier.ops.text import some


@dataclass(frozen=True, slots=True)
class Admission:
    """The limits for the clients of one Service."""

    service: Service
    policies: tuple[NetworkPolicy, ...] = ()
    """The policies that select all its pods."""
    other_policies: tuple[NetworkPolicy, ...] = ()
    """Those that select by labels which the Service does not name.  They may apply, too."""
    ports: tuple[EndpointPort, ...] = ()
    """The ports of its pods; empty if they are unknown."""

    @property
    def is_closed(self) -> bool:
        """True if its pods accept no address outside the cluster."""
        every = (*self.policies, *self.other_policies)
        return bool(self.policies) and not any(policy.find_networks(self.ports) for policy in every)

    @property
    def is_selective(self) -> bool:
        """True if its pods may accept some addresses outside the cluster, but not all."""
        every = (*self.policies, *self.other_policies)
        return bool(every) and not self.is_closed and not any(each.admits_all(self.ports) for each in every)

    @property
    def networks(self) -> tuple[str, ...]:
        """The networks that the policies admit."""
        return tuple(network for policy in self.policies for network in policy.find_networks(self.ports))

    def may_admit(self, address: str) -> bool:
        """Return False if the policies certainly keep packets from this address away from the pods."""
        every = (*self.policies, *self.other_policies)
        return not self.policies or any(policy.admits(address, self.ports) for policy in every)

    def find_blocking_policy(self, sources: Sequence[str], target: str) -> str:
        """Return the setting that may keep a host away from the address `target`; "" if there is none.

        `sources`: the addresses of the host.  They matter with the policy Cluster, too: Calico filters
        the packets for a node's own pods before SNAT.
        """
        sources = [source for source in sources if (":" in source) == (":" in target)]
        if self.service.has_source_ranges and not _all_within(sources, self.service.source_ranges):
            return "loadBalancerSourceRanges"
        if self.is_closed:
            return ""
        applying = self.policies or self.other_policies
        for policy in applying:
            if sources and all(policy.admits(source, self.ports) for source in sources):
                return ""
            if policy.admits_all(self.ports):
                return ""
        return f"NetworkPolicy {name_policies(applying)}" if applying else ""


class Admissions:
    """Finds the `Admission` of each Service of a cluster."""

    def __init__(self, cluster: ClusterState) -> None:
        self._policies: dict[str, list[tuple[NetworkPolicy, Selector]]] = {}
        for policy in cluster.surroundings.policies:
            if policy.restricts:
                pods = parse_selector(policy.spec.pod_selector, "spec.podSelector", [])
                self._policies.setdefault(policy.metadata.namespace or "", []).append((policy, pods))
        self._slices: dict[str, list[EndpointSlice]] = {}
        for each in cluster.slices:
            if each.namespace in self._policies:
                self._slices.setdefault(each.service_key, []).append(each)

    def of(self, service: Service) -> Admission:
        if not service.selector:  # its endpoints need not be pods
            return Admission(service)
        certain: list[NetworkPolicy] = []
        uncertain: list[NetworkPolicy] = []
        for policy, pods in self._policies.get(service.namespace, ()):
            known = [each for each in pods.requirements if each.key in service.selector]
            if not all(each.matches(service.selector) for each in known):
                continue
            (certain if len(known) == len(pods.requirements) else uncertain).append(policy)
        ports = {port: None for each in self._slices.get(service.key, ()) for port in each.ports}
        return Admission(service, tuple(certain), tuple(uncertain), tuple(ports))

    def find_pod_addresses(self, service: Service) -> list[str]:
        """Return the addresses of the pods of a Service to which policies apply."""
        endpoints = (endpoint for each in self._slices.get(service.key, ()) for endpoint in each.endpoints)
        return [address for endpoint in endpoints for address in endpoint.addresses]


def name_policies(policies: Iterable[NetworkPolicy]) -> str:
    return some(f"{policy.metadata.namespace}/{policy.metadata.name}" for policy in policies)


def _all_within(addresses: Sequence[str], networks: Sequence[str]) -> bool:
    return bool(addresses) and all(is_within(address, networks) for address in addresses)
