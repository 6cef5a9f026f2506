"""Runs the speakers of a generated cluster, and observes what they announce.

MetalLB's are the real programs, each in the network namespace of its node, with routers on its loopback
interface.  Crier's are real control planes in the test's process, because a whole speaker needs seconds to
start.  Their data planes are simulated.
"""

import json
import os
import re
import socket
import ssl
import struct
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPConnection, HTTPSConnection
from subprocess import PIPE, STDOUT
from types import SimpleNamespace
from urllib.parse import urlsplit

import trio

from bgp_lite.prefix import Family, decode_prefixes
from crier.kube import resources
from lab.host import netns
from lab.kube.forward import forward
from tests.allocator.clusters import SYSTEM
from tests.e2e.differential.generator import ROUTERS
from tests.speaker.controlplane.lab import api_of, running
from tests.tools.places import loopback_network
from tests.tools.shared_api import at_rest
from tests.tools.waiting import PATIENCE, eventually, until

POOLS = resources.IP_ADDRESS_POOLS.path(SYSTEM)
METRICS_PORT = 9120
ROUTER_PORT, ROUTER_ASN = 9179, 64501  # below the ports that `free_port` gives to other tests
OPEN, UPDATE, KEEPALIVE = 1, 2, 4


def router_address(name):
    return f"{loopback_network()}.179.{ROUTERS.index(name) + 1}"


def schedule(pod, nodes):
    """Return the nodes on which a DaemonSet runs this pod, for the generator's kinds of rules."""
    tolerated = {each["key"] for each in pod.get("tolerations") or ()}
    return [
        node["metadata"]["name"]
        for node in nodes
        if pod["nodeSelector"].items() <= node["metadata"]["labels"].items()
        and {each["key"] for each in node["spec"]["taints"]} <= tolerated
    ]


@dataclass
class Observed:
    """What the speakers of a cluster announce."""

    layer2: set = field(default_factory=set)
    """Pairs of a Service and the node that answers for it."""
    routes: set = field(default_factory=set)
    """Triples of an address, a BGPPeer, and a node that sends the route."""


def listen(host, address, port):
    listener = netns.open_socket(host.netns, socket.AF_INET, socket.SOCK_STREAM)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.bind((address, port))
    listener.listen()
    return trio.SocketListener(trio.socket.from_stdlib_socket(listener))


async def receive_routes(routes, peer, node, stream):
    """Be a router for one BGP session (RFC 4271, section 4), and keep its routes in `routes`."""

    def frame(kind, body=b""):
        return b"\xff" * 16 + struct.pack("!HB", 19 + len(body), kind) + body

    def read(nlri):
        return {(str(each).removesuffix("/32"), peer, node) for each in decode_prefixes(nlri, Family.IPV4)}

    capabilities = struct.pack("!BBBBI", 2, 6, 65, 4, ROUTER_ASN)  # 4-byte AS numbers
    opening = struct.pack("!BHHIB", 4, ROUTER_ASN, 0, 1, len(capabilities)) + capabilities
    data = b""
    with suppress(trio.BrokenResourceError):
        await stream.send_all(frame(OPEN, opening) + frame(KEEPALIVE))
        async for chunk in stream:
            data += chunk
            while len(data) >= 19 and len(data) >= (size := int.from_bytes(data[16:18])):
                kind, body, data = data[18], data[19:size], data[size:]
                if kind == UPDATE:
                    attributes = 2 + int.from_bytes(body[:2])
                    routes -= read(body[2:attributes])
                    routes |= read(body[attributes + 2 + int.from_bytes(body[attributes : attributes + 2]) :])
    routes -= {each for each in routes if each[1:] == (peer, node)}


class MetallbSpeaker:
    """One of MetalLB's speakers, as its log and its metrics show it."""

    def __init__(self, host, token):
        self.host, self._token = host, token
        self.members, self.known_nodes = set(), set()
        self.has_configuration = False
        self.passes_begun = self.passes_ended = 0
        """Number of its passes over all Services."""

    async def read_log(self, stream):
        data = b""
        async for chunk in stream:
            *lines, data = (data + chunk).split(b"\n")
            for line in lines:
                with suppress(ValueError):
                    self._note(json.loads(line))

    def _note(self, entry):
        match entry:
            case {"node event": "NodeJoin", "node name": name}:
                self.members.add(name)
            case {"controller": "NodeReconciler", "end reconcile": name}:
                self.known_nodes.add(name)
            case {"event": "config reloaded"}:
                self.has_configuration = True
            case {"controller": "ServiceReconciler - reprocessAll", "start reconcile": _}:
                self.passes_begun += 1
            case {"controller": "ServiceReconciler - reprocessAll", "end reconcile": _}:
                self.passes_ended += 1
            case {"level": "error" | "warn"}:
                print(self.host.name, entry)  # pytest shows it after a failure

    def read_answered(self, version):
        """Return the Services for which the speaker answers in layer 2."""
        if version.startswith("0.13"):
            connection = HTTPConnection("127.0.0.1", METRICS_PORT, timeout=PATIENCE)
        else:
            context = ssl._create_unverified_context()  # the certificate is self-signed
            connection = HTTPSConnection("127.0.0.1", METRICS_PORT, timeout=PATIENCE, context=context)
        with closing(connection):
            netns.inside(self.host.netns, connection.connect)
            connection.request("GET", "/metrics", headers={"Authorization": f"Bearer {self._token}"})
            response = connection.getresponse()
            assert response.status == 200
            text = response.read().decode()
        return set(
            re.findall(
                r'^metallb_speaker_announced{.*protocol="layer2",service="(.*)"} 1', text, re.MULTILINE
            )
        )


