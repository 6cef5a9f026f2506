"""Creates the certificate and the service account with which a client reaches an API server."""

from __future__ import annotations

import datetime
import ipaddress
import ssl
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID


def service_account(directory: Path) -> ssl.SSLContext:
    """Write the files of a pod's service account.  Return the context of an API server that fits them."""
    (directory / "token").write_text("letmein")
    certificate, key = authority_and_key()
    (directory / "ca.crt").write_bytes(certificate)
    (directory / "both.pem").write_bytes(certificate + key)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(directory / "both.pem")
    return context


def authority_and_key() -> tuple[bytes, bytes]:
    """Create a self-signed certificate for 127.0.0.1 and its key, as PEM."""
    authority = Certificate("authority", host="localhost", is_ca=True)
    return authority.pem, authority.key


class Certificate:
    """A certificate (`pem`) and its `key`.  With `host`, it is valid for that name and for 127.0.0.1."""

    def __init__(
        self,
        name: str,
        issuer: Certificate | None = None,
        host: str = "",
        *,
        is_ca: bool = False,
        hours: int = 24,
    ) -> None:
        self.name = name
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        issuer, now = issuer or self, datetime.datetime.now(datetime.UTC)
        builder = (
            x509.CertificateBuilder(issuer._subject, self._subject, self._key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(days=1))
            .not_valid_after(now + datetime.timedelta(hours=hours))
            .add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=True)
        )
        if host:
            names = [x509.DNSName(host), x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        pem = serialization.Encoding.PEM
        self.pem = builder.sign(issuer._key, hashes.SHA256()).public_bytes(pem)
        self.key = self._key.private_bytes(
            pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
