"""Judges whether clients reach an address, from what speakers have observed.

`judge` is the only function that decides about the health of an address.  `crier status`, `why`, `doctor`
and `verify`, and the status page use it.  A plan is no observation, and an old observation counts no more.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from typing import Final, Literal, NamedTuple, TypeAlias

from crier.diagnosis.finding import Finding, Severity, Subject, Symptom, named
from crier.inspect.speaker_documents import Connection, HostDocument, KubeProxyStatus, SpeakerVip
from crier.kube.model.node_addresses import NodeAddress
from crier.ops.remedies import Remedy, edit, kubectl, shell, watch_packets
from crier.ops.text import some

Health: TypeAlias = Literal[
    "ok", "moving", "unanswered", "several", "conflict", "anomaly", "unserved", "unknown"
]

EXPLANATIONS: Final[Mapping[Health, str]] = {
    "ok": "only the owner answers",
    "moving": "it is moving to another node",
    "unanswered": "no host answers",
    "several": "several nodes answer",
    "conflict": "another host uses the address",
    "anomaly": "some nodes get its reply, others get none or one from another host",
    "unserved": "it reaches its node, but the node does not serve it",
    "unknown": "nothing shows whether it works",
}
DUPLICATES: Final = "duplicates"
DOCTOR: Final = shell("crier", "doctor")
PROXY_HEALTH: Final = "http://localhost:10256/healthz"
REFUSED: Final = os.strerror(errno.ECONNREFUSED)
FRESH: Final = 180.0
"""Seconds for which the answer to a query counts.  Speakers ask once a minute for each VIP."""
QUERIES: Final = 5.0
"""Number of VIPs for which a speaker asks in a second, if there are many."""
KUBE_PROXY_FRESH: Final = 60.0
"""Seconds for which the state of a kube-proxy counts.  Speakers ask every few seconds."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The health of an address, and how it is known."""

    health: Health
    note: str = ""
    """A short text about this address; "" if there is nothing to say."""
    cause: Finding | None = None
    """None if the address works.  Addresses with the same `about` and text are one problem.  If the health
    is unknown, the remedy says how to find out."""
    seen: str = ""
    """The observation that shows the health, with its age."""
    is_obstacle: bool = False
    """True if the cause is the speakers' reason why no node may announce it."""


