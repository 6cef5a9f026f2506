"""Lets speakers test a Service for `crier why`: who answers on the LAN now, and whether its ports work."""

from __future__ import annotations

import time
from dataclasses import replace
from itertools import islice
from typing import Final
from urllib.parse import urlencode

import msgspec

from crier.diagnosis.vips import VipLine, vip_lines
from crier.inspect.cluster import ClusterState, Speaker
from crier.inspect.lan_document import MAX_TARGETS, LanDocument
from crier.inspect.speaker_documents import WhyDocument
from crier.kube.model.service import Service
from crier_cli.common.cluster import ask_all
from crier_cli.common.command import Command

MAX_ASKED: Final = 12
"""Largest number of speakers that test the Service.  Those that get its packets come first."""
ATTEMPTS: Final = 3
"""Number of tests until a fault counts as certain.  One ARP or NDP query can get lost."""
SENDERS: Final = 3
"""Number of speakers that connect to other nodes.  With two for each node, a fault of the sender shows."""


async def check_service(command: Command, cluster: ClusterState, service: Service) -> ClusterState:
    """Return the cluster with what speakers have just found out about a Service."""
    if not any(service.ingress_ips):
        return cluster
    vips, path = _find_vips(cluster, service), f"/why?{urlencode({'service': service.key})}"
    for _ in range(ATTEMPTS):
        results, errors = await ask_all(command, choose_speakers(cluster, vips), path, WhyDocument)
        cluster = replace(
            cluster,
            at=time.time(),
            speakers=tuple(
                add_result(each, results.get(each.node), errors.get(each.node, ""))
                for each in cluster.speakers
            ),
        )
        vips = _find_vips(cluster, service)
        if all(vip.health != "unknown" or vip.owner not in results for vip in vips):
            break
    return cluster


async def connect_as_client(
    command: Command, cluster: ClusterState, service: Service
) -> dict[str, LanDocument]:
    """Let some speakers connect to the other nodes that serve a Service, and report their own clients."""
    vips = _find_vips(cluster, service)
    owners = {vip.owner for vip in vips}
    serving = sorted(
        {node for vip in vips for node in vip.serving}, key=lambda node: (node not in owners, node)
    )
    # those that serve come first, because they are on the same LAN
    senders = {
        each.node: each for each in (*choose_speakers(cluster, vips), *cluster.speakers) if each.document
    }
    path = f"/why?{urlencode({'service': service.key, 'to': ','.join(serving[:MAX_TARGETS])})}"
    found, _ = await ask_all(command, islice(senders.values(), SENDERS if serving else 0), path, LanDocument)
    return found


def _find_vips(cluster: ClusterState, service: Service) -> list[VipLine]:
    return [vip for vip in vip_lines(cluster) if service.key in vip.services]


def choose_speakers(cluster: ClusterState, vips: list[VipLine]) -> list[Speaker]:
    """Return the speakers that test these VIPs: first those of nodes that get the packets."""
    nodes = [node for vip in vips for node in (vip.owner, *vip.answering, *vip.bgp_nodes[: MAX_ASKED // 2])]
    nodes += [node for vip in vips for node in vip.candidates]
    speakers = {speaker.node: speaker for speaker in cluster.speakers if speaker.document}
    chosen = (speakers[node] for node in dict.fromkeys(nodes) if node in speakers)
    return list(islice(chosen, MAX_ASKED))


def add_result(speaker: Speaker, result: WhyDocument | None, error: str = "") -> Speaker:
    """Add the result of a test to the `/why` document of the speaker, or why there is none."""
    if result is None or speaker.why is None:
        return replace(speaker, test_error=error)
    why = msgspec.structs.replace(speaker.why, vips=result.vips, connections=result.connections)
    return replace(speaker, why=why, test_error="")
