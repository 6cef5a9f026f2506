"""A small Kubernetes client for the programs of the lab, the simulated cluster for tests and the demo.

Those programs simulate kubelets, kube-proxy and users, and must start within milliseconds.  Crier's own
programs use `crier.kube`.
"""

from __future__ import annotations

import argparse
import base64
import http.client
import json
import ssl
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, TypeAlias
from urllib.parse import quote, urlsplit

from lab.errors import LabError

Object: TypeAlias = dict[str, Any]

REQUEST_TIMEOUT: Final = 5.0
WATCH_SILENCE: Final = 300.0
"""Seconds without an event after which a watch is opened again."""
MAX_LINE: Final = 4 * 1024 * 1024
RECONNECT_PAUSE: Final = 0.2


class RestError(LabError):
    """Raised if a request fails.  `status` is the HTTP status, or 0 without a response."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class Rest:
    """A client of one API server, such as `http://172.30.0.2:6443`."""

    def __init__(self, server: str, *, tls: ssl.SSLContext | None = None, token: str = "") -> None:
        parts = urlsplit(server)
        scheme = "http" if tls is None else "https"
        if parts.scheme != scheme or parts.hostname is None or parts.port is None:
            raise LabError(f"API server {server!r}: expected {scheme}://ADDRESS:PORT")
        self._host, self._port = parts.hostname, parts.port
        self._tls = tls
        self._credentials = {"Authorization": f"Bearer {token}"} if token else {}

    @classmethod
    def from_kubeconfig(cls, path: Path) -> Rest:
        """Connect to the server in a kubeconfig that the lab has written.

        Other kubeconfigs are not supported.
        """
        try:
            config = json.loads(path.read_text(encoding="utf-8"))
            cluster, user = config["clusters"][0]["cluster"], config["users"][0]["user"]
            authority = cluster.get("certificate-authority-data")
            tls = authority and ssl.create_default_context(cadata=base64.b64decode(authority).decode())
            if tls:
                tls.verify_flags &= ~ssl.VERIFY_X509_STRICT  # kubectl accepts such certificates, too
            return cls(cluster["server"], tls=tls or None, token=user.get("token", ""))
        except (OSError, ValueError, KeyError, IndexError, TypeError) as problem:
            raise LabError(f"kubeconfig {path}: {problem!r}") from None

    def _connect(self, timeout: float) -> http.client.HTTPConnection:
        if self._tls is not None:
            return http.client.HTTPSConnection(self._host, self._port, timeout=timeout, context=self._tls)
        return http.client.HTTPConnection(self._host, self._port, timeout=timeout)

    def request(self, method: str, path: str, body: Object | None = None, *, kind: str = "json") -> Object:
        """Send a request, and return the response.

        Raises RestError with the server's message if it fails.
        """
        connection = self._connect(REQUEST_TIMEOUT)
        try:
            connection.request(
                method,
                path,
                body=None if body is None else json.dumps(body),
                headers={
                    "Content-Type": f"application/{kind}",
                    "Accept": "application/json",
                    **self._credentials,
                },
            )
            response = connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException) as problem:
            raise RestError(0, f"{method} {path}: {problem or type(problem).__name__}") from None
        finally:
            connection.close()
        try:
            document = json.loads(content) if content else {}
        except ValueError:
            document = {}
        if response.status >= 400:
            message = document.get("message", "") if isinstance(document, dict) else ""
            raise RestError(response.status, f"{method} {path}: {response.status} {message}")
        return document if isinstance(document, dict) else {}

    def get(self, path: str) -> Object | None:
        """Return an object, or None if it does not exist."""
        try:
            return self.request("GET", path)
        except RestError as problem:
            if problem.status == 404:
                return None
            raise

    def create(self, collection: str, item: Object) -> Object:
        return self.request("POST", collection, item)

    def merge(self, path: str, change: Mapping[str, Any]) -> Object:
        """Send a JSON merge patch (RFC 7386)."""
        return self.request("PATCH", path, dict(change), kind="merge-patch+json")

    def delete(self, path: str) -> None:
        with suppress(RestError):
            self.request("DELETE", path)

    def watch(self, collection: str) -> Iterator[dict[str, Object]]:
        """Yield all objects of a collection, now and again after each change.

        The keys are `namespace/name`. Never ends.  After an error it connects again.
        """
        while True:
            try:
                yield from self._watch_once(collection)
            except OSError, http.client.HTTPException, ValueError, KeyError, RestError:
                # The server is down, or the resourceVersion is too old: list again.
                time.sleep(RECONNECT_PAUSE)

    def _watch_once(self, collection: str) -> Iterator[dict[str, Object]]:
        listing = self.request("GET", collection)
        objects = {key_of(item): item for item in listing["items"]}
        yield dict(objects)
        version = quote(str(listing["metadata"]["resourceVersion"]))
        connection = self._connect(WATCH_SILENCE)
        try:
            connection.request(
                "GET",
                f"{collection}?watch=1&allowWatchBookmarks=true&resourceVersion={version}",
                headers=self._credentials,
            )
            response = connection.getresponse()
            if response.status != 200:
                raise RestError(response.status, f"watch {collection}: {response.status}")
            while line := response.readline(MAX_LINE):
                event = json.loads(line)
                match event["type"]:
                    case "ADDED" | "MODIFIED":
                        objects[key_of(event["object"])] = event["object"]
                        yield dict(objects)
                    case "DELETED":
                        objects.pop(key_of(event["object"]), None)
                        yield dict(objects)
                    case "ERROR":
                        return
        finally:
            connection.close()


def add_api_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags that select an API server."""
    flags = parser.add_mutually_exclusive_group(required=True)
    flags.add_argument("--server", help="the embedded API server, http://ADDRESS:PORT")
    flags.add_argument("--kubeconfig", type=Path, help="kubeconfig of a real API server, written by the lab")


def api_of(options: argparse.Namespace) -> Rest:
    """Return a client of the API server that the flags select.  Raises LabError."""
    return Rest(options.server) if options.server else Rest.from_kubeconfig(options.kubeconfig)


def key_of(item: Mapping[str, Any]) -> str:
    metadata = item["metadata"]
    return f"{metadata.get('namespace', '')}/{metadata['name']}"
