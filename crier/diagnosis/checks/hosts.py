"""Checks what speakers report in `/host` about their nodes: kernel settings, routes, clocks, interfaces."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_network
from typing import Final

from crier.diagnosis.finding import Finding, Severity, Symptom, join, named
from crier.diagnosis.obstacles import OWN_SUBNET
from crier.diagnosis.survey import Survey, check
from crier.diagnosis.vips import VipLine, try_parse
from crier.inspect.speaker_documents import KernelRoute
from crier.kube.model.addresses import Network
from crier.ops.remedies import Remedy, edit, edit_service, kubectl, shell
from crier.ops.settings import go_regexp
from crier.ops.subnet_edge import subnet_edge
from crier.ops.text import some

_CONTAINER_INTERFACE: Final = re.compile(
    r"^(docker|cbr|dummy|virbr|lxcbr|veth|cali|tunl|flannel|kube-ipvs|cni|nodelocaldns|lxc)"
)
"""Names of interfaces that container networks create.  VIPs should not be announced there."""
RESTART_PROXIES: Final = kubectl("kube-system", "rollout", "restart", "daemonset", "kube-proxy")
SET_STRICT_ARP: Final = (
    "kubectl -n kube-system get configmap kube-proxy -o yaml | sed 's/strictARP: false/strictARP: true/' "
    f"| kubectl apply -f - && {RESTART_PROXIES}"
)
CLOCK_WARNING: Final = 1.0
CLOCK_FAILURE: Final = 30.0
"""Seconds by which a node's clock may differ from this machine's before that is a warning, and an error."""


@check("nodes")
def unreported(survey: Survey) -> Iterator[Finding]:
    remedy = Remedy("use a longer --timeout: the speaker may be waiting for gossip ports that do not answer")
    late = ((each.node, each.host_error) for each in survey.cluster.speakers if each.host_error)
    yield from join(
        "Node", ((node, Finding("hint", f"did not report its settings: {why}", remedy)) for node, why in late)
    )
    if why := survey.lacks("hosts"):
        yield Finding("skipped", why)


@check("kube-proxy", "", "hosts")
def strict_arp(survey: Survey) -> Iterator[Finding]:
    hosts, settings = survey.hosts, survey.cluster.surroundings
    modes = {node: host.kube_proxy for node, host in hosts.items() if host.kube_proxy}
    modes = modes or dict.fromkeys(hosts if settings.proxy_mode else (), settings.proxy_mode)
    loose = [
        node
        for node, mode in sorted(modes.items())
        if mode == "ipvs"
        and (hosts[node].sysctl("all", "arp_ignore") < 1 or hosts[node].sysctl("all", "arp_announce") < 2)
    ]
    if not modes:
        yield Finding("skipped", "kube-proxy's mode is unknown, or there is no kube-proxy")
    elif not loose:
        yield Finding("ok", f"mode {some(sorted(modes.values()))}")
    else:
        text = f"mode ipvs without strictARP: each of these nodes answers for every VIP: {some(loose)}"
        remedy = Remedy("set ipvs.strictARP: true in kube-proxy's ConfigMap, and restart it", SET_STRICT_ARP)
        fault = Finding("error", text, remedy, named("Node", *loose), explains=Symptom.SECOND_NODE)
        if settings.strict_arp:
            text = f"strictARP is configured but has no effect yet on {some(loose)}"
            fault = replace(
                fault, severity="warning", text=text, remedy=Remedy("restart kube-proxy", RESTART_PROXIES)
            )
        yield fault


@check("rp_filter", "no node drops packets because of reverse path filtering", "hosts")
def rp_filter(survey: Survey) -> Iterator[Finding]:
    strict: dict[str, str] = {}
    for node, host in survey.hosts.items():
        names = [
            interface.name
            for interface in host.interfaces
            if interface.up and interface.name != "lo" and not _CONTAINER_INTERFACE.match(interface.name)
        ]
        filtered = [
            name for name in names if max(host.sysctl(each, "rp_filter") for each in ("all", name)) == 1
        ]
        if len(names) > 1 and filtered:
            strict[node] = f"{node} ({', '.join(filtered)})"
    if strict:
        text = "the kernel drops packets that arrive on one interface and are answered on another"
        words = f"let it check addresses, but not interfaces; on {some(strict)}"
        remedy = Remedy(words, shell("sysctl", "net.ipv4.conf.all.rp_filter=2"))
        text += f": {some(strict.values())}"
        yield Finding("warning", text, remedy, named("Node", *strict), explains=Symptom.CLIENTS)


@check("clock", f"all clocks agree within {CLOCK_WARNING:g} s", "hosts")
def clocks(survey: Survey) -> Iterator[Finding]:
    for speaker in survey.cluster.speakers:
        node, skew = speaker.node, speaker.skew or 0.0
        if abs(skew) > CLOCK_WARNING:
            text = f"the clock of {node} differs from this machine's by {skew:+.1f} s"
            words = f"install chrony or systemd-timesyncd on both; on {node}"
            remedy = Remedy(words, shell("timedatectl", "set-ntp", "true"))
            severity: Severity = "error" if abs(skew) > CLOCK_FAILURE else "warning"
            yield Finding(severity, text, remedy, named("Node", node))


@check("interfaces", "each node announces only on its own networks", "hosts")
def interfaces(survey: Survey) -> Iterator[Finding]:
    remedy = Remedy("correct its ConfigMap", edit("configmap", survey.namespace, "metallb-excludel2"))
    found = []
    for node, host in survey.hosts.items():
        if why := host.exclude_l2_problem:
            found.append((node, Finding("error", f"the speaker cannot start again: {why}", remedy)))
        names = [interface.name for interface in host.interfaces if interface.name != "lo"]
        excluded = list(_compile(host.exclude_l2))
        used = [name for name in names if not any(pattern.search(name) for pattern in excluded)]
        if names and not used:
            text = f"announces on no interface, because all are excluded ({some(names)})"
            found.append((node, Finding("error", text, remedy, explains=Symptom.NO_ANSWER)))
        elif container := list(filter(_CONTAINER_INTERFACE.match, used)):
            text = f"also announces to its container network ({some(container)}), which is not excluded"
            found.append((node, Finding("hint", text, remedy)))
    return join("Node", found)


def _compile(patterns: tuple[str, ...]) -> Iterator[re.Pattern[str]]:
    for text in patterns:
        with suppress(ValueError):  # an older speaker reads the file differently
            yield go_regexp.compile_pattern(text)


def _read_routes(survey: Survey) -> dict[Network, dict[str, KernelRoute]]:
    """Return the route of each node to each network.

    Routes to a single address are left out, because kube-proxy and dummy interfaces create one to the VIP.
    """
    texts: dict[str, dict[str, KernelRoute]] = {}
    for node, host in survey.hosts.items():
        for route in host.routes:
            texts.setdefault(route.network, {}).setdefault(node, route)
    networks = {}
    for text, routes in texts.items():
        with suppress(ValueError):
            networks[ip_network(text)] = routes
    return {network: routes for network, routes in networks.items() if network.num_addresses > 1}


@check("routes", "every VIP is in a subnet of the nodes that may announce it", "hosts")
def routes_back(survey: Survey) -> Iterator[Finding]:
    """Find VIPs outside the subnets of the nodes that may announce them in layer 2."""
    routes = _read_routes(survey)
    lengths = sorted({network.prefixlen for network in routes})
    groups: dict[tuple[Network, ...], list[VipLine]] = {}
    for vip in survey.vips:
        if vip.candidates and (address := try_parse(vip.address)):
            around = (ip_network((address, n), strict=False) for n in lengths if n < address.max_prefixlen)
            groups.setdefault(tuple(filter(routes.get, around)), []).append(vip)
    for networks, vips in groups.items():
        best = {node: route for network in networks for node, route in routes[network].items()}
        lacking = [node for node, host in survey.hosts.items() if host.routes and node not in best]
        for nodes in (lacking, [node for node, route in best.items() if route.gateway]):
            # all nodes for one VIP, and one node for each VIP: all for each would take too long
            where = sorted(filter(vips[0].candidates.__contains__, nodes))
            affected = {*nodes}
            found = [
                vip.address for vip in vips if vip.owner in affected or (where and where[0] in vip.candidates)
            ]
            if not found:
                continue
            where = where or sorted(affected & {vip.owner for vip in vips})
            subjects = named("Address", *found)
            if nodes is lacking:
                have = "have" if where[1:] else "has"
                text = f"{some(where)} {have} no route back to clients in the subnet of {some(found)}"
                yield Finding("error", text, Remedy(OWN_SUBNET), subjects, explains=Symptom.UNREACHABLE)
            else:
                text = (
                    f"{some(found)} is in no subnet of {some(where)}: replies to clients in the VIP's "
                    "subnet go through a router, where a firewall may drop them"
                )
                yield Finding("hint", text, Remedy(OWN_SUBNET), subjects)


@check("subnets", "no VIP has a special meaning in its subnet", "hosts")
def subnet_edges(survey: Survey) -> Iterator[Finding]:
    """Find VIPs and pool addresses that are the network, broadcast or anycast address of a node's subnet."""
    vips = survey.cluster.vips
    for subnet, routes in _read_routes(survey).items():
        if all(route.gateway or _CONTAINER_INTERFACE.match(route.interface) for route in routes.values()):
            continue
        for edge in (subnet.network_address, subnet.broadcast_address):
            mistake = subnet_edge(edge, [subnet])
            if mistake and (services := vips.get(str(edge))):
                remedy = Remedy("request another address", edit_service(services[0]))
                subjects = named("Address", str(edge))
                yield Finding(
                    "error", mistake, remedy, subjects, about=some(services), explains=Symptom.UNREACHABLE
                )
            elif mistake and (pool := survey.index.locate(edge)):
                remedy = Remedy(f"remove {edge} from it", edit("ipaddresspool", survey.namespace, pool.name))
                yield Finding("warning", mistake, remedy, about=f"pool {pool.name}")


@check("realtime", "no speaker was refused real-time priority", "hosts")
def realtime(survey: Survey) -> Iterator[Finding]:
    remedy = Remedy(
        "give the speaker CAP_SYS_NICE; if it has it, the kernel gives pods none (CONFIG_RT_GROUP_SCHED), "
        "and a larger CPU request helps on a busy node"
    )
    hint = Finding("hint", "the speaker has no real-time priority", remedy)
    return join("Node", ((node, hint) for node, host in survey.hosts.items() if host.realtime_refused))
