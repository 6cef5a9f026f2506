"""Tests the plan and the conclusions of `crier verify`. tests/e2e/cluster runs it on a real cluster.

The command creates a namespace with a backend, a Service for each pool and address family (`Target`), and a
client pod on each node; `VerifyStage` does that, with each node's image.  A client's `Report` has its node's
MAC addresses and a `VipReport`: counts of ARP queries and connections, the MACs that replied, and the longest
`gap` in seconds without a connection.  With balancing, each node with a `share` must appear in `served_by`.
`cluster()` is healthy, with iris1 to iris3 and the Service `web` at `ADDRESS`; the speakers on `silent` nodes
time out after 8 s.  `explain` is the result of `crier why`.  A check's `remedy.words` is its advice.  The
fixture `stage` is an API server, and is unrelated to `VerifyStage`.
"""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Any

import msgspec
import pytest

from crier.documents.speaker_documents import BgpPlacement, DataPlaneStatus, ServicePlacement, WhyDocument
from crier.kube.client import Api
from crier.kube.model.wire import decode_meta
from crier.kube.resources import NAMESPACES, NETWORK_POLICIES, PODS
from crier_cli.drain.routes import Announcement, Announcements
from crier_cli.verify import findings, objects
from crier_cli.verify.findings import CheckedVip, Client
from crier_cli.verify.objects import Target
from crier_cli.verify.reports import Report, VipReport, parse_log
from crier_cli.verify.stage import Refused
from crier_cli.verify.stage import Stage as VerifyStage
from crier_cli.why.command import explain
from lab.api import inprocess
from tests.crier_cli.builders import NODES, cluster
from tests.crier_cli.conftest import Stage
from tests.speaker.controlplane.builders import pool_object

ADDRESS = "10.20.30.1"
VIP = CheckedVip(Target("lan", "IPv4"), ADDRESS, 0.2)  # it got the address after 0.2 s
MACS = {name: f"02:00:00:00:00:0{number}" for number, name in enumerate(NODES, 1)}
OWNER = NODES[0]
GOOD = VipReport(macs=(MACS[OWNER],), queries=10, connected=10, gap=0.1)
OTHER_HOST = "02:99:99:99:99:99"


def clients(*reports: VipReport, lan_error: str = "") -> list[Client]:
    """Return a client for each node, with these reports in the order of `NODES`."""
    return [
        Client(name, (Report({ADDRESS: report}, (MACS[name],), lan_error),))
        for name, report in zip(NODES, reports, strict=False)
    ]


@pytest.mark.parametrize(
    ("reports", "state", "text"),
    [
        # The first client is on the owner, whose own report does not count.
        ((VipReport(), GOOD, GOOD), "ok", "iris1 answers and accepts connections, asked from iris2, iris3"),
        ((VipReport(), VipReport(queries=9), GOOD), "fail", "no host answers ARP queries from iris2"),
        (
            (GOOD, VipReport(macs=(MACS[OWNER], OTHER_HOST), queries=9, connected=9), GOOD),
            "fail",
            f"{OTHER_HOST}, iris1",
        ),
        (
            (GOOD, GOOD, VipReport(macs=(MACS[OWNER],), queries=9, connected=0)),
            "fail",
            "accepts no connection from iris3",
        ),
        ((GOOD,), "skipped", "there is no second node"),
    ],
)
def test_the_lan_must_have_one_host_that_answers_and_accepts_connections(
    reports: tuple[VipReport, ...], state: str, text: str
) -> None:
    check = findings.check_lan(VIP, clients(*reports), OWNER)
    assert (check.state, text in check.text) == (state, True), check.text
    assert bool(check.remedy.words) == (state != "ok")


def test_each_node_with_a_share_must_reach_other_hosts() -> None:
    state = cluster()
    explanation = explain(state, state.services["default/web"])
    assert findings.check_shares(VIP, clients(GOOD, GOOD), explanation) is None  # no node has a share
    nodes = tuple(replace(node, share=1 / 3) for node in explanation.nodes)
    shared = replace(explanation, nodes=nodes)

    def check(*served_by: str) -> findings.Finding | None:
        report = msgspec.structs.replace(GOOD, served_by=tuple(MACS[name] for name in served_by))
        return findings.check_shares(VIP, clients(GOOD, report, GOOD), shared)

    found = check(*NODES)
    assert (found.state, found.text) == ("ok", f"{VIP}: {', '.join(NODES)} serve other hosts")
    found = check(NODES[0], NODES[2])
    assert (found.state, found.text) == ("fail", f"{VIP}: other hosts get no answer from {NODES[1]}")


def test_a_cluster_that_refuses_packet_sockets_is_no_failure() -> None:
    check = findings.check_lan(VIP, clients(GOOD, GOOD, lan_error="not allowed"), OWNER)
    assert (check.state, check.text) == ("skipped", f"{VIP}: not allowed")


