"""Tests that the controller makes the pods of a dead node unready, and ready again when the node returns.

The API server runs in this process, with the nodes a to d and two pods on d (`DEAD`).  No speaker runs:
`world.report(speakers, *down)` writes their reports; without nodes, it withdraws them.  A node is down if a
majority reports it: three of the DaemonSet's four speakers.  A failover begins only if these reports are
newer than `REPORT_LIFETIME` and at most `MAX_TIME_DIFFERENCE` apart, and lasts until they are withdrawn.
`cluster.rest()` waits until the controller is idle, and `events_with(reason)` lists (object, message, count).
`DyingTransport` simulates a kill at its N-th request, which still takes effect if `applied`.  `FixedElection`
says whether this replica leads (the default), and names the leader's pod.  `failover.handled` has the nodes
whose pods it has made unready.  A *hiccup* is a node's short failure.  The controller acts only while the
admission `POLICIES` (its own, then the speakers') have an effect.  `problem` says why it cannot act, and
`why_inactive` why this cluster does not support it.
"""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest
import trio

from allocator.features.pod_failover import driver as pod_failover
from allocator.features.pod_failover import pod_policies
from allocator.features.pod_failover.driver import API_RETRY_GRACE_PERIOD, ObservedTransport, PodFailover
from allocator.features.pod_failover.node_failures import MAX_TIME_DIFFERENCE, REPORT_LIFETIME
from allocator.features.pod_failover.pod_policies import POLICIES
from allocator.features.pod_failover.pod_readiness import REASON
from allocator.settings import parse
from crier.kube.access import Access
from crier.kube.client import Api, PatchType
from crier.kube.errors import ApiError, Forbidden, Invalid, NotFound, Unavailable, unavailable
from crier.kube.model.node_report import PREFIX, report_document
from crier.kube.model.timestamps import format_time
from crier.kube.resources import (
    ADMISSION_POLICIES,
    ADMISSION_POLICY_BINDINGS,
    DAEMON_SETS,
    LEASES,
    NAMESPACES,
    NODES,
    PODS,
)
from crier.kube.transport import Stream, Transport
from crier.kube.watch import Mirror, watch
from crier.ops.clock import unix_time
from tests.allocator.clusters import SYSTEM, Cluster, open_cluster
from tests.allocator.fakes import DyingTransport, FixedElection
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until

NAMES = ("a", "b", "c", "d")
DEAD = "d"
ENVIRON = {"METALLB_NAMESPACE": SYSTEM, "METALLB_POD_NAME": "controller-0"}
SETTINGS = parse(["--pod-failover"], ENVIRON)


def readiness(pods: Sequence[dict[str, Any]], node: str) -> list[str]:
    """Return the status of the condition Ready of each pod on a node."""
    return [
        condition["status"]
        for pod in pods
        for condition in pod.get("status", {}).get("conditions", ())
        if pod["spec"]["nodeName"] == node and condition["type"] == "Ready"
    ]


@dataclass
class World:
    cluster: Cluster
    pods: Mirror[dict[str, Any]]

    def ready(self, node: str) -> list[str]:
        return readiness([pod for _, pod in sorted(self.pods.objects.items())], node)

    async def read_ready(self, node: str) -> list[str]:
        """Do the same as `ready`, but ask the API, because the watch may be late."""
        listed = msgspec.json.decode(await self.cluster.api.fetch(PODS.path(None), headers={}))
        return readiness(listed["items"], node)

    async def until_ready(self, *wanted: str, node: str = DEAD) -> None:
        await until(lambda: self.ready(node) == list(wanted))

    async def report(self, speakers: Sequence[str], *down: str, age: float = 0.0) -> None:
        """Write the reports of some speakers.  `age`: seconds since they found the nodes to be down."""
        for speaker in speakers:
            now = unix_time()
            await self.cluster.api.patch(
                LEASES,
                PREFIX + speaker,
                report_document(speaker, f"uid-{speaker}", dict.fromkeys(down, now - age), now),
                namespace=SYSTEM,
                kind=PatchType.APPLY,
                field_manager="test",
            )

    async def add_pod(self, name: str, node: str, ready: str = "True") -> None:
        api = self.cluster.api
        spec = {"nodeName": node, "containers": [{"name": "web", "image": "web"}]}
        await api.create(PODS, {"metadata": {"name": name}, "spec": spec}, namespace="default")
        await self.set_ready(name, ready)

    async def set_ready(self, name: str, ready: str) -> None:
        """Write the pod's status, as its kubelet does."""
        since = format_time(unix_time())
        conditions = [
            {"type": "Initialized", "status": "True"},
            {"type": "Ready", "status": ready, "lastTransitionTime": since},
        ]
        status = {"status": {"phase": "Running", "conditions": conditions}}
        await self.cluster.api.patch(PODS, name, status, namespace="default", subresource="status")


