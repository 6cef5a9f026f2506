"""Writes the status of the IPAddressPools and the controller's ConfigurationState.

A pool's status has the *counters* of its assigned and available addresses.  The ConfigurationState, one of
MetalLB's kinds, says whether the pools are valid, and has the BGPPeers without their passwords.  Each
*finding*, an error or a warning about a configuration object, becomes an Event on that object.  Only the
leading controller runs this.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from math import inf
from typing import Any, Final

import trio

from allocator.config.validation import ConfigFinding
from allocator.config.watch import ConfigWatch
from allocator.controller import EVENT_REPEAT_INTERVAL, Controller
from allocator.status import document as status_document
from allocator.writes.overwrites import OverwriteDetector
from crier.kube import resources
from crier.kube.client import Api, decode_document
from crier.kube.errors import AlreadyExists, ApiError, Conflict, Invalid, NotFound
from crier.kube.events import Recorder, Reference
from crier.kube.model.errors import CONFIGURATION_ERROR, DecodeError
from crier.kube.model.pod import Pod
from crier.kube.model.reduced_peers import format_reduced_peers
from crier.kube.model.states import (
    COMPONENT_LABEL,
    CONTROLLER_STATE,
    ERROR,
    REDUCED_PEERS,
    Result,
    condition_document,
    make_validity_condition,
    summarize_conditions,
)
from crier.kube.resources import CONFIGURATION_STATES, IP_ADDRESS_POOLS, PODS
from crier.kube.watch import Mirror
from crier.ops import logs
from crier.ops.clock import unix_time
from crier.ops.pacing import Wakeup, backoff_seconds

log = logs.get(__name__)

FIELD_MANAGER: Final = "poolReconciler"
"""The field manager of the condition, as in MetalLB."""
COALESCE_DELAY: Final = 0.1
"""Seconds between two checks of the statuses, so that several changes are written together."""
COUNTERS_INTERVAL: Final = 1.0
"""Seconds between two writes of a pool's counters, so that many allocations cause few writes."""


