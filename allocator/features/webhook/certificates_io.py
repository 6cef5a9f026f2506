"""Defines the JSON messages between the controller and its child process that creates TLS certificates.

`certificate_manager.py` sends a `Task` to `certificates.py`, which returns a `Renewal`.
"""

from __future__ import annotations

from typing import Final

import msgspec

# The entries of the Secret: certificate and key of the certificate authority, and those of the server.
CA: Final = "ca.crt"
CA_KEY: Final = "ca.key"
CERTIFICATE: Final = "tls.crt"
KEY: Final = "tls.key"


class Task(msgspec.Struct, frozen=True):
    """The request to check the webhook's certificate, and to create or renew it if necessary."""

    names: tuple[str, ...]
    """The DNS names for which the certificate must be valid."""
    data: dict[str, bytes]
    """The decoded data of the Secret with the certificates.  In JSON, msgspec writes the values as base64."""


class Renewal(msgspec.Struct, frozen=True):
    """The data that the Secret must have, and whether it differs from the data in the `Task`."""

    data: dict[str, bytes]
    changed: bool
