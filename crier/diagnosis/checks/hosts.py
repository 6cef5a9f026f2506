"""Checks the settings of the nodes: kube-proxy's strictARP, rp_filter, clocks and excluded interfaces.

Each function with `@check` is one check of `crier doctor`, and yields a finding for each fault.  `@check`
takes the check's printed name, the text to print if it finds nothing (`ok`), and the inputs without which it
is skipped (`needs`).  Each speaker reports its node's settings; `cluster.host_reports` has them by node.

A finding's `grade` says how sure its cause is: `seen` (it was observed), `follows` (the configuration proves
it) or `possible` (only a symptom was observed).  `explains` names the symptoms, found by other checks, that
the fault causes.  `merge_findings` joins the equal findings of several nodes or Services into one.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.finding import Finding, Symptom, make_subjects, merge_findings
from crier.diagnosis.scales import Severity
from crier.documents.speaker_documents import HostDocument
from crier.inspect.cluster import ClusterState
from crier.ops.remedies import Remedy, format_command, kubectl, node_remedy
from crier.ops.settings import go_regexp
from crier.ops.text import short_list

CONTAINER_INTERFACE: Final = re.compile(
    r"^(docker|cbr|dummy|virbr|lxcbr|veth|cali|tunl|flannel|kube-ipvs|cni|nodelocaldns|lxc)"
)
"""Names of interfaces that container networks create.  VIPs should not be announced there."""
RESTART_PROXIES: Final = kubectl("kube-system", "rollout", "restart", "daemonset", "kube-proxy")
SET_STRICT_ARP: Final = (
    "kubectl -n kube-system get configmap kube-proxy -o yaml | sed 's/strictARP: false/strictARP: true/' "
    f"| kubectl apply -f - && {RESTART_PROXIES}"
)
_DROPPED_PACKETS: Final = "packets with an asymmetric return path"
UNASKED_CHECK: Final = "unasked-speakers"
UNASKED_NOTE: Final = (
    "Speakers with nothing to report were not asked. `crier status --all` also checks their ports, clocks, "
    "MTUs, packet loss and routes, and shows whether they serve clients."
)
MAX_CLOCK_SKEW: Final = 1.0
"""Seconds by which a node's clock may differ from this machine's without a warning."""
FATAL_CLOCK_SKEW: Final = 30.0
"""Seconds of difference above which the warning becomes an error."""


@check("nodes")
def unreported(survey: Survey) -> Iterator[Finding]:
    """Report speakers that have returned their status, but not the settings of their node."""
    next_step = Remedy(
        "check again with a longer timeout", format_command("crier", "doctor", "--timeout", "30")
    )
    causes = "the speaker waits for gossip ports that do not answer", "its node is busy"
    hint = partial(Finding, "hint", remedy=next_step, grade="possible", causes=causes)
    late = (each for each in survey.cluster.speakers if each.host_error)
    hints = ((each.node, hint(f"did not report its settings: {each.host_error}")) for each in late)
    yield from merge_findings("Node", hints)
    if why := survey.why_missing("hosts"):
        yield Finding("skipped", why)


@check(UNASKED_CHECK)
def unasked(survey: Survey) -> Iterator[Finding]:
    """Say what is not known because some speakers were not asked."""
    if survey.cluster.inferred_count:
        yield Finding("skipped", UNASKED_NOTE)


@check("kube-proxy", needs=["hosts"])
def strict_arp(survey: Survey) -> Iterator[Finding]:
    """Report kube-proxy in IPVS mode without strictARP: every node then replies to ARP for every VIP."""
    modes = {
        node: mode
        for node, host in survey.cluster.host_reports.items()
        if (mode := _find_proxy_mode(survey, host))
    }
    not_strict = find_without_strict_arp(survey)
    subjects, explains = make_subjects("Node", *not_strict), Symptom.SECOND_RESPONDER
    # Some Kubernetes distributions have their own way to set strictARP, which `set_strict_arp` describes.
    distribution = survey.cluster.distribution
    if not modes:
        yield Finding("ok", "no speaker has found kube-proxy on its node; a network plugin may do its work")
    elif not not_strict:
        yield Finding("ok", f"mode {short_list(sorted(modes.values()))}")
    elif survey.cluster.bgp_advertisements and not survey.cluster.l2_advertisements:
        yield Finding("ok", "mode ipvs without strictARP, which only layer 2 needs")
    elif survey.cluster.surroundings.strict_arp:  # the value in kube-proxy's ConfigMap
        text = f"strictARP is configured but has no effect yet on {short_list(not_strict)}"
        remedy = Remedy("restart kube-proxy", RESTART_PROXIES)
        yield Finding("warning", text, remedy, subjects, grade="seen", explains=explains)
    else:
        text = f"{short_list(not_strict)}: kube-proxy answers ARP for every VIP (mode ipvs without strictARP)"
        remedy = Remedy("set ipvs.strictARP: true in kube-proxy's ConfigMap, and restart it", SET_STRICT_ARP)
        if distribution.set_strict_arp:
            remedy = Remedy(distribution.set_strict_arp)
        yield Finding("error", text, remedy, subjects, grade="seen", explains=explains)


def find_without_strict_arp(survey: Survey) -> list[str]:
    """Return the nodes whose kernel replies to ARP for every VIP, because IPVS mode makes them local."""
    return sorted(
        node
        for node, host in survey.cluster.host_reports.items()
        if _find_proxy_mode(survey, host) == "ipvs" and not _has_strict_arp(host)
    )


def _find_proxy_mode(survey: Survey, host: HostDocument) -> str:
    """Return the mode that a node's kube-proxy reports, or else `ipvs` by its interface and its ConfigMap.

    The ConfigMap (`proxy_mode`) alone proves nothing: it can outlive kube-proxy.
    """
    has_ipvs = any(interface.name == "kube-ipvs0" for interface in host.interfaces)
    is_configured = survey.cluster.surroundings.proxy_mode == "ipvs"
    return host.kube_proxy or ("ipvs" if has_ipvs and is_configured else "")


def _has_strict_arp(host: HostDocument) -> bool:
    """Return whether the node has the two sysctls that kube-proxy's strictARP sets."""
    return host.sysctl("all", "arp_ignore") >= 1 and host.sysctl("all", "arp_announce") >= 2


