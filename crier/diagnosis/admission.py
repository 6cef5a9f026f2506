"""Finds out which sources may connect to a Service, by its loadBalancerSourceRanges and NetworkPolicies.

The checks and `crier why` need this to judge a failed test connection: it proves no fault if the
configuration blocks its source.  The policy CRDs of network plugins are not read.

Pods are not read either, so a policy's pod selector is compared with the Service's selector.  For a Service
that selects `app=web`, a policy for `app=web` is *certain* to apply.  One for `app=web,tier=front` is only
*possible*, because the pods may lack the second label.  As in Kubernetes, policies add up: a source is
admitted if any policy of the pod admits it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from crier.inspect.cluster import ClusterState
from crier.kube.model.endpoints import EndpointPort, EndpointSlice
from crier.kube.model.network_policy import NetworkPolicy
from crier.kube.model.selector import Selector, parse_selector
from crier.kube.model.service import Service
from crier.ops.text import short_list
from crier.policy.network_policy import admits, admits_all, is_within, list_admitted_networks


@dataclass(frozen=True, slots=True)
class Admission:
    """The source ranges and NetworkPolicies that limit the clients of one Service."""

    service: Service
    policies: tuple[NetworkPolicy, ...] = ()
    """The NetworkPolicies that certainly select all pods of the Service."""
    possible_policies: tuple[NetworkPolicy, ...] = ()
    """The NetworkPolicies that may select its pods, too.  They use labels that the Service's selector lacks.
    """
    ports: tuple[EndpointPort, ...] = ()
    """The ports of the Service's pods; empty if they are unknown."""

    @property
    def blocks_all_clients(self) -> bool:
        """True if the policies admit no address outside the cluster: no ingress rule allows an IP range."""
        all_policies = (*self.policies, *self.possible_policies)
        return bool(self.policies) and not any(
            list_admitted_networks(policy, self.ports) for policy in all_policies
        )

    @property
    def blocks_some_clients(self) -> bool:
        """True if the policies may admit some addresses outside the cluster, but not all."""
        all_policies = (*self.policies, *self.possible_policies)
        return (
            bool(all_policies) and not self.blocks_all_clients and not self.admits_everyone_by(all_policies)
        )

    @property
    def networks(self) -> tuple[str, ...]:
        """The networks that the policies admit."""
        return tuple(
            network for policy in self.policies for network in list_admitted_networks(policy, self.ports)
        )

    def admits_everyone_by(self, policies: Sequence[NetworkPolicy]) -> bool:
        """Return whether these policies admit every client, in each IP family of the Service."""
        of_vips = {"IPv6" if ":" in vip else "IPv4" for vip in self.service.ingress_ips if vip}
        families = of_vips or self.service.ip_families or ("IPv4",)
        return all(
            any(admits_all(policy, self.ports, is_ipv6=family == "IPv6") for policy in policies)
            for family in families
        )

    def may_admit(self, address: str) -> bool:
        """Return False if the policies certainly block packets from this address to the pods."""
        all_policies = (*self.policies, *self.possible_policies)
        return not self.policies or any(admits(policy, address, self.ports) for policy in all_policies)

    def find_blocking_policy(self, sources: Sequence[str], target: str) -> str:
        """Return the name of the setting that may block a host's connections to the VIP `target`, or "".

        `sources` are the host's addresses.  They matter with externalTrafficPolicy Cluster, too: Calico
        filters the packets for a node's own pods before SNAT.  Policies that block all clients are not named,
        because then the failed test shows a real fault.
        """
        # Only the addresses of the VIP's IP family can be the source.
        sources = [source for source in sources if (":" in source) == (":" in target)]
        if self.service.has_source_ranges and not _are_all_within(sources, self.service.source_ranges):
            return "loadBalancerSourceRanges"
        if self.blocks_all_clients:
            return ""
        # Unlike `may_admit`, this asks whether the host is certainly admitted.  A possible policy may not
        # apply, so it cannot lift the block of a certain policy.  But without a certain policy, a possible
        # one may be the blocker.
        relevant_policies = self.policies or self.possible_policies
        for policy in relevant_policies:
            if sources and all(admits(policy, source, self.ports) for source in sources):
                return ""
            if admits_all(policy, self.ports, is_ipv6=":" in target):
                return ""
        return f"NetworkPolicy {name_policies(relevant_policies)}" if relevant_policies else ""


class Admissions:
    """Finds the `Admission` of each Service of a cluster."""

    def __init__(self, cluster: ClusterState) -> None:
        self._policies: dict[str, list[tuple[NetworkPolicy, Selector]]] = {}
        for policy in cluster.surroundings.policies:
            if policy.restricts_ingress:
                pods = parse_selector(policy.spec.pod_selector, path="spec.podSelector", problems=[])
                self._policies.setdefault(policy.metadata.namespace or "", []).append((policy, pods))
        self._slices: dict[str, list[EndpointSlice]] = {}
        for each in cluster.slices:
            if each.namespace in self._policies:
                self._slices.setdefault(each.service_key, []).append(each)

    def for_service(self, service: Service) -> Admission:
        """Return the limits for the clients of a Service.  Pods are not read, so they are assumed to have the
        labels in the Service's selector.
        """
        if not service.selector:  # its endpoints need not be pods
            return Admission(service)
        certain: list[NetworkPolicy] = []
        uncertain: list[NetworkPolicy] = []
        for policy, pods in self._policies.get(service.namespace, ()):
            # Only the policy's requirements about labels in the Service's selector can be decided.
            decidable = [each for each in pods.requirements if each.key in service.selector]
            if not all(each.matches(service.selector) for each in decidable):
                continue
            (certain if len(decidable) == len(pods.requirements) else uncertain).append(policy)
        ports = {port: None for each in self._slices.get(service.key, ()) for port in each.ports}
        return Admission(service, tuple(certain), tuple(uncertain), tuple(ports))

    def find_pod_addresses(self, service: Service) -> list[str]:
        """Return the addresses of a Service's pods; none if its namespace has no restricting policy."""
        endpoints = (endpoint for each in self._slices.get(service.key, ()) for endpoint in each.endpoints)
        return [address for endpoint in endpoints for address in endpoint.addresses]


def name_policies(policies: Iterable[NetworkPolicy]) -> str:
    """Return the first few policies as `namespace/name`, for a message."""
    return short_list(f"{policy.metadata.namespace}/{policy.metadata.name}" for policy in policies)


def _are_all_within(addresses: Sequence[str], networks: Sequence[str]) -> bool:
    return bool(addresses) and all(is_within(address, networks) for address in addresses)
