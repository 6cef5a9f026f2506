"""Runs the checks of `crier doctor` that do not depend on the user.  `status` and `why` run them, too."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import msgspec
import trio

from crier.cli._checks import Check, check_cluster
from crier.cli._checks.gossip import check_gossip
from crier.cli._checks.network_policies import NetworkPolicy, check_network_policies
from crier.cli._cluster import ask_all
from crier.cli._command import Command
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import HostDocument
from crier.kube import resources
from crier.kube.errors import ApiError, Forbidden, NotFound
from crier.kube.model.errors import DecodeError
from crier.kube.model.wire import decode_meta

CONFIGURATION: Final = (
    resources.IP_ADDRESS_POOLS, resources.L2_ADVERTISEMENTS, resources.BGP_ADVERTISEMENTS,
    resources.BGP_PEERS, resources.BFD_PROFILES, resources.COMMUNITIES,
)  # fmt: skip
EXAMINED: Final = frozenset(
    {
        "gossip", "gossip-key", "gossip-path", "gossip-tcp", "gossip-udp", "mtu", "kube-proxy", "rp_filter",
        "clock", "pressure", "node-names", "network-policy", "subnets", "other-load-balancer",
        "namespace", "annotations",
    }
)  # fmt: skip
"""The checks of `crier doctor` whose findings are problems.  The others only give advice, or the overview
finds the same."""
PATHS: Final = frozenset({"gossip", "gossip-key", "gossip-path", "gossip-tcp", "gossip-udp", "mtu"})
"""Checks that need answers of other nodes."""


def is_problem(check: Check) -> bool:
    is_worse = check.name in ("routes", "speakers") and check.state == "fail"
    return is_worse or (check.name in EXAMINED and check.state in ("fail", "warn"))


async def examine_cluster(command: Command, cluster: ClusterState) -> list[Check]:
    """Run the checks that do not depend on the user.  `cluster` must have been read with `host=True`.

    A node that does not answer another one is a problem only after the second time.  A busy one answers late.
    """
    checks: list[Check] = []

    async def read() -> None:
        checks.extend(check_cluster(cluster, await _read_kube_proxy(command)))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(read)
        nursery.start_soon(_check_other_namespaces, command, checks)
        nursery.start_soon(_examine_network_policies, command, cluster, checks)
    failed = {check.name for check in checks if is_problem(check)}
    if failed & PATHS:
        again = check_gossip(await _ask_hosts_again(command, cluster))
        checks = [check for check in checks if check.name not in PATHS]
        checks += (check for check in again if check.name in failed or not is_problem(check))
    return checks


async def _ask_hosts_again(command: Command, cluster: ClusterState) -> ClusterState:
    """Let the speakers that have answered test their connections to the others again."""
    asked = [speaker for speaker in cluster.speakers if speaker.host]
    found, _ = await ask_all(command, asked, "/host", HostDocument)
    speakers = (replace(each, host=found.get(each.node, each.host)) for each in cluster.speakers)
    return replace(cluster, speakers=tuple(speakers))


def names_any(text: str, names: Iterable[str]) -> bool:
    """Return whether a text names one of these nodes, addresses or Services."""
    words = "|".join(map(re.escape, filter(None, names)))
    return bool(words and re.search(rf"(?<![\w.:-])(?:{words})(?![\w-]|[.:]\w)", text))


def find_problems(checks: Iterable[Check]) -> Iterable[Check]:
    """Return the checks that have found a problem.  A closed port is one, although two checks find it."""
    found: dict[str, Check] = {}
    for check in checks:
        if is_problem(check):
            found.setdefault(check.text, check)
    return found.values()


def find_about(checks: Iterable[Check], names: Iterable[str]) -> Iterator[Check]:
    """Yield the problems that name one of these nodes, addresses or Services."""
    wanted = tuple(names)
    return (check for check in find_problems(checks) if names_any(check.text, wanted))


async def _check_other_namespaces(command: Command, checks: list[Check]) -> None:
    """Find configuration objects that Crier ignores, because they are not in Crier's namespace."""
    ours = command.namespace
    ignored: list[Check] = []
    for resource in CONFIGURATION:
        try:
            async for page in command.api.list_pages(resource):
                for item in page.items:
                    meta = decode_meta(item)
                    if meta.namespace != ours:
                        which = f"{resource.kind} {meta.namespace}/{meta.name}"
                        text = f"Crier ignores {which}, because it is not in Crier's namespace {ours}"
                        advice = f"create it in {ours}; or, if Crier runs in {meta.namespace}, use -n"
                        ignored.append(Check("namespace", "warn", text, advice))
        except Forbidden:
            text = f"you may not list {resource.plural} of all namespaces"
            checks.append(Check("namespace", "skipped", text))
            return
        except NotFound:
            continue  # the check `crds` reports it
    checks += ignored or [Check("namespace", "ok", "all configuration is in Crier's namespace")]


async def _examine_network_policies(command: Command, cluster: ClusterState, checks: list[Check]) -> None:
    policies: list[NetworkPolicy] = []
    try:
        async for page in command.api.list_pages(resources.NETWORK_POLICIES):
            for item in page.items:
                with suppress(DecodeError):  # no problem of Crier's
                    policies.append(NetworkPolicy.decode(bytes(item)))
    except Forbidden:
        checks.append(
            Check("network-policy", "skipped", "you may not list networkpolicies of all namespaces")
        )
    except NotFound:
        return
    else:
        checks.extend(check_network_policies(cluster, policies))


async def _read_kube_proxy(command: Command) -> str:
    """Return kube-proxy's configuration file as kubeadm stores it; "" if it cannot be read."""
    try:
        data = await command.api.get(resources.CONFIG_MAPS, "kube-proxy", namespace="kube-system")
    except ApiError:
        return ""
    files = msgspec.json.decode(data, type=dict[str, Any]).get("data")
    return str(files.get("config.conf", "")) if isinstance(files, dict) else ""
