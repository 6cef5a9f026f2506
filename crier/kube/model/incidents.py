"""Encodes and decodes *incidents*: what the speakers have seen go wrong, and for how long.

A speaker that has seen an incident is its *witness*, and lists it in an annotation of its own Lease, its
*report*.  The controller merges the reports into the *record*, which it stores twice: whole in the *archive*,
and the newest part with short lists in the *index*.  Speakers read the index, and so do earlier releases.

Each is a JSON list of `Incident`, or the base64 of its xz if it is long.  Times are Unix times by the
witnesses' clocks.
"""

from __future__ import annotations

import lzma
from base64 import b64decode, b64encode
from collections.abc import Iterable
from contextlib import suppress
from enum import StrEnum, auto
from hashlib import blake2b
from typing import Annotated, Final, NamedTuple, TypeAlias

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from crier.kube.model.timestamps import parse_time
from crier.kube.model.wire import decode_meta

RECORD_LEASE: Final = "crier-incidents"
"""The index."""
ARCHIVE_LEASE: Final = "crier-incident-archive"
ANNOTATION: Final = "crier.dev/incidents"
RECEIPTS_ANNOTATION: Final = "crier.dev/recorded-incidents"
"""In the index: the `digest` of each closed incident in a report that the record has."""
MAX_REPORTED: Final = 200
MAX_RECORDED: Final = 1000
"""Limits for the incidents in a report and in the record."""
MAX_LISTED: Final = 500
"""Limit for each list of an incident.  The totals count the others, too."""
MAX_WITNESSES: Final = 16
"""Number of speakers that report a node's silence, so that a death costs few writes in any cluster."""
MAX_TEXT: Final = 320
EXPANSION: Final = 16
"""A report or the record may have this multiple of its stored size as JSON."""
MAX_REPORT_SIZE: Final = 24_000
"""Stored bytes of a report.  Every speaker receives each change of a Lease."""
MAX_RECORD_SIZE: Final = 230_000
"""The same for archive and index.  The annotations of an object may have 256 KiB."""

_Text: TypeAlias = Annotated[str, Meta(max_length=MAX_TEXT)]
_Time: TypeAlias = Annotated[float, Meta(ge=0, le=1e10)]
_Count: TypeAlias = Annotated[int, Meta(ge=0, le=10**12)]
type _Listed[T] = Annotated[dict[_Text, T], Meta(max_length=MAX_LISTED)]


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
    CONNECTIONS = auto()
    """Crier has ended connections because of the node `subject`, outside of an incident of that node."""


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
    """One uninterrupted fault.  Unknown kinds and causes are kept."""

    id: _Text = ""
    kind: _Text
    subject: _Text = ""
    begin: _Time
    is_begin_unknown: bool = False
    """True if `begin` is only the earliest possible time.  With `Kind.CLUSTER`, it always is."""
    end: _Time = 0.0
    """0 while it lasts."""
    is_end_unknown: bool = False
    """True if nobody has seen the end, so that `end` is only the latest possible time."""
    is_abandoned: bool = False
    """True if all its witnesses are gone.  Then `end` is only when the controller has noticed that."""
    is_planned: bool = False
    cause: _Text = ""
    detail: _Text = ""
    count: _Count = 1
    last_begin: _Time = 0.0
    longest: _Time = 0.0
    """Earlier releases have folded `count` episodes into one: the last start, and the longest time."""
    nodes: _Listed[_Time] = {}
    node_total: _Count = 0
    services: _Listed[_Time] = {}
    """The nodes and Services that were hit, each with the end of that time; 0 if it has none of its own."""
    service_total: _Count = 0
    moved: Annotated[tuple[_Text, ...], Meta(max_length=MAX_LISTED)] = ()
    """Those of the `services` whose address has moved."""
    takeovers: _Listed[Takeover] = {}
    takeover_total: _Count = 0
    connections: _Listed[Connections] = {}
    """By the `digest` of the witness's Lease, so that merging a report twice counts nothing twice."""
    resets: _Listed[_Listed[Connections]] = {}
    """The reset and prompted ones among them, by witness and Service."""
    sources: _Listed[_Text] = {}
    """The ID of the incident in each report, with its witness."""


def digest(value: object) -> str:
    return blake2b(msgspec.json.encode(value), digest_size=4).hexdigest()


def sign(incident: Incident, witness: str) -> Incident:
    """Give an incident its ID, unless it has one."""
    if incident.id:
        return incident
    cause = incident.cause if incident.kind == Kind.SERVICE else ""  # that of a node shows only at the end
    name = digest((witness, incident.kind, incident.subject, incident.begin, cause, incident.is_planned))
    return replace(incident, id=name, sources={name: witness})


_ENTRIES: Final = msgspec.json.Decoder(list[msgspec.Raw])
_INCIDENT: Final = msgspec.json.Decoder(Incident)
_XZ_FILTERS: Final = ({"id": lzma.FILTER_LZMA2, "preset": 3, "dict_size": 1 << 19},)
"""The window reaches back to the same node's last incident, which has nearly the same lists."""


def encode(incidents: Iterable[Incident], size: int = MAX_REPORT_SIZE) -> str:
    """Return the annotation.  It is compressed only if it would have more than `size` bytes."""
    data = msgspec.json.encode(list(incidents))
    return (data if len(data) <= size else b64encode(lzma.compress(data, filters=_XZ_FILTERS))).decode()


def decode(text: str, limit: int, size: int = MAX_RECORD_SIZE) -> tuple[Incident, ...]:
    """Return the last `limit` incidents of an annotation of up to `size` bytes, without the invalid ones."""
    incidents, data = [], text.encode(errors="replace")
    with suppress(ValueError, RecursionError, lzma.LZMAError):
        if not data.startswith(b"["):
            data = lzma.LZMADecompressor(memlimit=1 << 21).decompress(b64decode(data), EXPANSION * size)
        for entry in _ENTRIES.decode(data)[-limit:]:
            with suppress(ValueError):
                incidents.append(_INCIDENT.decode(entry))
    return tuple(incidents)


class IncidentLease(NamedTuple):
    """A Lease with a report, the archive or the index."""

    version: str = ""
    created: float = 0.0
    incidents: tuple[Incident, ...] = ()
    receipts: frozenset[str] = frozenset()

    @classmethod
    def decode(cls, data: bytes) -> IncidentLease:
        """Decode the JSON of a Lease.  Raises DecodeError if its metadata are invalid."""
        meta, created = decode_meta(data), 0.0
        with suppress(ValueError):
            created = parse_time(meta.creation_timestamp or "")
        annotations, is_record = meta.annotations or {}, meta.name in (RECORD_LEASE, ARCHIVE_LEASE)
        limits = (MAX_RECORDED, MAX_RECORD_SIZE) if is_record else (MAX_REPORTED, MAX_REPORT_SIZE)
        incidents = (
            sign(each, digest(meta.name)) for each in decode(annotations.get(ANNOTATION, ""), *limits)
        )
        receipts = frozenset(annotations.get(RECEIPTS_ANNOTATION, "").split())
        return cls(meta.resource_version or "", created, tuple(incidents), receipts)