async def kill(process):
    process.kill()


async def start_metallb_speaker(nursery, command, kube, host, routes):
    port = urlsplit(kube.url).port
    nursery.start_soon(forward, listen(host, "127.0.0.1", port), "127.0.0.1", port)
    for peer in ROUTERS:
        receive = partial(receive_routes, routes, peer, host.name)
        nursery.start_soon(trio.serve_listeners, receive, [listen(host, router_address(peer), ROUTER_PORT)])
    environ = {
        "PATH": os.environ["PATH"],
        "KUBECONFIG": str(kube.kubeconfig),
        "METALLB_NAMESPACE": SYSTEM,
        "METALLB_NODE_NAME": host.name,
        "METALLB_POD_NAME": f"speaker-{host.name}",
        "METALLB_ML_BIND_ADDR": str(host.ipv4),
        "METALLB_ML_LABELS": "app=metallb,component=speaker",
    }
    command = ["nsenter", f"--net={netns.path(host.netns)}", *command, f"--port={METRICS_PORT}"]
    process = await nursery.start(
        partial(trio.run_process, command, env=environ, stdout=PIPE, stderr=STDOUT, deliver_cancel=kill)
    )
    speaker = MetallbSpeaker(host, kube.keys.admin_token)
    nursery.start_soon(speaker.read_log, process.stdout)
    return speaker


@asynccontextmanager
async def run_metallb_speakers(command, kube, hosts, generated):
    """Run a speaker on each host, and yield what they announce.  Routes may arrive later."""
    observed = Observed()
    async with trio.open_nursery() as nursery:
        speakers = [
            await start_metallb_speaker(nursery, command, kube, host, observed.routes) for host in hosts
        ]
        async for attempt in eventually():
            with attempt:
                for each in speakers:
                    assert each.has_configuration
                    assert (len(each.members), len(each.known_nodes)) == (len(hosts), len(generated.nodes))
        # A speaker may have decided before it knew the nodes.  A new pool makes it decide again.
        begun = [each.passes_begun for each in speakers]
        pool = {"metadata": {"name": "marker"}, "spec": {"addresses": ["198.18.0.1/32"], "autoAssign": False}}
        kube.rest.create(POOLS, {"apiVersion": "metallb.io/v1beta1", "kind": "IPAddressPool", **pool})
        await until(
            lambda: all(each.passes_ended > count for each, count in zip(speakers, begun, strict=True))
        )
        for each in speakers:
            async for attempt in eventually(ConnectionRefusedError):
                with attempt:
                    answered = await trio.to_thread.run_sync(each.read_answered, generated.version)
            observed.layer2 |= {(service, each.host.name) for service in answered}
        yield observed
        nursery.cancel_scope.cancel()
    kube.rest.delete(f"{POOLS}/marker")


@asynccontextmanager
async def run_crier_speakers(kube, nodes, flags):
    """Run a control plane for each node.  Yield a function that returns what they have planned.

    Its result has all nodes that may answer for a Service, because the controller's placement chooses one.
    """

    def observe():
        observed = Observed()
        for node, speaker in speakers.items():
            assert speaker.dataplane.desired_states
            assert speaker.program.bgp.has_configuration
            observed.layer2 |= {(service, node) for service in list_answerable(speaker, node)}
            for peer, routes in speaker.program.bgp.routes.by_peer.items():
                observed.routes |= {(str(prefix).removesuffix("/32"), peer, node) for prefix in routes}
        return observed

    def connect(node):
        apis.append(api_of(kube.kubeconfig))
        return apis[-1]

    apis, cluster = [], SimpleNamespace(connect=connect)
    async with AsyncExitStack() as stack:
        speakers = {
            node: await stack.enter_async_context(running(cluster, *flags, node=node)) for node in nodes
        }
        yield observe
    await at_rest(apis)


def list_answerable(speaker, node):
    """Yield the Services that are served if the node answers for their addresses."""
    vips, first = speaker.dataplane.desired_state.vips, {}
    for vip in vips:
        first.setdefault(vip.address, vip)  # of several entries for a shared address, the first one counts
    for key, planned in speaker.program.planner.plan.services.items():
        entries = [each for each in vips if key in each.services]
        has_endpoint = not planned.service.has_local_policy or any(
            node in each.candidates for each in entries
        )
        if entries and has_endpoint and all(node in first[each.address].candidates for each in entries):
            yield key
