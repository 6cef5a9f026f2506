"""Runs an etcd member and a kube-apiserver on each node of the lab's LAN: a highly available control plane.

Tests use it to check Crier as the provider of the virtual IP address (VIP) of the Kubernetes API.
"""

from __future__ import annotations

import datetime
import sys
from collections.abc import Mapping
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

from lab.host.process import LabProcess, Processes
from lab.kube.build import KubePrograms
from lab.kube.pki import Keys, make_keys
from lab.kube.server import ServerPlace, apiserver_command
from lab.lan import Host, Lan

PORT: Final = 6443
_ETCD_PORT: Final = 2380


class ControlPlaneNodes:
    """The API servers of one cluster.  Clients use the VIP."""

    def __init__(
        self, programs: KubePrograms, processes: Processes, lan: Lan, directory: Path, vip: IPv4Address
    ) -> None:
        self._programs, self._processes, self._lan, self._directory = programs, processes, lan, directory
        directory.mkdir(mode=0o700)
        addresses = [str(vip), "127.0.0.1", *(str(host.ipv4) for host in lan.nodes.values())]
        self.keys: Keys = make_keys(directory, addresses, datetime.datetime.now(datetime.UTC))

    def start(self, node: str) -> None:
        """Start both programs.  A node that was off has still the data of its etcd member."""
        self.start_etcd(node)
        self.start_apiserver(node)

    def start_etcd(self, node: str) -> LabProcess:
        peers = {name: f"http://{host.ipv4}:{_ETCD_PORT}" for name, host in self._lan.nodes.items()}
        for socket in self._home(node).glob("etcd.sock*"):
            socket.unlink()  # etcd cannot listen on the socket of a killed process
        return self._processes.start(
            f"etcd-{node}", self._etcd_command(node, peers), namespace=self._lan.nodes[node].netns
        )

    def _etcd_command(self, node: str, peers: Mapping[str, str]) -> list[str]:
        client = "unix://etcd.sock:0"
        return [
            *("env", "-C", str(self._home(node)), str(self._programs.etcd), "--name", node),
            *("--data-dir", "data", "--listen-client-urls", client, "--advertise-client-urls", client),
            *("--listen-peer-urls", peers[node], "--initial-advertise-peer-urls", peers[node]),
            *("--initial-cluster", ",".join(f"{name}={url}" for name, url in peers.items())),
            *("--unsafe-no-fsync", "--logger", "zap", "--log-level", "warn"),
        ]

    def start_apiserver(self, node: str) -> LabProcess:
        host: Host = self._lan.nodes[node]
        place = ServerPlace(self._home(node), str(host.ipv4), PORT)
        command = [*apiserver_command(self._programs, place, self.keys), "--bind-address=0.0.0.0"]
        return self._processes.start(f"api-{node}", command, namespace=host.netns)

    def _home(self, node: str) -> Path:
        home = self._directory / node
        home.mkdir(exist_ok=True)
        return home

    def client_command(self, vip: IPv4Address) -> list[str]:
        """Return the command of a client that sends requests to the VIP.  See `lab.kube.requests`."""
        return [
            *(sys.executable, "-m", "lab.kube.requests", f"https://{vip}:{PORT}"),
            *(str(self.keys.authority), self.keys.admin_token),
        ]
