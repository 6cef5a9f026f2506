"""Chooses the possible causes for a pod of Crier that has not returned its document, by the error.

A request goes from `crier` through the API server's proxy to the pod, which first asks the API whether the
request's token is valid.  Each stage has its own errors.  They arrive only as text: that of Go's or Python's
HTTP client, or the pod's own response.  An error that is not known here gets no guess.
"""

from __future__ import annotations

import re
from typing import Final

from crier.inspect.objects import ProgramPod
from crier.ops.http.headers import NOT_REVIEWED

SLOW_WEBHOOK: Final = (
    "an admission webhook is slow (exempt Crier's namespace, TokenReviews and SubjectAccessReviews from it)"
)
"""The controller's Lease passes admission, and so do the two reviews by which a pod authorizes `crier`."""
API_BLOCKED: Final = "a network policy or firewall blocks its API connections"
NODE_DOWN: Final = "its node is down, or cut off"
_NO_ROUTE_TO_API: Final = f"{NOT_REVIEWED}: network is unreachable"
_OF_OTHER_PROGRAM: Final = r"\btls\b|\bssl\b|http response|does not serve|not the requested document"


def lacks_route_to_api(error: str) -> bool:
    """Return whether the pod has responded that its kernel has no route to the API's ClusterIP."""
    return _NO_ROUTE_TO_API.lower() in error.lower()


def is_port_taken(pod: ProgramPod, error: str) -> bool:
    """Return whether something else than Crier responds.  Only a speaker shares its node's ports."""
    is_foreign = NOT_REVIEWED not in error and re.search(_OF_OTHER_PROGRAM, error, re.IGNORECASE)
    return pod.component == "speaker" and bool(is_foreign) and "timeout" not in error


def list_causes(
    pod: ProgramPod, error: str, *, is_direct: bool, may_be_down: bool = False
) -> tuple[str, ...]:
    """Return the causes that the error does not rule out, the likeliest first.

    `is_direct`: the request has not gone through the API server.
    `may_be_down`: no other speaker has said whether it reaches the pod's node.
    """
    port = f"port {pod.metrics_port}"
    access = "access" if is_direct else "the API server's access"
    firewall = f"a network policy or firewall blocks {access} to {port}"
    if is_port_taken(pod, error):
        return (f"another program on the node has {port}",)
    if lacks_route_to_api(error):
        return ("the node has lost its default route, so clients behind a router fail, too",)
    causes_by_pattern = {
        rf"{NOT_REVIEWED}: 40[13]": (
            "its service account may not create TokenReviews and SubjectAccessReviews",
        ),
        rf"{NOT_REVIEWED}: (\d|read timeout)": (SLOW_WEBHOOK, "the API server is overloaded"),
        NOT_REVIEWED: (
            API_BLOCKED,
            "its node has no route, or no rule of kube-proxy, for the API's ClusterIP",
        ),
        "connection refused": (f"it does not listen on {port}", f"a firewall rejects connections to {port}"),
        "no route to host|is unreachable": (NODE_DOWN, firewall),
        "i/o timeout|connect timeout": (firewall, NODE_DOWN),
        "no answer|timed out|timeout": (*[NODE_DOWN] * may_be_down, firewall, "it hangs", SLOW_WEBHOOK),
    }
    matches = (
        causes for pattern, causes in causes_by_pattern.items() if re.search(pattern, error, re.IGNORECASE)
    )
    return next(matches, ())
