"""Runs the application on a cluster with a real control plane, and lets one node, the *victim*, reboot."""

from __future__ import annotations

import datetime
import signal
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Final

import trio

from lab.application import ingress, server
from lab.application.services import APPS, choose_vips, list_services
from lab.application.slices import read_ready_counts
from lab.cluster import STOP_TIMEOUT, Cluster, ClusterSettings, Programs
from lab.errors import LabError
from lab.host import netns
from lab.host.process import LabProcess
from lab.host.run_directory import Run
from lab.kube import build
from lab.kube.control_plane import Plane, proxy_command, restart_apiserver
from lab.lan import Host
from lab.node.overlay import add_overlay
from lab.node.pod_network import Pod, ranges_of
from lab.outside.network import GATEWAY_NUMBER, set_gateway
from lab.rest import RestError
from lab.services import NAMESPACE, POD_NETWORKS

VICTIM: Final = "node-1"
SURVIVOR: Final = "node-2"
"""The node with the other VIPs, and with the clients inside the cluster."""
CLIENT_POD: Final = "client"
LEASES: Final = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
DEFAULT_GRACE_PERIOD: Final = 50.0
"""kube-controller-manager's --node-monitor-grace-period, in seconds."""
RENEWALS_PER_GRACE_PERIOD: Final = 5
"""By default, a kubelet renews its Lease every 10 s."""
CLEANUP_DELAY: Final = 2.0
"""Seconds for which a dead node's processes are only stopped, so that their exit delays no survivor."""


@dataclass(frozen=True, slots=True)
class ApplicationSettings:
    """The variant of the cluster."""

    nodes: int = 3
    programs: Programs | None = None
    """If None, Crier runs."""
    family: str = "IPv4"
    """The IP family of all Services.  Nodes and pods have both."""
    proxy_mode: str = "iptables"
    overlay: bool = False
    bridges: bool = False
    """If True, the pods are on a bridge."""
    api_on_victim: bool = False
    """If True, the API server and both controllers die and return with the victim."""
    grace_period: float = DEFAULT_GRACE_PERIOD


