"""Checks the nodes: kernel settings, routes, clocks and interfaces."""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Final

from crier.cli._checks.result import Check, State, some
from crier.inspect.cluster import ClusterState
from crier.inspect.obstacles import find_pressures
from crier.inspect.speaker_documents import HostDocument, KernelRoute
from crier.inspect.vips import pool_index, try_parse, vip_lines
from crier.kube.model.node import Node
from crier.ops import go_regexp
from crier.ops.remedies import edit, edit_service
from crier.ops.subnet_edge import subnet_edge
from speaker.controlplane.kernel_routes import find_route, parse_routes

_CONTAINER_INTERFACE: Final = re.compile(
    r"^(docker|cbr|dummy|virbr|lxcbr|veth|cali|tunl|flannel|kube-ipvs|cni|nodelocaldns|lxc)"
)
"""Names of interfaces that container networks create.  VIPs should not be announced there."""
RESTART_PROXIES: Final = "kubectl -n kube-system rollout restart daemonset kube-proxy"
SET_STRICT_ARP: Final = (
    "kubectl -n kube-system get configmap kube-proxy -o yaml | sed 's/strictARP: false/strictARP: true/' "
    f"| kubectl apply -f - && {RESTART_PROXIES}"
)
CLOCK_WARNING: Final = 1.0
"""The check warns if a node's clock differs from this machine's by more than this many seconds."""
CLOCK_FAILURE: Final = 30.0
"""The check fails if a node's clock differs from this machine's by more than this many seconds."""


def check_nodes(cluster: ClusterState, kube_proxy: str) -> Iterator[Check]:
    """Run the checks.

    `kube_proxy`: the configuration file in kube-proxy's ConfigMap, "" if it is unreadable.
    """
    yield from _check_pressure(cluster)
    yield from _check_names(cluster)
    for speaker in cluster.speakers:
        if speaker.host_error:
            yield Check(
                "nodes", "warn", f"{speaker.node} did not report its settings: {speaker.host_error}",
                "use a longer --timeout: the speaker may be waiting for gossip ports that do not answer",
            )  # fmt: skip
    hosts = cluster.hosts
    if not hosts:
        yield Check("nodes", "skipped", "no speaker reported the settings of its node")
        return
    yield from _check_strict_arp(hosts, kube_proxy)
    yield from _check_rp_filter(hosts)
    yield from _check_clocks(cluster)
    yield from _check_interfaces(cluster, hosts)
    yield from _check_routes(cluster, hosts)
    yield from _check_subnet_edges(cluster, hosts)
    yield from _check_realtime(hosts)


def _check_pressure(cluster: ClusterState) -> Iterator[Check]:
    faults = [fault for _, node in sorted(cluster.nodes.items()) for fault in find_pressures(node)]
    yield from (Check("pressure", "fail", fault.text, fault.remedy) for fault in faults)
    if not faults:
        yield Check("pressure", "ok", "every node has free disk space and memory")


def _check_names(cluster: ClusterState) -> Iterator[Check]:
    """Find Nodes that remain after their machine was renamed."""
    users: dict[str, list[Node]] = {}
    for node in cluster.nodes.values():
        for address in node.internal_ips:
            users.setdefault(address, []).append(node)
    reported: set[str] = set()
    for address, nodes in users.items():
        old = next((node.name for node in nodes if not node.ready), "")
        if len(nodes) > 1 and old and old not in reported:
            reported.add(old)
            others = some(node.name for node in nodes if node.name != old)
            yield Check(
                "node-names", "warn", f"Node {old} has the address {address} of {others}: it was renamed",
                f"delete it: kubectl delete node {old}",
            )  # fmt: skip


