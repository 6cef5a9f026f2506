"""Creates the Secret with the key that encrypts the speakers' gossip, and restores it after a deletion.

The controller never changes an existing key.
"""

from __future__ import annotations

import base64
import secrets
from typing import Any, Final, NoReturn

import msgspec
import trio

from crier.kube.client import Api
from crier.kube.errors import AlreadyExists, ApiError, NotFound
from crier.kube.model.errors import DecodeError
from crier.kube.model.secret import Secret
from crier.kube.model.wire import decode_meta
from crier.kube.resources import DEPLOYMENTS, SECRETS
from crier.ops import logs
from crier.ops.pacing import backoff_seconds

log = logs.get(__name__)

KEY: Final = "secretkey"
KEY_OCTETS: Final = 16
CHECK_INTERVAL: Final = 30.0
"""Seconds between two reads of the Secret."""
RESTORE_DELAY: Final = 10.0
"""Seconds until a deleted Secret is restored, because someone may be replacing it or removing Crier."""


def new_key() -> bytes:
    """Return 16 random bytes as unpadded base64 (22 characters), as MetalLB writes them."""
    return base64.b64encode(secrets.token_bytes(KEY_OCTETS)).rstrip(b"=")


def secret_object(namespace: str, name: str, value: bytes, owner: dict[str, Any] | None) -> dict[str, Any]:
    metadata: dict[str, Any] = {"name": name, "namespace": namespace}
    if owner is not None:
        metadata["ownerReferences"] = [owner]
    return {"metadata": metadata, "type": "Opaque", "data": {KEY: base64.b64encode(value).decode()}}


async def keep_gossip_secret(api: Api, namespace: str, name: str, deployment: str) -> NoReturn:
    """Create the Secret whenever it is missing, with its last key: running speakers still use that."""
    key = b""
    while True:
        key = await ensure_secret(api, namespace, name, deployment, key)
        await trio.sleep(CHECK_INTERVAL)


async def ensure_secret(api: Api, namespace: str, name: str, deployment: str, key: bytes = b"") -> bytes:
    """Create the Secret if it does not exist, and return its key.  Retry until that succeeds.

    The Secret's owner is the controller's Deployment, so that Kubernetes deletes both together.  If there is
    no such Deployment, the Secret has no owner.  `key`: the key that the Secret had before, if any.
    """
    failures = 0
    while True:
        try:
            return await _ensure(api, namespace, name, deployment, key)
        except (ApiError, DecodeError) as problem:
            failures += 1
            log.warning("gossip_secret_not_created", object=name, error=problem, attempt=failures)
            await trio.sleep(backoff_seconds(failures))


async def _ensure(api: Api, namespace: str, name: str, deployment: str, key: bytes) -> bytes:
    """Return the Secret's key.  If the Secret is missing, create it with `key`, or with a new key."""
    try:
        found = await api.get(SECRETS, name, namespace=namespace)
    except NotFound:
        if key:
            log.warning("gossip_secret_deleted", object=name)
            await trio.sleep(RESTORE_DELAY)
        owner = await _owner(api, namespace, deployment) if deployment else None
        body = secret_object(namespace, name, key or new_key(), owner)
        try:
            found = await api.create(SECRETS, body, namespace=namespace)
            log.info("gossip_secret_created", object=name, owner=deployment if owner else "")
        except AlreadyExists:
            found = await api.get(SECRETS, name, namespace=namespace)
    return Secret.decode(found).data.get(KEY) or key


async def _owner(api: Api, namespace: str, deployment: str) -> dict[str, Any] | None:
    try:
        meta = decode_meta(msgspec.Raw(await api.get(DEPLOYMENTS, deployment, namespace=namespace)))
    except (NotFound, DecodeError) as problem:
        log.warning("deployment_not_found", deployment=deployment, error=problem)
        return None
    return {"apiVersion": "apps/v1", "kind": "Deployment", "name": meta.name, "uid": meta.uid or ""}
