"""Decodes NetworkPolicies, and says which addresses outside the cluster their ingress rules admit.

`crier doctor` and `crier why` use this to see whether a policy blocks a Service's clients.  Only `ipBlock`
rules and rules without peers count, because pod and namespace selectors never match such a client.

The `...Wire` structs mirror the API's JSON, with only the fields that are needed.  An `EndpointPort` is a
port of the Service's pods.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final

import msgspec

from crier.kube.model import wire
from crier.kube.model.endpoints import EndpointPort
from crier.kube.model.selector import SelectorWire
from crier.kube.model.wire import MetaWire


class _BlockWire(msgspec.Struct, frozen=True):
    cidr: str = ""
    without: tuple[str, ...] | None = msgspec.field(default=None, name="except")

    def __str__(self) -> str:
        return f"{self.cidr} (except {', '.join(self.without)})" if self.without else self.cidr


_EVERYWHERE: Final = (_BlockWire("0.0.0.0/0"), _BlockWire("::/0"))


class _PeerWire(msgspec.Struct, frozen=True, rename="camel"):
    ip_block: _BlockWire | None = None


class _PortWire(msgspec.Struct, frozen=True, rename="camel"):
    protocol: str | None = None
    port: int | str | None = None
    end_port: int | None = None

    def may_cover(self, port: EndpointPort) -> bool:
        """Return True for a named port, too, because only the pod knows its number."""
        if (self.protocol or "TCP") != port.protocol:
            return False
        return not isinstance(self.port, int) or self.port <= port.port <= (self.end_port or self.port)


class _RuleWire(msgspec.Struct, frozen=True, rename="camel"):
    peers: tuple[_PeerWire, ...] | None = msgspec.field(default=None, name="from")
    ports: tuple[_PortWire, ...] | None = None

    def may_cover(self, ports: Sequence[EndpointPort]) -> bool:
        if not self.ports or not ports:
            return True
        return any(allowed.may_cover(port) for allowed in self.ports for port in ports)


class _SpecWire(msgspec.Struct, frozen=True, rename="camel"):
    pod_selector: SelectorWire = SelectorWire()
    policy_types: tuple[str, ...] | None = None
    ingress: tuple[_RuleWire, ...] | None = None


class NetworkPolicy(msgspec.Struct, frozen=True):
    """The fields of a NetworkPolicy that say whether other hosts than pods may connect.

    In each method, only the rules for at least one of `ports` count.  Without ports, all rules count.
    """

    metadata: MetaWire
    spec: _SpecWire = _SpecWire()

    @property
    def restricts(self) -> bool:
        """True if the selected pods accept only connections that a rule allows."""
        return "Ingress" in (self.spec.policy_types or ("Ingress",))

    def find_networks(self, ports: Sequence[EndpointPort]) -> list[str]:
        """Return the networks in which a rule allows addresses, each with its exceptions, for people."""
        return list(map(str, self._find_blocks(ports)))

    def admits(self, address: str, ports: Sequence[EndpointPort]) -> bool:
        """Return whether a rule admits this source address."""
        return any(
            is_within(address, [block.cidr]) and not is_within(address, block.without or ())
            for block in self._find_blocks(ports)
        )

    def admits_all(self, ports: Sequence[EndpointPort], *, is_ipv6: bool) -> bool:
        """Return whether a rule admits every address of an IP family."""
        return any(
            block.cidr.endswith("/0") and (":" in block.cidr) == is_ipv6 and not block.without
            for block in self._find_blocks(ports)
        )

    def _find_blocks(self, ports: Sequence[EndpointPort]) -> Iterator[_BlockWire]:
        for rule in self.spec.ingress or ():
            if not rule.may_cover(ports):
                continue
            if rule.peers:
                yield from (peer.ip_block for peer in rule.peers if peer.ip_block)
            else:
                yield from _EVERYWHERE

    @classmethod
    def decode(cls, data: bytes) -> NetworkPolicy:
        """Decode a JSON object.  Raises DecodeError."""
        return wire.decode(_DECODER, data)


def is_within(address: str, networks: Iterable[str]) -> bool:
    """Return whether one of the networks contains the address.  Invalid texts contain nothing."""
    for network in networks:
        with suppress(ValueError):
            if ip_address(address) in ip_network(network.strip(), strict=False):
                return True
    return False


_DECODER: Final = msgspec.json.Decoder(NetworkPolicy)
