"""Checks the nodes themselves: kube-proxy's ARP settings, rp_filter, clocks, interfaces and routes.

Each speaker (Crier's pod on a node) reports these in its `/host` document, which `survey.cluster.hosts` has
by node. Each function with `@check` is one check of `crier doctor`, and yields a finding for each fault.  A
VIP is an address of a Service; in layer 2, its candidates are the nodes that may own it.

`survey.cluster.documents` has each speaker's other report, `/status`, which describes the speaker's own
state. `@check` takes the check's printed name, the text to print if it finds nothing (`ok`), and the inputs
without which it is skipped (`needs`).

A finding's `grade` says how sure its cause is: `seen` (it was observed), `follows` (the configuration proves
it) or `possible` (only a symptom was observed).  `explains` names the symptoms, found by other checks, that
the fault causes.

With symmetric routing, the pool annotation `crier.dev/gateways` names a router and its subnet.  Nodes then
send the replies from the pool's VIPs to that router, even without an address or route in that subnet.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_network
from typing import Final

from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.checks.vip.unannounced import add_command
from crier.diagnosis.finding import Finding, Symptom, merge_findings, named
from crier.diagnosis.observer import try_parse
from crier.diagnosis.obstacles import USE_NODE_SUBNET, Fix
from crier.diagnosis.scales import Severity
from crier.diagnosis.vips import VipLine
from crier.inspect.speaker_documents import HostDocument, KernelRoute
from crier.kube.model.addresses import Network
from crier.ops.remedies import Remedy, edit, edit_service, kubectl, shell
from crier.ops.settings import go_regexp
from crier.ops.subnet_edge import subnet_edge
from crier.ops.text import some
from crier.policy.network_policy import is_within

_CONTAINER_INTERFACE: Final = re.compile(
    r"^(docker|cbr|dummy|virbr|lxcbr|veth|cali|tunl|flannel|kube-ipvs|cni|nodelocaldns|lxc)"
)
"""Names of interfaces that container networks create.  VIPs should not be announced there."""
RESTART_PROXIES: Final = kubectl("kube-system", "rollout", "restart", "daemonset", "kube-proxy")
SET_STRICT_ARP: Final = (
    "kubectl -n kube-system get configmap kube-proxy -o yaml | sed 's/strictARP: false/strictARP: true/' "
    f"| kubectl apply -f - && {RESTART_PROXIES}"
)
RP_FILTER_COUNTER: Final = "TcpExtIPReversePathFilter"
MAX_CLOCK_SKEW: Final = 1.0
"""Seconds by which a node's clock may differ from this machine's without a warning."""
FATAL_CLOCK_SKEW: Final = 30.0
"""Seconds of difference above which the warning becomes an error."""


@check("nodes")
def unreported(survey: Survey) -> Iterator[Finding]:
    """Report speakers that returned their `/status`, but not their `/host`."""
    next_step = Remedy("check again with a longer timeout", shell("crier", "doctor", "--timeout", "30"))
    causes = "the speaker waits for gossip ports that do not answer", "its node is busy"
    late = (
        (
            each.node,
            Finding(
                "hint", f"did not report its settings: {why}", next_step, grade="possible", causes=causes
            ),
        )
        for each in survey.cluster.speakers
        if (why := each.host_error)
    )
    yield from merge_findings("Node", late)
    if why := survey.why_missing("hosts"):
        yield Finding("skipped", why)


@check("kube-proxy", needs=["hosts"])
def strict_arp(survey: Survey) -> Iterator[Finding]:
    """Report kube-proxy in IPVS mode without strictARP, with which every node replies to ARP for
    every VIP.
    """
    modes = {
        node: mode for node, host in survey.cluster.hosts.items() if (mode := _find_proxy_mode(survey, host))
    }
    not_strict = _find_without_strict_arp(survey)
    subjects, explains = named("Node", *not_strict), Symptom.SECOND_RESPONDER
    distribution = survey.cluster.distribution
    if not modes:
        yield Finding("ok", "no speaker has found kube-proxy on its node; a network plugin may do its work")
    elif not not_strict:
        yield Finding("ok", f"mode {some(sorted(modes.values()))}")
    elif survey.cluster.bgp_advertisements and not survey.cluster.l2_advertisements:
        yield Finding("ok", "mode ipvs without strictARP, which only layer 2 needs")
    elif survey.cluster.surroundings.strict_arp:
        text = f"strictARP is configured but has no effect yet on {some(not_strict)}"
        remedy = Remedy("restart kube-proxy", RESTART_PROXIES)
        yield Finding("warning", text, remedy, subjects, grade="seen", explains=explains)
    else:
        text = f"mode ipvs without strictARP: each of these nodes answers for every VIP: {some(not_strict)}"
        remedy = Remedy("set ipvs.strictARP: true in kube-proxy's ConfigMap, and restart it", SET_STRICT_ARP)
        if distribution.set_strict_arp:
            remedy = Remedy(distribution.set_strict_arp)
        yield Finding("error", text, remedy, subjects, grade="seen", explains=explains)


def _find_without_strict_arp(survey: Survey) -> list[str]:
    """Return the nodes whose kernel replies to ARP for every VIP, because IPVS mode puts all on an
    interface.
    """
    return sorted(
        node
        for node, host in survey.cluster.hosts.items()
        if _find_proxy_mode(survey, host) == "ipvs" and not _has_strict_arp(host)
    )


def _find_proxy_mode(survey: Survey, host: HostDocument) -> str:
    """Return the mode of a node's kube-proxy.

    The ConfigMap alone proves nothing: it can outlive kube-proxy.
    """
    has_ipvs = any(interface.name == "kube-ipvs0" for interface in host.interfaces)
    is_configured = survey.cluster.surroundings.proxy_mode == "ipvs"
    return host.kube_proxy or ("ipvs" if has_ipvs and is_configured else "")


def _has_strict_arp(host: HostDocument) -> bool:
    """Return whether the node has the two sysctls that kube-proxy's strictARP sets."""
    return host.sysctl("all", "arp_ignore") >= 1 and host.sysctl("all", "arp_announce") >= 2


