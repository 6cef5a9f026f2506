"""Decides whether a node's kube-proxy works, for the speakers and for the checks of `crier`.

Crier only attracts a Service's packets to a node; kube-proxy forwards them to the pods.  So each speaker
polls kube-proxy's health port, and reports the result as a `KubeProxyStatus`.
"""

from __future__ import annotations

from typing import Final

from crier.documents.speaker_documents import KubeProxyStatus

MAX_STATUS_AGE: Final = 60.0
"""Seconds for which a reported state counts.  Speakers poll every few seconds."""


def kube_proxy_problem(status: KubeProxyStatus | None, now: float) -> str:
    """Return why a node's kube-proxy does not work; "" if it works, or if nothing is known.

    Some clusters have no kube-proxy.  So a closed health port is a problem only if kube-proxy has worked
    before.
    """
    if status is None or abs(now - status.at) > MAX_STATUS_AGE:
        return ""
    # `absent`: nothing listens on the port.  `silent`: it accepts the connection, but sends no response.
    if status.state == "absent":
        return "does not run" if status.has_worked else ""
    return {"silent": "does not answer", "unhealthy": "reports that it does not work"}.get(status.state, "")