async def create_policies(api: Api) -> None:
    for kind in (ADMISSION_POLICIES, ADMISSION_POLICY_BINDINGS):
        for policy in POLICIES:
            await api.create(kind, {"metadata": {"name": f"{policy}.{SYSTEM}"}, "spec": {}})


@asynccontextmanager
async def open_world() -> AsyncIterator[World]:
    async with open_cluster() as cluster, trio.open_nursery() as nursery:
        world = World(cluster, Mirror(msgspec.json.decode))
        await create_policies(cluster.api)
        speakers = {"metadata": {"name": "speaker"}, "spec": {}}
        await cluster.api.create(DAEMON_SETS, speakers, namespace=SYSTEM)
        desired = {"status": {"desiredNumberScheduled": len(NAMES)}}
        await cluster.api.patch(DAEMON_SETS, "speaker", desired, namespace=SYSTEM, subresource="status")
        for name in NAMES:
            await cluster.api.create(NODES, {"metadata": {"name": name}})
        await world.add_pod("living", "a")
        await world.add_pod("web-0", DEAD)
        await world.add_pod("web-1", DEAD)
        await nursery.start(watch, cluster.api, PODS, world.pods, lambda: None)
        yield world
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def run_failover(
    world: World, leads: FixedElection | None = None, api: Api | None = None
) -> AsyncIterator[PodFailover]:
    failover = PodFailover(api or Api(world.cluster.api.transport), SETTINGS)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(failover.run, leads or FixedElection())
        yield failover
        nursery.cancel_scope.cancel()


@on_virtual_clock
async def test_pods_of_a_dead_node_become_unready_and_return() -> None:
    async with open_world() as world, run_failover(world) as failover:
        await world.report(("a", "b"), DEAD)
        await world.report(("a", "b", "c"), DEAD)
        await world.until_ready("False", "False")
        assert await world.read_ready("a") == ["True"]
        await until(lambda: world.cluster.events_with("NodeDown"))
        ((node, message, _),) = world.cluster.events_with("NodeDown")
        assert node == DEAD
        assert "took 2 pods out of all Services" in message
        assert "its pods are out of all Services" in failover.describe_down_nodes()[DEAD]

        await world.report(NAMES)
        await world.until_ready("True", "True")
        await until(lambda: world.cluster.events_with("NodeReturned"))
        assert failover.describe_down_nodes() == {}
        # A metric, by the pods' new readiness.
        assert failover.pods_changed.value("false") == failover.pods_changed.value("true") == 2


@on_virtual_clock
async def test_pods_that_the_kubelet_has_changed_stay_as_they_are() -> None:
    async with open_world() as world, run_failover(world) as failover:
        await world.set_ready("web-1", "False")
        await world.report(("a", "b", "c"), DEAD)
        await until(lambda: world.cluster.events_with("NodeDown"))
        await world.set_ready("web-0", "True")
        await world.report(("a",), DEAD)
        await world.report(("b", "c"))  # one report is no majority, so the node has returned
        await until(lambda: not failover.handled)
        await world.cluster.rest()
        assert await world.read_ready(DEAD) == ["True", "False"]
        assert world.cluster.events_with("NodeReturned") == []


@on_virtual_clock
async def test_pods_of_a_deleted_node_stay_unready() -> None:
    """The speakers withdraw their reports, but the node is still dead."""
    async with open_world() as world, run_failover(world) as failover:
        await world.report(("a", "b", "c"), DEAD)
        await until(lambda: failover.handled)
        await world.cluster.api.delete(NODES, DEAD)
        await until(lambda: DEAD not in failover._nodes.objects)  # the controller's watch has seen it
        await world.report(("a", "b", "c"))
        await until(lambda: not failover.handled)
        await world.cluster.rest()
        assert await world.read_ready(DEAD) == ["False", "False"]
        assert world.cluster.events_with("NodeReturned") == []