class ConfigStatusWriter:
    """Writes the status of the pools and of the controller, also after another client has edited them."""

    def __init__(
        self, api: Api, controller: Controller, recorder: Recorder, *, namespace: str, pod_name: str
    ) -> None:
        self._api = api
        self._controller = controller
        self._recorder = recorder
        self._namespace = namespace
        self._pod_name = pod_name
        self._owners: list[dict[str, str]] | None = None
        """Caches the result of `_read_owner_references`."""
        self._reported: tuple[ConfigFinding, ...] = ()
        self._wakeup = Wakeup()
        self._next_at = inf
        """Time of the next delayed write, as in `trio.current_time()`; infinity if there is none."""
        self._overwrites = OverwriteDetector()
        self._counters_written: dict[str, float] = {}
        """When the counters of each pool were last written, as in `trio.current_time()`, by the pool's
        uid."""
        mirrors: dict[resources.Resource, Mirror[Any]] = {
            IP_ADDRESS_POOLS: controller.pools,
            resources.L2_ADVERTISEMENTS: controller.l2_advertisements,
            resources.BGP_PEERS: controller.peers,
            resources.NODES: controller.nodes,
            resources.NAMESPACES: controller.namespaces,
        }
        self._config = ConfigWatch(api, self._wakeup.set, mirrors, namespace=namespace)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._config.run)
            nursery.start_soon(self._follow_controller)
            nursery.start_soon(self._repeat_events)
            failures = 0
            while True:
                await self._wakeup.wait(self._next_at)
                self._next_at = inf
                try:
                    await self._write_all()
                    failures = 0
                except ApiError as problem:
                    failures += 1
                    log.warning("status_not_written", error=problem, attempt=failures)
                    self._wakeup.set()
                    await trio.sleep(backoff_seconds(failures))
                await trio.sleep(COALESCE_DELAY)

    async def _follow_controller(self) -> None:
        while True:
            await self._controller.reconciled.wait()
            self._wakeup.set()

    async def _repeat_events(self) -> None:
        while True:
            await trio.sleep(EVENT_REPEAT_INTERVAL)
            self._reported = ()  # record all findings again, because the API deletes Events after an hour
            self._wakeup.set()

    async def _write_all(self) -> None:
        """Write each status that differs from the wanted one.

        Each step reads the controller's state again, because it may have changed during the previous step.
        """
        controller = self._controller
        pools = controller.pools.objects.values()
        findings = [*status_document.pool_findings(controller.config.problems, pools, self._namespace)]
        if self._config.synced and controller.synced:
            findings += self._config.findings(controller.allocator.table.pools)
        self._report(tuple(findings))
        if controller.allocator.has_valid_pools:
            for key in list(controller.pools.objects):
                await self._write_counters(key)
        if controller.states.synced and controller.synced:
            await self._write_state()
            await self._write_reduced_peers()

    def _report(self, findings: tuple[ConfigFinding, ...]) -> None:
        """Log each new finding, and record an Event for it."""
        reported = set(self._reported)
        self._reported = findings
        for finding in findings:
            if finding in reported:
                continue
            kind, is_fault = finding.resource.kind, finding.reason == CONFIGURATION_ERROR
            level = log.error if is_fault else log.warning
            level(
                "configuration_finding",
                kind=kind,
                name=finding.name,
                reason=finding.reason,
                text=finding.text,
            )
            about = Reference(
                finding.resource.api_version, kind, finding.namespace, finding.name, finding.uid
            )
            prefix = ERROR if is_fault else ""
            self._recorder.record(about, "Warning", finding.reason, f"{prefix}{finding.text}")

    def _is_paused(self, name: str, content: object) -> bool:
        """Return True if the write of this content must wait, because another client keeps undoing it."""
        pause = self._overwrites.find_pause(name, content, trio.current_time())
        if pause is None:
            return False
        if pause.is_new:
            log.warning("status_overwritten", object=name, times=pause.undone)
        self._next_at = min(self._next_at, pause.until)
        return True

    # ----------------------------------------------------------------------- counters

    async def _write_counters(self, key: str) -> None:
        async with self._controller.table_lock:
            pool_object = self._controller.pools.objects.get(key)
            table = self._controller.allocator.table
            pool = table.pools.pools.get(pool_object.name) if pool_object else None
            if pool_object is None or pool is None:
                return  # deleted, or not in use
            counters = status_document.count_pool_addresses(pool, table)
        if pool_object.counters == counters:
            return
        next_at = self._counters_written.get(pool_object.uid, -inf) + COUNTERS_INTERVAL
        if next_at > trio.current_time():
            self._next_at = min(self._next_at, next_at)
            return
        if self._is_paused(key, counters):
            return
        self._counters_written[pool_object.uid] = trio.current_time()
        document = {**decode_document(pool_object.document), "status": counters}
        try:
            await self._api.replace(
                IP_ADDRESS_POOLS,
                pool_object.name,
                document,
                namespace=pool_object.namespace,
                subresource="status",
            )
            self._overwrites.record_write(key, counters, trio.current_time())
        except NotFound, Conflict:
            self._wakeup.set()  # try again with the version that the watch delivers
        except Invalid as problem:
            # Before Kubernetes 1.30, even the status is refused if an old pool's spec violates a newer CRD.
            log.warning("counters_not_written", pool=pool_object.name, error=problem)

    # ------------------------------------------------------------- ConfigurationState

    async def _write_state(self) -> None:
        """Write the ConfigurationState if it differs from what the pools' errors call for."""
        key = f"{self._namespace}/{CONTROLLER_STATE}"
        if key not in self._controller.states.objects:
            await self._create_state()
        state = self._controller.states.objects.get(key)
        existing = state.conditions if state is not None else ()
        condition = make_validity_condition(
            status_document.CONDITION_TYPE, "; ".join(map(str, self._controller.config.problems))
        )
        result, summary = summarize_conditions([condition])  # `result` is Valid or Invalid
        has_current_condition = condition in existing
        written_result = (state.result, state.error_summary) if state is not None else None
        has_current_result = written_result == (result.value, summary)
        if (has_current_condition and has_current_result) or self._is_paused(key, (condition, summary)):
            return
        try:
            if not has_current_condition:
                now = datetime.fromtimestamp(unix_time(), UTC)
                await self._api.apply(
                    CONFIGURATION_STATES,
                    condition_document(CONTROLLER_STATE, self._namespace, condition, now),
                    namespace=self._namespace,
                    subresource="status",
                    field_manager=FIELD_MANAGER,
                )
            if not has_current_result:
                await self._write_result(result, summary)
            self._overwrites.record_write(key, (condition, summary), trio.current_time())
        except NotFound:
            self._wakeup.set()  # deleted in the meantime: create it again

    async def _write_reduced_peers(self) -> None:
        state = self._controller.states.objects.get(f"{self._namespace}/{CONTROLLER_STATE}")
        if state is None or not self._controller.peers.synced:
            return
        text = format_reduced_peers(self._controller.peers.objects.values())
        if text != state.reduced_peers and not self._is_paused(REDUCED_PEERS, text):
            body = {"metadata": {"annotations": {REDUCED_PEERS: text}}}
            with suppress(NotFound):  # its deletion starts a pass
                response = await self._api.patch(
                    CONFIGURATION_STATES, state.name, body, namespace=state.namespace
                )
                self._controller.states.record_response(response)
                self._overwrites.record_write(REDUCED_PEERS, text, trio.current_time())

    async def _write_result(self, result: Result, summary: str) -> None:
        body = {"status": {"result": result.value, "errorSummary": summary}}
        await self._api.patch(
            CONFIGURATION_STATES, CONTROLLER_STATE, body, namespace=self._namespace, subresource="status"
        )

    async def _create_state(self) -> None:
        metadata: dict[str, Any] = {
            "name": CONTROLLER_STATE,
            "namespace": self._namespace,
            "labels": {COMPONENT_LABEL: "controller"},
        }
        if self._owners is None:
            self._owners = await self._read_owner_references()
        if self._owners:
            metadata["ownerReferences"] = self._owners
        try:
            await self._api.create(CONFIGURATION_STATES, {"metadata": metadata}, namespace=self._namespace)
        except AlreadyExists:
            log.debug("state_exists", name=CONTROLLER_STATE)

    async def _read_owner_references(self) -> list[dict[str, str]]:
        """Return a reference to the controller's own Pod, if it runs in one."""
        try:
            pod = Pod.decode(await self._api.get(PODS, self._pod_name, namespace=self._namespace))
        except (NotFound, DecodeError) as problem:
            log.warning("own_pod_not_found", pod=self._pod_name, error=problem)
            return []
        return [{"apiVersion": "v1", "kind": "Pod", "name": pod.name, "uid": pod.uid}]
