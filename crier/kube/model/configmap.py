"""ConfigMap: its data."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from crier.kube.model import wire
from crier.kube.model.wire import MetaWire


class _ConfigMapWire(msgspec.Struct, frozen=True):
    metadata: MetaWire
    data: dict[str, str] | None = None


_DECODER: Final = msgspec.json.Decoder(_ConfigMapWire)


class ConfigMap(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of a ConfigMap that Crier uses."""

    data: Mapping[str, str] = msgspec.field(default_factory=dict)

    @classmethod
    def decode(cls, data: bytes) -> ConfigMap:
        """Decode the JSON of a ConfigMap. Raises DecodeError if it is invalid."""
        decoded = wire.decode(_DECODER, data)
        wire.require_name(decoded.metadata, namespaced=True)
        return cls(data=decoded.data or {})
