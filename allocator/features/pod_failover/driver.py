"""Takes the pods of a failed node out of all Services, long before Kubernetes does it.

The speakers report nodes that are down.  `decide` requires reports from a majority of all speakers that
should run.  Then the pods of the node get the condition Ready=False, and Kubernetes' EndpointSlice controller
and kube-proxy do the rest.

This runs in every controller and not only in the leader, because the leader may run on the failed node.  The
others wait a moment, and find nothing left to do.  Nothing needs to be stored: the reason of the condition
shows which pods a controller has changed, so that another one can undo it (`forgotten_pods.py`).

The permission to change pods is limited by admission *policies* (`pod_policies.py`).  Without them, nothing
is changed.  A node is *handled* from when its pods are made unready until its speaker is reachable again.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Final

import trio

from allocator.events import COMPONENT
from allocator.feature import Leadership
from allocator.features.pod_failover.forgotten_pods import ForgottenPods
from allocator.features.pod_failover.node_failures import Decision, Evidence, count_required_reports, decide
from allocator.features.pod_failover.pod_policies import TOO_OLD, PolicyCheck
from allocator.features.pod_failover.pod_readiness import (
    ReadyCondition,
    Written,
    list_ready_conditions,
    load_balanced_first,
    write_conditions,
)
from allocator.settings import Settings
from crier.kube import resources
from crier.kube.client import Api
from crier.kube.errors import ApiError, Unavailable
from crier.kube.events import EventType, Recorder, Reference
from crier.kube.model.daemonset import DaemonSet
from crier.kube.model.node import Node
from crier.kube.model.node_report import SELECTOR, NodeReport
from crier.kube.transport import Transport, WrappedTransport
from crier.kube.watch import Mirror, watch
from crier.ops import logs
from crier.ops.clock import unix_time
from crier.ops.metrics import Counter, Reported
from crier.ops.pacing import Wakeup, backoff_seconds

log = logs.get(__name__)

WRITERS: Final = 8
"""Number of pods that are changed at the same time."""
STANDBY_DELAY: Final = 0.3
"""Seconds that a controller waits if it is not the leader, so that the leader acts first."""
API_RETRY_GRACE_PERIOD: Final = 1.0
"""A failed request counts as no outage of the API if another one succeeds within this many seconds."""
MAX_ROUNDS: Final = 5
"""Largest number of times that the pods of a node are listed, because some changed in the meantime."""
REPORT_GRACE_PERIOD: Final = 60.0
"""Seconds for which most speakers may lack a report, because they start at the same time."""


class ObservedTransport(WrappedTransport):
    """Sends requests over another transport, and records when the API was unavailable.

    After an outage, the speakers' reports may be out of date, so `decide` waits before it trusts them.

    If another request succeeds at once, only one of several API servers has failed.  That server may have
    been on the dead node, so such a failure does not count.
    """

    def __init__(self, inner: Transport, clock: Callable[[], float]) -> None:
        super().__init__(inner)
        self.failed_at = -math.inf
        """Unix time of the last request without a response."""
        self._clock = clock
        self._first_failure: float | None = None
        """Time of the first failure since the last response."""
        self._failed_before = -math.inf
        """The value of `failed_at` before that failure.  A response soon afterwards restores it."""

    @contextmanager
    def around(self, _method: str, /) -> Iterator[None]:
        """Wrap one request, and record whether the API has responded."""
        try:
            yield
        except Unavailable:
            now = self._clock()
            if self._first_failure is None:
                self._first_failure, self._failed_before = now, self.failed_at
            self.failed_at = now
            raise
        first, self._first_failure = self._first_failure, None
        if first is not None and 0 <= self._clock() - first <= API_RETRY_GRACE_PERIOD:
            self.failed_at = self._failed_before


class PodFailover:
    """Watches the speakers' reports, and changes the readiness of pods."""

    def __init__(self, api: Api, settings: Settings) -> None:
        self.handled: dict[str, int] = {}
        """Nodes whose pods are unready because of their reported failure, and the number of pods that this
        controller has changed."""
        self.refused: Mapping[str, str] = {}
        """Failed nodes whose pods stay ready, with the reason, such as that too many nodes are down."""
        self._started_at = math.inf
        """Time at which the policies and the reports were known."""
        self.pods_changed = Counter(
            "crier_controller_pods_changed_total",
            "Pods that the controller made unready because their node failed, or ready again.",
            ("ready",),
        )
        self._transport = ObservedTransport(api.transport, unix_time)
        self._api = Api(self._transport)
        self._settings = settings
        self._recorder = Recorder(self._api, COMPONENT)
        self._reports = Mirror(NodeReport.decode)
        self._nodes = Mirror(Node.decode)
        self._speakers = Mirror(DaemonSet.decode)
        self._wakeup = Wakeup()
        self._policies = PolicyCheck(self._api, settings, self._wake)
        self._forgotten = ForgottenPods(self._api, settings.namespace, self._evidence, self._restore)

    def metrics(self) -> tuple[Counter | Reported, ...]:
        def nodes() -> Iterable[tuple[tuple[str, ...], float]]:
            return [(("handled",), len(self.handled)), (("refused",), len(self.refused))]

        text = "Nodes that most speakers report as down, by the controller's reaction."
        return self.pods_changed, Reported("crier_controller_nodes_down", text, "gauge", nodes, ("reaction",))

    def describe_down_nodes(self) -> dict[str, str]:
        """Return the failed nodes and the reaction to each, for the `/status` document."""
        handled = (
            "most speakers report that it is down, so its pods are out of all Services until its kubelet "
            "reports them as ready"
        )
        refused = {node: f"its pods stay in all Services: {why}" for node, why in self.refused.items()}
        return dict.fromkeys(self.handled, handled) | refused

    @property
    def why_inactive(self) -> str:
        """Why the cluster is too old or too small for pod failover, which is no fault; "" if it is not."""
        if self._policies.problem == TOO_OLD:  # this Kubernetes has no admission policies
            return TOO_OLD
        speakers = self._count_speakers()
        # A majority would need the dead node's own speaker.
        if 0 < speakers <= count_required_reports(speakers):
            return "it needs three nodes with speakers, because more than half of them must report a node"
        return ""

    @property
    def problem(self) -> str:
        """The fault because of which pod failover cannot work at all; "" if there is none."""
        if self.why_inactive:
            return ""
        why = self._policies.problem or self._check_speakers()
        return f"does not work: {why}" if why else ""

    def _check_speakers(self) -> str:
        """Return why the speakers' reports are not enough; "" if they are."""
        if trio.current_time() < self._started_at + REPORT_GRACE_PERIOD:
            return ""
        evidence = self._evidence()
        if not evidence.speakers:
            return f"there is no DaemonSet {self._settings.speaker_daemonset}"
        reporting = len(evidence.reports.keys() & evidence.nodes.keys())
        if reporting >= count_required_reports(evidence.speakers):
            return ""
        return (
            f"only {reporting} of {evidence.speakers} speakers write reports about failed nodes (Leases); "
            "start all speakers with --pod-failover, and look for errors in their logs"
        )

    async def run(self, leadership: Leadership) -> None:
        """Run until cancelled.  Change no pod while the admission policies do not limit that."""
        changed = self._wake
        in_namespace = partial(watch, self._api, namespace=self._settings.namespace)
        reports = partial(in_namespace, label_selector=SELECTOR)
        speakers = partial(in_namespace, field_selector=f"metadata.name={self._settings.speaker_daemonset}")
        async with trio.open_nursery() as nursery:
            await nursery.start(self._policies.run)
            nursery.start_soon(self._recorder.run)
            async with trio.open_nursery() as first_lists:
                for task in (
                    partial(watch, self._api, resources.NODES, self._nodes, changed),
                    partial(reports, resources.LEASES, self._reports, changed),
                    partial(speakers, resources.DAEMON_SETS, self._speakers, changed),
                ):
                    first_lists.start_soon(nursery.start, task)
            self._started_at = trio.current_time()
            log.info("pod_failover_started", speakers=self._count_speakers())
            if self.why_inactive:
                log.info("pod_failover_inactive", why=self.why_inactive)
            nursery.start_soon(self._forgotten.run, lambda: not self._policies.problem)
            await self._apply_decisions(leadership)

    def _wake(self) -> None:
        self._wakeup.set()
        self._forgotten.wake()

    # ------------------------------------------------------------------------------- deciding

    def _count_speakers(self) -> int:
        return sum(speakers.desired for speakers in self._speakers.objects.values())

    def _evidence(self) -> Evidence:
        return Evidence(
            reports={report.speaker: report.down for report in self._reports.objects.values()},
            # Above 60 speakers, a hash chooses 30 of them to report each node, and 20 reports suffice.
            # `is_chosen` marks the speakers that follow this rule; in a small cluster none does.
            chosen={report.speaker for report in self._reports.objects.values() if report.is_chosen},
            speakers=self._count_speakers(),
            nodes={name: node.ready for name, node in self._nodes.objects.items()},
            handled=self.handled.keys(),
            api_failed_at=self._transport.failed_at,
        )

    def _decide(self) -> Decision:
        return decide(self._evidence(), self._settings.max_nodes_down, unix_time())

    async def _apply_decisions(self, leadership: Leadership) -> None:
        """Carry out the decisions, one node at a time.  Never returns."""
        failures = 0
        while True:
            if self._policies.problem:
                await self._wakeup.wait()
                continue
            for node in self.handled.keys() - self._nodes.objects.keys():
                # The speakers withdraw their reports about a deleted Node, although it may still be dead.
                # Forget the node, so that this does not look like its return.
                del self.handled[node]
            decision = self._decide()
            self._report_refused(decision.refused)
            try:
                if decision.make_unready:
                    node = min(decision.make_unready)
                    try:
                        await self._make_unready(node, leadership)
                    finally:  # the node may return before it counts as handled; restore its pods even then
                        self._forgotten.check_later(node)
                elif decision.make_ready:
                    await self._make_ready(decision.make_ready[0])
                else:
                    await self._wakeup.wait(trio.current_time() + decision.again_at - unix_time())
                failures = 0
            except ApiError as problem:
                failures += 1
                log.warning("pods_not_changed", error=problem, failures=failures)
                await trio.sleep(backoff_seconds(failures))

    def _report_refused(self, refused: Mapping[str, str]) -> None:
        for node in refused.keys() - self.refused.keys():
            self._record(
                node, "Warning", "NodeDownIgnored", f"its pods stay in all Services: {refused[node]}"
            )
        self.refused = refused

    # -------------------------------------------------------------------------------- writing

    async def _list_pods(self, node: str, *, cached: bool) -> list[ReadyCondition]:
        return await self._api.in_thread(partial(list_ready_conditions, self._api, node, cached=cached))

    async def _make_unready(self, node: str, leadership: Leadership) -> None:
        """Make the pods of a node unready.  Raises ApiError."""
        started = unix_time()
        self._transport.close()  # an idle connection may lead to an API server on the dead node
        pods = await self._list_pods(node, cached=True)
        own_namespace_pods = {pod.pod for pod in pods if pod.namespace == self._settings.namespace}
        # Let the leader act first, unless its pod is on the failed node.
        if not leadership.is_leading() and leadership.leader not in own_namespace_pods:
            await trio.sleep(STANDBY_DELAY)
            pods = await self._list_pods(node, cached=True)
        # A pod that became ready after the newest report shows that its kubelet works again.
        reported_at = self._decide().make_unready.get(node)
        if reported_at is None:
            return  # the evidence has changed during the requests
        # The writes take time, so begin with the pods behind Services of type LoadBalancer.
        pods = load_balanced_first(pods, leadership.services.values())
        changed, refused = await self._change_readiness(
            node, pods, lambda pod: pod.was_ready_at(reported_at), ready=False
        )
        self.handled[node] = changed
        if changed or refused:
            text = f"most speakers report that the node is down: took {changed} pods out of all Services"
            self._record(node, "Warning", "NodeDown", text + _describe_refusals(refused))
        seconds = round(unix_time() - started, 3)
        log.info("pods_unready", node=node, pods=changed, refused=refused, seconds=seconds)

    async def _make_ready(self, node: str) -> None:
        """Make the pods of a node ready again, unless its kubelet has decided otherwise.  Raises ApiError."""
        pods = await self._list_pods(node, cached=False)
        await self._restore(node, pods)
        del self.handled[node]
        self._forgotten.wake()

    async def _restore(self, node: str, pods: list[ReadyCondition]) -> None:
        """Make the pods ready that a controller has made unready.  Raises ApiError."""
        changed, refused = await self._change_readiness(
            node, pods, lambda pod: pod.is_unready_by_crier, ready=True
        )
        if changed or refused:
            text = f"speakers reach the node again: put {changed} pods back into their Services"
            self._record(node, "Normal", "NodeReturned", text + _describe_refusals(refused))
        log.info("pods_restored", node=node, pods=changed, refused=refused)

    async def _change_readiness(
        self,
        node: str,
        pods: Iterable[ReadyCondition],
        should_change: Callable[[ReadyCondition], bool],
        *,
        ready: bool,
    ) -> tuple[int, dict[str, str]]:
        """Change the pods that `should_change` selects, and repeat that with a new list of the node's pods.

        Returns the number of changed pods, and those that the API refused to change, with the reason.
        """
        total = 0
        written = Written()
        for attempt in range(MAX_ROUNDS):
            to_change = list(filter(should_change, pods))
            if not to_change:
                return total, {}
            written = await self._write(to_change, ready=ready)
            total += written.changed
            # `invalid` has the pods that have changed since they were read.  They may work in the next round.
            may_progress = written.changed or written.invalid
            if not may_progress:
                if written.problem:
                    break
                await trio.sleep(backoff_seconds(attempt))  # a starting API server refuses for a moment
            pods = await self._list_pods(node, cached=False)
        if written.problem is not None:
            raise written.problem
        return total, written.refused | written.invalid

    async def _write(self, pods: list[ReadyCondition], *, ready: bool) -> Written:
        total = Written()
        queue = deque(pods)

        async def write() -> None:
            work = partial(write_conditions, self._api, queue, ready=ready, now=unix_time())
            written = await self._api.in_thread(work)
            total.changed += written.changed
            total.refused.update(written.refused)
            total.invalid.update(written.invalid)
            total.problem = total.problem or written.problem

        async with trio.open_nursery() as nursery:
            for _ in range(min(WRITERS, len(pods))):
                nursery.start_soon(write)
        self.pods_changed.add(str(ready).lower(), amount=total.changed)
        return total

    def _record(self, node: str, kind: EventType, reason: str, message: str) -> None:
        # kubectl finds the events of a Node by its name in the field uid, as kubelets write them.
        self._recorder.record(Reference("v1", "Node", "", node, node), kind, reason, message)


def _describe_refusals(refused: Mapping[str, str]) -> str:
    """Return the end of a sentence about pods that the API refused to change; "" if there are none."""
    if not refused:
        return ""
    pod = min(refused)
    return f"; the API refused to change {len(refused)} pods, for example {pod}: {refused[pod]}"
