"""Tests in a real kernel whether netfilter counts as bypassed.

The node translates UDP for one VIP, and for its own address as a hostPort would.  `attach` adds a tc program
that passes all packets, like that of an observability tool.
"""

import socket
from contextlib import closing
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest

from crier.documents.speaker_documents import NetfilterUse
from crier.net.ebpf.hooks import Attached, Tcx
from lab.host import netns
from speaker.controlplane.pages import host
from speaker.features.dead_nodes.feature import is_bypassed
from speaker.features.persistence.kernel.state_file import StateFile
from speaker.installation import Installation
from speaker.ipc.messages import InterfaceAddress, LanLink, NodeAddresses
from tests.speaker.controlplane.lab import settings
from tests.speaker.lan import lan
from tests.tools.kernel_locks import run_inside
from tests.tools.waiting import PATIENCE

pytestmark = pytest.mark.netns

VIP, POD = "10.77.1.1", "10.77.0.50"
PROXY = f"""table ip proxy {{
  chain in {{ type nat hook prerouting priority -100; udp dport 80 dnat to {POD}:8080; }}
  chain out {{ type nat hook output priority -100; udp dport 80 dnat to {POD}:8080; }}
}}"""


class Node:
    def __init__(self, station, client, state_dir):
        self.station, self.client = station, client
        self.settings = replace(settings(), state_dir=state_dir)
        station.ip("address", "add", f"{POD}/24", "dev", "eth0")
        for each in (station, client):
            each.ip("route", "add", VIP, "via", station.ipv4)
        netns.nft(station.namespace, PROXY)
        index = netns.inside(station.namespace, partial(socket.if_nametoindex, "eth0"))
        links = (LanLink(index, "eth0", bytes(6)),)
        self.network = NodeAddresses((InterfaceAddress(station.ipv4, "eth0"),), links=links)

    def attach(self):
        self.station.run("tc", "qdisc", "add", "dev", "eth0", "clsact")
        self.station.run("tc", "filter", "add", "dev", "eth0", "ingress", "bpf", "bytecode", "1,6 0 0 0")

    def send(self, sender, address):
        open_udp = partial(netns.open_socket, family=socket.AF_INET, kind=socket.SOCK_DGRAM)
        with closing(open_udp(self.station.namespace)) as pod, closing(open_udp(sender.namespace)) as source:
            pod.settimeout(PATIENCE)
            pod.bind((POD, 8080))
            source.sendto(b"?", (address, 80))
            pod.recv(1)

    def judge(self):
        """Return the verdicts of `/host` and of the feature."""

        async def ask():
            document = await host.document(self.settings, (), ping=None, network=self.network)
            context = SimpleNamespace(
                settings=self.settings, dataplane=SimpleNamespace(addresses=self.network)
            )
            return document.netfilter_use, await is_bypassed(context)

        return run_inside(self.station.namespace, ask)


@pytest.fixture
def node(tmp_path):
    with lan(["node", "client"]) as stations:
        yield Node(*stations, tmp_path)


def test_beside_another_program_only_a_translated_flow_of_a_client_proves_that_netfilter_works(node):
    assert node.judge() == (NetfilterUse.FIRST, False)
    node.attach()
    node.send(node.station, VIP)
    node.send(node.client, node.station.ipv4)
    assert node.judge() == (NetfilterUse.NOT_SEEN, True)
    node.send(node.client, VIP)
    assert node.judge() == (NetfilterUse.SEEN, False)


def test_criers_own_program_is_no_plugin(node, monkeypatch):
    monkeypatch.setattr(Tcx, "list_programs", lambda _: [Attached(7)])
    assert node.judge() == (NetfilterUse.NOT_SEEN, True)
    installation = netns.inside(node.station.namespace, partial(Installation.of, node.settings))
    StateFile(installation.state_file).update(programs=frozenset({7}))
    assert node.judge() == (NetfilterUse.FIRST, False)
