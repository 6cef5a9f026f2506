"""Judges whether clients reach an address, from what speakers have observed.  Does no I/O.

`judge` is the only function that decides about the health of an address.  `crier status`, `why`, `doctor`
and `verify`, and the status page use it.  A plan is no observation, and an old observation counts no more.

A `Cause` says why an address does not work, and what ends that.  Addresses with equal causes are one problem.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple, TypeAlias

from crier.inspect.speaker_documents import Connection, KubeProxyStatus, SpeakerVip
from crier.kube.model.node_addresses import NodeAddress
from crier.ops.remedies import edit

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
GOSSIP: Final = "gossip"
DUPLICATES: Final = "duplicates"
KUBE_PROXY: Final = "kube-proxy"
FRESH: Final = 180.0
"""Seconds for which the answer to a query counts.  Speakers ask once a minute for each VIP."""
QUERIES: Final = 5.0
"""Number of VIPs for which a speaker asks in a second, if there are many."""
KUBE_PROXY_FRESH: Final = 60.0
"""Seconds for which the state of a kube-proxy counts.  Speakers ask every few seconds."""


@dataclass(frozen=True, slots=True)
class Cause:
    """Why an address does not work."""

    about: str
    """The node or object to which the remedy applies, for example `node-1`; "" if it is the address."""
    text: str
    remedy: str = field(compare=False)
    """The remedy that ends the fault, in the form of `crier.ops.remedies`.  It can name one of several
    Services."""
    check: str = field(default="", compare=False)
    """The checks of `crier doctor` that can name a deeper cause; see `Problem.check`."""
    detail: str = field(default="", compare=False)
    """More exactly, why one of these addresses does not work; "" if `text` says it."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The health of an address, and how it is known."""

    health: Health
    note: str = ""
    """A short text about this address; "" if there is nothing to say."""
    cause: Cause | None = None
    """None if the address works.  If its health is unknown, the remedy says how to find out."""
    seen: str = ""
    """The observation that shows the health, with its age."""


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
    """Nodes whose route to the address a BGP peer has received."""
    unreceived: Mapping[str, RouteFault] = field(default_factory=dict)
    """Nodes whose route to the address has reached no BGP peer although it should, each with the reason."""
    obstacle: Cause | None = None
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
    def answering(self) -> tuple[str, ...]:
        """The nodes whose speakers answer for the address on at least one interface."""
        return tuple(
            sorted(
                node
                for node, report in self.reports.items()
                if report.answering and not report.missing_interfaces
            )
        )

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
    if verdict.health != "ok":
        return verdict
    return _judge_node(seen, verdict)


def kube_proxy_problem(kube_proxies: Mapping[str, KubeProxyStatus], node: str, now: float) -> str:
    """Return why a node's kube-proxy does not work; "" if it works, or if nothing is known.

    Some clusters have no kube-proxy.  So it may only be missing if none works on any node, nor did before.
    """
    status = kube_proxies.get(node)
    if status is None or abs(now - status.at) > KUBE_PROXY_FRESH:
        return ""
    if status.state == "silent":
        return "does not answer"
    if status.state == "unhealthy":
        return "reports that it does not work"
    is_expected = status.has_worked or any(other.state == "works" for other in kube_proxies.values())
    if status.state == "absent" and is_expected:
        return "does not run"
    return ""


def kube_proxy_cause(node: str, problem: str) -> Cause:
    return Cause(
        node,
        f"its kube-proxy {problem}, so new and changed Services do not work there",
        "restart it: kubectl -n kube-system delete pod -l k8s-app=kube-proxy "
        f"--field-selector spec.nodeName={node}",
    )


def free_address(address: str, holder: NodeAddress, namespace: str) -> str:
    """Return the remedy for an address that a pool and a node have."""
    node = holder.node
    if not holder.interface:
        return f"remove it from the pool: {edit('ipaddresspools', namespace)}"
    return (
        f"remove it from the pool or, if {node} does not need it, on {node}: "
        f"ip address del {address} dev {holder.interface}"
    )


