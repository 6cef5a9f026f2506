"""Replaces what surrounds the controller: its leader election, and its connection to the API server."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

import pytest
import trio

from allocator.features.webhook import certificate_manager, certificates
from allocator.features.webhook.certificates_io import Renewal
from crier.kube.access import Access
from crier.kube.errors import unavailable
from crier.kube.model.service import Service
from crier.kube.transport import Stream, Transport
from crier.ops.clock import unix_time


@dataclass
class FixedElection:
    """A leader election with a fixed result."""

    leading: bool = True
    leader: str = "controller-0"
    services: Mapping[str, Service] = field(default_factory=dict)

    def is_leading(self) -> bool:
        return self.leading


class DyingTransport(Transport):
    """Fails from request number `fatal_request` on.  If `applied`, that request still takes effect."""

    def __init__(self, access: Access, fatal_request: int, *, applied: bool) -> None:
        super().__init__(access)
        self.died = trio.Event()
        self.last = ""
        self._requests_left = fatal_request
        self._applied = applied
        self._token = trio.lowlevel.current_trio_token()

    def request(self, method: str, path: str, **options: Any) -> bytes:
        if not self._spend(f"{method} {path}"):
            return super().request(method, path, **options)
        if self._applied and self.last == f"{method} {path}":
            super().request(method, path, **options)
        self._token.run_sync_soon(self.died.set)
        raise unavailable("killed")

    def stream(self, path: str, *, query: Mapping[str, str], timeout: float) -> Stream:
        if not self._spend(f"WATCH {path}"):
            return super().stream(path, query=query, timeout=timeout)
        self._token.run_sync_soon(self.died.set)
        raise unavailable("killed")

    def _spend(self, what: str) -> bool:
        """Count a request.  Return True for the N-th and all later ones."""
        self._requests_left -= 1
        if self._requests_left == 0:
            self.last = what
        elif self._requests_left < 0:
            self._applied = False
        return self._requests_left <= 0


class CertificateProgram:
    """Does the work of the webhook's child process in this process, by the virtual clock."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.runs = 0
        monkeypatch.setattr(certificate_manager, "_run_certificate_program", self._run)

    async def _run(self, names: Sequence[str], data: Mapping[str, bytes]) -> Renewal:
        self.runs += 1
        return Renewal(*certificates.renew(data, names, datetime.fromtimestamp(unix_time(), UTC)))
