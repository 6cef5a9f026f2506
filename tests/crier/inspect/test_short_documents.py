"""Tests that the short documents of many speakers show the same cluster as their whole documents.

If each speaker listed all VIPs and members, the bytes would grow with the square of the cluster.  So `crier`
asks only the first `FULL_VIEW_SPEAKERS` (10) for everything, and the others for a short view, which has only
the speaker's own part.  `Speakers` builds the documents, `/status` and `/why`,
with the speaker's real code, and is also the reader's API and pod client.  `cut(a, b)` says whether a cannot
reach b; `silent` speakers are dead.  `placed` pins each Service to a node, its owner (`placed_on`).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any
from urllib.parse import parse_qsl

import msgspec
import pytest
import trio

from crier.diagnosis.message import to_json_type
from crier.diagnosis.overview import overview
from crier.documents import speaker_documents
from crier.documents.speaker_documents import SpeakerDocument, WhyDocument
from crier.inspect.cluster import ClusterState
from crier.inspect.objects import ProgramPod
from crier.inspect.pod_client import Unreachable
from crier.inspect.reader import LAN_CHECKERS, ClusterReader, ReadOptions
from crier.inspect.short_documents import FULL_VIEW_SPEAKERS
from crier.kube.model.node_facts import NodeFacts
from crier.ops.clock import unix_time
from crier_cli.common.election import elect, read_availability
from speaker.controlplane.bgp.routes import Routes
from speaker.controlplane.pages.build import Snapshot
from speaker.features.persistence.kernel.shares import make_weights
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import PROTOCOL, Hello, Members, MemberStatus, VipStatus, VipStatuses
from tests.crier_cli.builders import cluster, pod
from tests.speaker.controlplane.builders import endpoint, node, slice_of


class Speakers:
    """Speakers with `--balance` and three VIPs each.  Only the last two nodes can serve the first Service."""

    def __init__(self, count: int, *, cut: Callable[[str, str], bool] = lambda *_: False) -> None:
        self.names = [f"n{number:02}" for number in range(count)]
        services = {f"s{number}": (f"10.20.30.{number + 1}",) for number in range(3 * count)}
        placed = {name: self.names[-1 - number % count] for number, name in enumerate(services)}
        # s0 gets externalTrafficPolicy Local.  The nodes, iris1 to iris3, and s0's pod are replaced.
        state = cluster(services, placed=placed, local={"s0": "iris1"})
        self.state = replace(
            state,
            nodes={name: node(name) for name in self.names},
            speakers=(),
            leases=tuple(NodeFacts(node=name, node_subnets="10.20.30.0/24=eth0") for name in self.names),
            slices=(slice_of("s0", *map(endpoint, self.names[-2:])), *state.slices[1:]),
        )
        self.plan, self.cut = elect(self.state).plan, cut  # the plan has each VIP's candidate nodes
        self.silent: set[str] = set()
        self.paths: list[str] = []
        self.size = 0
        self.send_all = False
        # Seconds since a speaker last got an ARP reply for a VIP.
        self.age: Callable[[str, str], float] = lambda *_: 1.0

    def _snapshot(self, me: str) -> Snapshot:
        """Return one speaker's state: whom its gossip reaches, and who has replied to ARP for each VIP."""
        dataplane = DataPlaneState(Hello(PROTOCOL, me, generation=1, membership=True, controlplane_starts=1))
        reached = {name: name == me or not (self.cut(me, name) or name in self.silent) for name in self.names}
        members = (
            MemberStatus(name, "192.0.2.1", 7946, "alive", reachable=ok) for name, ok in reached.items()
        )
        dataplane.store_report(Members(tuple(members), joined=True))
        statuses = (
            VipStatus(
                vip.address, owner=vip.placed_on, answering=vip.placed_on == me, interfaces=(),
                missing_interfaces=False, requests_received=0, responses_sent=0, gratuitous_sent=0,
                answered_by=(vip.placed_on,),
                answered_at=unix_time() - self.age(me, vip.address),
            )
            for vip in self.plan.grouped.vips
        )  # fmt: skip
        dataplane.store_report(VipStatuses(1, tuple(statuses)))
        # Each node's share of balanced connections.  The uneven cases: n00 gets none, and s0 has its own.
        weights = make_weights(dict.fromkeys(self.names[1:], 1))
        return Snapshot(
            dataplane, self.plan, lambda key: make_weights({"n01": 2}) if key == "default/s0" else weights
        )

    def give_up_soon(self, _: Any) -> None:
        pass  # all of them answer

    async def fetch(self, asked: ProgramPod, path: str, form: Any) -> Any:
        await trio.lowlevel.checkpoint()
        if asked.node in self.silent:
            raise Unreachable("no answer")
        self.paths.append(path)
        query = {"view": "all"} if self.send_all else dict(parse_qsl(path.partition("?")[2]))
        snapshot = self._snapshot(asked.node)
        if form is WhyDocument:
            data = b"".join(snapshot.why(WhyDocument(asked.node), Routes(), query))
        else:
            data = b"".join(
                snapshot.status(SpeakerDocument(asked.node), query.get("view", ""), {*self.names})
            )
        self.size += len(data)
        return speaker_documents.decode(data, form)

    async def list_pages(self, *_: object, **__: object) -> Any:
        return
        yield

    async def read(self, **options: Any) -> ClusterState:
        stub: Any = self
        reader = ClusterReader(stub, "n", stub)
        await reader._read_speakers([pod(name) for name in self.names], ReadOptions(**options))
        return replace(
            self.state, read_at=unix_time(), speakers=tuple(sorted(reader._speakers.values(), key=str))
        )