def split_remedy(why: str, namespace: str, peer: str) -> tuple[str, str]:
    """Divide a speaker's text about a BGP session into finding and remedy.

    The remedy is that of `bgp_lite`, which says "here" for this end.  If the BGPPeer `peer` can be wrong, the
    command that opens it is added.
    """
    finding, _, remedy = why.partition(". Remedy: ")
    remedy = remedy or "compare the BGPPeer with the router's configuration"
    is_ours = "BGPPeer" in remedy or re.search(r"\b(here|address)\b", remedy)
    return finding, f"{remedy}: {edit('bgppeers', namespace, peer)}" if is_ours else remedy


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
        names = " and ".join(answering)
        remedy = f"open port 7946 (TCP and UDP) between {names}, so that their speakers reach each other"
        return Verdict(
            "several", f"{', '.join(answering)} answer", Cause(names, "both answer", remedy, GOSSIP)
        )
    has_candidates = any(report.candidates for report in seen.reports.values())
    if not answering and not has_candidates and (seen.announced_by or seen.unreceived):
        return _judge_routes(seen)
    if not answering:
        return _judge_silence(seen)
    away = seen.reports[answering[0]].stand_in_for
    owners = {report.owner for report in seen.reports.values() if report.owner}
    if not away and owners != {answering[0]}:
        others = " or ".join(sorted(owners)) or "unknown"
        remedy = f"read why in its events: crier events {seen.service}"
        cause = Cause(others, "it should take over and has not", remedy)
        return Verdict("moving", f"{answering[0]} answers, but the owner is {others}", cause)
    return _judge_answers(seen, answering[0], away or answering[0])


def _find_conflict(seen: Observations) -> Verdict | None:
    if seen.holder:
        text = f"it is also an address of {seen.holder}"
        return Verdict(
            "conflict",
            text,
            Cause("", text, free_address(seen.address, seen.holder, seen.namespace), DUPLICATES),
        )
    for node, report in seen.reports.items():
        if mac := report.claimed_by:
            cause = other_host(mac, seen.routers)
            note = f"{cause.about.removeprefix('host ')} uses it, too, as {node} reports"
            return Verdict("conflict", note, cause)
    return None


def other_host(mac: str, routers: Mapping[str, str]) -> Cause:
    """Return the cause for a host that is no node, but answers for VIPs.  `routers`: see `Observations`."""
    if router := routers.get(mac):
        remedy = (
            "turn off proxy ARP on its interface to the nodes "
            "(Linux: sysctl net.ipv4.conf.INTERFACE.proxy_arp=0; Cisco: no ip proxy-arp)"
        )
        return Cause(f"router {router} ({mac})", "it answers for addresses of Services", remedy, DUPLICATES)
    remedy = (
        "find it in the MAC table of the switch and change its address, or remove the address from the pool; "
        "if it is a router, turn off proxy ARP; if it is another load balancer or cluster, give it other "
        "addresses"
    )
    return Cause(f"host {mac}", "it uses addresses of Services", remedy, DUPLICATES)


def _judge_routes(seen: Observations) -> Verdict:
    """Judge an address that is announced by BGP only."""
    if seen.announced_by:
        return Verdict("ok", seen=f"routers have its route from {', '.join(seen.announced_by)}")
    node, (peer, why) = min(seen.unreceived.items())
    finding, remedy = split_remedy(why, seen.namespace, peer)
    text = f"no router has its route; {node}: {finding}"
    return Verdict("unanswered", text, Cause(f"BGPPeer {peer}", text, remedy))


