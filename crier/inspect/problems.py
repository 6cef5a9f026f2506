"""Lists what is wrong in a cluster.  Does no I/O.

There is one problem for each cause, however many addresses it affects.  The most important one comes first.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain
from typing import TYPE_CHECKING, Final, Literal, TypeAlias

from crier.inspect.balance import Relocation, find_moves
from crier.inspect.bgp_routes import ESTABLISHED
from crier.inspect.cluster import ClusterState
from crier.inspect.corrections import (
    correct_mistake,
    correct_object,
    explain_waiting,
    find_controller_fault,
    without_prefix,
)
from crier.inspect.health import (
    EXPLANATIONS,
    GOSSIP,
    Cause,
    kube_proxy_cause,
    kube_proxy_problem,
    split_remedy,
)
from crier.inspect.pod_client import port_of
from crier.inspect.vips import VipLine, read_kube_proxies
from crier.ops.remedies import edit

if TYPE_CHECKING:
    from crier.inspect.overview import NodeLine, PoolLine

Severity: TypeAlias = Literal["error", "warning", "info"]

_WORST_FIRST: Final[tuple[Severity, ...]] = ("error", "warning", "info")
UNEVEN_SHARE: Final = 10
"""Uneven VIPs are reported if `crier rebalance` would move at least one of this many."""
MAX_NAMES: Final = 3
_OWN: Final = "\0"
"""Stands for a node's own address while equal problems of several nodes are joined."""
MAX_GOSSIP_CAUSES: Final = 10
"""Largest number of causes for missing gossip.  If all nodes are cut off, the others say nothing new."""
JOIN_TIME: Final = 30.0
"""Seconds after its start until a speaker must reach the others."""
BALANCING_REMEDY: Final = "docs/operating.md, section Balancing does not work, says what a node needs"
KEEPING_REMEDY: Final = "docs/operating.md, section Connections are not kept, says what a node needs"


@dataclass(frozen=True, slots=True)
class Problem:
    severity: Severity
    about: str
    text: str
    remedy: str = ""
    """The command or the short sentence that ends the problem; "" if nothing has to be done."""
    addresses: tuple[str, ...] = ()
    """The VIPs that it affects."""
    check: str = ""
    """The check of `crier doctor` that can name a deeper cause; "" if there is none.  `gossip` stands for all
    checks whose names begin with it."""

    def __str__(self) -> str:
        """Return the problem for people.  The name of a check says nothing to them."""
        return self.text if self.about == self.check else f"{self.about}: {self.text}"


def find_problems(
    cluster: ClusterState, nodes: Sequence[NodeLine], pools: Iterable[PoolLine], vips: Sequence[VipLine]
) -> tuple[Problem, ...]:
    """Return the problems, each with a remedy."""
    pending = [*pending_services(cluster)]
    found = [
        *_blame_sessions(_address_problems(cluster, vips), _session_problems(cluster, nodes)),
        *_configuration_problems(cluster),
        *pending,
        *_node_problems(cluster, nodes),
        *_balancing_problems(cluster),
        *(Problem("info", nodes, text, KEEPING_REMEDY) for nodes, text in find_unkept(cluster)),
        *_controller_problems(cluster, pending),
        *_uneven(cluster, vips, nodes),
    ]
    return rank([*found, *find_full_pools(cluster, pools)])


def find_full_pools(cluster: ClusterState, pools: Iterable[PoolLine]) -> Iterator[Problem]:
    for pool in pools:
        if full := [family.name for family in pool.families if not family.available]:
            what = "address" if len(full) == len(pool.families) else f"{full[0]} address"
            remedy = f"add addresses to it: {edit('ipaddresspool', cluster.namespace, pool.name)}"
            yield Problem("warning", f"IPAddressPool {pool.name}", f"has no free {what}", remedy)


def rank(problems: Iterable[Problem]) -> tuple[Problem, ...]:
    """Sort problems: errors first, and those that affect the most addresses."""
    return tuple(sorted(problems, key=lambda each: (_WORST_FIRST.index(each.severity), -len(each.addresses))))


def some(names: Iterable[str], most: int = MAX_NAMES) -> str:
    """Join the first names with commas, and add how many more there are."""
    ordered = list(dict.fromkeys(names))
    more = len(ordered) - most
    return ", ".join(ordered[:most]) + (f" and {more} more" if more > 0 else "")


# -------------------------------------------------------------------------------------------- addresses