class RouteFault(NamedTuple):
    """Why a BGP peer has no route to an address."""

    peer: str
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Observations:
    """The observations of one address."""

    address: str
    services: Sequence[str] = ()
    """The Services with this address, as `namespace/name`."""
    pool: str = ""
    """The IPAddressPool that contains the address; "" if none does."""
    now: float
    """Unix time of the judgement."""
    reports: Mapping[str, SpeakerVip] = field(default_factory=dict)
    """The report of each node's speaker about the address."""
    responding: AbstractSet[str] = frozenset()
    """The nodes whose speakers have sent a report, also without this address."""
    holder: NodeAddress | None = None
    """The node that has the address itself."""
    routers: Mapping[str, str] = field(default_factory=dict)
    """The addresses of the nodes' routers, by MAC address."""
    nodes_without_speaker: Mapping[str, str] = field(default_factory=dict)
    arp_proxies: AbstractSet[str] = frozenset()
    """See `ClusterState.arp_proxies`."""
    announced_by: Sequence[str] = ()
    """Nodes that have sent a route to the address to a BGP peer."""
    unreceived: Mapping[str, RouteFault] = field(default_factory=dict)
    """Nodes whose route to the address has reached no BGP peer although it should, each with the reason."""
    obstacle: Finding | None = None
    """Why no node may announce the address; None if one may."""
    kube_proxies: Mapping[str, KubeProxyStatus] = field(default_factory=dict)
    """The state of each node's kube-proxy."""
    has_kube_proxy: bool = False
    """See `ClusterState.has_kube_proxy`."""
    connections: Mapping[str, Sequence[Connection]] = field(default_factory=dict)
    """The connections that speakers have just tried: to the address, and to the pods behind it.  Those that
    have failed without proving anything are left out."""
    connected: AbstractSet[str] = frozenset()
    """The nodes that reach other speakers in the subnet of the address."""
    cut_off: AbstractSet[str] = frozenset()
    """The nodes that have found themselves cut off from a LAN.  If they get no answer, it proves nothing."""
    hosts: Mapping[str, HostDocument] = field(default_factory=dict)
    vips: int = 1
    """Number of VIPs of the cluster.  If there are many, speakers ask less often."""
    namespace: str = "metallb-system"
    """Crier's namespace, for commands."""

    @property
    def service(self) -> str:
        return self.services[0] if self.services else "SERVICE"

    @property
    def read_events(self) -> Remedy:
        return Remedy("read why in its events", shell("crier", "events", self.service))

    @property
    def ask_lan(self) -> Remedy:
        return Remedy("test from a host on its network", shell("crier", "why", self.service, "--lan", "eth0"))

    @property
    def answering(self) -> tuple[str, ...]:
        """The nodes whose speakers answer for the address on at least one interface."""
        found = (node for node, r in self.reports.items() if r.answering and not r.missing_interfaces)
        return tuple(sorted(found))

    @property
    def no_route(self) -> str:
        """Why no BGP peer has a route to the address; "" if one has it, or needs none."""
        if self.announced_by or not self.unreceived:
            return ""
        node, fault = min(self.unreceived.items())
        return f"no router has its route; {node}: {fault.text}"

    @property
    def complaining(self) -> list[str]:
        """The nodes that get a wrong answer from the LAN, or none although they are not cut off."""
        return sorted(
            node
            for node, report in self.reports.items()
            if report.anomaly and (report.answered_by or node not in self.cut_off)
        )

    def is_proxy(self, mac: str) -> bool:
        """Return True for a router that answers for the address only to forward its packets."""
        return mac in self.arp_proxies and self.address not in self.routers.values()

    def age(self, report: SpeakerVip) -> float | None:
        """Return the seconds since a speaker's last query; None if there was none, or if it is too old.

        Older speakers do not report the time.  They ask once a minute.
        """
        if report.answered_at is None:
            return 60.0 if report.answered_by else None
        age = max(0.0, self.now - report.answered_at)
        return age if report.answered_at and age <= max(FRESH, 3 * self.vips / QUERIES) else None


def judge(seen: Observations) -> Verdict:
    """Return the health of an address."""
    verdict = _judge_path(seen)
    return _judge_node(seen, verdict) if verdict.health == "ok" else verdict


def _wrong(health: Health, cause: Finding, note: str = "") -> Verdict:
    """Return a verdict with its cause.  `note`: for this address, if the text of the cause is for many."""
    severities: dict[Health, Severity] = {"unknown": "skipped", "moving": "warning"}
    return Verdict(health, note or cause.text, replace(cause, severity=severities.get(health, "error")))


def _symptom(text: str, look: Remedy, symptom: Symptom = Symptom.NONE, *suspects: str) -> Finding:
    """Return the finding for a fault whose cause was not observed.  `suspects`: names of nodes."""
    return Finding("error", text, look, grade="possible", symptom=symptom, suspects=_nodes(*suspects))


def _nodes(*names: str) -> tuple[Subject, ...]:
    return named("Node", *names)


def kube_proxy_problem(status: KubeProxyStatus | None, now: float) -> str:
    """Return why a node's kube-proxy does not work; "" if it works, or if nothing is known.

    Some clusters have no kube-proxy.  So it is only missing if it has worked.
    """
    if status is None or abs(now - status.at) > KUBE_PROXY_FRESH:
        return ""
    if status.state == "absent":
        return "does not run" if status.has_worked else ""
    return {"silent": "does not answer", "unhealthy": "reports that it does not work"}.get(status.state, "")


def name_proxy(*, has_kube_proxy: bool) -> str:
    """Return the name of the program on kube-proxy's health port."""
    return "kube-proxy" if has_kube_proxy else "service proxy (kube-proxy or its replacement)"


def kube_proxy_fault(node: str, problem: str, *, has_kube_proxy: bool) -> Finding:
    """Return the finding for a node on which kube-proxy's health port shows a problem."""
    text = f"its {name_proxy(has_kube_proxy=has_kube_proxy)} {problem}"
    if not has_kube_proxy:
        look = Remedy(f"ask it for its state; on {node}", shell("curl", "-m", "5", PROXY_HEALTH))
        causes = "it has exited or hangs", "its health port 10256 is turned off"
        return Finding("warning", text, look, grade="possible", causes=causes, explains=Symptom.NO_PORT)
    which = "-l", "k8s-app=kube-proxy", "--field-selector", f"spec.nodeName={node}"
    remedy = Remedy("restart it", kubectl("kube-system", "delete", "pod", *which))
    text += ", so new and changed Services do not work there"
    return Finding("error", text, remedy, grade="seen", explains=Symptom.NO_PORT)


