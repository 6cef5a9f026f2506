"""Tests a running control plane with a Kubernetes API and a simulated data plane.

The cluster has the nodes iris1 and iris2 with speaker pods at 192.0.2.1 and 192.0.2.2, the pool `default`
(10.20.30.0/24) and the L2Advertisement `all`.  `running` runs the control plane of iris1 with a fake data
plane, whose last desired state had the number `generation`.  `announcing` also creates the Service `web` with
10.20.30.2, for which the hash elects iris1.  `wait_for_vips` waits for exactly these VIPs, and confirms them.
`rest` waits until nothing changes.  `cluster` is the embedded API on a virtual clock, and then a real one.
`tiers=(2,)` makes both candidates of a VIP equally good, and the default `()` is MetalLB's hash election.
To confirm, the fake reports the first `reachable` candidate as the owner.  `make_service` also creates the
ready EndpointSlice NAME-1.  `config_is_stale` means that an older configuration is still in use.
"""

from __future__ import annotations

import json
import ssl
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from crier.kube import resources
from crier.kube.model.annotations import NODE_ANNOTATION
from crier.kube.model.gossip_port import PublishedPort
from crier.kube.model.node import EXCLUDE_LABEL
from crier.kube.model.node_facts import MINORITY_ANNOTATION, facts_document
from crier.net.kube_proxy import Reply
from lab.api.faults import FaultRule
from speaker.controlplane import health as probes
from speaker.controlplane.cluster.partition_timer import MIN_PARTITION_TIME
from speaker.ipc.messages import DesiredState, KubeProxyState, Members, MemberStatus, NodeAddresses, Vip
from tests.speaker.controlplane.lab import (
    NODES,
    SPACE,
    Cluster,
    announcing,
    assigned_event,
    connect,
    embedded_api_only,
    open_cluster,
    running,
    wait_for_config_state,
    wait_for_events,
    wait_for_l2_statuses,
)
from tests.tools.places import free_port
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import PATIENCE, eventually, until

# ----------------------------------------------------------------------------------- desired state


async def test_a_service_with_an_address_is_in_the_desired_state(cluster: Cluster) -> None:
    async with running(cluster, generation=41) as speaker:
        await until(lambda: speaker.dataplane.desired_states)
        assert speaker.dataplane.desired_state == DesiredState(42, ())
        await cluster.make_service("web", "10.20.30.2")
        await until(lambda: speaker.dataplane.addresses)
        (vip,) = speaker.dataplane.desired_state.vips
        assert vip == Vip("10.20.30.2", ("default/web",), ("iris1", "iris2"), only_pod_node="iris1")


async def test_removed_services_leave_the_desired_state(cluster: Cluster) -> None:
    await cluster.make_service("web", "10.20.30.2")
    await cluster.make_service("db", "10.20.30.3")
    async with running(cluster) as speaker:
        await speaker.wait_for_vips("10.20.30.2", "10.20.30.3")
        await cluster.api.delete(resources.SERVICES, "db", namespace="default")
        await speaker.wait_for_vips("10.20.30.2")
        await cluster.assign("web", "10.20.30.7")
        await speaker.wait_for_vips("10.20.30.7")
        patch = {"endpoints": [{"addresses": ["10.1.0.1"], "conditions": {"ready": False}}]}
        await cluster.api.patch(resources.ENDPOINT_SLICES, "web-1", patch, namespace="default")
        await speaker.wait_for_vips()


@embedded_api_only
async def test_a_new_controlplane_sends_nothing_before_all_lists_are_complete(cluster: Cluster) -> None:
    """Otherwise the data plane would stop responding for VIPs that the control plane has not read yet."""
    await cluster.make_service("web", "10.20.30.2")
    for plural in ("services", "endpointslices.discovery.k8s.io", "nodes", "ipaddresspools.metallb.io"):
        cluster.faults.set(FaultRule(verb="list", resource=plural, status=503))
        async with running(cluster, generation=7) as speaker:
            await until(lambda: len(speaker.program.watches.unsynced) == 1)  # only the failing list
            status, body = await speaker.fetch("/readyz")
            assert status == 503
            assert plural.split(".")[0] in body.decode()
            assert speaker.dataplane.desired_states == []
            cluster.faults.clear()
            await until(lambda: speaker.dataplane.desired_states)
            assert [(each.generation, len(each.vips)) for each in speaker.dataplane.desired_states] == [
                (8, 1)  # the next generation, and already with the VIP
            ]
            await speaker.until_ready()


