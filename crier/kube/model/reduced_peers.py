"""Writes and reads the *reduced* BGPPeers: a copy without passwords, for users who may not read them.

RBAC cannot hide a field, so the role `crier-viewer` lacks BGPPeers.  The controller keeps this copy in an
annotation of its ConfigurationState.  It has only the fields and annotations that Crier reads, because
others, such as kubectl's last applied configuration, may repeat the password.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import msgspec

from crier.kube.model import wire
from crier.kube.model.bgppeer import BgpPeerObject

MAX_SIZE: Final = 200_000
"""Bytes of the copy, enough for about 700 BGPPeers.  The annotations of an object may have 256 KiB."""
_ITEMS: Final = msgspec.json.Decoder(list[msgspec.Raw])


def format_reduced_peers(peers: Iterable[BgpPeerObject]) -> str:
    """Return the value of the annotation; "" if the BGPPeers do not fit."""
    data = msgspec.json.encode([_reduce(peer) for peer in sorted(peers, key=lambda each: each.name)])
    return data.decode() if len(data) <= MAX_SIZE else ""


def _reduce(peer: BgpPeerObject) -> dict[str, Any]:
    spec = {name: value for name, value in msgspec.to_builtins(peer.spec).items() if value is not None}
    metadata = {
        "namespace": peer.namespace,
        "name": peer.name,
        "creationTimestamp": peer.since,
        "annotations": dict(peer.annotations),
    }
    return {"metadata": metadata, "spec": spec | ({"password": "(removed)"} if peer.spec.password else {})}


def parse_reduced_peers(text: str) -> tuple[BgpPeerObject, ...]:
    """Return the BGPPeers in the value of the annotation.  Raises DecodeError, also if it is empty."""
    return tuple(BgpPeerObject.decode(bytes(item)) for item in wire.decode(_ITEMS, text.encode()))
