"""The BGP backends that use FRR: its daemons in the speaker's pod (`frr`), or FRR-K8s (`frr-k8s`).

The path of a change in the mode `frr`, which `backend` controls:

1. `render` converts the BGPPeers to lines of FRR's configuration.
2. `changes` compares them and the routes with the configuration that `running` has read from FRR.
3. `vty` sends the difference to the daemons.  Without their sockets, `reload` writes a file instead.
4. `extras` and `extras_driver` add the operator's own lines.
5. `state` decodes the state of the sessions.

In the mode `frr-k8s`, `k8s` writes the object that `k8sdocument` encodes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from crier.kube.client import Api
from speaker.controlplane.bgp.backend import BgpBackend
from speaker.controlplane.bgp.frr.backend import FrrBackend, FrrPaths
from speaker.controlplane.bgp.frr.k8s import FrrK8sBackend
from speaker.settings import BgpType, Settings

__all__ = ["FrrBackend", "FrrK8sBackend", "FrrPaths", "open_frr"]

_LEVELS: Final = {
    "all": "debugging",
    "debug": "debugging",
    "info": "informational",
    "warn": "warnings",
    "error": "errors",
    "none": "emergencies",
}
"""FRR's log level for each log level of the speaker, as in MetalLB."""


def open_frr(
    settings: Settings, api: Api, changed: Callable[[], None], extra_lines: Callable[[], str]
) -> BgpBackend:
    """Create the backend that `METALLB_BGP_TYPE` selects, `frr` or `frr-k8s`.

    `changed` is called when `sessions` has changed.  `extra_lines` returns the operator's own lines for
    frr.conf.
    """
    if settings.bgp_type is BgpType.FRR_K8S:
        return FrrK8sBackend(
            api,
            settings.node_name,
            settings.frrk8s_namespace,
            own_namespace=settings.namespace,
            secret_passthrough=settings.frrk8s_secret_passthrough,
            changed=changed,
        )
    paths = FrrPaths(settings.frr_run_dir, settings.frr_config_file, settings.frr_reloader_pid_file)
    debounce = settings.bgp_debounce_ms / 1000
    level = settings.frr_logging_level or _LEVELS[settings.log_level]
    return FrrBackend(paths, log_level=level, debounce=debounce, changed=changed, extra_lines=extra_lines)
