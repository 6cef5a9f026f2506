"""Passes changed pools and namespaces to the allocator, and reads the L2Advertisements.

An object that becomes invalid stays in use in its last valid version.  To save memory, the watches keep only
the labels that selectors use.  So if a pool begins to select by the label `team`, it must wait until the
Services have been listed again with that label.  Until then, `SelectedLabels.keep_keys` returns False.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from allocator.addresses.reconcile import Allocator
from allocator.feature_set import PassFeatures
from allocator.steps import Steps
from crier.kube.model.advertisement import L2Advertisement, L2AdvertisementObject, read_l2_advertisements
from crier.kube.model.errors import Problem
from crier.kube.model.namespace import Namespace
from crier.kube.model.pool import PoolObject, read_pools
from crier.kube.model.selector import label_keys
from crier.kube.selected_labels import SelectedLabels
from crier.kube.watch import Mirror
from crier.ops import logs
from crier.policy.last_valid import LastValid

log = logs.get(__name__)


class ConfigReader:
    """Compares each `Mirror`, the watched copy of one kind of objects, with what it has last seen."""

    def __init__(self, allocator: Allocator, labels: SelectedLabels, features: PassFeatures) -> None:
        """Start without pools.  `features` add the addresses from DHCP or the LAN's IPv6 prefix to them."""
        self.problems: tuple[Problem, ...] = ()
        """Faults of the newest pools."""
        self.errors = 0
        """How often changed pools have had faults."""
        self.is_current = False
        """False while the newest pools wait for labels."""
        self.advertisements: Sequence[L2Advertisement] = ()
        self._allocator, self._labels, self._features = allocator, labels, features
        self._valid_pools = LastValid(read_pools)
        self._valid_advertisements = LastValid(read_l2_advertisements)
        self._pools_seen: tuple[object, ...] | None = None
        self._advertisements_seen: list[L2AdvertisementObject] = []

    def read_pools(self, mirror: Mirror[PoolObject], now: float) -> Steps[bool]:
        """Use the newest pools, as far as they are valid.  Return True if all Services must be reconciled.

        This generator yields between its steps, so that the controller's other tasks can run.
        """
        errors = tuple(Problem(key.partition("/")[2], why) for key, why in sorted(mirror.errors.items()))
        objects = [pool.without_status() for _, pool in sorted(mirror.objects.items())]
        seen = errors, objects, self._features.pool_inputs
        self.is_current = seen == self._pools_seen or self._labels.keep_keys(_selected_keys(objects))
        if seen == self._pools_seen or not self.is_current:
            return False
        self._pools_seen = seen
        valid_pools, problems = self._valid_pools.read(objects)
        pools = self._features.resolve_pools(valid_pools)
        withheld = {pool.name for pool in valid_pools} - {pool.name for pool in pools}  # after a failure
        self.problems = (*errors, *problems)
        faulty_pools = withheld.union(problem.name for problem in self.problems)
        yield from self._allocator.use_pools_in_steps(pools, faulty_pools, now)
        if self._allocator.has_valid_pools:  # False only if all pools have been faulty since the start
            log.info("config_accepted", pools=[pool.name for pool in pools])
        if self.problems:
            self.errors += 1
            log.error("config_rejected", problems=list(map(str, self.problems)))
        return True

    def read_advertisements(self, mirror: Mirror[L2AdvertisementObject]) -> None:
        """Update `advertisements`.  Their errors are left to `validation.py`."""
        objects = sorted(mirror.objects.values(), key=lambda ad: ad.name)
        selected = (key for each in objects for key in label_keys(each.spec.service_selectors))
        if objects != self._advertisements_seen and self._labels.keep_keys(selected):
            self._advertisements_seen = objects
            self.advertisements, _ = self._valid_advertisements.read(objects)

    def read_namespaces(self, mirror: Mirror[Namespace]) -> set[str]:
        """Return the namespaces that have come, gone, or changed a selected label."""
        if changed := mirror.take_changes():
            self._allocator.set_namespaces({name: each.labels for name, each in mirror.objects.items()})
        return changed


def _selected_keys(pools: Iterable[PoolObject]) -> Iterator[str]:
    """Yield the keys of the labels of namespaces and Services by which the pools are allocated."""
    for pool in pools:
        if (allocation := pool.spec.service_allocation) is not None:
            yield from label_keys(allocation.namespace_selectors)
            yield from label_keys(allocation.service_selectors)
