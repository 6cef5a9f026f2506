"""Checks that all speakers reach each other by gossip, and finds the cause if they do not.

Speakers detect each other's failures by gossip (SWIM, over one TCP and UDP port, encrypted with a shared
key).  For `crier doctor`, each speaker tests the gossip ports of other speakers, and whether their nodes
reply on any other port (`node_answers`).

Say a firewall on node-2 closes port 7946.  The check `members` finds that its speaker misses the others.
That is only the `symptom` SPLIT_BRAIN, so its grade is `possible`.  The check `ports` finds that node-2 has
the port open, but replies only on other ports.  This cause has the grade `seen`, and `explains` that symptom
on the same node, so the first finding is later marked as its effect.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import chain
from typing import Final, TypeAlias

from crier.diagnosis.checks.links import find_lossy_peers, find_nodes_with_same_mac, leads_to_speakers
from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.finding import Finding, Symptom, make_subjects, merge_findings, step_finding
from crier.diagnosis.scales import Grade
from crier.documents.speaker_documents import PortCheck
from crier.ops.remedies import DOCTOR_COMMAND, Remedy, kubectl, node_remedy, tcpdump_remedy
from crier.ops.text import short_list

Pair: TypeAlias = tuple[str, str]
"""The node that has run a test (the source), and the node that it has tested (the target)."""
PortTests: TypeAlias = Mapping[Pair, PortCheck]
"""The result of each test.  In a `PortCheck`, `name` is the target node, and `address` and `port` are what
the source has tried.  `tcp` and `udp` have the error, or "" if the port has replied.
"""
PROTOCOLS: Final = ("tcp", "udp")
BIND_GRACE_PERIOD: Final = 3.0
"""Seconds that a new speaker gets to open its gossip port."""
JOIN_GRACE_PERIOD: Final = 30.0
"""Seconds that a new speaker gets to reach all other speakers."""


@check("gossip", ok="the speakers that answer reach each other", needs=["speakers"])
def members(survey: Survey) -> Iterator[Finding]:
    """Report what the speakers say themselves: why their gossip does not run, and which peers they miss."""
    remedy = Remedy(
        "if you have just changed its port or address (METALLB_ML_BIND_PORT, METALLB_ML_BIND_ADDR), "
        "you can roll that back; the speaker's log has the details"
    )
    without_gossip, running = [], set()
    for node, document in survey.cluster.speaker_reports.items():
        why, uptime = document.dataplane.gossip_problem, document.dataplane.uptime
        # An uptime of 0 means that the speaker does not report one.
        is_opening_port, is_joining = 0 < uptime < BIND_GRACE_PERIOD, 0 < uptime < JOIN_GRACE_PERIOD
        if why and not is_opening_port:
            fault = Finding("error", "its gossip does not run", remedy, grade="seen", evidence=why)
            without_gossip.append((node, replace(fault, explains=Symptom.SPLIT_BRAIN | Symptom.NO_ARP_REPLY)))
        elif not is_joining:
            running.add(node)
    yield from merge_findings("Node", without_gossip)
    for node, peers in sorted(_find_unreached(survey, running).items()):
        yield _explain_unreached(survey, node, sorted(peers))


def _find_unreached(survey: Survey, running: Collection[str]) -> dict[str, set[str]]:
    """Return for some nodes the peers with which they have no gossip.  Each pair of nodes is listed once,
    under the node that is in more such pairs.
    """
    missing = {
        (node, peer)
        for node in running
        for peer in survey.cluster.speaker_reports[node].find_unreached(running)
    }
    counts = Counter(node for pair in missing for node in pair)
    unreached: dict[str, set[str]] = {}
    for pair in missing:  # An isolated node is one fault, although every other speaker misses it, too.
        first, second = sorted(pair, key=lambda node: (-counts[node], node))
        unreached.setdefault(first, set()).add(second)
    return unreached


def _explain_unreached(survey: Survey, node: str, peers: list[str]) -> Finding:
    """Return the finding for a speaker that misses some peers, with what their port tests rule out."""
    pairs = (pair for peer in peers for pair in ((node, peer), (peer, node)))
    tests = [survey.gossip_tests[pair] for pair in pairs if pair in survey.gossip_tests]
    finding = Finding(
        "warning" if tests else "error",  # with tests, the check `ports` reports their faults as errors
        f"its speaker and that of {short_list(peers)} do not reach each other",
        Remedy("test their ports", DOCTOR_COMMAND),
        make_subjects("Node", node),
        grade="possible",
        about=node,
        # This is both the effect of a closed port, and the cause of an address that is on two nodes.
        symptom=Symptom.SPLIT_BRAIN,
        suspects=make_subjects("Node", *peers),
        explains=Symptom.SPLIT_BRAIN,
    )
    # Only port tests that have all succeeded rule out causes.
    if not tests or any(port.is_faulty for port in tests):
        return finding
    next_step = survey.advise_reading_log(survey.speaker_pod(node))
    return replace(finding, remedy=next_step, evidence="their ports are open, and their keys and MTUs match")


@check("gossip-tcp", needs=["hosts"])
def ports(survey: Survey) -> Iterator[Finding]:
    """Report wrong keys, lost packets, closed ports and MTU faults, from the speakers' mutual tests."""
    port_tests = _select_tests(survey)
    if not port_tests:
        yield from (
            step_finding(f"gossip-{each}", "skipped", "no two speakers can be tested") for each in PROTOCOLS
        )
        return
    key_mismatches = {pair for pair, port in port_tests.items() if port.other_key}
    yield from _check_keys(survey, port_tests, key_mismatches)
    # A pair is `silent` if the target replies on no TCP port at all, and `disconnected` if that holds in both
    # directions.
    silent = {pair for pair, port in port_tests.items() if port.tcp and not port.node_answers}
    disconnected = {(source, target) for source, target in silent if (target, source) in silent}
    yield from _check_paths(port_tests, disconnected)
    yield from _check_protocols(survey, port_tests, key_mismatches | disconnected)
    yield from _check_mtu(survey, port_tests)


