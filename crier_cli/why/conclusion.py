"""Draws the conclusion of `crier why`: what a client sees, and what to do next.  Does no I/O."""

from __future__ import annotations

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace
from typing import Final, Literal, TypeAlias

from crier.diagnosis.checks.links import loss
from crier.diagnosis.finding import Finding, Grade, Symptom, named
from crier.diagnosis.health import DOCTOR
from crier.ops.remedies import Remedy, shell
from crier.ops.text import some
from crier_cli.why.client_path import LocalProbe
from crier_cli.why.service_path import ServicePath
from crier_cli.why.steps import StepName

Checks: TypeAlias = AbstractSet[str]
"""The names of steps."""
HIDDEN: Final = Symptom.CLIENTS | Symptom.SPLIT | Symptom.SECOND_NODE
"""Symptoms that clients can have although the tests succeed."""
TESTS: Final = (StepName.CLIENT, StepName.ANSWER, StepName.LAN, StepName.PORT)
REQUESTS: Final = "requests (the test only opens connections)"
CLIENTS: Final = "the path between a client and the node"
ROUTED_CLIENTS: Final = "clients behind a router"

# The first words of a conclusion that names a fault.
BROKEN: Final = "It does not work"
IN_PART: Final = "It works only in part"
CONNECTS: Final = "This machine connects to it, but a check fails"
NODES_CONNECT: Final = "Other nodes connect to it, but a check fails"
NOT_SERVED: Final = "Crier does not serve it"
NOT_ANNOUNCED: Final = "Crier does not announce it"
EGRESS_FAILS: Final = "Its egress fails"

# The conclusions of tests that have succeeded.  Each says how far its test went.
OPENS_AND_CLOSES: Final = "It works from this machine: connections open and close. No request was sent."
OPENS: Final = "It works from this machine, as far as a handshake shows."
NODES_OPEN: Final = "It works from other nodes, over the LAN, as far as a handshake shows."
IDLE: Final = "It is idle: it has no pod now. The next one should send from its address."


@dataclass(frozen=True, slots=True)
class Conclusion:
    text: str
    remedy: Remedy = Remedy()
    grade: Grade | Literal[""] = ""
    """That of the fault; "" if there is none."""
    untested: tuple[str, ...] = ()
    """The parts of a client's path that no test has covered."""


def conclude(path: ServicePath, steps: Sequence[Finding], own: Sequence[LocalProbe] = ()) -> Conclusion:
    """`own`: the tests from this machine."""
    inbound = [step for step in steps if step.check != StepName.EGRESS]
    outbound = next(
        (step for step in steps if (step.check, step.severity) == (StepName.EGRESS, "error")), None
    )
    if failure := _find_failure(path, inbound, own):
        return replace(failure, text=f"{failure.text}. {EGRESS_FAILS}, too") if outbound else failure
    if outbound:
        return Conclusion(f"{EGRESS_FAILS}: {outbound}", outbound.remedy, outbound.grade)
    if path.is_idle:
        return Conclusion(IDLE, untested=(StepName.EGRESS, "its ports"))
    doubt = _find_doubt(path, inbound, from_here=any(each.open_ports for each in own))
    return _limit_to_own_subnet(path, doubt or _describe_success(path, steps, own), own)


def _limit_to_own_subnet(path: ServicePath, success: Conclusion, own: Sequence[LocalProbe]) -> Conclusion:
    """Add that the tests say nothing about routed clients, if their replies take another path."""
    asymmetry = path.find_asymmetry([each.location.source for each in own if each.open_ports])
    if not asymmetry:
        return success
    text = f"{success.text.removesuffix('.')}. Not tested: {ROUTED_CLIENTS}: {asymmetry}; {asymmetry.advice}."
    return replace(success, text=text, untested=(*success.untested, ROUTED_CLIENTS))


def _find_failure(
    path: ServicePath, steps: Sequence[Finding], own: Sequence[LocalProbe]
) -> Conclusion | None:
    if failed := [step for step in steps if step.severity == "error"]:
        first = next((step for step in failed if step.remedy.words), failed[0])
        alike = (
            [step for step in failed if step.check == StepName.CLIENT]
            if first.check == StepName.CLIENT
            else [first]
        )
        return _blame(_name_effect(path, steps, own), path, alike)
    unsteady = [step for step in steps if (step.check, step.severity) == (StepName.CLIENT, "warning")]
    return _blame(IN_PART, path, unsteady) if unsteady else None


def _name_effect(path: ServicePath, steps: Sequence[Finding], own: Sequence[LocalProbe]) -> str:
    """Say what a fault does to clients.  The tests decide that, and the one nearest to a client counts.

    A fault alone does not prove that clients fail.  A static route, another load balancer or a node that has
    the address itself can bring their packets.
    """
    if path.has_other_host or any({*each.other_hosts} - path.cluster.arp_proxies for each in own):
        return BROKEN  # this host may be the one that has accepted the connections
    failed = {step.check for step in steps if step.severity == "error"}
    return (
        _judge_from_here(own, failed)
        or _judge_from_nodes(steps, failed)
        or _judge_without_connection(path, failed)
    )


def _judge_from_here(own: Sequence[LocalProbe], failed: Checks) -> str | None:
    """Return what the connections of this machine show; None if they prove nothing."""
    if any(result.accepted for each in own for result in each.connections):
        return CONNECTS if all(each.is_open for each in own) else IN_PART
    is_refused = any(each.stalled_ports or (each.closed_ports and not each.location.doubt) for each in own)
    return BROKEN if is_refused and failed & {StepName.CLIENT, StepName.LAN} else None


