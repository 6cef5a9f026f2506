"""Finds the objects and settings that Crier would refuse or ignore.  Does no I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final, Literal

from allocator.config.validation import validate
from allocator.settings import Settings as ControllerSettings
from crier.kube.model.common_mistakes import OLD_CONFIG_MAP, OLD_CONFIG_MAP_FIX, useless_annotations
from crier.kube.model.pool import PoolIndex, read_pools
from crier.kube.model.service import Service
from crier.kube.model.states import CONFIGURATION_ERROR
from crier.ops.settings import flags
from crier.ops.settings.flags import SettingsError
from crier.ops.settings.without_effect import find_mistakes
from crier_cli.check.preflight.snapshot import Snapshot
from crier_cli.check.preflight.workloads import Workload
from speaker.settings import BgpType
from speaker.settings import Settings as SpeakerSettings

OLDEST_METALLB: Final = (0, 13, 2)
_CORRECT: Final = "correct the field; docs/reference.md lists the valid values"
_OF_EACH_POD: Final = {"METALLB_POD_NAME": "pod", "METALLB_NODE_NAME": "node", "METALLB_HOST": "192.0.2.1"}
"""Stand-ins for the values that the kubelet fills in."""
_IN_MANIFESTS: Final = re.compile(
    r"--(namespace|pod-name|node-name|host|port|deployment|tls-min-version|bgp-type|frr.*|webhook-.*"
    r"|ml-(bindaddr|secret-key-path))=.*|--ml-labels=app=metallb,component=speaker|--ml-secret-name=memberlist"
)
"""Matches the settings that MetalLB's own manifests have.  Crier's have the equivalent."""


@dataclass(frozen=True, slots=True)
class ClusterFinding:
    severity: Literal["error", "warning"]
    """An `error` must be corrected before the migration."""
    object: str
    cause: str
    fix: str


def check_objects(snapshot: Snapshot, services: Iterable[Service]) -> Iterator[ClusterFinding]:
    for name, why in snapshot.undecoded.items():
        yield ClusterFinding("error", str(name), why, _CORRECT)
    pools, problems = read_pools(snapshot.configuration.pools)
    for problem in problems:
        pool, _, cause = problem.partition(": ")
        yield ClusterFinding("error", f"IPAddressPool {pool}", cause, _CORRECT)
    for found in validate(snapshot.configuration, PoolIndex(pools)):
        title, is_refused = f"{found.resource.kind} {found.name}", found.reason == CONFIGURATION_ERROR
        yield ClusterFinding("error" if is_refused else "warning", title, found.text, _CORRECT)
    if snapshot.surroundings.has_old_configuration:
        yield ClusterFinding(
            "warning" if pools else "error", "ConfigMap config", OLD_CONFIG_MAP, OLD_CONFIG_MAP_FIX
        )
    for name in snapshot.surroundings.misplaced:
        cause = f"like MetalLB, Crier reads only the namespace {snapshot.namespace}"
        yield ClusterFinding(
            "warning", str(name), cause, "move it there, unless another installation uses it"
        )
    for service in services:
        for cause in useless_annotations(service):
            yield ClusterFinding(
                "warning", f"Service {service.key}", cause, "correct or remove the annotation"
            )


def check_workload(workload: Workload, *, has_values: bool) -> Iterator[ClusterFinding]:
    """`has_values`: the settings come from a chart's values, which the migration keeps."""
    title = workload.title
    version = re.match(r"v?(0)\.(\d{1,3})\.(\d{1,3})", workload.version)
    if version and "metallb" in workload.image and tuple(map(int, version.groups())) < OLDEST_METALLB:
        fix = f"upgrade MetalLB to {'.'.join(map(str, OLDEST_METALLB))} or newer first"
        yield ClusterFinding("error", title, f"MetalLB {workload.version} is too old for a migration", fix)
    settings, refused = _parse_settings(workload)
    for cause in refused:
        yield ClusterFinding("warning", title, f"Crier would refuse {cause}", "do not carry it over")
    if settings is None:
        return
    for cause in find_mistakes(settings, {}):
        yield ClusterFinding("warning", title, cause, "do not carry it over")
    if not has_values and (own := " ".join(_list_own_settings(settings))):
        fix = "add that to Crier's container with a kustomize patch before you apply the manifests"
        yield ClusterFinding("warning", title, f"Crier's manifests would drop your {own}", fix)
    if isinstance(settings, SpeakerSettings):
        yield from _check_speaker(title, settings)


def _parse_settings(workload: Workload) -> tuple[ControllerSettings | SpeakerSettings | None, list[str]]:
    """Return the settings as Crier reads them, and why it refuses the others."""
    environ = {name: value for name, value in workload.variables.items() if value}
    environ |= {**_OF_EACH_POD, "METALLB_NAMESPACE": workload.metadata.namespace}
    if workload.variables.get("METALLB_ML_BIND_ADDR", "") is None:
        environ["METALLB_ML_BIND_ADDR"] = environ["METALLB_HOST"]
    settings: ControllerSettings | SpeakerSettings | None = None
    kind: type[Any] = SpeakerSettings if workload.component == "speaker" else ControllerSettings
    accepted: list[str] = []
    refused: dict[str, None] = {}
    for words in _group_by_flag(workload.arguments):
        try:
            settings = flags.parse(kind, workload.component, [*accepted, *words], environ)
            accepted += words
        except SettingsError as problem:
            refused[str(problem)] = None
    return settings, list(refused)


def _group_by_flag(arguments: Iterable[str]) -> list[list[str]]:
    """Return the words before the first flag, and then each flag with its value."""
    groups: list[list[str]] = [[]]
    for word in arguments:
        if word.startswith("-"):
            groups.append([])
        groups[-1].append(word)
    return [each for each in groups if not flags.flag_names(each) & {"h", "help", "version"}]  # these exit


def _list_own_settings(settings: ControllerSettings | SpeakerSettings) -> Iterator[str]:
    for field, flag in flags.declared(type(settings)).items():
        value = getattr(settings, field)
        text = f"{flag.name}={','.join(map(str, value)) if isinstance(value, tuple) else value}"
        if (
            flag.needs != flags.NEVER
            and not _IN_MANIFESTS.fullmatch(text)
            and value != flag.parse(flag.default)
        ):
            yield text


def _check_speaker(title: str, settings: SpeakerSettings) -> Iterator[ClusterFinding]:
    if not settings.membership:
        cause = "the speakers use no gossip, so two nodes may answer for an address during the rolling update"
        yield ClusterFinding(
            "warning", title, cause, "turn memberlist on first; see docs/migrating.md#before"
        )
    if settings.bgp_type is not BgpType.NATIVE:
        cause = f"MetalLB runs in the mode {settings.bgp_type}, but Crier speaks BGP itself by default"
        yield ClusterFinding("warning", title, cause, "if you need FRR, see docs/frr.md")
