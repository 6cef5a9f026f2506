"""Lists the controller's optional parts, and imports them by name.  `feature.py` has their hooks.

`main.py` loads the features that run in every replica, and `controller.py` those that take part in its passes
over the Services.  A feature whose module is missing is skipped with a warning.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from importlib import import_module
from typing import Any, Final, NamedTuple

from allocator.feature import PassContext, PassFeature, ReplicaFeature
from allocator.settings import Settings
from crier.kube.client import Api
from crier.ops import logs

log = logs.get(__name__)

PACKAGE: Final = "allocator.features"


class InPass(NamedTuple):
    """Names a subclass of `PassFeature`.  It is always loaded, and idle until an object calls for it."""

    location: str
    """`module:Class`, below `PACKAGE`."""


class InReplica(NamedTuple):
    """Names a subclass of `ReplicaFeature`.  It is imported only if the settings call for it."""

    location: str
    is_configured: Callable[[Settings], bool]


FEATURES: Final = (
    InPass("dynamic_pools.feature:DynamicPools"),
    InPass("egress_warnings:EgressWarnings"),
    InPass("node_entries:NodeEntries"),
    InReplica("page.feature:StatusPageRoutes", lambda settings: settings.status_page),
    InReplica("webhook.feature:Webhooks", lambda settings: settings.webhook_mode != "disabled"),
    InReplica(
        "pod_failover.feature:PodFailoverFeature",
        lambda settings: settings.pod_failover and settings.webhook_mode != "onlywebhook",
    ),
)


def load_pass_features(context: PassContext) -> list[PassFeature]:
    entries = (entry for entry in FEATURES if isinstance(entry, InPass))
    return [feature_class(context) for feature_class in _import_classes(entries)]


def load_replica_features(api: Api, settings: Settings) -> list[ReplicaFeature]:
    entries = (entry for entry in FEATURES if isinstance(entry, InReplica) and entry.is_configured(settings))
    return [feature_class(api, settings) for feature_class in _import_classes(entries)]


def _import_classes(entries: Iterable[InPass | InReplica]) -> Iterator[Any]:
    for entry in entries:
        module, _, name = entry.location.partition(":")
        try:
            yield getattr(import_module(f"{PACKAGE}.{module}"), name)
        except ModuleNotFoundError as problem:
            # A missing module outside of the features is a real error.
            if not f"{problem.name}.".startswith(f"{PACKAGE}."):
                raise
            log.warning("feature_not_installed", feature=entry.location)
