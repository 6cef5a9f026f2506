"""Checks that ValidatingAdmissionPolicies limit the controller's permission to change pods.

Pod failover makes the pods of a node unready when the speakers report the node as dead.  Without the
policies, a stolen token of the controller could change any field of a pod's status, and a speaker's token
could forge the reports of all speakers.  So pod failover stays off until the policies have an effect.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from allocator.settings import Settings
from crier.kube import resources
from crier.kube.client import Api, PatchType, decode_document
from crier.kube.errors import ApiError, Forbidden, NotFound
from crier.kube.model.wire import decode_meta
from crier.kube.pages import decode_page
from crier.kube.resources import PODS
from crier.ops import logs
from crier.ops.pacing import backoff_seconds

log = logs.get(__name__)

POLICY_GRACE_PERIOD: Final = 30.0
"""Seconds after the start in which a policy may be missing, because `kubectl apply` may create it last."""
POLICY_INTERVAL: Final = 1.0
"""Seconds between two checks of the admission policies while they have no effect."""
RECHECK_INTERVAL: Final = 30.0
"""Replaces `POLICY_INTERVAL` while they have an effect."""
POLICIES: Final = ("crier-controller", "crier-speaker")
"""Names of the admission policies that limit the controller and the speakers, without the namespace."""
FORBIDDEN_CHANGE: Final = {"status": {"message": "Crier tries whether its admission policy has an effect."}}
"""A change of a pod that the policy `crier-controller` refuses."""
TOO_OLD: Final = "it needs Kubernetes 1.30 or newer, whose admission policies limit its permission"
"""The problem of a cluster that cannot have the policies."""


class PolicyCheck:
    """Checks the policies regularly, because an administrator can delete or change them."""

    def __init__(self, api: Api, settings: Settings, changed: Callable[[], None]) -> None:
        """Prepare the checks.  `changed` is called when `problem` has changed."""
        self.problem = ""
        """Why the policies have no effect; "" if they have one.  Without an effect no pod may be changed."""
        self._api = api
        self._settings = settings
        self._changed = changed
        self._policy_names = [f"{policy}.{settings.namespace}" for policy in POLICIES]

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        """Check again and again whether the admission policies have an effect.  Never returns.

        Calls `task_status.started` when they have one for the first time.
        """
        deadline, failures, has_started = trio.current_time() + POLICY_GRACE_PERIOD, 0, False
        while True:
            try:
                why = await self._find_problem()
            except ApiError as problem:
                failures += 1
                log.warning("policies_not_checked", error=problem)
                if has_started:
                    await trio.sleep(backoff_seconds(failures))
                    # Keep the last result: the API server may have run on a node that has just died, and
                    # that node's pods must still become unready.
                    continue
                why = f"the admission policies cannot be checked: {problem.message}"
            else:
                failures = 0
            if not why and not has_started:
                has_started = True
                task_status.started()
            # In the grace period after the start, a missing policy is not reported yet.
            if has_started or why == TOO_OLD or trio.current_time() > deadline:
                self._set_problem(why)
            pause = RECHECK_INTERVAL if why in ("", TOO_OLD) else POLICY_INTERVAL
            await trio.sleep(max(pause, backoff_seconds(failures)))

    def _set_problem(self, why: str) -> None:
        if why == self.problem:
            return
        self.problem = why
        self._changed()
        if why == TOO_OLD:
            log.info("pod_failover_inactive", why=why)
        elif why:
            log.error("pod_failover_stopped", why=why)

    async def _find_problem(self) -> str:
        """Return why the policies do not limit the permission to change pods; "" if they do.

        Raises ApiError.
        """
        for name in self._policy_names:
            for kind in (resources.ADMISSION_POLICIES, resources.ADMISSION_POLICY_BINDINGS):
                try:
                    found = decode_document(await self._api.get(kind, name))
                except (NotFound, Forbidden) as problem:  # before 1.30, the chart gives no permissions
                    if not await self._api.in_thread(self._has_policies):
                        return TOO_OLD
                    if isinstance(problem, Forbidden):
                        raise
                    return (
                        f"there is no {kind.kind} {name}, which limits the permission to change pods; "
                        "apply Crier's manifests again, also after an upgrade to Kubernetes 1.30"
                    )
            actions = (found.get("spec") or {}).get("validationActions", ["Deny"])  # of the binding
            if "Deny" not in actions:
                return (
                    f"the {kind.kind} {name} forbids nothing; "
                    f"its spec.validationActions is {actions} and must be [Deny]"
                )
        return await self._api.in_thread(self._try_forbidden_change)

    def _has_policies(self) -> bool:
        """Return True if the API server knows admission policies.  Blocks the thread.  Raises ApiError."""
        kind = resources.ADMISSION_POLICIES
        served = decode_document(self._api.call("GET", f"/apis/{kind.group}/{kind.version}"))
        return any(each.get("name") == kind.plural for each in served.get("resources") or ())

    def _try_forbidden_change(self) -> str:
        """Try to change a pod in a forbidden way, as a dry run.  Return why that is possible, or "".

        Blocks the thread.  Raises ApiError.
        """
        path = PODS.path(self._settings.namespace, self._settings.pod_name)
        try:
            self._api.call("GET", path)
        except NotFound:  # this controller does not run in a pod
            page = decode_page(self._api.call("GET", PODS.path(), query={"limit": "1"}))
            if not page.items:
                return "there is no pod with which the admission policy can be tried"
            pod = decode_meta(page.items[0])
            path = PODS.path(pod.namespace, pod.name)
        kind, query = PatchType.MERGE.value, {"dryRun": "All"}
        try:
            self._api.call("PATCH", f"{path}/status", query=query, body=FORBIDDEN_CHANGE, content_type=kind)
        except Forbidden as problem:
            # A refusal that does not name the policy comes from RBAC or a webhook.
            if self._policy_names[0] in problem.message:
                return ""
            return f"the controller may not change pods: {problem.message}"
        return (
            "the API server accepts a change of a pod that the ValidatingAdmissionPolicy "
            f"{self._policy_names[0]} forbids; apply Crier's manifests again"
        )