async def test_a_speaker_without_gossip_key_is_not_ready(cluster: Cluster, tmp_path: Path) -> None:
    """Otherwise a rollout would replace all speakers by ones that cannot join the others."""
    async with running(cluster, f"--ml-secret-key-path={tmp_path}") as speaker:
        await until(lambda: speaker.dataplane.desired_states)
        status, body = await speaker.fetch("/readyz")
        assert status == 503
        assert body.decode().startswith(f"waiting for the gossip key {tmp_path}/secretkey")
        (tmp_path / "secretkey").write_bytes(b"secret")
        await speaker.until_ready()


@on_virtual_clock
async def test_a_speaker_that_can_respond_for_nothing_is_not_ready() -> None:
    async with open_cluster() as cluster:
        await cluster.make_service("web", "10.20.30.2")
        async with running(cluster, node="iris3") as speaker:
            await cluster.rest()
            assert await speaker.fetch("/readyz") == (503, b"waiting for the Node iris3: check --node-name\n")
        async with running(cluster) as speaker:
            await speaker.dataplane.send(Members((), joined=False, problem="the port is in use"))
            await speaker.dataplane.send(NodeAddresses(()))  # the node has no usable interface
            await cluster.rest()
            assert await speaker.fetch("/readyz") == (503, b"waiting for gossip: the port is in use\n")
            status = json.loads((await speaker.fetch("/status"))[1])
            assert status["dataplane"]["gossip_problem"] == "the port is in use"
            await speaker.wait_for_vips("10.20.30.2")
            await cluster.rest()
            assert b"interface that is up and not excluded" in (await speaker.fetch("/readyz"))[1]
            await cluster.api.delete(resources.L2_ADVERTISEMENTS, "all", namespace=SPACE)
            await speaker.until_ready()  # BGP needs none


@on_virtual_clock
async def test_the_dataplane_learns_that_kube_proxy_works(monkeypatch: pytest.MonkeyPatch) -> None:
    async def ask(*_: object) -> Reply:
        return Reply("works")

    monkeypatch.setattr("crier.net.kube_proxy.http_get", ask)
    async with open_cluster() as cluster, running(cluster) as speaker:
        await until(lambda: KubeProxyState(works=True) in speaker.dataplane.received)


async def test_the_startup_probe_waits_for_the_gossip_key(cluster, tmp_path, monkeypatch):
    """Once /healthz succeeds, the kubelet mounts a new key up to 90 s late.  `KEY_TIMEOUT` ends the wait."""
    async with running(cluster, f"--ml-secret-key-path={tmp_path}") as speaker:
        await until(lambda: speaker.dataplane.desired_states)
        answers: list[int] = []

        async def probe() -> None:
            answers.append((await speaker.fetch("/healthz"))[0])

        async with trio.open_nursery() as nursery:
            nursery.start_soon(probe)
            assert (await speaker.fetch("/readyz"))[0] == 503
            assert not answers
            (tmp_path / "secretkey").write_bytes(b"secret")
        assert answers == [200]
        (tmp_path / "secretkey").unlink()
        monkeypatch.setattr(probes, "KEY_TIMEOUT", 0.0)
        assert (await speaker.fetch("/healthz"))[0] == 200


async def test_the_annotated_node_comes_first_until_a_speaker_of_metallb_joins(cluster: Cluster) -> None:
    async with announcing(cluster) as speaker:
        dataplane = speaker.dataplane
        hashed = dataplane.desired_state.vips[0].candidates
        placed = {"metadata": {"annotations": {NODE_ANNOTATION: hashed[1]}}}  # places the Service on iris2
        await cluster.api.patch(resources.SERVICES, "web", placed, namespace="default")
        await until(lambda: dataplane.desired_state.vips[0].candidates == hashed[::-1])
        assert dataplane.desired_state.vips[0].tiers == (2,)
        for metallb, expected in ((True, hashed), (False, hashed[::-1])):
            member = MemberStatus(
                "iris2", "192.0.2.9", 7946, "alive", reachable=True, metallb_election=metallb
            )
            await dataplane.send(Members((member,), joined=True))
            await until(lambda: dataplane.desired_state.vips[0].candidates == expected)  # noqa: B023
            assert dataplane.desired_state.vips[0].tiers == (() if metallb else (2,))