def free_address(address: str, holder: NodeAddress, namespace: str) -> Remedy:
    """Return the remedy for an address that a pool and a node have."""
    if holder.is_main or not holder.interface:
        return Remedy("remove it from the pool", edit("ipaddresspools", namespace))
    words = f"remove it from the pool or, if {holder.node} does not need it, on {holder.node}"
    return Remedy(words, shell("ip", "address", "del", address, "dev", holder.interface))


def since(seconds: float) -> str:
    """Format an age."""
    if seconds < 120:
        return f"{seconds:.0f} s ago"
    if seconds < 7200:
        return f"{seconds / 60:.0f} min ago"
    return f"{seconds / 3600:.0f} h ago" if seconds < 172800 else f"{seconds / 86400:.0f} days ago"


# ---------------------------------------------------------------------------------- the way to the node


def _judge_path(seen: Observations) -> Verdict:
    """Judge whether packets for the address reach exactly one node, or a node with a route."""
    if conflict := _find_conflict(seen):
        return conflict
    answering = seen.answering
    if len(answering) > 1:
        look = Remedy("test the gossip between them", DOCTOR)
        return _wrong("several", _symptom(f"{some(answering)} answer", look, Symptom.SPLIT, *answering))
    if answering:
        return _judge_owner(seen, answering[0])
    has_candidates = any(report.candidates for report in seen.reports.values())
    if not has_candidates and (seen.announced_by or seen.unreceived):
        return _judge_routes(seen)
    return _judge_silence(seen)


def _judge_owner(seen: Observations, answering: str) -> Verdict:
    """Judge an address for which one speaker answers."""
    away = seen.reports[answering].stand_in_for
    owners = {report.owner for report in seen.reports.values() if report.owner}
    if away or owners == {answering}:
        return _judge_answers(seen, answering, away or answering)
    others = " or ".join(sorted(owners)) or "unknown"
    cause = _symptom("it should take over and has not", seen.read_events, Symptom.SPLIT, answering, *owners)
    return _wrong("moving", replace(cause, about=others), f"{answering} answers, but the owner is {others}")


def _find_conflict(seen: Observations) -> Verdict | None:
    if seen.holder:
        text = f"it is also an address of {seen.holder}"
        remedy = free_address(seen.address, seen.holder, seen.namespace)
        return _wrong("conflict", Finding("error", text, remedy, grade="seen", check=DUPLICATES))
    for node, report in seen.reports.items():
        if report.claimed_by and not seen.is_proxy(report.claimed_by):
            cause = other_host(
                report.claimed_by, seen.address, seen.routers, seen.nodes_without_speaker, seen.namespace
            )
            return _wrong("conflict", cause, f"{cause.about} uses it, too, as {node} reports")
    return None


def other_host(
    mac: str, address: str, routers: Mapping[str, str], nodes: Mapping[str, str], namespace: str
) -> Finding:
    """Return the finding for a host without a speaker that answers for a VIP.  The mappings are by MAC."""
    about, text = f"host {mac}", "it uses addresses of Services"
    remedy = Remedy(
        "find it in the MAC table of the switch and change its address, or remove the address from the pool; "
        "if it is a router, turn off proxy ARP; if it is another load balancer or cluster, give it other "
        "addresses"
    )
    if node := nodes.get(mac):
        about, text = f"node {node} ({mac})", "it has no speaker, but answers for addresses of Services"
        remedy = Remedy(
            "if kube-proxy runs in IPVS mode, set ipvs.strictARP: true in its ConfigMap and restart it; "
            f"otherwise remove the address from the pool, or from the interface of {node} that has it"
        )
    elif address in routers.values():
        about, text = f"router {address} ({mac})", "a Service has the address of this gateway"
        remedy = Remedy("remove it from the pool", edit("ipaddresspools", namespace))
    elif router := routers.get(mac):
        about, text = f"router {router} ({mac})", "it answers for addresses of Services"
        remedy = Remedy(
            "if the router uses them itself, remove them from the pool; otherwise turn off proxy ARP on its "
            "interface to the nodes (Linux: net.ipv4.conf.INTERFACE.proxy_arp=0; Cisco: no ip proxy-arp)"
        )
    return Finding(
        "error", text, remedy, grade="seen", about=about, check=DUPLICATES, symptom=Symptom.OTHER_HOST
    )


