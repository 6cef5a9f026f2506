"""Watches the configuration objects that speakers use, and validates them after each change.

The controller itself needs only some of these kinds.  `allocator/status/writer.py` records the findings as
Events.  A `Mirror` is the local copy of all objects of one kind.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import trio

from allocator.config.validation import ConfigFinding, ConfigObjects, validate
from crier.kube import resources
from crier.kube.client import Api
from crier.kube.model.advertisement import L2AdvertisementObject
from crier.kube.model.bfdprofile import BfdProfileObject
from crier.kube.model.bgpadvertisement import BgpAdvertisementObject
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.community import CommunityObject
from crier.kube.model.namespace import Namespace
from crier.kube.model.node import Node
from crier.kube.model.pool import PoolIndex, PoolObject
from crier.kube.resources import Resource
from crier.kube.watch import Mirror, watch


class ConfigWatch:
    """Watches the objects, and validates them again after a change.

    If the API does not have or does not allow one of the kinds, `synced` stays False, and the objects are not
    validated.  The other parts of the controller still work.
    """

    def __init__(
        self,
        api: Api,
        changed: Callable[[], None],
        pools: Mirror[PoolObject],
        nodes: Mirror[Node],
        namespaces: Mirror[Namespace],
        l2_advertisements: Mirror[L2AdvertisementObject],
        peers: Mirror[BgpPeerObject],
        *,
        namespace: str,
    ) -> None:
        """Share five mirrors with the controller, so that these kinds need no second watch."""
        self.l2_advertisements = l2_advertisements
        self.bgp_advertisements = Mirror(BgpAdvertisementObject.decode)
        self.peers = peers
        self.profiles = Mirror(BfdProfileObject.decode)
        self.communities = Mirror(CommunityObject.decode)
        self._pools, self._nodes, self._namespaces = pools, nodes, namespaces
        self._api = api
        self._changed = changed
        self._namespace = namespace
        self._seen: tuple[ConfigObjects, PoolIndex] | None = None
        """The inputs of the last validation, whose result is in `_findings`."""
        self._findings: tuple[ConfigFinding, ...] = ()

    @property
    def synced(self) -> bool:
        return self._nodes.synced and all(mirror.synced for _, mirror in self._kinds())

    async def run(self) -> None:
        ours = partial(watch, self._api, namespace=self._namespace)
        async with trio.open_nursery() as nursery:
            for resource, mirror in self._kinds():
                # The controller already watches these two kinds.
                if mirror is not self.l2_advertisements and mirror is not self.peers:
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
        return ConfigObjects(
            pools=tuple(pool.without_status() for pool in self._pools.objects.values()),
            l2_advertisements=tuple(self.l2_advertisements.objects.values()),
            bgp_advertisements=tuple(self.bgp_advertisements.objects.values()),
            peers=tuple(self.peers.objects.values()),
            profiles=tuple(self.profiles.objects.values()),
            communities=tuple(self.communities.objects.values()),
            nodes=tuple(self._nodes.objects.values()),
            namespaces=tuple(self._namespaces.objects.values()),
            undecoded={resource: dict(mirror.errors) for resource, mirror in self._kinds()},
        )

    def _kinds(self) -> Iterator[tuple[Resource, Mirror[Any]]]:
        yield resources.L2_ADVERTISEMENTS, self.l2_advertisements
        yield resources.BGP_ADVERTISEMENTS, self.bgp_advertisements
        yield resources.BGP_PEERS, self.peers
        yield resources.BFD_PROFILES, self.profiles
        yield resources.COMMUNITIES, self.communities
