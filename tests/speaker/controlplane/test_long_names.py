"""Tests the objects of nodes whose names fit into no label, or into no name of another object.

`running` runs a node's control plane, with a pool 10.20.30.0/24.  `rest` waits until nothing changes.
"""

from __future__ import annotations

import re

import msgspec
import pytest

from crier.kube import resources
from crier.kube.model.names import NODE_ANNOTATION, shorten_to_label_value, speaker_object_name
from crier.kube.model.node_report import NodeReport, report_document
from tests.speaker.controlplane.lab import SPACE, open_cluster, running
from tests.tools.virtual import on_virtual_clock

LABEL = re.compile(r"[a-z0-9]([-a-z0-9_.]{0,61}[a-z0-9])?")
NAME = re.compile(r"(?=.{1,253}$)[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")


@pytest.mark.parametrize("start", ["a.", "ab.", "a-", "ab-"])
def test_each_name_fits_and_stays_distinct(start: str) -> None:
    nodes = [(start * 127)[:size] + end for size in range(253) for end in "12"]
    assert all(
        LABEL.fullmatch(shorten_to_label_value(node)) and NAME.fullmatch(speaker_object_name(node))
        for node in nodes
    )
    assert (
        len(set(map(shorten_to_label_value, nodes)))
        == len(set(map(speaker_object_name, nodes)))
        == len(nodes)
    )
    assert all(shorten_to_label_value(node) == node for node in nodes if len(node) <= 63)
    # 253 with the prefix
    assert all(speaker_object_name(node) == f"speaker-{node}" for node in nodes if len(node) <= 245)


def test_an_annotation_cannot_speak_for_another_node() -> None:
    # An annotation of a speaker's Lease has the node's full name.  It counts only if the Lease's name fits.
    lease = report_document("a" * 253, "uid", {}, 0.0)
    lease["metadata"]["namespace"] = SPACE
    assert NodeReport.decode(msgspec.json.encode(lease)).speaker == "a" * 253
    lease["metadata"] |= {"name": "speaker-b", "annotations": {NODE_ANNOTATION: "a" * 253}}
    assert NodeReport.decode(msgspec.json.encode(lease)).speaker == "b"


@pytest.mark.parametrize("size", [64, 253])
@on_virtual_clock
async def test_a_speaker_writes_and_finds_its_objects(size: int) -> None:
    node = "n" * (size - 1) + "3"
    async with open_cluster() as cluster:
        await cluster.make(resources.NODES, node)
        await cluster.make_service("web", "10.20.30.2")
        peer = {"myASN": 64500, "peerASN": 65000, "peerAddress": "127.0.0.1", "peerPort": 1}
        await cluster.make(resources.BGP_PEERS, "router", SPACE, spec=peer)
        await cluster.make(resources.BGP_ADVERTISEMENTS, "all", SPACE, spec={})
        async with running(cluster, node=node) as speaker:
            await cluster.rest()
            watches = speaker.program.watches  # they restore a shortened `node_label` from an annotation
            assert [(each.node_label, each.node) for each in watches.bgp_statuses.objects.values()] == [
                (node, node)
            ]
            assert [(each.node, each.result) for each in watches.config_states.objects.values()] == [
                (node, "Valid")
            ]
            for kind in (resources.SERVICE_BGP_STATUSES, resources.CONFIGURATION_STATES):
                (found,) = await cluster.list_objects(kind, SPACE)
                assert NAME.fullmatch(found["metadata"]["name"])
                assert all(map(LABEL.fullmatch, found["metadata"]["labels"].values()))