async def test_after_a_change_of_a_node_the_control_plane_makes_no_lists_of_candidates(cluster, monkeypatch):
    """With 10,000 VIPs this would take longer than all the rest."""
    async with announcing(cluster) as speaker:
        monkeypatch.setattr(
            "speaker.controlplane.l2.plan.list_vips", lambda _: pytest.fail("all lists were made")
        )
        before = len(speaker.dataplane.desired_states)
        excluded = {"metadata": {"labels": {EXCLUDE_LABEL: ""}}}
        await cluster.api.patch(resources.NODES, "iris2", excluded)
        await until(lambda: len(speaker.dataplane.desired_states) > before)
        assert speaker.dataplane.desired_state.vips[0].candidates == ("iris1",)


async def test_a_speaker_that_reaches_no_majority_reports_it(cluster: Cluster) -> None:
    """So the controller does not place all VIPs on its node.  iris2 counts because it has a speaker pod."""
    async with running(cluster) as speaker:
        await speaker.dataplane.send(NodeAddresses(()))  # nothing is published before this report
        for names, expected in ((NODES[:1], "true"), (NODES, None)):  # the annotation in its Lease
            members = tuple(MemberStatus(name, "192.0.2.9", 7946, "alive", reachable=True) for name in names)
            await speaker.dataplane.send(Members(members, joined=True))

            def right(found: dict[str, Any] | None) -> bool:
                annotations = (found or {}).get("metadata", {}).get("annotations", {})
                return found is not None and (annotations.get(MINORITY_ANNOTATION) or None) == expected  # noqa: B023

            await until(lambda: cluster.get_object(resources.LEASES, "speaker-iris1", SPACE), right)


async def test_many_changes_at_once_cause_few_plans(cluster: Cluster) -> None:
    async with running(cluster) as speaker:
        await until(lambda: speaker.dataplane.desired_states)
        async with trio.open_nursery() as nursery:
            for number in range(60):
                nursery.start_soon(cluster.make_service, f"web-{number}", f"10.20.30.{number + 10}")
        await until(lambda: len(speaker.dataplane.addresses) == 60)
        # `make_service` writes EndpointSlice, Service and status; a plan for each write would be 180
        assert speaker.program.metrics.plans.value() < 180
        assert [each.generation for each in speaker.dataplane.desired_states] == sorted(
            {each.generation for each in speaker.dataplane.desired_states}
        )


async def test_a_speaker_publishes_its_gossip_port_and_follows_that_of_a_peer(cluster: Cluster) -> None:
    async with running(cluster) as speaker:
        await speaker.dataplane.send(NodeAddresses(()))  # before that, a speaker publishes nothing
        watches = speaker.program.watches
        await until(lambda: watches.own_lease and watches.own_lease.gossip_port.port == 7946)
        (peer,) = (pod for pod in watches.pods.objects.values() if pod.ip == "192.0.2.2")
        uid = watches.nodes.objects[peer.node_name].uid
        lease = facts_document(peer.node_name, uid, {}, {}, (), gossip_port=PublishedPort(7950, peer.name))
        await cluster.api.apply(resources.LEASES, lease, namespace=SPACE, field_manager="peer")
        await until(lambda: speaker.dataplane.seeds == ("192.0.2.2:7950",))


async def test_speakers_are_found_by_their_pods(cluster: Cluster) -> None:
    async with running(cluster) as speaker:
        await until(lambda: speaker.dataplane.seeds == ("192.0.2.2",))  # the addresses that gossip joins
        await cluster.make(
            resources.PODS,
            "speaker-3",
            SPACE,
            metadata={"labels": {"app": "metallb", "component": "speaker"}},
            spec={"containers": [{"name": "speaker", "image": "x"}]},
        )
        await cluster.make(
            resources.PODS,
            "other",
            SPACE,
            spec={"containers": [{"name": "x", "image": "x"}]},
            status={"podIP": "192.0.2.77"},
        )
        await cluster.set_status(
            resources.PODS, "speaker-3", SPACE, {"podIP": "192.0.2.3", "phase": "Running"}
        )
        await until(lambda: speaker.dataplane.seeds == ("192.0.2.2", "192.0.2.3"))
        await cluster.set_status(resources.PODS, "speaker-3", SPACE, {"phase": "Failed"})
        await until(lambda: speaker.dataplane.seeds == ("192.0.2.2",))