@check("rp_filter", ok="no node drops packets because of reverse path filtering", needs=["hosts"])
def rp_filter(survey: Survey) -> Iterator[Finding]:
    """Report strict reverse path filtering on nodes with several networks, if it has dropped packets."""
    dropping: dict[str, str] = {}
    for node, host in survey.cluster.host_reports.items():
        if host.rp_filter_drops and (names := _find_strict_interfaces(host)):
            dropping[node] = f"{node} ({', '.join(names)})"
    if dropping:
        yield _explain_drops(survey.cluster, dropping)


def _explain_drops(cluster: ClusterState, dropping: Mapping[str, str]) -> Finding:
    """Return the finding for nodes whose rp_filter has dropped packets.  The values describe the nodes."""
    # The pool annotation `crier.dev/gateways` makes the return path symmetric.  The kernel's counter is never
    # reset, so on a node that uses such a gateway, the drops may date from before that.
    with_gateway = {
        node
        for node, document in cluster.speaker_reports.items()
        if any(gateway.state == "active" for gateway in document.gateways)
    }
    may_be_old_drops = dropping.keys() <= with_gateway
    drops = sum(cluster.host_reports[node].rp_filter_drops for node in dropping)
    verb = "has dropped" if may_be_old_drops else "drops"
    words = "if this is client traffic, use loose mode (an interface without an address needs rp_filter=0)"
    return Finding(
        "hint" if may_be_old_drops else "warning",
        f"the kernel {verb} {_DROPPED_PACKETS}: {short_list(dropping.values())}",
        node_remedy(words, short_list(dropping), "sysctl", "net.ipv4.conf.all.rp_filter=2"),
        make_subjects("Node", *dropping),
        grade="seen",
        evidence=f"rp_filter has dropped {drops} so far",
        explains=Symptom.NONE if may_be_old_drops else Symptom.CLIENTS_FAIL,
    )


