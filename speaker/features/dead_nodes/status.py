"""Decides which part of a plan may be written, and which part users are told about.  Does no I/O."""

from __future__ import annotations

from speaker.features.dead_nodes.plan import Plan


def choose_rules(plan: Plan, *, knows_kube_proxy: bool, is_kube_proxy_ahead: bool) -> tuple[Plan, str]:
    """Return the plan to write, and why it has no detours although some are wanted."""
    if not knows_kube_proxy:
        return Plan(), "no kube-proxy shows its configuration on this node" if plan.detours else ""
    if plan.detours and is_kube_proxy_ahead:
        problem = "kube-proxy knows changes that this speaker cannot read from the API"
        return Plan(watched=plan.watched), problem
    return plan, ""


class DetourStatus:
    """Claims a detour only once its rules are known to see the node's Service traffic.

    Both handlers return the nodes that are newly claimed to be avoided.
    """

    def __init__(self) -> None:
        self.written = Plan()
        self._takes_effect = False

    @property
    def claimed(self) -> Plan:
        return self.written if self._takes_effect else Plan()

    @property
    def needs_check(self) -> bool:
        return bool(self.written.detours) and not self._takes_effect

    def handle_written(self, plan: Plan) -> set[str]:
        before, self.written = self.claimed, plan
        self._takes_effect &= bool(plan.detours)
        return self.claimed.nodes - before.nodes

    def handle_check(self, *, takes_effect: bool) -> set[str]:
        before, self._takes_effect = self.claimed, takes_effect
        return self.claimed.nodes - before.nodes
