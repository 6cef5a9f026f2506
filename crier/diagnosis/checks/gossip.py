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

from crier.diagnosis.checks.links import find_clones, leads_to_speakers
from crier.diagnosis.finding import Finding, Grade, Symptom, join, named, step
from crier.diagnosis.survey import Survey, check
from crier.inspect.speaker_documents import PortCheck
from crier.ops.remedies import DOCTOR, Remedy, kubectl, shell, watch_packets
from crier.ops.text import some

Pair: TypeAlias = tuple[str, str]
"""The node that asks and the node that should answer."""
Reports: TypeAlias = Mapping[Pair, PortCheck]
PROTOCOLS: Final = ("tcp", "udp")
OPEN_TIME: Final = 3.0
JOIN_TIME: Final = 30.0
"""Seconds after its start until a speaker must have opened its port, and must reach the others."""


@check("gossip", ok="the speakers that answer reach each other", needs=["speakers"])
def members(survey: Survey) -> Iterator[Finding]:
    """Report what the speakers say themselves: why gossip does not run, and whom they do not reach."""
    remedy = Remedy("the speaker's log has the details; --ml-bindaddr and --ml-bindport set its address")
    closed, running = [], set()
    for node, document in survey.documents.items():
        why, uptime = document.dataplane.gossip_problem, document.dataplane.uptime
        is_opening_port, is_joining = 0 < uptime < OPEN_TIME, 0 < uptime < JOIN_TIME
        if why and not is_opening_port:
            text, explains = f"its gossip does not run: {why}", Symptom.SPLIT | Symptom.NO_ANSWER
            closed.append((node, Finding("error", text, remedy, grade="seen", explains=explains)))
        elif not is_joining:
            running.add(node)
    yield from join("Node", closed)
    for node, others in sorted(_find_apart(survey, running).items()):
        yield _explain_apart(survey, node, sorted(others))


def _find_apart(survey: Survey, running: Collection[str]) -> dict[str, set[str]]:
    """Return the speakers that do not reach each other.  Each pair is there once."""
    missing = {(node, other) for node in running for other in survey.documents[node].find_unreached(running)}
    counts = Counter(node for pair in missing for node in pair)
    apart: dict[str, set[str]] = {}
    for pair in missing:  # a node that reaches no other one is one fault, although all others miss it, too
        first, second = sorted(pair, key=lambda node: (-counts[node], node))
        apart.setdefault(first, set()).add(second)
    return apart


def _explain_apart(survey: Survey, node: str, others: list[str]) -> Finding:
    pairs = (pair for other in others for pair in ((node, other), (other, node)))
    tests = [survey.ports[pair] for pair in pairs if pair in survey.ports]
    finding = Finding(
        "warning" if tests else "error",
        f"its speaker and that of {some(others)} do not reach each other",
        Remedy("test their ports", DOCTOR),
        named("Node", node),
        grade="possible",
        about=node,
        symptom=Symptom.SPLIT,
        suspects=named("Node", *others),
        explains=Symptom.SPLIT,
    )
    if not tests or any(port.is_faulty for port in tests):
        return finding
    look = Remedy("read its log", kubectl(survey.namespace, "logs", survey.pod_of(node)))
    return replace(finding, remedy=look, ruled_out=("closed ports", "other keys", "a smaller MTU"))


@check("gossip-tcp", needs=["hosts"])
def ports(survey: Survey) -> Iterator[Finding]:
    """Judge the tests between speakers that say that their gossip runs.  Other checks explain the rest."""
    reports = _select_reports(survey)
    if not reports:
        yield from (step(f"gossip-{each}", "skipped", "no two speakers can be tested") for each in PROTOCOLS)
        return
    foreign = {pair for pair, port in reports.items() if port.other_key}
    yield from _check_keys(survey, reports, foreign)
    silent = {pair for pair, port in reports.items() if port.tcp and port.node_answers is False}
    cut = {(asker, target) for asker, target in silent if (target, asker) in silent}
    yield from _check_paths(reports, cut)
    yield from _check_protocols(survey, reports, foreign | cut)
    yield from _check_sizes(survey, reports)


def _select_reports(survey: Survey) -> Reports:
    running = {node for node, each in survey.documents.items() if not each.dataplane.gossip_problem}
    running -= {each.node for each in survey.cluster.speakers if each.pod.terminating} | find_clones(survey)
    return {pair: port for pair, port in survey.ports.items() if {*pair} <= running}


