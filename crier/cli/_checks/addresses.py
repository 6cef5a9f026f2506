"""Checks that each Service has an address, and that exactly one host uses each address."""

from __future__ import annotations

from collections.abc import Iterator

from crier.cli._checks.result import Check, some
from crier.inspect.cluster import ClusterState
from crier.inspect.health import DUPLICATES, Cause, free_address, other_host
from crier.inspect.overwritten import REMEDY, find_overwritten
from crier.inspect.problems import pending_services
from crier.inspect.vips import VipLine, pool_index, vip_lines
from crier.kube.model.annotations import ALLOW_SHARED_IP, PREFIX
from crier.kube.model.common_mistakes import shared_across_namespaces
from crier.kube.model.node_addresses import find_node_addresses
from crier.kube.model.pool import SHARE_ACROSS_NAMESPACES
from crier.ops.remedies import edit_service


def check_addresses(cluster: ClusterState) -> Iterator[Check]:
    if "services" in cluster.gaps:
        yield Check("services", "skipped", f"Services could not be read: {cluster.gaps['services']}")
        return
    pending = [Check("services", "fail", str(each), each.remedy) for each in pending_services(cluster)]
    yield from pending or [Check("services", "ok", "every Service of type LoadBalancer has an address")]
    vips = vip_lines(cluster)
    found = [*_check_answers(vips), *_check_other_hosts(cluster, vips)]
    found += [*_check_pools(cluster), *_check_unshared(cluster)]
    if not cluster.documents:
        found.append(Check(DUPLICATES, "skipped", "no speaker reported other hosts on the LAN"))
    yield from found
    if not any(check.name == DUPLICATES for check in found):
        yield Check(DUPLICATES, "ok", "no address is used twice")
    yield from _check_sharing(cluster)
    yield from _check_other_load_balancers(cluster)


def _check_answers(vips: tuple[VipLine, ...]) -> Iterator[Check]:
    """Report each cause for which addresses do not work, with the remedy."""
    causes: dict[Cause, list[VipLine]] = {}
    for vip in vips:
        if vip.cause is not None and vip.health not in ("moving", "unknown"):
            causes.setdefault(vip.cause, []).append(vip)
    for cause, found in causes.items():
        why = found[0].note if len(found) == 1 else f"{cause.about}: {cause.text}".removeprefix(": ")
        name = DUPLICATES if cause.check == DUPLICATES else "answers"
        yield Check(name, "fail", f"{some(vip.address for vip in found)}: {why}", cause.remedy)
    if unknown := [vip.address for vip in vips if vip.health == "unknown"]:
        yield Check("answers", "skipped", f"nothing shows whether {some(unknown)} works")
    elif vips and not causes:
        yield Check("answers", "ok", "every address is answered by its owner alone")


def _check_other_hosts(cluster: ClusterState, vips: tuple[VipLine, ...]) -> Iterator[Check]:
    """Find the hosts that answer for VIPs, and that `_check_answers` does not name.

    The health of a VIP has only one cause, and it changes only after the second query with a wrong answer.
    """
    causes = {vip.address: vip.cause for vip in vips}
    nodes, routers = cluster.macs, cluster.routers  # speakers without gossip know no names of nodes
    hosts: dict[Cause, list[str]] = {}
    for document in cluster.documents.values():
        for vip in document.vips:
            for mac in (vip.claimed_by, *vip.answered_by):
                if ":" in mac and mac not in nodes:
                    host = other_host(mac, routers)
                    if vip.address in causes and causes[vip.address] != host:
                        hosts.setdefault(host, []).append(vip.address)
    for host, addresses in hosts.items():
        yield Check(DUPLICATES, "fail", f"{some(addresses)}: {host.about}: {host.text}", host.remedy)


def _check_pools(cluster: ClusterState) -> Iterator[Check]:
    """Find addresses in pools that a node has, too.  Those of Services are among the answers."""
    index, vips = pool_index(cluster), cluster.vips
    for address, holder in find_node_addresses(cluster.nodes.values(), cluster.node_records).items():
        pool = index.containing(address)
        if pool is not None and str(address) not in vips:
            text = f"{address} of pool {pool.name} is also an address of {holder}"
            yield Check(DUPLICATES, "fail", text, free_address(str(address), holder, cluster.namespace))


def _check_unshared(cluster: ClusterState) -> Iterator[Check]:
    for address, keys in sorted(cluster.vips.items()):
        sharing_keys = {cluster.services[key].annotation(ALLOW_SHARED_IP) for key in keys}
        if len(keys) > 1 and (len(sharing_keys) > 1 or "" in sharing_keys):
            yield Check(
                "duplicates", "fail", f"{some(keys)} have the address {address} but do not share it",
                f"give both the same annotation {PREFIX}{ALLOW_SHARED_IP}, or this one another address: "
                f"{edit_service(keys[-1])}",
            )  # fmt: skip


def _check_sharing(cluster: ClusterState) -> Iterator[Check]:
    for address, keys in shared_across_namespaces(cluster.services.values()).items():
        yield Check(
            "sharing", "warn", f"Services of several namespaces share {address}: {some(keys)}",
            f'if this is not intended, annotate the pool with {SHARE_ACROSS_NAMESPACES}: "false"',
        )  # fmt: skip


def _check_other_load_balancers(cluster: ClusterState) -> Iterator[Check]:
    """Find Services whose status another program replaces, too, so that kube-proxy loses the addresses."""
    for key, text in sorted(find_overwritten(cluster, pool_index(cluster)).items()):
        yield Check("other-load-balancer", "fail", f"{key}: {text}", REMEDY)
