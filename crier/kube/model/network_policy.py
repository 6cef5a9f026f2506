"""Decodes the ingress rules of NetworkPolicies.  `crier/policy/network_policy.py` says whom they admit.

The `...Wire` structs mirror the API's JSON, with only the fields that are needed.
"""

from __future__ import annotations

from typing import Final

import msgspec

from crier.kube.model import wire
from crier.kube.model.selector import SelectorWire
from crier.kube.model.wire import MetaWire


class IpBlockWire(msgspec.Struct, frozen=True):
    """An `ipBlock`: a network without some of its parts."""

    cidr: str = ""
    without: tuple[str, ...] | None = msgspec.field(default=None, name="except")

    def __str__(self) -> str:
        return f"{self.cidr} (except {', '.join(self.without)})" if self.without else self.cidr


class _PeerWire(msgspec.Struct, frozen=True, rename="camel"):
    ip_block: IpBlockWire | None = None


class PolicyPortWire(msgspec.Struct, frozen=True, rename="camel"):
    protocol: str | None = None
    port: int | str | None = None
    end_port: int | None = None


class IngressRuleWire(msgspec.Struct, frozen=True, rename="camel"):
    peers: tuple[_PeerWire, ...] | None = msgspec.field(default=None, name="from")
    ports: tuple[PolicyPortWire, ...] | None = None


class _SpecWire(msgspec.Struct, frozen=True, rename="camel"):
    pod_selector: SelectorWire = SelectorWire()
    policy_types: tuple[str, ...] | None = None
    ingress: tuple[IngressRuleWire, ...] | None = None


class NetworkPolicy(msgspec.Struct, frozen=True):
    """The fields of a NetworkPolicy that say whether other hosts than pods may connect."""

    metadata: MetaWire
    spec: _SpecWire = _SpecWire()

    @property
    def restricts_ingress(self) -> bool:
        """True if the selected pods accept only connections that a rule allows."""
        return "Ingress" in (self.spec.policy_types or ("Ingress",))

    @classmethod
    def decode(cls, data: bytes) -> NetworkPolicy:
        """Decode a JSON object.  Raises DecodeError."""
        return wire.decode(_DECODER, data)


_DECODER: Final = msgspec.json.Decoder(NetworkPolicy)