# ------------------------------------------------------------------------------ the API comes and goes


@pytest.mark.parametrize("forgotten", [False, True])
@embedded_api_only
async def test_a_lost_watch_withdraws_no_vip_and_catches_up(cluster: Cluster, forgotten: bool) -> None:
    async with announcing(cluster) as speaker:
        if forgotten:
            cluster.faults.forget_history()  # the watches get status 410, and must list again
        cluster.faults.drop_watches()
        await cluster.make_service("db", "10.20.30.3")
        await until(lambda: speaker.dataplane.addresses == ("10.20.30.2", "10.20.30.3"))
        assert all(
            "10.20.30.2" in {vip.address for vip in each.vips} for each in speaker.dataplane.desired_states
        )


@embedded_api_only
async def test_after_an_interruption_of_the_network_the_watches_start_again(cluster: Cluster) -> None:
    """Otherwise the node may know an old state for as long as it was cut off.

    A partition of gossip for `MIN_PARTITION_TIME` restarts the watch, which makes two requests in all.
    """
    counted = cluster.faults.counted  # the number of requests, by verb and resource
    async with announcing(cluster) as speaker:
        await cluster.rest()
        for seconds, watches in ((MIN_PARTITION_TIME / 2, 1), (MIN_PARTITION_TIME * 2, 2)):
            speaker.dataplane.reachable = {"iris1"}
            await speaker.dataplane.confirm_state()
            await trio.sleep(seconds)
            speaker.dataplane.reachable = set(NODES)
            await speaker.dataplane.confirm_state()
            await cluster.rest()
            assert counted["watch services"] == watches


@embedded_api_only
async def test_an_outage_of_the_api_withdraws_no_vip(cluster: Cluster) -> None:
    async with announcing(cluster) as speaker:
        await speaker.until_ready()
        before = len(speaker.dataplane.desired_states)
        cluster.faults.set_outage(True)
        await trio.sleep(60)
        assert not speaker.program.watches.services.connected
        assert (await speaker.fetch("/readyz"))[0] == 200
        assert len(speaker.dataplane.desired_states) == before
        cluster.faults.set_outage(False)
        await cluster.make_service("db", "10.20.30.3")
        await until(lambda: speaker.dataplane.addresses == ("10.20.30.2", "10.20.30.3"))
        assert all(
            "10.20.30.2" in {vip.address for vip in each.vips} for each in speaker.dataplane.desired_states
        )


@embedded_api_only
async def test_a_controlplane_that_starts_during_an_outage_sends_nothing_until_it_is_over(cluster):
    await cluster.make_service("web", "10.20.30.2")
    cluster.faults.set_outage(True)
    async with running(cluster, generation=3) as speaker:
        assert (await speaker.fetch("/healthz"))[0] == 200
        assert (await speaker.fetch("/readyz"))[0] == 503
        assert speaker.dataplane.received == []
        cluster.faults.set_outage(False)
        await until(lambda: speaker.dataplane.addresses == ("10.20.30.2",))
        assert len(speaker.dataplane.desired_states) == 1


async def test_a_restarted_controlplane_sends_the_same_desired_state(cluster: Cluster) -> None:
    await cluster.make_service("web", "10.20.30.2")
    async with running(cluster) as first:
        await first.wait_for_vips("10.20.30.2")
        (made,) = await wait_for_l2_statuses(cluster, {("iris1", "web")})
    async with running(cluster, generation=first.dataplane.desired_state.generation) as second:
        await until(lambda: second.dataplane.desired_states)
        assert second.dataplane.desired_state.vips == first.dataplane.desired_state.vips
        assert second.dataplane.desired_state.generation > first.dataplane.desired_state.generation
        await second.dataplane.confirm_state()
        # MetalLB's tests look for the newest event: there is one more after a restart
        await wait_for_events(cluster, assigned_event("web"), assigned_event("web"))
        (still,) = await wait_for_l2_statuses(cluster, {("iris1", "web")})
        assert still["metadata"]["uid"] == made["metadata"]["uid"], "the status outlives the control plane"


