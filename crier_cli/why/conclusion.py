"""Weighs the results of all tests, and words the verdict of `crier why`.  Does no I/O."""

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
from crier_cli.why.verdict import RULE, Reach, Verdict, find_cause, is_fault, rank

HIDDEN: Final = Symptom.CLIENTS_FAIL | Symptom.SPLIT_BRAIN | Symptom.SECOND_RESPONDER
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
"""How far the tests have got, by the step that has succeeded.  The nearest to a client is first."""


class Conclusion(NamedTuple):
    """The verdict, and the first line and remedy that say it."""

    verdict: Verdict
    text: str
    remedy: Remedy = Remedy()
    grade: Grade | Literal[""] = ""
    untested: tuple[str, ...] = ()


class Results(NamedTuple):
    """All that is known of a Service.  `own`: this machine's tests.  `replies`: those to real clients."""

    path: ServicePath
    steps: Sequence[Finding]
    own: Sequence[LocalProbe]
    replies: Sequence[ClientFlows]


def conclude(results: Results) -> Conclusion:
    faults = list(filter(is_fault, results.steps))
    gap = next(_find_gaps(results), None)
    verdict, words = RULE[bool(faults), _find_reach(results, is_proven=gap is None)]
    if faults:
        cause = min((find_cause(each, results.path.findings) for each in faults), key=rank)
        words = NOT_ABOUT_CLIENTS.get(cause.check, words)
        if not cause.remedy.words:
            return Conclusion(
                verdict, f"{words}: {cause}", Remedy("run all checks", DOCTOR_COMMAND), "possible"
            )
        return Conclusion(verdict, f"{words}: {cause}", cause.remedy, cause.grade)
    doubts = sorted((each for each in results.steps if each.explains & HIDDEN), key=rank)
    asymmetry = _describe_asymmetry(results)
    if gap:
        return _describe_gap(results, words, gap, doubts, asymmetry)
    return _describe_success(results, words, doubts, asymmetry)


def _find_gaps(results: Results) -> Iterator[Finding]:
    """Yield what lacks proof, with what would decide it."""
    path, steps, own, replies = results
    yield from (
        each for each in steps if each.symptom & Symptom.ADDRESS_CONFLICT
    )  # it may be the one that replies
    yield from (each for each in steps if path.is_idle and each.check == StepName.ENDPOINTS)
    protocols = sorted({port.protocol for port in path.service.ports}) or ["TCP"]
    for protocol, address in product(protocols, path.addresses or ["it"]):
        here = [each for each in own if (each.address, "TCP") == (address, protocol)]
        passed = {each.port for each in replies if (each.address, each.protocol) == (address, protocol)}
        passed.update(*(each.open_ports for each in here))
        if not passed or any(each.closed_ports - passed for each in here):
            yield _explain_gap(results, address, protocol)
    if not any(each.open_ports for each in own):  # the replies may be older than an error of their node
        yield from (each for each in path.findings if each.severity == "error" and each.explains & HIDDEN)
    yield from (each for each in steps if each.check == StepName.EGRESS and each.symptom)


def _explain_gap(results: Results, address: str, protocol: str) -> Finding:
    again = shell("crier", "why", results.path.service.key)
    here = (each for each in results.steps if each.check == StepName.HERE and each.about == address)
    text = next((each.text for each in here), f"no client has tested {address}")
    remedy = Remedy("test it from a machine where its clients are", again)
    if protocol != "TCP":
        text = f"no recent reply to a client of {address} was seen on {protocol}"
        words = "only the application's own client can test that"
        remedy = Remedy(f"{words}; if the nodes' conntrack sees its replies, this confirms them", again)
    elif any(vip.address == address and vip.is_only_routed for vip in results.path.vips):
        remedy = Remedy("look for the route on the router, whose import policy can refuse it")
    return Finding("skipped", text, remedy)