def _address_problems(cluster: ClusterState, vips: Iterable[VipLine]) -> Iterator[tuple[Cause, Problem]]:
    """Yield a problem for each cause for which addresses do not work, or may not work."""
    found: dict[Cause, list[VipLine]] = {}
    blamed: dict[str, Cause] = {}
    """Nodes without gossip, for each of which several nodes can answer for a VIP."""
    for names, cause in _find_gossip_causes(cluster):
        found[cause] = []
        blamed.update(dict.fromkeys(names, cause))
    kube_proxies = read_kube_proxies(cluster)
    for node in sorted(kube_proxies):
        if problem := kube_proxy_problem(kube_proxies, node, cluster.at):
            found[kube_proxy_cause(node, problem)] = []
    for vip in vips:
        if vip.health == "ok" or vip.cause is None:
            continue
        cause = vip.cause
        if vip.health in ("several", "moving", "anomaly"):
            involved = sorted({vip.owner, *vip.answering, *vip.answered_by} & blamed.keys())
            cause = blamed[involved[0]] if involved else cause
        if cause in found or vip.health != "unknown":
            found.setdefault(cause, []).append(vip)
    for cause, affected in found.items():
        yield cause, _describe(cause, affected)


def _describe(cause: Cause, vips: Sequence[VipLine]) -> Problem:
    """Return the problem of a cause.  `vips`: those that it affects."""
    if not vips:
        return Problem("error", cause.about, cause.text, cause.remedy, check=cause.check)
    first = vips[0]
    if len(vips) == 1:
        about = f"{first.address} ({', '.join(first.services)})"
        text = first.note or EXPLANATIONS[first.health]
        if cause != first.cause:  # it is an effect of what is wrong with a node
            text += f"; {cause.about}: {cause.text}"
    else:
        pools = {vip.pool for vip in vips}
        where = f" of pool {first.pool}" if len(pools) == 1 and first.pool else ""
        about = cause.about or f"{len(vips)} addresses{where}"
        text = cause.text + (f"; it affects {len(vips)} addresses{where}" if cause.about else "")
    severity: Severity = "warning" if (first.health, first.cause) == ("moving", cause) else "error"
    return Problem(severity, about, text, cause.remedy, tuple(vip.address for vip in vips), cause.check)


def _find_gossip_causes(cluster: ClusterState) -> Iterator[tuple[tuple[str, ...], Cause]]:
    """Yield the nodes whose speakers run but do not reach others by gossip, and why.

    A node that reaches no other one is one cause, although all others miss it, too.
    """
    starting = {
        node for node, document in cluster.documents.items() if 0 < document.dataplane.uptime < JOIN_TIME
    }
    responding = cluster.documents.keys() - starting
    for node in sorted(responding):
        if why := cluster.documents[node].dataplane.gossip_problem:
            responding.remove(node)
            remedy = "find out more in the speaker's log; its settings are --ml-bindaddr and --ml-bindport"
            yield (node,), Cause(node, f"its gossip does not run: {why}", remedy)
    missing = {
        frozenset((node, member.name))
        for node, member in cluster.members
        if not member.reachable and {member.name, node} <= responding and member.name != node
    }
    pods = {speaker.node: speaker.pod for speaker in cluster.speakers}
    ports = {member.name: member.port for _, member in cluster.members if member.port}
    for _ in range(MAX_GOSSIP_CAUSES):
        if not missing:
            return
        counts = Counter(chain.from_iterable(missing))
        worst, count = max(sorted(counts.items()), key=lambda pair: pair[1])
        port = ports.get(worst, 7946)
        if count > 1:
            text = f"it answers on port {port_of(pods[worst])}, but other nodes do not reach its port {port}"
            remedy = f"open port {port}, TCP and UDP, on {worst}; if it is open, find out more: crier doctor"
            yield (worst,), Cause(worst, text, remedy, GOSSIP)
            missing = {pair for pair in missing if worst not in pair}
            continue
        pair = min(missing, key=sorted)
        names = " and ".join(sorted(pair))
        text = f"their speakers do not reach each other on port {port}"
        remedy = f"open port {port}, TCP and UDP, between them; if it is open, find out more: crier doctor"
        yield tuple(sorted(pair)), Cause(names, text, remedy, GOSSIP)
        missing.discard(pair)


# -------------------------------------------------------------------------------- configuration, Services


