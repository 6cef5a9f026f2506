"""Says which addresses outside the cluster the ingress rules of a NetworkPolicy admit.

`crier doctor` and `crier why` use this to see whether a policy blocks a Service's clients.  Only `ipBlock`
rules and rules without peers count, because pod and namespace selectors never match such a client.

In each function, `ports` are the ports of the Service's pods, and only the rules for at least one of them
count.  If no port is known, all rules count.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final

from crier.kube.model.endpoints import EndpointPort
from crier.kube.model.network_policy import IngressRuleWire, IpBlockWire, NetworkPolicy, PolicyPortWire

_EVERYWHERE: Final = (IpBlockWire("0.0.0.0/0"), IpBlockWire("::/0"))


def list_admitted_networks(policy: NetworkPolicy, ports: Sequence[EndpointPort]) -> list[str]:
    """Return the networks in which a rule allows addresses, each with its exceptions, for people."""
    return list(map(str, _find_blocks(policy, ports)))


def admits(policy: NetworkPolicy, address: str, ports: Sequence[EndpointPort]) -> bool:
    """Return whether a rule admits this source address."""
    return any(
        is_within(address, [block.cidr]) and not is_within(address, block.without or ())
        for block in _find_blocks(policy, ports)
    )


def admits_all(policy: NetworkPolicy, ports: Sequence[EndpointPort], *, is_ipv6: bool) -> bool:
    """Return whether a rule admits every address of an IP family."""
    of_family = (block for block in _find_blocks(policy, ports) if (":" in block.cidr) == is_ipv6)
    return any(block.cidr.endswith("/0") and not block.without for block in of_family)


def is_within(address: str, networks: Iterable[str]) -> bool:
    """Return whether one of the networks contains the address.  Invalid texts contain nothing."""
    for network in networks:
        with suppress(ValueError):
            if ip_address(address) in ip_network(network.strip(), strict=False):
                return True
    return False


def _find_blocks(policy: NetworkPolicy, ports: Sequence[EndpointPort]) -> Iterator[IpBlockWire]:
    for rule in policy.spec.ingress or ():
        if not _may_apply(rule, ports):
            continue
        if rule.peers:
            yield from (peer.ip_block for peer in rule.peers if peer.ip_block)
        else:
            yield from _EVERYWHERE


def _may_apply(rule: IngressRuleWire, ports: Sequence[EndpointPort]) -> bool:
    if not rule.ports or not ports:
        return True
    return any(_may_cover(allowed, port) for allowed in rule.ports for port in ports)


def _may_cover(allowed: PolicyPortWire, port: EndpointPort) -> bool:
    if (allowed.protocol or "TCP") != port.protocol:
        return False
    if not isinstance(allowed.port, int):  # all ports, or a name, whose number only the pod knows
        return True
    return allowed.port <= port.port <= (allowed.end_port or allowed.port)
