"""Creates and renews the webhook's certificate and its certificate authority.

`python -m allocator.features.webhook.certificates` reads a `Task` from stdin and writes a `Renewal` to
stdout.  It is a separate program, because the cryptography library would stay in the controller's memory.

The keys in the Secret and the names of the authority are the same as in MetalLB.  So Crier can use a Secret
that MetalLB created, and MetalLB can use a Secret that Crier created.
"""

from __future__ import annotations

import datetime
import signal
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from allocator.features.webhook.certificates_io import CA, CA_KEY, CERTIFICATE, KEY, Renewal, Task

_Key: TypeAlias = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
"""A private key.  Crier creates elliptic curve keys, and MetalLB creates RSA keys."""


AUTHORITY_NAME: Final = "cert"
ORGANISATION: Final = "metallb"
AUTHORITY_LIFETIME: Final = datetime.timedelta(days=3650)
LIFETIME: Final = datetime.timedelta(days=365)
LOOKAHEAD: Final = datetime.timedelta(days=90)
"""A certificate is renewed when it expires within this time."""
MAX_OLD: Final = 3
"""Largest number of former authorities that stay trusted, because replicas may still use certificates from
them."""
_SKEW: Final = datetime.timedelta(hours=1)
"""A certificate is valid from this long before its creation, because clocks differ."""


@dataclass(frozen=True, slots=True)
class _Authority:
    certificate: x509.Certificate
    key: _Key
    older: tuple[x509.Certificate, ...]

    def pem(self) -> bytes:
        return b"".join(_pem(certificate) for certificate in (self.certificate, *self.older))


def renew(
    data: Mapping[str, bytes], names: Sequence[str], now: datetime.datetime
) -> tuple[dict[str, bytes], bool]:
    """Return the Secret's new data, and whether it differs from `data`.

    Valid certificates and keys in `data` are kept.  `names` are the DNS names of the server.
    """
    authority = _read_authority(data, now)
    if authority is None:
        authority = _new_authority(_certificates(data.get(CA, b"")), now)
    elif _is_valid_certificate(data, authority, names, now):
        return dict(data), False
    certificate, key = _issue(authority, names, now)
    return {
        **data,
        CA: authority.pem(),
        CA_KEY: _key_pem(authority.key),
        CERTIFICATE: certificate,
        KEY: key,
    }, True


def _read_authority(data: Mapping[str, bytes], now: datetime.datetime) -> _Authority | None:
    """Return the existing authority, or None if it is invalid or expires soon."""
    certificates = _certificates(data.get(CA, b""))
    try:
        key = serialization.load_pem_private_key(data.get(CA_KEY, b""), None)
        if not certificates or not isinstance(key, (ec.EllipticCurvePrivateKey, rsa.RSAPrivateKey)):
            return None
        constraints = certificates[0].extensions.get_extension_for_class(x509.BasicConstraints).value
        if not constraints.ca or certificates[0].public_key() != key.public_key():
            return None
    except ValueError, TypeError, x509.ExtensionNotFound:
        return None
    return (
        _Authority(certificates[0], key, tuple(certificates[1:]))
        if _is_current(certificates[0], now)
        else None
    )


def _is_valid_certificate(
    data: Mapping[str, bytes], authority: _Authority, names: Sequence[str], now: datetime.datetime
) -> bool:
    certificates = _certificates(data.get(CERTIFICATE, b""))
    try:
        key = serialization.load_pem_private_key(data.get(KEY, b""), None)
        if not certificates or certificates[0].public_key() != key.public_key():
            return False
        certificates[0].verify_directly_issued_by(authority.certificate)
        alternatives = certificates[0].extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        good = set(names) <= set(alternatives.get_values_for_type(x509.DNSName))
    except ValueError, TypeError, InvalidSignature, x509.ExtensionNotFound:
        return False
    return good and _is_current(certificates[0], now)


def _is_current(certificate: x509.Certificate, now: datetime.datetime) -> bool:
    return certificate.not_valid_before_utc <= now and now + LOOKAHEAD < certificate.not_valid_after_utc


def _certificates(pem: bytes) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(pem)
    except ValueError:
        return []


def _new_authority(older: Sequence[x509.Certificate], now: datetime.datetime) -> _Authority:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, ORGANISATION),
            x509.NameAttribute(NameOID.COMMON_NAME, AUTHORITY_NAME),
        ]
    )
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - _SKEW)
        .not_valid_after(now + AUTHORITY_LIFETIME)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(_usage(signs=True), critical=True)
        # Old and new authority have the same name; the key identifier distinguishes them.
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    still_valid = [old for old in older if now < old.not_valid_after_utc]
    return _Authority(certificate, key, tuple(still_valid[:MAX_OLD]))


def _issue(authority: _Authority, names: Sequence[str], now: datetime.datetime) -> tuple[bytes, bytes]:
    key = ec.generate_private_key(ec.SECP256R1())
    # A common name has at most 64 characters.  Clients check the alternative names.
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, names[0][:64])])
    end = min(now + LIFETIME, authority.certificate.not_valid_after_utc)
    issuer = authority.key.public_key()
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(authority.certificate.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _SKEW)
        .not_valid_after(end)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(name) for name in names]), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer), critical=False)
        .sign(authority.key, hashes.SHA256())
    )
    return _pem(certificate), _key_pem(key)


def _usage(*, signs: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True, content_commitment=False, key_encipherment=not signs, data_encipherment=False,
        key_agreement=False, key_cert_sign=signs, crl_sign=signs, encipher_only=False, decipher_only=False,
    )  # fmt: skip


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def _key_pem(key: _Key) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def main() -> None:
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # end without a traceback if the parent has ended
    task = msgspec.json.decode(sys.stdin.buffer.read(), type=Task)
    data, changed = renew(task.data, task.names, datetime.datetime.now(datetime.UTC))
    sys.stdout.buffer.write(msgspec.json.encode(Renewal(data, changed)))


if __name__ == "__main__":
    main()
