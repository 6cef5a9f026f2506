"""Runs a whole Kubernetes cluster with Crier on the lab's LAN of network namespaces, for tests and the demo.

The control plane host runs an API server and Crier's controller, which assigns VIPs.  Each node runs Crier's
speaker, which announces the VIPs; a data path, which is kube-proxy or an imitation of it; and a backend,
which stands for the pods of all Services.  Controller and speakers are the installed programs.  Each program
is a process in the network namespace of its host.
"""

from __future__ import annotations

import http.client
import json
import os
import selectors
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from crier.inspect.objects import DEFAULT_METRICS_PORT
from crier.kube.model.lease import CONTROLLER_LEASE
from lab import lan, readiness, router
from lab.errors import LabError
from lab.host import netns
from lab.host.process import LabProcess, Processes, entry_point
from lab.host.run_directory import Run
from lab.kube import KubePrograms
from lab.kube.control_plane import Plane, proxy_command, start_plane
from lab.kubeconfig import write_kubeconfig
from lab.lan import Host, Lan, Wiring
from lab.node.datapath import Backend, Frontend, render
from lab.node.host_files import MOUNTED, HostFiles, seeing_mounts_of
from lab.node.kubelet import CONTROLLER_POD, SECRET, SYSTEM, Kubelet, speaker_pod
from lab.node.plugin.kernel import list_programs
from lab.node.plugin.objects import create_cilium_objects
from lab.node.plugin.settings import ATTACHED, PluginSettings
from lab.node.pod_network import PodNetwork
from lab.node.pods import Launch, PodPlacement, Workloads
from lab.outside import network as outside
from lab.outside.server import SERVING
from lab.rest import Object, Rest
from lab.router import Neighbour, Router
from lab.services import BFD, ROUTED_NETWORKS, BgpFailover, LabService, routed_manifests

API_PORT: Final = 6443
STATUS_PORT: Final = 17472
HOST_SETTINGS: Final = Path("/etc/metallb")
"""Directory with the settings of a speaker on a node of a real cluster.  If this machine is such a node, the
lab's speakers must not read them."""
START_TIMEOUT: Final = 120.0
STATUS_TIMEOUT: Final = 1.0
READY_INTERVAL: Final = 0.5
"""Seconds between two checks of `Cluster.ready`.  Each takes CPU time from the programs that it waits for."""
MAX_STATUS: Final = 4 * 1024 * 1024
STOP_TIMEOUT: Final = 15.0
CONTROLLER_FLAGS: Final = ("--leader-elect", "--webhook-mode=disabled")
"""The flags by which the manifests of every release differ from the defaults."""


