"""X."""

from __future__ import annotations

from typing import Final

from crier.diagnosis.finding import Finding, Symptom
from crier.inspect.speaker_documents import KubeProxyStatus
from crier.ops.remedies import Remedy, kubectl, shell

PROXY_HEALTH: Final = "http://localhost:10256/healthz"
KUBE_PROXY_FRESH: Final = 60.0
"""Seconds for which the state of a kube-proxy counts.  Speakers ask every few seconds."""


def kube_proxy_problem(status: KubeProxyStatus | None, now: float) -> str:
    """Return why a node's kube-proxy does not work; "" if it works, or if nothing is known.

    Some clusters have no kube-proxy.  So it is only missing if it has worked.
    """
    if status is None or abs(now - status.at) > KUBE_PROXY_FRESH:
        return ""
    if status.state == "absent":
        return "does not run" if status.has_worked else ""
    return {"silent": "does not answer", "unhealthy": "reports that it does not work"}.get(status.state, "")


def name_proxy(*, has_kube_proxy: bool) -> str:
    """Return the name of the program on kube-proxy's health port."""
    return "kube-proxy" if has_kube_proxy else "service proxy (kube-proxy or its replacement)"


def kube_proxy_fault(node: str, problem: str, *, has_kube_proxy: bool) -> Finding:
    """Return the finding for a node on which kube-proxy's health port shows a problem."""
    text = f"its {name_proxy(has_kube_proxy=has_kube_proxy)} {problem}"
    if not has_kube_proxy:
        look = Remedy(f"ask it for its state; on {node}", shell("curl", "-m", "5", PROXY_HEALTH))
        causes = "it has exited or hangs", "its health port 10256 is turned off"
        return Finding("warning", text, look, grade="possible", causes=causes, explains=Symptom.NO_PORT)
    which = "-l", "k8s-app=kube-proxy", "--field-selector", f"spec.nodeName={node}"
    remedy = Remedy("restart it", kubectl("kube-system", "delete", "pod", *which))
    text += ", so new and changed Services do not work there"
    return Finding("error", text, remedy, grade="seen", explains=Symptom.NO_PORT)
