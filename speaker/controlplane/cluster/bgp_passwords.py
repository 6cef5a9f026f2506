"""Watches the Secrets with the passwords of BGP peers.

The speaker watches each Secret by its name, so it needs no access to the other Secrets of the namespace.  The
controller grants it access to the Secrets that BGPPeers refer to (`allocator/secrets/bgp_password_role.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import Final

import trio
from msgspec import Struct, field

from crier.kube.client import Api
from crier.kube.model.bgppeer import BASIC_AUTH
from crier.kube.model.secret import Secret
from crier.kube.resources import SECRETS
from crier.kube.watch import Mirror, watch

SECRET_TIMEOUT: Final = 5.0
"""Longest time in seconds for which a new configuration waits for a Secret.  Then the other peers get their
sessions without it."""


def decode_password(data: bytes) -> Secret:
    """Decode a Secret, and discard all its data except the password.  Raises DecodeError."""
    secret = Secret.decode(data)
    has_password = secret.type == BASIC_AUTH and "password" in secret.data
    return replace(secret, data={"password": secret.data["password"]} if has_password else {})


class _WatchedSecret(Struct, eq=False):
    mirror: Mirror[Secret] = field(default_factory=lambda: Mirror(decode_password))
    """The local copy that the watch keeps up to date.  It is `synced` after the first successful read."""
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    overdue: bool = False
    """True if `SECRET_TIMEOUT` has passed since the watch began."""


class PasswordSecrets:
    """Reads the Secrets that `watch_only` names."""

    _api: Api
    _changed: Callable[[], None]

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        self._watched: dict[str, _WatchedSecret] = {}
        self._nursery: trio.Nursery | None = None

    async def run(self, api: Api, changed: Callable[[], None]) -> None:
        """Watch the Secrets until cancelled.

        `changed` is called when `are_read_or_overdue` or `secrets` may have changed.
        """
        self._api, self._changed = api, changed
        async with trio.open_nursery() as self._nursery:
            for name, secret in self._watched.items():
                self._nursery.start_soon(self._watch, name, secret)
            await trio.sleep_forever()

    def watch_only(self, names: Iterable[str]) -> None:
        """Watch the Secrets with these names, and stop watching all others."""
        wanted = frozenset(names)
        for name in self._watched.keys() - wanted:
            self._watched.pop(name).scope.cancel()
        for name in wanted - self._watched.keys():
            self._watched[name] = secret = _WatchedSecret()
            if self._nursery is not None:
                self._nursery.start_soon(self._watch, name, secret)

    @property
    def are_read_or_overdue(self) -> bool:
        """True if each Secret was read, or `SECRET_TIMEOUT` has passed."""
        return all(secret.mirror.synced or secret.overdue for secret in self._watched.values())

    @property
    def unread(self) -> list[str]:
        """The names of the Secrets that could not be read yet."""
        return sorted(name for name, secret in self._watched.items() if not secret.mirror.synced)

    def secrets(self) -> dict[str, Secret]:
        """Return the Secrets by `namespace/name`.  If a Secret could not be read, its `problem` says why."""
        secrets: dict[str, Secret] = {}
        for name, secret in self._watched.items():
            if not secret.mirror.synced:
                why = f"it cannot be read yet, and is tried again: {secret.mirror.problem or 'no answer'}"
                secrets[f"{self._namespace}/{name}"] = Secret(
                    namespace=self._namespace, name=name, problem=why
                )
            secrets.update(secret.mirror.objects)
        return secrets

    async def _watch(self, name: str, secret: _WatchedSecret) -> None:
        selector = f"metadata.name={name}"
        with secret.scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(
                    partial(
                        watch,
                        self._api,
                        SECRETS,
                        secret.mirror,
                        self._changed,
                        namespace=self._namespace,
                        field_selector=selector,
                    )
                )
                await trio.sleep(SECRET_TIMEOUT)
                secret.overdue = True
                if not secret.mirror.synced:
                    self._changed()