@dataclass(frozen=True, slots=True)
class Programs:
    """Command lines of a controller and a speaker.  Both read MetalLB's environment variables."""

    controller: tuple[str, ...]
    speaker: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """The size of a lab cluster, its network, and the programs that it runs."""

    nodes: int
    services: tuple[LabService, ...]
    gossip_port: int | None = None
    """Port for gossip.  If None, the default port 7946."""
    keep: bool = False
    """If True, the processes outlive the program that starts them (`crier demo --keep`)."""
    programs: Programs | None = None
    """Programs to run.  If None, Crier's own controller and speaker run.

    MetalLB's programs need a real API server, because they send protobuf.
    """
    kube: KubePrograms | None = None
    """Programs of a real API server.  If None, the embedded API server runs."""
    manifests: tuple[Path, ...] = ()
    """Files with further objects that the programs need, such as CRDs.  Needs a real API server."""
    kube_proxy: bool = False
    """If True, a real kube-proxy runs on every node instead of `lab.node.datapath`.  Needs a real API
    server."""
    fabric: bool = False
    """If True, nodes, pods, gossip and the embedded API server use a second network; see `lan`."""
    workloads: Workloads | None = None
    """Manifests and an unpacked image for controller and speakers.  If None, the installed programs run.

    Needs a real API server.
    """
    router: str = ""
    """Router between the client and the nodes, for BGP: a key of `router.KINDS`.  Empty for layer 2."""
    bgp_failover: BgpFailover = "bfd"
    balance: bool = False
    """If True, the node with a VIP passes each connection on to a node that serves it (--balance)."""
    pod_failover: bool = False
    """If True, Services use the pods of all nodes, as Kubernetes does by default, and Crier takes those of a
    dead node out of them (--pod-failover).

    If False, each node prefers its own pods.  Then a client measures only the failover of the VIP.
    """
    serving_tests: bool = False
    """If True, a VIP leaves a node through which test SYNs fail (--serving-tests)."""
    failover_time: str | None = None
    """The speakers' --failover-time, such as `20ms`.  If None, their default."""
    hiccup_time: str | None = None
    """The same for --hiccup-time."""
    bpffs: bool = False
    """If True, each node has a BPF file system, as with systemd.  If False it has none, as with kind."""
    plugin: PluginSettings | None = None
    """If set, an imitation of an eBPF network plugin runs on every node instead of a kube-proxy.  Then each
    node has a BPF file system."""
    wiring: Wiring | None = None
    """MTUs and flooding.  If None, the defaults of Linux."""
    egress: bool = False
    """If True, the speakers have --egress, `Cluster.pods` starts pods that send, and a server is outside."""

    def __post_init__(self) -> None:
        if self.plugin is not None and self.kube_proxy:
            raise LabError("the plugin replaces kube-proxy: choose one of them")


