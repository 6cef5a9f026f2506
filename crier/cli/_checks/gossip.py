"""Checks that all speakers reach each other, and finds the cause if they do not.

Each speaker reports what arrives from each other one.  Only both reports together show whether a port is
closed, whether a node is down, or in which direction packets get lost.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final, TypeAlias

from crier.cli._checks.result import Check, some
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import PortCheck

Pair: TypeAlias = tuple[str, str]
"""The node that asks and the node that should answer."""
PROTOCOLS: Final = ("tcp", "udp")


def check_gossip(cluster: ClusterState) -> Iterator[Check]:
    reports = {(node, port.name): port for node, host in cluster.hosts.items() for port in host.gossip}
    asked = {target for _, target in reports} - cluster.documents.keys()
    silent = {node for node in asked if all(port.tcp for port in _about(reports, node))}
    yield from _check_silent(reports, silent)
    reports = {pair: port for pair, port in reports.items() if pair[1] not in silent}
    if not reports:
        for protocol in PROTOCOLS:
            yield Check(f"gossip-{protocol}", "skipped", "there are no two live speakers")
        return
    foreign = {pair for pair, port in reports.items() if port.other_key}
    yield from _check_keys(cluster, reports, foreign)
    cut = _find_cut_pairs(reports)
    yield from _check_paths(reports, cut)
    usual = Counter(port.port for port in reports.values()).most_common(1)[0][0]
    rest = {
        pair: port
        for pair, port in reports.items()
        # a speaker with another port expects the others there, too, if gossip does not know them
        if pair not in foreign | cut and (port.port == usual or "refused" not in port.tcp)
    }
    tcp, udp = ({pair: port for pair, port in rest.items() if getattr(port, name)} for name in PROTOCOLS)
    is_same = tcp.keys() == udp.keys()
    for protocol, failed in zip(PROTOCOLS, (tcp, udp), strict=True):
        which, error = ("TCP and UDP", "tcp") if is_same else (protocol.upper(), protocol)
        for text, advice in _explain_ports(which, error, failed):
            yield Check(f"gossip-{protocol}", "fail", text, advice)
        if not failed and not foreign and not cut:
            yield Check(f"gossip-{protocol}", "ok", f"{len(reports)} connections between speakers work")
    yield from _check_sizes(cluster, reports)


def _about(reports: Mapping[Pair, PortCheck], node: str) -> list[PortCheck]:
    return [port for (_, target), port in reports.items() if target == node]


def _check_silent(reports: Mapping[Pair, PortCheck], silent: Iterable[str]) -> Iterator[Check]:
    """Tell a node that is down from one whose speaker is away."""
    for node in sorted(silent):
        answers = {port.node_answers for port in _about(reports, node)}
        if True in answers:
            text = f"the speaker on {node} is away, for example because of an update; the node serves"
            yield Check("gossip", "skipped", text)
        elif False in answers:
            yield Check(
                "gossip", "fail", f"{node} answers on no port: it is down, or cut off from the network",
                f"check power, network cable and switch port of {node}",
            )  # fmt: skip
        else:
            text = f"{node} is dead or has left the cluster, so its port was not checked"
            yield Check("gossip", "warn", text, f"check that {node} is up and runs a speaker")


def _check_keys(
    cluster: ClusterState, reports: Mapping[Pair, PortCheck], foreign: Collection[Pair]
) -> Iterator[Check]:
    """Find the speakers whose gossip key differs from that of most others."""
    if not foreign:
        return
    groups: list[set[str]] = []
    for node in sorted({name for pair in reports for name in pair}):
        for group in groups:
            if not any((node, other) in foreign or (other, node) in foreign for other in group):
                group.add(node)
                break
        else:
            groups.append({node})
    most, *others = sorted(groups, key=len, reverse=True)
    pods = {speaker.node: speaker.pod.name for speaker in cluster.speakers}
    for group in others:
        names = " ".join(pods.get(node, f"speaker-{node}") for node in sorted(group))
        yield Check(
            "gossip-key", "fail",
            f"the gossip key of {some(sorted(group))} is not that of {some(sorted(most))}, so their "
            "speakers ignore each other",
            "let a new pod read the Secret memberlist (if you have just changed it, wait for two minutes "
            f"instead): kubectl -n {cluster.namespace} delete pod {names}",
        )  # fmt: skip


def _find_cut_pairs(reports: Mapping[Pair, PortCheck]) -> set[Pair]:
    """Return the pairs of live speakers between which no answer arrives, on any port."""
    silent = {pair for pair, port in reports.items() if port.tcp and port.node_answers is False}
    return {(asker, target) for asker, target in silent if (target, asker) in silent}


def _check_paths(reports: Mapping[Pair, PortCheck], cut: Collection[Pair]) -> Iterator[Check]:
    """Find the direction in which packets get lost, although both nodes work."""
    one_way: set[Pair] = set()
    both_ways: set[Pair] = set()
    for here, there in cut:
        if here < there:
            if sender := _find_unheard(here, there, reports):
                one_way.add((sender, there if sender == here else here))
            else:
                both_ways.add((here, there))
    for senders, receivers in _group(one_way):
        yield Check(
            "gossip-path", "fail",
            f"packets from {some(senders)} do not reach {some(receivers)}, but those back arrive",
            f"check the switch ports and firewalls on the way from {some(senders)} to {some(receivers)}",
        )  # fmt: skip
    for some_nodes, others in _group(both_ways):
        yield Check(
            "gossip-path", "fail", f"no packet arrives between {some(some_nodes)} and {some(others)}",
            "check the VLAN, the switch ports and the firewalls between them",
        )  # fmt: skip


def _find_unheard(here: str, there: str, reports: Mapping[Pair, PortCheck]) -> str:
    """Return the node whose packets get lost; "" if it is unknown, or if those of both do."""
    for sign in ("is_heard", "is_neighbour"):
        hears_there, hears_here = (getattr(reports[pair], sign) for pair in ((here, there), (there, here)))
        if hears_there != hears_here:
            return here if hears_there else there
    return ""


def _explain_ports(which: str, error: str, failed: Mapping[Pair, PortCheck]) -> Iterator[tuple[str, str]]:
    """Yield finding and remedy for gossip ports that do not answer.

    `which`: the protocols, for people.  `error`: the field of `PortCheck` with the reason.
    """
    for askers, targets in _group(failed):
        port = failed[next(pair for pair in failed if pair[0] in askers and pair[1] in targets)]
        why = getattr(port, error)
        does = "does" if len(targets) == 1 else "do"
        text = f"{some(targets)} {does} not answer {some(askers)} on {which} port {port.port}"
        if port.node_answers:
            text += ", only on other ports"
        where = some(targets) if len(targets) <= len(askers) else "all nodes"
        advice = f"open {which} port {port.port} on {where}, for packets from every node"
        if "refused" in why:
            advice = (
                f"let the speaker on {where} use gossip port {port.port} (METALLB_ML_BIND_PORT), or stop "
                "the firewall there that rejects the packets"
            )
        yield f"{text}: {why}", advice


def _check_sizes(cluster: ClusterState, reports: Mapping[Pair, PortCheck]) -> Iterator[Check]:
    """Find nodes that large packets do not reach."""
    lost = {pair: port for pair, port in reports.items() if port.lost_size}
    for senders, receivers in _group(lost):
        size = max(port.lost_size for pair, port in lost.items() if pair[0] in senders)
        smaller = [
            f"{interface.name} has an MTU of {interface.mtu}; on {node}: "
            f"ip link set {interface.name} mtu {size}"
            for node, host in cluster.hosts.items()
            for interface in host.interfaces
            if node in receivers and interface.up and 0 < interface.mtu < size
        ]
        yield Check(
            "mtu", "fail",
            f"packets of {size} octets from {some(senders)} do not reach {some(receivers)}, smaller ones do",
            next(iter(smaller), "") or "set the same MTU on all nodes and on the switch between them",
        )  # fmt: skip
    if not lost and any(port.node_answers is not None for port in reports.values()):
        yield Check("mtu", "ok", "packets of full size arrive between all nodes")


def _group(pairs: Iterable[Pair]) -> list[tuple[list[str], list[str]]]:
    """Join the pairs of a common cause: all pairs with the same second node, or with the same first one."""
    pairs = sorted(pairs)
    first, second = {pair[0] for pair in pairs}, {pair[1] for pair in pairs}
    if len(second) <= len(first):
        return [([one for one, two in pairs if two == node], [node]) for node in sorted(second)]
    return [([node], [two for one, two in pairs if one == node]) for node in sorted(first)]
