"""Words the first line of `crier why`: the verdict, with its cause or its proof.  Does no I/O.

The input is the result of each step on the path from a client to the Service.  "It works" needs proof from a
client for each address and protocol: a connection from this machine, or replies to real clients in a node's
conntrack.  Without a fault and without that proof, the verdict is "Not confirmed".  `verdict.py` has the
table.

Steps and the results of the cluster's checks are `Finding`s.  A finding's `symptom` is what was observed, and
`explains` names the symptoms that it can cause.  Its grade is `possible` if its cause is only a guess.
`rank` sorts the most basic finding first.  A Service is *idle* if it only provides SNAT for pods (egress),
and has no pod at the moment.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain, product
from typing import Final, Literal, NamedTuple

from crier.diagnosis.finding import Finding, Grade, Symptom
from crier.inspect.lan_document import ClientFlows
from crier.ops.remedies import DOCTOR_COMMAND, Remedy, shell
from crier.ops.text import some
from crier_cli.why.client_path import LocalProbe
from crier_cli.why.service_path import ServicePath
from crier_cli.why.steps import StepName
from crier_cli.why.verdict import VERDICTS, Reach, Verdict, find_cause, is_fault, rank

UNTESTED_SYMPTOMS: Final = Symptom.CLIENTS_FAIL | Symptom.SPLIT_BRAIN | Symptom.SECOND_RESPONDER
"""Symptoms that clients can have although the tests succeed."""
ROUTED_CLIENTS: Final = "clients behind a router"
NOT_ABOUT_CLIENTS: Final[dict[str, str]] = {
    StepName.EGRESS: "Its egress fails",
    StepName.SERVICE: "Crier does not serve it",
}
"""The first words for faults that say nothing about the Service's clients."""
PROGRESS: Final = {
    StepName.REPLIES: "some clients get replies",
    StepName.CLIENT: "other nodes connect to it over the LAN",
    StepName.PORT: "its node accepts its packets",
    StepName.BGP: "its routes were sent",
    StepName.ANSWER: "a node answers for its address",
}
"""How far the tests have got, by the step that has succeeded.  The step nearest to a client is first."""


class Conclusion(NamedTuple):
    """The verdict, and the first line and remedy that say it."""

    verdict: Verdict
    text: str
    remedy: Remedy = Remedy()
    grade: Grade | Literal[""] = ""
    untested: tuple[str, ...] = ()


class Results(NamedTuple):
    """Everything that `crier why` has found out about a Service."""

    path: ServicePath
    steps: Sequence[Finding]
    local: Sequence[LocalProbe]
    """The tests from this machine, one for each address."""
    replies: Sequence[ClientFlows]
    """The flows of real clients to which a node has replied."""


def conclude(results: Results) -> Conclusion:
    """Return the verdict.  Name the most basic fault, or else the first missing proof, or else the proof."""
    faults = list(filter(is_fault, results.steps))
    missing_proof = next(_find_missing_proofs(results), None)
    verdict, opening = VERDICTS[bool(faults), _find_reach(results, is_proven=missing_proof is None)]
    if faults:
        cause = min((find_cause(each, results.path.findings) for each in faults), key=rank)
        opening = NOT_ABOUT_CLIENTS.get(cause.check, opening)
        if not cause.remedy.words:
            return Conclusion(
                verdict, f"{opening}: {cause}", Remedy("run all checks", DOCTOR_COMMAND), "possible"
            )
        return Conclusion(verdict, f"{opening}: {cause}", cause.remedy, cause.grade)
    risks = sorted((each for each in results.steps if each.explains & UNTESTED_SYMPTOMS), key=rank)
    asymmetry = _describe_asymmetry(results)
    if missing_proof:
        return _describe_unconfirmed(results, opening, missing_proof, risks, asymmetry)
    return _describe_success(results, opening, risks, asymmetry)


def _find_missing_proofs(results: Results) -> Iterator[Finding]:
    """Yield each reason why the Service is not proven to work, with a remedy that would decide it."""
    path, steps, local, replies = results
    # If a foreign host has the address, too, the replies may come from that host.
    yield from (each for each in steps if each.symptom & Symptom.ADDRESS_CONFLICT)
    yield from (each for each in steps if path.is_idle and each.check == StepName.ENDPOINTS)
    protocols = sorted({port.protocol for port in path.service.ports}) or ["TCP"]
    for protocol, address in product(protocols, path.addresses or ["it"]):
        # This machine tests only TCP.
        of_this_machine = [each for each in local if (each.address, "TCP") == (address, protocol)]
        passed = {each.port for each in replies if (each.address, each.protocol) == (address, protocol)}
        passed.update(*(each.open_ports for each in of_this_machine))
        if not passed or any(each.closed_ports - passed for each in of_this_machine):
            yield _explain_missing_proof(results, address, protocol)
    if not any(each.open_ports for each in local):  # the replies to clients may predate a node's error
        yield from (
            each for each in path.findings if each.severity == "error" and each.explains & UNTESTED_SYMPTOMS
        )
    # An egress step has a symptom if the pods have tried to reach servers, and none has replied.
    yield from (each for each in steps if each.check == StepName.EGRESS and each.symptom)


