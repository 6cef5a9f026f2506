"""Checks over HTTP whether this node's kube-proxy works.

A node without a working kube-proxy cannot serve new Services.  So `KubeProxyWatch` passes each result to the
speaker's data plane, which elects the VIPs' nodes.  A bad result counts there only if another node's
kube-proxy works, because some network plugins replace kube-proxy.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Final

import trio

from crier.documents.kube_proxy import kube_proxy_problem
from crier.documents.speaker_documents import KubeProxyStatus
from crier.net.kube_proxy import HEALTH_PORT, SYNC_METRICS, State, fetch_metrics, get_from_loopback
from crier.ops.clock import unix_time
from crier.ops.hold_down import HoldDown
from crier.ops.pacing import next_tick
from speaker.controlplane.status import events
from speaker.controlplane.status.events import Event
from speaker.ipc.messages import KubeProxyState

CHECK_INTERVAL: Final = 2.0
"""Seconds between two health checks while they fail, before kube-proxy's first sync, and with `--balance`."""
IDLE_INTERVAL: Final = 10.0
"""The interval while nothing changes.  A health check takes 2 ms of processor time."""
MAX_FAILURES: Final = 5
"""Number of failed checks in a row after which kube-proxy counts as broken.  There is no hurry, because its
rules stay in the kernel and keep working while it is down.
"""
RESTART_CHECKS: Final = 15
"""Number of bad results in a row (30 s) after which a kube-proxy that has worked counts as failed.  Then the
node loses its VIPs.  An update of kube-proxy must not cause that."""
_SYNCED: Final = re.compile(rf"^{SYNC_METRICS}last_timestamp_seconds\S* [1-9]", re.MULTILINE)


async def _ask(path: str) -> State:
    return (await get_from_loopback(HEALTH_PORT, path)).state


async def _awaits_first_sync(own_addresses: Iterable[str], *, has_just_started: bool) -> bool:
    """Return True if kube-proxy's metrics show that it has written no rules yet.  `/healthz` says 200 then.

    The time of the last sync is 0 or missing until then.  If its metrics cannot be read, a kube-proxy that
    has just started gets the time until the next check.
    """
    text = await fetch_metrics(own_addresses)
    return not _SYNCED.search(text) if SYNC_METRICS in text else has_just_started


class KubeProxyWatch:
    """Knows whether this node's kube-proxy works.

    There are two levels.  While kube-proxy does not *work*, the node gets no new VIPs.  Once it has *failed*,
    which takes longer, the node also loses the VIPs that it has.
    """

    def __init__(
        self,
        node: str,
        record: Callable[[Event], None] = lambda _: None,
        changed: Callable[[KubeProxyState], None] = lambda _: None,
        list_own_addresses: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        """Start without a result.  `record` writes a Kubernetes Event; `changed` gets each new result."""
        self._node, self._record, self._changed = node, record, changed
        self._list_own_addresses = list_own_addresses
        self.status = KubeProxyStatus()
        self.works: bool | None = None
        """False after `MAX_FAILURES` failed health checks, before kube-proxy's first sync, and
        while the node is being deleted; None before the first result."""
        self._failures = 0
        """Number of failed HTTP checks in a row."""
        self._awaits_sync = False
        self._bad_results = 0
        """Number of checks in a row in which kube-proxy did not work, for any reason."""
        self._failure_threshold = MAX_FAILURES
        """The `_bad_results` at which kube-proxy counts as failed; higher once kube-proxy has worked."""
        self._hold_down = HoldDown()
        """Dampens flapping: after repeated failures, it `is_down` until kube-proxy has worked for a while."""
        self._reported: KubeProxyState | None = None

    async def run(self, balances: bool = False) -> None:
        """Check kube-proxy until cancelled.  `balances`: True with `--balance`, with which this node also
        serves connections for the VIPs of other nodes.
        """
        while True:
            await self.check()
            is_urgent = balances or self._awaits_sync or 0 < self._bad_results < self._failure_threshold
            now = trio.current_time()
            await trio.sleep_until(now + CHECK_INTERVAL if is_urgent else next_tick(now, IDLE_INTERVAL))

    async def check(self) -> None:
        """Run one health check, and report a changed result."""
        state = await _ask("/healthz")
        # On a node that is being deleted, /healthz fails and /livez succeeds: kube-proxy works, but wants no
        # new connections (KEP-3836).
        is_leaving = state == "unhealthy" and await _ask("/livez") == "works"
        state = "works" if is_leaving else state
        has_just_started = self._failures > 0 and not self.status.has_worked
        self._failures = 0 if state == "works" else self._failures + 1
        is_healthy = self._failures == 0 and not is_leaving
        # Read the large metrics only while kube-proxy is healthy, but not yet known to work.
        self._awaits_sync = (
            is_healthy
            and not self.works
            and await _awaits_first_sync(self._list_own_addresses(), has_just_started=has_just_started)
        )
        works = is_healthy and not self._awaits_sync
        # A few failures change nothing, because kube-proxy's rules stay in place.
        if self._failures == 0 or self._failures >= MAX_FAILURES:
            self.works = works
            self._update_status(state)
        self._report_to_dataplane(works=works, is_leaving=is_leaving)

    def _update_status(self, state: State) -> None:
        before = self.problem
        self.status = KubeProxyStatus(state, unix_time(), self.status.has_worked or not self._failures)
        if bool(self.problem) != bool(before):
            self._record(events.kube_proxy(self._node, self.problem))

    def _report_to_dataplane(self, *, works: bool, is_leaving: bool) -> None:
        """Count the result of a check, and tell the data plane if its conclusion has changed."""
        self._bad_results = 0 if works else self._bad_results + 1
        has_failed = is_leaving or self._bad_results >= self._failure_threshold
        if works:
            self._failure_threshold = RESTART_CHECKS
            self._hold_down.record_success(trio.current_time())
        elif has_failed or self._hold_down.is_down:
            self._hold_down.record_failure(trio.current_time())
        if self.works is None:
            return
        state = KubeProxyState(self.works and not self._hold_down.is_down, has_failed)
        if state != self._reported:
            self._reported = state
            self._changed(state)

    @property
    def problem(self) -> str:
        """Why kube-proxy does not work; "" if it does, or if its port is closed and it has never worked."""
        return kube_proxy_problem(self.status, unix_time())
