"""Finds NetworkPolicies that keep clients outside the cluster away from the pods of a Service."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from crier.cli._checks.result import Check, some
from crier.inspect.cluster import ClusterState
from crier.kube.model import wire
from crier.kube.model.selector import SelectorWire, parse_selector
from crier.kube.model.wire import MetaWire
from crier.ops.remedies import edit


class _PeerWire(msgspec.Struct, frozen=True, rename="camel"):
    ip_block: dict[str, object] | None = None


class _RuleWire(msgspec.Struct, frozen=True, rename="camel"):
    peers: tuple[_PeerWire, ...] | None = msgspec.field(default=None, name="from")


class _SpecWire(msgspec.Struct, frozen=True, rename="camel"):
    pod_selector: SelectorWire = SelectorWire()
    policy_types: tuple[str, ...] | None = None
    ingress: tuple[_RuleWire, ...] | None = None


class NetworkPolicy(msgspec.Struct, frozen=True):
    """The fields of a NetworkPolicy that say whether other hosts than pods may connect."""

    metadata: MetaWire
    spec: _SpecWire = _SpecWire()

    @property
    def restricts(self) -> bool:
        """True if the selected pods accept only connections that a rule allows."""
        return "Ingress" in (self.spec.policy_types or ("Ingress",))

    @property
    def admits_clients(self) -> bool:
        """True if a rule allows addresses outside the cluster."""
        rules = self.spec.ingress or ()
        return any(not rule.peers or any(each.ip_block is not None for each in rule.peers) for rule in rules)

    @classmethod
    def decode(cls, data: bytes) -> NetworkPolicy:
        """Decode a JSON object.  Raises DecodeError."""
        return wire.decode(_DECODER, data)


_DECODER: Final = msgspec.json.Decoder(NetworkPolicy)


def check_network_policies(cluster: ClusterState, policies: Iterable[NetworkPolicy]) -> Iterator[Check]:
    restricting = [
        (policy, parse_selector(policy.spec.pod_selector, "spec.podSelector", []))
        for policy in policies
        if policy.restricts
    ]
    closed: dict[tuple[str, ...], list[str]] = {}
    for key, service in sorted(cluster.services.items()):
        if service.is_load_balancer and service.selector:
            selecting = [  # those that select all its pods, as far as its own selector shows
                policy
                for policy, pods in restricting
                if policy.metadata.namespace == service.namespace and pods.matches(service.selector)
            ]
            if selecting and not any(policy.admits_clients for policy in selecting):
                names = tuple(f"{policy.metadata.namespace}/{policy.metadata.name}" for policy in selecting)
                closed.setdefault(names, []).append(key)
    for names, services in closed.items():
        yield Check(
            "network-policy", "warn",
            f"NetworkPolicy {some(names)} admits no client from outside the cluster to the pods of "
            f"{some(services)}",
            "add an ingress rule with the clients' and the nodes' networks (ipBlock): "
            + edit("networkpolicy", *names[0].split("/")),
        )  # fmt: skip
    if not closed:
        yield Check("network-policy", "ok", "no NetworkPolicy keeps clients away from a Service")
