"""Plays the speakers and the controller while a command moves the VIP of `web` off iris1."""

from __future__ import annotations

import io
from argparse import Namespace
from collections.abc import AsyncIterator, Container, Mapping
from contextlib import asynccontextmanager
from typing import Any
from urllib.parse import parse_qs

from crier.documents.lan_document import SYNS
from crier.documents.move_tests import Verdict, VerdictDocument
from crier.documents.speaker_documents import SpeakerDocument, SpeakerVip
from crier.kube.model.annotations import AVOIDED_NODES_ANNOTATION, NODE_ANNOTATION
from crier.kube.model.wire import decode_meta
from crier.kube.resources import SERVICES
from crier_cli.common.command import Command
from crier_cli.common.output import Output
from tests.allocator.clusters import Cluster, open_cluster

VIP = "10.20.30.1"


class Speakers:
    """Plays the speakers' pages.  `accepted`: for each node that can be tested, the SYNs that it accepts.

    `undoes`: the nodes on which clients fail.
    """

    def __init__(self, api_server: Cluster, accepted: Mapping[str, int], *, undoes: Container[str]) -> None:
        self._api_server, self._accepted, self._undoes = api_server, accepted, undoes
        self.is_draining = False
        """True if iris1 cannot take the VIP back by itself."""

    async def read_annotations(self) -> Mapping[str, str]:
        return (
            decode_meta(await self._api_server.api.get(SERVICES, "web", namespace="default")).annotations
            or {}
        )

    def _judge(self, target: str, present: str) -> Verdict:
        if (accepted := self._accepted.get(target)) is None:
            return Verdict.UNTESTED
        if accepted < self._accepted.get(present, SYNS):
            return Verdict.FAILED
        return Verdict.PASSED if accepted else Verdict.UNTESTED

    async def fetch(self, pod: Any, path: str, *_: object) -> VerdictDocument | SpeakerDocument:
        if path.startswith("/why"):  # a request to send test SYNs through the node `to`
            (target,) = parse_qs(path.partition("?")[2])["to"]
            return VerdictDocument(pod.node, self._judge(target, pod.node))
        # As the controller does if clients get no replies: move the VIP back, and avoid the new node.
        annotations = await self.read_annotations()
        owner = annotations.get(NODE_ANNOTATION, "iris1")
        if owner in self._undoes:
            avoided = f"{owner}=2099-01-01T00:00:00Z/1,{annotations.get(AVOIDED_NODES_ANNOTATION, '')}"
            undone = {
                NODE_ANNOTATION: owner if self.is_draining else "iris1",
                AVOIDED_NODES_ANNOTATION: avoided,
            }
            await self._api_server.patch_service("web", {"metadata": {"annotations": undone}})
        return SpeakerDocument(pod.node, vips=(SpeakerVip(VIP, owner=owner, answering=owner == pod.node),))


@asynccontextmanager
async def open_command(
    accepted: Mapping[str, int], *, undoes: Container[str] = ()
) -> AsyncIterator[tuple[Command, Speakers]]:
    options: Any = Namespace(move_timeout=0.0, lan=None, force=False)
    async with open_cluster() as api_server:
        await api_server.add_service("web")
        speakers: Any = Speakers(api_server, accepted, undoes=undoes)
        yield Command(options, api_server.api, speakers, Output(io.StringIO())), speakers
