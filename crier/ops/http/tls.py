"""Loads the certificate and the TLS settings of an HTTPS server."""

from __future__ import annotations

import os
import ssl
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import trio
from msgspec import Struct

from crier.ops import logs
from crier.ops.clock import unix_time
from crier.ops.system_calls import memory_file

log = logs.get(__name__)

RENEWAL_INTERVAL: Final = 30 * 86400.0
"""Seconds of the wall clock between two self-signed certificates.  Each is valid for a year."""

_VERSIONS: Final = {
    "": ssl.TLSVersion.TLSv1_3,
    "VersionTLS13": ssl.TLSVersion.TLSv1_3,
    "VersionTLS12": ssl.TLSVersion.TLSv1_2,
}
# The safe cipher suites of TLS 1.2: their names in Go, and those in OpenSSL.
_SUITES: Final = {
    f"TLS_ECDHE_{key}_WITH_{cipher}": f"ECDHE-{key}-{openssl_name}"
    for key in ("RSA", "ECDSA")
    for cipher, openssl_name in (
        ("AES_128_GCM_SHA256", "AES128-GCM-SHA256"),
        ("AES_256_GCM_SHA384", "AES256-GCM-SHA384"),
        ("CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305"),
        ("CHACHA20_POLY1305", "CHACHA20-POLY1305"),
    )
}

_TLS13_SUITES: Final = frozenset(
    {"TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"}
)
"""The suites of TLS 1.3, which a server always offers."""


class BadTls(ValueError):
    """A TLS setting is invalid. The text names the flag."""


class Tls(Struct, frozen=True):
    """The TLS settings of a server."""

    min_version: str = ""
    """Value of `--tls-min-version`."""
    cipher_suites: Sequence[str] = ()
    """Value of `--tls-cipher-suites`: names in Go. They apply only to TLS 1.2."""
    directory: str = ""
    """Directory with the files tls.crt and tls.key. If "", the server creates a self-signed certificate."""
    name: str = "localhost"
    """DNS name in the self-signed certificate."""

    def context(self) -> ssl.SSLContext:
        """Return an SSL context, into which `load` must load the certificate. Raises BadTls."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        if self.min_version not in _VERSIONS:
            raise BadTls(f"--tls-min-version: {self.min_version!r} is neither VersionTLS12 nor VersionTLS13")
        context.minimum_version = _VERSIONS[self.min_version]
        chosen = [suite for suite in self.cipher_suites if suite not in _TLS13_SUITES]
        unknown = [suite for suite in chosen if suite not in _SUITES]
        if unknown and len(unknown) == len(chosen):
            raise BadTls(f"--tls-cipher-suites: {unknown[0]!r} is unknown, or not safe to offer")
        if unknown:
            log.warning("cipher_suites_not_offered", suites=unknown, why="they are unknown or not safe")
        if chosen:
            context.set_ciphers(":".join(dict.fromkeys(_SUITES[s] for s in chosen if s in _SUITES)))
        return context

    async def load(self, context: ssl.SSLContext) -> None:
        """Load the certificate and its key into a context, even if it is in use. Raises BadTls."""
        try:
            if self.directory:
                context.load_cert_chain(Path(self.directory, "tls.crt"), Path(self.directory, "tls.key"))
            else:
                await _load_self_signed(context, self.name)
        except (OSError, subprocess.SubprocessError) as problem:
            source = f"--metrics-cert-dir: {self.directory}" if self.directory else "self-signed certificate"
            raise BadTls(f"{source}: {problem}") from None

    def read_version(self) -> object:
        """Return a value that changes when `load` should run again; None if the files cannot be read.

        That is the files' modification times, or the present period of `RENEWAL_INTERVAL`.
        """
        if not self.directory:
            return unix_time() // RENEWAL_INTERVAL
        try:
            return [Path(self.directory, name).stat().st_mtime_ns for name in ("tls.crt", "tls.key")]
        except OSError:
            return None


async def _load_self_signed(context: ssl.SSLContext, name: str) -> None:
    # Another process makes the certificate, so that the package `cryptography` takes no memory here.
    command = [sys.executable, "-m", "crier.ops.http.selfsigned", name]
    load_pem(context, (await trio.run_process(command, capture_stdout=True)).stdout)


def load_pem(context: ssl.SSLContext, pem: bytes) -> None:
    """Load a key and its certificate into an SSL context. The context may be in use already."""
    # OpenSSL can read keys only from files. This one is in memory, so the key is never written to a disk.
    fd = memory_file("tls")
    try:
        os.write(fd, pem)
        context.load_cert_chain(f"/proc/self/fd/{fd}")
    finally:
        os.close(fd)
