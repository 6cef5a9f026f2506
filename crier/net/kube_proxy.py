"""Reads a kube-proxy's health, configuration and metrics over HTTP, with limits on time and size."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Annotated, Final, Literal, NamedTuple, TypeAlias

import h11
import msgspec
import trio

from crier.net.tcp_check import LOOPBACK_ADDRESSES

HEALTH_PORT: Final = 10256
"""The port at which kube-proxy says whether it works."""
METRICS_PORT: Final = 10249
"""The port of kube-proxy's metrics server, which also serves `/proxyMode` and `/configz`."""
TIMEOUT: Final = 1.0
"""Seconds for one request."""
MAX_RESPONSE: Final = 4096
MAX_METRICS: Final = 512 * 1024
"""The bytes that are read of a response, and of those of the metrics server."""
_NO_LOCAL_ENDPOINTS: Final = re.compile(r'"localEndpoints":\s*0\b')
_LAST_QUEUED: Final = re.compile(
    r"^kubeproxy_sync_proxy_rules_last_queued_timestamp_seconds\S* (\d+(?:\.\d+)?(?:e\+\d\d)?)$", re.MULTILINE
)

State: TypeAlias = Literal["works", "unhealthy", "silent", "absent"]


class Reply(NamedTuple):
    """The result of an HTTP request: status 200 (`works`), another status (`unhealthy`), a timeout
    (`silent`), or no connection (`absent`).
    """

    state: State
    text: str = ""


class _ModeWire(msgspec.Struct):
    masqueradebit: Annotated[int, msgspec.Meta(ge=0, le=31)] = 14


class _ConfigWire(msgspec.Struct):
    """kube-proxy's configuration, in lower case: the case of its names depends on the version."""

    mode: str = ""
    iptables: _ModeWire = msgspec.field(default_factory=_ModeWire)
    """It also counts for IPVS."""
    nftables: _ModeWire = msgspec.field(default_factory=_ModeWire)


class _ConfigzWire(msgspec.Struct):
    config: _ConfigWire = msgspec.field(name="kubeproxy.config.k8s.io")


async def http_get(host: str, port: int, path: str) -> Reply:
    """Send a GET request, and return the response after at most `TIMEOUT` seconds."""
    with trio.move_on_after(TIMEOUT):
        try:
            async with await trio.open_tcp_stream(host, port) as stream:
                return await _get(stream, path, MAX_METRICS if port == METRICS_PORT else MAX_RESPONSE)
        except (OSError, trio.BrokenResourceError, h11.ProtocolError):
            return Reply("absent")
    return Reply("silent")


async def get_from_loopback(port: int, path: str) -> Reply:
    """Return the response of the first loopback address at which the port is open."""
    for host in LOOPBACK_ADDRESSES:
        if (response := await http_get(host, port, path)).state != "absent":
            break
    return response


async def _get(stream: trio.SocketStream, path: str, limit: int) -> Reply:
    connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=MAX_RESPONSE)
    headers = [("host", "localhost"), ("connection", "close")]
    request = connection.send(h11.Request(method="GET", target=path, headers=headers)) or b""
    await stream.send_all(request + (connection.send(h11.EndOfMessage()) or b""))
    status, body = 0, bytearray()
    while len(body) < limit:
        match connection.next_event():
            case h11.NEED_DATA:
                connection.receive_data(bytes(await stream.receive_some(MAX_RESPONSE)))
            case h11.Response() as response:
                status = response.status_code
            case h11.Data() as part:
                body += part.data
            case h11.EndOfMessage() | h11.ConnectionClosed():
                break
    return Reply("works" if status == 200 else "unhealthy", body.decode("utf-8", "replace"))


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


async def fetch_metrics() -> str:
    return (await get_from_loopback(METRICS_PORT, "/metrics")).text


async def fetch_time_of_last_change() -> float:
    """Return the Unix time at which kube-proxy has last learned of a changed Service; 0 if it is unknown."""
    return max(map(float, _LAST_QUEUED.findall(await fetch_metrics())), default=0.0)


async def kube_proxy_mode() -> str:
    """Return `iptables`, `ipvs` or `nftables`; "" if kube-proxy does not respond."""
    response = await get_from_loopback(METRICS_PORT, "/proxyMode")
    return response.text[:32].strip() if response.state == "works" else ""


async def fetch_masquerade_mark() -> int | None:
    """Return the packet mark with which kube-proxy requests masquerading; None if no kube-proxy responds."""
    response = await get_from_loopback(METRICS_PORT, "/configz")
    try:
        config = msgspec.json.decode(response.text.lower(), type=_ConfigzWire).config
    except (msgspec.DecodeError, RecursionError):
        return None
    return 1 << (config.nftables if config.mode == "nftables" else config.iptables).masqueradebit
