"""Finds out whether Cilium would cut a node off if a Service got the node's own address.

When it replaces kube-proxy, Cilium 1.19 drops packets for those ports of a Service's address that no Service
has (its "wildcard entries").  Only from 1.19.5 on does it spare the addresses of nodes.  Once that has
happened, the node cannot report it, so the speaker reads Cilium's version and settings beforehand.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from crier.kube import resources
from crier.kube.client import Api
from crier.kube.errors import Forbidden, NotFound
from crier.kube.model.configmap import ConfigMap
from crier.kube.model.daemonset import DaemonSet
from crier.kube.model.errors import DecodeError
from crier.kube.retry import read_with_retries

NAMESPACES: Final = ("kube-system", "cilium", "cilium-system")
"""Where Cilium is usually installed.  In any other namespace, a tenant could pretend to run it."""
DAEMON_SET: Final = "cilium"
CONFIG_MAP: Final = "cilium-config"
_AFFECTED_IMAGE: Final = re.compile(r":v?(1\.19\.[0-4])(?![0-9])")


async def find_dropping_cilium(api: Api) -> str:
    """Return Cilium's version if it would cut a node off; else "".  Wait until the API responds.

    The result is also "" if MetalLB's RBAC role forbids reading Cilium's objects.
    """
    try:
        return await read_with_retries(lambda: _read_version(api), "cilium_not_read")
    except Forbidden:
        return ""


async def _read_version(api: Api) -> str:
    for namespace in NAMESPACES:
        with suppress(NotFound, DecodeError):
            agents = DaemonSet.decode(await api.get(resources.DAEMON_SETS, DAEMON_SET, namespace=namespace))
            if affected := _AFFECTED_IMAGE.search(agents.image):
                document = await api.get(resources.CONFIG_MAPS, CONFIG_MAP, namespace=namespace)
                if _has_wildcard_entries(ConfigMap.decode(document).data):
                    return affected[1]
    return ""


def _has_wildcard_entries(settings: Mapping[str, str]) -> bool:
    """Return whether Cilium writes wildcard entries for Services without a loadBalancerClass."""
    replaces_kube_proxy = settings.get("kube-proxy-replacement", "").lower() == "true"
    return replaces_kube_proxy and settings.get("default-lb-service-ipam", "lbipam") == "lbipam"