def _judge_routes(seen: Observations) -> Verdict:
    """Judge an address that is announced by BGP only.  BGP does not say whether a router accepts a route."""
    if seen.announced_by:
        return Verdict("ok", seen=f"its route was sent by {some(seen.announced_by)}")
    peers = named("BGPPeer", seen.unreceived[min(seen.unreceived)].peer)
    cause = _symptom(seen.no_route, Remedy("check the sessions", DOCTOR), Symptom.NO_ROUTE)
    return _wrong("unanswered", replace(cause, suspects=peers))


def _judge_answers(seen: Observations, answering: str, owner: str) -> Verdict:
    """Judge an address for which one speaker answers, by what the other speakers' queries found on the LAN.

    `owner`: the node that gets the packets.  It is not `answering` while its own speaker does not run.
    """
    note = f"it stays on {owner}, whose speaker is away; {answering} answers for it"
    if owner == answering:
        note = "" if owner in seen.responding else f"{owner} answers, although its speaker did not respond"
    expected = {answering, owner}
    strangers = {host for report in seen.reports.values() for host in report.answered_by} - expected
    if strangers and all(map(seen.is_proxy, strangers)):
        why = "a router does local proxy ARP (a private VLAN?)"
        return Verdict("ok", note, seen=f"{answering} answers; the nodes cannot test that: {why}")
    ages = _find_confirmations(seen, expected)
    if seen.complaining:
        return _explain_faults(seen, owner, expected, sorted(ages))
    if ages:
        return Verdict("ok", note, seen=f"{some(sorted(ages))} got its reply {since(min(ages.values()))}")
    if answering not in seen.responding:
        return _wrong(
            "unknown", _symptom(f"its owner is {owner}, whose speaker did not respond", seen.ask_lan)
        )
    if isolated := sorted(node for node, report in seen.reports.items() if report.is_isolated):
        why = f"on its LAN, no other node answers {some(isolated)} (isolated ports?)"
        return Verdict("ok", note, seen=f"{answering} answers; the nodes cannot test that: {why}")
    off_lan = {node for node, report in seen.reports.items() if not report.has_interface}
    others = (node for node in seen.responding if node not in expected and node not in off_lan)
    if not any(node in seen.reports[answering].candidates for node in others):
        return Verdict("ok", note, seen=f"{answering} answers; no other node can probe it on the LAN")
    text = f"{answering} should answer, but no other node has seen a recent reply"
    return _wrong("unknown", _symptom(text, seen.ask_lan))


def _find_confirmations(seen: Observations, expected: AbstractSet[str]) -> dict[str, float]:
    """Return the other nodes that got the right answer lately, each with its age in seconds."""
    return {
        node: age
        for node, report in seen.reports.items()
        if node not in expected and _is_from(expected, report) and (age := seen.age(report)) is not None
    }


def _is_from(expected: AbstractSet[str], report: SpeakerVip) -> bool:
    """Return whether the expected node alone answered a query.  Speakers without gossip know no names."""
    hosts = report.answered_by
    return not report.anomaly and len(hosts) == 1 and (hosts[0] in expected or ":" in hosts[0])


def _explain_faults(seen: Observations, owner: str, expected: set[str], confirming: Sequence[str]) -> Verdict:
    """Return the verdict if the right speaker answers, but other nodes get something else from the LAN.

    `confirming`: the nodes that get the right answer.
    """
    askers = seen.complaining
    if hosts := {host for node in askers for host in seen.reports[node].answered_by} - expected:
        cause = _explain_second_answer(seen, owner, min(hosts))
        return _wrong("anomaly", cause, f"{cause.about} answers, too, as {some(askers)} reports")
    note = f"{some(askers)} {'gets' if len(askers) == 1 else 'get'} no answer from {owner}"
    if not confirming:
        return _wrong("unanswered", _explain_no_answer(seen, owner, askers), note)
    note += f", but {some(confirming)} {'does' if len(confirming) == 1 else 'do'}"
    look = _watch_queries(seen, f"see whether the requests of {some(askers)} arrive", owner)
    cause = _symptom(note, look, Symptom.NO_ANSWER, owner, *askers)
    causes = f"a switch port or VLAN between {owner} and {some(askers)}", "a filter there"
    return _wrong("anomaly", replace(cause, causes=causes))


