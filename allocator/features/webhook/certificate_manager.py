"""Keeps the webhook's certificate valid, and registers its authority with the API server.

The certificate and its certificate authority (CA) are in a Secret.  A child process checks and creates them
(`certificates.py`), so that the cryptography library does not stay in the controller's memory.  To *register*
the CA is to write it into the `caBundle` of the webhook configuration and of the BGPPeer CRD.
"""

from __future__ import annotations

import base64
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec
import trio

from allocator.features.webhook.certificates_io import CA, CERTIFICATE, KEY, Renewal, Task
from crier.kube.client import Api, PatchType, decode_document
from crier.kube.errors import AlreadyExists, Conflict, Forbidden, NotFound
from crier.kube.model.errors import DecodeError
from crier.kube.model.secret import Secret
from crier.kube.resources import (
    CUSTOM_RESOURCE_DEFINITIONS,
    SECRETS,
    VALIDATING_WEBHOOK_CONFIGURATIONS,
    Resource,
)
from crier.ops import logs
from crier.ops.clock import unix_time

log = logs.get(__name__)

WEBHOOK_CONFIGURATION: Final = "metallb-webhook-configuration"
CONVERTED_CRD: Final = "bgppeers.metallb.io"
CERTIFICATE_TIMEOUT: Final = 60.0
"""Longest time in seconds that the program that creates certificates may run."""
EXPIRY_CHECK_INTERVAL: Final = 86400.0
"""Seconds of the wall clock between two checks of an unchanged Secret.  Each starts a process."""


class CertificateError(Exception):
    """The certificate could not be created."""


class CertificateManager:
    """Keeps the certificate in a Secret, which all replicas of the controller use."""

    def __init__(self, api: Api, *, namespace: str, secret: str, service: str) -> None:
        self._api = api
        self._namespace = namespace
        self._secret = secret
        self._names = (f"{service}.{namespace}.svc",)
        self._known_valid: tuple[Mapping[str, bytes], float] | None = None
        """The child's last result, and the period of `EXPIRY_CHECK_INTERVAL` in which it holds."""
        self._unregistered: set[str] = set()
        """Names of objects in which the certificate authority could not be registered, because they are
        missing or the controller may not change them.  A warning was logged for each."""

    async def ensure_certificate(self) -> bytes:
        """Return the key and certificate as PEM, after the authority is registered with the API server.

        Former authorities stay registered, because other replicas may still use an older certificate.

        Raises:
            ApiError: a request failed.  Try again.
            CertificateError: the program that creates certificates failed.
        """
        data = await self._ensure_secret()
        await self._register_authority(data[CA])
        return data[KEY] + data[CERTIFICATE]

    async def _ensure_secret(self) -> Mapping[str, bytes]:
        """Return the Secret's data, after creating or renewing the certificates if that is necessary."""
        document: dict[str, Any] | None = None
        stored: Mapping[str, bytes] = {}
        try:
            raw = await self._api.get(SECRETS, self._secret, namespace=self._namespace)
            document = decode_document(raw)
            stored = Secret.decode(raw).data
        except NotFound:
            log.info("webhook_secret_missing", object=self._secret)
        except DecodeError as problem:
            log.warning("webhook_secret_not_decoded", object=self._secret, error=problem)
        period = unix_time() // EXPIRY_CHECK_INTERVAL
        if self._known_valid == (stored, period):
            return stored
        outcome = await _run_certificate_program(self._names, stored)
        self._known_valid = outcome.data, period
        if not outcome.changed:
            return outcome.data
        encoded = {name: base64.b64encode(value).decode() for name, value in outcome.data.items()}
        try:
            if document is None:
                await self._api.create(SECRETS, self._object(encoded), namespace=self._namespace)
            else:
                body = {**document, "data": encoded}
                await self._api.replace(SECRETS, self._secret, body, namespace=self._namespace)
        except AlreadyExists, Conflict:
            return await self._ensure_secret()  # another replica has just written it
        log.info("webhook_certificate_created", object=self._secret)
        return outcome.data

    def _object(self, data: Mapping[str, str]) -> dict[str, Any]:
        metadata = {"name": self._secret, "namespace": self._namespace}
        return {"metadata": metadata, "type": "Opaque", "data": data}

    async def _register_authority(self, authority: bytes) -> None:
        bundle = base64.b64encode(authority).decode()
        for resource, name, find_clients in (
            (VALIDATING_WEBHOOK_CONFIGURATIONS, WEBHOOK_CONFIGURATION, _find_webhooks),
            (CUSTOM_RESOURCE_DEFINITIONS, CONVERTED_CRD, _find_conversion),
        ):
            try:
                document = decode_document(await self._api.get(resource, name))
                patch = [
                    {"op": "add", "path": f"{path}/caBundle", "value": bundle}
                    for path, client in find_clients(document)
                    if client.get("caBundle") != bundle
                ]
                if patch:
                    await self._patch(resource, name, document, patch)
                self._unregistered.discard(name)
            except (NotFound, Forbidden) as problem:
                if name not in self._unregistered:
                    self._unregistered.add(name)
                    log.warning("webhook_not_registered", object=name, error=problem)

    async def _patch(
        self, resource: Resource, name: str, document: Mapping[str, Any], patch: Sequence[Mapping[str, Any]]
    ) -> None:
        version = document["metadata"]["resourceVersion"]
        same = {"op": "test", "path": "/metadata/resourceVersion", "value": version}
        await self._api.patch(resource, name, [same, *patch], kind=PatchType.JSON, field_manager="MetalLB")
        log.info("webhook_registered", object=name)


def _find_webhooks(document: Mapping[str, Any]) -> Iterator[tuple[str, Mapping[str, Any]]]:
    for index, webhook in enumerate(document.get("webhooks") or ()):
        yield f"/webhooks/{index}/clientConfig", webhook["clientConfig"]


def _find_conversion(document: Mapping[str, Any]) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the path and the clientConfig of the CRD's conversion webhook, if it has one."""
    webhook = (document["spec"].get("conversion") or {}).get("webhook") or {}
    if "clientConfig" in webhook:
        yield "/spec/conversion/webhook/clientConfig", webhook["clientConfig"]


async def _run_certificate_program(names: Sequence[str], data: Mapping[str, bytes]) -> Renewal:
    command = [sys.executable, "-m", "allocator.features.webhook.certificates"]
    task = msgspec.json.encode(Task(tuple(names), dict(data)))
    try:
        with trio.fail_after(CERTIFICATE_TIMEOUT):
            done = await trio.run_process(command, stdin=task, capture_stdout=True)
        return msgspec.json.decode(done.stdout, type=Renewal)
    except (OSError, subprocess.SubprocessError, trio.TooSlowError, msgspec.MsgspecError) as problem:
        raise CertificateError(f"{type(problem).__name__}: {problem}") from None
