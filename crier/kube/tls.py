"""Builds the TLS contexts for the API server, which accept the certificates that kubectl accepts."""

from __future__ import annotations

import functools
import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from urllib3.util import create_urllib3_context

from crier.ops.system_calls import memory_file

Pem = bytes | Path | None
"""Certificates or a key.  A file is read for each connection, because the kubelet or a login replaces it."""


class Tls(NamedTuple):
    """How client and server prove their identities."""

    authorities: Pem = None
    """None selects those of the operating system."""
    certificate: Pem = None
    key: Pem = None
    is_insecure: bool = False
    server_name: str = ""

    def load_context(self) -> ssl.SSLContext:
        """Return the context for a new connection.  Raises OSError if a certificate or key is unusable."""
        return _make_context(*map(_read, (self.authorities, self.certificate, self.key)), self.is_insecure)


def _read(pem: Pem) -> bytes | None:
    return pem.read_bytes() if isinstance(pem, Path) else pem


@functools.lru_cache(maxsize=2)
def _make_context(
    authorities: bytes | None, certificate: bytes | None, key: bytes | None, is_insecure: bool
) -> ssl.SSLContext:
    context = create_urllib3_context(cert_reqs=ssl.CERT_NONE if is_insecure else ssl.CERT_REQUIRED)
    # As in Go, each configured certificate is a trust anchor, even that of an intermediate CA.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    # This default refuses a CA without key usage, as MicroK8s made them.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    # urllib3 would repeat this call for each connection, but a context must not change while threads use it.
    context.set_alpn_protocols(["http/1.1"])
    vars(context)["set_alpn_protocols"] = lambda _: None
    if authorities is not None:
        try:
            context.load_verify_locations(cadata=authorities.decode("ascii", "ignore"))
        except ssl.SSLError, ValueError:
            raise OSError("the certificate authority is not a certificate in PEM format") from None
    elif not is_insecure:
        context.load_default_certs()
    if certificate:
        try:
            with _as_file(certificate + b"\n" + (key or b"")) as path:
                context.load_cert_chain(path, password="")  # without a password, OpenSSL would prompt
        except ssl.SSLError as problem:
            raise OSError(f"the client certificate or its key is invalid: {problem}") from None
    return context


@contextmanager
def _as_file(secret: bytes) -> Iterator[Path]:
    """Provide a private file during the block, on Linux in memory.  `ssl` loads a key only from a file."""
    if os.path.isdir("/proc/self/fd"):
        with open(memory_file("key"), "wb", buffering=0) as file:
            file.write(secret)
            yield Path(f"/proc/self/fd/{file.fileno()}")
        return
    import tempfile  # speakers save its memory

    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "key")
        path.write_bytes(secret)
        yield path
