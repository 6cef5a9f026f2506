"""Caches the credential of a login, such as that of an exec plugin, until it expires or is refused."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from crier.kube.access import NoCredentials

RETRY_PAUSE: Final = 5.0
"""Seconds for which a useless login is not repeated.  Otherwise each concurrent request would prompt."""


class Credential(NamedTuple):
    """The result of a login: a token, a client certificate with its key, or both."""

    token: str = ""
    certificate: bytes = b""
    key: bytes = b""
    expires_at: float = math.inf
    """Unix time."""


class CachedLogin:
    """Shares one login among all threads.  `log_in` and `get` raise NoCredentials if it fails."""

    def __init__(self, log_in: Callable[[], Credential], clock: Callable[[], float] = time.time) -> None:
        self._log_in = log_in
        self._clock = clock
        self._lock = threading.Lock()
        self._credential, self._failure = Credential(), ""
        self._cached_until = self._renewed_at = -math.inf

    def get(self) -> Credential:
        """Return the current credential.  Log in if there is none."""
        with self._lock:
            if self._clock() >= self._cached_until:
                self._refresh()
            if self._failure:
                raise NoCredentials(self._failure)
            return self._credential

    def renew(self) -> None:
        """Replace a credential that the server has refused, unless another request has just done that."""
        with self._lock:
            if self._clock() >= self._renewed_at + RETRY_PAUSE:
                self._refresh()
                self._renewed_at = self._clock()

    def _refresh(self) -> None:
        try:
            self._credential, self._failure = self._log_in(), ""
        except NoCredentials as problem:
            self._failure = str(problem)
        is_useless = self._failure or self._credential.expires_at <= self._clock()
        self._cached_until = self._clock() + RETRY_PAUSE if is_useless else self._credential.expires_at
