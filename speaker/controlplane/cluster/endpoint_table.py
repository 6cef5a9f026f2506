"""Finds the nodes on which each served Service has endpoints.

The planners of layer 2 and BGP need only these nodes, and not each pod.  So `EndpointTable` counts the
endpoints on each node, and builds one artificial EndpointSlice for each Service from the counts.  Users can
create many slices with 1,000 endpoints each, on nodes that do not exist.  Still, the change of one slice
costs only the work for this slice, and the plans see only nodes that exist.

To save memory, a watched slice (`EndpointNodes`) has only the 64-bit hash of each endpoint's node name,
packed into bytes: in `ready`, `draining` (not ready, but still serving) and `unready`.  A `Mirror` is the
local copy that a watch keeps.
"""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from crier.kube.model.endpoints import Endpoint, EndpointNodes, EndpointSlice
from crier.kube.model.node import Node
from crier.kube.watch import Mirror
from crier.ops.dicts import CopyOnWriteDict

ELSEWHERE: Final = "-"
"""Replaces the name of any node that does not exist.  No node can have this name."""
MAX_ON_NODE: Final = 256
"""Largest number of endpoints of one Service that count on one node.  A node runs some hundred pods."""
_MAX_SEARCHED_NODES: Final = 8
"""Largest number of new and removed nodes for which the slices are searched.  After more, all are read
again."""


class Place(NamedTuple):
    """A node, and the conditions of some endpoints there."""

    node: str
    ready: bool
    serving: bool


# Most Services have only a few endpoints, so many can share one object.  It goes with its last user.
_COUNTS: Final = WeakValueDictionary[frozenset[tuple[Place, int]], Counter[Place]]()
_SLICES: Final = WeakValueDictionary[frozenset[tuple[Place, int]], EndpointSlice]()


class EndpointTable:
    """Indexes the EndpointSlices by their Service."""

    def __init__(self, slices: Mirror[EndpointNodes], nodes: Mirror[Node], me: str) -> None:
        """`slices` must have been created with `keep_changes=True`, and nothing else may take its changes."""
        self._me = me
        self.by_service = CopyOnWriteDict[str, tuple[EndpointSlice, ...]]()
        """The endpoints of each Service that are ready, serving or on this node, by `namespace/name`."""
        self.changed_slices: AbstractSet[str] = frozenset()
        """The keys of the slices that the last `update` has found changed, also those of other Services."""
        self._slices = slices
        self._nodes = nodes
        self._names: dict[int, str] = {}
        """The names of all nodes, by their hashes."""
        self._counts_by_slice: dict[str, tuple[str, Mapping[Place, int]]] = {}
        """For each slice, its Service and the number of its endpoints in each place."""
        self._counts_by_service: dict[str, Counter[Place]] = {}
        """The same numbers for each Service."""
        self._served: set[str] = set()
        slices.can_wait = lambda each: each.service_key not in self._served

    def update(self, served: AbstractSet[str], others: AbstractSet[str]) -> set[str]:
        """Count `served` from now on, but not `others`.  Return the Services whose endpoints changed."""
        switched = (served - self._served) | (others & self._served)
        self._served ^= switched  # before `take_changes`, or one of their changes could be left waiting
        self.changed_slices = self._slices.take_changes()
        changed = set(self.changed_slices)
        if switched:
            changed.update(key for key, each in self._slices.objects.items() if each.service_key in switched)
        # "" is the node of an endpoint that names none.
        names = {hash(name): name for name in ("", *self._nodes.objects)}
        if added_or_removed := names.keys() ^ self._names.keys():
            self._names = names
            changed.update(self._find_slices(added_or_removed))
        services = {service for key in changed for service in self._read_slice(key)}
        return {service for service in services if self._update_service(service)}

    def _find_slices(self, hashes: AbstractSet[int]) -> Iterable[str]:
        """Return the counted slices that name one of these nodes."""
        if len(hashes) > _MAX_SEARCHED_NODES:
            return self._counts_by_slice.keys()
        encoded = [array("q", (number,)).tobytes() for number in hashes]
        return [
            key
            for key, each in self._slices.objects.items()
            if key in self._counts_by_slice
            and any(node_hash in each.ready or node_hash in each.draining for node_hash in encoded)
        ]

    def _read_slice(self, key: str) -> set[str]:
        """Read one slice again.  Return the Service that it belongs to, and the one that it belonged to."""
        old_service, places = self._counts_by_slice.pop(key, ("", {}))
        if places:
            self._counts_by_service[old_service].subtract(places)
        endpoint_slice = self._slices.objects.get(key)
        if endpoint_slice is None or endpoint_slice.service_key not in self._served:
            return {old_service} - {""}
        places = self._count(endpoint_slice)
        self._counts_by_slice[key] = endpoint_slice.service_key, places
        self._counts_by_service.setdefault(endpoint_slice.service_key, Counter()).update(places)
        return {old_service, endpoint_slice.service_key} - {""}

    def _count(self, endpoint_slice: EndpointNodes) -> Mapping[Place, int]:
        counts = Counter(
            Place(self._names.get(node_hash, ELSEWHERE), is_ready, serving=True)
            for hashes, is_ready in ((endpoint_slice.ready, True), (endpoint_slice.draining, False))
            for node_hash in array("q", hashes)
        )
        # Of the endpoints that neither are ready nor serve, note only whether this node has any.
        if hash(self._me) in array("q", endpoint_slice.unready):
            counts[Place(self._me, ready=False, serving=False)] = 1
        return _COUNTS.setdefault(frozenset(counts.items()), counts)

    def _update_service(self, service: str) -> bool:
        """Update `by_service` for one Service.  Return whether it changed."""
        after: tuple[EndpointSlice, ...] = ()
        # Unary plus drops the places whose count has fallen to 0.
        if counts := +self._counts_by_service.pop(service, Counter()):
            self._counts_by_service[service] = counts
            after = _make_slices(frozenset((place, min(n, MAX_ON_NODE)) for place, n in counts.items()))
        if after == self.by_service.get(service, ()):
            return False
        if after:
            self.by_service[service] = after
        else:
            del self.by_service[service]
        return True


def _make_slices(places: frozenset[tuple[Place, int]]) -> tuple[EndpointSlice, ...]:
    """Return the same slice for all Services with the same numbers of endpoints on the same nodes."""
    endpoints: list[Endpoint] = []
    for place, count in sorted(places):
        # The plans only ask whether an endpoint has an address.
        endpoints += [Endpoint(("unknown",), place.node, place.ready, place.serving)] * count
    made = EndpointSlice(namespace="", name="", service_key="", endpoints=tuple(endpoints))
    return (_SLICES.setdefault(places, made),)
