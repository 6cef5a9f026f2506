"""Computes the result of `crier check --cluster` (the preflight) from a snapshot of the cluster.  No I/O.

`compute_preflight` plans the migration from MetalLB to Crier, predicts each Service's addresses and
announcing nodes, and compares them with the present.  The migration is printed as "the steps", a shell script
that also carries the user's settings over.  The "plain commands" of the migration guide do not, so both are
predicted: `with_script` and `with_guide`.

`migration.differences` has the user's own settings of the controller and of the speakers.  A setup
(`MetallbSetup`, `SpeakerSetup`) says on which nodes the speakers run, and with which flags.
`MetallbSpeakers` and `CrierSpeakers` compute from it which nodes announce a Service.  `migration.release` is
the name of the Helm release; "" for manifests.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from crier.election.candidates import ServiceOptions
from crier.inspect.surroundings import WEBHOOKS
from crier.kube.model.endpoints import has_usable_endpoint
from crier.kube.model.service import Service
from crier.ops.text import short_list
from crier_cli.check.preflight import findings as checks
from crier_cli.check.preflight.announcements import (
    Announcement,
    ServiceAnnouncement,
    find_outage,
    report_other_nodes,
)
from crier_cli.check.preflight.deletions import Deletion
from crier_cli.check.preflight.findings import ClusterFinding
from crier_cli.check.preflight.forecast import Allocation, ServiceChange, forecast_addresses
from crier_cli.check.preflight.installation import Installation, describe_installation
from crier_cli.check.preflight.metallb import MetallbSetup, MetallbSpeakers
from crier_cli.check.preflight.migration import Migration, plan_migration, report_migration
from crier_cli.check.preflight.snapshot import Snapshot
from crier_cli.check.preflight.speakers import CrierSpeakers, SpeakerSetup
from crier_cli.check.preflight.webhooks import check_webhooks
from crier_cli.check.preflight.workloads import OLDEST

_ONLY_SPEAKERS_KNOW: Final = (
    "whether a Service has the address of a gateway, of the API server or of a node's second interface",
    "which nodes have an interface in the subnet of an address",
    "the attributes of routes, and whether the routers accept the sessions",
)
"""What the API does not show, because only Crier's pods on the nodes can observe it."""


@dataclass(frozen=True, slots=True)
class Preflight:
    """The differences between the cluster and what the printed steps would leave."""

    services: int
    """Number of Services of type LoadBalancer that Crier would serve."""
    changes: tuple[ServiceChange, ...]
    """The Services whose clients would notice the migration."""
    findings: tuple[ClusterFinding, ...]
    """What you must know or do before the migration, the errors first."""
    installation: Installation
    """How MetalLB was installed, and the steps that migrate it."""
    not_checked: tuple[str, ...]
    """What the prediction cannot cover."""
    announcements: tuple[ServiceAnnouncement, ...]
    """Each Service that MetalLB serves or Crier would serve."""
    deletions: tuple[Deletion, ...]
    """The objects that the steps delete, or that the installer prunes afterwards."""
    unread: tuple[str, ...]
    """The kinds of objects that could not be read, so that `findings` and `deletions` may be incomplete."""

    @property
    def has_errors(self) -> bool:
        return any(each.severity == "error" for each in self.findings)


def compute_preflight(snapshot: Snapshot, lb_class: str | None) -> Preflight:
    """Return the preflight's result.  `lb_class`: the loadBalancerClass that Crier will serve."""
    lb_class = snapshot.lb_class if lb_class is None else lb_class
    metallb = MetallbSetup.read(snapshot, lb_class)
    migration = plan_migration(snapshot, metallb, lb_class)
    comparison = _Comparison(snapshot, metallb, forecast_addresses(snapshot, lb_class), lb_class)
    with_script, with_guide = _predict_speaker_setups(snapshot, migration, metallb, lb_class)
    speakers = CrierSpeakers(snapshot, comparison.allocation, with_script)
    announcements = comparison.compare(speakers)
    changes = comparison.find_changes(announcements, speakers)
    served = _select_services(snapshot, lb_class)
    findings = [
        *checks.check_objects(snapshot, served),
        *checks.check_address_pools(snapshot),
        *checks.check_managers(snapshot),
        *checks.check_distribution(snapshot),
        *check_webhooks(snapshot),
        *checks.check_workloads(snapshot, has_chart=bool(migration.release)),
        *checks.check_resource_policies(snapshot),
        *checks.check_helm_values(snapshot),
        *report_migration(snapshot, migration),
        *(comparison.report_need_for_steps(with_guide, changes) if with_guide != with_script else ()),
        *_report_unknown_version(snapshot, metallb),
        *report_other_nodes((each for each in announcements if each.service not in changes), speakers),
    ]
    return Preflight(
        services=len(served),
        changes=tuple(changes.values()),
        findings=tuple(sorted(findings, key=lambda finding: finding.severity != "error")),
        installation=describe_installation(snapshot, migration),
        not_checked=tuple(_list_not_checked(snapshot, migration)),
        announcements=announcements,
        deletions=tuple(migration.deletions),
        unread=tuple(sorted(_find_unread(snapshot))),
    )