def _select_tests(survey: Survey) -> PortTests:
    """Return the tests between speakers whose gossip should work.  Other checks explain the rest."""
    running = {
        node for node, each in survey.cluster.speaker_reports.items() if not each.dataplane.gossip_problem
    }
    running -= {speaker.node for speaker in survey.cluster.speakers if speaker.pod.terminating}
    # Tests to and from nodes that share a MAC address fail at random.
    running -= find_nodes_with_same_mac(survey)
    lossy_peers = find_lossy_peers(survey)

    def is_conclusive(source: str, port: PortCheck) -> bool:
        has_timed_out = port.is_faulty and not (port.is_refused or port.other_key)
        return not (has_timed_out and port.name in lossy_peers.get(source, ()))

    return {
        (source, target): port
        for (source, target), port in survey.gossip_tests.items()
        if {source, target} <= running and is_conclusive(source, port)
    }


def _check_protocols(survey: Survey, port_tests: PortTests, explained: Collection[Pair]) -> Iterator[Finding]:
    """Report gossip ports that do not reply over TCP or UDP.  The `explained` pairs have another fault."""
    usual_port = Counter(port.port for port in port_tests.values()).most_common(1)[0][0]
    unexplained_tests = {
        pair: port
        for pair, port in port_tests.items()
        # Say node-1 is misconfigured with port 7947, and so has joined no peer.  It then tries its own number
        # at the healthy peers, which refuse the connection.  Such tests are left out, so that the peers are
        # not blamed.
        if pair not in explained and (port.port == usual_port or not port.is_refused)
    }
    tcp = {pair: port for pair, port in unexplained_tests.items() if port.tcp}
    udp = {pair: port for pair, port in unexplained_tests.items() if port.udp}
    # If the same pairs fail on both protocols, the UDP finding is marked as an effect of the TCP finding.
    both_fail_alike = tcp.keys() == udp.keys()
    for protocol, failed in zip(PROTOCOLS, (tcp, udp), strict=True):
        for sources, targets in _group_pairs(failed):
            protocols = "TCP and UDP" if both_fail_alike else protocol.upper()
            finding = _explain_port(survey, protocols, sources, targets, failed[sources[0], targets[0]])
            yield replace(
                finding, check=f"gossip-{protocol}", is_effect=both_fail_alike and protocol == "udp"
            )
        if not failed and not explained:
            yield step_finding(
                f"gossip-{protocol}", "ok", f"{len(port_tests)} connections between speakers work"
            )


def _fault(name: str, text: str, fix: Remedy, nodes: list[str], grade: Grade) -> Finding:
    """Return an error of the check `name`, which explains why speakers disagree."""
    subjects = make_subjects("Node", *nodes)
    return Finding("error", text, fix, subjects, grade=grade, check=name, explains=Symptom.SPLIT_BRAIN)