@on_virtual_clock
async def test_too_many_dead_nodes_are_only_reported() -> None:
    async with open_world() as world, run_failover(world) as failover:
        await world.report(("d",), "c")
        await world.report(("c",), DEAD)
        await world.report(("a", "b"), "c", DEAD)  # the last report makes a majority for both at once
        await until(lambda: len(world.cluster.events_with("NodeDownIgnored")) == 2)
        await world.cluster.rest()
        assert await world.read_ready(DEAD) == ["True", "True"]
        assert "the limit is 1" in failover.describe_down_nodes()[DEAD]  # a third of the four nodes


@on_virtual_clock
async def test_a_standby_acts_if_the_leader_does_not() -> None:
    async with open_world() as world, run_failover(world, FixedElection(leading=False, leader="other")):
        await world.report(("a", "b", "c"), DEAD)
        await world.until_ready("False", "False")


@on_virtual_clock
async def test_a_standby_does_not_wait_for_a_leader_on_the_dead_node(monkeypatch: pytest.MonkeyPatch) -> None:
    # Seconds for which a standby leaves the work to the leader.
    monkeypatch.setattr(pod_failover, "STANDBY_DELAY", float("inf"))
    async with open_world() as world:
        pod = {"metadata": {"name": "leader"}, "spec": {"nodeName": DEAD, "containers": []}}
        await world.cluster.api.create(PODS, pod, namespace=SYSTEM)
        conditions = [{"type": "Ready", "status": "True"}]
        status = {"status": {"conditions": conditions}}
        await world.cluster.api.patch(PODS, "leader", status, namespace=SYSTEM, subresource="status")
        async with run_failover(world, FixedElection(leading=False, leader="leader")):
            await world.report(("a", "b", "c"), DEAD)
            await world.until_ready("False", "False", "False")  # the third is the leader's pod


class Refusing(Transport):
    """Refuses all changes of one pod, as a policy of the cluster can do, and the first change of another."""

    def __init__(self, access: Access, refusal: ApiError) -> None:
        super().__init__(access)
        self.refusal = refusal
        self.has_conflict = True

    def request(self, method: str, path: str, **options: Any) -> bytes:
        if method == "PATCH" and path.endswith("/pods/web-0/status"):
            raise self.refusal
        if method == "PATCH" and path.endswith("/pods/web-1/status") and self.has_conflict:
            self.has_conflict = False
            raise Invalid(422, "Invalid", "the pod has changed since it was read")
        return super().request(method, path, **options)


@pytest.mark.parametrize(("status", "kind"), [(403, Forbidden), (422, Invalid)])
@on_virtual_clock
async def test_a_pod_that_may_not_be_changed_does_not_stop_the_others(
    monkeypatch: pytest.MonkeyPatch, status: int, kind: type[ApiError]
) -> None:
    monkeypatch.setattr(pod_failover, "WRITERS", 1)  # one pod at a time
    async with open_world() as world:
        refusal = kind(status, kind.__name__, "policy labels denied the request")
        api = Api(Refusing(world.cluster.access, refusal))
        async with run_failover(world, api=api) as failover:
            await world.report(("a", "b", "c"), DEAD)
            await world.until_ready("True", "False")
            await until(lambda: failover.handled)
            await until(lambda: world.cluster.events_with("NodeDown"))
            ((_, message, _),) = world.cluster.events_with("NodeDown")
            assert "took 1 pods" in message
            assert "default/web-0: policy labels denied the request" in message


@pytest.mark.parametrize("applied", [True, False])
@on_virtual_clock
@pytest.mark.variants
async def test_another_controller_finishes_the_work_of_a_killed_one(applied: bool) -> None:
    """The first controller is killed at each of its requests in turn, and the second one does the rest."""
    async with open_world() as world:
        fatal_request = 1
        while True:
            for name in ("web-0", "web-1"):
                await world.set_ready(name, "True")
            await world.report(NAMES)
            transport = DyingTransport(world.cluster.access, fatal_request, applied=applied)
            async with run_failover(world, api=Api(transport)) as first:
                await world.report(("a", "b", "c"), DEAD)
                await until(lambda: transport.died.is_set() or first.handled)  # noqa: B023
            async with run_failover(world):
                await world.report(("a", "b", "c"), DEAD)
                await world.until_ready("False", "False")
                reasons = {
                    pod["status"]["conditions"][1].get("reason")
                    for pod in world.pods.objects.values()
                    if pod["spec"]["nodeName"] == DEAD
                }
                assert reasons == {REASON}  # marks the condition as Crier's
                assert await world.read_ready("a") == ["True"]
            if not transport.died.is_set():
                break
            fatal_request += 1
        assert fatal_request > 8  # the loop has really tried many requests


