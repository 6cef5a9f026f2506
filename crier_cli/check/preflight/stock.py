"""Recognizes the stock settings of MetalLB's Deployment and DaemonSet, which the user has not changed.

These are the settings that MetalLB 0.13 to 0.16 ships, and the defaults that the API server adds.  Crier's
manifests and chart have an equivalent for each, or do not need it.  `crier check --cluster` reports every
other setting, because a migration to Crier must carry it over.

A `Setting` is one field of a workload, or one entry of such a field.  Its `name` is `field[key]`, such as
`env[METALLB_HOST]`, which the tables below use.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from crier.inspect.objects import read_flag_value
from crier_cli.check.preflight.settings import Setting

CONTROL_PLANE_TOLERATIONS: Final = [
    {"key": f"node-role.kubernetes.io/{role}", "operator": "Exists", "effect": "NoSchedule"}
    for role in ("master", "control-plane")
]
EXCLUDED_INTERFACE_NAMES: Final = frozenset({
    "docker", "cbr", "dummy", "virbr", "lxcbr", "veth", "lo", "cali", "tunl", "flannel", "kube-ipvs", "cni",
    "nodelocaldns", "lxc",
})  # fmt: skip
"""The prefixes of the interface names that the stock excludel2.yaml excludes from announcements."""

_WITH_ANY_VALUE: Final = re.compile(
    r"""name | image | serviceAccount | revisionHistoryLimit
    | labels\[(app|component)\]
    | annotations\[(prometheus\.io/(scrape|port|scheme) | kubectl\.kubernetes\.io/restartedAt)\]
    | env\[METALLB_(NODE_NAME|POD_NAME|NAMESPACE|HOST|BGP_TYPE)\]
    # the webhook
    | (volumes|volumeMounts)\[cert\] | args\[--(webhook-mode|webhook-secret|cert-service-name)\]
    # FRR, and the proxy for the metrics
    | containers\[(frr|reloader|frr-metrics|kube-rbac-proxy(-frr)?)\]
    | initContainers\[cp-(frr-files|reloader|metrics|liveness)\]
    | (volumes|volumeMounts)\[(frr-(sockets|startup|conf|tmp|lib|log|liveness)|reloader|metrics)\]
    | env\[FRR_(CONFIG_FILE|RELOADER_PID_FILE)\] | shareProcessNamespace
    """,
    re.VERBOSE,
)
"""Matches the names of the settings that are stock whatever their value is."""


def _variable(name: str, **source: Any) -> tuple[str, tuple[Any, ...]]:
    """Return an entry of `_VALUES` for an environment variable."""
    return f"env[{name}]", ({"name": name, **source},)


_VALUES: Final[Mapping[str, tuple[Any, ...]]] = {
    "replicas": (1,),
    "progressDeadlineSeconds": (600,),
    "strategy": ({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"}},),
    "updateStrategy": ({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}},),
    "dnsPolicy": ("ClusterFirst",),
    "restartPolicy": ("Always",),
    "schedulerName": ("default-scheduler",),
    "terminationGracePeriodSeconds": (0, 2, 30),
    "terminationMessagePath": ("/dev/termination-log",),
    "terminationMessagePolicy": ("File",),
    "imagePullPolicy": ("IfNotPresent",),
    "nodeSelector[kubernetes.io/os]": ("linux",),
    "securityContext[allowPrivilegeEscalation]": (False,),
    "securityContext[readOnlyRootFilesystem]": (True,),
    "securityContext[capabilities]": tuple(
        {"drop": [everything], **added}
        for everything in ("ALL", "all")
        for added in ({}, {"add": ["NET_RAW"]})
    ),
    **dict(
        (
            _variable("METALLB_ML_SECRET_NAME", value="memberlist"),
            _variable("METALLB_DEPLOYMENT", value="controller"),
            _variable("METALLB_ML_LABELS", value="app=metallb,component=speaker"),
            _variable("METALLB_ML_SECRET_KEY_PATH", value="/etc/ml_secret_key"),
            _variable(
                "METALLB_ML_SECRET_KEY",
                valueFrom={"secretKeyRef": {"name": "memberlist", "key": "secretkey"}},
            ),
            _variable(
                "METALLB_ML_BIND_ADDR",
                valueFrom={"fieldRef": {"apiVersion": "v1", "fieldPath": "status.podIP"}},
            ),
        )
    ),
}
"""The stock values of each setting that both components have."""
_VALUES_OF_COMPONENT: Final[Mapping[str, Mapping[str, Any]]] = {
    "controller": {
        "selector": {"matchLabels": {"app": "metallb", "component": "controller"}},
        "serviceAccountName": "controller",
        "securityContext[runAsNonRoot]": True,
        "securityContext[runAsUser]": 65534,
        "securityContext[fsGroup]": 65534,
    },
    "speaker": {
        "selector": {"matchLabels": {"app": "metallb", "component": "speaker"}},
        "serviceAccountName": "speaker",
        "hostNetwork": True,
        "tolerations": CONTROL_PLANE_TOLERATIONS,
    },
}
"""The stock value of each setting in which the controller and the speakers differ."""
_FLAGS: Final = {"--port": ("7472", "9120"), "--log-level": ("info",), "--tls-min-version": ("VersionTLS12",)}
"""The stock values of each flag."""
_PORTS: Final = (7472, 7946, 9120, 9443)
"""The stock container ports: HTTP metrics, gossip, HTTPS metrics and the webhook."""
_PROBE: Final = {
    "initialDelaySeconds": 10,
    "periodSeconds": 10,
    "timeoutSeconds": 1,
    "successThreshold": 1,
    "failureThreshold": 3,
}
"""The stock timing of the liveness and readiness probes."""
_VOLUMES: Final = {
    "memberlist": ("memberlist", "/etc/ml_secret_key"),
    "metallb-excludel2": ("metallb-excludel2", "/etc/metallb"),
    "memberlist-config": ("metallb-memberlist-config", "/etc/metallb/memberlist"),
}
"""For each volume, the name of its Secret or ConfigMap, and its path in the container."""


def is_stock(setting: Setting, component: str) -> bool:
    """Return whether MetalLB ships this setting for the component `controller` or `speaker`."""
    value = setting.value
    if _WITH_ANY_VALUE.fullmatch(setting.name):
        return True
    match setting.field:
        case "args":
            return read_flag_value(value, setting.key.lstrip("-")) in _FLAGS.get(setting.key, ())
        case "ports":
            return value.get("containerPort") in _PORTS
        case "livenessProbe" | "readinessProbe":
            return {name: value[name] for name in value.keys() - {"httpGet"}} == _PROBE
        case "volumes" if setting.key in _VOLUMES:
            source = value.get("secret", {}).get("secretName") or value.get("configMap", {}).get("name")
            return bool(source == _VOLUMES[setting.key][0])
        case "volumeMounts" if setting.key in _VOLUMES:
            return bool(value.get("mountPath") == _VOLUMES[setting.key][1])
    return value in _VALUES.get(setting.name, ()) or value == _VALUES_OF_COMPONENT[component].get(
        setting.name
    )
