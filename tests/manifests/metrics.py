"""Lists MetalLB's metrics, and reads the expressions of the chart's alerts and dashboard."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Iterator

import yaml

from lab.kube.install import MANIFESTS

BOTH = {
    "metallb_k8s_client_updates_total": ("counter", ()),
    "metallb_k8s_client_update_errors_total": ("counter", ()),
    "metallb_k8s_client_config_loaded_bool": ("gauge", ()),
    "metallb_k8s_client_config_stale_bool": ("gauge", ()),
}
CONTROLLER = {
    **BOTH,
    "metallb_allocator_addresses_total": ("gauge", ("pool",)),
    "metallb_allocator_addresses_in_use_total": ("gauge", ("pool",)),
    "metallb_allocator_ipv4_addresses_total": ("gauge", ("pool",)),
    "metallb_allocator_ipv4_addresses_in_use_total": ("gauge", ("pool",)),
    "metallb_allocator_ipv6_addresses_total": ("gauge", ("pool",)),
    "metallb_allocator_ipv6_addresses_in_use_total": ("gauge", ("pool",)),
}
SPEAKER = {
    **BOTH,
    "metallb_speaker_announced": ("gauge", ("service", "protocol", "node", "ip")),
    "metallb_layer2_requests_received": ("counter", ("ip",)),
    "metallb_layer2_responses_sent": ("counter", ("ip",)),
    "metallb_layer2_gratuitous_sent": ("counter", ("ip",)),
}
PROMETHEUS = MANIFESTS / "chart" / "files" / "prometheus"
RULES = yaml.safe_load((PROMETHEUS / "alerts.yaml").read_text(encoding="utf-8"))["spec"]
ALERTS = {rule["alert"]: rule for group in RULES["groups"] for rule in group["rules"]}
DASHBOARD = json.loads((PROMETHEUS / "dashboard.json").read_text(encoding="utf-8"))


def expressions() -> Iterator[tuple[str, str]]:
    for group in RULES["groups"]:
        for rule in group["rules"]:
            yield rule["alert"], rule["expr"]
    for panel in DASHBOARD["panels"]:
        for target in panel.get("targets", ()):
            yield panel["title"], target["expr"].replace("$__rate_interval", "5m")


def promtool(*arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    program = shutil.which("promtool")
    assert program is not None, "promtool (Debian package prometheus) is part of the setup"
    return subprocess.run(
        [program, *arguments], input=stdin, capture_output=True, text=True, timeout=60, check=False
    )