@pytest.mark.parametrize("applied", [True, False])
@on_virtual_clock
@pytest.mark.variants
async def test_all_pods_are_back_after_a_hiccup_during_which_the_controller_dies(applied: bool) -> None:
    """It is killed at each of its requests in turn, and the next one starts when no report is left."""
    async with open_world() as world:
        left_unready = 0
        for fatal_request in itertools.count(1):
            transport = DyingTransport(world.cluster.access, fatal_request, applied=applied)
            async with run_failover(world, api=Api(transport)) as first:
                await world.report(("a", "b", "c"), DEAD)
                await until(lambda: transport.died.is_set() or first.handled)  # noqa: B023
                await world.report(NAMES)
                await until(lambda: transport.died.is_set() or not first.handled)  # noqa: B023
            left_unready += "False" in await world.read_ready(DEAD)
            async with run_failover(world):
                await world.cluster.rest()
                await world.until_ready("True", "True")
            if not transport.died.is_set():
                break
        assert left_unready > 2  # some kills have really left work to the next controller


async def leave_pods_unready(world: World) -> None:
    """Let a controller take the pods out of their Services, and end it."""
    async with run_failover(world):
        await world.report(("a", "b", "c"), DEAD)
        await world.until_ready("False", "False")


@on_virtual_clock
async def test_a_new_controller_waits_for_the_node_however_old_the_reports_are() -> None:
    async with open_world() as world:
        await leave_pods_unready(world)
        await world.report(("a", "b", "c"), DEAD, age=REPORT_LIFETIME + 1)
        async with run_failover(world):
            await world.cluster.rest()
            assert await world.read_ready(DEAD) == ["False", "False"]
            await world.report(NAMES)
            await world.until_ready("True", "True")
            await until(lambda: world.cluster.events_with("NodeReturned"))


@on_virtual_clock
async def test_a_new_controller_respects_the_decisions_of_kubernetes_and_the_kubelet() -> None:
    async with open_world() as world:
        await leave_pods_unready(world)
        await world.set_ready("web-1", "False")  # now the kubelet's decision, which Crier must not undo
        await world.report(NAMES)

        async def set_node(ready: str) -> None:
            status = {"status": {"conditions": [{"type": "Ready", "status": ready}]}}
            await world.cluster.api.patch(NODES, DEAD, status, subresource="status")

        await set_node("Unknown")  # Kubernetes has given the node up, so its pods must stay unready
        async with run_failover(world):
            await world.cluster.rest()
            assert await world.read_ready(DEAD) == ["False", "False"]
            await set_node("True")
            await world.until_ready("True", "False")
            await world.cluster.rest()
            assert await world.read_ready(DEAD) == ["True", "False"]


@on_virtual_clock
async def test_a_standby_undoes_the_work_of_a_leader_that_dies(monkeypatch: pytest.MonkeyPatch) -> None:
    """The node returns while the standby still leaves the work to the leader."""
    monkeypatch.setattr(pod_failover, "STANDBY_DELAY", 10.0)
    async with (
        open_world() as world,
        run_failover(world, FixedElection(leading=False, leader="other")) as standby,
    ):
        await world.cluster.rest()
        await leave_pods_unready(world)
        await until(lambda: standby._decide().make_unready)  # the standby knows that the node is down
        await world.report(NAMES)
        assert not standby.handled
        await world.until_ready("True", "True")


class WithoutReports(Transport):
    """Never brings a change of the reports, like a watch through an API server that has died."""

    def stream(self, path: str, *, query: Mapping[str, str], timeout: float) -> Stream:
        if path == LEASES.path(SYSTEM):
            query = {**query, "labelSelector": "no-such-label"}
        return super().stream(path, query=query, timeout=timeout)


