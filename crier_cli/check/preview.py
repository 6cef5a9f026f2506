"""Predicts what applying manifests would do to the Services, for `crier check --cluster FILE`.  Does no I/O.

The controller's allocator first gets the cluster as it is, and then the applied objects one at a time
(`overlay.py`), as the running controller would.  `outages.py` says which Services would lose their
announcement, and `judged.py` names the changes whose effect is not predicted.

The input does not say which tool will apply it, so each possible one is tried, and the worst result counts.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from allocator.addresses.reconcile import Allocator
from allocator.addresses.reservations import Reservation
from allocator.addresses.status_write import addresses_in_status
from crier.inspect.cluster import ClusterState
from crier.kube import resources as api
from crier.kube.model.errors import Problem
from crier.kube.model.pool import Pool, read_pools
from crier.ops.text import short_list
from crier.policy.last_valid import LastValid
from crier_cli.check.apply import HELM, KUBECTL
from crier_cli.check.checker import Checker
from crier_cli.check.helm_releases import find_deletions
from crier_cli.check.interfaces import NodeInterfaces
from crier_cli.check.manifests import Finding, Manifests
from crier_cli.check.namespaces import report_late_namespaces
from crier_cli.check.outages import AnnouncementChanges
from crier_cli.check.overlay import (
    NAME_LABEL,
    Overlay,
    Target,
    find_other_tools,
    list_targets,
    list_unknown_objects,
    name_member,
)
from crier_cli.check.preflight.forecast import Allocation, Forecast, ServiceChange
from crier_cli.check.preflight.inventory import Member
from crier_cli.check.preflight.snapshot import Snapshot
from crier_cli.check.pruning import list_hooks, list_prunable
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
    """Kind and name of the objects that a Helm release has and the input lacks, unless they are harmless."""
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
    report_late_namespaces(targets, live, checker.manifests)
    deleted, doubts = find_deletions(live, checker.manifests, checker.default_namespace)
    if checker.manifests.incomplete_kinds:  # an object may be missing only because of an error
        deleted = []
    tools = sorted(find_other_tools(targets, live) | {KUBECTL} | ({HELM} if deleted else set()))
    reservations, results = tuple(reservations), []
    for tool in tools:
        overlay = Overlay(live, checker.manifests, lb_class, tool)
        controller = _Controller(live, cluster, reservations, overlay, lb_class)
        results.append(_judge(controller, targets, deleted if tool == HELM else [], interfaces))
        if tool == HELM or not deleted:  # a renamed pool overlaps only until Helm deletes the old one
            _report_overlaps(controller.problems, checker.manifests)
    worst = max(
        results,
        key=lambda each: (each.is_harmful, bool(each.not_judged), len(each.changes), len(each.deletions)),
    )
    doubts += _list_doubts(live, checker.manifests, targets, lb_class)
    not_judged = dict.fromkeys((*worst.not_judged, *doubts))
    return replace(worst, findings=tuple(checker.list_errors()), not_judged=tuple(not_judged))


def _list_doubts(
    live: Snapshot, manifests: Manifests, targets: Iterable[Target], lb_class: str
) -> Iterator[str]:
    """Yield the reasons why the tool may do more, or something else, than to apply the targets."""
    yield from list_unknown_objects(manifests)
    yield from list_hooks(manifests)
    if manifests.skipped_files:
        yield f"{short_list(manifests.skipped_files)}, hidden or behind a link; name what your tool applies"
    if manifests.in_order:
        yield from list_prunable(live, targets, lb_class, is_chart=manifests.is_rendered)


def _judge(
    controller: _Controller, targets: Iterable[Target], deleted: Iterable[Member], interfaces: NodeInterfaces
) -> Preview:
    """Return what one tool would do, which applies the targets, and then deletes objects."""
    live, overlay, lb_class = controller.live, controller.overlay, controller.lb_class
    before = controller.describe_start()
    for target in targets:
        controller.apply(target)
    deletions = controller.delete(deleted)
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
        services=len(served) + len(live.services.keys() - after.services.keys()),
        changes=tuple(changes.values()),
        pending=pending,
        deletions=tuple(deletions),
        findings=(),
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
        self.problems: Sequence[Problem]
        """The errors of the pools."""
        self.live, self._cluster, self.overlay, self.lb_class = live, cluster, overlay, lb_class
        self._allocator = Allocator(lb_class=lb_class, namespace=live.namespace)
        self._valid_pools = LastValid(read_pools)
        self._labels = dict(live.namespace_labels)
        self._forecast = Forecast(self._allocator, live.services, cluster.read_at)
        self._allocator.set_namespaces(self._labels)
        self._allocator.restore_reservations(reservations, cluster.read_at)
        self._pools, self.problems = self._valid_pools.read(overlay.configuration.pools)
        self._is_behind = True
        """True if the allocator lacks edits of the pools or peers."""
        self._catch_up()
        self.pending_at_start = {
            key for key, each in live.services.items() if each.is_served_by(lb_class) and not each.ingress_ips
        }

    def describe_start(self) -> Allocation:
        table = self._allocator.table
        return Allocation(self.live.services, table.pools, table.avoided.hosts, {}, {})

    def _reconfigure(self) -> None:
        """Read the pools again.  Their order matters only for edits that may take or give an address.

        The allocator gets consecutive other edits together, because each costs a pass over all Services.
        """
        before, self._is_behind = self._pools, True
        self._pools, self.problems = self._valid_pools.read(self.overlay.configuration.pools)
        may_give = bool(self._allocator.pending) and not _keeps_pools(self._pools, before)
        if self.problems or may_give or not _keeps_pools(before, self._pools):
            self._catch_up()

    def _catch_up(self) -> None:
        if self._is_behind:
            cluster = replace(self._cluster, peers=self.overlay.configuration.peers)
            configure(self._allocator, cluster, self._pools, self.problems)
            self._forecast.reconcile(self._forecast.services)
            self._is_behind = False

    def apply(self, target: Target) -> None:
        (resource, namespace, name), services = target.key, self._forecast.services
        if resource in (api.SERVICES, api.NAMESPACES):
            self._catch_up()
        if resource is api.SERVICES:
            if service := self.overlay.apply_service(target, services.get(f"{namespace}/{name}")):
                self._labels.setdefault(namespace, {NAME_LABEL: namespace})
                self.applied.setdefault(service.key, len(self.applied))
                self._forecast.put(service, self.lb_class)
        elif not self.overlay.apply_other(target):
            return
        elif resource is api.NAMESPACES:
            self._labels[name] = self.overlay.labels_of_namespace(name)
            self._allocator.set_namespaces(self._labels)
            self._forecast.reconcile([key for key in services if key.startswith(f"{name}/")])
        elif resource in (api.IP_ADDRESS_POOLS, api.BGP_PEERS):
            self._reconfigure()

    def delete(self, members: Iterable[Member]) -> list[str]:
        """Delete objects.  Return the titles of those whose deletion may have an effect."""
        self._catch_up()
        deleted = [each for each in members if self.overlay.delete(each)]
        for each in deleted:
            if (each.group, each.kind) == ("", api.SERVICES.kind):
                self._forecast.delete(
                    f"{each.metadata.namespace}/{each.metadata.name}", "Helm would delete it"
                )
        if deleted:
            self._reconfigure()
        return list(map(name_member, deleted))

    def finish(self) -> Allocation:
        self._catch_up()
        return self._forecast.finish()

    def list_new_leases(self) -> list[str]:
        """Return the Services that would begin to wait for the DHCP server."""
        return sorted(self._allocator.awaited_leases.keys() - self.pending_at_start)

    def explain_pending(self, key: str, why: str) -> str:
        """Add the remedy if an earlier Service of the input would take an address that this one requests."""
        table = self._allocator.table
        for address in table.requested.addresses_of(key):
            for holder in table.services_with(address):
                had = addresses_in_status(self.live.services[holder]) if holder in self.live.services else ()
                if holder in self.applied and address not in (*had, *table.requested.addresses_of(holder)):
                    return f"{why}, which is applied earlier and takes any address; apply {key} first"
        return why


def _keeps_pools(before: Iterable[Pool], after: Iterable[Pool]) -> bool:
    """Return whether all pools still exist, with their rules and at least their addresses."""
    by_name = {pool.name: pool for pool in after}

    def is_kept(old: Pool) -> bool:
        new = by_name.get(old.name)
        return new == old or (
            new is not None
            and replace(new, labels=old.labels, networks=old.networks, items=old.items) == old
            and all(
                any(each[0] in other and each[-1] in other for other in new.networks) for each in old.networks
            )
        )

    return all(map(is_kept, before))


def _report_overlaps(problems: Iterable[Problem], manifests: Manifests) -> None:
    """Report conflicts with the cluster's pools.  The checker has found all other problems."""
    sources = manifests.sources[api.IP_ADDRESS_POOLS]
    for name, cause, overlapped in problems:
        if name in sources and overlapped and overlapped not in sources:
            manifests.report(sources[name], cause, f"remove these addresses here or in pool {overlapped}")