def _judge_answers(seen: Observations, answering: str, owner: str) -> Verdict:
    """Judge an address for which one speaker answers, by what the other speakers' queries found on the LAN.

    `owner`: the node that gets the packets.  It is not `answering` while its own speaker does not run.
    """
    note = f"it stays on {owner}, whose speaker is away; {answering} answers for it"
    note = note if owner != answering else ""
    expected = {answering, owner}
    faults = {node: report.anomaly for node, report in seen.reports.items() if report.anomaly}
    ages = {
        node: age
        for node, report in seen.reports.items()
        if node not in expected and node not in faults and (age := seen.age(report)) is not None
    }
    confirming = {node: age for node, age in ages.items() if _is_from(expected, seen.reports[node])}
    if faults:
        return _explain_faults(seen, owner, expected, faults, sorted(confirming))
    if confirming:
        names = ", ".join(sorted(confirming))
        return Verdict("ok", note, seen=f"{names} got its answer {since(min(confirming.values()))}")
    others = (node for node in seen.responding if node not in expected)
    if not any(node in seen.reports[answering].candidates for node in others):
        return Verdict("ok", note, seen=f"{answering} answers; no other node can ask the LAN for it")
    text = f"{answering} should answer, but no other node has got its answer lately"
    remedy = f"ask from a host on its network: crier why {seen.service} --lan eth0"
    return Verdict("unknown", text, Cause("", text, remedy))


def _is_from(expected: AbstractSet[str], report: SpeakerVip) -> bool:
    """Return whether the expected node alone answered a query.  Speakers without gossip know no names."""
    hosts = report.answered_by
    return len(hosts) == 1 and (hosts[0] in expected or ":" in hosts[0])


def _explain_faults(
    seen: Observations,
    owner: str,
    expected: AbstractSet[str],
    faults: Mapping[str, str],
    confirming: Sequence[str],
) -> Verdict:
    """Return the verdict if the right speaker answers, but other nodes get something else from the LAN.

    `confirming`: the nodes that get the right answer.
    """
    askers = ", ".join(sorted(faults))
    hosts = sorted({host for node in faults for host in seen.reports[node].answered_by} - expected)
    if hosts:
        host = other_host(hosts[0], seen.routers)
        note = f"{host.about.removeprefix('host ')} answers, too, as {askers} reports"
        if ":" in hosts[0]:
            return Verdict("anomaly", note, host)
        remedy = (
            "find the interface that has it; if this is kube-ipvs0, set strictARP of kube-proxy; on "
            f"{hosts[0]}: ip address show to {seen.address}"
        )
        return Verdict(
            "anomaly", note, Cause(hosts[0], f"it also answers for addresses of {owner}", remedy, KUBE_PROXY)
        )
    get, does = "gets" if len(faults) == 1 else "get", "does" if len(confirming) == 1 else "do"
    if confirming:
        text = f"{askers} {get} no answer from {owner}, but {', '.join(confirming)} {does}"
        return Verdict(
            "anomaly", text, Cause("", text, f"check the network between {owner} and {askers}", GOSSIP)
        )
    remedy = (
        f"let {owner} answer for addresses that are not its own: turn off the protection against spoofing "
        "(port security, ARP inspection, MAC filter) for its port of the switch or hypervisor; on Wi-Fi: "
        "ip link set wlan0 promisc on"
    )
    if ":" in seen.address:
        remedy = (
            f"let the switch forward multicast to {owner}: turn off MLD snooping, or add an MLD querier; if "
            f"it does, {remedy}"
        )
    cause = Cause(owner, "it answers, but no answer arrives at any other node", remedy)
    return Verdict("unanswered", f"{askers} {get} no answer from {owner}", cause)


