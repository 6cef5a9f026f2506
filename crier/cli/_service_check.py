"""Lets speakers test a Service for `crier why`: who answers on the LAN now, and whether its ports work."""

from __future__ import annotations

import time
from dataclasses import replace
from itertools import islice
from typing import Final
from urllib.parse import urlencode

import msgspec

from crier.cli._cluster import ask_all
from crier.cli._command import Command
from crier.diagnosis.vips import VipLine, vip_lines
from crier.inspect.cluster import ClusterState, Speaker
from crier.inspect.speaker_documents import WhyDocument
from crier.kube.model.service import Service

MAX_ASKED: Final = 12
"""Largest number of speakers that test the Service.  Those that get its packets come first."""
ATTEMPTS: Final = 3
"""Number of tests until a fault counts as certain.  One ARP or ND query can get lost."""


async def check_service(command: Command, cluster: ClusterState, service: Service) -> ClusterState:
    """Return the cluster with what speakers have just found out about a Service."""
    for _ in range(ATTEMPTS if any(service.ingress_ips) else 0):
        vips = _find_vips(cluster, service)
        path = f"/why?{urlencode({'service': service.key})}"
        results, _ = await ask_all(command, choose_speakers(cluster, vips), path, WhyDocument)
        cluster = replace(
            cluster,
            at=time.time(),
            speakers=tuple(add_result(speaker, results.get(speaker.node)) for speaker in cluster.speakers),
        )
        if all(vip.health != "unknown" or vip.owner not in results for vip in _find_vips(cluster, service)):
            break
    return cluster


def _find_vips(cluster: ClusterState, service: Service) -> list[VipLine]:
    return [vip for vip in vip_lines(cluster) if service.key in vip.services]


def choose_speakers(cluster: ClusterState, vips: list[VipLine]) -> list[Speaker]:
    """Return the speakers that test these VIPs: first those of nodes that get the packets."""
    nodes = [node for vip in vips for node in (vip.owner, *vip.answering, *vip.bgp_nodes[: MAX_ASKED // 2])]
    nodes += [node for vip in vips for node in vip.candidates]
    speakers = {speaker.node: speaker for speaker in cluster.speakers if speaker.document}
    chosen = (speakers[node] for node in dict.fromkeys(nodes) if node in speakers)
    return list(islice(chosen, MAX_ASKED))


def add_result(speaker: Speaker, result: WhyDocument | None) -> Speaker:
    """Add the result of a test to the `/why` document of the speaker."""
    if result is None or speaker.why is None:
        return speaker
    why = msgspec.structs.replace(speaker.why, vips=result.vips, connections=result.connections)
    return replace(speaker, why=why)