def _find_unread(snapshot: Snapshot) -> set[str]:
    """Return the kinds that could not be read: webhooks, other programs' objects, and those of a release."""
    webhooks = snapshot.surroundings.unread.keys() & {WEBHOOKS}
    return {*snapshot.related.unread, *snapshot.inventory.unread, *webhooks}


def _select_services(snapshot: Snapshot, *classes: str) -> list[Service]:
    """Return the LoadBalancer Services that have one of these loadBalancerClasses, sorted."""
    services = (each for _, each in sorted(snapshot.services.items()))
    return [
        each for each in services if each.is_load_balancer and (each.load_balancer_class or "") in classes
    ]


def _predict_speaker_setups(
    snapshot: Snapshot, migration: Migration, metallb: MetallbSetup, lb_class: str
) -> tuple[SpeakerSetup, SpeakerSetup]:
    """Return Crier's speakers after the printed steps, and after the guide's plain commands."""
    # MetalLB's DaemonSet was not found, so there are no settings to carry over.
    if "speaker" not in migration.differences:
        return (SpeakerSetup(metallb.nodes, ServiceOptions(lb_class)),) * 2
    differences, nodes = migration.differences["speaker"], snapshot.configuration.nodes
    return (
        # A setting `survives` if the script keeps it.  The plain commands keep only those in the Helm values.
        SpeakerSetup.read([each.setting for each in differences if each.survives], nodes),
        SpeakerSetup.read([each.setting for each in differences if each.is_in_values], nodes),
    )


class _Comparison:
    """Compares MetalLB's announcements with those of Crier's speakers."""

    def __init__(
        self, snapshot: Snapshot, metallb: MetallbSetup, allocation: Allocation, lb_class: str
    ) -> None:
        self._snapshot, self.allocation = snapshot, allocation
        speakers = MetallbSpeakers(snapshot, metallb)
        self._before: Mapping[str, Announcement] = {
            each.key: speakers.announce(each)
            for each in _select_services(snapshot, lb_class, metallb.behavior.lb_class)
        }
        self._with_endpoints = {each.service_key for each in snapshot.slices if has_usable_endpoint([each])}

    def compare(self, speakers: CrierSpeakers) -> tuple[ServiceAnnouncement, ...]:
        return tuple(
            ServiceAnnouncement(key, key in self._with_endpoints, before, speakers.announce(key))
            for key, before in self._before.items()
        )

    def find_changes(
        self, announcements: Sequence[ServiceAnnouncement], speakers: CrierSpeakers
    ) -> dict[str, ServiceChange]:
        """Return the Services whose addresses would change, or that would no longer be announced."""
        outages = ((each.service, find_outage(each, speakers)) for each in announcements)
        return self.allocation.add_outages(outages, self._snapshot.services)

    def report_need_for_steps(
        self, with_guide: SpeakerSetup, changes: Mapping[str, ServiceChange]
    ) -> Iterator[ClusterFinding]:
        """Yield an error if Services stay served only because the printed steps carry settings over."""
        speakers = CrierSpeakers(self._snapshot, self.allocation, with_guide)
        outages = self.find_changes(self.compare(speakers), speakers)
        if saved_by_script := [each for key, each in outages.items() if key not in changes]:
            cause = f"after the guide's plain commands, {saved_by_script[0].why}"
            fix = "use the steps below, which give the speakers the settings for that"
            yield ClusterFinding(
                "error", f"Service {short_list(each.service for each in saved_by_script)}", cause, fix
            )


def _report_unknown_version(snapshot: Snapshot, metallb: MetallbSetup) -> Iterator[ClusterFinding]:
    """Yield an error if the nodes that announce now depend on a version that the image does not tell."""
    speaker = snapshot.workloads.get("speaker")
    if speaker is None or speaker.version or speaker.runs_crier:
        return
    # The prediction assumes the newest version.  The oldest also announces from some nodes that newer ones
    # exclude.
    oldest = replace(metallb.behavior, version=OLDEST)
    nodes = (each for each in snapshot.configuration.nodes if each.name in metallb.nodes)
    if names := [
        each.name for each in nodes if oldest.may_announce(each) != metallb.behavior.may_announce(each)
    ]:
        cause = (
            f"its version is unknown; MetalLB 0.13 may announce from {short_list(names)}, and Crier would not"
        )
        fix = "add the tag to the image's digest, and check again"
        yield ClusterFinding("error", speaker.title, cause, fix)


def _list_not_checked(snapshot: Snapshot, migration: Migration) -> Iterator[str]:
    yield from _ONLY_SPEAKERS_KNOW
    if migration.release:
        exception = "" if snapshot.related.unknown_values is None else ", except for unknown keys"
        yield f"your Helm values{exception}; the chart checks them before it changes anything"
    if snapshot.peers_crd is None:  # the BGPPeer CRD, whose field managers can block an apply, is unreadable
        yield "whether the CRDs need the step in docs/install/migrating.md#prepare"
