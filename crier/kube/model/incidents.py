"""Encodes and decodes *incidents*: what the speakers have seen go wrong, and for how long.

A speaker that has seen an incident is its *witness*, and lists it in an annotation of its own Lease, its
*report*.  The controller merges the reports into the *record*, the same annotation of the Lease
`crier-incidents`.  Both are a JSON list of `Incident`.  Times are Unix times by the witnesses' clocks.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from enum import StrEnum, auto
from typing import Annotated, Final, NamedTuple, TypeAlias

import msgspec
from msgspec import Meta, Struct

from crier.kube.model.timestamps import parse_time
from crier.kube.model.wire import decode_meta

RECORD_LEASE: Final = "crier-incidents"
ANNOTATION: Final = "crier.dev/incidents"
MAX_REPORTED: Final = 64
MAX_RECORDED: Final = 200
"""Limits for the incidents in a report and in the record."""
MAX_LISTED: Final = 100
"""Limit for each list of an incident.  The totals count the others, too."""
MAX_WITNESSES: Final = 16
"""Number of speakers that report a node's silence, so that a death costs few writes in any cluster."""
MAX_TEXT: Final = 320

_Text: TypeAlias = Annotated[str, Meta(max_length=MAX_TEXT)]
_Time: TypeAlias = Annotated[float, Meta(ge=0, le=1e10)]
_Count: TypeAlias = Annotated[int, Meta(ge=0, le=10**12)]
_Ends: TypeAlias = Annotated[dict[_Text, _Time], Meta(max_length=MAX_LISTED)]


class Kind(StrEnum):
    """What has failed.  The API stores the values, so these never change."""

    NODE = auto()
    """The node `subject` was silent."""
    NETWORK = auto()
    """The `nodes` ran, but did not hear most of the others."""
    CLUSTER = auto()
    """No speaker ran."""
    BGP = auto()
    """The `nodes` lost their sessions with the BGPPeer `subject`."""
    SERVICE = auto()
    """Nothing served the `services`."""


class Cause(StrEnum):
    """Why a node was silent, or a Service was not served.  The API stores these values, too."""

    PAUSE = auto()
    REBOOT = auto()
    CUT_OFF = auto()
    REMOVED = auto()
    """The Node was deleted before the node returned."""
    NO_POD = auto()
    NOT_ANNOUNCED = auto()


class Connections(Struct, frozen=True, array_like=True):
    """What one speaker has done to connections because of a silent node."""

    reset: _Count = 0
    """TCP connections to the node's pods."""
    prompted: _Count = 0
    """TCP connections that had entered through the node.  Both of its backups count the same ones."""
    moved: _Count = 0
    """UDP flows, and TCP connections that still waited for their SYN-ACK."""
    redirected: _Count = 0
    """Connections of proxies that went to a substitute."""

    def __add__(self, other: Connections) -> Connections:
        return Connections(*map(sum, zip(self.numbers, other.numbers, strict=True)))

    @property
    def numbers(self) -> tuple[int, ...]:
        return msgspec.structs.astuple(self)


class Takeover(Struct, frozen=True, array_like=True):
    """Another node has taken a VIP of the silent one."""

    node: _Text
    after_ms: _Count


class Incident(Struct, frozen=True, omit_defaults=True, kw_only=True):
    """One incident, or several short ones of the same subject.  Unknown kinds and causes are kept."""

    kind: _Text
    subject: _Text = ""
    begin: _Time
    """With `Kind.CLUSTER`, nobody has seen the start, and this is the last time at which Crier surely ran."""
    end: _Time = 0.0
    """0 while it lasts."""
    is_end_unknown: bool = False
    """True if nobody has seen the end, so that `end` is only the latest possible time."""
    cause: _Text = ""
    detail: _Text = ""
    count: _Count = 1
    last_begin: _Time = 0.0
    longest: _Time = 0.0
    """With a `count` above 1: the start of the last episode, and the seconds of the longest."""
    nodes: _Ends = {}
    node_total: _Count = 0
    services: _Ends = {}
    """The nodes and Services that were hit, each with the end of that time; 0 if it has none of its own."""
    service_total: _Count = 0
    takeovers: Annotated[dict[_Text, Takeover], Meta(max_length=MAX_LISTED)] = {}
    takeover_total: _Count = 0
    connections: Annotated[dict[_Text, Connections], Meta(max_length=2 * MAX_WITNESSES)] = {}
    """By a short hash of the witness's name, so that merging a report twice counts nothing twice."""


_ENTRIES: Final = msgspec.json.Decoder(list[msgspec.Raw])
_INCIDENT: Final = msgspec.json.Decoder(Incident)


def encode(incidents: Iterable[Incident]) -> str:
    return msgspec.json.encode(list(incidents)).decode()


def decode(text: str, limit: int) -> tuple[Incident, ...]:
    """Return the last `limit` incidents of an annotation, without the invalid ones."""
    incidents = []
    with suppress(ValueError, RecursionError):
        for entry in _ENTRIES.decode(text)[-limit:]:
            with suppress(ValueError):
                incidents.append(_INCIDENT.decode(entry))
    return tuple(incidents)


class IncidentLease(NamedTuple):
    """A Lease with a report, or with the record."""

    name: str
    version: str
    created: float
    incidents: tuple[Incident, ...]

    @classmethod
    def decode(cls, data: bytes) -> IncidentLease:
        """Decode the JSON of a Lease.  Raises DecodeError if its metadata are invalid."""
        meta, created = decode_meta(data), 0.0
        with suppress(ValueError):
            created = parse_time(meta.creation_timestamp or "")
        limit = MAX_RECORDED if meta.name == RECORD_LEASE else MAX_REPORTED
        incidents = decode((meta.annotations or {}).get(ANNOTATION, "[]"), limit)
        return cls(meta.name, meta.resource_version or "", created, incidents)