async def test_without_its_dataplane_the_controlplane_ends(cluster: Cluster) -> None:
    async with running(cluster) as speaker:
        await until(lambda: speaker.dataplane.desired_states)
        speaker.dataplane.end()
        with trio.fail_after(PATIENCE):
            await speaker.gone.wait()


# -------------------------------------------------------------------------------- configuration

WRONG_SELECTOR = {"nodeSelectors": [{"matchLabels": {"-rack": "1"}}]}  # a label must not start with "-"


async def test_an_invalid_configuration_changes_only_the_configuration_state(cluster: Cluster) -> None:
    await cluster.make_service("web", "10.20.30.2")
    async with running(cluster) as speaker:
        await speaker.wait_for_vips("10.20.30.2")
        good = await wait_for_config_state(cluster, result="Valid")
        assert good["metadata"]["labels"] == {
            "metallb.io/component-type": "speaker",
            "metallb.io/node-name": "iris1",
        }
        assert [each["name"] for each in good["metadata"]["ownerReferences"]] == ["speaker-iris1"]  # the pod
        before = len(speaker.dataplane.desired_states)
        await cluster.make_pool("overlapping", "10.20.30.128/25")  # it overlaps `default`
        bad = await wait_for_config_state(cluster, result="Invalid")
        (condition,) = bad["status"]["conditions"]
        assert (condition["type"], condition["status"]) == ("configReconcilerValid", "False")
        assert condition["reason"] == "ConfigurationError"
        assert condition["message"] == bad["status"]["errorSummary"]
        assert condition["message"].startswith("configuration error: ")
        assert "overlaps with already defined CIDR" in condition["message"]
        assert speaker.config_is_stale
        assert len(speaker.dataplane.desired_states) == before
        # what else changes is still acted upon, by the last good configuration
        await cluster.make_service("db", "10.20.30.3")
        await until(lambda: speaker.dataplane.addresses == ("10.20.30.2", "10.20.30.3"))
        await cluster.api.delete(resources.IP_ADDRESS_POOLS, "overlapping", namespace=SPACE)
        mended = await wait_for_config_state(cluster, result="Valid")
        assert "errorSummary" not in mended["status"]
        assert not speaker.config_is_stale
        assert b"\nmetallb_k8s_client_config_loaded_bool 1\n" in speaker.program.metrics.registry.render()


async def test_a_speaker_that_starts_leaves_out_only_what_is_invalid(cluster: Cluster) -> None:
    await cluster.make_service("web", "10.20.30.2")
    await cluster.make_pool("overlapping", "10.20.30.128/25")
    await cluster.make(resources.L2_ADVERTISEMENTS, "wrong", SPACE, spec=WRONG_SELECTOR)
    async with running(cluster) as speaker:
        await speaker.wait_for_vips("10.20.30.2")
        bad = await wait_for_config_state(cluster, result="Invalid")
        assert "overlapping: spec.addresses: " in bad["status"]["errorSummary"]
        assert "wrong: spec.nodeSelectors[0]." in bad["status"]["errorSummary"]
        await speaker.until_ready()


async def test_without_a_valid_configuration_the_speaker_is_not_ready(cluster: Cluster) -> None:
    """So a rollout stops, and the data plane keeps the desired state of the previous control plane."""
    await cluster.make_service("web", "10.20.30.2")
    await cluster.api.delete(resources.L2_ADVERTISEMENTS, "all", namespace=SPACE)
    await cluster.make(resources.L2_ADVERTISEMENTS, "wrong", SPACE, spec=WRONG_SELECTOR)  # the only one
    async with running(cluster, generation=5) as speaker:
        await wait_for_config_state(cluster, result="Invalid")
        assert speaker.dataplane.desired_states == []
        status, body = await speaker.fetch("/readyz")
        assert (status, b"a valid configuration: wrong: spec.nodeSelectors[0]" in body) == (503, True)
        await cluster.make(resources.L2_ADVERTISEMENTS, "all", SPACE, spec={})
        await until(lambda: speaker.dataplane.addresses == ("10.20.30.2",))
        await speaker.until_ready()


