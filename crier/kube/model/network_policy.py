"""Decodes what NetworkPolicies say about clients outside the cluster."""

from __future__ import annotations

from typing import Final

import msgspec

from crier.kube.model import wire
from crier.kube.model.selector import SelectorWire
from crier.kube.model.wire import MetaWire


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