def test_a_node_from_which_the_service_does_not_answer_is_named() -> None:
    assert findings.check_service(VIP, clients(GOOD, GOOD)).state == "ok"
    check = findings.check_service(VIP, clients(GOOD, VipReport(error="Connection refused")))
    assert check.state == "fail"
    assert "no connection from iris2: Connection refused" in check.text


def test_speakers_that_do_not_answer_or_do_not_reach_each_other() -> None:
    assert [check.state for check in findings.check_speakers(cluster())] == ["ok"]
    (check,) = findings.check_speakers(cluster(silent=["iris2"]))
    assert (check.state, check.about) == ("fail", "iris2")
    assert check.text == "its speaker did not answer: no answer within 8 s"
    assert "port 9120" in check.message  # the speaker's HTTP port
    assert "logs speaker-iris2" in check.remedy.command


@pytest.mark.parametrize("has_joined", [False, True])
def test_speakers_that_have_just_started_must_reach_each_other(has_joined: bool) -> None:
    """iris1 lists iris3 as unreachable or not at all.  Unlike `crier status`, verify allows no grace time."""
    state = cluster()
    first, *others = state.speakers
    assert first.document
    *members, last = first.document.members
    members += [msgspec.structs.replace(last, reachable=False)] if has_joined else []
    young = DataPlaneStatus(uptime=10.0)
    document = msgspec.structs.replace(first.document, members=tuple(members), dataplane=young)
    (check,) = findings.check_speakers(replace(state, speakers=(replace(first, document=document), *others)))
    assert (check.state, check.text) == ("fail", "the speaker on iris3 has not joined the others")


@pytest.mark.parametrize("created", [None, "", "yesterday"])
def test_a_namespace_of_unknown_age_is_kept(created: str | None) -> None:
    assert not objects.is_left_over(created, "2021-01-01T00:00:00Z")
    assert objects.is_left_over("2020-01-01T00:00:00Z", "2021-01-01T00:00:00Z")


def test_the_reason_for_a_missing_announcement_is_that_of_crier_why() -> None:
    healthy = cluster()
    explanation = explain(healthy, healthy.services["default/web"])
    assert findings.check_announcement(VIP, explanation).text == f"{VIP}: {explanation.owner} answers"
    broken = cluster(l2_advertisements=())
    check = findings.check_announcement(VIP, explain(broken, broken.services["default/web"]))
    assert check.state == "fail"
    assert "layer 2: no L2Advertisement selects" in check.text


def test_routes_are_compared_with_the_plan() -> None:
    state = cluster()
    why = {"default/web": ServicePlacement(bgp=BgpPlacement(("tor",)))}  # each speaker's plan: to peer tor
    speakers = tuple(
        type(speaker)(speaker.pod, speaker.document, why=WhyDocument(speaker.node, "", why))
        for speaker in state.speakers
    )
    state = cluster(speakers=speakers)
    sent = {name: Announcement(frozenset({"tor"})) for name in NODES}  # the peers that have got the route
    assert findings.check_bgp(VIP, state, Announcements({ADDRESS: sent}, {})).state == "ok"
    del sent["iris3"]
    check = findings.check_bgp(VIP, state, Announcements({ADDRESS: sent}, {}))
    assert check.state == "fail"
    assert "iris3 should announce it to tor, and has not" in check.text


def test_the_shortest_gap_of_all_clients_counts() -> None:
    """Of each client's longest gap, the shortest counts, because a client on the owner sees a false gap."""
    before, after = VipReport(gap=9.0), [VipReport(gap=gap) for gap in (8.0, 7.0, 0.2)]
    seen = [
        Client(name, tuple(Report({ADDRESS: report}) for report in (before, VipReport(gap=0.1), last)))
        for name, last in zip(NODES, after, strict=True)
    ]
    # The last argument has the number of reports to skip for each client.
    assert findings.longest_gap(seen, ADDRESS, dict.fromkeys(NODES, 1)) == (0.2, "iris3")
    assert findings.longest_gap([], ADDRESS, {}) == (0.0, "")


def test_one_target_for_each_pool_and_address_family() -> None:
    pools = {
        "both": pool_object("both", "10.0.0.0/30", "fd00::/64"),
        "red": pool_object("red", "10.0.1.0/30", serviceAllocation={"namespaces": ["red"]}),
    }
    targets, checks = objects.choose_targets(cluster(pools=pools), ())  # the names in --pool; () means all
    assert targets == [Target("both", "IPv4"), Target("both", "IPv6")]
    assert [check.state for check in checks] == ["skipped"]
    assert "excludes the test's Service; to test its LAN, add a small pool" in checks[0].text
    for only in (["none"], ["both", "none"]):
        (check,) = objects.choose_targets(cluster(pools=pools), only)[1]
        assert (check.state, check.text) == ("fail", "--pool: there is no pool none")
    pools["red"] = pool_object("red", "10.0.0.0/24")  # an overlap is reported, but both pools are tested
    targets, (check,) = objects.choose_targets(cluster(pools=pools), ())
    assert targets == [Target("both", "IPv4"), Target("both", "IPv6"), Target("red", "IPv4")]
    assert check.state == "fail"
    assert "overlaps" in check.text