def _explain_missing_proof(results: Results, address: str, protocol: str) -> Finding:
    """Return why no client has proven that one address works with one protocol, and how to test it."""
    why_command = shell("crier", "why", results.path.service.key)
    of_this_machine = (
        each for each in results.steps if each.check == StepName.HERE and each.about == address
    )
    text = next((each.text for each in of_this_machine), f"no client has tested {address}")
    remedy = Remedy("test it from a machine where its clients are", why_command)
    if protocol != "TCP":
        text = f"no recent reply to a client of {address} was seen on {protocol}"
        words = "only the application's own client can test that"
        remedy = Remedy(f"{words}; if the nodes' conntrack sees its replies, this confirms them", why_command)
    elif any(vip.address == address and vip.is_only_routed for vip in results.path.vips):
        remedy = Remedy("look for the route on the router, whose import policy can refuse it")
    return Finding("skipped", text, remedy)


def _find_reach(results: Results, *, is_proven: bool) -> Reach:
    """Return whose connections have got through.  Of the tests with a result, those nearest to a client
    count.
    """
    path, steps, local, replies = results
    if any(each.symptom & Symptom.ADDRESS_CONFLICT for each in steps):
        return Reach.NOTHING
    # `CLIENT` steps are connections over the LAN, and `PORT` steps a node's own connections to the address.
    failed = {each.check for each in steps if is_fault(each)} & {StepName.CLIENT, StepName.PORT}
    if is_proven and not failed:
        return Reach.CLIENTS
    if any(result.accepted for each in local for result in each.connections):
        return Reach.SOME
    # A closed port counts only if this machine is on the nodes' LAN (no `doubt`), or if a handshake has
    # worked.
    conclusive = (each for each in local if each.stalled_ports or not each.location.doubt)
    if any(each.closed_ports for each in conclusive):
        return Reach.NOTHING
    over_lan = {each.severity for each in steps if each.check == StepName.CLIENT} - {"skipped"}
    if over_lan & {"ok", "warning"}:  # with a warning, some connections have worked
        return Reach.SOME if failed or replies else Reach.NODES
    # No connection over the LAN has worked.  If none was tried, weaker signs count: after a failure, that a
    # node reaches some ports or pods itself; otherwise, replies to real clients.
    has_other_signs = path.serves_in_part if failed else bool(replies)
    return Reach.SOME if has_other_signs and not over_lan else Reach.NOTHING


def _describe_unconfirmed(
    results: Results, opening: str, missing_proof: Finding, risks: Sequence[Finding], asymmetry: str
) -> Conclusion:
    """Say how far the tests have got, and why that proves nothing.

    `risks` are findings that can keep clients away.  They are a better reason than a test that was only
    skipped.
    """
    passed = {each.check for each in results.steps if each.severity == "ok"}
    progress = next((text for name, text in PROGRESS.items() if name in passed), "it has an address")
    if any(each.open_ports for each in results.local):
        progress, risks = "this machine connects to it", ()
    # A warning of the step `ANSWER` says that it is uncertain which node replies to ARP or NDP.
    unknown = (each for each in results.steps if (each.check, each.severity) == (StepName.ANSWER, "warning"))
    # If a test was merely skipped, prefer a risk or that warning as the reason.
    is_only_untested = missing_proof.severity == "skipped"
    reason = next(chain(risks, unknown), missing_proof) if is_only_untested else missing_proof
    grade = reason.shown_grade if not results.path.is_idle else ""
    text, untested = (
        f"{opening}: {progress}, but {reason}",
        (*_list_untested(results, asymmetry), str(missing_proof)),
    )
    if asymmetry:
        text = f"{text.removesuffix('.')}. {asymmetry}"
    return Conclusion("unconfirmed", text, reason.remedy, grade, untested)


def _describe_success(results: Results, opening: str, risks: Sequence[Finding], asymmetry: str) -> Conclusion:
    """Name the proof, and the clients for which it does not hold."""
    path, local = results.path, results.local
    connected, untested = (
        [each for each in local if each.open_ports],
        tuple(_list_untested(results, asymmetry)),
    )
    has_only_tcp = all(port.protocol == "TCP" for port in path.service.ports)
    if len(connected) < len(path.addresses) or not has_only_tcp:
        opening += " from this machine, and" if connected else ":"
        text = f"{opening} clients got replies in the last minute."
    elif all(each.has_tested_close for each in connected):
        text = f"{opening} from this machine: connections open and close. No request was sent."
    else:
        text = f"{opening} from this machine, as far as a handshake shows."
    if asymmetry:
        text += f" {asymmetry}"
    for risk in risks:
        is_disproved = connected and risk.grade == "possible"  # a connection disproves a guess
        if risk.is_problem and not is_disproved:
            text += f" Other clients may fail: {risk}"
            return Conclusion("works", text, risk.remedy, risk.grade, untested)
    return Conclusion("works", text, untested=untested)


def _describe_asymmetry(results: Results) -> str:
    """Return a sentence about an asymmetric return path, unless a client behind a router has got replies."""
    asymmetry = results.path.find_asymmetry(
        [each.location.source for each in results.local if each.open_ports]
    )
    if not asymmetry or any(each.is_routed for each in results.replies):
        return ""
    return f"Not tested: {ROUTED_CLIENTS}: {asymmetry}; {asymmetry.advice}."


def _list_untested(results: Results, asymmetry: str) -> Iterator[str]:
    """Yield the parts of a client's path that no test has covered."""
    yield "requests (the test only opens connections)"
    if any((each.check, each.severity) == (StepName.EGRESS, "skipped") for each in results.steps):
        yield StepName.EGRESS
    if ranges := some(results.path.service.source_ranges):
        yield f"whether your clients are in its loadBalancerSourceRanges ({ranges})"
    if asymmetry:
        yield ROUTED_CLIENTS
