"""Decodes EndpointSlices: the endpoints of a Service, with their nodes and states.

`EndpointSlice` has all that the command `crier` needs.  `EndpointNodes` is a much smaller form for the
speakers, which mostly need to know on which nodes a Service has pods.  The controller needs only that, and
uses `decode_nodes`.

The `...Wire` structs mirror the API's JSON, with only the fields that are needed.
"""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

import msgspec

from crier.kube.model import wire
from crier.kube.model.errors import DecodeError
from crier.kube.model.ready_pods import HintsWire, ReadyPods, hash_port, read_pod
from crier.kube.model.wire import MetaWire, Namespaced

SERVICE_LABEL: Final = "kubernetes.io/service-name"
_MAX_PORT: Final = 65535


class _ConditionsWire(msgspec.Struct, frozen=True, gc=False):
    ready: bool | None = None
    serving: bool | None = None
    terminating: bool | None = None


class _EndpointWire(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    addresses: tuple[str, ...] | None = None
    node_name: str | None = None
    conditions: _ConditionsWire | None = None
    hints: HintsWire | None = None


class _PortWire(msgspec.Struct, frozen=True, gc=False):
    name: str | None = None
    protocol: str | None = None
    port: int | None = None


class _SliceWire(msgspec.Struct, frozen=True):
    metadata: MetaWire
    endpoints: tuple[_EndpointWire, ...] | None = None
    ports: tuple[_PortWire, ...] | None = None


_DECODER: Final = msgspec.json.Decoder(_SliceWire)


class Endpoint(msgspec.Struct, frozen=True, gc=False):
    """One endpoint of a Service, usually a Pod.  A cluster has too many for a slower dataclass."""

    addresses: tuple[str, ...]
    node_name: str
    """Name of its node. Empty if it is unknown."""
    ready: bool = True
    """The condition `ready`.  True if the API has no value for it."""
    serving: bool = True
    """The condition `serving`.  The same as `ready` if the API has no value for it."""
    terminating: bool = False


class EndpointPort(msgspec.Struct, frozen=True):
    """A port of all endpoints in a slice."""

    name: str
    protocol: str
    port: int


@dataclass(frozen=True, slots=True, kw_only=True, weakref_slot=True)
class EndpointSlice(Namespaced):
    """The fields of an EndpointSlice that Crier uses."""

    namespace: str
    name: str
    service_key: str
    """`namespace/name` of the Service. Empty if the slice belongs to no Service."""
    endpoints: tuple[Endpoint, ...] = ()
    ports: tuple[EndpointPort, ...] = ()

    @classmethod
    def decode(cls, data: bytes) -> EndpointSlice:
        """Decode the JSON of an EndpointSlice. Raises DecodeError if it is invalid."""
        decoded = wire.decode(_DECODER, data)
        meta = wire.require_name(decoded.metadata, namespaced=True)
        service = (meta.labels or {}).get(SERVICE_LABEL, "")
        return cls(
            namespace=meta.namespace or "",
            name=meta.name,
            service_key=f"{meta.namespace}/{service}" if service else "",
            endpoints=tuple(_endpoint(entry) for entry in decoded.endpoints or ()),
            ports=tuple(
                EndpointPort(port.name or "", port.protocol or "TCP", port.port or 0)
                for port in decoded.ports or ()
            ),
        )


def find_usable_endpoints(slices: Iterable[EndpointSlice]) -> Iterator[Endpoint]:
    """Yield the endpoints that are ready, or that still serve while they terminate."""
    return (endpoint for each in slices for endpoint in each.endpoints if endpoint.ready or endpoint.serving)


def count_endpoints(endpoints: Iterable[Endpoint]) -> dict[str, int]:
    """Return the number of endpoints on each node that can get new connections.

    As in kube-proxy, endpoints that terminate count only if no other is ready.
    """
    known = tuple(endpoints)
    ready = Counter(endpoint.node_name for endpoint in known if endpoint.ready)
    return ready or Counter(endpoint.node_name for endpoint in known if endpoint.serving)


def has_usable_endpoint(slices: Iterable[EndpointSlice], node: str | None = None) -> bool:
    """Return whether a Service has a usable endpoint on this node, or anywhere.

    Layer 2 and BGP announce only such a Service, and the diagnosis expects that.
    `crier/election/unready_senders.py` shows how to announce another one.
    """
    return any(node in (None, endpoint.node_name) for endpoint in find_usable_endpoints(slices))


def _endpoint(entry: _EndpointWire) -> Endpoint:
    conditions = entry.conditions or _ConditionsWire()
    ready = conditions.ready is not False
    return Endpoint(
        addresses=entry.addresses or (),
        node_name=entry.node_name or "",
        ready=ready,
        serving=ready if conditions.serving is None else conditions.serving,
        terminating=conditions.terminating is True,
    )


class _NodeWire(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    """The fields of an endpoint that the controller uses."""

    node_name: str | None = None
    conditions: _ConditionsWire | None = None


class _ServiceWire(msgspec.Struct, frozen=True, gc=False):
    service: str = msgspec.field(default="", name=SERVICE_LABEL)


class _NodesMetaWire(msgspec.Struct, frozen=True):
    name: str = ""
    namespace: str = ""
    labels: _ServiceWire | None = None


class _NodesWire(msgspec.Struct, frozen=True):
    """The decoder skips all other fields, which may be large."""

    metadata: _NodesMetaWire
    endpoints: tuple[_NodeWire, ...] | None = None


class _PodsWire(msgspec.Struct, frozen=True):
    metadata: _NodesMetaWire
    endpoints: tuple[_EndpointWire, ...] | None = None
    ports: tuple[_PortWire, ...] | None = None


_NODES: Final = msgspec.json.Decoder(_NodesWire)
_PODS: Final = msgspec.json.Decoder(_PodsWire)


def decode_nodes(data: bytes) -> tuple[str, tuple[_NodeWire, ...]]:
    """Return an EndpointSlice's Service or "", and its endpoints without addresses.  Raises DecodeError."""
    decoded = wire.decode(_NODES, data)
    return _read_service_key(decoded.metadata), decoded.endpoints or ()


def _read_service_key(meta: _NodesMetaWire) -> str:
    if not meta.name or not meta.namespace:
        raise DecodeError("metadata.name or metadata.namespace is missing")
    return f"{meta.namespace}/{meta.labels.service}" if meta.labels and meta.labels.service else ""


def _drop_migrated(entries: tuple[_EndpointWire, ...]) -> Iterable[_EndpointWire]:
    """Leave out each endpoint that is not ready, and whose address is ready on another node.

    A virtual machine keeps its address in a live migration, and its former pod stays listed for a while.  The
    former node must not claim its connections meanwhile.
    """
    if all(map(_is_ready, entries)):
        return entries
    nodes = {each.addresses: each.node_name for each in entries if each.addresses and _is_ready(each)}
    return (
        each
        for each in entries
        if _is_ready(each) or nodes.get(each.addresses or (), each.node_name) == each.node_name
    )


def _is_ready(entry: _EndpointWire) -> bool:
    return entry.conditions is None or entry.conditions.ready is not False


class EndpointNodes(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes of the endpoints in an EndpointSlice, in little memory.

    Users can create EndpointSlices with 1,000 endpoints on nodes that do not exist, with names of 253
    letters. Each speaker has a copy of all EndpointSlices. So this has 8 bytes for each node's name.
    """

    service_key: str
    """`namespace/name` of the Service. Empty if the slice belongs to no Service."""
    ready: bytes = b""
    """For each endpoint that is ready, the hash of its node's name as a 64-bit number, sorted.

    It is Python's hash, which differs between processes.  An endpoint without a node has the hash of "",
    which is 0.
    """
    draining: bytes = b""
    """The same for each endpoint that is not ready, but still serves."""
    unready: bytes = b""
    """The same for each endpoint that neither is ready nor serves.

    Its pod may still have open connections.
    """
    ready_pods: bytes = b""
    """The addresses and ports of the ready endpoints, for `ReadyPods.unpack`."""

    @classmethod
    def decode(cls, data: bytes) -> EndpointNodes:
        """Decode the JSON of an EndpointSlice. Raises DecodeError if it is invalid."""
        decoded = wire.decode(_PODS, data)
        ready, draining, unready = array("q"), array("q"), array("q")
        pods = []
        for entry in _drop_migrated(decoded.endpoints or ()):
            if _is_ready(entry):
                ready.append(hash(entry.node_name or ""))
                if entry.addresses:  # kube-proxy uses only the first
                    pods.append(read_pod(entry.addresses[0], entry.node_name or "", entry.hints))
            elif entry.conditions and entry.conditions.serving:
                draining.append(hash(entry.node_name or ""))
            else:
                unready.append(hash(entry.node_name or ""))
        ports = {
            hash_port(each.name, each.protocol): each.port
            for each in decoded.ports or ()
            if each.port and 0 < each.port <= _MAX_PORT
        }
        return cls(
            service_key=_read_service_key(decoded.metadata),
            ready=array("q", sorted(ready)).tobytes(),
            draining=array("q", sorted(draining)).tobytes(),
            unready=array("q", sorted(unready)).tobytes(),
            ready_pods=ReadyPods(ports, pods).pack(),
        )