async def test_a_removed_pool_stays_until_its_service_has_another_address(cluster: Cluster) -> None:
    async with announcing(cluster) as speaker:
        await cluster.make_pool("new", "10.20.40.0/24")
        await cluster.api.delete(resources.IP_ADDRESS_POOLS, "default", namespace=SPACE)
        await until(lambda: speaker.config_is_stale)
        assert speaker.dataplane.addresses == ("10.20.30.2",)
        await cluster.assign("web", "10.20.40.1")
        await until(lambda: speaker.dataplane.addresses == ("10.20.40.1",))
        assert not speaker.config_is_stale
        assert not [each for each in speaker.dataplane.desired_states if not each.vips]


async def test_an_overwritten_status_stops_neither_the_vip_nor_new_pools(cluster: Cluster) -> None:
    """Another load balancer replaces the address, which then lies in no pool."""
    async with announcing(cluster) as speaker:
        await cluster.assign("web", "203.0.113.9")  # the speaker keeps announcing the old address
        await cluster.make_pool("new", "10.20.31.0/24")
        await cluster.make_service("db", "10.20.31.1")
        await speaker.wait_for_vips("10.20.30.2", "10.20.31.1")
        for state in speaker.dataplane.desired_states:
            assert "10.20.30.2" in [vip.address for vip in state.vips]


async def test_a_deleted_configuration_state_comes_back(cluster: Cluster) -> None:
    async with running(cluster):
        first = await wait_for_config_state(cluster, result="Valid")
        await cluster.api.delete(resources.CONFIGURATION_STATES, "speaker-iris1", namespace=SPACE)
        await until(
            lambda: wait_for_config_state(cluster, result="Valid"),
            lambda again: again["metadata"]["uid"] != first["metadata"]["uid"],
        )


# ------------------------------------------------------------------------- labels, status and metrics


@on_virtual_clock
async def test_labels_count_as_soon_as_an_advertisement_selects_them() -> None:
    """Speakers keep only the labels that selectors use.  While they fetch others, `db` must stay."""
    async with open_cluster() as cluster:
        await cluster.make_service("web", "10.20.30.1")
        await cluster.make_service("db", "10.20.30.2")
        for name, team in (("web", "blue"), ("db", "red")):
            labels = {"metadata": {"labels": {"team": team, "all": "yes"}}}
            await cluster.api.patch(resources.SERVICES, name, labels, namespace="default")
        async with running(cluster) as speaker:
            await speaker.wait_for_vips("10.20.30.1", "10.20.30.2")
            begun = len(speaker.dataplane.desired_states)
            for selected in ({"all": "yes"}, {"team": "red"}):
                selectors = {"spec": {"serviceSelectors": [{"matchLabels": selected}]}}
                await cluster.api.patch(resources.L2_ADVERTISEMENTS, "all", selectors, namespace=SPACE)
            await speaker.wait_for_vips("10.20.30.2")
            for state in speaker.dataplane.desired_states[begun:]:
                assert "10.20.30.2" in [vip.address for vip in state.vips]


async def test_the_status_document_has_a_version_only_when_the_plan_has_it(cluster: Cluster) -> None:
    async with announcing(cluster) as speaker:
        await cluster.make_service("db", "10.20.30.3")
        for kind, name in ((resources.SERVICES, "db"), (resources.ENDPOINT_SLICES, "db-1")):
            metadata = json.loads(await cluster.api.get(kind, name, namespace="default"))["metadata"]
            async for attempt in eventually():
                with attempt:
                    applied = json.loads((await speaker.fetch("/status"))[1])["controlplane"][
                        "applied_versions"
                    ]
                    assert applied[kind.plural] >= int(metadata["resourceVersion"])
        assert "10.20.30.3" in [vip.address for vip in speaker.program.planner.plan.grouped.vips]


