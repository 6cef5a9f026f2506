"""Judges whether clients reach an address, from what speakers have observed.

`judge` is the only function that decides about the health of an address.  `crier status`, `why`, `doctor`
and `verify`, and the status page use it.  A plan is no observation, and an old observation counts no more.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple, TypeAlias

from crier.diagnosis.finding import Finding, Severity, Symptom, named
from crier.inspect.speaker_documents import Connection, KubeProxyStatus, SpeakerVip
from crier.kube.model.node_addresses import NodeAddress
from crier.ops.remedies import Remedy, edit, kubectl, shell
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
    "anomaly": "some nodes get its answer, others get none or one from another host",
    "unserved": "it reaches its node, but the node does not serve it",
    "unknown": "nothing shows whether it works",
}
DUPLICATES: Final = "duplicates"
DOCTOR: Final = shell("crier", "doctor")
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
    """The addresses of the nodes' routers, by hardware address."""
    announced_by: Sequence[str] = ()
    """Nodes that have sent a route to the address to a BGP peer."""
    unreceived: Mapping[str, RouteFault] = field(default_factory=dict)
    """Nodes whose route to the address has reached no BGP peer although it should, each with the reason."""
    obstacle: Finding | None = None
    """Why no node may announce the address; None if one may."""
    kube_proxies: Mapping[str, KubeProxyStatus] = field(default_factory=dict)
    """The state of each node's kube-proxy."""
    connections: Mapping[str, Sequence[Connection]] = field(default_factory=dict)
    """The connections that speakers have just tried: to the address, and to the pods behind it."""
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
        return Remedy("ask from a host on its network", shell("crier", "why", self.service, "--lan", "eth0"))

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


def _wrong(
    health: Health,
    note: str,
    remedy: Remedy,
    symptom: Symptom = Symptom.NONE,
    *nodes: str,
    about: str = "",
    text: str = "",
) -> Verdict:
    """Return a verdict with its cause.  `nodes`: the suspects.  `text`: the note for many addresses."""
    severity: Severity = "skipped" if health == "unknown" else "warning" if health == "moving" else "error"
    suspects = named("Node", *nodes)
    cause = Finding(severity, text or note, remedy, about=about, symptom=symptom, suspects=suspects)
    return Verdict(health, note, cause)


def kube_proxy_problem(status: KubeProxyStatus | None, now: float) -> str:
    """Return why a node's kube-proxy does not work; "" if it works, or if nothing is known.

    Some clusters have no kube-proxy.  So it is only missing if it has worked.
    """
    if status is None or abs(now - status.at) > KUBE_PROXY_FRESH:
        return ""
    if status.state == "absent":
        return "does not run" if status.has_worked else ""
    return {"silent": "does not answer", "unhealthy": "reports that it does not work"}.get(status.state, "")


def kube_proxy_fault(node: str, problem: str) -> Finding:
    which = "-l", "k8s-app=kube-proxy", "--field-selector", f"spec.nodeName={node}"
    remedy = Remedy("restart it", kubectl("kube-system", "delete", "pod", *which))
    text = f"its kube-proxy {problem}, so new and changed Services do not work there"
    return Finding("error", text, remedy, explains=Symptom.NO_PORT)


def free_address(address: str, holder: NodeAddress, namespace: str) -> Remedy:
    """Return the remedy for an address that a pool and a node have."""
    if not holder.interface:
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
        text, remedy = f"{some(answering)} answer", Remedy("test the gossip between them", DOCTOR)
        return _wrong("several", text, remedy, Symptom.SPLIT, *answering)
    has_candidates = any(report.candidates for report in seen.reports.values())
    if not answering and not has_candidates and (seen.announced_by or seen.unreceived):
        return _judge_routes(seen)
    if not answering:
        return _judge_silence(seen)
    away = seen.reports[answering[0]].stand_in_for
    owners = {report.owner for report in seen.reports.values() if report.owner}
    if not away and owners != {answering[0]}:
        others = " or ".join(sorted(owners)) or "unknown"
        note, text = f"{answering[0]} answers, but the owner is {others}", "it should take over and has not"
        return _wrong(
            "moving", note, seen.read_events, Symptom.SPLIT, *answering, *owners, about=others, text=text
        )
    return _judge_answers(seen, answering[0], away or answering[0])


def _find_conflict(seen: Observations) -> Verdict | None:
    if seen.holder:
        text = f"it is also an address of {seen.holder}"
        remedy = free_address(seen.address, seen.holder, seen.namespace)
        return Verdict("conflict", text, Finding("error", text, remedy, check=DUPLICATES))
    for node, report in seen.reports.items():
        if report.claimed_by:
            cause = other_host(report.claimed_by, seen.routers)
            return Verdict("conflict", f"{cause.about} uses it, too, as {node} reports", cause)
    return None


