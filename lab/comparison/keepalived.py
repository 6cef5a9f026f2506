"""Runs keepalived on the lab's nodes, without Kubernetes: VRRP with one virtual address.

The VRRP master has the address on its interface, and the backends listen on this address.  The first node has
the highest priority and takes the address back when it returns.
"""

from __future__ import annotations

import shutil
import signal
import sys
from collections.abc import Callable
from ipaddress import IPv4Address
from typing import Final

from lab.errors import NotPossible
from lab.host import netns
from lab.host.process import Processes
from lab.host.run_directory import Run
from lab.lan import NETWORK4, Host, Lan
from lab.services import LabService, ServicePort

VIP: Final = IPv4Address("172.30.0.200")
SERVICE: Final = LabService(
    "echo",
    ("IPv4",),
    (ServicePort("http", "TCP", 80, 80), ServicePort("probe", "UDP", 9080, 9080)),
    "Cluster",
    "TCP and UDP, IPv4, on the node itself",
)
STOP_TIMEOUT: Final = 15.0


def render(host: Host, priority: int, advert_int: float | None, check: str = "") -> str:
    """Return the configuration of one node.

    `advert_int`: interval of VRRP advertisements in seconds.  If None, the default: 1 s, with VRRP version 2.
    `check`: a command that runs every second.  The node has no address after two failures.
    """
    script = f'vrrp_script check {{\n  script "{check}"\n  interval 1\n  timeout 3\n  fall 2\n  rise 1\n}}\n'
    track = "  track_script {\n    check\n  }\n"
    fast = "" if advert_int is None else f"  advert_int {advert_int:g}\n"
    version = "" if advert_int is None else "  vrrp_version 3\n"
    return (
        f"global_defs {{\n  router_id {host.name}\n  script_user root\n{version}}}\n{script if check else ''}"
        "vrrp_instance lab {\n  state BACKUP\n  interface eth0\n  virtual_router_id 51\n"
        f"  priority {priority}\n{fast}  virtual_ipaddress {{\n"
        f"    {VIP}/{NETWORK4.prefixlen} dev eth0\n  }}\n{track if check else ''}}}\n"
    )


class Keepalived:
    """A LAN whose nodes run keepalived and a backend.

    It has the methods of `lab.cluster.Cluster`, so that benchmarks treat both alike.  There, the program that
    announces the address is called the speaker; here that is keepalived.
    """

    def __init__(self, run: Run, nodes: int, advert_int: float | None) -> None:
        """Prepare the LAN.  Raises NotPossible if keepalived is not installed."""
        program = shutil.which("keepalived") or shutil.which("keepalived", path="/usr/sbin")
        if program is None:
            raise NotPossible("keepalived is not installed (Debian package keepalived)")
        self._program = program
        self._run = run
        self._advert_int = advert_int
        self.lan = Lan(run, nodes)
        self.processes = Processes(run)

    async def start(self, say: Callable[[str], None]) -> None:
        say(f"a LAN of {len(self.lan.nodes)} nodes with keepalived")
        self.lan.up()
        for name in self.lan.nodes:
            self._start_node(name)

    async def addresses(self) -> dict[str, list[str]]:
        return {SERVICE.name: [str(VIP)]}

    def _start_node(self, name: str) -> None:
        host = self.lan.nodes[name]
        netns.set_sysctls(host.netns, {"ipv4/ip_nonlocal_bind": 1})
        ports = [f"--{port.protocol.lower()}={port.target}={SERVICE.key}" for port in SERVICE.ports]
        self.processes.start(
            f"backend-{name}",
            [sys.executable, "-m", "lab.node.backend", "--node", name, "--address", str(VIP), *ports],
            namespace=host.netns,
        )
        self.start_speaker(name)

    def start_speaker(self, name: str) -> None:
        directory = self._run.directory / name
        directory.mkdir(exist_ok=True)
        priority = 200 - 10 * list(self.lan.nodes).index(name)
        config = directory / "keepalived.conf"
        # After a power-off, the process id in such a file may belong to another process.
        for pid_file in directory.glob("*.pid"):
            pid_file.unlink()
        config.write_text(render(self.lan.nodes[name], priority, self._advert_int), encoding="utf-8")
        self.processes.start(
            f"speaker-{name}",
            [
                self._program, "--dont-fork", "--log-console", "--vrrp", "--use-file", str(config),
                "--pid", str(directory / "keepalived.pid"), "--vrrp_pid", str(directory / "vrrp.pid"),
            ],
            namespace=self.lan.nodes[name].netns,
        )  # fmt: skip

    async def stop_speaker(self, node: str) -> None:
        speaker = self.processes.all[f"speaker-{node}"]
        speaker.expected = True
        speaker.send(signal.SIGTERM)
        await speaker.wait(STOP_TIMEOUT)

    def kill_speaker(self, node: str) -> None:
        speaker = self.processes.all[f"speaker-{node}"]
        speaker.expected = True
        speaker.kill_tree()

    def power_off(self, node: str) -> None:
        for name, process in self.processes.all.items():
            if name.endswith(f"-{node}"):
                process.expected = True
        self.lan.power_off(node)
        self.processes.reap()

    async def power_on(self, node: str) -> None:
        self.lan.power_on(node)
        self._start_node(node)
