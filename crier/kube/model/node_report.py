"""Encodes and decodes a speaker's report of dead nodes, which is an annotation of the speaker's Lease.

With `--pod-failover`, the speakers report each node that has stopped replying.  If enough reports agree, the
controller takes that node's pods out of the Services.  This module also has the parts that `node_facts.py`
shares, because both use the same Lease.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from crier.kube.model import wire
from crier.kube.model.errors import DecodeError
from crier.kube.model.names import find_whole_node_name, name_annotation, speaker_object_name
from crier.kube.model.timestamps import format_micro_time, parse_time
from crier.kube.model.wire import MetaWire, Namespaced
from crier.kube.resources import LEASES

LABEL: Final = "crier.dev/report"
"""Label that distinguishes these Leases from others."""
LABEL_VALUE: Final = "nodes"
SELECTOR: Final = f"{LABEL}={LABEL_VALUE}"
ANNOTATION: Final = "crier.dev/down-nodes"
"""Annotation with the nodes that are down: `NODE=TIME`, separated by commas."""
CHOSEN_ANNOTATION: Final = "crier.dev/chosen-reporter"
"""Annotation that is `true` if the speaker reports only the nodes for which it is one of the `REPORTERS`."""
REPORTERS: Final = 30
"""In a cluster of more than twice this size, only this many speakers report a dead node, to save writes."""
PREFIX: Final = "speaker-"
"""The Lease of a speaker has this prefix and the name of its node. An admission policy checks this."""
MAX_NODES: Final = 256
"""Limit for the nodes in one report."""


def read_lease(data: bytes) -> MetaWire:
    """Decode the metadata of a speaker's Lease.  Raises DecodeError if they are invalid."""
    meta = wire.require_name(wire.decode_meta(data), namespaced=True)
    if not meta.name.startswith(PREFIX):
        raise DecodeError(f"metadata.name: {meta.name} does not start with {PREFIX}")
    return meta


def read_node(meta: MetaWire) -> str:
    """Return the name of the node to which a speaker's Lease belongs."""
    # A very long node name is shortened in the Lease's name, and an annotation has the whole name.
    return find_whole_node_name(meta.name, meta.annotations, speaker_object_name) or meta.name.removeprefix(
        PREFIX
    )


def lease_document(
    node: str, uid: str, labels: Mapping[str, str], annotations: Mapping[str, str]
) -> dict[str, Any]:
    """Return a speaker's Lease for server-side apply.

    `uid`: the UID of its Node.  Kubernetes deletes the Lease together with this Node.
    """
    return {
        "apiVersion": LEASES.api_version,
        "kind": LEASES.kind,
        "metadata": {
            "name": speaker_object_name(node),
            "labels": labels,
            "annotations": {**annotations, **name_annotation(node)},
            "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": node, "uid": uid}],
        },
    }


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeReport(Namespaced):
    """The nodes that one speaker reports as dead."""

    namespace: str
    name: str
    speaker: str
    """Name of the node on which the speaker runs."""
    down: Mapping[str, float]
    """Unix time at which the speaker found a node to be down, by the name of the node."""
    is_chosen: bool = False
    """See `CHOSEN_ANNOTATION`."""

    @classmethod
    def decode(cls, data: bytes) -> NodeReport:
        """Decode the JSON of a Lease. Raises DecodeError if it is invalid."""
        meta = read_lease(data)
        return cls(
            namespace=meta.namespace or "",
            name=meta.name,
            speaker=read_node(meta),
            down=_parse((meta.annotations or {}).get(ANNOTATION, "")),
            is_chosen=(meta.annotations or {}).get(CHOSEN_ANNOTATION) == "true",
        )


def _parse(text: str) -> dict[str, float]:
    entries = [entry for entry in text.split(",", MAX_NODES + 1) if entry]
    if len(entries) > MAX_NODES:
        raise DecodeError(f"metadata.annotations[{ANNOTATION}]: more than {MAX_NODES} nodes")
    down = {}
    for entry in entries:
        node, _, time = entry.partition("=")
        try:
            down[node] = parse_time(time)
        except ValueError:
            shown = entry[:80]
            raise DecodeError(f"metadata.annotations[{ANNOTATION}]: {shown!r} is not NODE=TIME") from None
    return down


def report_document(
    speaker: str, uid: str, down: Mapping[str, float], now: float, *, is_chosen: bool = False
) -> dict[str, Any]:
    """Return the Lease with the report of a speaker.  `uid`: see `lease_document`."""
    entries = (f"{node}={format_micro_time(at)}" for node, at in sorted(down.items())[:MAX_NODES])
    annotations = {ANNOTATION: ",".join(entries)} | ({CHOSEN_ANNOTATION: "true"} if is_chosen else {})
    lease = lease_document(speaker, uid, {LABEL: LABEL_VALUE}, annotations)
    return lease | {"spec": {"holderIdentity": speaker, "renewTime": format_micro_time(now)}}
