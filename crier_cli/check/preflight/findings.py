"""Finds what stands in the way of a migration from MetalLB to Crier, for `crier check --cluster`.  No I/O.

Each `check_...` function examines a snapshot of the cluster: its configuration objects, MetalLB's workloads
(the controller Deployment, and the DaemonSet of the speakers, which announce the addresses), and the programs
that manage them.  "The steps" in the messages are the migration script that the command prints, and "the
forecast" is its prediction for the Services.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final, Literal

from allocator.config.validation import validate
from crier.inspect.objects import read_flag_value
from crier.kube.model.annotations import IGNORE_ADVICE
from crier.kube.model.distributions import GUIDE, choose_for_cluster
from crier.kube.model.errors import CONFIGURATION_ERROR
from crier.kube.model.pool import PoolIndex, read_pools
from crier.kube.model.service import Service
from crier.policy.common_mistakes import OLD_CONFIG_MAP, OLD_CONFIG_MAP_FIX, explain_useless_annotations
from crier_cli.check.preflight.helm_values import find_nearest_key
from crier_cli.check.preflight.managers import (
    find_tool,
    find_unsupported_manager,
    list_unknown_editors,
    list_unknown_installers,
)
from crier_cli.check.preflight.snapshot import Snapshot
from crier_cli.check.preflight.workloads import NEWEST, OLDEST, Version, Workload

_FIX_FIELD: Final = "correct the field; docs/reference/settings.md lists the valid values"
_TERRAFORM: Final = ("HashiCorp", "Terraform", "terraform-provider-kubernetes")
"""How the field managers of the Kubernetes provider begin, also with OpenTofu."""


@dataclass(frozen=True, slots=True)
class ClusterFinding:
    """Something that the user must know or do before the migration."""

    severity: Literal["error", "warning"]
    """An `error` can harm a Service or an object of yours, unless you follow `fix`."""
    object: str
    """Kind and name of what it concerns, such as `DaemonSet speaker`."""
    cause: str
    """What stands in the way, or would change."""
    fix: str
    """What to do."""


def check_objects(snapshot: Snapshot, services: Iterable[Service]) -> Iterator[ClusterFinding]:
    """Yield the configuration objects that Crier would refuse or ignore, and annotations without effect."""
    for name, why in snapshot.undecoded.items():
        yield ClusterFinding("error", str(name), why, _FIX_FIELD)
    pools, problems = read_pools(snapshot.configuration.pools)
    for problem in problems:
        yield ClusterFinding("error", f"IPAddressPool {problem.name}", problem.text, _FIX_FIELD)
    for mistake in validate(snapshot.configuration, PoolIndex(pools)):
        title, is_refused = f"{mistake.resource.kind} {mistake.name}", mistake.reason == CONFIGURATION_ERROR
        yield ClusterFinding("error" if is_refused else "warning", title, mistake.text, _FIX_FIELD)
    if snapshot.surroundings.has_old_configuration:  # the ConfigMap of MetalLB 0.12
        yield ClusterFinding(
            "warning" if pools else "error", "ConfigMap config", OLD_CONFIG_MAP, OLD_CONFIG_MAP_FIX
        )
    for name in snapshot.surroundings.misplaced:  # pools, advertisements and peers in other namespaces
        cause = f"like MetalLB, Crier reads only the namespace {snapshot.namespace}"
        yield ClusterFinding(
            "warning", str(name), cause, "move it there, unless another installation uses it"
        )
    for service in services:
        if any(manager.startswith(_TERRAFORM) for manager in service.managers):
            cause = "Terraform manages it, and may show Crier's annotations as a change in every plan"
            yield ClusterFinding("warning", f"Service {service.key}", cause, IGNORE_ADVICE)
        for cause in explain_useless_annotations(service):
            yield ClusterFinding(
                "warning", f"Service {service.key}", cause, "correct or remove the annotation"
            )


def check_address_pools(snapshot: Snapshot) -> Iterator[ClusterFinding]:
    """Yield an error for each AddressPool, a kind of MetalLB that Crier does not read."""
    for name in snapshot.related.address_pools:
        fix = "replace it with an IPAddressPool and an advertisement"
        yield ClusterFinding("error", f"AddressPool {name}", "Crier does not read this kind", fix)


def check_workloads(snapshot: Snapshot, *, has_chart: bool) -> Iterator[ClusterFinding]:
    """Yield the workloads that the steps would not replace, and the effects of MetalLB's version and mode.

    `has_chart` is True if MetalLB came from its Helm chart.  Otherwise Crier's manifests replace it, whose
    workloads have the fixed names `controller` and `speaker`.
    """
    for component in ("controller", "speaker"):
        if component not in snapshot.workloads:
            cause = f"MetalLB's {component} is not there, so the forecast assumes its default settings"
            yield ClusterFinding("warning", f"Namespace {snapshot.namespace}", cause, "check the flag -n")
    for workload in snapshot.further_workloads:
        cause = f"it is a second {workload.component}, which the steps do not replace and the forecast omits"
        yield ClusterFinding("error", workload.title, cause, "migrate or remove it by hand")
    for workload in snapshot.workloads.values():
        if not has_chart and workload.metadata.name != workload.component:
            cause = f"Crier's is named {workload.component}, so both would run"
            yield ClusterFinding("error", workload.title, cause, "give Crier's objects the names of yours")
        if not workload.runs_crier:
            yield from _check_version(workload)
    if (speaker := snapshot.workloads.get("speaker")) and not speaker.runs_crier:
        yield from _check_speaker(speaker, snapshot)


def _check_version(workload: Workload) -> Iterator[ClusterFinding]:
    """Yield a finding if MetalLB is too old for a migration, or newer than the rules that are known here."""
    title, version = workload.title, workload.version
    if version is None or version > NEWEST:
        cause = f"the forecast assumes the rules of MetalLB {_format(NEWEST)} for the image {workload.image}"
        yield ClusterFinding("warning", title, cause, "compare it with what the speakers announce")
    elif version < OLDEST:
        fix = f"upgrade MetalLB to {_format(OLDEST)} or newer first"
        yield ClusterFinding("error", title, f"MetalLB {workload.tag} is too old for a migration", fix)


def _format(version: Version) -> str:
    return ".".join(map(str, version))


def _check_speaker(speaker: Workload, snapshot: Snapshot) -> Iterator[ClusterFinding]:
    """Yield what changes with the speakers' settings: gossip (memberlist), the metrics port, and FRR."""
    title, version = speaker.title, speaker.version or NEWEST
    split_brain = "so two nodes may answer for an address during the rolling update"
    if not _has_gossip(speaker):
        fix = "turn memberlist on first; see docs/install/migrating.md#before"
        yield ClusterFinding("warning", title, f"the speakers use no gossip, {split_brain}", fix)
    elif version < (0, 14, 0):
        cause = (
            f"if you wrote the gossip Secret yourself, MetalLB 0.13 cannot gossip with Crier, {split_brain}"
        )
        yield ClusterFinding("warning", title, cause, "see docs/install/migrating.md#before")
    if version < (0, 16, 0) and read_flag_value(speaker.arguments, "port") == "7472":
        cause = "the metrics move from HTTP on port 7472 to HTTPS with authentication on port 9120"
        yield ClusterFinding("warning", title, cause, "if you scrape them, see docs/operate/monitoring.md")
    if speaker.bgp_type == "frr" and snapshot.related.has_bgp_extras:
        cause = "Crier speaks BGP itself, so this configuration of FRR would have no effect"
        yield ClusterFinding(
            "error", "ConfigMap bgpextras", cause, "add the component frr; see docs/guides/frr.md"
        )
    elif speaker.bgp_type == "frr" and snapshot.configuration.peers:
        cause = "MetalLB runs in the mode frr, but Crier speaks BGP itself by default"
        yield ClusterFinding("warning", title, cause, "if you need FRR, see docs/guides/frr.md")


