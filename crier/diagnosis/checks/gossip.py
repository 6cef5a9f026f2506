"""Checks that all speakers reach each other, and finds the cause if they do not.

Each speaker reports what arrives from each other one.  Only both reports together show whether a port is
closed, or in which direction packets get lost.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import chain
from typing import Final, TypeAlias

from crier.diagnosis.checks.links import find_clones
from crier.diagnosis.finding import Finding, Symptom, join, named, step
from crier.diagnosis.health import DOCTOR
from crier.diagnosis.survey import Survey, check
from crier.inspect.speaker_documents import PortCheck
from crier.ops.remedies import Remedy, kubectl, shell
from crier.ops.text import some

Pair: TypeAlias = tuple[str, str]
"""The node that asks and the node that should answer."""
Reports: TypeAlias = Mapping[Pair, PortCheck]
PROTOCOLS: Final = ("tcp", "udp")
OPEN_TIME: Final = 3.0
JOIN_TIME: Final = 30.0
"""Seconds after its start until a speaker must have opened its port, and must reach the others."""


@check("gossip", "the speakers that answer reach each other", "speakers")
def members(survey: Survey) -> Iterator[Finding]:
    """Report what the speakers say themselves: why gossip does not run, and whom they do not reach."""
    remedy = Remedy("the speaker's log has the details; --ml-bindaddr and --ml-bindport set its address")
    closed, running = [], set()
    for node, document in survey.documents.items():
        why, uptime = document.dataplane.gossip_problem, document.dataplane.uptime
        if why and not 0 < uptime < OPEN_TIME:
            text, explains = f"its gossip does not run: {why}", Symptom.SPLIT | Symptom.NO_ANSWER
            closed.append((node, Finding("error", text, remedy, explains=explains)))
        elif not 0 < uptime < JOIN_TIME:
            running.add(node)
    yield from join("Node", closed)
    missing = {(node, other) for node in running for other in survey.documents[node].find_unreached(running)}
    counts = Counter(node for pair in missing for node in pair)
    apart: dict[str, set[str]] = {}
    for pair in missing:  # a node that reaches no other one is one fault, although all others miss it, too
        first, second = sorted(pair, key=lambda node: (-counts[node], node))
        apart.setdefault(first, set()).add(second)
    for node, others in sorted(apart.items()):
        ports = [
            *filter(None, (survey.ports.get(p) for each in others for p in ((node, each), (each, node))))
        ]
        evidence, remedy = "the ports were not tested", Remedy("test them", DOCTOR)
        if ports and not any(port.is_faulty for port in ports):
            evidence = "the cause is unknown; ruled out: closed ports, other keys, a smaller MTU"
            remedy = Remedy("read its log", kubectl(survey.namespace, "logs", survey.pod_of(node)))
        text = f"its speaker and that of {some(sorted(others))} do not reach each other"
        yield Finding(
            "warning" if ports else "error", text,
            remedy, named("Node", node), about=node, evidence=evidence, symptom=Symptom.SPLIT,
            suspects=named("Node", *sorted(others)), explains=Symptom.SPLIT,
        )  # fmt: skip


@check("gossip-tcp", "", "hosts")
def ports(survey: Survey) -> Iterator[Finding]:
    """Judge the tests between speakers that say that their gossip runs.  Other checks explain the rest."""
    running = {node for node, each in survey.documents.items() if not each.dataplane.gossip_problem}
    running -= {each.node for each in survey.cluster.speakers if each.pod.terminating} | find_clones(survey)
    reports = {pair: port for pair, port in survey.ports.items() if {*pair} <= running}
    if not reports:
        yield from (step(f"gossip-{each}", "skipped", "no two speakers can be tested") for each in PROTOCOLS)
        return
    foreign = {pair for pair, port in reports.items() if port.other_key}
    yield from _check_keys(survey, reports, foreign)
    silent = {pair for pair, port in reports.items() if port.tcp and port.node_answers is False}
    cut = {(asker, target) for asker, target in silent if (target, asker) in silent}
    yield from _check_paths(reports, cut)
    usual = Counter(port.port for port in reports.values()).most_common(1)[0][0]
    rest = {
        pair: port
        for pair, port in reports.items()
        # a speaker with another port expects the others there, too, if gossip does not know them
        if pair not in foreign and pair not in cut and (port.port == usual or not port.is_refused)
    }
    tcp, udp = ({pair: port for pair, port in rest.items() if getattr(port, name)} for name in PROTOCOLS)
    is_same = tcp.keys() == udp.keys()
    for protocol, failed in zip(PROTOCOLS, (tcp, udp), strict=True):
        for askers, targets in _group(failed):
            which = "TCP and UDP" if is_same else protocol.upper()
            finding = _explain_port(survey, which, askers, targets, failed[askers[0], targets[0]])
            yield replace(finding, check=f"gossip-{protocol}", is_effect=is_same and protocol == "udp")
        if not failed and not foreign and not cut:
            yield step(f"gossip-{protocol}", "ok", f"{len(reports)} connections between speakers work")
    yield from _check_sizes(survey, reports)


def _fault(name: str, text: str, fix: Remedy, nodes: list[str], more: Symptom = Symptom.NONE) -> Finding:
    return Finding("error", text, fix, named("Node", *nodes), check=name, explains=Symptom.SPLIT | more)


def _check_keys(survey: Survey, reports: Reports, foreign: Collection[Pair]) -> Iterator[Finding]:
    """Find the speakers whose gossip key differs from that of most others."""
    if not foreign:
        return
    groups = {node: {node} for pair in reports for node in pair}
    for (one, other), port in reports.items():
        if not port.tcp and not port.other_key and groups[one] is not groups[other]:
            groups[one] |= groups[other]
            groups |= dict.fromkeys(groups[other], groups[one])
    apart = sorted({(*sorted(groups[node]),) for node in {*chain(*foreign)}})
    most, *others = sorted(apart, key=len, reverse=True)
    words = "let a new pod read the Secret memberlist (if you have just changed it, wait two minutes instead)"
    for nodes in others:
        text = f"the gossip key of {some(nodes)} is not that of {some(most)}, so they ignore each other"
        command = kubectl(survey.namespace, "delete", "pod", *map(survey.pod_of, nodes))
        yield _fault("gossip-key", text, Remedy(words, command), [*nodes])


def _check_paths(reports: Reports, cut: Collection[Pair]) -> Iterator[Finding]:
    """Find the direction in which packets get lost.  `cut`: pairs without an answer on any port."""
    senders = {pair: _find_unheard(*pair, reports) for pair in cut}
    for first, second in _group(pair for pair, sender in senders.items() if sender == pair[0]):
        text = f"packets from {some(first)} do not reach {some(second)}, but those back arrive"
        remedy = Remedy(f"check the switch ports and firewalls from {some(first)} to {some(second)}")
        yield _fault("gossip-path", text, remedy, first + second, Symptom.UNREACHABLE)
    for first, second in _group(pair for pair, sender in senders.items() if not sender and pair[0] < pair[1]):
        text = f"no packet arrives between {some(first)} and {some(second)}"
        remedy = Remedy("check the VLAN, the switch ports and the firewalls between them")
        yield _fault("gossip-path", text, remedy, first + second, Symptom.UNREACHABLE)


def _find_unheard(here: str, there: str, reports: Reports) -> str:
    """Return the node whose packets get lost; "" if it is unknown, or if those of both do."""
    for sign in ("is_heard", "is_neighbour"):
        hears_there, hears_here = (getattr(reports[pair], sign) for pair in ((here, there), (there, here)))
        if hears_there != hears_here:
            return here if hears_there else there
    return ""


def _explain_port(
    survey: Survey, which: str, askers: list[str], targets: list[str], port: PortCheck
) -> Finding:
    """Explain a gossip port that does not answer.  `which`: the protocols, for people."""
    does = "do" if targets[1:] else "does"
    where = some(targets) if len(targets) <= len(askers) else "all nodes"
    text = f"{some(targets)} {does} not answer {some(askers)} on {which} port {port.port}"
    text += ", only on other ports" * bool(port.node_answers) + f": {port.tcp or port.udp}"
    own = next((each for each in survey.documents[port.name].members if each.name == port.name), None)
    if own and own.port != port.port:
        evidence = f"its speaker uses port {own.port}"
        words = f"let the speaker on {where} use gossip port {port.port} (METALLB_ML_BIND_PORT)"
    elif own and own.address != port.address:
        evidence = f"they try {port.address}, but its speaker has the address {own.address}"
        words = "wait a minute; then compare --ml-bindaddr of the speakers with the addresses of their nodes"
    elif own and (port.node_answers or not port.tcp):
        evidence = "its speaker has the port open, so a firewall drops or rejects the packets"
        words = f"open {which} port {port.port} on {where}, for packets from every node"
    else:
        evidence = "the cause is unknown; its speaker runs"
        words = f"capture packets on port {port.port} of both nodes, to see where they get lost"
    nodes = targets if len(targets) <= len(askers) else askers
    return replace(_fault("", text, Remedy(words), nodes), evidence=evidence)


def _check_sizes(survey: Survey, reports: Reports) -> Iterator[Finding]:
    """Find nodes that large packets do not reach."""
    lost = {pair: port.lost_size for pair, port in reports.items() if port.lost_size}
    for senders, receivers in _group(lost):
        size = lost[senders[0], receivers[0]]
        smaller = (
            Remedy(
                f"{each.name} has an MTU of {each.mtu}; on {node}",
                shell("ip", "link", "set", each.name, "mtu", str(size)),
            )
            for node in filter(survey.hosts.get, receivers)
            for each in survey.hosts[node].interfaces
            if each.up and 0 < each.mtu < size
        )
        text = f"packets of {size} bytes from {some(senders)} do not reach {some(receivers)}, smaller ones do"
        remedy = next(smaller, Remedy("set the same MTU on all nodes and on the switch between them"))
        yield _fault("mtu", text, remedy, senders + receivers, Symptom.CLIENTS)
    if not lost and any(port.node_answers is not None for port in reports.values()):
        yield Finding("ok", "packets of full size arrive between all nodes", check="mtu")


def _group(pairs: Iterable[Pair]) -> list[tuple[list[str], list[str]]]:
    """Join the pairs of a common cause: all pairs with the same second node, or with the same first one."""
    firsts: dict[str, list[str]] = {}
    seconds: dict[str, list[str]] = {}
    for first, second in sorted(pairs):
        firsts.setdefault(second, []).append(first)
        seconds.setdefault(first, []).append(second)
    if len(firsts) <= len(seconds):
        return [(nodes, [second]) for second, nodes in sorted(firsts.items())]
    return [([first], nodes) for first, nodes in seconds.items()]
