"""Predicts what applying manifests would do to the Services, for `crier check --cluster FILE`.  Does no I/O.

The controller's allocator first gets the cluster as it is, and then the applied objects one at a time
(`overlay.py`), as the running controller would.  `outages.py` says which Services would lose their
announcement, and `judged.py` names the changes whose effect is not predicted.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from allocator.addresses.reconcile import Allocator
from allocator.addresses.reservations import Reservation
from allocator.addresses.status_write import addresses_in_status
from crier.inspect.cluster import ClusterState
from crier.kube import resources as api
from crier.kube.model.errors import Problem
from crier.kube.model.pool import read_pools
from crier.policy.last_valid import LastValid
from crier_cli.check.checker import Checker
from crier_cli.check.interfaces import NodeInterfaces
from crier_cli.check.manifests import Finding, Manifests
from crier_cli.check.namespaces import report_late_namespaces
from crier_cli.check.outages import AnnouncementChanges
from crier_cli.check.overlay import NAME_LABEL, Overlay, Target, list_targets
from crier_cli.check.preflight.forecast import Allocation, Forecast, ServiceChange
from crier_cli.check.preflight.snapshot import Snapshot
from crier_cli.common.allocation import configure


@dataclass(frozen=True, slots=True)
class Preview:
    """What applying the input would change."""

    services: int
    """Number of Services that Crier serves before or afterwards."""
    changes: tuple[ServiceChange, ...]
    """The Services that would lose, change or get an address, or lose their announcement."""
    pending: dict[str, str]
    """The Services of the input that would still have no address, each with the reason."""
    deletions: tuple[str, ...]
    """Kind and name of the objects that a Helm release has, and its rendered chart in the input lacks."""
    findings: tuple[Finding, ...]
    """The errors in the input."""
    newly_pending: tuple[str, ...] = ()
    """Those of `pending` that do not wait for an address yet."""
    unannounced: tuple[str, ...] = ()
    """The Services that would have an address, which no node would announce."""
    not_judged: tuple[str, ...] = ()
    """The changes whose effect is not predicted, each as an object and its fields."""

    @property
    def is_harmful(self) -> bool:
        return bool(self.findings or self.newly_pending) or any(
            each.change != "gains" for each in self.changes
        )


def compute_preview(
    live: Snapshot,
    cluster: ClusterState,
    reservations: Iterable[Reservation],
    checker: Checker,
    interfaces: NodeInterfaces,
    lb_class: str,
) -> Preview:
    """Apply the checker's objects to a copy of the cluster.  `cluster` has the speakers' Leases."""
    targets = list(list_targets(checker.manifests, checker.default_namespace))
    overlay = Overlay(live, checker.manifests, lb_class)
    controller = _Controller(live, cluster, reservations, overlay, lb_class)
    before = controller.describe_start()
    report_late_namespaces(targets, live, checker.manifests)
    for target in targets:
        controller.apply(target)
    if deletions := overlay.delete_what_helm_would():
        controller.reconfigure()
    _report_overlaps(controller.problems, checker.manifests)
    after = controller.finish()

    announcements = AnnouncementChanges(
        live, replace(live, configuration=overlay.configuration), before, after, interfaces, lb_class
    )
    served = [
        key
        for key, service in after.services.items()
        if any(each.is_served_by(lb_class) for each in (service, live.services.get(key)) if each)
    ]
    outages = [(key, announcements.find_outage(key)) for key in served if key in live.services]
    changes = after.add_outages(outages, live.services)
    pending = {
        key: controller.explain_pending(key, after.refusals[key])
        for key in sorted(controller.applied.keys() & after.refusals.keys() - changes.keys())
        if after.services[key].is_served_by(lb_class)
    }
    not_judged = [
        *(f"{title}: {', '.join(fields)}" for title, fields in overlay.not_judged.items()),
        *(f"Service {key}: its DHCP lease" for key in controller.list_new_leases()),
        *announcements.describe_unknown(),
    ]
    return Preview(
        services=len(served),
        changes=tuple(changes.values()),
        pending=pending,
        deletions=tuple(deletions),
        findings=tuple(checker.list_errors()),
        newly_pending=tuple(key for key in pending if key not in controller.pending_at_start),
        unannounced=tuple(filter(announcements.is_missing, sorted(served))),
        not_judged=tuple(not_judged),
    )


class _Controller:
    """Gives the allocator each change of the overlay, and writes its decisions into a forecast."""

    def __init__(
        self,
        live: Snapshot,
        cluster: ClusterState,
        reservations: Iterable[Reservation],
        overlay: Overlay,
        lb_class: str,
    ) -> None:
        self.applied: dict[str, int] = {}
        """The Services of the input, each with its position."""
        self.problems: Sequence[Problem] = ()
        """The errors of the pools."""
        self._live, self._cluster, self._overlay, self._lb_class = live, cluster, overlay, lb_class
        self._allocator = Allocator(lb_class=lb_class, namespace=live.namespace)
        self._valid_pools = LastValid(read_pools)
        self._labels = dict(live.namespace_labels)
        self._forecast = Forecast(self._allocator, live.services, cluster.read_at)
        self._allocator.set_namespaces(self._labels)
        self._allocator.restore_reservations(reservations, cluster.read_at)
        self.reconfigure()
        self.pending_at_start = {
            key for key, each in live.services.items() if each.is_served_by(lb_class) and not each.ingress_ips
        }

    def describe_start(self) -> Allocation:
        table = self._allocator.table
        return Allocation(self._live.services, table.pools, table.avoided.hosts, {}, {})

    def reconfigure(self) -> None:
        objects = self._overlay.configuration
        pools, self.problems = self._valid_pools.read(objects.pools)
        configure(self._allocator, replace(self._cluster, peers=objects.peers), pools, self.problems)
        self._forecast.reconcile(self._forecast.services)

    def apply(self, target: Target) -> None:
        (resource, namespace, name), services = target.key, self._forecast.services
        if resource is api.SERVICES:
            if service := self._overlay.apply_service(target, services.get(f"{namespace}/{name}")):
                self._labels.setdefault(namespace, {NAME_LABEL: namespace})
                self.applied.setdefault(service.key, len(self.applied))
                self._forecast.put(service, self._lb_class)
        elif not self._overlay.apply_other(target):
            return
        elif resource is api.NAMESPACES:
            self._labels[name] = self._overlay.labels_of_namespace(name)
            self._allocator.set_namespaces(self._labels)
            self._forecast.reconcile([key for key in services if key.startswith(f"{name}/")])
        elif resource in (api.IP_ADDRESS_POOLS, api.BGP_PEERS):
            self.reconfigure()

    def finish(self) -> Allocation:
        return self._forecast.finish()

    def list_new_leases(self) -> list[str]:
        """Return the Services that would begin to wait for the DHCP server."""
        return sorted(self._allocator.awaited_leases.keys() - self.pending_at_start)

    def explain_pending(self, key: str, why: str) -> str:
        """Add the remedy if an earlier Service of the input would take an address that this one requests."""
        table = self._allocator.table
        for address in table.requested.addresses_of(key):
            for holder in table.services_with(address):
                had = (
                    addresses_in_status(self._live.services[holder]) if holder in self._live.services else ()
                )
                if holder in self.applied and address not in (*had, *table.requested.addresses_of(holder)):
                    return f"{why}, which is applied earlier and takes any address; apply {key} first"
        return why


def _report_overlaps(problems: Iterable[Problem], manifests: Manifests) -> None:
    """Report conflicts with the cluster's pools.  The checker has found all other problems."""
    sources = manifests.sources[api.IP_ADDRESS_POOLS]
    for name, cause, overlapped in problems:
        if name in sources and overlapped and overlapped not in sources:
            manifests.report(sources[name], cause, f"remove these addresses here or in pool {overlapped}")