class Cluster:
    """A cluster on a LAN.  `start` starts it, and `Run.remove` ends and removes it."""

    def __init__(self, run: Run, settings: ClusterSettings) -> None:
        self.run = run
        self.settings = settings
        self.programs = settings.programs or our_programs()
        self.runs_crier = settings.programs is None
        self.lan = Lan(run, settings.nodes, fabric=settings.fabric, wiring=settings.wiring)
        self.processes = Processes(run, outlive_us=settings.keep)
        self.server = f"http://{self.lan.control_plane.internal4}:{API_PORT}"
        self.kubeconfig = run.directory / "kubeconfig"
        """Kubeconfig for `kubectl` on this machine."""
        self._node_kubeconfig = run.directory / "kubeconfig-nodes"
        self._plane: Plane | None = None
        self._kubeconfigs: dict[str, Path] = {}
        """With a real API server: the kubeconfig of each pod."""
        self.router: Router | None = None
        self._program_flags = ("--pod-failover",) if settings.pod_failover else ()
        self.kubelet: Kubelet
        self.pods: PodNetwork
        self._gateway: Host | None = None
        """The nodes' router to the server outside."""

    # -- coming up

    async def start(self, say: Callable[[str], None]) -> None:
        say(f"starting a LAN of {self.settings.nodes} nodes, a client and a control plane")
        self.lan.up()
        if self.settings.router:
            say(f"starting a router, {self.settings.router}")
            self._start_router()  # not in a thread: the kernel would kill the router when that thread ends
        if self.settings.egress:
            say("starting a server outside")
            await self._start_outside()
        if self.settings.kube is None:
            say("starting the Kubernetes API")
            api = Rest(await self._start_api())
        else:
            say("starting a real Kubernetes API")
            api = await self._start_kube(self.settings.kube)
        nodes = self.run.directory / "nodes"
        self.kubelet = Kubelet(
            api,
            self.lan.nodes.values(),
            self.settings.services,
            nodes,
            self._announcement(),
            pod_failover=self.settings.pod_failover,
        )
        await trio.to_thread.run_sync(self.kubelet.populate)
        if self.settings.plugin is not None and self.settings.plugin.drops_other_ports:
            await trio.to_thread.run_sync(create_cilium_objects, api)
        self.pods = PodNetwork(self.run, self.lan, api)
        self._start_endpoints_controller()
        say("starting the controller")
        await self.start_controller()
        await self._wait_for(
            "the controller to create the memberlist Secret",
            lambda: self.kubelet.mount_secret(next(iter(self.lan.nodes))),
        )
        say(f"starting speakers on {', '.join(self.lan.nodes)}")
        for name in self.lan.nodes:
            await self.start_node(name)
        await self._start_late_plugins(self.lan.nodes)

    def _start_endpoints_controller(self) -> None:
        command = [sys.executable, "-m", "lab.node.endpoints", *self._api_flags()]
        self.processes.start("endpoints", command, namespace=self.lan.control_plane.netns)

    def _start_router(self) -> None:
        """Start the router with all nodes as BGP neighbors, and send the client's packets for VIPs to it."""
        kind = router.KINDS[self.settings.router]
        homes = self.run.directory / "routers"
        started = kind.make(self.lan, self.processes, homes, "router", router.NUMBER, kind.asn)
        bfd = BFD if self.settings.bgp_failover == "bfd" else None
        started.start(
            [
                Neighbour(address=str(host.ipv4), asn=router.NODES_ASN, bfd=bfd)
                for host in self.lan.nodes.values()
            ]
        )
        gateways = zip(ROUTED_NETWORKS, (started.host.ipv4, started.host.ipv6), strict=True)
        netns.ip(
            self.lan.client.netns, *(f"route replace {pool} via {gateway}" for pool, gateway in gateways)
        )
        self.router = started

    async def _start_outside(self) -> None:
        self.lan.limit_frames()
        gateway = self.router.host if self.router else self.lan.plug_in("gateway", outside.GATEWAY_NUMBER)
        namespace, addresses = self.run.netns("outside"), (*outside.SERVER, *outside.NARROW_SERVER)
        outside.add_outside_host(namespace, gateway)
        self._gateway = gateway
        await self._wait_for_line(
            outside.start_server(self.processes, "outside", namespace, addresses), SERVING
        )

    def _announcement(self) -> list[Object] | None:
        """Return the objects that configure BGP; None for layer 2."""
        if self.router is None:
            return None
        return routed_manifests(
            SYSTEM,
            router=self.router.address,
            router_asn=self.router.asn,
            asn=router.NODES_ASN,
            failover=self.settings.bgp_failover,
        )

    async def _start_api(self) -> str:
        """Start the embedded API server, and return its URL on this machine's loopback interface."""
        readable, writable = os.pipe()
        try:
            api = self.processes.start(
                "api",
                [
                    sys.executable, "-m", "lab.api", "--listen", "127.0.0.1:0",
                    "--listen-netns",
                    f"{netns.path(self.lan.control_plane.netns)}={self.lan.control_plane.internal4}:{API_PORT}",
                    "--pod-netns", self.lan.control_plane.netns,
                    "--kubeconfig", str(self.kubeconfig), "--metallb-crds", "--ready-fd", str(writable),
                ],
                pass_fds=(writable,),
            )  # fmt: skip
        finally:
            os.close(writable)
        try:
            line = await trio.to_thread.run_sync(partial(_read_line, readable, START_TIMEOUT))
        finally:
            os.close(readable)
        try:
            listening = json.loads(line)["listening"]
            local = next(text for text in listening if "127.0.0.1" in text)
        except ValueError, KeyError, TypeError, StopIteration:
            raise LabError(f"the API did not start:\n{api.tail()}") from None
        write_kubeconfig(self._node_kubeconfig, self.server)
        return local if local.startswith("http") else f"http://{local}"

    async def _start_kube(self, programs: KubePrograms) -> Rest:
        host, directory = self.lan.control_plane, make_private(self.run.directory / "kube")
        components = ["pod-failover"] * self.settings.pod_failover + ["egress"] * self.settings.egress
        self._plane = await start_plane(programs, self.processes, host, directory, "kube-system", components)
        for file in self.settings.manifests:
            await trio.to_thread.run_sync(self._plane.kube.kubectl, "create", f"--filename={file}")
        await trio.to_thread.run_sync(self.kubeconfig.symlink_to, self._plane.kube.kubeconfig)
        return self._plane.kube.rest

    def _kubeconfig_of(self, component: str, pod: str) -> str:
        """Return the kubeconfig of a program.  With a real API server, it has the token of the pod."""
        if self._plane is None:
            return str(self._node_kubeconfig)
        if self.programs != our_programs():
            return str(self._plane.inside)  # MetalLB's programs need other roles than Crier's
        if pod not in self._kubeconfigs:  # a speaker can start again while the API server is away
            plane = self._plane
            self._kubeconfigs[pod] = plane.kube.kubeconfig_of(SYSTEM, component, pod=pod, url=plane.url)
        return str(self._kubeconfigs[pod])

    def _api_flags(self) -> list[str]:
        """Return the flags of the lab's own programs for the API server."""
        if self._plane is None:
            return ["--server", self.server]
        return ["--kubeconfig", str(self._plane.inside)]

    def _datapath_command(self, name: str) -> list[str]:
        if self._plane is not None and self.settings.kube_proxy:
            return proxy_command(self._plane.kube.programs, name, self._plane.proxy)
        if self.settings.plugin is not None:
            return self._plugin_command(self.lan.nodes[name], self.settings.plugin)
        return [sys.executable, "-m", "lab.node.datapath", "--node", name, *self._api_flags()]

    def _plugin_command(self, host: Host, plugin: PluginSettings) -> list[str]:
        return [
            *self._seeing_bpffs(host.name),
            *(sys.executable, "-m", "lab.node.plugin", f"--node={host.name}", *self._api_flags()),
            *(f"--hook={plugin.hook}", f"--bpffs={self.host_files(host.name).bpffs}"),
            *(f"--address={host.internal4}", f"--address={host.internal6}", "--interface=eth0"),
            *(("--interface=eth1",) if host.on_fabric else ()),
            *(("--health",) if plugin.health else ()),
            *(("--drop-other-ports",) if plugin.drops_other_ports else ()),
        ]

    async def start_controller(self) -> None:
        host = self.lan.control_plane
        await trio.to_thread.run_sync(self.kubelet.run_pod, CONTROLLER_POD, "controller", host)
        if self.settings.workloads is not None:
            launch = await trio.to_thread.run_sync(self._launch, "controller", CONTROLLER_POD, host)
            self._start_container("controller", launch, host)
            return
        self.processes.start(
            "controller",
            [*self.programs.controller, *self._program_flags],
            namespace=host.netns,
            environment={
                "KUBECONFIG": self._kubeconfig_of("controller", CONTROLLER_POD),
                "METALLB_NAMESPACE": SYSTEM,
                "METALLB_POD_NAME": CONTROLLER_POD,
                "METALLB_DEPLOYMENT": "controller",
                "METALLB_ML_SECRET_NAME": SECRET,
            },
        )

    async def start_node(self, name: str) -> None:
        """Start the programs of a node: the backends of the Services, the data path and the speaker."""
        host = self.lan.nodes[name]
        self.host_files(name).create()
        if self._gateway is not None:
            outside.set_gateway(host, self._gateway)
            await trio.to_thread.run_sync(self.pods.boot, name)
        elif len(self.lan.nodes) == 2:  # only a gateway's reply tells the peer's death from an own outage
            outside.set_gateway(host, self.lan.control_plane)
        plugin = self.settings.plugin
        if self.settings.bpffs or plugin is not None:
            await self._mount_bpffs(name)
        self.processes.start(f"backend-{name}", self._backend_command(host), namespace=host.netns)
        if plugin is None:
            self.start_datapath(name)
        elif plugin.starts == "before":
            await self.start_plugin(name)
        await trio.to_thread.run_sync(self.kubelet.run_pod, speaker_pod(name), "speaker", host)
        await trio.to_thread.run_sync(self.kubelet.mount_secret, name)
        self.start_speaker(name)

    def start_datapath(self, name: str) -> None:
        """Start the kube-proxy of a node, or the program that stands for it."""
        namespace = self.lan.nodes[name].netns
        self.processes.start(f"datapath-{name}", self._datapath_command(name), namespace=namespace)

    async def restart_datapath(self, name: str) -> None:
        """Restart the kube-proxy of a node, or the network plugin that replaces it."""
        if self.settings.plugin is not None:
            await self.start_plugin(name)
            return
        proxy = self.processes.all[f"datapath-{name}"]
        proxy.expected = True
        proxy.send(signal.SIGTERM)
        await proxy.wait(STOP_TIMEOUT)
        self.start_datapath(name)

    async def start_plugin(self, name: str) -> None:
        """Start the network plugin of a node, and wait until it serves.  If it runs, end it first."""
        if (running := self.processes.all.get(f"datapath-{name}")) is not None:
            running.expected = True
            running.send(signal.SIGTERM)
            await running.wait(STOP_TIMEOUT)
        self.start_datapath(name)
        await self._wait_for_line(self.processes.all[f"datapath-{name}"], ATTACHED)

    async def _start_late_plugins(self, names: Iterable[str]) -> None:
        """Start a plugin that comes after the speaker, as soon as the speaker's program is attached."""
        if self.settings.plugin is not None and self.settings.plugin.starts == "after":
            for name in names:
                await self._wait_for(f"the speaker's program on {name}", partial(self.list_programs, name))
                await self.start_plugin(name)

    def list_programs(self, name: str) -> list[int]:
        """Return the ids of the BPF programs that get a node's frames from the LAN, in their order."""
        return netns.inside(self.lan.nodes[name].netns, partial(list_programs, "eth0"))

    def _launch(self, component: str, pod: str, host: Host) -> Launch:
        """Return the command and the environment that start a container.  Blocks for a short time."""
        assert self.settings.workloads is not None
        if self._plane is None:
            raise LabError("pods from manifests need a real API server")
        kube, directory = self._plane.kube, self.run.directory / "pods" / pod
        account = directory / "account"
        account.mkdir(parents=True, exist_ok=True)
        (account / "token").write_text(kube.token(SYSTEM, component, pod=pod), encoding="utf-8")
        (account / "ca.crt").write_bytes(kube.keys.authority.read_bytes())
        (account / "namespace").write_text(SYSTEM, encoding="utf-8")
        place = PodPlacement(
            pod=pod,
            namespace=SYSTEM,
            node=host.name,
            address=str(host.internal4),
            account=account,
            api=(str(self.lan.control_plane.internal4), API_PORT),
            secrets={SECRET: self.kubelet.secret_directory(host.name)} if component == "speaker" else {},
            host_root=self.host_files(host.name).root,
        )
        return self.settings.workloads.launch(component, place, directory)

    def _start_container(self, name: str, launch: Launch, host: Host) -> LabProcess:
        command = [*self._seeing_bpffs(host.name), *launch.command]
        return self.processes.start(name, command, namespace=host.netns, environment=launch.environment)

    def start_speaker(self, name: str, more: Mapping[str, str] | None = None) -> LabProcess:
        """Start the speaker of a node.  `more`: further environment variables."""
        host = self.lan.nodes[name]
        if self.settings.workloads is not None:
            launch = self._launch("speaker", speaker_pod(name), host)
            return self._start_container(f"speaker-{name}", launch, host)
        plugin = self.settings.plugin
        environment = {
            "KUBECONFIG": self._kubeconfig_of("speaker", speaker_pod(name)),
            "METALLB_NODE_NAME": name,
            "METALLB_POD_NAME": speaker_pod(name),
            "METALLB_NAMESPACE": SYSTEM,
            "METALLB_HOST": str(host.internal4),
            "METALLB_ML_BIND_ADDR": str(host.internal4),
            "METALLB_ML_LABELS": "app=metallb,component=speaker",
            "METALLB_ML_SECRET_KEY_PATH": str(self.kubelet.secret_directory(name)),
            "CRIER_STATE_DIR": str(self.host_files(name).state),
            "CRIER_BPFFS_DIR": str(self.host_files(name).bpffs),
            **({"CRIER_BPF_HOOK": "tc"} if plugin is not None and plugin.hook == "tc" else {}),
            **({"CRIER_SERVING_TESTS": "true"} if self.settings.serving_tests else {}),
            **(self._prepare_egress() if self.settings.egress else {}),
            **(more or {}),
        }
        if self.settings.failover_time is not None:
            environment.setdefault("CRIER_FAILOVER_TIME", self.settings.failover_time)
        if self.settings.hiccup_time is not None:
            environment.setdefault("CRIER_HICCUP_TIME", self.settings.hiccup_time)
        if self.settings.gossip_port is not None:
            environment["METALLB_ML_BIND_PORT"] = str(self.settings.gossip_port)
        return self.processes.start(
            f"speaker-{name}",
            [
                *(*self._seeing_bpffs(name), *hiding(HOST_SETTINGS)),
                *(*self._speaker_command(name), *self._program_flags),
                *(("--balance",) if self.settings.balance else ()),
            ],
            namespace=host.netns,
            environment=environment,
        )

    def _prepare_egress(self) -> dict[str, str]:
        """Return a speaker's variables for egress."""
        return {"CRIER_EGRESS": "true", **self._exclude_pod_interfaces()}

    def _exclude_pod_interfaces(self) -> dict[str, str]:
        """Return the variable that keeps a speaker off the pod network's interfaces, as the manifests do."""
        excluded = self.run.directory / "excludel2.yaml"
        if not excluded.exists():
            patterns = '["^veth.*", "^flannel.*", "^cni.*"]'
            excluded.write_text(f"announcedInterfacesToExclude: {patterns}\n", encoding="ascii")
        return {"CRIER_EXCLUDE_L2_FILE": str(excluded)}

    def _speaker_command(self, node: str) -> tuple[str, ...]:  # noqa: ARG002  (a subclass mixes versions)
        return self.programs.speaker

    def host_files(self, node: str) -> HostFiles:
        return HostFiles(self.run.directory / "hosts" / node)

    async def _mount_bpffs(self, node: str) -> None:
        command = self.host_files(node).mount_command()
        holder = self.processes.start(f"bpffs-{node}", command, namespace=self.lan.nodes[node].netns)
        await self._wait_for_line(holder, MOUNTED)

    def _seeing_bpffs(self, node: str) -> list[str]:
        """Return the words to put before a command so that its program sees the node's bpffs, if any."""
        holder = self.processes.all.get(f"bpffs-{node}")
        return [] if holder is None else seeing_mounts_of(holder.pid)

    def _backend_command(self, host: Host) -> list[str]:
        command = [sys.executable, "-m", "lab.node.backend", "--node", host.name]
        command += ["--address", str(host.internal4), "--address", str(host.internal6)]
        for service in self.settings.services:
            for port in service.ports:
                command += [f"--{port.protocol.lower()}", f"{port.target}={service.key}"]
        return command

    # -- while it runs

    def speaker(self, node: str) -> LabProcess:
        return self.processes.all[f"speaker-{node}"]

    async def stop_speaker(self, node: str) -> None:
        """Send SIGTERM and wait until the speaker has ended."""
        speaker = self.speaker(node)
        speaker.expected = True
        speaker.send(signal.SIGTERM)
        await speaker.wait(STOP_TIMEOUT)

    def kill_speaker(self, node: str) -> None:
        speaker = self.speaker(node)
        speaker.expected = True
        speaker.kill_tree()

    def kill_controller(self) -> None:
        """Kill the controller, and free its Lease, for which the next one would otherwise wait 15 s."""
        controller = self.processes.all["controller"]
        controller.expected = True
        controller.kill_tree()
        lease = f"/apis/coordination.k8s.io/v1/namespaces/{SYSTEM}/leases/{CONTROLLER_LEASE}"
        self.kubelet.api.merge(lease, {"spec": {"holderIdentity": ""}})

    def power_off(self, node: str) -> None:
        for process in self.list_processes(node):
            process.expected = True
        self.lan.power_off(node)
        self.processes.reap()
        self.host_files(node).remove()

    async def power_on(self, node: str) -> None:
        """Boot a node, and wait until its pods serve."""
        for process in tuple(self.list_processes(node)):
            await process.wait(STOP_TIMEOUT)  # a busy machine needs a moment to end the killed ones
        self.lan.power_on(node)
        # A kubelet reports first that the containers are not running.
        await trio.to_thread.run_sync(self.kubelet.set_pods_ready, node, False)
        await self.start_node(node)
        await self._start_late_plugins([node])
        backend = self.processes.all[f"backend-{node}"]
        await self._wait_for(f"the pods on {node}", lambda: backend.has_logged("serving"))
        await trio.to_thread.run_sync(self.kubelet.set_pods_ready, node, True)

    def list_processes(self, node: str) -> Iterable[LabProcess]:
        """Return the processes of a node."""
        return (p for name, p in self.processes.all.items() if name.endswith(f"-{node}"))

    async def addresses(self) -> dict[str, list[str]]:
        """Wait until all Services have their addresses, and return the addresses by name."""
        addresses: dict[str, list[str]] = {}
        wanted = {service.name: len(service.families) for service in self.settings.services}

        def complete() -> bool:
            addresses.update(self.kubelet.addresses())
            return all(len(addresses.get(name, ())) == count for name, count in wanted.items())

        await self._wait_for("every Service to have its addresses", complete)
        return addresses

    async def status(self, node: str) -> dict[str, Any] | None:
        """Return the `/status` document of a node's speaker; None if it does not respond."""
        if not self.lan.is_on(node):
            return None
        return await trio.to_thread.run_sync(_fetch_status, self.lan.nodes[node].netns)

    async def ready(self, *, has_persistence: bool | None = True) -> dict[str, str]:
        """Wait until the running programs are ready, and return the node that answers for each layer 2 VIP.

        lab/readiness.py says what that means.  Call it after the start, after a restart, and after a change
        of an object.  No node may be cut off or frozen.  Raises LabError with what is still missing.

        `has_persistence`: False if speakers with `--keep-connections` cannot have it in this network;
        None if that does not matter.
        """
        await self.addresses()
        if not self.runs_crier:
            return {}  # MetalLB's programs have no status
        deadline = time.monotonic() + START_TIMEOUT
        while True:
            is_last = time.monotonic() > deadline  # the machine can pause during an attempt
            state = await trio.to_thread.run_sync(self._read_state)
            problem = next(readiness.find_problems(state, has_persistence=has_persistence), None)
            if problem is None:
                return state.answering_nodes
            if is_last:
                raise LabError(f"the cluster is not ready after {START_TIMEOUT:g} s: {problem}")
            await trio.sleep(READY_INTERVAL)

    def _read_state(self) -> readiness.ClusterState:
        versions = readiness.fetch_newest_versions(self.kubelet.api)  # first, so that no status is older
        running = {name for name, process in self.processes.all.items() if process.running}
        hosts = [host for host in self.lan.nodes.values() if f"speaker-{host.name}" in running]
        controllers = [self.lan.control_plane] if "controller" in running else []
        backends = (self.processes.all[name] for name in running if name.startswith("backend-"))
        return readiness.ClusterState(
            versions,
            speakers={host.name: _fetch_status(host.netns) for host in hosts},
            controllers=[_fetch_status(host.netns) for host in controllers],
            closed_ports=[
                *(f"the metrics port of {host.name}" for host in hosts if not _has_metrics_port(host.netns)),
                *(f"the ports of {each.name}" for each in backends if not each.has_logged("serving")),
            ],
            metrics={host.name: fetch_page(host.netns, "/metrics").decode() for host in hosts},
        )

    async def metrics(self, node: str) -> str:
        """Return the page `/metrics` of a node's speaker; "" if it does not respond."""
        return (await trio.to_thread.run_sync(fetch_page, self.lan.nodes[node].netns, "/metrics")).decode()

    async def _wait_for_line(self, process: LabProcess, line: str) -> None:
        """Wait until a process prints a line.  Raises LabError with its last lines if it ends before."""
        await self._wait_for(process.name, lambda: process.has_logged(line) or not process.running)
        if not process.running:
            raise LabError(f"{process.name} did not start:\n{process.tail()}")

    async def _wait_for(self, what: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + START_TIMEOUT
        while not await trio.to_thread.run_sync(condition):
            if time.monotonic() > deadline:
                raise LabError(f"waited {START_TIMEOUT:g} s for {what}")
            await trio.sleep(0.1)


def our_programs() -> Programs:
    return Programs((entry_point("crier-controller"), *CONTROLLER_FLAGS), (entry_point("crier-speaker"),))


def check_machine() -> None:
    """Check that this machine can run a cluster.  Raises NotPossible with the reason if it cannot."""
    backends = [(Backend(host, 80), Backend(host + 1, 80)) for host in (lan.NETWORK4[1], lan.NETWORK6[1])]
    fronts = [Frontend(pair[0].address, "tcp", 80, pair[:count]) for pair in backends for count in (0, 1, 2)]
    lan.check_machine(render(fronts))


def make_private(directory: Path) -> Path:
    directory.mkdir(mode=0o700)
    return directory


def hiding(directory: Path) -> list[str]:
    """Return the words to put before a command so that its program does not see a directory."""
    if not directory.is_dir():
        return []
    hide = 'mount -t tmpfs -o size=64k lab "$1" && shift && exec "$@"'
    return ["unshare", "--mount", "--propagation", "private", "sh", "-c", hide, "sh", str(directory)]


def fetch_page(namespace: str, path: str, timeout: float = STATUS_TIMEOUT) -> bytes:
    """Return a page of a host's speaker or controller; b"" if it is starting, has ended, or is stopped."""

    def fetch() -> bytes:
        connection = http.client.HTTPConnection("127.0.0.1", STATUS_PORT, timeout=timeout)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.read(MAX_STATUS) if response.status == 200 else b""
        finally:
            connection.close()

    try:
        return netns.inside(namespace, fetch)
    except OSError, http.client.HTTPException:
        return b""


def _fetch_status(namespace: str) -> dict[str, Any] | None:
    try:
        document = json.loads(fetch_page(namespace, "/status"))
    except ValueError:
        return None
    return document if isinstance(document, dict) else None


def _has_metrics_port(namespace: str) -> bool:
    """Return whether a speaker listens on the port at which `crier` and Prometheus ask it."""
    with netns.open_socket(namespace, socket.AF_INET, socket.SOCK_STREAM, 0) as probe:
        probe.settimeout(STATUS_TIMEOUT)
        return probe.connect_ex(("127.0.0.1", DEFAULT_METRICS_PORT)) == 0


def _read_line(descriptor: int, timeout: float) -> bytes:
    """Read a line from a pipe.  Stop at the end of the pipe or after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    line = b""
    with selectors.DefaultSelector() as selector:
        selector.register(descriptor, selectors.EVENT_READ)
        while not line.endswith(b"\n") and selector.select(max(0.0, deadline - time.monotonic())):
            piece = os.read(descriptor, 4096)
            if not piece:
                break
            line += piece
    return line


def machine() -> dict[str, str]:
    """Return properties of this machine for a report."""
    system = os.uname()
    return {
        "kernel": system.release,
        "architecture": system.machine,
        "python": sys.version.split()[0],
        "cpus": str(os.cpu_count()),
    }