def _check_protocols(survey: Survey, reports: Reports, explained: Collection[Pair]) -> Iterator[Finding]:
    """Find gossip ports that do not answer over TCP or UDP.  `explained`: pairs with another fault."""
    usual = Counter(port.port for port in reports.values()).most_common(1)[0][0]
    rest = {
        pair: port
        for pair, port in reports.items()
        # a speaker with another port expects the others there, too, if gossip does not know them
        if pair not in explained and (port.port == usual or not port.is_refused)
    }
    tcp, udp = (_select_failed(rest, protocol) for protocol in PROTOCOLS)
    is_same = tcp.keys() == udp.keys()
    for protocol, failed in zip(PROTOCOLS, (tcp, udp), strict=True):
        for askers, targets in _group(failed):
            which = "TCP and UDP" if is_same else protocol.upper()
            finding = _explain_port(survey, which, askers, targets, failed[askers[0], targets[0]])
            yield replace(finding, check=f"gossip-{protocol}", is_effect=is_same and protocol == "udp")
        if not failed and not explained:
            yield step(f"gossip-{protocol}", "ok", f"{len(reports)} connections between speakers work")


def _select_failed(reports: Reports, protocol: str) -> Reports:
    return {pair: port for pair, port in reports.items() if getattr(port, protocol)}


def _fault(name: str, text: str, fix: Remedy, nodes: list[str], grade: Grade) -> Finding:
    return Finding("error", text, fix, named("Node", *nodes), grade=grade, check=name, explains=Symptom.SPLIT)


def _check_keys(survey: Survey, reports: Reports, foreign: Collection[Pair]) -> Iterator[Finding]:
    """Find the speakers whose gossip key differs from that of most others."""
    if not foreign:
        return
    same_key = _group_by_key(reports)
    groups = sorted({tuple(sorted(same_key[node])) for node in chain(*foreign)})
    most, *others = sorted(groups, key=len, reverse=True)
    words = "let a new pod read the Secret memberlist (if you have just changed it, wait two minutes instead)"
    for nodes in others:
        text = f"the gossip key of {some(nodes)} is not that of {some(most)}, so they ignore each other"
        command = kubectl(survey.namespace, "delete", "pod", *map(survey.pod_of, nodes))
        yield _fault("gossip-key", text, Remedy(words, command), [*nodes], "seen")


def _group_by_key(reports: Reports) -> dict[str, set[str]]:
    """Return for each node the nodes that have the same gossip key, as successful tests over TCP show."""
    groups = {node: {node} for pair in reports for node in pair}
    for (source, target), port in reports.items():
        if not port.tcp and not port.other_key and groups[source] is not groups[target]:
            groups[source] |= groups[target]
            groups |= dict.fromkeys(groups[target], groups[source])
    return groups


def _check_paths(reports: Reports, cut: Collection[Pair]) -> Iterator[Finding]:
    """Find the direction in which packets get lost.  `cut`: pairs without an answer on any port."""
    senders = {pair: _find_unheard(*pair, reports) for pair in cut}
    one_way = [(source, target) for (source, target), sender in senders.items() if sender == source]
    both_ways = [
        (source, target) for source, target in cut if not senders[source, target] and source < target
    ]
    for first, second in _group(one_way):
        text = f"packets from {some(first)} do not reach {some(second)}, but the return path works"
        yield _explain_path(reports, text, first, second)
    for first, second in _group(both_ways):
        text = f"no packet arrives between {some(first)} and {some(second)}"
        yield _explain_path(reports, text, first, second)


def _explain_path(reports: Reports, text: str, senders: list[str], receivers: list[str]) -> Finding:
    source = reports[receivers[0], senders[0]].address
    words = f"see whether the packets of {senders[0]} reach its interface"
    look = watch_packets(words, receivers[0], "src", "host", source)
    return replace(
        _fault("gossip-path", text, look, senders + receivers, "possible"),
        causes=("a firewall on a node", "a switch port or VLAN between them"),
        explains=Symptom.SPLIT | Symptom.UNREACHABLE,
    )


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
    is_at_targets = len(targets) <= len(askers)
    text = f"{some(targets)} {does} not answer {some(askers)} on {which} port {port.port}"
    if port.node_answers:
        text += ", only on other ports"
    grade, evidence, remedy = _find_port_cause(survey, which, askers, targets, port)
    fault = _fault("", f"{text}: {port.tcp or port.udp}", remedy, targets if is_at_targets else askers, grade)
    return replace(fault, evidence=evidence)


