"""Converts BGPPeers between v1beta1 and v1beta2, for the CRD's conversion webhook.  Does no I/O.

v1beta2 has all fields of v1beta1 under the same names.  Fields that only v1beta2 has are left out of v1beta1,
as in MetalLB.  Unlike MetalLB, the conversion does not add timers that the v1beta1 object does not set.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

GROUP: Final = "metallb.io"
OLD: Final = f"{GROUP}/v1beta1"
NEW: Final = f"{GROUP}/v1beta2"

_OLD_FIELDS: Final = frozenset(
    {
        *("myASN", "peerASN", "peerAddress", "sourceAddress", "peerPort", "holdTime", "keepaliveTime"),
        *("routerID", "nodeSelectors", "password", "bfdProfile", "ebgpMultiHop"),
    }
)


class ConversionError(ValueError):
    """The object is not a BGPPeer, or its version is unknown."""


def convert(peer: Mapping[str, Any], desired: str) -> dict[str, Any]:
    """Return the object in the wanted apiVersion.  Raises ConversionError."""
    version, kind = peer.get("apiVersion"), peer.get("kind")
    if kind != "BGPPeer" or version not in (OLD, NEW) or desired not in (OLD, NEW):
        raise ConversionError(f"{version} {kind} to {desired}: only BGPPeers are converted, {OLD} and {NEW}")
    converted = dict(peer)
    if version == desired:
        return converted
    converted["apiVersion"] = desired
    spec = converted.get("spec")
    if spec is None:
        return converted
    if not isinstance(spec, dict):
        raise ConversionError("spec is no object")
    converted["spec"] = _to_new(spec) if desired == NEW else _to_old(spec)
    return converted


def _to_new(spec: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a spec to v1beta2.  Omit port 0, which means "not set" in v1beta1 and is invalid in v1beta2."""
    return {name: value for name, value in spec.items() if not (name == "peerPort" and value == 0)}


def _to_old(spec: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a spec to v1beta1.  Add the address and AS numbers, which only v1beta1 requires."""
    kept = {name: value for name, value in spec.items() if name in _OLD_FIELDS}
    return {"myASN": 0, "peerASN": 0, "peerAddress": "", **kept}
