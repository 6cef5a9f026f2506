"""Has the fixture `node`: the control plane of iris1 with a BGPPeer, and a stand-in for its sessions."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
import trio
from msgspec.structs import replace

from bgp_lite.prefix import parse_prefix
from crier.kube import resources
from crier.net import kube_proxy
from speaker.controlplane.bgp.backend import SessionView
from speaker.controlplane.bgp.native import NativeBackend
from speaker.ipc.messages import Members, MemberStatus
from tests.speaker.controlplane.lab import SPACE, open_cluster, running
from tests.tools.waiting import until

NAMES = {parse_prefix("10.20.30.2/32"): "web", parse_prefix("10.20.30.3/32"): "solo"}
TOR = {"myASN": 64500, "peerASN": 65000, "peerAddress": "192.0.2.254", "enableGracefulRestart": True}


class Backend(NativeBackend):
    def __init__(self, *, changed, rng=None):
        super().__init__(changed=changed, rng=rng)
        self.peers, self.services, self.history, self._states = (), {}, [], {}

    def apply(self, peers, routes, node):
        self.peers = peers
        self.services = {name: {NAMES[prefix] for prefix in table} for name, table in routes.items()}
        self.history.append(self.services.get("tor"))

    def sessions(self):
        views = (SessionView(each.name, str(each.address)) for each in self.peers)
        return [replace(view, **self._states.get(view.address, {})) for view in views]

    async def report(self, state, bfd="Down", address=TOR["peerAddress"]):
        self._states[address] = {"state": state, "bfd": bfd}
        self._changed()
        await trio.sleep(0.1)
        return self.services["tor"]


class Node:
    def __init__(self, cluster, directory):
        self.cluster, self.flag, self.has_kube_proxy = cluster, f"--state-dir={directory}", True

    @asynccontextmanager
    async def start(self, bgp_type="native", *, joins=True):
        async with running(self.cluster, self.flag, f"--bgp-type={bgp_type}") as self.speaker:
            if joins:
                await self.report_members(lacks_kube_proxy=not self.has_kube_proxy)
            await until(lambda: self.speaker.program.bgp.backend.history)
            yield self.speaker.program.bgp.backend

    async def report_members(self, *, is_other_alive=True, **own):
        members = (
            MemberStatus("iris1", "", 0, "alive", reachable=True, **own),
            MemberStatus("iris2", "", 0, "alive", reachable=is_other_alive),
        )
        await self.speaker.dataplane.send(Members(members, joined=True))
        await trio.sleep(0.5)

    async def edit_peer(self, **spec):
        await self.cluster.api.patch(resources.BGP_PEERS, "tor", {"spec": spec}, namespace=SPACE)


@pytest.fixture
async def node(virtual_clock, monkeypatch, tmp_path):
    async def http_get(host, port, path):
        return kube_proxy.Reply("works" if found.has_kube_proxy else "absent")

    monkeypatch.setattr(kube_proxy, "http_get", http_get)
    monkeypatch.setattr("speaker.controlplane.bgp.controller.NativeBackend", Backend)
    monkeypatch.setattr("speaker.controlplane.bgp.frr.open_frr", lambda *given: Backend(changed=given[2]))
    async with open_cluster() as cluster:
        await cluster.make(resources.BFD_PROFILES, "bfd", SPACE, spec={})
        await cluster.make(resources.BGP_PEERS, "tor", SPACE, spec=TOR)
        await cluster.make(resources.BGP_ADVERTISEMENTS, "all", SPACE, spec={})
        await cluster.make_service("web", "10.20.30.2")
        await cluster.make_service("solo", "10.20.30.3", externalTrafficPolicy="Local")
        found = Node(cluster, tmp_path)
        yield found
