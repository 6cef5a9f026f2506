"""Watches the pods of this namespace for *rivals*: controllers that the leader election does not cover.

MetalLB's controller is one, during a migration.  This controller pauses while a rival runs
(`allocator/term.py`).  `rivals.py` decides which pods count.
"""

from __future__ import annotations

from functools import partial
from typing import Final

import trio

from allocator.leader.rivals import ControllerPod, Rivals
from allocator.settings import Settings
from crier.kube.client import Api
from crier.kube.errors import ApiError
from crier.kube.resources import PODS
from crier.kube.retry import read_with_retries
from crier.kube.watch import Mirror, watch
from crier.ops import logs
from crier.ops.pacing import Wakeup

log = logs.get(__name__)

SELECTORS: Final = ("component=controller", "app.kubernetes.io/component=controller")
"""The labels of the manifests and of the charts, MetalLB's and ours."""


class RivalWatch:
    """Lets one task wait until a rival appears, or until the last one has ended."""

    def __init__(self, api: Api, settings: Settings) -> None:
        self._api = api
        self._namespace = settings.namespace
        self._rivals = Rivals(settings)
        self._mirrors = {selector: Mirror(ControllerPod.decode) for selector in SELECTORS}
        self._changed = Wakeup()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Watch until cancelled.  `nursery.start` returns when the rivals are known, or cannot be."""
        async with trio.open_nursery() as nursery:
            may_list_pods = await self._may_list_pods()
            for selector, mirror in self._mirrors.items():
                selected = partial(watch, namespace=self._namespace, label_selector=selector)
                if may_list_pods:
                    await nursery.start(selected, self._api, PODS, mirror, self._update)
                else:  # the watch keeps trying
                    nursery.start_soon(selected, self._api, PODS, mirror, self._update)
            task_status.started()

    @property
    def running(self) -> list[str]:
        """Names of the rivals' pods."""
        return self._rivals.running(trio.current_time())

    async def wait_for_rival(self) -> None:
        while not self.running:
            await self._changed.wait()

    async def wait_until_alone(self) -> None:
        reported: list[str] = []
        while running := self._rivals.running(now := trio.current_time()):
            if running != reported:
                reason = (
                    "they do not share a Lease with this controller, so it allocates nothing until they end"
                )
                log.warning("waiting_for_other_controllers", pods=running, reason=reason)
                reported = running
            # A rival whose pod is deleted or terminating still counts for a while, because its process may
            # still run.  No watch event marks the end of that time, so wake up for it.
            next_rival_expires_at = self._rivals.next_deadline(now)
            await self._changed.wait(next_rival_expires_at)

    def _update(self) -> None:
        pods = (pod for mirror in self._mirrors.values() for pod in mirror.objects.values())
        self._rivals.update(pods, trio.current_time())
        self._changed.set()

    async def _may_list_pods(self) -> bool:
        """Return whether RBAC allows listing pods; retry until the API responds.

        Hand-written roles may lack this permission, and the controller must still work.
        """
        read = partial(self._api.fetch, f"{PODS.path(self._namespace)}?limit=1", headers={})
        try:
            await read_with_retries(read, "pods_not_listed")
        except ApiError as problem:
            log.warning("other_controllers_not_watched", error=str(problem))
            return False
        return True
