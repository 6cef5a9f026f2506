"""Predicts what applying manifests would do to the Services, for `crier check --cluster FILE`.  Does no I/O.

The controller's allocator first loads the cluster as it is, and then gets the edited objects, as the running
controller would.  The speakers' planners say who announces each Service before and after.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from allocator.addresses.reconcile import Allocator
from allocator.addresses.reservations import Reservation
from allocator.config.validation import DECODERS, ConfigObjects
from crier.election.candidates import ServiceOptions
from crier.inspect.cluster import ClusterState
from crier.kube import resources as api
from crier.kube.model.annotations import (
    ALLOCATED_FROM,
    FORMER_ADDRESSES,
    FROM_EXTERNAL_IPS,
    UNTRIED_ANNOTATION,
)
from crier.kube.model.pool import read_pools
from crier.kube.model.service import Service
from crier.policy.last_valid import LastValid
from crier_cli.check.checker import Checker
from crier_cli.check.manifests import Finding, Manifests
from crier_cli.check.preflight.announcements import ServiceAnnouncement, find_outage
from crier_cli.check.preflight.forecast import Allocation, ServiceChange, run_allocator
from crier_cli.check.preflight.metallb import MetallbSetup
from crier_cli.check.preflight.snapshot import Snapshot
from crier_cli.check.preflight.speakers import CrierSpeakers, SpeakerSetup
from crier_cli.check.without_effect import get_mapping
from crier_cli.common.allocation import configure

_RELEASE_LABELS: Final = tuple(f"app.kubernetes.io/{name}" for name in ("managed-by", "name", "instance"))
_NEWEST: Final = "~~"
"""Sorts after the time of each object in the cluster."""
_CLUSTER_IPS: Final = {"IPv4": "127.0.0.1", "IPv6": "::1"}
"""Placeholders, which only show the allocator a Service's IP families."""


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


def compute_preview(
    live: Snapshot,
    cluster: ClusterState,
    reservations: Iterable[Reservation],
    checker: Checker,
    lb_class: str,
) -> Preview:
    """Lay the checker's objects over the cluster.  `cluster` has what the speakers have published."""
    manifests, now = checker.manifests, cluster.read_at
    objects, deletions = _overlay_configuration(live, manifests)
    edited = dict(_overlay_services(live.services, manifests))
    allocator, valid_pools = Allocator(lb_class=lb_class, namespace=live.namespace), LastValid(read_pools)
    allocator.set_namespaces(live.namespace_labels)
    configure(allocator, cluster, *valid_pools.read(live.configuration.pools))
    allocator.restore_reservations(reservations, now)
    allocator.load(live.services, now)
    before = Allocation(live.services, allocator.table.pools, allocator.table.avoided.hosts, {}, {})

    pools, problems = valid_pools.read(objects.pools)
    for (
        name,
        cause,
        overlapped,
    ) in problems:  # the checker has found all but conflicts with the cluster's pools
        sources = manifests.sources[api.IP_ADDRESS_POOLS]
        if name in sources and overlapped and overlapped not in sources:
            manifests.report(sources[name], cause, f"remove these addresses here or in pool {overlapped}")
    allocator.set_namespaces({each.name: each.labels for each in objects.namespaces})
    configure(allocator, replace(cluster, peers=objects.peers), pools, problems)
    services = {**live.services, **edited}
    after = run_allocator(allocator, services, services, now)
    served = [
        key
        for key in services
        if any(each.is_served_by(lb_class) for each in (services[key], live.services.get(key)) if each)
    ]
    outages = _find_outages(live, objects, before, after, lb_class)
    return Preview(
        services=len(served),
        changes=tuple(after.add_outages(outages, live.services).values()),
        pending={
            key: why
            for key, why in sorted(after.refusals.items())
            if key in edited and key not in after.changes
        },
        deletions=tuple(deletions),
        findings=tuple(checker.list_errors()),
    )