def _check_strict_arp(hosts: dict[str, HostDocument], kube_proxy: str) -> Iterator[Check]:
    configured = re.search(r"^\s*mode:\s*\"?([a-z]+)", kube_proxy, re.MULTILINE)
    strict = re.search(r"^\s*strictARP:\s*true", kube_proxy, re.MULTILINE) is not None
    modes = {node: host.kube_proxy for node, host in hosts.items()}
    if not any(modes.values()):
        if configured is None:
            yield Check("kube-proxy", "skipped", "kube-proxy's mode is unknown, or there is no kube-proxy")
            return
        modes = dict.fromkeys(modes, configured[1])
    ipvs = sorted(node for node, mode in modes.items() if mode == "ipvs")
    if not ipvs:
        yield Check("kube-proxy", "ok", f"mode {', '.join(sorted(set(modes.values()) - {''}))}")
        return
    loose = [
        node
        for node in ipvs
        if hosts[node].sysctl("all", "arp_ignore") < 1 or hosts[node].sysctl("all", "arp_announce") < 2
    ]
    if loose and not strict:
        yield Check(
            "kube-proxy", "fail",
            f"mode ipvs without strictARP: each of these nodes answers for every VIP: {some(loose)}",
            "set ipvs.strictARP: true in kube-proxy's ConfigMap, and restart kube-proxy: " + SET_STRICT_ARP,
        )  # fmt: skip
    elif loose:
        text = f"strictARP is configured but has no effect yet on {some(loose)}"
        yield Check("kube-proxy", "warn", text, f"restart kube-proxy: {RESTART_PROXIES}")
    else:
        yield Check("kube-proxy", "ok", "mode ipvs with strictARP")


def _check_rp_filter(hosts: dict[str, HostDocument]) -> Iterator[Check]:
    strict: dict[str, str] = {}
    for node, host in hosts.items():
        names = [
            interface.name
            for interface in host.interfaces
            if interface.up and interface.name != "lo" and not _CONTAINER_INTERFACE.match(interface.name)
        ]
        filtered = [
            name
            for name in names
            if max(host.sysctl("all", "rp_filter"), host.sysctl(name, "rp_filter")) == 1
        ]
        if len(names) > 1 and filtered:
            strict[node] = f"{node} ({', '.join(filtered)})"
    if strict:
        yield Check(
            "rp_filter", "warn",
            "the kernel drops packets that arrive on one interface and are answered on another: "
            f"{some(strict.values())}",
            f"let it check addresses, but not interfaces; on {some(strict)}: "
            "sysctl net.ipv4.conf.all.rp_filter=2",
        )  # fmt: skip
    else:
        yield Check("rp_filter", "ok", "no node drops packets because of reverse path filtering")


def _check_clocks(cluster: ClusterState) -> Iterator[Check]:
    skews = {speaker.node: speaker.skew or 0.0 for speaker in cluster.speakers}
    wrong = {node: skew for node, skew in skews.items() if abs(skew) > CLOCK_WARNING}
    for node, skew in wrong.items():
        state: State = "fail" if abs(skew) > CLOCK_FAILURE else "warn"
        text = f"the clock of {node} differs from this machine's by {skew:+.1f} s"
        advice = f"install chrony or systemd-timesyncd on both; on {node}: timedatectl set-ntp true"
        yield Check("clock", state, text, advice)
    if not wrong:
        yield Check("clock", "ok", f"all clocks agree within {CLOCK_WARNING:g} s")


def _check_interfaces(cluster: ClusterState, hosts: dict[str, HostDocument]) -> Iterator[Check]:
    findings: list[Check] = []
    excluded = edit("configmap", cluster.namespace, "metallb-excludel2")
    for node, host in hosts.items():
        if host.exclude_l2_problem:
            text = f"the speaker on {node} cannot start again: {host.exclude_l2_problem}"
            findings.append(Check("interfaces", "fail", text, f"correct its ConfigMap: {excluded}"))
        names = [interface.name for interface in host.interfaces if interface.name != "lo"]
        used = [name for name in names if not any(p.search(name) for p in _compile(host.exclude_l2))]
        container = [name for name in used if _CONTAINER_INTERFACE.match(name)]
        if names and not used:
            text = f"{node} announces on no interface, because all are excluded ({some(names)})"
            findings.append(Check("interfaces", "fail", text, f"correct their ConfigMap: {excluded}"))
        elif container:
            text = f"{node} also announces to its container network ({some(container)})"
            advice = f"exclude these interfaces: {excluded}"
            findings.append(Check("interfaces", "warn", text, advice))
    yield from findings or [Check("interfaces", "ok", "each node announces only on its own networks")]


def _compile(patterns: tuple[str, ...]) -> Iterator[re.Pattern[str]]:
    for text in patterns:
        with suppress(ValueError):  # an older speaker reads the file differently
            yield go_regexp.compile_pattern(text)


