"""Replaces a remedy's command for a node without a shell (Talos) by one for the user's machine."""

from __future__ import annotations

import json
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
    """Return the finding with remedies that its nodes' distribution can follow."""
    if not finding.remedy.node:
        return finding
    remedies = {subject: _adapt(each, [subject.name], cluster) for subject, each in finding.remedies.items()}
    remedy = _adapt(finding.remedy, finding.subject_names("Node"), cluster)
    return replace(finding, remedy=remedy, remedies=remedies)


def _adapt(remedy: Remedy, subjects: Sequence[str], cluster: ClusterState) -> Remedy:
    """Adapt one remedy.  If it names no single node, the command is for the first of `subjects`."""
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
