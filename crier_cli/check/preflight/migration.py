"""Plans a migration from MetalLB to Crier: which settings to carry over or add, and which objects to protect.

`crier check --cluster` prints the plan as the steps, a shell script that `installation.py` writes for the
tool that installed MetalLB.  A component is the controller or the speaker, which both load balancers have.
This module does no I/O.

For example, a user has installed MetalLB with Helm, with a toleration, and with FRR-K8s for the BGP sessions.
The toleration is a `Difference` from the defaults, which the steps carry over.  Helm would delete FRR-K8s,
because Crier's chart lacks it, so the steps first protect its objects with an annotation.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final

import yaml

from crier.kube.model.annotations import GOSSIP_FAILOVER_ANNOTATION
from crier.kube.model.bgppeer import NO_MED_IN_FRR_K8S
from crier.kube.model.node import EXCLUDE_LABEL
from crier.ops.text import short_list
from crier_cli.check.preflight.deletions import PROTECTIONS, Deletion, find_deletions
from crier_cli.check.preflight.differences import Difference, Fate, find_differences, report_differences
from crier_cli.check.preflight.findings import ClusterFinding
from crier_cli.check.preflight.managers import Tool, find_release, find_tool
from crier_cli.check.preflight.metallb import MetallbSetup
from crier_cli.check.preflight.related_objects import EXCLUDED_INTERFACES
from crier_cli.check.preflight.settings import Setting, make_flag, read_flag
from crier_cli.check.preflight.snapshot import Snapshot
from crier_cli.check.preflight.stock import EXCLUDED_INTERFACE_NAMES

_IGNORE_LABEL: Final = "--ignore-exclude-lb"
_MAX_EXCLUSIONS: Final = 64 * 1024
"""Limit for the size of excludel2.yaml, in characters."""


@dataclass(frozen=True, slots=True)
class Migration:
    """What the printed steps do, whatever the commands of the installer are."""

    tool: Tool
    release: str
    """The name of the chart's release; "" for manifests."""
    differences: Mapping[str, Sequence[Difference]]
    """The user's own settings, each with what becomes of it, by component."""
    deletions: Sequence[Deletion]
    """The objects that the installer will delete.  Those in `protected` are not among them."""
    protected: Sequence[Deletion]
    """The objects of an FRR-K8s in use that the installer would delete.  The steps annotate them."""
    keeps_frr_k8s: bool
    """True if MetalLB's speakers use FRR-K8s and it is still needed, so Crier's must use it too."""
    edited_excludel2: str
    """The file excludel2.yaml, which lists interfaces not to announce on; "" unless the user changed it."""
    parent_chart: str
    """The name of the user's chart that has MetalLB's as a dependency, if a HelmRelease shows it."""

    @property
    def deleted_user_objects(self) -> list[Deletion]:
        """The deleted objects that the user has added: neither MetalLB nor FRR-K8s ships them."""
        return [each for each in self.deletions if each.origin == "user"]


def plan_migration(snapshot: Snapshot, metallb: MetallbSetup, lb_class: str) -> Migration:
    """Return the plan for a cluster in which Crier will serve the loadBalancerClass `lb_class`."""
    main, related = snapshot.main_workload, snapshot.related
    tool = find_tool(main.metadata, related.helm_charts) if main else Tool.UNKNOWN
    release = find_release(main.metadata) if main else ""
    needs_frr_k8s = bool(snapshot.configuration.peers or related.user_frr_configurations)
    # Predict the deletions without and with FRR-K8s kept.  The difference is what the steps must protect.
    deletions = find_deletions(snapshot, tool, has_chart=bool(release), keeps_frr_k8s=False)
    remaining = find_deletions(snapshot, tool, has_chart=bool(release), keeps_frr_k8s=needs_frr_k8s)
    return Migration(
        tool,
        release,
        _plan_settings(snapshot, metallb, lb_class, has_chart=bool(release)),
        remaining,
        protected=sorted(set(deletions) - set(remaining)),
        keeps_frr_k8s=needs_frr_k8s and metallb.behavior.bgp_type == "frr-k8s",
        edited_excludel2="" if _is_stock_file(related.excluded_interfaces) else related.excluded_interfaces,
        parent_chart="" if related.flux_chart in ("metallb", "crier") else related.flux_chart,
    )


def _plan_settings(
    snapshot: Snapshot, metallb: MetallbSetup, lb_class: str, *, has_chart: bool
) -> dict[str, list[Difference]]:
    """Return for each component the user's own settings, and the flags that must be added."""
    planned = {name: find_differences(each, has_chart=has_chart) for name, each in snapshot.workloads.items()}
    # The chart passes a Helm value such as the loadBalancerClass to both components, so neither lacks it.
    from_values = [each.setting for each in chain(*planned.values()) if each.fate is Fate.KEPT]
    for differences in planned.values():
        settings = [*from_values, *(each.setting for each in differences if each.survives)]
        differences.extend(_list_missing_flags(settings, snapshot, metallb, lb_class))
    return planned