def _find_reach(results: Results, *, is_proven: bool) -> Reach:
    """Return what has got through.  Of the tests with a result, those nearest to a client count."""
    path, steps, own, replies = results
    if any(each.symptom & Symptom.ADDRESS_CONFLICT for each in steps):
        return Reach.NOTHING
    failed = {each.check for each in steps if is_fault(each)} & {StepName.CLIENT, StepName.PORT}
    if is_proven and not failed:
        return Reach.CLIENTS
    if any(result.accepted for each in own for result in each.connections):
        return Reach.SOME
    conclusive = (each for each in own if each.stalled_ports or not each.location.doubt)
    if any(each.closed_ports for each in conclusive):
        return Reach.NOTHING
    over_lan = {each.severity for each in steps if each.check == StepName.CLIENT} - {"skipped"}
    if over_lan & {"ok", "warning"}:  # with a warning, some connections have worked
        return Reach.SOME if failed or replies else Reach.NODES
    has_other_signs = path.serves_in_part if failed else bool(replies)
    return Reach.SOME if has_other_signs and not over_lan else Reach.NOTHING


def _describe_gap(
    results: Results, words: str, gap: Finding, doubts: Sequence[Finding], asymmetry: str
) -> Conclusion:
    """Say how far the tests have got.  A finding that can keep clients away comes before the gap."""
    passed = {each.check for each in results.steps if each.severity == "ok"}
    progress = next((text for name, text in PROGRESS.items() if name in passed), "it has an address")
    if any(each.open_ports for each in results.own):
        progress, doubts = "this machine connects to it", ()
    unknown = (each for each in results.steps if (each.check, each.severity) == (StepName.ANSWER, "warning"))
    is_only_untested = gap.severity == "skipped"
    reason = next(chain(doubts, unknown), gap) if is_only_untested else gap
    grade = reason.shown_grade if not results.path.is_idle else ""
    text, untested = f"{words}: {progress}, but {reason}", (*_list_untested(results, asymmetry), str(gap))
    if asymmetry:
        text = f"{text.removesuffix('.')}. {asymmetry}"
    return Conclusion("unconfirmed", text, reason.remedy, grade, untested)


def _describe_success(results: Results, words: str, doubts: Sequence[Finding], asymmetry: str) -> Conclusion:
    """Name the proof, and the clients for which it does not hold."""
    path, own = results.path, results.own
    opened, untested = [each for each in own if each.open_ports], tuple(_list_untested(results, asymmetry))
    has_only_tcp = all(port.protocol == "TCP" for port in path.service.ports)
    if len(opened) < len(path.addresses) or not has_only_tcp:
        words += " from this machine, and" if opened else ":"
        text = f"{words} clients got replies in the last minute."
    elif all(each.is_past_handshake for each in opened):
        text = f"{words} from this machine: connections open and close. No request was sent."
    else:
        text = f"{words} from this machine, as far as a handshake shows."
    if asymmetry:
        text += f" {asymmetry}"
    for doubt in doubts:
        is_disproved = opened and doubt.grade == "possible"  # a connection disproves a guess
        if doubt.is_problem and not is_disproved:
            text += f" Other clients may fail: {doubt}"
            return Conclusion("works", text, doubt.remedy, doubt.grade, untested)
    return Conclusion("works", text, untested=untested)


def _describe_asymmetry(results: Results) -> str:
    """Return a sentence about an asymmetric return path, unless a client behind a router has got replies."""
    asymmetry = results.path.find_asymmetry([each.location.source for each in results.own if each.open_ports])
    if not asymmetry or any(each.is_routed for each in results.replies):
        return ""
    return f"Not tested: {ROUTED_CLIENTS}: {asymmetry}; {asymmetry.advice}."


def _list_untested(results: Results, asymmetry: str) -> Iterator[str]:
    yield "requests (the test only opens connections)"
    if any((each.check, each.severity) == (StepName.EGRESS, "skipped") for each in results.steps):
        yield StepName.EGRESS
    if ranges := some(results.path.service.source_ranges):
        yield f"whether your clients are in its loadBalancerSourceRanges ({ranges})"
    if asymmetry:
        yield ROUTED_CLIENTS
