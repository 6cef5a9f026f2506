"""Finds *forgotten* pods: pod failover has made them unready, and no controller would make them ready again.

When the speakers report a node as down, the controller makes its pods unready (`driver.py`), and ready again
when the node returns.  But it remembers only the nodes for which it has finished that work.  If it dies, or
the API fails in the middle, the pods would stay out of their Services until their kubelet notices.

`Evidence` has the speakers' `reports`.  Its `nodes` says for each node whether Kubernetes considers it ready,
and `handled` has the nodes whose pods this controller knows to have made unready.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

import trio

from allocator.features.pod_failover.node_failures import Evidence, find_nodes_reported_down
from allocator.features.pod_failover.pod_readiness import ReadyCondition, list_ready_conditions
from crier.kube.client import REQUEST_TIMEOUT, Api
from crier.kube.errors import ApiError
from crier.kube.model.errors import DecodeError
from crier.kube.model.node_report import SELECTOR, NodeReport
from crier.kube.pages import Pager
from crier.kube.resources import LEASES
from crier.ops import logs
from crier.ops.pacing import Wakeup, backoff_seconds

log = logs.get(__name__)


class ForgottenPods:
    """Looks at the pods of each node once after the start, and once after each of the node's failures.

    This is a task of its own, so that it never delays the reaction to a failure.
    """

    def __init__(
        self,
        api: Api,
        namespace: str,
        evidence: Callable[[], Evidence],
        restore: Callable[[str, list[ReadyCondition]], Awaitable[None]],
    ) -> None:
        """Prepare the task.  `restore` makes a node's forgotten pods ready again, and may raise ApiError."""
        self._api = api
        self._namespace = namespace
        self._evidence = evidence
        self._restore = restore
        self._unchecked: set[str] = set()
        """Nodes that may have forgotten pods."""
        self._wakeup = Wakeup()

    def wake(self) -> None:
        """Wake the task, because the reports or the nodes may have changed."""
        self._wakeup.set()

    def check_later(self, node: str) -> None:
        """Look at the pods of a node as soon as it works."""
        self._unchecked.add(node)
        self._wakeup.set()

    async def run(self, may_write: Callable[[], bool]) -> None:
        """Run until cancelled.  The nodes and the reports must be known.

        `may_write` is False while the admission policies that limit Crier's changes of pods have no effect.
        """
        self._unchecked.update(self._evidence().nodes)
        failures = 0
        while True:
            evidence = self._evidence()
            reported = find_nodes_reported_down(evidence)
            # Another controller may act on these reports, and die.
            self._unchecked = (self._unchecked | reported) & evidence.nodes.keys()
            # If Kubernetes has given a node up, only its kubelet knows whether the pods work.
            working = {node for node in self._unchecked - reported - evidence.handled if evidence.nodes[node]}
            if not working or not may_write():
                await self._wakeup.wait()
                continue
            node = min(working)
            self._unchecked.remove(node)
            try:
                await self._check(node)
                failures = 0
            except ApiError as problem:
                self._unchecked.add(node)
                failures += 1
                log.warning("pods_not_checked", node=node, error=problem, failures=failures)
                await trio.sleep(backoff_seconds(failures))

    async def _check(self, node: str) -> None:
        """Make the forgotten pods of a node ready.  Raises ApiError."""
        pods = await self._api.in_thread(partial(list_ready_conditions, self._api, node, cached=True))
        if not any(pod.is_unready_by_crier for pod in pods):
            return
        # Another controller may have acted just now, on reports that the local watch has not delivered yet.
        reports = await self._api.in_thread(self._read_reports)
        evidence = replace(
            self._evidence(),
            reports={report.speaker: report.down for report in reports},
            # In a large cluster, only some chosen speakers report each dead node.
            chosen={report.speaker for report in reports if report.is_chosen},
        )
        if node in find_nodes_reported_down(evidence):
            self._unchecked.add(node)
            await self._wakeup.wait()
        elif evidence.nodes.get(node):
            await self._restore(node, pods)

    def _read_reports(self) -> list[NodeReport]:
        """Return the speakers' reports, not from a cache.  Blocks the thread.  Raises ApiError."""
        path = LEASES.path(self._namespace)
        pager = Pager(self._api.transport, path, timeout=REQUEST_TIMEOUT, label_selector=SELECTOR)
        reports: list[NodeReport] = []
        token = ""
        while True:
            page = pager.fetch(token)
            for raw in page.items:
                with suppress(DecodeError):  # the watch leaves such a Lease out, too
                    reports.append(NodeReport.decode(bytes(raw)))
            if not (token := page.next_page):
                return reports
