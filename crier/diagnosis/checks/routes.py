"""Checks that the VIPs fit the subnets and routes of the nodes.

For example, a pool has 198.51.100.0/28, but the nodes are in 192.0.2.0/24 and have no default route.  A node
then replies to ARP for 198.51.100.1, but cannot send a packet back to a client in that subnet.

Each function with `@check` is one check of `crier doctor`, and yields a finding for each fault.  `ok` is its
text for success, and `needs=["hosts"]` skips it if no speaker has reported.  `cluster.host_reports` has each
node's main routing table, which its speaker reports.  In layer 2, a VIP's candidates are the nodes that may
announce it, and its owner is the one that does.

A finding's `grade` says how sure its cause is: `follows` (the configuration proves it) or `possible` (it is a
guess).  `explains` names the symptoms, found by other checks, that the fault causes.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_network

from crier.diagnosis.checks.hosts import CONTAINER_INTERFACE, find_without_strict_arp
from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.checks.vip.unannounced import remedy_for_fix
from crier.diagnosis.finding import Finding, Symptom, make_subjects
from crier.diagnosis.observer import parse_address_or_none
from crier.diagnosis.vips import VipLine
from crier.documents.obstacles import USE_NODE_SUBNET, Fix
from crier.documents.speaker_documents import HostDocument, KernelRoute
from crier.kube.model.addresses import Network
from crier.ops.remedies import Remedy, edit_service, node_remedy
from crier.ops.subnet_edge import explain_reserved_address
from crier.ops.text import short_list
from crier.policy.network_policy import is_within


def _read_routes(survey: Survey) -> dict[Network, dict[str, KernelRoute]]:
    """Return the route of each node to each network.

    Routes to a single address are left out, because kube-proxy and dummy interfaces create one to the VIP.
    """
    texts: dict[str, dict[str, KernelRoute]] = {}
    for node, host in survey.cluster.host_reports.items():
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
    # A pool's annotation `crier.dev/gateways` can name a router for its replies.  A VIP in that router's
    # subnet needs no route in the main table.
    subnets = survey.cluster.gateway_subnets
    in_layer2 = [vip for vip in survey.vips if vip.candidates and not is_within(vip.address, subnets)]
    # Clients reach a VIP that BGP announces too by its route, so it needs no subnet.
    in_layer2 = [vip for vip in in_layer2 if "bgp" not in vip.protocols]
    for best_routes, vips in _group_by_routes(survey, in_layer2):
        nodes, addresses = _find_affected(vips, _find_nodes_without_route(survey, vips, best_routes))
        if addresses:
            yield _explain_no_route(nodes, addresses)
        behind_router = [node for node, route in best_routes.items() if route.gateway]
        nodes, addresses = _find_affected(vips, behind_router)
        if addresses:
            yield _explain_other_subnet(nodes, addresses)


def _find_nodes_without_route(
    survey: Survey, vips: Sequence[VipLine], with_route: Container[str]
) -> list[str]:
    """Return the nodes that would need a route to the subnet of these VIPs, and have none."""
    return [
        node
        for node, host in survey.cluster.host_reports.items()
        if host.routes and node not in with_route  # a node that reports no routes at all is unknown
        if not _has_host_route(survey, host, vips[0]) and not _cannot_serve(survey, node, vips)
    ]


def _explain_other_subnet(nodes: Sequence[str], addresses: Sequence[str]) -> Finding:
    text = (
        f"{short_list(addresses)} is in no subnet of {short_list(nodes)}: "
        "a router needs an on-link route for it, "
        "and replies to clients in its subnet go through a router, where a firewall may drop them"
    )
    subjects = make_subjects("Address", *addresses)
    return Finding(
        "hint", text, Remedy(USE_NODE_SUBNET), subjects, grade="follows", explains=Symptom.CLIENTS_FAIL
    )


def _cannot_serve(survey: Survey, node: str, vips: Sequence[VipLine]) -> bool:
    """Return whether a node reports that it cannot serve these VIPs, and owns none.

    Such a node gets no traffic for them, so it needs no route.  A speaker reports one fault for each network,
    and names only one of the affected VIPs in it.
    """
    document = survey.cluster.speaker_reports.get(node)
    if document is None or not document.cannot_serve:
        return False
    vips_in_faults = {fault.address for fault in document.cannot_serve}
    # A VIP outside the focus of `crier why` may be in the same network.
    may_concern = not vips_in_faults.isdisjoint((*survey.cluster.other_vips, *(vip.address for vip in vips)))
    return may_concern and all(vip.owner != node for vip in vips)


def _has_host_route(survey: Survey, host: HostDocument, vip: VipLine) -> bool:
    """Return whether a node has a route to an address in the VIP's /24 or /64, such as a client or router.

    A route to a VIP does not count, because kube-proxy and dummy interfaces create such routes.
    """
    vip_subnet = [f"{vip.address}/{64 if ':' in vip.address else 24}"]
    targets = (route.network.partition("/")[0] for route in host.routes)
    near = {target for target in targets if is_within(target, vip_subnet)}
    return bool(near) and not near <= {*survey.cluster.other_vips, *(each.address for each in survey.vips)}


def _group_by_routes(
    survey: Survey, vips: Sequence[VipLine]
) -> Iterator[tuple[Mapping[str, KernelRoute], list[VipLine]]]:
    """Group the VIPs that match the same routes.  Yield each node's longest match, and the group's VIPs."""
    routes = _read_routes(survey) if vips else {}
    lengths = sorted({network.prefixlen for network in routes})
    groups: dict[tuple[Network, ...], list[VipLine]] = {}
    for vip in vips:
        if address := parse_address_or_none(vip.address):
            supernets = (ip_network((address, n), strict=False) for n in lengths if n < address.max_prefixlen)
            matching = tuple(network for network in supernets if network in routes)
            groups.setdefault(matching, []).append(vip)
    for networks, group in groups.items():
        # `networks` is sorted by prefix length, so a node's longest match overwrites its shorter ones.
        yield {node: route for network in networks for node, route in routes[network].items()}, group


def _find_affected(vips: Sequence[VipLine], nodes: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return those of `nodes` that may announce the VIPs, and the addresses that they may announce."""
    # To test each node against each VIP would take too long in a large cluster.  So the first VIP stands for
    # all VIPs, and then its first candidate for all nodes.  A node that owns a VIP counts in any case.
    candidates = sorted(node for node in nodes if node in vips[0].candidates)
    owners = {vip.owner for vip in vips}.intersection(nodes)
    addresses = [
        vip.address for vip in vips if vip.owner in owners or (candidates and candidates[0] in vip.candidates)
    ]
    return candidates or sorted(owners), addresses


