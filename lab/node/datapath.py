"""Imitates kube-proxy on a node of the lab: forwards packets for Services to their backends with nftables.

    python -m lab.node.datapath --node node-1 --server http://172.30.0.2:6443   (in the node's namespace)

Destination NAT sends a packet for a port of a VIP to a ready endpoint.  With externalTrafficPolicy `Cluster`,
it can be any endpoint.  An endpoint on another node sees this node as the source, so that its reply comes
back through this node.  With `Local`, only endpoints on this node are used, and the source stays.
`trafficDistribution: PreferSameNode` prefers endpoints on this node.  A terminating endpoint that still
serves is the last resort.  Packets for a VIP without an endpoint are dropped.  Each change is one nftables
transaction.
"""

from __future__ import annotations

import argparse
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Mapping
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from ipaddress import ip_address
from typing import Any, ClassVar, Final, NoReturn

from lab.node.conntrack import Endpoint, IPAddress, delete_udp_flows
from lab.rest import Object, Rest, add_api_flags, api_of
from lab.services import POD_NETWORKS

SERVICES: Final = "/api/v1/services"
SLICES: Final = "/apis/discovery.k8s.io/v1/endpointslices"
SERVICE_LABEL: Final = "kubernetes.io/service-name"
TABLE: Final = "crier-lab-proxy"
BATCH_DELAY: Final = 0.02
"""Seconds to wait after a change in the API, so that one nftables transaction includes further changes."""
RETRY: Final = 1.0
HEALTH: Final = ("0.0.0.0", 10256)
"""Address and port on which kube-proxy says whether it works.  By default, other nodes reach it, too."""
METRICS: Final = ("127.0.0.1", 10249)
"""Address and port of kube-proxy's metrics server, which also shows its configuration."""


@dataclass(frozen=True, slots=True, order=True)
class Backend:
    address: IPAddress
    port: int


@dataclass(frozen=True, slots=True)
class Frontend:
    """A port of a VIP and its backends.  Without backends, its packets are dropped."""

    address: IPAddress
    protocol: str
    """`tcp` or `udp`."""
    port: int
    backends: tuple[Backend, ...]
    is_node_address: bool = False
    """True if the VIP is a node's own address.  Then no packet for it is dropped."""


def plan(services: Iterable[Object], slices: Iterable[Object], node: str) -> tuple[Frontend, ...]:
    """Return the ports of all VIPs, with the backends that `node` must use for each."""
    by_service: dict[tuple[str, str], list[Object]] = {}
    node_addresses: set[str] = set()  # the lab's web servers listen on the addresses of their nodes
    for endpoint_slice in slices:
        for endpoint in endpoint_slice.get("endpoints") or []:
            node_addresses.update(endpoint["addresses"])
        metadata = endpoint_slice["metadata"]
        owner = (metadata.get("namespace", ""), metadata.get("labels", {}).get(SERVICE_LABEL, ""))
        by_service.setdefault(owner, []).append(endpoint_slice)
    frontends = []
    for service in services:
        spec, metadata = service["spec"], service["metadata"]
        if spec.get("type") != "LoadBalancer":
            continue
        ingress = service.get("status", {}).get("loadBalancer", {}).get("ingress") or []
        endpoint_slices = by_service.get((metadata.get("namespace", ""), metadata["name"]), [])
        for address in (ip_address(entry["ip"]) for entry in ingress if entry.get("ip")):
            for port in spec.get("ports") or []:
                protocol = port.get("protocol", "TCP").lower()
                if protocol in ("tcp", "udp"):
                    backends = _backends(spec, endpoint_slices, port, address.version, node)
                    is_of_node = str(address) in node_addresses
                    frontends.append(Frontend(address, protocol, port["port"], backends, is_of_node))
    return tuple(
        sorted(
            frontends,
            key=lambda frontend: (
                frontend.address.version,
                frontend.address,
                frontend.protocol,
                frontend.port,
            ),
        )
    )


def _backends(
    spec: Mapping[str, Any],
    endpoint_slices: Iterable[Object],
    port: Mapping[str, Any],
    version: int,
    node: str,
) -> tuple[Backend, ...]:
    """Return the endpoints of one Service port that a node uses: the ready ones, or else those that serve."""
    ready, serving = (
        _select_backends(spec, endpoint_slices, port, version, node, condition=condition)
        for condition in ("ready", "serving")
    )
    return ready or serving