def _find_outages(
    live: Snapshot, objects: ConfigObjects, before: Allocation, after: Allocation, lb_class: str
) -> Iterator[tuple[str, str]]:
    """Yield each Service that has addresses before and after, with why it would not be announced, or ""."""
    running = MetallbSetup.read(live, lb_class)
    setup = SpeakerSetup(running.nodes, ServiceOptions(lb_class, running.behavior.ignore_exclude_lb))
    old, new = (
        CrierSpeakers(live, before, setup),
        CrierSpeakers(replace(live, configuration=objects), after, setup),
    )
    for key, service in live.services.items():
        if service.ingress_ips and (addresses := after.services[key].ingress_ips):
            will_be = new.announce(key)
            # New addresses need new routes, and may be announced in another way.
            if addresses == service.ingress_ips or not will_be.nodes:
                yield (
                    key,
                    find_outage(
                        ServiceAnnouncement(key, has_endpoints=True, before=old.announce(key), after=will_be),
                        new,
                    ),
                )


def _overlay_configuration(live: Snapshot, manifests: Manifests) -> tuple[ConfigObjects, list[str]]:
    """Return the objects afterwards, and the titles of those that Helm would delete."""
    # Only a whole rendered chart has the workloads.  Other input deletes nothing.
    labels = (
        get_mapping(get_mapping(source.document, "metadata"), "labels") for source, _ in manifests.workloads
    )
    releases = [release for release in map(_name_release, labels) if release[0] == "Helm"]
    by_kind, deletions = {}, []
    for kind in DECODERS:
        objects = {each.name: each for each in live.configuration.list_kind(kind)}
        given = {name: source.decoded for name, source in manifests.sources[kind].items()}
        if kind.namespaced:
            lacking = () if kind.kind in manifests.incomplete_kinds else sorted(objects.keys() - given.keys())
            deleted = [name for name in lacking if _name_release(objects[name].labels) in releases]
            deletions += [f"{kind.kind} {objects.pop(name).name}" for name in deleted]
            for name, new in given.items():
                old = objects.get(name)
                since = old.since if old and old.spec == new.spec else _NEWEST
                if new.namespace == live.namespace:
                    objects[name] = replace(new, uid=old.uid if old else "", since=since)
        elif kind is api.NAMESPACES:
            for name, new in given.items():
                objects[name] = replace(new, labels={**new.labels, "kubernetes.io/metadata.name": name})
        by_kind[kind] = objects.values()
    return ConfigObjects.of(by_kind), deletions


def _name_release(labels: Mapping[str, Any]) -> list[object]:
    return [labels.get(name) for name in _RELEASE_LABELS]


def _overlay_services(live: Mapping[str, Service], manifests: Manifests) -> Iterator[tuple[str, Service]]:
    """Yield the Services of the input with the fields that API server and controller would keep or set."""
    for key, other in manifests.other_services.items():
        yield key, replace(other, ingress_ips=live[key].ingress_ips if key in live else ())
    oldest_first = sorted(live.values(), key=lambda each: (each.key != "default/kubernetes", each.created))
    of_cluster = tuple(dict.fromkeys(family for each in oldest_first for family in each.ip_families)) or (
        "IPv4",
    )
    for key, source in manifests.sources[api.SERVICES].items():
        new: Service = source.decoded
        old = live.get(key) or replace(new, created=_NEWEST + new.created, annotations={})
        has_policy = "ipFamilyPolicy" in get_mapping(source.document, "spec")
        policy = new.ip_family_policy if has_policy or new.ip_families[1:] else old.ip_family_policy
        possible = (
            *new.ip_families,
            *old.ip_families,
            *of_cluster,
            *(_CLUSTER_IPS if policy == "RequireDualStack" else ()),
        )
        count = 1 if policy == "SingleStack" and not new.ip_families[1:] else 2
        families = tuple(each for each in dict.fromkeys(possible) if each in _CLUSTER_IPS)[:count]
        ours = {
            name: old.annotations[name]
            for name in (ALLOCATED_FROM, FORMER_ADDRESSES, FROM_EXTERNAL_IPS, UNTRIED_ANNOTATION)
            if name in old.annotations
        }
        yield (
            key,
            replace(
                new,
                uid=old.uid,
                created=old.created,
                ingress_ips=old.ingress_ips,
                ip_family_policy=policy,
                ip_families=families,
                cluster_ips=tuple(map(_CLUSTER_IPS.__getitem__, families)),
                annotations={**new.annotations, **ours},
            ),
        )