def _judge_from_nodes(steps: Sequence[Finding], failed: Checks) -> str | None:
    """Return what the connections of other nodes show; None if none has worked."""
    results = {step.severity for step in steps if step.check == StepName.CLIENT}
    if not results & {"ok", "warning"}:  # with a warning, some connections have worked
        return None
    return IN_PART if "warning" in results or failed & {StepName.CLIENT, StepName.PORT} else NODES_CONNECT


def _judge_without_connection(path: ServicePath, failed: Checks) -> str:
    """Return what follows if no connection has worked."""
    if StepName.SERVICE in failed:
        return NOT_SERVED
    is_announced = any(vip.answering or vip.bgp_nodes for vip in path.vips)
    if path.addresses and not is_announced and not failed & {StepName.ENDPOINTS, StepName.LAN}:
        return NOT_ANNOUNCED
    return IN_PART if failed == {StepName.PORT} and path.serves_in_part else BROKEN


def _find_doubt(path: ServicePath, steps: Sequence[Finding], *, from_here: bool) -> Conclusion | None:
    """Return the conclusion if no test has failed, but clients may fail all the same."""
    for vip, verdict in path.verdicts:
        if verdict.health == "unknown" and verdict.cause and not from_here:
            text = f"Nothing shows that {vip.address} works: {vip.note}"
            return Conclusion(text, verdict.cause.remedy, verdict.cause.grade)
    for step in steps:
        if step.check == StepName.LAN and step.explains & HIDDEN:
            return Conclusion(
                f"It works for the nodes, but maybe not for clients: {step}", step.remedy, step.grade
            )
    who = "from this machine, but maybe not for all" if from_here else "for the nodes, but maybe not for"
    for fault in path.faults:
        # a client that connects has disproved a guess
        if fault.explains & HIDDEN and not (from_here and fault.grade == "possible"):
            return Conclusion(f"It works {who} clients: {fault}", fault.remedy, fault.grade)
    return None


def _describe_success(path: ServicePath, steps: Sequence[Finding], own: Sequence[LocalProbe]) -> Conclusion:
    untested = [REQUESTS]
    if any((step.check, step.severity) == (StepName.EGRESS, "skipped") for step in steps):
        untested.append(StepName.EGRESS)
    if ranges := some(path.service.source_ranges):
        untested.append(f"whether your clients are in its loadBalancerSourceRanges ({ranges})")
    if any(each.open_ports for each in own):
        is_past_handshake = all(each.is_past_handshake for each in own if each.open_ports)
        return Conclusion(OPENS_AND_CLOSES if is_past_handshake else OPENS, untested=tuple(untested))
    untested.append(CLIENTS)
    has_failed_here = any(each.closed_ports for each in own)
    here = " This machine gets no connection, but it may not be a client." if has_failed_here else ""
    if any(vip.is_only_routed for vip in path.vips):
        text = "It works as far as the nodes see: its routes were sent, but a router can refuse them."
        look = Remedy("look for the route on the router; if it is missing, check the import policy")
        return Conclusion(text + here, look, untested=tuple(untested))
    look = Remedy("test it as a client, on a host of its LAN", shell("crier", "why", path.service.key))
    return Conclusion(_name_reach(steps) + here, look, untested=tuple(untested))


def _name_reach(steps: Sequence[Finding]) -> str:
    """Say how far the tests of the nodes have got."""
    results = {step.severity for step in steps if step.check == StepName.CLIENT}
    if results == {"ok"}:
        return NODES_OPEN
    if "ok" in results or any((step.check, step.severity) == (StepName.PORT, "ok") for step in steps):
        return "It works as far as the nodes see."
    return "It works up to its node. Its ports were not tested."


def add_cause(path: ServicePath, step: Finding) -> Finding:
    """Return the step of a failed test with the remedy and grade of its cause, if a check knows one."""
    cause = _find_cause(path, step) if step.symptom and step.check in TESTS else None
    return replace(step, remedy=cause.remedy, grade=cause.grade, causes=()) if cause else step


def _blame(verdict: str, path: ServicePath, steps: Sequence[Finding]) -> Conclusion:
    """Return the verdict with the cause of a step's fault, if a check knows one, or else with the first."""
    known = ((step, fault) for step in steps if (fault := _find_cause(path, step)))
    step, cause = next(known, (steps[0], steps[0]))
    text = str(step if cause.remedy == step.remedy else cause)
    if cause.grade == "possible" and cause.remedy != step.remedy:
        text = f"{replace(step, causes=())}; perhaps related: {cause}"
    if not cause.remedy.words:
        return Conclusion(f"{verdict}: {text}", Remedy("run all checks", DOCTOR), "possible")
    return Conclusion(f"{verdict}: {text}", cause.remedy, cause.grade)


def _find_cause(path: ServicePath, step: Finding) -> Finding | None:
    """Return a fault that explains a step: one that is known, if there is one."""
    faults = (*path.faults, *path.silences) if step.check == StepName.CLIENT else path.faults
    causes = (fault for fault in faults if _explains(fault, step))
    return min(causes, key=lambda fault: fault.grade == "possible", default=None)


def _explains(fault: Finding, step: Finding) -> bool:
    nodes = set(named("Node", *fault.names("Node")))
    if step.check == StepName.CLIENT and nodes and nodes.isdisjoint((*step.subjects, *step.suspects)):
        return False
    return bool(fault.explains & step.symptom) or (fault.check == loss.name and step.severity == "warning")