def _judge_silence(seen: Observations) -> Verdict:
    """Judge an address for which no speaker answers."""
    if not seen.responding:
        text = "no speaker responded"
        return Verdict("unknown", text, Cause("speakers", text, "find out why: crier doctor"))
    if seen.obstacle is not None:
        return Verdict("unanswered", seen.obstacle.detail or seen.obstacle.text, seen.obstacle)
    lacking = {node: report for node, report in seen.reports.items() if report.missing_interfaces}
    if lacking:
        return _explain_interfaces(*min(lacking.items()), seen.namespace)
    owner = min((report.owner for report in seen.reports.values() if report.owner), default="")
    faults = {node: report.anomaly for node, report in seen.reports.items() if report.anomaly}
    if owner and faults:
        return _explain_faults(seen, owner, {owner}, faults, ())
    if owner and owner not in seen.responding:
        return _judge_unseen_owner(seen, owner)
    if owner:
        text = f"{owner} should answer and does not"
        remedy = f"read why in its events: crier events {seen.service}"
        cause = Cause(owner, "it should answer and does not", remedy)
        return Verdict("unanswered", text, cause)
    is_planned = any(report.candidates for report in seen.reports.values())
    text = "no candidate for it works" if is_planned else "no node may announce it"
    remedy = f"read the reason for each node: crier why {seen.service}"
    return Verdict("unanswered", text, Cause("", text, remedy))


def _explain_interfaces(node: str, report: SpeakerVip, namespace: str) -> Verdict:
    names = ", ".join(report.wanted_interfaces)
    text = f"{node} has no interface {names or 'that the L2Advertisement names'}; no host answers"
    cause = Cause(
        "L2Advertisement",
        f"the nodes have no interface {names or 'that it names'}, so no host answers",
        f"correct or remove its spec.interfaces: {edit('l2advertisements', namespace)}",
    )
    return Verdict("unanswered", text, cause)


def _judge_unseen_owner(seen: Observations, owner: str) -> Verdict:
    """Judge an address whose owner's speaker did not respond, by the answers that other nodes got."""
    ages = {
        node: age
        for node, report in seen.reports.items()
        if not report.anomaly and _is_from({owner}, report) and (age := seen.age(report)) is not None
    }
    if ages:
        note = f"{owner} answers, although its speaker did not respond"
        return Verdict(
            "ok", note, seen=f"{', '.join(sorted(ages))} got its answer {since(min(ages.values()))}"
        )
    text = f"its owner is {owner}, whose speaker did not respond"
    remedy = f"ask from a host on its network: crier why {seen.service} --lan eth0"
    return Verdict("unknown", text, Cause("", text, remedy))


# --------------------------------------------------------------------------------------- behind the node


def _judge_node(seen: Observations, verdict: Verdict) -> Verdict:
    """Judge whether the nodes that get the packets serve them.  `verdict`: that for the way to the nodes."""
    answering = {seen.reports[node].stand_in_for or node for node in seen.answering}
    for node in sorted({*answering, *seen.announced_by}):
        problem = kube_proxy_problem(seen.kube_proxies, node, seen.now)
        tried = [each for each in seen.connections.get(node, ()) if each.address == seen.address]
        pods = [each for each in seen.connections.get(node, ()) if each.node]
        failed = [each for each in tried if each.error]
        if failed or any(pod.error for pod in pods):
            return _explain_connections(seen, node, problem, failed, pods)
        if problem and not tried:
            text = (
                f"it reaches {node}, whose kube-proxy {problem}; `crier why {seen.service}` tests its ports"
            )
            return Verdict("unknown", text, kube_proxy_cause(node, problem))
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
        return Verdict("unserved", unserved, kube_proxy_cause(node, problem))
    silent = [pod for pod in pods if pod.error]
    if not silent:
        remedy = (
            f"read its log (the lines of {node}): kubectl -n kube-system logs -l k8s-app=kube-proxy --prefix"
        )
        return Verdict("unserved", f"{unserved}: {failed[0].error}", Cause(node, unserved, remedy))
    where = ", ".join(sorted({pod.node for pod in silent}))
    text = f"the address reaches {node}, but pods on {where} do not answer there: {silent[0].error}"
    namespace, _, name = seen.service.rpartition("/")
    remedy = (
        "compare its targetPort with the port of its pods, and check NetworkPolicies: "
        f"kubectl -n {namespace} describe service {name}"
        if len(silent) == len(pods)
        else f"check the network between {node} and {where}, and the pods there"
    )
    return Verdict("unserved", text, Cause("", text, remedy))
