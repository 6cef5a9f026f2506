"""Says who decides that an open flow to a gone node's pod ends, and words that for users.

New flows avoid such a pod at once, which can be undone.  The end of an open flow cannot, so Crier decides it
only for its own clients.  `--early-resets-in-cluster` lets it decide for all.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Final


class Target(Enum):
    """What a client has connected to.  The value is printed."""

    VIP = "VIPs"
    BACKEND = "the backends of proxies"
    CLUSTER_IP = "ClusterIPs"
    UNIQUE_BACKEND = "irreplaceable backends"
    """For example a pod that a headless Service lists, because its name means that very pod."""


class Authority(Enum):
    """Who decides.  The value is printed.  Once the pod's node has rebooted, neither waits."""

    CRIER = "after {wait} s"
    """The node has been silent for `--connection-wait`."""
    KUBERNETES = "once Kubernetes drops the pod"
    """The node still is silent, and the pod is no longer ready in its EndpointSlice."""


_AUTHORITIES: Final[Mapping[Target, Authority]] = {
    Target.VIP: Authority.CRIER,
    Target.BACKEND: Authority.CRIER,
    Target.CLUSTER_IP: Authority.KUBERNETES,
    Target.UNIQUE_BACKEND: Authority.KUBERNETES,
}


def find_authority(target: Target, *, early_resets: bool) -> Authority:
    return Authority.CRIER if early_resets else _AUTHORITIES[target]


def describe_ends(wait: int, *, in_cluster: bool, early_resets: bool) -> str:
    """Return when open flows end, as in "after 5 s for VIPs".  `wait`: `--connection-wait` in seconds."""
    names: dict[Authority, list[str]] = {}
    for target in Target if in_cluster else (Target.VIP,):
        names.setdefault(find_authority(target, early_resets=early_resets), []).append(target.value)
    parts = (f"{authority.value.format(wait=wait)} for {_join(each)}" for authority, each in names.items())
    return ", and ".join(parts)


def _join(names: list[str]) -> str:
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))
