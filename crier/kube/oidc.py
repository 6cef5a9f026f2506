"""Logs in with a kubeconfig's `auth-provider`.  kubectl has only one left: `oidc`."""

from __future__ import annotations

import base64
import os
import time
from collections.abc import Callable
from contextlib import closing
from typing import Final, Literal
from urllib.parse import quote_plus, urlencode

import msgspec

from crier.kube.access import AnonymousAccess, NoCredentials
from crier.kube.connections import basic_authorization
from crier.kube.errors import ApiError
from crier.kube.kubeconfig_files import Entry
from crier.kube.logins import Credential
from crier.kube.proxies import choose_proxy
from crier.kube.tls import Tls
from crier.kube.transport import Transport

EXPIRY_MARGIN: Final = 10.0
"""Seconds before its expiry at which a token is replaced, as in client-go."""
TIMEOUT: Final = 30.0
MAX_RESPONSE: Final = 1024 * 1024


class _ProviderWire(msgspec.Struct):
    name: Literal["oidc"]
    config: dict[str, str]


class _ClaimsWire(msgspec.Struct):
    exp: float = 0.0


class _DiscoveryWire(msgspec.Struct):
    token_endpoint: str


class _TokensWire(msgspec.Struct):
    id_token: str
    refresh_token: str | None = None


class OidcProvider:
    """Provides a user's ID token.  After a renewal, `save` must write the changed entry to its file."""

    def __init__(self, user: Entry, save: Callable[[], None]) -> None:
        """Raises ValueError if the entry is invalid."""
        user.read("auth-provider", _ProviderWire)
        self._config = Entry(user.fields["auth-provider"]["config"], user.path)
        self._save = save

    def log_in(self) -> Credential:
        """Return the stored token, or a new one if it has expired.  Raises NoCredentials."""
        try:
            if self._read_stored().expires_at <= time.time():
                self._refresh()
            return self._read_stored()
        except (ApiError, OSError, ValueError, RecursionError, msgspec.MsgspecError) as problem:
            # The body of a refusal may repeat the refresh token.
            cause = f"HTTP {problem.status}" if isinstance(problem, ApiError) and problem.status else problem
            raise NoCredentials(f"cannot renew the OIDC token: {cause}") from None

    def _read_stored(self) -> Credential:
        token = self._config.read("id-token", str)
        claims = base64.urlsafe_b64decode(token.split(".")[1] + "==") if "." in token else b"{}"
        return Credential(token, expires_at=msgspec.json.decode(claims, type=_ClaimsWire).exp - EXPIRY_MARGIN)

    def _refresh(self) -> None:
        """Exchange the refresh token (RFC 6749 section 6)."""
        issuer, client, secret, refresh_token = (
            self._config.read(field, str)
            for field in ("idp-issuer-url", "client-id", "client-secret", "refresh-token")
        )
        if not refresh_token:
            raise ValueError("there is no refresh-token; log in again")
        discovery = self._request(f"{issuer.rstrip('/')}/.well-known/openid-configuration")
        endpoint = msgspec.json.decode(discovery, type=_DiscoveryWire).token_endpoint
        form = {"grant_type": "refresh_token", "refresh_token": refresh_token}
        try:
            login = basic_authorization(quote_plus(client), quote_plus(secret))
            response = self._request(endpoint, form, authorization=login)
        except ApiError:  # some providers expect the client in the form
            form |= {"client_id": client} | ({"client_secret": secret} if secret else {})
            response = self._request(endpoint, form)
        tokens = msgspec.json.decode(response, type=_TokensWire)
        self._config.fields["id-token"] = tokens.id_token
        self._config.fields["refresh-token"] = tokens.refresh_token or refresh_token
        self._save()

    def _request(self, url: str, form: dict[str, str] | None = None, **headers: str) -> bytes:
        tls = Tls(self._config.find_pem("idp-certificate-authority"))
        with closing(Transport(AnonymousAccess("", tls, choose_proxy(url, os.environ)))) as transport:
            return transport.request(
                "POST" if form else "GET",
                url,
                body=urlencode(form).encode() if form else None,
                content_type="application/x-www-form-urlencoded",
                headers=headers,
                timeout=TIMEOUT,
                max_size=MAX_RESPONSE,
            )
