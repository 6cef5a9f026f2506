"""Checks CRDs, pools, advertisements and annotations."""

from __future__ import annotations

from collections.abc import Iterator

from crier.cli._checks.result import Check, some
from crier.inspect.cluster import ClusterState
from crier.inspect.corrections import correct_mistake, correct_object
from crier.inspect.obstacles import ADVERTISE, ROUTE, advertise
from crier.inspect.overview import pool_lines
from crier.inspect.problems import find_full_pools
from crier.kube.model.advertisement import read_l2_advertisements
from crier.kube.model.common_mistakes import misaligned_cidr, unknown_annotations
from crier.kube.model.pool import PoolIndex, read_pools
from crier.ops.remedies import edit, edit_service


def check_configuration(cluster: ClusterState) -> Iterator[Check]:
    yield from _check_kinds(cluster)
    yield from _check_states(cluster)
    yield from _check_pools(cluster)
    yield from _check_annotations(cluster)


def _check_kinds(cluster: ClusterState) -> Iterator[Check]:
    missing = [plural for plural, reason in cluster.gaps.items() if "CRDs" in reason]
    if missing:
        text = f"the API server does not know {', '.join(missing)}"
        yield Check("crds", "fail", text, "install them: kubectl apply -k manifests/crds")
    else:
        yield Check("crds", "ok", "all CRDs are installed")
    for name, reason in cluster.faults.items():
        yield Check("objects", "fail", f"{name}: {reason}", correct_object(name, cluster))


def _check_states(cluster: ClusterState) -> Iterator[Check]:
    for state in cluster.states:
        if state.problems:
            text, advice = f"{state.name}: {state.problems}", correct_mistake(state.problems, cluster)
            yield Check("configuration", "fail", text, advice)


def _check_pools(cluster: ClusterState) -> Iterator[Check]:
    if {"ipaddresspools", "l2advertisements"} & cluster.gaps.keys():
        yield Check("configuration", "skipped", "pools or advertisements could not be read")
        return
    if not cluster.pools:
        text = "there is no IPAddressPool, so no Service gets an address"
        yield Check("pools", "warn", text, "create an IPAddressPool")
    pools, pool_problems = read_pools(cluster.pools.values())
    advertisements, ad_problems = read_l2_advertisements(cluster.l2_advertisements)
    index = PoolIndex(pools)
    for problem in (*pool_problems, *ad_problems):
        yield Check("configuration", "fail", problem, correct_mistake(problem, cluster))
    if not (pool_problems or ad_problems or any(state.problems for state in cluster.states)):
        count = f"{len(index.pools)} pool{'s' * (len(index.pools) != 1)}"
        yield Check("configuration", "ok", f"{count}, used by controller and speakers")
    for name, pool in sorted(index.pools.items()):
        if not any(ad.selects_pool(pool) for ad in advertisements) and not cluster.bgp_advertisements:
            words, kind = (ROUTE, "BGPAdvertisement") if cluster.peers else (ADVERTISE, "L2Advertisement")
            text = f"no advertisement selects pool {name}, so its addresses are not reachable"
            advice = f"{words}: {advertise(kind, name, cluster.namespace)}"
            yield Check("advertisements", "warn", text, advice)
        for entry in cluster.pools[name].spec.addresses or ():
            if mistake := misaligned_cidr(entry):
                advice = f"correct it: {edit('ipaddresspool', cluster.namespace, name)}"
                yield Check("pools", "warn", f"pool {name}: {mistake}", advice)
    for full in find_full_pools(cluster, pool_lines(cluster)):
        yield Check("pools", "warn", str(full), full.remedy)


def _check_annotations(cluster: ClusterState) -> Iterator[Check]:
    services: dict[str, list[str]] = {}
    for key, service in sorted(cluster.services.items()):
        for mistake in unknown_annotations(service.annotations):
            services.setdefault(mistake, []).append(key)
    for mistake, keys in services.items():
        advice = f"correct or remove the annotation: {edit_service(keys[0])}"
        yield Check("annotations", "warn", f"{some(keys)}: {mistake}", advice)
    for name, node in sorted(cluster.nodes.items()):
        if node.drain_fault:
            yield Check(
                "annotations", "warn", f"node {name}: {node.drain_fault}",
                f"drain it again: crier undrain {name} && crier drain {name}",
            )  # fmt: skip
    if not services and not any(node.drain_fault for node in cluster.nodes.values()):
        yield Check("annotations", "ok", "every annotation for the load balancer is known")