class ApplicationCluster(Cluster):
    """A cluster whose pods and EndpointSlices follow a node's failure as on a real one.

    Run `renew_leases` from `start` on, or Kubernetes takes all nodes for dead.
    """

    def __init__(self, run: Run, variant: ApplicationSettings, progress: Callable[[str], None]) -> None:
        ingress.find_nginx()
        kube = build.programs(progress)
        settings = ClusterSettings(
            variant.nodes, (), programs=variant.programs, kube=kube, kube_proxy=True, bpffs=True
        )
        super().__init__(run, settings)
        self.variant = variant
        self.services = tuple(list_services((VICTIM, SURVIVOR)))
        self.service_addresses = choose_vips(self.services, list(self.lan.nodes), variant.family)
        """The VIP of each Service.  `deploy` adds the ClusterIPs of those without one."""
        self._manager = build.controller_manager(kube, progress)
        self._backends_file = run.directory / "backends"
        self._running_kubelets: set[str] = set()

    # -- the control plane and the nodes

    @property
    def plane(self) -> Plane:
        assert self._plane is not None
        return self._plane

    @cached_property
    def _default_gateway(self) -> Host:
        self.lan.limit_frames()
        return self.lan.plug_in("gateway", GATEWAY_NUMBER, routes=False)

    def _start_endpoints_controller(self) -> None:
        command = [
            *(str(self._manager), f"--kubeconfig={self.plane.inside}"),
            "--controllers=node-lifecycle-controller,endpointslice-controller",
            *("--leader-elect=false", "--secure-port=0"),
            f"--node-monitor-grace-period={self.variant.grace_period:g}s",
        ]
        self.processes.start("manager", command, namespace=self.lan.control_plane.netns)

    def _datapath_command(self, name: str) -> list[str]:
        command = proxy_command(self.plane.kube.programs, name, self.plane.proxy, self.variant.proxy_mode)
        return [*command, f"--cluster-cidr={','.join(POD_NETWORKS)}"]

    def _backend_command(self, host: Host) -> list[str]:  # noqa: ARG002  (real pods replace the backend)
        return ["sh", "-c", "echo serving && exec sleep infinity"]

    def start_speaker(self, name: str, more: Mapping[str, str] | None = None) -> LabProcess:
        return super().start_speaker(name, {**self._exclude_pod_interfaces(), **(more or {})})

    async def start_node(self, name: str) -> None:
        """Start a node's network, kubelet, kube-proxy and speaker, but none of the application's pods."""
        await trio.to_thread.run_sync(self._set_up_network, self.lan.nodes[name])
        await trio.to_thread.run_sync(self._renew_lease, name)
        self._running_kubelets.add(name)
        await super().start_node(name)

    def _set_up_network(self, host: Host) -> None:
        set_gateway(host, self._default_gateway)
        self.pods.has_bridges = self.variant.bridges
        self.pods.boot(host.name)
        if not self.variant.bridges:  # as with Calico, packets for an address without a pod vanish
            netns.ip(host.netns, *(f"route add blackhole {network}" for network in ranges_of(host.name)))
        # Linux limits ICMP errors for each client, and ours stands for many.
        netns.set_sysctls(host.netns, {"ipv4/icmp_ratelimit": 0, "ipv6/icmp/ratelimit": 0})
        if self.variant.overlay:
            add_overlay(host, self.lan.nodes.values())

    async def renew_leases(self) -> None:
        """Renew the Leases of the living nodes, as their kubelets do.  Never returns."""
        while True:
            await trio.sleep(self.variant.grace_period / RENEWALS_PER_GRACE_PERIOD)
            for node in sorted(self._running_kubelets):
                with suppress(RestError):  # the API server is down
                    await trio.to_thread.run_sync(self._renew_lease, node)

    def _renew_lease(self, node: str) -> None:
        now = datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        api, spec = self.kubelet.api, {"holderIdentity": node, "renewTime": now}
        if api.get(f"{LEASES}/{node}") is None:
            api.create(LEASES, {"metadata": {"name": node}, "spec": spec})
        else:
            api.merge(f"{LEASES}/{node}", {"spec": spec})

    # -- the application

    async def deploy(self) -> None:
        """Create the Services and the pods, and wait until all endpoints are ready."""
        self._backends_file.touch()
        command = [sys.executable, "-m", "lab.application.slices", *self._api_flags()]
        command += ["--service=web", f"--addresses={self._backends_file}"]
        self.processes.start("slices", command, namespace=self.lan.control_plane.netns)
        await trio.to_thread.run_sync(self._create_services)
        await trio.to_thread.run_sync(self.pods.start, CLIENT_POD, SURVIVOR, CLIENT_POD)
        for node in self.lan.nodes:
            pods = [
                await trio.to_thread.run_sync(self.pods.start, f"{app}-{node}", node, app) for app in APPS
            ]
            await self._start_containers(pods)
        for node in self.lan.nodes:
            await self._wait_for(f"the endpoints on {node}", partial(self._has_all_endpoints, node))

    def _create_services(self) -> None:
        for service in self.services:
            manifest = service.manifest(self.variant.family, self.service_addresses.get(service.name, ""))
            created = self.kubelet.api.create(f"/api/v1/namespaces/{NAMESPACE}/services", manifest)
            self.service_addresses.setdefault(service.name, created["spec"]["clusterIP"])

    async def _start_containers(self, pods: list[Pod]) -> None:
        for pod in pods:
            if pod.app == "ingress":
                command = ingress.prepare_nginx(self.run.directory / pod.name, self._backends_file)
            else:
                address = pod.addresses[self.variant.family == "IPv6"]
                command = [sys.executable, "-m", server.__name__, pod.name, address]
            self.processes.start(pod.name, command, namespace=pod.netns)
        for pod in pods:
            await self._wait_for(f"the pod {pod.name}", partial(self._is_listening, pod))
            await trio.to_thread.run_sync(self.pods.report_ready, pod)

    def _is_listening(self, pod: Pod) -> bool:
        if not (process := self.processes.all[pod.name]).running:
            raise LabError(f"{pod.name} did not start:\n{process.tail()}")
        return bool(netns.run("ss", "--net", pod.netns, "--no-header", "--listening", "--tcp"))

    def _has_all_endpoints(self, node: str) -> bool:
        counts = read_ready_counts(self.processes.all["slices"].log, node)
        return bool(counts) and counts[-1][1] == len(self.services)

    def unpin_vips(self) -> None:
        """Turn the VIPs' nodes into Crier's own choice, because a pinned VIP would return with its node."""
        for service in self.services:
            if service.owner:
                self.kubelet.place(service.name, service.owner)

    def list_misplaced(self) -> list[str]:
        """Return the Services for whose VIP the LAN's client knows another node than the wanted owner."""
        lines = netns.run("ip", "-n", self.lan.client.netns, "neigh").splitlines()
        entries = {line.split()[0]: line for line in lines}
        return [
            service.name
            for service in self.services
            if service.owner
            and self.lan.nodes[service.owner].mac
            not in entries.get(self.service_addresses[service.name], self.lan.nodes[service.owner].mac)
        ]

    # -- the failure

    async def kill_victim(self) -> float:
        """Take the victim's power.  Return the Unix time at which its link went down."""
        self._running_kubelets.remove(VICTIM)
        if self.variant.api_on_victim:
            self.lan.cut(self.lan.control_plane.name)
        self.lan.cut(VICTIM)
        died_at = time.time()
        self.lan.freeze(VICTIM)
        names = ("api", "manager", "controller") if self.variant.api_on_victim else ()
        control_plane = [self.processes.all[name] for name in names]
        for process in control_plane:
            process.send(signal.SIGSTOP)
        await trio.sleep(CLEANUP_DELAY)
        doomed = [*control_plane, *self.list_processes(VICTIM)]
        self.power_off(VICTIM)
        for process in doomed:
            process.expected = True
            process.kill_tree()
            await process.wait(STOP_TIMEOUT)
        for pod in self._list_victims_pods():
            self.pods.unplug(pod)
        return died_at

    def find_notice(self, died_at: float) -> float | None:
        """Return the Unix time at which Kubernetes marked the first of the victim's endpoints as unready."""
        counts = read_ready_counts(self.processes.all["slices"].log, VICTIM)
        return next((at for at, count in counts if at > died_at and count < len(self.services)), None)

    async def boot_victim(self) -> None:
        """Give the victim power, and wait until its speaker runs.  The API still has its former pods."""
        await trio.to_thread.run_sync(self.lan.power_on, VICTIM)
        if self.variant.api_on_victim:
            self.lan.heal(self.lan.control_plane.name)
            await restart_apiserver(self.plane, self.processes, self.lan.control_plane)
            self._start_endpoints_controller()
            await self.start_controller()
        await self.start_node(VICTIM)
        await trio.to_thread.run_sync(self.kubelet.set_ready, VICTIM, True)
        await self._wait_for("the victim's speaker", self._has_victims_speaker_started)

    def _has_victims_speaker_started(self) -> bool:
        """Return whether it listens for gossip, as both Crier and MetalLB do."""
        sockets = ("--no-header", "--listening", "--tcp", "sport = 7946")
        return bool(netns.run("ss", "--net", self.lan.nodes[VICTIM].netns, *sockets))

    async def restart_victims_pods(self) -> None:
        """Start the victim's pods with new addresses, and wait until their endpoints are ready."""
        pods = [await trio.to_thread.run_sync(self.pods.restart, pod) for pod in self._list_victims_pods()]
        await self._start_containers(pods)
        await self._wait_for("the victim's endpoints", partial(self._has_all_endpoints, VICTIM))

    def _list_victims_pods(self) -> list[Pod]:
        return [pod for pod in self.pods.all.values() if pod.node == VICTIM]