@on_virtual_clock
async def test_a_controller_with_a_late_watch_does_not_undo_the_work_of_another() -> None:
    async with (
        open_world() as world,
        run_failover(world, api=Api(WithoutReports(world.cluster.access))) as late,
    ):
        await world.cluster.rest()
        await leave_pods_unready(world)
        assert not late._reports.objects  # so by its watch, the node works
        late._forgotten.check_later(DEAD)  # as at its start: look for pods that another has left unready
        await world.cluster.rest()
        assert await world.read_ready(DEAD) == ["False", "False"]


class LosingAnswers(Transport):
    """Loses the answers to the patches that make pods unready, which contain Crier's `REASON`."""

    def request(self, method: str, path: str, **options: Any) -> bytes:
        answer = super().request(method, path, **options)
        if method == "PATCH" and REASON in str(options.get("body")) and REASON in answer.decode():
            raise unavailable("no answer")
        return answer


@on_virtual_clock
async def test_all_pods_are_back_after_a_hiccup_during_which_the_api_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pod_failover, "backoff_seconds", lambda _: 10.0)  # the node returns before a retry
    async with open_world() as world, run_failover(world, api=Api(LosingAnswers(world.cluster.access))):
        await world.cluster.rest()
        await world.report(("a", "b", "c"), DEAD)
        await world.until_ready("False", "False")
        await world.report(NAMES)
        await world.until_ready("True", "True")


@on_virtual_clock
@pytest.mark.parametrize(
    "ages",
    [
        pytest.param({"a": 0, "b": 0}, id="too few"),
        pytest.param({"a": 0, "b": 0, "c": MAX_TIME_DIFFERENCE + 1}, id="too far apart"),
        pytest.param(dict.fromkeys("abc", REPORT_LIFETIME + 1), id="too old"),
    ],
)
async def test_a_killed_controller_leaves_the_pods_of_living_nodes_alone(ages: dict[str, float]) -> None:
    """It is killed at each of its requests in turn.  `ages` has the age of each speaker's report."""
    async with open_world() as world:
        # The controller spares pods that became ready after the reports, which would hide a wrong decision.
        old = {"op": "replace", "path": "/status/conditions/1/lastTransitionTime", "value": format_time(0.0)}
        await world.cluster.api.patch(
            PODS, "web-1", [old], namespace="default", subresource="status", kind=PatchType.JSON
        )
        for speaker, age in ages.items():
            await world.report((speaker,), DEAD, age=age)
        await world.cluster.rest()
        before = dict(world.pods.objects)
        for fatal_request in itertools.count(1):
            transport = DyingTransport(world.cluster.access, fatal_request, applied=True)
            async with run_failover(world, api=Api(transport)) as failover:
                mirrors = (failover._nodes, failover._reports, failover._speakers)
                await until(lambda: transport.died.is_set() or all(one.connected for one in mirrors))  # noqa: B023
                await world.cluster.rest()
            if not transport.died.is_set():
                break
        assert fatal_request > 8  # the loop has really tried many requests
        await world.report(("a", "b", "c"), DEAD)  # the counter-check: with valid reports, a controller acts
        await world.cluster.rest()
        assert world.pods.objects == before  # no killed controller has changed a pod
        async with run_failover(world):
            await world.until_ready("False", "False")


@on_virtual_clock
async def test_pods_that_run_again_after_a_short_failure_stay_ready() -> None:
    """The node has returned, and a new controller reads the reports before the speakers withdraw them."""
    async with open_world() as world:
        await world.report(("a", "b", "c"), DEAD, age=3.0)
        # Only web-1 was ready before the failure. web-0 became ready after the reports.
        old = {"op": "replace", "path": "/status/conditions/1/lastTransitionTime", "value": format_time(0.0)}
        await world.cluster.api.patch(
            PODS, "web-1", [old], namespace="default", subresource="status", kind=PatchType.JSON
        )
        async with run_failover(world) as failover:
            await until(lambda: failover.handled)
            await world.until_ready("True", "False")


class Interrupted(Transport):
    """Does not answer some requests, as if one of several API servers had died."""

    def __init__(self, access: Access, failures: int) -> None:
        super().__init__(access)
        self.failures = failures

    def request(self, method: str, path: str, **options: Any) -> bytes:
        if method == "PATCH" and self.failures:
            self.failures -= 1
            raise unavailable("no answer")
        return super().request(method, path, **options)


