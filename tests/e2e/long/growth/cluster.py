"""The soak's lab, with BIRD and dnsmasq.  node-1 has Crier's own BGP and BFD, and node-2 has FRR."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Callable, Mapping
from typing import Final

from lab import router
from lab.cluster import Cluster, ClusterSettings, Programs, our_programs
from lab.host.process import LabProcess
from lab.host.run_directory import Run
from lab.services import parse_services
from tests.e2e.dynamic_pools.home import assert_isolated
from tests.e2e.long.growth import census

FRR_NODE: Final = "node-2"
NODES: Final = ("node-1", FRR_NODE)
DHCP_RANGE: Final = "172.30.0.60,172.30.0.119,2m"


class SoakCluster(Cluster):
    """A cluster with the optional features on, whose programs can take a census."""

    def __init__(self, run: Run) -> None:
        self.reports, self.frr_directory = run.directory / "census", run.directory / "frr"
        self.reports.mkdir()
        counting, ours = (sys.executable, "-P", census.__file__, str(self.reports)), our_programs()
        settings = ClusterSettings(
            len(NODES),
            parse_services("web"),
            programs=Programs((*counting, *ours.controller), (*counting, *ours.speaker)),
            router="bird",
            balance=True,
            pod_failover=True,
            egress=True,
        )
        super().__init__(run, settings)

    async def start(self, say: Callable[[str], None]) -> None:
        await super().start(say)
        endpoints = self.processes.all["endpoints"]  # the soak writes the EndpointSlices itself
        endpoints.expected = True
        endpoints.kill_tree()
        server = self.lan.plug_in("dhcp", 59, routes=False)
        assert_isolated(server.netns)
        command = ["dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--port=0", "--interface=eth0"]
        command += ["--no-ping", "--leasefile-ro", f"--dhcp-range={DHCP_RANGE}"]
        self.processes.start("dhcp", command, namespace=server.netns)

    def start_datapath(self, name: str) -> None:
        """Start no kube-proxy: no client sends, and it would take more CPU time than Crier."""

    def start_speaker(self, name: str, more: Mapping[str, str] | None = None) -> LabProcess:
        return super().start_speaker(name, self._start_frr() if name == FRR_NODE else more)

    def _start_frr(self) -> dict[str, str]:
        """Start FRR's daemons as in a speaker's pod.  Return the speaker's variables for them."""
        home = self.frr_directory
        home.mkdir()
        (home / "vtysh.conf").touch()
        shutil.chown(home, router.USER, router.USER)
        shutil.chown(home.parent, group=router.USER)
        home.parent.chmod(0o710)
        for daemon, own in {"zebra": "", "bfdd": f"--bfdctl {home}/bfdd.sock", "bgpd": "-p 0"}.items():
            flags = f"--vty_socket {home} -z {home}/zserv.api -i {home}/{daemon}.pid -f /dev/null {own}"
            command = [str(router.DAEMONS / daemon), *flags.split()]
            self.processes.start(daemon, command, namespace=self.lan.nodes[FRR_NODE].netns)
        return {
            "METALLB_BGP_TYPE": "frr",
            "CRIER_FRR_RUN_DIR": str(home),
            "FRR_CONFIG_FILE": str(home / "frr.conf"),
            "FRR_RELOADER_PID_FILE": str(home / "reloader.pid"),
        }
