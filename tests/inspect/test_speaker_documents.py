"""Tests that `crier.inspect.speaker_documents` decodes the documents that speakers write."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import msgspec
import trio
from hypothesis import given
from hypothesis import strategies as st

from bgp_lite.attributes import Path
from bgp_lite.prefix import parse_prefix
from crier.cli._election import elect
from crier.election.candidates import ServiceOptions
from crier.election.cluster_state import ClusterView, Configuration, group_by_service
from crier.inspect import speaker_documents
from crier.inspect.speaker_documents import (
    BadAnswer,
    Connection,
    HostDocument,
    PortCheck,
    RoutesDocument,
    SpeakerDocument,
    SpeakerInterface,
    SpeakerMember,
    SpeakerRoute,
    SpeakerVip,
    WhyDocument,
)
from speaker.controlplane import host, http_documents
from speaker.controlplane.bgp.routes import Routes
from speaker.controlplane.connections.report import Report
from speaker.controlplane.dataplane_state import DataPlaneState
from speaker.controlplane.l2_plan import plan
from speaker.ipc import messages
from speaker.ipc.messages import Hello, Members, MemberStatus, VipStatus, VipStatuses
from tests.cli.builders import NODES, cluster
from tests.speaker.controlplane.lab import settings
from tests.strict import strict
from tests.virtual.steady import on_steady_clock

pytestmark = on_steady_clock

VIP = "10.20.30.1"


@given(st.binary())
def test_any_bytes_decode_or_raise_bad_answer(data: bytes) -> None:
    for form in (SpeakerDocument, WhyDocument, HostDocument):
        with suppress(BadAnswer):
            speaker_documents.decode(data, form)


def test_every_field_is_one_that_speakers_write() -> None:
    state = cluster()
    view = ClusterView(
        state.services,
        group_by_service(state.slices),
        state.nodes,
        strict(Configuration.read(state.pools.values(), state.l2_advertisements)),
    )
    dataplane = DataPlaneState(Hello(messages.PROTOCOL, "iris1", 1, True, 1))
    dataplane.record(Members((MemberStatus("iris2", "192.0.2.2", 7946, "alive", True),), True))
    made = plan(view, "iris1", ServiceOptions())
    status = http_documents.status(
        dataplane, made, generation=1, version="9", synced=True, pids=(1, 2), uptime=3.0
    )
    unused: Any = None
    status |= Report(settings("iris1", "--keep-connections=false"), dataplane, unused, unused).describe()
    found = speaker_documents.decode(msgspec.json.encode(status), SpeakerDocument)
    assert (found.node, found.version, found.controlplane.synced) == ("iris1", "9", True)
    assert [(each.name, each.reachable) for each in found.members] == [("iris2", True)]
    assert [(each.address, each.services) for each in found.vips] == [(VIP, ("default/web",))]
    why = speaker_documents.decode(
        msgspec.json.encode(http_documents.why(dataplane, made, "", Routes())), WhyDocument
    )
    assert sorted(why.services["default/web"].candidates) == sorted(NODES)
    tried = (Connection("10.1.1.1", 80, "iris1", "refused"),)
    document = http_documents.why(dataplane, made, "", Routes())
    one = speaker_documents.decode(
        msgspec.json.encode(http_documents.service(dataplane, made, "default/web", document, tried)),
        WhyDocument,
    )
    assert ([vip.address for vip in one.vips], one.connections) == ([VIP], tried)
    assert one.services == why.services
    routes = http_documents.routes("iris1", {"tor": {parse_prefix("192.0.2.0/24"): Path()}})
    written: list[tuple[dict[str, Any], type[msgspec.Struct]]] = [
        (status, SpeakerDocument), (status["members"][0], SpeakerMember), (status["vips"][0], SpeakerVip),
        (routes, RoutesDocument), (routes["routes"][0], SpeakerRoute),
    ]  # fmt: skip
    for document, form in written:
        assert_written(document, form)


def test_a_node_yields_while_others_keep_all_its_vips() -> None:
    """Older versions of `crier` find the owners with this field."""
    state = cluster(placed={"web": "iris2"})
    dataplane = DataPlaneState(Hello(messages.PROTOCOL, "iris1", 1, True, 1))
    dataplane.record(Members(tuple(MemberStatus(name, "", 0, "alive", True) for name in NODES), True))
    for owner, yielding in (("iris3", ["iris2"]), ("iris2", [])):
        dataplane.record(VipStatuses(1, (VipStatus(VIP, owner, False, (), False, 0, 0, 0),)))
        status = http_documents.status(
            dataplane, elect(state).plan, generation=1, version="9", synced=True, pids=(1, 2), uptime=3.0
        )
        assert [member["name"] for member in status["members"] if member["yields"]] == yielding


def assert_written(document: dict[str, Any], form: type[msgspec.Struct]) -> None:
    assert {field.encode_name for field in msgspec.structs.fields(form)} <= document.keys()


async def test_every_field_about_the_node_is_one_that_speakers_write() -> None:
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener:
        other = MemberStatus("iris2", "127.0.0.1", listener.socket.getsockname()[1], "alive", True)
        document = await host.document(settings(), [other])
    assert_written(document, HostDocument)
    assert_written(document["gossip"][0], PortCheck)
    assert_written(document["interfaces"][0], SpeakerInterface)