def _list_missing_flags(
    settings: Sequence[Setting], snapshot: Snapshot, metallb: MetallbSetup, lb_class: str
) -> Iterator[Difference]:
    """Yield the flags that both programs need, but that the settings of a workload lack."""
    if read_flag(settings, "--lb-class") != lb_class:
        why = "controller and speakers must serve the same class"
        yield Difference(make_flag("--lb-class", f"--lb-class={lb_class}"), Fate.ADDED, why)
    nodes = snapshot.configuration.nodes
    # MetalLB may announce from nodes with the label that excludes them from load balancers.  Crier would stop
    # that.  `metallb.nodes` are the nodes with a speaker.
    labeled = [each.name for each in nodes if each.excluded and each.name in metallb.nodes]
    if labeled and not metallb.behavior.reads_exclude_label and not read_flag(settings, _IGNORE_LABEL):
        why = (
            f"MetalLB ignores the label {EXCLUDE_LABEL} of {short_list(labeled)}; "
            "Crier needs this flag for that"
        )
        yield Difference(make_flag(_IGNORE_LABEL), Fate.ADDED, why)


def _is_stock_file(text: str) -> bool:
    """Return whether excludel2.yaml is missing, or excludes the interfaces that Crier's excludes."""
    if not text:
        return True
    try:
        patterns = yaml.safe_load(text[:_MAX_EXCLUSIONS])["announcedInterfacesToExclude"]
        names = {each.removeprefix("^").removesuffix("$").removesuffix(".*") for each in patterns}
    except yaml.YAMLError, RecursionError, LookupError, TypeError, AttributeError, ValueError:
        return False
    return names | {"lxc"} == EXCLUDED_INTERFACE_NAMES  # older versions lack lxc


def report_migration(snapshot: Snapshot, migration: Migration) -> Iterator[ClusterFinding]:
    """Yield the warnings and errors about the plan."""
    for component, differences in migration.differences.items():
        yield from report_differences(snapshot.workloads[component], differences)
    yield from _report_frr_k8s(snapshot, migration)
    yield from _report_user_objects(migration)
    title = f"ConfigMap {EXCLUDED_INTERFACES}"
    cause = "you have changed the excluded interfaces, and Crier ships its own list"
    if migration.edited_excludel2 and migration.release:
        fix = "the chart has no value for it: edit it again right after the upgrade, and restart the speakers"
        yield ClusterFinding("error", title, cause, fix)
    elif migration.edited_excludel2:
        yield ClusterFinding("warning", title, cause, "use the steps below, which carry yours over")


def _report_frr_k8s(snapshot: Snapshot, migration: Migration) -> Iterator[ClusterFinding]:
    fix = (
        "use the steps below, which keep FRR-K8s for Crier's speakers; see docs/install/migrating.md#frr-k8s"
    )
    if migration.protected:
        effects = ["end all BGP sessions at once"] if snapshot.configuration.peers else []
        if own := [each.title for each in migration.protected if each.origin == "user"]:
            effects.append(f"delete your {short_list(own)}")
        cause = f"the installer would delete it on all nodes, and so {' and '.join(effects) or 'stop it'}"
        yield ClusterFinding("error", "FRR-K8s", cause, fix)
    elif migration.keeps_frr_k8s and snapshot.configuration.peers:
        cause = "if Crier spoke BGP itself, FRR-K8s would keep the sessions, with routes that nobody updates"
        # With a chart that is less likely: the user's values already select a separately installed FRR-K8s,
        # and for one that came with MetalLB, Crier's chart refuses an upgrade without that value.
        yield ClusterFinding("warning" if migration.release else "error", "FRR-K8s", cause, fix)
    for peer in snapshot.configuration.peers if migration.keeps_frr_k8s else ():
        # Failover by gossip steers routers away from a dead node with the MED, which FRR-K8s cannot set.
        if peer.gossip_failover:
            cause = f"{GOSSIP_FAILOVER_ANNOTATION} will have no effect: {NO_MED_IN_FRR_K8S}"
            yield ClusterFinding("warning", f"BGPPeer {peer.name}", cause, "use BFD instead")


def _report_user_objects(migration: Migration) -> Iterator[ClusterFinding]:
    if migration.parent_chart:
        cause = "MetalLB is a dependency of it, and Flux uninstalls a release whose chart changes its name"
        fix = "change only that dependency; see docs/install/migrating.md#helm"
        yield ClusterFinding("error", f"Chart {migration.parent_chart}", cause, fix)
    for each in migration.deleted_user_objects:
        cause = "it was installed with MetalLB, so Crier in MetalLB's place would delete it"
        fix = f"keep it in your chart or source, or annotate it with {'='.join(PROTECTIONS[migration.tool])}"
        yield ClusterFinding("error", each.title, cause, fix)
