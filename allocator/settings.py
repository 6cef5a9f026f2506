"""Settings of the controller, with MetalLB's flags and environment variables.

`needs` names the flag without which a setting has no effect; `NEVER` marks a setting that is always ignored.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from crier.ops.settings import flags
from crier.ops.settings.common import CommonSettings

PROGRAM: Final = "crier-controller"
_WEBHOOK: Final = "--webhook-mode=enabled|onlywebhook"


@dataclass(frozen=True, kw_only=True)
class Settings(CommonSettings):
    """Allocates addresses to Services of type LoadBalancer."""

    health_host: str = flags.text(
        "--health-bind-address", help="address for --health-probe-port; empty: all addresses"
    )
    ml_secret_name: str = flags.text(
        "--ml-secret-name",
        env="METALLB_ML_SECRET_NAME",
        help="Secret with the gossip key, created if it does not exist; empty: not created",
    )
    deployment: str = flags.text(
        "--deployment", env="METALLB_DEPLOYMENT", help="Deployment that owns the Secret with the gossip key"
    )
    status_page: bool = flags.switch(
        "--status-page",
        env="CRIER_STATUS_PAGE",
        default=True,
        help="serve a status page for browsers at / of --health-probe-port",
    )
    leader_elect: bool = flags.switch(
        "--leader-elect",
        help="write only while holding the Lease; needed if more than one controller may run",
    )
    speaker_daemonset: str = flags.text(
        "--speaker-daemonset",
        default="speaker",
        needs="--pod-failover",
        help="DaemonSet of the speakers; --pod-failover needs reports from most of them",
    )
    max_nodes_down: int = flags.integer(
        "--max-nodes-down",
        default=3,
        minimum=0,
        maximum=256,
        needs="--pod-failover",
        help="do nothing for --pod-failover while more nodes, or more than a third of all nodes, are down",
    )
    webhook_mode: str = flags.choice(
        "--webhook-mode",
        ("enabled", "disabled", "onlywebhook"),
        default="enabled",
        help="validate configuration at admission; onlywebhook: do nothing else",
    )
    webhook_port: int = flags.integer(
        "--webhook-port",
        default=9443,
        minimum=0,
        maximum=65535,
        needs=_WEBHOOK,
        help="TCP port of the webhook",
    )
    webhook_secret: str = flags.text(
        "--webhook-secret",
        default="metallb-webhook-cert",
        needs=_WEBHOOK,
        help="Secret with the webhook's certificate, which the controller creates and renews",
    )
    webhook_service: str = flags.text(
        "--cert-service-name",
        default="metallb-webhook-service",
        needs=_WEBHOOK,
        help="Service through which the API server calls the webhook",
    )
    disable_cert_rotation: bool = flags.switch(
        "--disable-cert-rotation", needs=_WEBHOOK, help="read the webhook's certificate from --cert-dir"
    )
    cert_dir: str = flags.text(
        "--cert-dir",
        default="/tmp/k8s-webhook-server/serving-certs",  # noqa: S108 - MetalLB's default
        needs="--disable-cert-rotation",
        help="directory with tls.crt and tls.key of the webhook; needs --disable-cert-rotation",
    )
    webhook_http2: bool = flags.switch(
        "--webhook-http2",
        needs=flags.NEVER,
        help="accepted for MetalLB's manifests, and ignored: the webhook uses HTTP/1.1",
    )

    @property
    def webhook_cert_dir(self) -> str:
        """Directory of a certificate that another program renews; "" if the controller creates its own."""
        return self.cert_dir if self.disable_cert_rotation else ""


def parse(argv: Sequence[str], environ: Mapping[str, str]) -> Settings:
    """Read the controller's settings.  Raises SettingsError, and SystemExit after `--help`."""
    return flags.parse(Settings, PROGRAM, argv, environ)