async def test_the_status_document_lists_the_members_and_the_vips(cluster: Cluster) -> None:
    async with announcing(cluster) as speaker:
        await wait_for_l2_statuses(cluster, {("iris1", "web")})
        status, body = await speaker.fetch("/status")
        assert status == 200
        document = json.loads(body)
        fields = "node version joined members vips unannounced time kube_proxy dataplane"
        assert document.keys() >= {*fields.split(), "controlplane", "bgp", "balancing", "keeping"}
        assert document["node"] == "iris1"
        assert document["joined"] is True
        assert document["members"][1] == {  # the fake leaves all fields from "unable" on unset
            "name": "iris2",
            "address": "192.0.2.9",  # as the fake data plane reports for all members
            "port": 7946,
            "state": "alive",
            "reachable": True,
            "unable": [],
            "in_hiccup": False,
            "down": False,
            "hung": False,
            "flapping": False,
            "living": False,
            "metallb_election": False,
            "balances": False,
            "keeps": False,
            "lacks_kube_proxy": False,
            "unheard": [],
            "kube_proxy_failed": False,
            "cut_off": [],
            "missing": [],
            "doubt": "",
            "doubt_until": 0.0,
            "profile": 0,
        }
        (vip,) = document["vips"]
        assert vip["address"] == "10.20.30.2"
        assert vip["services"] == ["default/web"]
        assert vip["owner"] == "iris1"
        assert vip["answering"] is True
        assert vip["candidates"] == ["iris1", "iris2"]
        assert vip["requests_received"] == 5  # as the fake data plane reports
        assert set(document["dataplane"]) >= {
            "pid",
            "uptime",
            "loop_late_max",
            "loop_late_p99",
            "controlplane_starts",
        }
        assert document["controlplane"]["synced"] is True
        why = json.loads((await speaker.fetch("/why"))[1])
        assert why["services"]["default/web"]["nodes"].get("iris1") is None  # no reason against this node
        assert (await speaker.fetch("/healthz")) == (200, b"ok")


async def test_the_metrics_follow_the_announced_services(cluster: Cluster) -> None:
    async with announcing(cluster) as speaker:
        await speaker.dataplane.report_event("took_over", "10.20.30.2")
        await until(lambda: speaker.program.metrics.events.value("took_over"))
        await wait_for_l2_statuses(cluster, {("iris1", "web")})
        text = (await speaker.fetch("/metrics"))[1].decode()
        labels = 'service="default/web",protocol="layer2",node="iris1",ip="10.20.30.2"'
        for line in (
            f"metallb_speaker_announced{{{labels}}} 1",
            'metallb_layer2_requests_received{ip="10.20.30.2"} 5',  # the fake data plane reports 5, 4 and 3
            'metallb_layer2_responses_sent{ip="10.20.30.2"} 4',
            'metallb_layer2_gratuitous_sent{ip="10.20.30.2"} 3',
            "metallb_k8s_client_config_loaded_bool 1",
            "metallb_k8s_client_config_stale_bool 0",
            "metallb_k8s_client_update_errors_total 0",
            'crier_speaker_members{state="alive"} 2',
            'crier_speaker_events_total{what="took_over"} 1',
        ):
            assert line in text.splitlines()
        await cluster.api.delete(resources.SERVICES, "web", namespace="default")
        await speaker.wait_for_vips()
        await wait_for_l2_statuses(cluster, set())
        # the metric follows the desired state, not the API
        fetch = partial(speaker.fetch, "/metrics")
        await until(fetch, lambda answer: b"metallb_speaker_announced{" not in answer[1])


async def test_without_gossip_the_vip_is_still_planned_and_gets_its_l2_status(cluster: Cluster) -> None:
    await cluster.make_service("web", "10.20.30.2")
    async with running(cluster, membership=False) as speaker:
        speaker.dataplane.reachable = {"iris1"}
        await speaker.wait_for_vips("10.20.30.2")
        await wait_for_l2_statuses(cluster, {("iris1", "web")})


async def test_a_health_probe_port_in_use_does_not_stop_the_announcements(cluster: Cluster) -> None:
    await cluster.make_service("web", "10.20.30.2")
    async with running(cluster) as first, running(cluster, f"--health-probe-port={first.port}") as second:
        await second.wait_for_vips("10.20.30.2")


async def test_the_https_port_refuses_an_unknown_token(cluster: Cluster) -> None:
    port = free_port()
    async with running(cluster, f"--port={port}"):
        async with await connect(port) as raw:
            context = ssl.create_default_context()
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            stream = trio.SSLStream(raw, context, https_compatible=True)
            head = b"GET /metrics HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer unknown\r\n"
            await stream.send_all(head + b"Connection: close\r\n\r\n")
            answer = b"".join([chunk async for chunk in stream])
        # the API was asked, and knows no such token
        assert answer.startswith(b"HTTP/1.1 401")
        assert answer.endswith(b"the token is not valid\n")