def _explain_second_answer(seen: Observations, owner: str, host: str) -> Finding:
    """`host`: the name of a node, or the MAC address of another host."""
    if ":" in host:
        return other_host(host, seen.address, seen.routers, seen.nodes_without_speaker, seen.namespace)
    look = Remedy(
        f"see whether an interface has it; on {host}", shell("ip", "address", "show", "to", seen.address)
    )
    cause = _symptom(
        f"it also answers for addresses of {owner}", look, Symptom.SECOND_NODE | Symptom.SPLIT, host
    )
    causes = "one of its interfaces has the address", "it does proxy ARP", "it has the MAC address of another"
    return replace(cause, about=host, causes=causes)


def _explain_no_answer(seen: Observations, owner: str, askers: Sequence[str]) -> Finding:
    """Return the finding for an owner whose answers reach no other node."""
    cut_off = "a port that is cut off or in another VLAN"
    causes = [
        "the switch or hypervisor drops replies for addresses other than the node's own (port security)",
        "Wi-Fi without promiscuous mode",
    ]
    if ":" in seen.address:
        causes.insert(0, "MLD snooping without a querier")
    is_connected = owner in seen.connected
    return Finding(
        "error",
        "its ARP or NDP replies reach no other node",
        _watch_queries(seen, "see whether requests arrive and replies leave", owner),
        grade="possible",
        about=owner,
        tested_from=tuple(askers),
        ruled_out=(cut_off,) if is_connected else (),
        causes=tuple(causes) if is_connected else (cut_off, *causes),
        symptom=Symptom.NO_ANSWER,
        suspects=_nodes(owner),
    )


def _watch_queries(seen: Observations, words: str, node: str) -> Remedy:
    condition = ("icmp6",) if ":" in seen.address else ("arp", "host", seen.address)
    return watch_packets(words, node, *condition)


def _judge_silence(seen: Observations) -> Verdict:
    """Judge an address for which no speaker answers."""
    if not seen.responding:
        return _wrong("unknown", _symptom("no speaker responded", Remedy("find out why", DOCTOR)))
    if seen.obstacle is not None:
        return Verdict("unanswered", seen.obstacle.text, seen.obstacle, is_obstacle=True)
    for node, report in sorted(seen.reports.items()):
        if report.missing_interfaces:
            return _explain_missing_interface(seen, node)
    if owners := {report.owner for report in seen.reports.values() if report.owner}:
        return _judge_silent_owner(seen, min(owners))
    look = Remedy("read the reason for each node", shell("crier", "why", seen.service, "-o", "wide"))
    if any(report.candidates for report in seen.reports.values()):
        cause = _symptom("no candidate for it works", look, Symptom.NO_ANSWER, *seen.reports)
        return _wrong("unanswered", cause)
    return _wrong("unanswered", _symptom("no node may announce it", look))


def _judge_silent_owner(seen: Observations, owner: str) -> Verdict:
    if seen.complaining:
        return _explain_faults(seen, owner, {owner}, ())
    if owner not in seen.responding:
        return _judge_answers(seen, owner, owner)
    text = f"{owner} should answer and does not"
    return _wrong("unanswered", _symptom(text, seen.read_events, Symptom.SPLIT, owner))


def _has_any(host: HostDocument, patterns: Sequence[str]) -> bool:
    return any(fnmatchcase(each.name, pattern) for each in host.interfaces for pattern in patterns)


def _explain_missing_interface(seen: Observations, owner: str) -> Verdict:
    """Blame the L2Advertisement only if no other node has the interface that it names."""
    wanted = seen.reports[owner].wanted_interfaces
    names = ", ".join(wanted) or "that the L2Advertisement names"
    others = sorted(node for node, host in seen.hosts.items() if node != owner and _has_any(host, wanted))
    text, words = f"the nodes have no interface {names}", "correct or remove its spec.interfaces"
    if others:
        text = f"{owner} has no interface {names}, unlike {some(others)}"
        words = f"give {owner} this interface, or leave it out with spec.nodeSelectors"
    remedy = Remedy(words, edit("l2advertisements", seen.namespace))
    cause = Finding("error", text, remedy, grade="seen", about="L2Advertisement")
    return _wrong("unanswered", cause, f"{owner} has no interface {names}; no host answers")


