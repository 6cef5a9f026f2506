"""Defines the controller's metrics.

Metrics that MetalLB also has keep MetalLB's names.  The names of all others start with `crier_`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from allocator.addresses.table import Usage
from allocator.controller import Controller
from allocator.status.document import MAX_INT64, pool_capacity
from crier.ops import process_metrics
from crier.ops.metrics import Family, Labels, Registry, Reported, unlabeled_metric

_LEADER_METRICS: Final[tuple[tuple[str, str, Callable[[Controller], float]], ...]] = (
    (
        "metallb_k8s_client_updates_total",
        "Reconciliations after changes in the Kubernetes API.",
        lambda controller: controller.reconciliations,
    ),
    (
        "metallb_k8s_client_update_errors_total",
        "Configurations that were rejected.",
        lambda controller: controller.config.errors,
    ),
    (
        "metallb_k8s_client_config_loaded_bool",
        "1 if a configuration is in use.",
        lambda controller: controller.allocator.has_valid_pools,
    ),
    (
        "metallb_k8s_client_config_stale_bool",
        "1 if the newest configuration is invalid and the previous one is in use.",
        lambda controller: bool(controller.config.problems),
    ),
    (
        "crier_controller_services_pending",
        "Services that wait for an address.",
        lambda controller: len(controller.allocator.pending),
    ),
    (
        "crier_controller_writes_total",
        "Writes to the status of Services.",
        lambda controller: controller.updater.writes,
    ),
    (
        "crier_controller_writes_undone_total",
        "Writes to Services that another client undid within seconds.",
        lambda controller: controller.updater.overwrites.undone,
    ),
    (
        "crier_controller_events_dropped_total",
        "Events that were rate-limited, dropped from a full queue, or refused by the API.",
        lambda controller: controller.recorder.dropped,
    ),
)
"""Name, help text and value.  Names that end in `_total` are counters, the others gauges."""


def registry(
    controller: Controller, leading: Callable[[], bool] = lambda: True, more: Iterable[Family] = ()
) -> Registry:
    """Return the metrics, which are read from the controller at each scrape, and `more`.

    A controller that does not lead omits `_LEADER_METRICS` and has no pools, so that MetalLB's alerts see
    only the leader.
    """

    def of_leader(name: str, text: str, read: Callable[[Controller], float]) -> Reported:
        def samples() -> list[tuple[Labels, float]]:
            return [((), float(read(controller)))] if leading() else []

        return Reported(name, text, "counter" if name.endswith("_total") else "gauge", samples)

    return Registry(
        *_pool_metrics(controller),
        *(of_leader(*metric) for metric in _LEADER_METRICS),
        Reported(
            "crier_controller_vip_expected",
            "Each address that a node must announce, because its Service has ready pods. "
            "The value is a serial number.",
            "gauge",
            lambda: _number_vips(controller, with_ready_pods=True) if leading() else (),
            ("service", "ip"),
        ),
        Reported(
            "crier_controller_vip_without_pods",
            "Each address that a node would announce if its Service had ready pods. "
            "The value is a serial number.",
            "gauge",
            lambda: _number_vips(controller, with_ready_pods=False) if leading() else (),
            ("service", "ip"),
        ),
        unlabeled_metric(
            "crier_controller_leading",
            "1 in the controller that allocates addresses, 0 in the others.",
            leading,
        ),
        *process_metrics.families(),
        *more,
    )


def _number_vips(controller: Controller, *, with_ready_pods: bool) -> Iterator[tuple[Labels, float]]:
    """Yield the VIPs with distinct values, so that an alert's `bottomk` selects the same ones each time."""
    vips = sorted(controller.list_vips_to_announce(with_ready_pods=with_ready_pods))
    for number, labels in enumerate(vips, start=1):
        yield labels, number


def _pool_metrics(controller: Controller) -> Iterator[Reported]:
    def total(pool: str) -> Usage:
        return pool_capacity(controller.allocator.table.pools.pools[pool])

    def used(pool: str) -> Usage:
        return controller.allocator.table.usage(pool)

    def gauge(name: str, text: str, usage: Callable[[str], Usage], count: Callable[[Usage], int]) -> Reported:
        def read() -> Iterator[tuple[Labels, float]]:
            for pool in controller.allocator.table.pools.pools:
                yield (pool,), count(usage(pool))

        return Reported(f"metallb_allocator_{name}", text, "gauge", read, ("pool",))

    for prefix, family, count in (
        ("", "", lambda usage: min(MAX_INT64, usage.ipv4 + usage.ipv6)),
        ("ipv4_", "IPv4 ", lambda usage: usage.ipv4),
        ("ipv6_", "IPv6 ", lambda usage: usage.ipv6),
    ):
        yield gauge(f"{prefix}addresses_total", f"Usable {family}addresses of the pool.", total, count)
        yield gauge(
            f"{prefix}addresses_in_use_total", f"Distinct {family}addresses of the pool in use.", used, count
        )