@check("rp_filter", ok="no node drops packets because of reverse path filtering", needs=["hosts"])
def rp_filter(survey: Survey) -> Iterator[Finding]:
    """Report strict reverse path filtering on nodes with several networks, unless it has dropped no
    packet.
    """
    dropping: dict[str, str] = {}
    without_counter: dict[str, str] = {}
    with_symmetric_routing = {
        node
        for node, document in survey.cluster.documents.items()
        if any(each.state == "active" for each in document.gateways)
    }
    for node, host in survey.cluster.hosts.items():
        # `rp_filter_drops` is None if the speaker is too old to report the kernel's counter.
        if host.rp_filter_drops != 0 and (names := _find_strict_interfaces(host)):
            (dropping if host.rp_filter_drops else without_counter)[node] = f"{node} ({', '.join(names)})"
    what = "packets with an asymmetric return path"
    if dropping:
        # The kernel's counter is never reset.  On a node with symmetric routing, the drops may date from
        # before `crier.dev/gateways` was set, so they only give a hint.
        may_be_old_drops = dropping.keys() <= with_symmetric_routing
        words = (
            "if this is client traffic, use loose mode (an interface without an address needs "
            f"rp_filter=0); on {some(dropping)}"
        )
        yield Finding(
            "hint" if may_be_old_drops else "warning",
            f"the kernel {'has dropped' if may_be_old_drops else 'drops'} {what}: {some(dropping.values())}",
            Remedy(words, shell("sysctl", "net.ipv4.conf.all.rp_filter=2")),
            named("Node", *dropping),
            grade="seen",
            evidence=f"{sum(survey.cluster.hosts[node].rp_filter_drops or 0 for node in dropping)} so far",
            explains=Symptom.NONE if may_be_old_drops else Symptom.CLIENTS_FAIL,
        )
    if without_counter:
        yield Finding(
            "warning",
            f"rp_filter would drop {what}: {some(without_counter.values())}",
            Remedy(
                f"see whether it does; on {some(without_counter)}", shell("nstat", "-asz", RP_FILTER_COUNTER)
            ),
            named("Node", *without_counter),
            grade="possible",
            explains=Symptom.CLIENTS_FAIL,
        )


