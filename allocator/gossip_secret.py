"""Creates the Secret with the gossip key of the speakers, and never changes it."""

from __future__ import annotations

import base64
import secrets
from typing import Any, Final

import msgspec
import trio

from crier.kube.client import Api
from crier.kube.errors import AlreadyExists, ApiError, NotFound
from crier.kube.model.errors import DecodeError
from crier.kube.model.wire import decode_meta
from crier.kube.resources import DEPLOYMENTS, SECRETS
from crier.ops import logs
from crier.ops.backoff import backoff

log = logs.get(__name__)

KEY: Final = "secretkey"
KEY_OCTETS: Final = 16


def new_key() -> bytes:
    """Return 16 random octets as unpadded base64 (22 characters), as MetalLB writes them."""
    return base64.b64encode(secrets.token_bytes(KEY_OCTETS)).rstrip(b"=")


def secret_object(namespace: str, name: str, value: bytes, owner: dict[str, Any] | None) -> dict[str, Any]:
    metadata: dict[str, Any] = {"name": name, "namespace": namespace}
    if owner is not None:
        metadata["ownerReferences"] = [owner]
    return {"metadata": metadata, "type": "Opaque", "data": {KEY: base64.b64encode(value).decode()}}


async def ensure_secret(api: Api, namespace: str, name: str, deployment: str) -> None:
    """Create the Secret if it does not exist.  Repeat this until the API confirms that it exists.

    The Secret's owner is the controller's Deployment, so that Kubernetes deletes both together.  If there is
    no such Deployment, the Secret has no owner.
    """
    failures = 0
    while True:
        try:
            await _ensure(api, namespace, name, deployment)
        except ApiError as problem:
            failures += 1
            log.warning("gossip_secret_not_created", object=name, error=problem, attempt=failures)
            await trio.sleep(backoff(failures))
        else:
            return


async def _ensure(api: Api, namespace: str, name: str, deployment: str) -> None:
    try:
        await api.get(SECRETS, name, namespace=namespace)
    except NotFound:
        owner = await _owner(api, namespace, deployment) if deployment else None
        try:
            await api.create(SECRETS, secret_object(namespace, name, new_key(), owner), namespace=namespace)
        except AlreadyExists:
            return
        log.info("gossip_secret_created", object=name, owner=deployment if owner else "")


async def _owner(api: Api, namespace: str, deployment: str) -> dict[str, Any] | None:
    try:
        meta = decode_meta(msgspec.Raw(await api.get(DEPLOYMENTS, deployment, namespace=namespace)))
    except (NotFound, DecodeError) as problem:
        log.warning("deployment_not_found", deployment=deployment, error=problem)
        return None
    return {"apiVersion": "apps/v1", "kind": "Deployment", "name": meta.name, "uid": meta.uid or ""}