def summarize(state: ClusterState) -> object:
    """Return what `crier status` shows, without timestamps, and which nodes count as available."""
    summary = overview(state)
    vips = [replace(vip, seen="") for vip in summary.vips]
    shown = msgspec.to_builtins((summary.nodes, vips, summary.problems), enc_hook=to_json_type)
    return shown, read_availability(state)


@pytest.mark.parametrize(
    ("cut", "silent"),
    [
        (lambda *_: False, ()),
        (lambda *_: False, ("n15",)),
        (lambda *pair: {*pair} == {"n12", "n17"}, ()),
        (lambda *pair: "n13" in pair, ()),
        (lambda me, other: other == "n20" and me >= "n19", ()),
        # No speaker that is first asked for everything answers.
        (lambda *_: False, [f"n{number:02}" for number in range(FULL_VIEW_SPEAKERS)]),
    ],
    ids=["well", "dead", "pair", "isolated", "minority", "no witness"],
)
@pytest.mark.variants
async def test_short_documents_show_the_same_as_the_view_all_of_each_speaker(
    cut: Any, silent: list[str]
) -> None:
    speakers = Speakers(24, cut=cut)
    speakers.silent = {*silent}
    short = await speakers.read()
    speakers.send_all = True
    assert summarize(short) == summarize(await speakers.read())
    assert overview(short).vips[0].health == "ok"  # s0 is on n23, which most speakers reach in each case


async def test_a_fresh_reply_to_any_one_speaker_shows_that_a_vip_works() -> None:
    """In a large cluster, each speaker asks the LAN for few VIPs.  For each, only one has a fresh reply."""
    speakers = Speakers(40)
    checker_of = {f"10.20.30.{number}": speakers.names[(7 - number) % 40] for number in range(1, 121)}
    speakers.age = lambda me, vip: 1.0 if checker_of[vip] == me else 1000.0
    assert {vip.health for vip in overview(await speakers.read()).vips} == {"ok"}


async def test_twice_the_cluster_needs_twice_the_bytes() -> None:
    small, large = Speakers(30), Speakers(60)
    for speakers in (small, large):
        await speakers.read(why=True, why_only="s5", recheck_lan=True)  # as `crier why s5` does
        # Only a few speakers are told to send new ARP requests.
        assert sum("lan=now" in path for path in speakers.paths) == LAN_CHECKERS
    assert large.size < 2.2 * small.size


async def test_each_speaker_reports_its_plan_for_the_services_that_were_asked_for() -> None:
    speakers = Speakers(15)
    state = await speakers.read(why=True, why_only="s5")
    expected = speakers.plan.decisions["default/s5"].candidates
    assert [each.candidates for each in state.placements_by_speaker("default/s5").values()] == 15 * [expected]
    assert not state.placements_by_speaker("default/s6")


def test_read_availability_does_not_modify_the_cached_member_reports() -> None:
    state = cluster()  # three healthy speakers, each of which reports all three as gossip members
    before = {name: dict(reports) for name, reports in state.member_reports.items()}
    read_availability(state)
    assert state.member_reports == before
