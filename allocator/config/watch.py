"""Watches the configuration objects that speakers use, and validates them after each change.

The controller itself needs only some of these kinds.  `allocator/status/writer.py` records the findings as
Events.  A `Mirror` is the local copy of all objects of one kind.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import trio

from allocator.config.validation import DECODERS, ConfigFinding, ConfigObjects, validate
from crier.kube.client import Api
from crier.kube.model.pool import PoolIndex
from crier.kube.resources import IP_ADDRESS_POOLS, NAMESPACES, NODES, Resource
from crier.kube.watch import Mirror, watch


class ConfigWatch:
    """Watches the objects, and validates them again after a change.

    If the API does not have or does not allow one of the kinds, `synced` stays False, and the objects are not
    validated.  The other parts of the controller still work.
    """

    def __init__(
        self, api: Api, changed: Callable[[], None], shared: Mapping[Resource, Mirror[Any]], *, namespace: str
    ) -> None:
        """Use the controller's mirrors, `shared`, so that these kinds need no second watch."""
        self._own = {kind: Mirror(decode) for kind, decode in DECODERS.items() if kind not in shared}
        self._mirrors = {**shared, **self._own}
        self._api = api
        self._changed = changed
        self._namespace = namespace
        self._seen: tuple[ConfigObjects, PoolIndex] | None = None
        """The inputs of the last validation, whose result is in `_findings`."""
        self._findings: tuple[ConfigFinding, ...] = ()

    @property
    def synced(self) -> bool:
        return all(mirror.synced for mirror in self._mirrors.values())

    async def run(self) -> None:
        ours = partial(watch, self._api, namespace=self._namespace)
        async with trio.open_nursery() as nursery:
            for resource, mirror in self._own.items():
                nursery.start_soon(ours, resource, mirror, self._changed)

    def findings(self, pools: PoolIndex) -> tuple[ConfigFinding, ...]:
        """Return the faults and warnings of all objects.  Validates again only after a change.

        `pools`: the pools in use.
        """
        objects = self._objects()
        if self._seen != (objects, pools):
            self._seen, self._findings = (objects, pools), validate(objects, pools)
        return self._findings

    def _objects(self) -> ConfigObjects:
        by_kind = {kind: list(mirror.objects.values()) for kind, mirror in self._mirrors.items()}
        by_kind[IP_ADDRESS_POOLS] = [pool.without_status() for pool in by_kind[IP_ADDRESS_POOLS]]
        # `reader.py` has the errors of pools, and the API server checks the schema of its own kinds.
        checked = self._mirrors.keys() - {IP_ADDRESS_POOLS, NODES, NAMESPACES}
        return ConfigObjects.of(
            by_kind, undecoded={kind: dict(self._mirrors[kind].errors) for kind in checked}
        )