def _check_routes(cluster: ClusterState, hosts: dict[str, HostDocument]) -> Iterator[Check]:
    """Find VIPs outside the subnets of the nodes that may announce them in layer 2."""
    lines = [(address, vip) for vip in vip_lines(cluster) if (address := try_parse(vip.address))]
    numbers = sorted(int(address) for address, _ in lines)
    tables: dict[tuple[KernelRoute, ...], list[str]] = {}  # most nodes have the same routes to the VIPs
    for node, host in hosts.items():
        used = (
            KernelRoute(route.network, gateway=route.gateway and "a router")
            for net, route in parse_routes(host.routes)
            if bisect_left(numbers, int(net[0])) < bisect_right(numbers, int(net[-1]))
        )
        if host.routes:
            tables.setdefault(tuple(used), []).append(node)
    unreachable: list[tuple[str, str]] = []
    remote: list[tuple[str, str]] = []
    for table, here in tables.items():
        routes, unnamed = parse_routes(table), {False: {*here}, True: {*here}}
        for address, vip in lines:
            if (route := find_route(address, routes)) is None or route.gateway:
                # a pair for each VIP and one for each node, but not for each combination
                new = sorted(filter(vip.candidates.__contains__, unnamed[route is None]))
                unnamed[route is None].difference_update(new)
                named = new or islice(filter(vip.candidates.__contains__, here), 1)
                (remote if route else unreachable).extend((vip.address, node) for node in named)
    if unreachable:
        vips, nodes = (some(sorted(names)) for names in zip(*unreachable, strict=True))
        have = "have" if "," in nodes else "has"
        yield Check(
            "routes", "fail", f"{nodes} {have} no route back to clients in the subnet of {vips}",
            "use addresses of the nodes' subnet, or give the nodes an address in that of the VIP",
        )  # fmt: skip
    if remote:
        vips, nodes = (some(names) for names in zip(*remote, strict=True))
        yield Check(
            "routes", "warn",
            f"{vips} is in no subnet of {nodes}: replies to clients in the VIP's subnet go through a router, "
            "where a firewall may drop them",
            "use addresses of the nodes' subnet, or give the nodes an address in the VIP's subnet",
        )  # fmt: skip
    if not unreachable and not remote:
        yield Check("routes", "ok", "every VIP is in a subnet of the nodes that may announce it")


def _check_subnet_edges(cluster: ClusterState, hosts: dict[str, HostDocument]) -> Iterator[Check]:
    """Find VIPs and pool addresses that are the network, broadcast or anycast address of a node's subnet."""
    subnets = {
        network
        for host in hosts.values()
        for network, route in parse_routes(host.routes)
        if not route.gateway and not _CONTAINER_INTERFACE.match(route.interface)
    }
    index = pool_index(cluster)
    findings: list[Check] = []
    for subnet in sorted(subnets, key=str):
        for edge in (subnet.network_address, subnet.broadcast_address):
            mistake = subnet_edge(edge, [subnet])
            pool = index.locate(edge) if index else None
            if mistake and (services := cluster.vips.get(str(edge))):
                text = f"{some(services)}: {mistake}"
                advice = f"request another address: {edit_service(services[0])}"
                findings.append(Check("subnets", "fail", text, advice))
            elif mistake and pool:
                advice = f"remove {edge} from it: {edit('ipaddresspool', cluster.namespace, pool.name)}"
                findings.append(Check("subnets", "warn", f"pool {pool.name}: {mistake}", advice))
    yield from findings or [Check("subnets", "ok", "no VIP has a special meaning in its subnet")]


def _check_realtime(hosts: dict[str, HostDocument]) -> Iterator[Check]:
    refused = sorted(node for node, host in hosts.items() if host.realtime_refused)
    if refused:
        yield Check(
            "realtime", "warn", f"the speaker has no real-time priority on {some(refused)}",
            "give the speaker CAP_SYS_NICE; if it has it, the kernel gives pods none "
            "(CONFIG_RT_GROUP_SCHED), and a larger CPU request helps on a busy node",
        )  # fmt: skip
    else:
        yield Check("realtime", "ok", "no speaker was refused real-time priority")
