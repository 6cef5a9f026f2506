"""Tests that `crier.documents.speaker_documents` decodes the documents that speakers write.

`Snapshot` is the speaker's code that writes them, from the data plane's messages and the plan.  `cluster()`
has the nodes iris1 to iris3 and the Service default/web with `VIP`; `elect` computes its plan.  A speaker
serves `/status` (`SpeakerDocument`), `/why` (`WhyDocument`, its plan for each Service) and `/host`.
`dataplane.store_report` takes a message of its data plane.  A *member* is a node in the gossip.
"""

from __future__ import annotations

from functools import partial

import msgspec
import pytest
import trio

from crier.documents import speaker_documents
from crier.documents.speaker_documents import BadResponse, HostDocument, SpeakerDocument, WhyDocument
from crier_cli.common.election import elect
from speaker.controlplane.bgp.routes import Routes
from speaker.controlplane.pages import host
from speaker.controlplane.pages.build import Snapshot
from speaker.dataplane.gossip_pings import ping_member
from speaker.ipc import messages
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import Hello, Members, MemberStatus
from tests.crier.diagnosis.builders import with_host
from tests.crier_cli.builders import NODES, cluster
from tests.speaker.controlplane.lab import settings
from tests.tools.fuzzing import fuzz_json
from tests.tools.virtual.steady import on_steady_clock
from tests.tools.waiting import PATIENCE

pytestmark = on_steady_clock

VIP = "10.20.30.1"
HELLO = Hello(messages.PROTOCOL, "iris1", generation=1, membership=True, controlplane_starts=1)


def test_a_damaged_document_is_decoded_or_raises_bad_response() -> None:
    state = with_host(cluster(), "iris1", routes=(speaker_documents.KernelRoute("10.20.30.0/24", "eth0"),))
    snapshot = Snapshot(DataPlaneState(HELLO), elect(state).plan)
    valid = {
        SpeakerDocument: msgspec.json.encode(state.speakers[0].document),
        WhyDocument: b"".join(snapshot.why(WhyDocument("iris1"), Routes(), {})),
        HostDocument: msgspec.json.encode(state.speakers[0].host),
    }
    for form, data in valid.items():
        # Decode many mutations of the valid document.  Only BadResponse may be raised.
        fuzz_json(partial(speaker_documents.decode, document_type=form), BadResponse, data)


def test_the_whole_documents_list_the_nodes_for_each_vip() -> None:
    dataplane = DataPlaneState(HELLO)
    dataplane.store_report(
        Members((MemberStatus("iris2", "192.0.2.2", 7946, "alive", reachable=True),), joined=True)
    )
    snapshot = Snapshot(dataplane, elect(cluster()).plan)
    found = speaker_documents.decode(b"".join(snapshot.status(SpeakerDocument("iris1"))), SpeakerDocument)
    assert [(each.name, each.reachable) for each in found.members] == [("iris2", True)]
    assert [(each.address, sorted(each.candidates)) for each in found.vips] == [(VIP, sorted(NODES))]
    why, one = (
        speaker_documents.decode(b"".join(snapshot.why(WhyDocument("iris1"), Routes(), query)), WhyDocument)
        for query in ({}, {"service": "default/web"})
    )
    assert list(why.services["default/web"].candidates) == found.vips[0].candidates
    assert (one.services, one.vips) == (why.services, found.vips)


async def test_the_command_reads_the_host_document_that_speakers_write(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(host, "CHECKS_TIMEOUT", PATIENCE)
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener:
        other = MemberStatus("iris2", "127.0.0.1", listener.socket.getsockname()[1], "alive", reachable=True)
        document = await host.document(settings(), [other], ping=lambda each: ping_member(each, settings()))
    assert msgspec.json.decode(msgspec.json.encode(document), type=HostDocument) == document
    # no error, and the node answers
    assert [(port.name, port.tcp, port.node_answers) for port in document.gossip] == [("iris2", "", True)]