def test_other_lines_in_the_log_explain_why_there_is_no_report() -> None:
    line = '{"vips":{"10.20.30.1":{"queries":3}}}'
    reports, other = parse_log(f"Traceback\nNo module named crier_cli.verify\n{line}\n")
    assert reports == (Report({ADDRESS: VipReport(queries=3)}),)
    assert other == "No module named crier_cli.verify"


@pytest.mark.system
@pytest.mark.parametrize("stage", ["kube"], indirect=True)
def test_pod_security_admission_accepts_the_pods(stage: Stage) -> None:
    """The backend and a client without `lan` are "restricted".  With `lan`, a client needs hostNetwork."""
    for privileged in (False, True):
        name = f"{objects.NAMESPACE_PREFIX}{privileged}".lower()
        stage.rest.create("/api/v1/namespaces", objects.namespace(name, privileged=privileged))
        pods: list[dict[str, Any]] = [
            objects.backend_pod("iris1", "crier"),
            objects.client_pod("iris1", "crier", [ADDRESS], 0.1, lan=privileged),
        ]
        for pod in pods:
            stage.rest.create(f"/api/v1/namespaces/{name}/pods", pod)
        stage.rest.create(f"/api/v1/namespaces/{name}/services", objects.service(VIP.target, ""))


async def test_the_reason_why_the_tests_own_server_does_not_run() -> None:
    async with inprocess.open_api(metallb_crds=True) as server:
        api = Api.at(server.url)
        stage = VerifyStage(api, lambda _: None)
        await stage.create()
        assert await stage.explain_backend() == "", "nothing was started yet"
        await stage.start_pods({"iris1": "crier"}, (ADDRESS,))
        assert await api.get(NETWORK_POLICIES, objects.BACKEND, namespace=stage.name), "for a default deny"
        waiting = {"state": {"waiting": {"reason": "ImagePullBackOff"}}}
        states: list[tuple[dict[str, Any], str]] = [
            ({"phase": "Pending", "containerStatuses": [waiting]}, "ImagePullBackOff"),
            ({"phase": "Failed", "reason": "Evicted", "containerStatuses": None}, "Evicted"),
            ({"phase": "Running"}, ""),
        ]
        for status, reason in states:
            await api.patch(
                PODS, objects.BACKEND, {"status": status}, namespace=stage.name, subresource="status"
            )
            assert (await stage.explain_backend()).partition(";")[0] == reason
        api.close()
    assert "ImagePullBackOff" in findings.check_backend("ImagePullBackOff").text


async def test_only_namespaces_of_earlier_runs_are_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    """Others may use the label, and another run may still be under way."""
    said: list[str] = []
    async with inprocess.open_api(metallb_crds=True) as server:
        api = Api.at(server.url)
        # All three get the label, but only `ours` has the form of a run's name: a prefix and five letters.
        ours, others = objects.choose_name(), ("shop", "crier-verify-production")
        for name in (ours, *others):
            await api.create(NAMESPACES, objects.namespace(name, privileged=True))

        async def run() -> set[str]:
            """Prepare and remove a stage, and return the namespaces that exist afterwards."""
            stage = VerifyStage(api, said.append)
            await stage.create()
            await stage.remove()
            pages = api.list_pages(NAMESPACES, label_selector=f"{objects.MANAGED_BY}=crier-verify")
            return {decode_meta(item).name async for page in pages for item in page.items}

        assert await run() == {ours, *others}  # `ours` is too young
        assert f"kubectl delete namespace {ours}" in said[0]
        fast_clock = time.time() + 7200
        monkeypatch.setattr(time, "time", lambda: fast_clock)
        assert ours in await run()  # only the API server's clock counts
        await api.patch(NAMESPACES, ours, {"metadata": {"annotations": {objects.LIFETIME_ANNOTATION: "0"}}})
        assert await run() == set(others)
        # a namespace that exists already is not this run's
        monkeypatch.setattr(objects, "choose_name", lambda: "shop")
        with pytest.raises(Refused, match="already exists"):
            await run()
        stage = VerifyStage(api, said.append)
        with pytest.raises(Refused, match="already exists"):
            await stage.create()
        await stage.remove()
        assert await api.get(NAMESPACES, "shop")
        api.close()