def _configuration_problems(cluster: ClusterState) -> Iterator[Problem]:
    for plural, why in cluster.gaps.items():
        yield Problem("warning", plural, f"could not be read: {why}", "find out more: crier doctor")
    for about, why in cluster.faults.items():
        yield Problem("error", about, f"is invalid: {why}", correct_object(about, cluster))
    for text in dict.fromkeys(state.problems for state in cluster.states if state.problems):
        yield Problem("error", "configuration", without_prefix(text), correct_mistake(text, cluster))


def pending_services(cluster: ClusterState) -> Iterator[Problem]:
    """Yield a problem for each reason for which Services have no address."""
    refusals = cluster.refusals
    waiting: dict[tuple[str, str], list[str]] = {}
    for key, service in sorted(cluster.services.items()):
        if service.is_load_balancer and not service.load_balancer_class and not any(service.ingress_ips):
            waiting.setdefault(refusals.get(key) or explain_waiting(cluster), []).append(key)
    for (why, remedy), keys in waiting.items():
        have = "has" if len(keys) == 1 else "have"
        yield Problem("error", some(keys), f"{have} no address: {why}", remedy)


# ------------------------------------------------------------------------------------- nodes, controllers


def _node_problems(cluster: ClusterState, nodes: Sequence[NodeLine]) -> Iterator[Problem]:
    starting = {
        speaker.node
        for speaker in cluster.speakers
        if speaker.pod.terminating or speaker.pod.phase == "Pending"
    }
    for node in nodes:
        if not node.speaker:
            if node.state != "alive":
                yield Problem("info", node.name, "has no speaker pod")
        elif node.away or (node.name in starting and not node.responding):
            yield Problem("info", node.name, "its speaker is away; the node serves its addresses")
        elif not node.responding and node.asked and not node.reachable_for:
            remedy = (
                "check its power and network; if it runs, find out why its speaker does not: "
                f"kubectl -n {cluster.namespace} describe pod {node.speaker}"
            )
            text = (
                "is down, or its speaker does not run: no other speaker reaches it, and its addresses moved"
            )
            yield Problem("error", node.name, text, remedy, check=GOSSIP)
        elif not node.responding:
            remedy = (
                "let the API server reach its port; if it does, read its log: "
                f"kubectl -n {cluster.namespace} logs {node.speaker}"
            )
            yield Problem("warning", node.name, f"its speaker did not answer: {node.error}", remedy)
        if node.draining:
            what = "all addresses" if "*" in node.draining else ", ".join(node.draining)
            remedy = f"when the maintenance is over: crier undrain {node.name}"
            yield Problem("info", node.name, f"is drained of {what}", remedy)
    responding = {node.name for node in nodes if node.responding}
    for name, text in cluster.down_nodes.items():
        remedy = "let the other nodes reach it again" if name in responding else "check its power and network"
        yield Problem("warning", name, text, remedy)


def find_unkept(cluster: ClusterState, among: Container[str] | None = None) -> list[tuple[str, str]]:
    """Return the nodes that keep no connections, joined by reason, each with a text.

    There are none if keeping is off on all nodes.  `among`: the nodes that matter; None stands for all.
    """
    states = {node: document.keeping for node, document in cluster.documents.items()}
    if not any(state.enabled for state in states.values()):
        return []
    nodes: dict[str, list[str]] = {}
    for node, state in states.items():
        why = state.problem if state.enabled else "the speaker is older, or has --keep-connections=false"
        if why and (among is None or node in among):
            nodes.setdefault(why, []).append(node)
    text = "connections are not kept when an address moves"
    return [(some(names), f"{text}: {why}") for why, names in nodes.items()]


def find_unbalanced(cluster: ClusterState) -> dict[str, str]:
    """Return the nodes that do not balance with all others, and why.  There are none if it is off."""
    states = {node: document.balancing for node, document in cluster.documents.items()}
    if not any(state.enabled for state in states.values()):
        return {}
    return {
        node: f"does not balance with all nodes: {why}"
        for node, state in states.items()
        if (why := state.problem if state.enabled else "its speaker runs without --balance")
    }


def _balancing_problems(cluster: ClusterState) -> Iterator[Problem]:
    nodes: dict[str, list[str]] = {}
    for node, text in find_unbalanced(cluster).items():
        nodes.setdefault(text, []).append(node)
    for text, names in nodes.items():
        yield Problem("warning", some(names), text, BALANCING_REMEDY)