# --------------------------------------------------------------------------------------- behind the node


def _judge_node(seen: Observations, verdict: Verdict) -> Verdict:
    """Judge whether the nodes that get the packets serve them.  `verdict`: that for the way to the nodes."""
    answering = {seen.reports[node].stand_in_for or node for node in seen.answering}
    for node in sorted({*answering, *seen.announced_by}):
        if fault := _find_node_fault(seen, node):
            return fault
    return verdict


def _find_node_fault(seen: Observations, node: str) -> Verdict | None:
    problem = kube_proxy_problem(seen.kube_proxies.get(node), seen.now)
    tried = [each for each in seen.connections.get(node, ()) if each.address == seen.address]
    pods = [each for each in seen.connections.get(node, ()) if each.node]
    failed = [each for each in tried if each.error]
    if failed and problem:
        return _wrong("unserved", _blame_proxy(seen, node, problem, f"does not serve {_name_ports(failed)}"))
    if any(pod.error for pod in pods):
        return _wrong("unserved", _explain_pods(seen, node, pods))
    if failed:
        return _wrong("unserved", _explain_port(seen, node, failed, pods))
    if problem and not tried:
        effect = f"{problem}; `crier why {seen.service}` tests its ports"
        return _wrong("unknown", _blame_proxy(seen, node, problem, effect))
    return None


def _name_ports(connections: Sequence[Connection]) -> str:
    return f"port {', '.join(map(str, sorted({each.port for each in connections})))}"


def _blame_proxy(seen: Observations, node: str, problem: str, effect: str) -> Finding:
    text = f"the address reaches {node}, whose {name_proxy(has_kube_proxy=seen.has_kube_proxy)} {effect}"
    fault = kube_proxy_fault(node, problem, has_kube_proxy=seen.has_kube_proxy)
    return replace(fault, text=text, explains=Symptom.NONE, symptom=Symptom.NO_PORT, suspects=_nodes(node))


def _explain_port(
    seen: Observations, node: str, failed: Sequence[Connection], pods: Sequence[Connection]
) -> Finding:
    """Return the finding for a node with kube-proxy that cannot connect to the address, but to its pods."""
    port = str(failed[0].port)
    condition = "host", seen.address, "or", "port", str(pods[0].port) if pods else port
    return Finding(
        "error",
        f"the address reaches {node}, but {_name_ports(failed)} does not answer there: {failed[0].error}",
        watch_packets("see whether the node forwards the packets to a pod", node, *condition),
        grade="possible",
        tested_from=(node,),
        ruled_out=(f"port {pods[0].port} of the pods",) if pods else (),
        causes=(
            "kube-proxy has no rule for it",
            "a firewall",
            "no pod listens at the targetPort of this port",
        ),
        symptom=Symptom.NO_PORT,
        suspects=_nodes(node),
    )


def _explain_pods(seen: Observations, node: str, pods: Sequence[Connection]) -> Finding:
    """Return the finding for pods that do not answer the node which gets the packets."""
    silent = [pod for pod in pods if pod.error]
    where = some(sorted(pod.node for pod in silent))
    text = f"the address reaches {node}, but pods on {where} do not answer there: {silent[0].error}"
    network = f"the network or a network policy between {node} and {where}"
    look = watch_packets("see whether the packets arrive", silent[0].node, "host", silent[0].address)
    # A refusal has crossed the network, and a pod on the node itself needs none.
    has_arrived = any(pod.node == node or pod.error == REFUSED for pod in silent)
    if len(silent) < len(pods):
        causes = network, "the pods there"
    elif has_arrived:
        namespace, _, name = seen.service.rpartition("/")
        words = "compare its targetPort with the port of its pods"
        look = Remedy(words, kubectl(namespace, "describe", "service", name))
        causes = "a wrong targetPort", "a network policy"
    else:
        causes = network, "a wrong targetPort"
    cause = _symptom(text, look, Symptom.NO_POD, node, *(pod.node for pod in silent))
    return replace(cause, causes=causes)