def _has_gossip(speaker: Workload) -> bool:
    """Return whether the speakers have both settings that turn memberlist on, as variables or flags."""
    return all(
        # A variable whose value only the kubelet knows is None, and counts as set.
        speaker.variables.get(variable, "") != "" or read_flag_value(speaker.arguments, flag)
        for variable, flag in (("METALLB_ML_BIND_ADDR", "ml-bindaddr"), ("METALLB_ML_LABELS", "ml-labels"))
    )


def check_resource_policies(snapshot: Snapshot) -> Iterator[ClusterFinding]:
    """Yield the LimitRanges and ResourceQuotas that can throttle or refuse Crier's pods."""
    for name, forces_cpu_limit in snapshot.related.resource_policies.items():
        if forces_cpu_limit:
            cause = "Crier's pods have no CPU limit, so it would refuse or throttle them"
            yield ClusterFinding("error", name, cause, "remove its rule for CPU limits")
        else:
            cause = "it also applies to Crier's pods, which request 100m and 96Mi, with a limit of 512Mi"
            yield ClusterFinding("warning", name, cause, "check that it admits them")


def check_distribution(snapshot: Snapshot) -> Iterator[ClusterFinding]:
    """Yield a warning if the distribution's own way of installing MetalLB can later remove Crier."""
    distribution = choose_for_cluster(node.distribution for node in snapshot.configuration.nodes)
    if distribution.metallb_addon:  # a sentence such as "`microk8s disable metallb` deletes Crier"
        cause = f"after the migration, {distribution.metallb_addon}"
        fix = f"do not do that; see {GUIDE}#{distribution.name.lower()}"
        yield ClusterFinding("warning", distribution.name, cause, fix)