def other_host(mac: str, routers: Mapping[str, str]) -> Finding:
    """Return the finding for a host that is no node, but answers for VIPs.  `routers`: see `Observations`."""
    about, text = f"host {mac}", "it uses addresses of Services"
    words = (
        "find it in the MAC table of the switch and change its address, or remove the address from the pool; "
        "if it is a router, turn off proxy ARP; if it is another load balancer or cluster, give it other "
        "addresses"
    )
    if router := routers.get(mac):
        about, text = f"router {router} ({mac})", "it answers for addresses of Services"
        words = (
            "turn off proxy ARP on its interface to the nodes "
            "(Linux: net.ipv4.conf.INTERFACE.proxy_arp=0; Cisco: no ip proxy-arp)"
        )
    return Finding("error", text, Remedy(words), about=about, check=DUPLICATES)


def _judge_routes(seen: Observations) -> Verdict:
    """Judge an address that is announced by BGP only.  BGP does not say whether a router accepts a route."""
    if seen.announced_by:
        return Verdict("ok", seen=f"its route was sent by {some(seen.announced_by)}")
    peers = named("BGPPeer", seen.unreceived[min(seen.unreceived)].peer)
    remedy, text = Remedy("check the sessions", DOCTOR), seen.no_route
    return Verdict(
        "unanswered", text, Finding("error", text, remedy, symptom=Symptom.NO_ROUTE, suspects=peers)
    )


def _judge_answers(seen: Observations, answering: str, owner: str) -> Verdict:
    """Judge an address for which one speaker answers, by what the other speakers' queries found on the LAN.

    `owner`: the node that gets the packets.  It is not `answering` while its own speaker does not run.
    """
    note = f"it stays on {owner}, whose speaker is away; {answering} answers for it"
    if owner == answering:
        note = "" if owner in seen.responding else f"{owner} answers, although its speaker did not respond"
    expected = {answering, owner}
    ages = {
        node: age
        for node, report in seen.reports.items()
        if node not in expected and _is_from(expected, report) and (age := seen.age(report)) is not None
    }
    if any(report.anomaly for report in seen.reports.values()):
        return _explain_faults(seen, owner, expected, sorted(ages))
    if ages:
        return Verdict("ok", note, seen=f"{some(sorted(ages))} got its answer {since(min(ages.values()))}")
    if answering not in seen.responding:
        return _wrong("unknown", f"its owner is {owner}, whose speaker did not respond", seen.ask_lan)
    others = (node for node in seen.responding if node not in expected)
    if not any(node in seen.reports[answering].candidates for node in others):
        return Verdict("ok", note, seen=f"{answering} answers; no other node can ask the LAN for it")
    text = f"{answering} should answer, but no other node has got its answer lately"
    return _wrong("unknown", text, seen.ask_lan)


def _is_from(expected: AbstractSet[str], report: SpeakerVip) -> bool:
    """Return whether the expected node alone answered a query.  Speakers without gossip know no names."""
    hosts = report.answered_by
    return not report.anomaly and len(hosts) == 1 and (hosts[0] in expected or ":" in hosts[0])


def _explain_faults(seen: Observations, owner: str, expected: set[str], confirming: Sequence[str]) -> Verdict:
    """Return the verdict if the right speaker answers, but other nodes get something else from the LAN.

    `confirming`: the nodes that get the right answer.
    """
    faults = sorted(node for node, report in seen.reports.items() if report.anomaly)
    askers = some(faults)
    if hosts := sorted({host for node in faults for host in seen.reports[node].answered_by} - expected):
        host, too = hosts[0], f"answers, too, as {askers} reports"
        if ":" in host:
            cause = other_host(host, seen.routers)
            return Verdict("anomaly", f"{cause.about} {too}", cause)
        words = f"find the interface that has it; for kube-ipvs0, set strictARP of kube-proxy; on {host}"
        remedy = Remedy(words, shell("ip", "address", "show", "to", seen.address))
        text, symptom = f"it also answers for addresses of {owner}", Symptom.SECOND_NODE | Symptom.SPLIT
        return _wrong("anomaly", f"{host} {too}", remedy, symptom, host, about=host, text=text)
    note = f"{askers} {'gets' if len(faults) == 1 else 'get'} no answer from {owner}"
    if confirming:
        note += f", but {some(confirming)} {'does' if len(confirming) == 1 else 'do'}"
        remedy = Remedy(f"check the network between {owner} and {askers}")
        return _wrong("anomaly", note, remedy, Symptom.NO_ANSWER, owner, *faults)
    words = (
        f"let {owner} answer for addresses that are not its own: turn off the protection against spoofing "
        "(port security, ARP inspection, MAC filter) for its port of the switch or hypervisor; on Wi-Fi, "
        "turn on promiscuous mode"
    )
    if ":" in seen.address:
        words = f"turn off MLD snooping, or add an MLD querier; if multicast reaches {owner}, {words}"
    text = "it answers, but no answer arrives at any other node"
    return _wrong("unanswered", note, Remedy(words), Symptom.NO_ANSWER, owner, about=owner, text=text)