def _select_backends(
    spec: Mapping[str, Any],
    endpoint_slices: Iterable[Object],
    port: Mapping[str, Any],
    version: int,
    node: str,
    *,
    condition: str,
) -> tuple[Backend, ...]:
    """Return the endpoints with this condition that the traffic policy allows a node to use."""
    local: set[Backend] = set()
    remote: set[Backend] = set()
    for endpoint_slice in endpoint_slices:
        if endpoint_slice.get("addressType") != f"IPv{version}":
            continue
        for slice_port in endpoint_slice.get("ports") or []:
            same = slice_port.get("name", "") == port.get("name", "")
            if not same or slice_port.get("protocol", "TCP") != port.get("protocol", "TCP"):
                continue
            for endpoint in endpoint_slice.get("endpoints") or []:
                if endpoint.get("conditions", {}).get(condition, condition == "ready"):
                    place = local if endpoint.get("nodeName") == node else remote
                    place.update(
                        Backend(ip_address(text), slice_port["port"]) for text in endpoint["addresses"]
                    )
    if spec.get("externalTrafficPolicy", "Cluster") == "Local":
        return tuple(sorted(local))
    if spec.get("trafficDistribution") == "PreferSameNode" and local:
        return tuple(sorted(local))
    return tuple(sorted(local | remote))


def render(frontends: Iterable[Frontend]) -> str:
    """Return an nftables transaction that replaces all rules."""
    frontends = list(frontends)
    return "".join(_render_family(family, [f for f in frontends if f.address.version == version])
                   for family, version in (("ip", 4), ("ip6", 6)))  # fmt: skip


def _render_family(family: str, frontends: list[Frontend]) -> str:
    rules = "".join(f"    {_dnat(family, frontend)}\n" for frontend in frontends if frontend.backends)
    vips = ", ".join(sorted({str(each.address) for each in frontends if not each.is_node_address}))
    # After destination NAT, only packets without a backend still have a VIP as their destination.
    stray = f"    {family} daddr {{ {vips} }} drop\n" if vips else ""
    pods = POD_NETWORKS[family == "ip6"]  # pods need no masquerading, as with --cluster-cidr
    return f"""table {family} {TABLE}
delete table {family} {TABLE}
table {family} {TABLE} {{
  chain vips {{
{rules}  }}
  chain prerouting {{
    type nat hook prerouting priority dstnat; policy accept;
    jump vips
  }}
  chain output {{
    type nat hook output priority -100; policy accept;
    jump vips
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat; policy accept;
    ct status dnat {family} saddr != {pods} masquerade
  }}
  chain forward {{
    type filter hook forward priority filter; policy accept;
{stray}  }}
  chain stray-output {{
    type filter hook output priority filter; policy accept;
{stray}  }}
}}
"""


def _dnat(family: str, frontend: Frontend) -> str:
    match = f"{family} daddr {frontend.address} {frontend.protocol} dport {frontend.port} dnat to"
    if len(frontend.backends) == 1:
        (backend,) = frontend.backends
        host = f"[{backend.address}]" if family == "ip6" else str(backend.address)
        return f"{match} {host}:{backend.port}"
    choices = ", ".join(f"{n} : {b.address} . {b.port}" for n, b in enumerate(frontend.backends))
    return f"{match} numgen random mod {len(frontend.backends)} map {{ {choices} }}"


def lost_backends(
    before: Iterable[Frontend], after: Iterable[Frontend]
) -> dict[Endpoint, frozenset[Endpoint]]:
    """Return the UDP ports of VIPs that are new or have lost a backend, with their current backends."""
    now = {
        (f.address, f.port): frozenset((b.address, b.port) for b in f.backends)
        for f in after
        if f.protocol == "udp"
    }
    known = {(f.address, f.port) for f in before if f.protocol == "udp"}
    lost = {place: backends for place, backends in now.items() if place not in known}
    for frontend in before:
        place = (frontend.address, frontend.port)
        left = now.get(place, frozenset())
        if frontend.protocol == "udp" and any((b.address, b.port) not in left for b in frontend.backends):
            lost[place] = left
    return lost