def _session_problems(cluster: ClusterState, nodes: Iterable[NodeLine]) -> Iterator[tuple[str, Problem]]:
    """Yield a problem for each fault of BGP sessions, with the BGPPeer and all nodes that have it.

    The text can contain the node's own address.  Then the problem names those of all nodes.
    """
    found: dict[tuple[str, str], dict[str, str]] = {}
    known = _find_node_addresses(cluster)
    for node in nodes:
        own = known.get(node.name)
        for session in node.bgp:
            text = f"BGP session with {session.peer}"
            if session.state != ESTABLISHED:
                text += f" is {session.state}" + (f": {session.note}" if session.note else "")
            elif session.note:
                text += f": {session.note}"
            else:
                continue
            used = own.search(text) if own else None
            text = own.sub(_OWN, text) if own else text
            found.setdefault((session.peer, text), {})[node.name] = used[0] if used else ""
    for (peer, text), addresses in found.items():
        full = text.replace(_OWN, some(addresses.values()))
        finding, remedy = split_remedy(full, cluster.namespace, peer)
        yield f"BGPPeer {peer}", Problem("warning", some(addresses), finding, remedy)


def _find_node_addresses(cluster: ClusterState) -> dict[str, re.Pattern[str]]:
    """Return for each node an expression that finds its own addresses in a text."""
    known = {name: {*node.internal_ips} for name, node in cluster.nodes.items()}
    for _, member in cluster.members:
        if member.address:
            known.setdefault(member.name, set()).add(member.address)
    return {
        name: re.compile(rf"(?<![\w.:])(?:{'|'.join(map(re.escape, sorted(addresses)))})(?![\w:]|\.\d)")
        for name, addresses in known.items()
        if addresses
    }


def _blame_sessions(
    problems: Iterable[tuple[Cause, Problem]], sessions: Iterable[tuple[str, Problem]]
) -> list[Problem]:
    """Join the addresses whose routes a BGP session does not carry with the problem of this session.

    `sessions`: the problems, each with the BGPPeer, as in `Cause.about`.
    """
    others, found = [], list(sessions)
    for cause, problem in problems:
        place = next((n for n, (peer, _) in enumerate(found) if peer == cause.about), None)
        if place is None:
            others.append(problem)
            continue
        peer, session = found[place]
        addresses = (*session.addresses, *problem.addresses)
        found[place] = peer, replace(session, severity="error", addresses=addresses)
    return [*others, *(_name_addresses(session) for _, session in found)]


def _name_addresses(problem: Problem) -> Problem:
    if not problem.addresses:
        return problem
    return replace(problem, text=f"{problem.text}; no router has a route to {some(problem.addresses)}")


def _controller_problems(cluster: ClusterState, pending: Iterable[Problem]) -> Iterator[Problem]:
    """`pending`: the problems of Services without an address, which can have the same cause."""
    fault = find_controller_fault(cluster)
    if fault is not None and cluster.speakers and not any(each.remedy == fault[1] for each in pending):
        yield Problem("error", "controller", f"{fault[0]}, so new Services get no address", fault[1])
    documents = [controller.document for controller in cluster.controllers if controller.document]
    for text in sorted({document.pod_failover for document in documents} - {""}):
        yield Problem("error", "--pod-failover", text, "docs/installation.md describes the component")


def _uneven(cluster: ClusterState, vips: Iterable[VipLine], nodes: Sequence[NodeLine]) -> Iterator[Problem]:
    moves = uneven_vips(cluster, vips, nodes)
    if len(moves) * UNEVEN_SHARE >= len(cluster.vips) > 0:
        counts = some((f"{node.name} has {node.vips}" for node in nodes if node.responding), 10)
        text = f"are not spread evenly ({counts}); `crier rebalance` moves {len(moves)} of them"
        yield Problem("info", "VIPs", text, "spread them evenly: crier rebalance")


def uneven_vips(
    cluster: ClusterState, vips: Iterable[VipLine], nodes: Iterable[NodeLine]
) -> tuple[Relocation, ...]:
    """Return the moves that spread the VIPs evenly over all nodes that work."""
    owners: Mapping[str, str] = {
        vip.address: vip.owner
        for vip in vips
        if vip.owner and (vip.health == "ok" or (vip.health == "unknown" and vip.answering == (vip.owner,)))
    }
    leaving = {name for name, node in cluster.nodes.items() if node.leaving}
    usable = {
        node.name
        for node in nodes
        if node.responding and node.reachable_for == node.asked and not node.draining
    }
    return find_moves(cluster, owners, usable - leaving)