def _find_strict_interfaces(host: HostDocument) -> list[str]:
    """Return the interfaces with a strict reverse path filter, if the node has several networks."""
    names = [
        interface.name
        for interface in host.interfaces
        if interface.up and interface.name != "lo" and not CONTAINER_INTERFACE.match(interface.name)
    ]
    everywhere = host.sysctl("all", "rp_filter")
    # The kernel uses the larger of both values.  1 is the strict mode of RFC 3704.
    strict = [name for name in names if max(everywhere, host.sysctl(name, "rp_filter")) == 1]
    return strict if len(names) > 1 else []


@check("clock", ok=f"all clocks agree within {MAX_CLOCK_SKEW:g} s", needs=["hosts"])
def clocks(survey: Survey) -> Iterator[Finding]:
    """Report nodes whose clocks differ from this machine's."""
    skews = {each.node: each.skew for each in survey.cluster.speakers if each.skew is not None}
    wrong = {node: skew for node, skew in skews.items() if abs(skew) > MAX_CLOCK_SKEW}
    set_ntp = "timedatectl", "set-ntp", "true"
    all_differ = len(wrong) == len(skews) > 1
    if all_differ and max(wrong.values()) - min(wrong.values()) <= MAX_CLOCK_SKEW:
        text = f"the nodes' clocks agree, but differ from this machine's by {min(wrong.values()):+.1f} s"
        yield Finding("note", text, grade="seen")
        return
    for node, skew in wrong.items():
        text = f"the clock of {node} differs from this machine's by {skew:+.1f} s"
        remedy = node_remedy("install chrony or systemd-timesyncd on both", node, *set_ntp)
        severity: Severity = "error" if abs(skew) > FATAL_CLOCK_SKEW else "warning"
        yield Finding(severity, text, remedy, make_subjects("Node", node), grade="seen")


@check("interfaces", ok="each node announces only on its own networks", needs=["hosts"])
def interfaces(survey: Survey) -> Iterator[Finding]:
    """Report a wrong list of interfaces on which nothing is announced (`excludel2.yaml`).

    The list can be invalid, exclude all interfaces, or lack those of container networks.
    """
    remedy = survey.advise_editing("configmap", "metallb-excludel2", "correct its ConfigMap")
    hosts = survey.cluster.host_reports
    faults = ((node, fault) for node, host in hosts.items() for fault in _check_exclusions(host, remedy))
    return merge_findings("Node", faults)


def _check_exclusions(host: HostDocument, remedy: Remedy) -> Iterator[Finding]:
    if why := host.exclude_l2_problem:  # the file has become invalid since the speaker's start
        yield Finding("error", f"the speaker cannot start again: {why}", remedy, grade="seen")
    names = [interface.name for interface in host.interfaces if interface.name != "lo"]
    excluded = list(_compile(host.exclude_l2))
    used = [name for name in names if not any(matches(name) for matches in excluded)]
    if names and not used:
        text = f"announces on no interface, because all are excluded ({short_list(names)})"
        yield Finding("error", text, remedy, grade="follows", explains=Symptom.NO_ARP_REPLY)
    elif container := list(filter(CONTAINER_INTERFACE.match, used)):
        text = f"also announces to its container network ({short_list(container)}), which is not excluded"
        yield Finding("hint", text, remedy, grade="follows")


def _compile(patterns: tuple[str, ...]) -> Iterator[Callable[[str], bool]]:
    for text in patterns:
        with suppress(ValueError):  # the speaker's document is input like any other
            yield go_regexp.compile_pattern(text)