def _check_keys(survey: Survey, port_tests: PortTests, key_mismatches: Collection[Pair]) -> Iterator[Finding]:
    """Find the speakers whose gossip key differs from that of most others."""
    if not key_mismatches:
        return
    same_key = _group_by_key(port_tests)
    groups = sorted({tuple(sorted(same_key[node])) for node in chain(*key_mismatches)})
    majority, *minorities = sorted(groups, key=len, reverse=True)
    words = "let a new pod read the gossip key (if you have just changed it, wait two minutes instead)"
    for nodes in minorities:
        text = (
            f"the gossip key of {short_list(nodes)} is not that of {short_list(majority)}, "
            "so they ignore each other"
        )
        command = kubectl(survey.cluster.namespace, "delete", "pod", *map(survey.speaker_pod, nodes))
        yield _fault("gossip-key", text, Remedy(words, command), [*nodes], "seen")


def _group_by_key(port_tests: PortTests) -> dict[str, set[str]]:
    """Return for each node the nodes that have the same gossip key, as successful tests over TCP show."""
    groups = {node: {node} for pair in port_tests for node in pair}
    for (source, target), port in port_tests.items():
        share_key = port.tcp_works and not port.other_key
        if share_key and target not in groups[source]:
            merged = groups[source] | groups[target]
            groups.update(dict.fromkeys(merged, merged))
    return groups


def _check_paths(port_tests: PortTests, disconnected: Collection[Pair]) -> Iterator[Finding]:
    """Report the direction in which packets get lost between the `disconnected` pairs of nodes."""
    # `disconnected` has each pair in both orders.  `source < target` keeps one of them.
    senders = {pair: _find_lost_sender(*pair, port_tests) for pair in disconnected}
    one_way = [(source, target) for (source, target), sender in senders.items() if sender == source]
    both_ways = [
        (source, target) for source, target in disconnected if not senders[source, target] and source < target
    ]
    for first, second in _group_pairs(one_way):
        text = (
            f"packets from {short_list(first)} do not reach {short_list(second)}, but the return path works"
        )
        yield _explain_path(port_tests, text, first, second)
    for first, second in _group_pairs(both_ways):
        text = f"no packet arrives between {short_list(first)} and {short_list(second)}"
        yield _explain_path(port_tests, text, first, second)


def _explain_path(port_tests: PortTests, text: str, senders: list[str], receivers: list[str]) -> Finding:
    source = port_tests[receivers[0], senders[0]].address  # the sender's address, as the receiver tried it
    words = f"see whether the packets of {senders[0]} reach its interface"
    next_step = tcpdump_remedy(words, receivers[0], "src", "host", source)
    return replace(
        _fault("gossip-path", text, next_step, senders + receivers, "possible"),
        causes=("a firewall on a node", "a switch port or VLAN between them"),
        explains=Symptom.SPLIT_BRAIN | Symptom.VIP_UNREACHABLE,
    )


def _find_lost_sender(first: str, second: str, port_tests: PortTests) -> str:
    """Return the one of two nodes whose packets get lost; "" if that is unknown, or if those of both do.

    A TCP connection fails whichever direction loses packets, so each speaker also looks into its kernel.  If
    node-1 sees the SYNs of node-2 (`is_heard`), but node-2 sees none of node-1, then node-1's packets are the
    lost ones.  A weaker sign of the same: only node-1 knows its peer's MAC address (`is_neighbour`), which it
    has learned from node-2's ARP requests.
    """
    by_first, by_second = port_tests[first, second], port_tests[second, first]
    if by_first.is_heard != by_second.is_heard:
        return first if by_first.is_heard else second
    if by_first.is_neighbour != by_second.is_neighbour:
        return first if by_first.is_neighbour else second
    return ""


