"""Reads a kube-proxy's health, configuration and metrics over HTTP, with limits on time and size."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import chain, islice
from typing import Final, Literal, NamedTuple, TypeAlias

import h11
import trio

from crier.net.own_address import is_own_address
from crier.net.tcp_check import LOOPBACK_ADDRESSES

HEALTH_PORT: Final = 10256
"""The port at which kube-proxy says whether it works."""
METRICS_PORT: Final = 10249
"""The port of kube-proxy's metrics server, which also serves `/proxyMode` and `/configz`."""
TIMEOUT: Final = 1.0
"""Seconds for one request."""
METRICS_TIMEOUT: Final = 3.0
"""Seconds for reading the metrics.  A K3s server collects those of the API server, too."""
MAX_RESPONSE: Final = 4096
MAX_CONFIG: Final = 512 * 1024
MAX_METRICS: Final = 64 * 1024 * 1024
"""The bytes that are read of a response, of `/configz`, and of `/metrics`."""
MAX_OWN_ADDRESSES: Final = 8
"""Number of a Node's addresses at which the metrics port is tried."""
SYNC_METRICS: Final = "kubeproxy_sync_proxy_rules_"
_KEPT_LINE: Final = re.compile(rf"^{SYNC_METRICS}(?:last_|endpoint_changes_pending).*".encode(), re.MULTILINE)
"""Matches the times of the last change and sync, and a gauge that kube-proxy has from its start."""
_READ_SIZE: Final = 64 * 1024
_NO_LOCAL_ENDPOINTS: Final = re.compile(r'"localEndpoints":\s*0\b')

State: TypeAlias = Literal["works", "unhealthy", "silent", "absent"]


class Reply(NamedTuple):
    """The result of an HTTP request: status 200 (`works`), another status (`unhealthy`), a timeout
    (`silent`), or no connection (`absent`).
    """

    state: State
    text: str = ""


class _Body:
    """Collects the body of a response, up to a number of bytes."""

    def __init__(self, limit: int) -> None:
        self.data, self._limit = bytearray(), limit

    def add(self, part: bytes) -> None:
        self.data += part

    def is_full(self) -> bool:
        return len(self.data) >= self._limit


class _SyncMetrics(_Body):
    """Collects only the lines of `_KEPT_LINE`.  In K3s, they follow megabytes of the API server's metrics."""

    def __init__(self) -> None:
        super().__init__(MAX_RESPONSE)
        self._read, self._open_line = 0, b""

    def add(self, part: bytes) -> None:
        self._read += len(part)
        lines, _, rest = (self._open_line + part).rpartition(b"\n")
        self._open_line = rest[:MAX_RESPONSE]
        if SYNC_METRICS.encode() in lines:  # much faster than the pattern
            self.data += b"".join(line + b"\n" for line in _KEPT_LINE.findall(lines))

    def is_full(self) -> bool:
        if super().is_full() or self._read > MAX_METRICS:
            raise h11.RemoteProtocolError("too many metrics")  # a part of them would mislead
        return False


async def http_get(host: str, port: int, path: str) -> Reply:
    """Send a GET request, and return the response after at most `TIMEOUT` or `METRICS_TIMEOUT` seconds."""
    is_metrics = path == "/metrics"
    body = _SyncMetrics() if is_metrics else _Body(MAX_CONFIG if path == "/configz" else MAX_RESPONSE)
    # The metrics port is asked only on this node.  With this source, no request can reach another host.
    source = host if port == METRICS_PORT else None
    with trio.move_on_after(METRICS_TIMEOUT if is_metrics else TIMEOUT):
        try:
            async with await trio.open_tcp_stream(host, port, local_address=source) as stream:
                return await _get(stream, path, body)
        except OSError, trio.BrokenResourceError, h11.ProtocolError:
            return Reply("absent")
    return Reply("silent")


async def get_from_loopback(port: int, path: str) -> Reply:
    """Return the response of the first loopback address at which the port is open."""
    return await _get_from_first(LOOPBACK_ADDRESSES, port, path)


async def get_from_metrics_port(own_addresses: Iterable[str], path: str) -> Reply:
    """Ask on loopback, and then at those of the Node's addresses that this host really has.

    `metricsBindAddress` is often the node's address, so that Prometheus can reach it.
    """
    others = filter(is_own_address, islice(own_addresses, MAX_OWN_ADDRESSES))
    return await _get_from_first(chain(LOOPBACK_ADDRESSES, others), METRICS_PORT, path)


async def _get_from_first(hosts: Iterable[str], port: int, path: str) -> Reply:
    for host in hosts:
        if (response := await http_get(host, port, path)).state != "absent":
            return response
    return Reply("absent")


async def _get(stream: trio.SocketStream, path: str, body: _Body) -> Reply:
    connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=MAX_RESPONSE)
    headers = [("host", "localhost"), ("connection", "close")]
    request = connection.send(h11.Request(method="GET", target=path, headers=headers)) or b""
    await stream.send_all(request + (connection.send(h11.EndOfMessage()) or b""))
    status = 0
    while not body.is_full():
        match connection.next_event():
            case h11.NEED_DATA:
                connection.receive_data(bytes(await stream.receive_some(_READ_SIZE)))
            case h11.Response() as response:
                status = response.status_code
            case h11.Data() as part:
                body.add(bytes(part.data))
            case h11.EndOfMessage() | h11.ConnectionClosed():
                break
    return Reply("works" if status == 200 else "unhealthy", body.data.decode("utf-8", "replace"))


async def has_local_endpoint(hosts: Iterable[str], port: int) -> bool | None:
    """Ask a Service's `healthCheckNodePort` at a node's addresses.  Return None if nothing responds.

    kube-proxy writes the rules of each IP family separately, and responds for the family of the address.
    """
    states = {(await http_get(host, port, "/")).state for host in hosts}
    if "unhealthy" in states:
        return False
    return True if "works" in states else None


async def counts_no_local_endpoints(hosts: Iterable[str], port: int) -> bool:
    """Return True if a Service's `healthCheckNodePort` counts no endpoint in any IP family.

    The status alone does not prove that: it is also 503 if kube-proxy is unhealthy while its rules work.
    """
    replies = [await http_get(host, port, "/") for host in hosts]
    bodies = [reply.text for reply in replies if reply.state != "absent"]
    return bool(bodies) and all(_NO_LOCAL_ENDPOINTS.search(body) for body in bodies)


async def fetch_metrics(own_addresses: Iterable[str]) -> str:
    """Return the metrics about kube-proxy's syncs; "" unless the whole response could be read."""
    return (await get_from_metrics_port(own_addresses, "/metrics")).text


async def kube_proxy_mode(own_addresses: Iterable[str]) -> str:
    """Return `iptables`, `ipvs` or `nftables`; "" if kube-proxy does not respond."""
    response = await get_from_metrics_port(own_addresses, "/proxyMode")
    return response.text[:32].strip() if response.state == "works" else ""