@on_virtual_clock
async def test_a_dead_api_server_does_not_stop_the_failover() -> None:
    async with open_world() as world:
        transport = Interrupted(world.cluster.access, 1)  # the first PATCH fails
        async with run_failover(world, api=Api(transport)):
            await world.report(("a", "b", "c"), DEAD)
            await world.until_ready("False", "False")
            await until(lambda: world.cluster.events_with("NodeDown"))
            ((_, message, _),) = world.cluster.events_with("NodeDown")
            assert "took 2 pods out of all Services" in message


@pytest.mark.parametrize(
    ("seconds", "counts"), [(API_RETRY_GRACE_PERIOD, False), (API_RETRY_GRACE_PERIOD + 0.1, True)]
)
@on_virtual_clock
async def test_only_a_longer_failure_of_the_api_counts(seconds: float, counts: bool) -> None:
    """`failed_at` is the time of the API's last outage, or -inf.  A quick success undoes a failure."""
    now = 1e9
    async with open_cluster() as cluster:
        transport = ObservedTransport(Interrupted(cluster.access, 1), lambda: now)
        api = Api(transport)
        with pytest.raises(Unavailable):
            await api.patch(PODS, "web", {}, namespace="default")
        assert transport.failed_at == now
        now += seconds
        await api.get(NAMESPACES, SYSTEM)
        assert (transport.failed_at > 0) is counts


@on_virtual_clock
async def test_a_short_failure_after_a_long_one_does_not_hide_it() -> None:
    now = 1e9
    async with open_cluster() as cluster:
        interrupted = Interrupted(cluster.access, 1)
        transport = ObservedTransport(interrupted, lambda: now)
        api = Api(transport)
        for seconds in (API_RETRY_GRACE_PERIOD + 1, 0.1):
            interrupted.failures = 1
            with pytest.raises(Unavailable):
                await api.patch(PODS, "web", {}, namespace="default")
            now += seconds
            await api.get(NAMESPACES, SYSTEM)
        assert transport.failed_at == 1e9  # the time of the first, long failure


@on_virtual_clock
async def test_speakers_without_reports_are_a_problem_before_a_node_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pod_failover, "REPORT_GRACE_PERIOD", 0.0)  # no time for the speakers to start
    async with open_world() as world, run_failover(world) as failover:
        await world.report(("a", "b"))
        await until(lambda: "2 of 4 speakers write reports" in failover.problem)
        await world.report(("c",))
        await until(lambda: not failover.problem)
        await world.cluster.api.delete(DAEMON_SETS, "speaker", namespace=SYSTEM)
        await until(lambda: "no DaemonSet speaker" in failover.problem)


@pytest.mark.parametrize("speakers", [1, 2])
@on_virtual_clock
async def test_it_is_inactive_until_the_cluster_has_three_nodes(
    monkeypatch: pytest.MonkeyPatch, speakers: int
) -> None:
    monkeypatch.setattr(pod_failover, "REPORT_GRACE_PERIOD", 0.0)
    async with open_world() as world, run_failover(world) as failover:

        async def set_speakers(count: int) -> None:
            body = {"status": {"desiredNumberScheduled": count}}
            await world.cluster.api.patch(
                DAEMON_SETS, "speaker", body, namespace=SYSTEM, subresource="status"
            )

        await set_speakers(speakers)
        await until(lambda: "three nodes" in failover.why_inactive)
        await world.report(("a",), DEAD)
        await world.cluster.rest()
        assert failover.problem == ""
        assert await world.read_ready(DEAD) == ["True", "True"]
        await set_speakers(3)
        await until(lambda: not failover.why_inactive)
        await world.report(("a", "b"), DEAD)  # a majority of three speakers
        await world.until_ready("False", "False")


class BeforePolicies(Transport):
    """Answers as Kubernetes before 1.30 does, until `is_old` is cleared."""

    def __init__(self, access: Access, refusal: ApiError) -> None:
        super().__init__(access)
        self.refusal = refusal
        self.is_old = True

    def request(self, method: str, path: str, **options: Any) -> bytes:
        if self.is_old and path == "/apis/admissionregistration.k8s.io/v1":
            return b'{"resources": [{"name": "validatingwebhookconfigurations"}]}'
        if self.is_old and "/validatingadmissionpolic" in path:
            raise self.refusal
        return super().request(method, path, **options)