def _explain_port(
    survey: Survey, protocols: str, sources: list[str], targets: list[str], port: PortCheck
) -> Finding:
    """Return the finding for a gossip port that does not reply.

    `protocols` is a text, such as "TCP and UDP".  `port` is the result of one of the failed tests.
    """
    does = "do" if targets[1:] else "does"
    # One faulty node is more likely than many, so the finding names the side with fewer nodes.
    is_at_targets = len(targets) <= len(sources)
    text = f"{short_list(targets)} {does} not answer {short_list(sources)} on {protocols} port {port.port}"
    subjects = make_subjects("Node", *(targets if is_at_targets else sources))
    text += f" ({port.tcp or port.udp})"
    fault = Finding("error", text, subjects=subjects, grade="seen", explains=Symptom.SPLIT_BRAIN)
    # The target's entry in its own list of gossip members shows the address and port that it really uses.
    own_members = survey.cluster.speaker_reports[port.name].members
    actual = next((each for each in own_members if each.name == port.name), None)
    if actual and actual.port != port.port:
        evidence = f"its speaker uses port {actual.port}"
        where = short_list(targets) if is_at_targets else "all nodes"
        words = f"let the speaker on {where} use gossip port {port.port} (METALLB_ML_BIND_PORT)"
    elif actual and actual.address != port.address:
        evidence = f"they try {port.address}, but its speaker has the address {actual.address}"
        words = "wait a minute; then compare --ml-bindaddr of the speakers with the addresses of their nodes"
    elif actual and (port.node_answers or port.tcp_works):  # so the network works
        evidence = "other ports work, and its speaker listens, so a firewall drops or rejects the packets"
        words = _advise_firewall(f"{protocols} port {port.port}", sources, targets)
    else:
        capture = tcpdump_remedy("see whether the packets arrive", port.name, "port", str(port.port))
        return replace(
            fault, grade="possible", evidence="the cause is unknown; its speaker runs", remedy=capture
        )
    return replace(fault, evidence=evidence, remedy=Remedy(words))


def _advise_firewall(port: str, sources: list[str], targets: list[str]) -> str:
    """Say where to open a port.  If only one source fails, the firewall can be at either end."""
    if len(sources) > 1:
        return f"open {port} on {short_list(targets)}, for packets from every node"
    if len(targets) > 1:
        return f"open {port} for packets that leave {sources[0]}; if it is open there, on all other nodes"
    return f"open {port} on {targets[0]}; if it is open there, for packets that leave {sources[0]}"


def _check_mtu(survey: Survey, port_tests: PortTests) -> Iterator[Finding]:
    """Report nodes that small packets reach, but packets of full size do not."""
    lost = {pair: port for pair, port in port_tests.items() if port.lost_size}
    for senders, receivers in _group_pairs(lost):
        fault = _explain_mtu(survey, senders, receivers, lost[senders[0], receivers[0]])
        yield replace(fault, explains=Symptom.SPLIT_BRAIN | Symptom.CLIENTS_FAIL)
    if port_tests and not lost:
        yield Finding("ok", "packets of full size arrive between all nodes", check="mtu")


def _explain_mtu(survey: Survey, senders: list[str], receivers: list[str], port: PortCheck) -> Finding:
    """Return the finding for lost large packets.  Name the receiver's interface if its MTU is too small."""
    size, nodes = port.lost_size, senders + receivers
    text = (
        f"packets of {size} bytes from {short_list(senders)} do not reach {short_list(receivers)}, "
        "smaller ones do"
    )
    for node in filter(survey.cluster.host_reports.get, receivers):
        host = survey.cluster.host_reports[node]
        for each in host.interfaces:
            # tunnels and the interfaces of pods have a smaller MTU on purpose
            if each.up and 0 < each.mtu < size and leads_to_speakers(host, each.name):
                command = "ip", "link", "set", each.name, "mtu", str(size)
                remedy = node_remedy(f"{each.name} has an MTU of {each.mtu}", node, *command)
                return _fault("mtu", text, remedy, nodes, "seen")
    next_step = node_remedy("find the hop with the smaller MTU", senders[0], "tracepath", "-n", port.address)
    causes = ("a smaller MTU of a switch, router or tunnel between them",)
    return replace(_fault("mtu", text, next_step, nodes, "possible"), causes=causes)


def _group_pairs(pairs: Iterable[Pair]) -> list[tuple[list[str], list[str]]]:
    """Group failed pairs that probably have one cause, and return the sources and targets of each group.

    A pair goes into the group of its source or of its target, whichever has more failed pairs.  So a node
    that can neither send nor receive is in two groups, and no healthy node has a group of its own.
    """
    in_order = sorted(pairs)
    source_counts = Counter(source for source, _ in in_order)
    target_counts = Counter(target for _, target in in_order)
    sources_by_target: dict[str, list[str]] = {}
    targets_by_source: dict[str, list[str]] = {}
    for source, target in in_order:
        if source_counts[source] > target_counts[target]:
            targets_by_source.setdefault(source, []).append(target)
        else:
            sources_by_target.setdefault(target, []).append(source)
    groups = [(nodes, [target]) for target, nodes in sorted(sources_by_target.items())]
    return groups + [([source], nodes) for source, nodes in targets_by_source.items()]
