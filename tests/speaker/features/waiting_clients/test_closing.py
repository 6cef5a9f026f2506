"""Tests which connections a node closes, and how often it prompts their ends."""

import socket
from unittest.mock import MagicMock

import pytest
import trio

from crier.kube import resources
from crier.kube.model.annotations import CLOSE_ANNOTATION, DRAIN_ANNOTATION
from crier.kube.model.node import ALL_ADDRESSES
from crier.net import conntrack, netlink
from crier.net.conntrack import FlowTuple
from crier.net.nftables.attributes import nest, number
from lab.host import netns, run_directory
from speaker.features.persistence.kernel.layout import FLOW_KEY
from speaker.features.waiting_clients import closing
from tests.speaker.features import running_features

cluster = running_features.cluster
CLIENT, VIP, POD = bytes([192, 0, 2, 100]), bytes([192, 0, 2, 200]), bytes([10, 1, 0, 2])
IPCTNL_MSG_CT_NEW, NLM_F_CREATE, IPS_CONFIRMED = 0x100, 0x400, 1 << 3
CTA_TUPLE_ORIG, CTA_TUPLE_REPLY, CTA_STATUS, CTA_TIMEOUT = 1, 2, 3, 7


def add_entry(client_port, server):
    """Add an entry as IPVS leaves it: its reply comes from the server, but it has no status bit of NAT."""
    original = FlowTuple(CLIENT, VIP, socket.IPPROTO_TCP, client_port, 80)
    body = (
        bytes([socket.AF_INET, 0, 0, 0])
        + nest(CTA_TUPLE_ORIG, original.encode())
        + nest(CTA_TUPLE_REPLY, original.reverse()._replace(source=server).encode())
        + number(CTA_STATUS, conntrack.IPS_SEEN_REPLY | conntrack.IPS_ASSURED | IPS_CONFIRMED)
        + number(CTA_TIMEOUT, 3600)
    )
    with netlink.open_socket(netlink.NETFILTER) as kernel:
        kernel.send(netlink.encode(IPCTNL_MSG_CT_NEW, NLM_F_CREATE, body))
    assert conntrack.find(original)


@pytest.mark.netns
def test_a_connection_that_ipvs_translates_is_closed_but_not_one_that_only_passes():
    def find():
        add_entry(40001, POD)
        add_entry(40002, VIP)
        return closing.find({VIP}, None)

    with run_directory.create() as run:
        netns.add(node := run.netns("node"))
        found = netns.inside(node, find)
        assert [each.original.source_port for each in found.entries] == [40001]
        assert list(found.count_by_port().values()) == [1]


@pytest.mark.parametrize(
    ("cause", "count", "rounds"), [("drain", 1, 2), ("drain", 3000, 12), ("stop", 3000, 2)]
)
async def test_many_connections_get_more_rounds_unless_the_speaker_stops(
    cluster, monkeypatch, cause, count, rounds
):
    monkeypatch.setattr(closing, "find", lambda *_: closing.Connections([], [bytes(FLOW_KEY.size)] * count))
    monkeypatch.setattr(closing, "forget", MagicMock())
    monkeypatch.setattr(closing, "prompt_both_ends", prompt := MagicMock())
    async with running_features.after_each_input(cluster) as speaker:
        if cause == "stop":
            await speaker.program.features.end_connections()
        else:
            annotations = {DRAIN_ANNOTATION: ALL_ADDRESSES, CLOSE_ANNOTATION: "true"}
            await cluster.api.patch(resources.NODES, "iris1", {"metadata": {"annotations": annotations}})
        await trio.sleep(30)
    assert prompt.call_count == rounds
