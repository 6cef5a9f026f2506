"""Token and access reviews for the lab's small Kubernetes API server.  Each known user may do everything."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from lab.api.store import Object

KINDS: Final = {
    "/apis/authentication.k8s.io/v1/tokenreviews": "TokenReview",
    "/apis/authorization.k8s.io/v1/subjectaccessreviews": "SubjectAccessReview",
    "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews": "SelfSubjectAccessReview",
}
"""Paths of the review kinds.  The server responds to a review, but does not store it."""


def review(path: str, body: Any, tokens: Mapping[str, str]) -> Object:
    """Return the review with its result.  `tokens`: the user of each token."""
    status: Object = {"allowed": True, "reason": "the lab allows everything"}
    if KINDS[path] == "TokenReview":
        user = tokens.get(body["spec"].get("token", ""))
        status = {"authenticated": user is not None, "user": {}}
        if user is not None:
            status["user"] = {"username": user, "groups": ["system:authenticated"]}
    return {
        "kind": KINDS[path],
        "apiVersion": path[6:].rpartition("/")[0],
        "metadata": {},
        **body,
        "status": status,
    }