def _judge_silence(seen: Observations) -> Verdict:
    """Judge an address for which no speaker answers."""
    if not seen.responding:
        return _wrong("unknown", "no speaker responded", Remedy("find out why", DOCTOR))
    if seen.obstacle is not None:
        return Verdict("unanswered", seen.obstacle.text, seen.obstacle, is_obstacle=True)
    for node, report in sorted(seen.reports.items()):
        if report.missing_interfaces:
            names = ", ".join(report.wanted_interfaces) or "that the L2Advertisement names"
            remedy = Remedy("correct or remove its spec.interfaces", edit("l2advertisements", seen.namespace))
            note = f"{node} has no interface {names}; no host answers"
            text = f"the nodes have no interface {names}"
            return _wrong("unanswered", note, remedy, about="L2Advertisement", text=text)
    owner = min((report.owner for report in seen.reports.values() if report.owner), default="")
    if owner and any(report.anomaly for report in seen.reports.values()):
        return _explain_faults(seen, owner, {owner}, ())
    if owner and owner not in seen.responding:
        return _judge_answers(seen, owner, owner)
    if owner:
        note = f"{owner} should answer and does not"
        return _wrong("unanswered", note, seen.read_events, Symptom.SPLIT, owner)
    remedy = Remedy("read the reason for each node", shell("crier", "why", seen.service))
    if any(report.candidates for report in seen.reports.values()):
        return _wrong("unanswered", "no candidate for it works", remedy, Symptom.NO_ANSWER, *seen.reports)
    return _wrong("unanswered", "no node may announce it", remedy)


# --------------------------------------------------------------------------------------- behind the node


def _judge_node(seen: Observations, verdict: Verdict) -> Verdict:
    """Judge whether the nodes that get the packets serve them.  `verdict`: that for the way to the nodes."""
    answering = {seen.reports[node].stand_in_for or node for node in seen.answering}
    for node in sorted({*answering, *seen.announced_by}):
        problem = kube_proxy_problem(seen.kube_proxies.get(node), seen.now)
        tried = [each for each in seen.connections.get(node, ()) if each.address == seen.address]
        pods = [each for each in seen.connections.get(node, ()) if each.node]
        failed = [each for each in tried if each.error]
        if failed or any(pod.error for pod in pods):
            return _explain_connections(seen, node, problem, failed, pods)
        if problem and not tried:
            text = (
                f"it reaches {node}, whose kube-proxy {problem}; `crier why {seen.service}` tests its ports"
            )
            return _wrong("unknown", text, kube_proxy_fault(node, problem).remedy, Symptom.NO_PORT, node)
    return verdict


def _explain_connections(
    seen: Observations, node: str, problem: str, failed: Sequence[Connection], pods: Sequence[Connection]
) -> Verdict:
    """Return the verdict for an address whose packets reach `node`, where connections fail.

    `problem`: that of its kube-proxy.  `failed`: the connections to the address.  `pods`: those to its pods.
    """
    ports = ", ".join(str(port) for port in sorted({each.port for each in failed}))
    unserved = f"the address reaches {node}, whose kube-proxy does not serve port {ports}"
    if failed and problem:
        return _wrong("unserved", unserved, kube_proxy_fault(node, problem).remedy, Symptom.NO_PORT, node)
    silent = [pod for pod in pods if pod.error]
    if not silent:
        logs = kubectl("kube-system", "logs", "-l", "k8s-app=kube-proxy", "--prefix")
        remedy = Remedy(f"read its log (the lines of {node})", logs)
        return _wrong("unserved", f"{unserved}: {failed[0].error}", remedy, Symptom.NO_PORT, node)
    where = some(sorted(pod.node for pod in silent))
    text = f"the address reaches {node}, but pods on {where} do not answer there: {silent[0].error}"
    namespace, _, name = seen.service.rpartition("/")
    remedy = Remedy(f"check the network between {node} and {where}, and the pods there")
    if len(silent) == len(pods):
        words = "compare its targetPort with the port of its pods, and check NetworkPolicies"
        remedy = Remedy(words, kubectl(namespace, "describe", "service", name))
    return _wrong("unserved", text, remedy, Symptom.NO_POD, node, *(pod.node for pod in silent))
