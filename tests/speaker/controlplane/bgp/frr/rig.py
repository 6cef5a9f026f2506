"""Runs zebra, bgpd and bfdd without configuration, as in a speaker's pod.

They run on host 2 of the lab in tests/bgp_lite.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Sequence
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest

from bgp_lite.prefix import Prefix, parse_prefix
from bgp_lite.wire.attributes import Path as RoutePath
from crier.kube.model.bgppeer import BgpPeer
from crier.kube.model.node import Node
from speaker.controlplane.bgp.backend import SessionView
from speaker.controlplane.bgp.frr.backend import FrrBackend, FrrPaths
from tests.bgp_lite.rig import FrrDaemons, Rig

NODE = Node(name="node-2", internal_ips=("10.9.0.2", "fd09::2"))


class Speaker(FrrDaemons):
    """The daemons and their sockets.  bgpd does not listen, as in a speaker's pod."""

    bgpd_options = ("-p", "0")

    def __init__(self, rig: Rig, number: int = 2) -> None:
        super().__init__(rig, number)

    def kill(self, daemon: str) -> None:
        self.processes[daemon].kill()
        self.processes[daemon].wait()

    def install_vtysh(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        """Create a `vtysh` in `directory` that connects to these daemons."""
        wrapper = directory / "vtysh"
        directory.mkdir()
        real = shutil.which("vtysh")
        wrapper.write_text(f'#!/bin/sh\nexec {real} -N {self.host} "$@"\n')
        wrapper.chmod(0o755)
        monkeypatch.setenv("PATH", str(directory), prepend=":")

    @property
    def paths(self) -> FrrPaths:
        return FrrPaths(run_dir=self.run_dir, config_file=self._rig.workdir / "frr.conf")

    def show(self, command: str) -> str:
        done = subprocess.run(
            ["vtysh", "-N", self.host, "-c", command], capture_output=True, text=True, check=True
        )
        return done.stdout


def peer(name: str = "tor", address: str = "10.9.0.1", **more: Any) -> BgpPeer:
    """Create a BGPPeer with short timers."""
    found = {"my_asn": 65001, "peer_asn": 65000, "connect_time": 1} | more
    if "interface" not in found:
        found["address"] = ip_address(address)
    return BgpPeer(name=name, **found)


def paths(*prefixes: str, path: RoutePath | None = None) -> dict[Prefix, RoutePath]:
    return {parse_prefix(prefix): path or RoutePath() for prefix in prefixes}


def apply(
    backend: FrrBackend,
    peers: Sequence[BgpPeer],
    routes: dict[Prefix, RoutePath] | dict[str, dict[Prefix, RoutePath]] | None = None,
) -> None:
    """Apply peers and routes.  `routes`: the same for all peers, or by the peer's name."""
    announced_routes: dict[str, Any] = {}
    for each in peers:
        named = routes is not None and any(isinstance(key, str) for key in routes)
        announced_routes[each.name] = (routes or {}).get(each.name, {}) if named else routes or {}  # type: ignore[call-overload]
    backend.apply(peers, announced_routes, NODE)


def session(backend: FrrBackend, name: str = "tor") -> SessionView:
    return next(view for view in backend.sessions() if view.peer == name)


EVERY_FIELD = """
nodeSelector: {matchLabels: {kubernetes.io/hostname: node-2}}
bgp:
  routers:
  - asn: 65001
    id: 1.2.3.4
    prefixes: &all ["2001:db8::9/128", 203.0.113.10/32, 203.0.113.9/32]
    neighbors:
    - {asn: 65000, address: 10.9.0.1, port: 1179, sourceaddress: 10.9.0.22, password: geheim,
       holdTime: 9s, keepaliveTime: 3s, connectTime: 1s, bfdProfile: fast, ebgpMultiHop: true,
       enableGracefulRestart: true, dualStackAddressFamily: true,
       toAdvertise: {
         allowed: {prefixes: *all},
         withCommunity: [{community: "65001:7", prefixes: [203.0.113.10/32]},
                         {community: "large:65001:1:2", prefixes: [203.0.113.10/32]}],
         withLocalPref: [{localPref: 250, prefixes: [203.0.113.10/32]}],
         withAsPathPrepend: [{asPathPrepend: 2, prefixes: [203.0.113.10/32]}]}}
  - asn: 65002
    vrf: red
    prefixes: []
    neighbors:
    - {dynamicASN: external, interface: eth0, port: 179, holdTime: 90s, keepaliveTime: 30s, connectTime: 1s,
       toAdvertise: {allowed: {prefixes: []}}}
  bfdProfiles:
  - {name: fast, receiveInterval: 100, transmitInterval: 300, detectMultiplier: 3, echoInterval: 50,
     echoMode: false, passiveMode: false, minimumTtl: 254}
"""