# ------------------------------------------------------------------------------------ the process


class FrontendWatch:
    """Watches the API for the ports of all VIPs."""

    def __init__(self, node: str, api: Rest) -> None:
        self._node = node
        self._api = api
        self._changed = threading.Event()
        self._seen: dict[str, dict[str, Object]] = {}
        self._last: tuple[Frontend, ...] | None = None
        for collection in (SERVICES, SLICES):
            threading.Thread(target=self._follow, args=(collection,), daemon=True).start()

    def wait(self) -> tuple[Frontend, ...]:
        """Return the ports as soon as they differ from the last result."""
        while True:
            self._changed.wait()
            time.sleep(BATCH_DELAY)
            self._changed.clear()
            if len(self._seen) == 2:
                frontends = plan(self._seen[SERVICES].values(), self._seen[SLICES].values(), self._node)
                if frontends != self._last:
                    self._last = frontends
                    return frontends

    def repeat(self) -> None:
        """Let `wait` return after `RETRY` seconds even if nothing changes."""
        self._last = None
        threading.Timer(RETRY, self._changed.set).start()

    def _follow(self, collection: str) -> None:
        for objects in self._api.watch(collection):
            self._seen[collection] = objects
            self._changed.set()


def _write_rules(frontends: Iterable[Frontend]) -> bool:
    """Replace the nftables rules of this network namespace.  Return False if nft refuses them."""
    command, rules = ["nft", "-f", "-"], render(frontends)
    done = subprocess.run(
        command, input=rules, text=True, capture_output=True, check=False, timeout=RETRY * 10
    )
    if done.returncode != 0:
        print(f"nft refused: {done.stderr.strip()}", flush=True)
    return done.returncode == 0


def _serve(watch: FrontendWatch) -> NoReturn:
    before: tuple[Frontend, ...] = ()
    while True:
        frontends = watch.wait()
        if not _write_rules(frontends):
            watch.repeat()
            continue
        # The kernel keeps the backend of a UDP flow as long as the client sends.  So delete flows whose
        # backend is gone, and flows that began before there was a rule for their port.
        forgotten = delete_udp_flows(stale) if (stale := lost_backends(before, frontends)) else 0
        print(f"{len(frontends)} ports programmed, {forgotten} flows forgotten", flush=True)
        before = frontends


class _Health(BaseHTTPRequestHandler):
    """Responds as kube-proxy does on its health port: 200 while it works."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


class _Metrics(_Health):
    """Serves the pages of kube-proxy's metrics server that the lab needs.  A test can PUT further ones."""

    pages: ClassVar = {"/configz": b'{"kubeproxy.config.k8s.io": {"iptables": {"masqueradeBit": 14}}}'}

    def do_GET(self) -> None:
        page = self.pages.get(self.path, b"")
        self.send_response(200 if page else 404)
        self.end_headers()
        self.wfile.write(page)

    def do_PUT(self) -> None:
        self.pages[self.path] = self.rfile.read(int(self.headers["Content-Length"]))
        super().do_GET()


def put_metrics_page(path: str, text: str) -> None:
    """Let the imitation in this network namespace serve a page.  "" removes it."""
    with closing(HTTPConnection(*METRICS, timeout=RETRY * 10)) as connection:
        connection.request("PUT", path, text)
        connection.getresponse()


def _start_server(place: tuple[str, int], handler: type[BaseHTTPRequestHandler]) -> None:
    threading.Thread(target=lambda: HTTPServer(place, handler).serve_forever(), daemon=True).start()


def start_health_server() -> None:
    _start_server(HEALTH, _Health)


def main(argv: list[str] | None = None) -> NoReturn:
    parser = argparse.ArgumentParser(prog="python -m lab.node.datapath", description=__doc__.splitlines()[0])
    parser.add_argument("--node", required=True, help="name of the node")
    add_api_flags(parser)
    options = parser.parse_args(argv)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    start_health_server()
    _start_server(METRICS, _Metrics)
    _serve(FrontendWatch(options.node, api_of(options)))


if __name__ == "__main__":
    main()
