"""Lists the controller's optional parts.  `feature.py` has their hooks, and `feature_set.py` runs them.

A feature whose module is missing is skipped with a warning.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from allocator.feature import PassFeature
from allocator.feature_fallbacks import ClosedNodeEntries, SuspendedDynamicPools
from allocator.settings import Settings

PACKAGE: Final = "allocator.features"


class InPass(NamedTuple):
    """Names a subclass of `PassFeature`.  It is always loaded, and idle until an object calls for it."""

    name: str
    location: str
    """`module:Class`, below `PACKAGE`."""
    safe_state: str
    """What holds while the feature has failed, as users read it."""
    fallback: type[PassFeature] = PassFeature
    """Gets the feature's calls meanwhile."""


class InReplica(NamedTuple):
    """Names a subclass of `ReplicaFeature`.  It is imported only if the settings call for it."""

    name: str
    location: str
    safe_state: str
    is_configured: Callable[[Settings], bool]
    paths: tuple[str, ...] = ()
    """The paths of `list_routes`."""


FEATURES: Final = (
    InPass(
        "dynamic pools",
        "dynamic_pools.feature:DynamicPools",
        safe_state="their Services keep their addresses, and no further Service gets one",
        fallback=SuspendedDynamicPools,
    ),
    InPass("egress warnings", "egress_warnings:EgressWarnings", safe_state="these Events are missing"),
    InPass(
        "node addresses",
        "node_entries:NodeEntries",
        safe_state="the known ports stay protected, and no further Service gets a node's own address",
        fallback=ClosedNodeEntries,
    ),
    InReplica(
        "the status page",
        "page.feature:StatusPageRoutes",
        safe_state="it responds with status 503",
        is_configured=lambda settings: settings.status_page,
        paths=("/", "/page.json"),
    ),
    InReplica(
        "the record of incidents",
        "incidents:IncidentRecorder",
        safe_state="only the speakers keep their newest incidents",
        is_configured=lambda settings: settings.webhook_mode != "onlywebhook",
    ),
    InReplica(
        "the webhooks",
        "webhook.feature:Webhooks",
        safe_state="their failurePolicy decides about changes of the configuration",
        is_configured=lambda settings: settings.webhook_mode != "disabled",
    ),
    InReplica(
        "pod failover",
        "pod_failover.feature:PodFailoverFeature",
        safe_state="only Kubernetes changes the readiness of pods",
        is_configured=lambda settings: settings.pod_failover and settings.webhook_mode != "onlywebhook",
    ),
)