def _find_strict_interfaces(host: HostDocument) -> list[str]:
    """Return the interfaces with a strict reverse path filter, if the node has several networks."""
    names = [
        interface.name
        for interface in host.interfaces
        if interface.up and interface.name != "lo" and not _CONTAINER_INTERFACE.match(interface.name)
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
    set_ntp = shell("timedatectl", "set-ntp", "true")
    all_differ = len(wrong) == len(skews) > 1
    if all_differ and max(wrong.values()) - min(wrong.values()) <= MAX_CLOCK_SKEW:
        text = f"the nodes' clocks agree, but differ from this machine's by {min(wrong.values()):+.1f} s"
        yield Finding("note", text, grade="seen")
        return
    for node, skew in wrong.items():
        text = f"the clock of {node} differs from this machine's by {skew:+.1f} s"
        remedy = Remedy(f"install chrony or systemd-timesyncd on both; on {node}", set_ntp)
        severity: Severity = "error" if abs(skew) > FATAL_CLOCK_SKEW else "warning"
        yield Finding(severity, text, remedy, named("Node", node), grade="seen")


@check("interfaces", ok="each node announces only on its own networks", needs=["hosts"])
def interfaces(survey: Survey) -> Iterator[Finding]:
    """Report an invalid list of excluded interfaces, or one that excludes all, or not the container
    networks.
    """
    remedy = Remedy("correct its ConfigMap", edit("configmap", survey.cluster.namespace, "metallb-excludel2"))
    found = []
    for node, host in survey.cluster.hosts.items():
        if why := host.exclude_l2_problem:
            found.append(
                (node, Finding("error", f"the speaker cannot start again: {why}", remedy, grade="seen"))
            )
        names = [interface.name for interface in host.interfaces if interface.name != "lo"]
        excluded = list(_compile(host.exclude_l2))
        used = [name for name in names if not any(pattern.search(name) for pattern in excluded)]
        if names and not used:
            text = f"announces on no interface, because all are excluded ({some(names)})"
            found.append(
                (node, Finding("error", text, remedy, grade="follows", explains=Symptom.NO_ARP_REPLY))
            )
        elif container := list(filter(_CONTAINER_INTERFACE.match, used)):
            text = f"also announces to its container network ({some(container)}), which is not excluded"
            found.append((node, Finding("hint", text, remedy, grade="follows")))
    return merge_findings("Node", found)


def _compile(patterns: tuple[str, ...]) -> Iterator[re.Pattern[str]]:
    for text in patterns:
        with suppress(ValueError):  # an older speaker reads the file differently
            yield go_regexp.compile_pattern(text)


def _read_routes(survey: Survey) -> dict[Network, dict[str, KernelRoute]]:
    """Return the route of each node to each network.

    Routes to a single address are left out, because kube-proxy and dummy interfaces create one to the VIP.
    """
    texts: dict[str, dict[str, KernelRoute]] = {}
    for node, host in survey.cluster.hosts.items():
        for route in host.routes:
            texts.setdefault(route.network, {}).setdefault(node, route)
    networks = {}
    for text, routes in texts.items():
        with suppress(ValueError):
            networks[ip_network(text)] = routes
    return {network: routes for network, routes in networks.items() if network.num_addresses > 1}


@check("routes", ok="every VIP is in a subnet of the nodes that may announce it", needs=["hosts"])
def routes_back(survey: Survey) -> Iterator[Finding]:
    """Report layer 2 VIPs whose subnet a candidate node reaches only through a router, or not at all."""
    # A VIP in the subnet of a symmetric routing gateway needs no route in the main table.
    subnets = survey.cluster.gateway_subnets
    in_layer2 = [vip for vip in survey.vips if vip.candidates and not is_within(vip.address, subnets)]
    for best_routes, vips in _group_by_routes(survey, in_layer2):
        # First, the nodes without any route to these VIPs.  A node that reports no routes at all is unknown.
        others = (
            (node, host)
            for node, host in survey.cluster.hosts.items()
            if host.routes and node not in best_routes
        )
        nodes_without_route = [node for node, host in others if not _has_host_route(survey, host, vips[0])]
        nodes_without_route = [node for node in nodes_without_route if not _cannot_serve(survey, node, vips)]
        where, found = _find_affected(vips, nodes_without_route)
        if found:
            yield _explain_no_route(where, found)
        # Second, the nodes whose best route to these VIPs goes through a router.
        where, found = _find_affected(vips, [node for node, route in best_routes.items() if route.gateway])
        if found:
            text = (
                f"{some(found)} is in no subnet of {some(where)}: a router needs an on-link route for it, "
                "and replies to clients in its subnet go through a router, where a firewall may drop them"
            )
            subjects = named("Address", *found)
            yield Finding(
                "hint",
                text,
                Remedy(USE_NODE_SUBNET),
                subjects,
                grade="follows",
                explains=Symptom.CLIENTS_FAIL,
            )


def _cannot_serve(survey: Survey, node: str, vips: Sequence[VipLine]) -> bool:
    """Return whether a node reports that it cannot serve these VIPs, and owns none.

    Such a node gets no traffic for them, so it needs no route.  A speaker reports one fault for each network,
    and names only one of the affected VIPs in it.
    """
    document = survey.cluster.documents.get(node)
    if document is None or not document.cannot_serve:
        return False
    vips_in_faults = {fault.address for fault in document.cannot_serve}
    return any(vip.address in vips_in_faults for vip in vips) and all(vip.owner != node for vip in vips)


def _has_host_route(survey: Survey, host: HostDocument, vip: VipLine) -> bool:
    """Return whether a node has a route to an address in the VIP's /24 or /64, such as a client or router.

    A route to a VIP does not count, because kube-proxy and dummy interfaces create such routes.
    """
    vip_subnet = [f"{vip.address}/{64 if ':' in vip.address else 24}"]
    targets = (route.network.partition("/")[0] for route in host.routes)
    near = {target for target in targets if is_within(target, vip_subnet)}
    return bool(near) and not near <= {each.address for each in survey.vips}


def _group_by_routes(
    survey: Survey, vips: Sequence[VipLine]
) -> Iterator[tuple[Mapping[str, KernelRoute], list[VipLine]]]:
    """Group the VIPs that match the same routes.  Yield each node's longest match, and the group's VIPs."""
    routes = _read_routes(survey) if vips else {}
    lengths = sorted({network.prefixlen for network in routes})
    groups: dict[tuple[Network, ...], list[VipLine]] = {}
    for vip in vips:
        if address := try_parse(vip.address):
            supernets = (ip_network((address, n), strict=False) for n in lengths if n < address.max_prefixlen)
            groups.setdefault(tuple(filter(routes.get, supernets)), []).append(vip)
    for networks, group in groups.items():
        # `networks` is sorted by prefix length, so a node's longest match overwrites its shorter ones.
        yield {node: route for network in networks for node, route in routes[network].items()}, group


def _find_affected(vips: Sequence[VipLine], nodes: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return those of `nodes` that may announce the VIPs, and the addresses that they may announce."""
    # Test all nodes against the first VIP, and all VIPs against the first node.  All pairs would take too
    # long.
    where = sorted(filter(vips[0].candidates.__contains__, nodes))
    affected = {*nodes}
    found = [vip.address for vip in vips if vip.owner in affected or (where and where[0] in vip.candidates)]
    return where or sorted(affected & {vip.owner for vip in vips}), found


def _explain_no_route(nodes: Sequence[str], addresses: Sequence[str]) -> Finding:
    """Return the finding for nodes without a route to the VIPs' subnet.

    It is only a guess: speakers report only the main routing table, and the clients' addresses are unknown.
    """
    have = "have" if nodes[1:] else "has"
    text = f"{some(nodes)} {have} no route back to clients in the subnet of {some(addresses)}"
    return Finding(
        "warning",
        f"{text}, unless it is in another routing table",
        Remedy(
            f"look for a route to your clients; on {nodes[0]}", shell("ip", "route", "show", "table", "all")
        ),
        named("Address", *addresses),
        grade="possible",
        causes=("the pool is in no subnet of the nodes",),
        explains=Symptom.VIP_UNREACHABLE,
    )


@check("routed-subnet", needs=["hosts"])
def routed_on_the_lan(survey: Survey) -> Iterator[Finding]:
    """Report VIPs that only BGP announces, although they are in a subnet of the nodes, where hosts
    use ARP.
    """
    # With IPVS and without strictARP, the nodes' kernels reply to ARP for every VIP, so the hosts do get a
    # reply.
    if _find_without_strict_arp(survey):
        return
    for best_routes, vips in _group_by_routes(
        survey, [vip for vip in survey.vips if vip.protocols == ("bgp",)]
    ):
        subnets = [
            route.network
            for route in best_routes.values()
            if not (
                route.gateway or route.network.endswith("/0") or _CONTAINER_INTERFACE.match(route.interface)
            )
        ]
        if subnets:
            addresses = [vip.address for vip in vips]
            yield Finding(
                "warning",
                f"only BGP announces {some(addresses)}, but hosts in {subnets[0]} ask for it with "
                f"{'NDP' if ':' in subnets[0] else 'ARP'}, and no node answers",
                # The command creates an L2Advertisement for the pool.  "": for no Service in particular.
                add_command(Fix.ADVERTISE, "", vips[0].pool, survey.cluster.namespace),
                named("Address", *addresses),
                grade="follows",
                explains=Symptom.CLIENTS_FAIL | Symptom.NO_ARP_REPLY,
            )


@check("subnets", ok="no VIP has a special meaning in its subnet", needs=["hosts"])
def subnet_edges(survey: Survey) -> Iterator[Finding]:
    """Find VIPs and pool addresses that are the network, broadcast or anycast address of a node's subnet."""
    vips = survey.cluster.vips
    for subnet, routes in _read_routes(survey).items():
        # Only subnets to which a node is attached count, and no container networks.
        if all(route.gateway or _CONTAINER_INTERFACE.match(route.interface) for route in routes.values()):
            continue
        for edge in (subnet.network_address, subnet.broadcast_address):
            # This is the warning text, or "" if the address is usable.
            mistake = subnet_edge(edge, [subnet])
            if mistake and (services := vips.get(str(edge))):
                remedy = Remedy("request another address", edit_service(services[0]))
                subjects = named("Address", str(edge))
                yield Finding(
                    "error",
                    mistake,
                    remedy,
                    subjects,
                    grade="follows",
                    about=some(services),
                    explains=Symptom.VIP_UNREACHABLE,
                )
            elif mistake and (pool := survey.pool_index.locate(edge)):
                remedy = Remedy(
                    f"remove {edge} from it", edit("ipaddresspool", survey.cluster.namespace, pool.name)
                )
                yield Finding("warning", mistake, remedy, grade="follows", about=f"pool {pool.name}")


@check("realtime", ok="no speaker was refused real-time priority", needs=["hosts"])
def realtime(survey: Survey) -> Iterator[Finding]:
    """Report speakers to which the kernel has refused real-time scheduling priority."""
    remedy = Remedy(
        "give the speaker CAP_SYS_NICE; if it has it, the kernel gives pods none (CONFIG_RT_GROUP_SCHED), "
        "and a larger CPU request helps on a busy node"
    )
    hint = Finding("hint", "the speaker has no real-time priority", remedy, grade="seen")
    return merge_findings(
        "Node", ((node, hint) for node, host in survey.cluster.hosts.items() if host.realtime_refused)
    )