def _find_port_cause(
    survey: Survey, which: str, askers: list[str], targets: list[str], port: PortCheck
) -> tuple[Grade, str, Remedy]:
    """Compare a failed test with what its target says about its own gossip."""
    own = next((each for each in survey.documents[port.name].members if each.name == port.name), None)
    if own and own.port != port.port:
        where = some(targets) if len(targets) <= len(askers) else "all nodes"
        words = f"let the speaker on {where} use gossip port {port.port} (METALLB_ML_BIND_PORT)"
        return "seen", f"its speaker uses port {own.port}", Remedy(words)
    if own and own.address != port.address:
        words = "wait a minute; then compare --ml-bindaddr of the speakers with the addresses of their nodes"
        return (
            "seen",
            f"they try {port.address}, but its speaker has the address {own.address}",
            Remedy(words),
        )
    if own and (port.node_answers or not port.tcp):
        words = _advise_firewall(f"{which} port {port.port}", askers, targets)
        return (
            "seen",
            "its speaker has the port open, so a firewall drops or rejects the packets",
            Remedy(words),
        )
    look = watch_packets("see whether the packets arrive", port.name, "port", str(port.port))
    return "possible", "the cause is unknown; its speaker runs", look


def _advise_firewall(port: str, askers: list[str], targets: list[str]) -> str:
    """Say where to open a port.  With only one asker, the firewall can be at either end."""
    if len(askers) > 1:
        return f"open {port} on {some(targets)}, for packets from every node"
    if len(targets) > 1:
        return f"open {port} for packets that leave {askers[0]}; if it is open there, on all other nodes"
    return f"open {port} on {targets[0]}; if it is open there, for packets that leave {askers[0]}"


def _check_sizes(survey: Survey, reports: Reports) -> Iterator[Finding]:
    """Find nodes that large packets do not reach."""
    lost = {pair: port for pair, port in reports.items() if port.lost_size}
    for senders, receivers in _group(lost):
        fault = _explain_size(survey, senders, receivers, lost[senders[0], receivers[0]])
        yield replace(fault, explains=Symptom.SPLIT | Symptom.CLIENTS)
    if not lost and any(port.node_answers is not None for port in reports.values()):
        yield Finding("ok", "packets of full size arrive between all nodes", check="mtu")


def _explain_size(survey: Survey, senders: list[str], receivers: list[str], port: PortCheck) -> Finding:
    size, nodes = port.lost_size, senders + receivers
    text = f"packets of {size} bytes from {some(senders)} do not reach {some(receivers)}, smaller ones do"
    for node in filter(survey.hosts.get, receivers):
        host = survey.hosts[node]
        for each in host.interfaces:
            # tunnels and the interfaces of pods have a smaller MTU on purpose
            if each.up and 0 < each.mtu < size and leads_to_speakers(host, each.name):
                command = shell("ip", "link", "set", each.name, "mtu", str(size))
                remedy = Remedy(f"{each.name} has an MTU of {each.mtu}; on {node}", command)
                return _fault("mtu", text, remedy, nodes, "seen")
    look = Remedy(
        f"find the hop with the smaller MTU; on {senders[0]}", shell("tracepath", "-n", port.address)
    )
    causes = ("a smaller MTU of a switch, router or tunnel between them",)
    return replace(_fault("mtu", text, look, nodes, "possible"), causes=causes)


def _group(pairs: Iterable[Pair]) -> list[tuple[list[str], list[str]]]:
    """Join the pairs of a common cause.  A pair joins that of its two nodes which has more such pairs.

    So a node that can neither send nor receive is in two groups, and no other node has one of its own.
    """
    in_order = sorted(pairs)
    as_first = Counter(first for first, _ in in_order)
    as_second = Counter(second for _, second in in_order)
    firsts: dict[str, list[str]] = {}
    seconds: dict[str, list[str]] = {}
    for first, second in in_order:
        if as_first[first] > as_second[second]:
            seconds.setdefault(first, []).append(second)
        else:
            firsts.setdefault(second, []).append(first)
    groups = [(nodes, [second]) for second, nodes in sorted(firsts.items())]
    return groups + [([first], nodes) for first, nodes in seconds.items()]