def _explain_no_route(nodes: Sequence[str], addresses: Sequence[str]) -> Finding:
    """Return the finding for nodes without a route to the VIPs' subnet.

    It is only a guess: speakers report only the main routing table, and the clients' addresses are unknown.
    """
    have = "have" if nodes[1:] else "has"
    text = f"{short_list(nodes)} {have} no route back to clients in the subnet of {short_list(addresses)}"
    return Finding(
        "warning",
        text,
        node_remedy("look for a route to your clients", nodes[0], "ip", "route", "show", "table", "all"),
        make_subjects("Address", *addresses),
        grade="possible",
        evidence="only the main routing table was checked",
        causes=("the pool is in no subnet of the nodes",),
        explains=Symptom.VIP_UNREACHABLE,
    )


@check("routed-subnet", needs=["hosts"])
def routed_on_the_lan(survey: Survey) -> Iterator[Finding]:
    """Report VIPs that only BGP announces, although hosts in the nodes' subnet ask for them by ARP."""
    # With IPVS and without strictARP, the nodes' kernels reply to ARP for every VIP, so the hosts do get a
    # reply.
    if find_without_strict_arp(survey):
        return
    only_by_bgp = [vip for vip in survey.vips if vip.protocols == ("bgp",)]
    for best_routes, vips in _group_by_routes(survey, only_by_bgp):
        subnets = [
            route.network
            for route in best_routes.values()
            if _is_lan(route) and not route.network.endswith("/0")
        ]
        if subnets:
            addresses = [vip.address for vip in vips]
            yield Finding(
                "warning",
                f"only BGP announces {short_list(addresses)}, but hosts in {subnets[0]} ask for it with "
                f"{'NDP' if ':' in subnets[0] else 'ARP'}, and no node answers",
                remedy_for_fix(Fix.ADVERTISE, vips[0].pool, survey.cluster.namespace),
                make_subjects("Address", *addresses),
                grade="follows",
                explains=Symptom.CLIENTS_FAIL | Symptom.NO_ARP_REPLY,
            )


@check("routed-pools", needs=["hosts"])
def routed_in_layer2(survey: Survey) -> Iterator[Finding]:
    """Note routed VIPs that an L2Advertisement selects too, as one without `ipAddressPools` does."""
    routed = [vip for vip in survey.vips if vip.candidates and "bgp" in vip.protocols]
    groups = _group_by_routes(survey, routed)
    off_subnet = (vip for routes, vips in groups if not any(map(_is_lan, routes.values())) for vip in vips)
    if pools := {vip.pool for vip in off_subnet}:
        text = (
            f"an L2Advertisement also selects the routed pool {short_list(sorted(pools))}; "
            "that does not help clients, because the pool is in no subnet of the nodes"
        )
        addresses = (vip.address for vip in routed if vip.pool in pools)
        yield Finding("note", text, subjects=make_subjects("Address", *addresses), grade="follows")


@check("subnets", ok="no VIP has a special meaning in its subnet", needs=["hosts"])
def subnet_edges(survey: Survey) -> Iterator[Finding]:
    """Find VIPs and pool addresses that are the network, broadcast or anycast address of a node's subnet."""
    vips = survey.cluster.services_by_vip
    for subnet, routes in _read_routes(survey).items():
        if not any(map(_is_lan, routes.values())):
            continue
        for edge in (subnet.network_address, subnet.broadcast_address):
            mistake = explain_reserved_address(edge, [subnet])
            if mistake and (services := vips.get(str(edge))):
                remedy = Remedy("request another address", edit_service(services[0]))
                subjects = make_subjects("Address", str(edge))
                yield Finding(
                    "error",
                    mistake,
                    remedy,
                    subjects,
                    grade="follows",
                    about=short_list(services),
                    explains=Symptom.VIP_UNREACHABLE,
                )
            # No Service has the address yet, but a pool could allocate it.
            elif mistake and (pool := survey.pool_index.pool_that_may_allocate(edge)):
                remedy = survey.advise_editing("ipaddresspool", pool.name, f"remove {edge} from it")
                yield Finding("warning", mistake, remedy, grade="follows", about=f"pool {pool.name}")


def _is_lan(route: KernelRoute) -> bool:
    """Return whether a node is attached to the route's network, and that is no container network."""
    return not route.gateway and not CONTAINER_INTERFACE.match(route.interface)
