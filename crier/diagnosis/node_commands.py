"""Replaces a remedy's command that would not work: on a node without a shell, or on a pool from Helm."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from crier.diagnosis.finding import Finding
from crier.inspect.cluster import ClusterState
from crier.kube.model.node import Node
from crier.ops.remedies import Remedy, format_command, kubectl

_ALPINE_PACKAGES: Final[Mapping[str, str]] = {"ip": "iproute2", "nstat": "iproute2", "tracepath": "iputils"}
"""The package of each program, unless it has the program's name."""


def adapt_commands(finding: Finding, cluster: ClusterState) -> Finding:
    """Return the finding with remedies that its nodes' distribution, or its pools' installer, can follow."""
    if not finding.remedy.node and " edit ipaddresspool" not in finding.remedy.command:
        return finding
    remedies = {subject: _adapt(each, [subject.name], cluster) for subject, each in finding.remedies.items()}
    remedy = _adapt(finding.remedy, finding.subject_names("Node"), cluster)
    return replace(finding, remedy=remedy, remedies=remedies)


def _name_helm_value(remedy: Remedy, cluster: ClusterState) -> Remedy:
    """Name the value that a pool comes from, because the next upgrade would undo `kubectl edit`."""
    names = shlex.split(remedy.command)[5:] or sorted(cluster.pools)  # after `kubectl -n NAMESPACE edit KIND`
    charts = [
        cluster.pools[name].labels.get("helm.sh/chart", "") if name in cluster.pools else "" for name in names
    ]
    if not charts or not all(re.match(r"(crier|metallb)-\d", each) for each in charts):
        return remedy
    value = f"ipAddressPools.{names[0]}" if len(names) == 1 else "ipAddressPools"
    return Remedy(f"{remedy.words}; the pool is in the Helm value {value}")


def _adapt(remedy: Remedy, subjects: Sequence[str], cluster: ClusterState) -> Remedy:
    """Adapt one remedy.  If it names no single node, the command is for the first of `subjects`."""
    if " edit ipaddresspool" in remedy.command:
        return _name_helm_value(remedy, cluster)
    known = (cluster.nodes[name] for name in (remedy.node, *subjects) if name in cluster.nodes)
    node = next(known, Node(name="NODE", distribution=cluster.distribution))
    if not remedy.node or node.distribution.has_shell:
        return remedy
    words, where = remedy.words.removesuffix(f"; on {remedy.node}"), f"; for {remedy.node}"
    talosctl = "talosctl", "-n", next(iter(node.internal_ips), node.name)
    program, *arguments = shlex.split(remedy.command)
    match program:
        case "cat":
            command = format_command(*talosctl, "read", *arguments)
        case "sysctl":
            patch = {"machine": {"sysctls": dict(each.split("=") for each in arguments)}}
            command = format_command(*talosctl, "patch", "machineconfig", "-p", json.dumps(patch))
        case "dmesg":
            command = format_command(*talosctl, "dmesg")
        case "timedatectl":
            words, command = "check the time servers of both", format_command(*talosctl, "time")
        case _:
            # The pod has the node's network.  Talos admits privileged pods only in kube-system.
            script = f"apk add -q {_ALPINE_PACKAGES.get(program, program)} && {remedy.command}"
            pod = f"node/{node.name}", "-it", "--profile=sysadmin", "--image=alpine"
            command = kubectl("kube-system", "debug", *pod, "--", "sh", "-c", script)
    return Remedy(words + where, command)
