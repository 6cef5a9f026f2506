"""Chooses the proxy for a server as kubectl does, by the rules of Go's package `httpproxy`."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_address, ip_network

from urllib3.util import Url, parse_url


def choose_proxy(server: str, environ: Mapping[str, str], proxy_url: str = "") -> Url | None:
    """Return the proxy for the URL `server`; None for a direct connection.  Raises ValueError.

    `proxy_url`, from a kubeconfig, overrides all variables.  ALL_PROXY has no effect.
    """
    if proxy_url:
        return _parse_proxy(proxy_url, "proxy-url")
    url = parse_url(server)
    variable = f"{url.scheme}_proxy".upper()
    proxy, exceptions = (
        environ.get(name) or environ.get(name.lower(), "") for name in (variable, "NO_PROXY")
    )
    host, port = (url.host or "").strip("[]"), url.port or (443 if url.scheme == "https" else 80)
    entries = ["127.0.0.0/8", "::1", *exceptions.lower().split(",")]
    if not proxy or host == "localhost" or any(_matches(each.strip(), host, port) for each in entries):
        return None
    return _parse_proxy(proxy if "://" in proxy else f"http://{proxy}", variable)


def _parse_proxy(text: str, source: str) -> Url:
    with suppress(ValueError):  # its text would show the password
        url = parse_url(text)
        if url.host and url.scheme in ("http", "https", "socks5", "socks5h"):
            return url
    raise ValueError(f"{source} is not the URL of an http, https or socks5 proxy")


def _matches(entry: str, host: str, port: int) -> bool:
    """Return whether an entry of NO_PROXY covers a server."""
    if entry == "*":
        return True
    name = entry.removesuffix(f":{port}") if entry.count(":") == 1 or "]:" in entry else entry
    try:
        address = ip_address(host)
    except ValueError:
        if name.startswith((".", "*.")):  # only the subdomains
            return host.endswith(name.removeprefix("*"))
        return bool(name) and f".{host}".endswith(f".{name}")
    try:
        return address in ip_network(name.strip("[]"), strict=False)
    except ValueError:
        return False
