"""Declares the flags that both of Crier's programs have: the controller, and the speaker on each node.

Each field declares its flag with a function of `flags.py`.  `needs` names the flag without which it has no
effect, and `NEVER` marks one that is always ignored.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from crier.ops import logs
from crier.ops.settings import flags
from crier.ops.settings.flags import MAX_VALUE

SERVICE_ACCOUNT_NAMESPACE: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")


def _listed(text: str) -> tuple[str, ...]:
    return tuple(part.strip() for part in text.split(",") if part.strip())


def _groups(text: str) -> tuple[int, ...]:
    for number in _listed(text):
        if not re.fullmatch(r"[0-9]{1,5}", number):
            raise ValueError(f"{number!r} is not the number of a TLS group")
    return tuple(int(number) for number in _listed(text))


def _namespace(text: str) -> str:
    """Return the given namespace, or else that of the pod's service account."""
    if text:
        return text
    try:
        namespace = SERVICE_ACCOUNT_NAMESPACE.read_text(encoding="utf-8")[:MAX_VALUE].strip()
    except OSError, UnicodeDecodeError:
        namespace = ""
    if not namespace:
        raise ValueError("not given, and the pod has no service account that names one")
    return namespace


@dataclass(frozen=True, kw_only=True)
class CommonSettings:
    """The settings that the controller and the speaker share. Names and defaults are those of MetalLB."""

    metrics_port: int = flags.port(
        "--port", default=9120, optional=True, help="TCP port of the metrics, over HTTPS; 0: not served"
    )
    plain_metrics_port: int = flags.port(
        "--plain-metrics-port",
        env="CRIER_PLAIN_METRICS_PORT",
        default=0,
        help="TCP port of the metrics over plain HTTP, without authentication; 0: not served",
    )
    health_port: int = flags.port(
        "--health-probe-port",
        default=17472,
        help="TCP port of /healthz, /readyz, /status, over plain HTTP",
    )
    namespace: str = flags.setting(
        "--namespace",
        _namespace,
        env="METALLB_NAMESPACE",
        help="namespace of Crier's own objects; empty: the namespace of the pod's service account",
    )
    kubeconfig: str = flags.text(
        "--kubeconfig", help="kubeconfig file; empty: the file in KUBECONFIG, else the pod's service account"
    )
    pod_name: str = flags.text(
        "--pod-name",
        env="METALLB_POD_NAME",
        required=True,
        help="name of this Pod, owner of its status objects",
    )
    log_level: str = flags.choice(
        "--log-level", tuple(logs.LEVELS), default="info", help="least severe level that is logged"
    )
    lb_class: str = flags.text(
        "--lb-class",
        help="serve only Services with this loadBalancerClass; empty: only Services without a class",
    )
    ignore_exclude_lb: bool = flags.switch(
        "--ignore-exclude-lb",
        help="use also nodes labelled node.kubernetes.io/exclude-from-external-load-balancers; set it for "
        "speakers and controllers",
    )
    pod_failover: bool = flags.switch(
        "--pod-failover",
        env="CRIER_POD_FAILOVER",
        help="take a dead node's pods out of all Services in seconds; set it for speakers and controllers",
    )
    pprof_bind_address: str = flags.text(
        "--pprof-bind-address",
        needs=flags.NEVER,
        help="accepted for MetalLB's manifests, and ignored: Python has no pprof",
    )
    tls_min_version: str = flags.choice(
        "--tls-min-version",
        ("VersionTLS12", "VersionTLS13"),
        help="lowest TLS version of the metrics and the webhook; empty: VersionTLS13",
    )
    tls_cipher_suites: tuple[str, ...] = flags.setting(
        "--tls-cipher-suites",
        _listed,
        metavar="NAME,...",
        needs="--tls-min-version=VersionTLS12",
        help="cipher suites of the metrics and the webhook, by their names in Go; TLS 1.3 has no choice",
    )
    tls_curve_preferences: tuple[int, ...] = flags.setting(
        "--tls-curve-preferences",
        _groups,
        metavar="NUMBER,...",
        needs=flags.NEVER,
        help="accepted for MetalLB's manifests, and ignored: OpenSSL selects the curves",
    )
    metrics_cert_dir: str = flags.text(
        "--metrics-cert-dir",
        needs="--port",
        help="directory with tls.crt and tls.key for the metrics; empty: a self-signed certificate",
    )
