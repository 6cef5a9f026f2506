"""Attaches the checks around a planned move of a VIP, such as after a cordon, to the control plane's hooks.

Before the move, `HandoverReporter` sends test SYNs to the target node, and checks that the move would reset
no connection.  After it, `ClientWatch` on the new node reports clients that get no replies, and `FormerOwner`
on the old node confirms that they used to.  The controller reads these reports, and moves the VIP or moves it
back.
"""

from __future__ import annotations

import trio

from crier.documents.move_tests import Verdict
from crier.election.cluster_state import ClusterView
from speaker.controlplane.feature import Context, Feature
from speaker.controlplane.l2.plan import L2Plan
from speaker.features.handovers.client_watch import ClientWatch
from speaker.features.handovers.former_owner import FormerOwner
from speaker.features.handovers.reporter import HandoverReporter
from speaker.features.handovers.target_tests import judge_for_user


class Handovers(Feature):
    """Tells the controller which VIPs can leave this node without harm, and which have failed on it."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._plan = L2Plan()
        self._reporter = HandoverReporter(context)
        self._client_watch = ClientWatch(context)
        self._former_owner = FormerOwner(context)

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._reporter.run)
        nursery.start_soon(self._client_watch.run)
        nursery.start_soon(self._former_owner.run)

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:
        # The plan lists all Services, each with the node that the controller has chosen for it.
        changes, self._plan = plan.list_changes(self._plan), plan
        self._reporter.handle_plan(plan, view.nodes, changes)
        self._client_watch.handle_plan(plan, changes)
        self._former_owner.handle_plan(plan, changes)

    def handle_members(self) -> None:
        self._reporter.wake()

    def handle_vip_statuses(self) -> None:
        self._reporter.wake()
        self._client_watch.wake()

    async def judge_move(self, service: str, node: str) -> Verdict:
        substitutes = self._reporter.handovers.list_substitutes(node, is_for_user=True)
        return await judge_for_user(self._context, self._plan, service, node, substitutes)