def check_managers(snapshot: Snapshot) -> Iterator[ClusterFinding]:
    """Yield the programs that could undo the migration."""
    see = "see docs/install/migrating.md#other-managers"
    for workload in snapshot.workloads.values():
        title, meta = workload.title, workload.metadata
        # Such as an operator, Rancher or a K3s HelmChart, for which the script has no commands.
        if reconciler := find_unsupported_manager(meta, snapshot.related.helm_charts):
            cause = f"it is managed by {reconciler}, which would apply MetalLB again"
            yield ClusterFinding("error", title, cause, f"stop it without deleting anything; {see}")
            continue
        # By `managedFields`, an installer has written the whole workload, and an editor only its pods.
        for name in list_unknown_installers(meta):
            cause = f"it is managed by {name}, which Crier does not know, and which may apply MetalLB again"
            yield ClusterFinding(
                "error", title, cause, f"make the changes of the steps with that tool; {see}"
            )
        for name in list_unknown_editors(meta):
            cause = f"{name} has changed its pods, and may also change Crier's"
            yield ClusterFinding("warning", title, cause, "check what that program would do")
    tools = {find_tool(each.metadata, snapshot.related.helm_charts) for each in snapshot.workloads.values()}
    if len(tools) > 1:
        cause = f"controller and speakers have different installers ({', '.join(sorted(tools))})"
        fix = "the steps are those for the controller; migrate the speakers with their own installer"
        yield ClusterFinding("error", f"Namespace {snapshot.namespace}", cause, fix)


def check_helm_values(snapshot: Snapshot) -> Iterator[ClusterFinding]:
    """Yield a warning for each key of the Helm values that Crier's chart would ignore."""
    for path in snapshot.related.unknown_values or ():
        fix = f"did you mean {nearest}?" if (nearest := find_nearest_key(path)) else "remove it"
        yield ClusterFinding(
            "warning", f"Helm value {path}", "unknown key, which has no effect in Crier's chart", fix
        )