@pytest.mark.parametrize(("status", "kind"), [(404, NotFound), (403, Forbidden)])
@on_virtual_clock
async def test_it_is_inactive_until_kubernetes_has_admission_policies(
    status: int, kind: type[ApiError], caplog: pytest.LogCaptureFixture
) -> None:
    async with open_world() as world:
        transport = BeforePolicies(world.cluster.access, kind(status, kind.__name__, "no policies"))
        async with run_failover(world, api=Api(transport)) as failover:
            await until(lambda: "Kubernetes 1.30" in failover.why_inactive)
            await world.report(("a", "b", "c"), DEAD)
            await world.cluster.rest()
            assert failover.problem == ""
            assert await world.read_ready(DEAD) == ["True", "True"]
            assert "pod_failover_stopped" not in caplog.messages, "an old Kubernetes is no error"
            transport.is_old = False
            await until(lambda: not failover.why_inactive)
            await world.report(("a", "b", "c"), DEAD)
            await world.until_ready("False", "False")


@on_virtual_clock
async def test_a_missing_permission_is_not_taken_for_the_policy_of_the_same_name(monkeypatch) -> None:
    class WithoutPermission(Transport):
        def request(self, method: str, path: str, **options: Any) -> bytes:
            if method == "PATCH":
                raise Forbidden(403, "Forbidden", 'User "system:serviceaccount:a:crier-controller" cannot')
            return super().request(method, path, **options)

    monkeypatch.setattr(pod_policies, "POLICY_GRACE_PERIOD", -1.0)
    async with open_world() as world:
        api = Api(WithoutPermission(world.cluster.access))
        async with run_failover(world, api=api) as failover:
            await until(lambda: "may not change pods" in failover.problem)


@on_virtual_clock
async def test_no_pod_changes_before_the_admission_policies_exist(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pod_policies, "POLICY_GRACE_PERIOD", -1.0)  # report a missing policy at once
    async with open_world() as world:
        await world.cluster.api.delete(ADMISSION_POLICY_BINDINGS, f"{POLICIES[1]}.{SYSTEM}")
        async with run_failover(world) as failover:
            await until(lambda: failover.problem)
            assert "Binding crier-speaker.metallb-system" in failover.problem
            assert "Kubernetes 1.30" in failover.problem
            await world.report(("a", "b", "c"), DEAD)
            await world.cluster.rest()
            assert await world.read_ready(DEAD) == ["True", "True"]
            body = {"metadata": {"name": f"{POLICIES[1]}.{SYSTEM}"}, "spec": {}}
            await world.cluster.api.create(ADMISSION_POLICY_BINDINGS, body)
            await world.until_ready("False", "False")
            assert failover.problem == ""


@on_virtual_clock
async def test_no_pod_changes_while_the_policies_have_no_effect(monkeypatch: pytest.MonkeyPatch) -> None:
    """The controller checks the policies at its start, and again and again while it runs."""
    monkeypatch.setattr(pod_policies, "POLICY_GRACE_PERIOD", -1.0)
    monkeypatch.setattr(pod_policies, "RECHECK_INTERVAL", 5.0)
    async with open_world() as world:
        api = world.cluster.api
        only_audits = {"spec": {"validationActions": ["Audit"]}}
        for policy in POLICIES:
            name = f"{policy}.{SYSTEM}"
            await api.patch(ADMISSION_POLICY_BINDINGS, name, only_audits)
            async with run_failover(world) as failover:
                await until(lambda: name in failover.problem)  # noqa: B023
                assert "must be [Deny]" in failover.problem
                await api.patch(ADMISSION_POLICY_BINDINGS, name, {"spec": {"validationActions": ["Deny"]}})
                await until(lambda: not failover.problem)
                await api.patch(ADMISSION_POLICY_BINDINGS, name, only_audits)
                await until(lambda: failover.problem)
                await world.report(("a", "b", "c"), DEAD)
                await until(lambda: failover._decide().make_unready)  # it knows that the node is down
                await world.cluster.rest()
                assert await world.read_ready(DEAD) == ["True", "True"]
                await api.patch(ADMISSION_POLICY_BINDINGS, name, {"spec": {"validationActions": ["Deny"]}})
                await world.until_ready("False", "False")
                await world.report(("a", "b", "c"))
                await world.until_ready("True", "True")
