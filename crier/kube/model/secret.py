"""Secret: its type and its data. Never print the data."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

import msgspec

from crier.kube.model import wire
from crier.kube.model.errors import DecodeError
from crier.kube.model.wire import MetaWire, Namespaced


class _SecretWire(msgspec.Struct, frozen=True):
    metadata: MetaWire
    type: str | None = None
    data: dict[str, str] | None = None


_DECODER: Final = msgspec.json.Decoder(_SecretWire)


@dataclass(frozen=True, slots=True, kw_only=True)
class Secret(Namespaced):
    """The fields of a Secret that Crier uses."""

    namespace: str
    name: str
    type: str = "Opaque"
    data: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    problem: str = ""
    """Set by a caller that could not read the Secret: the reason. Empty if there is no error."""

    @classmethod
    def decode(cls, data: bytes) -> Secret:
        """Decode the JSON of a Secret. Raises DecodeError, which never shows the data."""
        decoded = wire.decode(_DECODER, data)
        meta = wire.require_name(decoded.metadata, namespaced=True)
        values: dict[str, bytes] = {}
        for name, text in (decoded.data or {}).items():
            try:
                values[name] = base64.b64decode(text, validate=True)
            except binascii.Error, ValueError:
                raise DecodeError(f"data.{name} is not base64") from None
        return cls(namespace=meta.namespace or "", name=meta.name, type=decoded.type or "Opaque", data=values)
