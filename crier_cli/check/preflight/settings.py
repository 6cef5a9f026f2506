"""Splits MetalLB's Deployment or DaemonSet (a workload) into single settings, such as one flag or one label.

`crier check --cluster` decides for each setting whether a migration to Crier carries it over.  Every field of
the workload becomes part of a setting, also an unknown one, so that none is lost unnoticed.
"""

from __future__ import annotations

import copy
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Final

import msgspec

from crier.inspect.objects import read_flag_value
from crier.kube.model.node import Node
from crier.kube.model.scheduling import Affinity, Scheduling, Toleration
from crier.policy.scheduling import can_run_on
from crier_cli.check.preflight.workloads import Workload

_MAPS: Final = frozenset({"labels", "annotations", "nodeSelector", "securityContext"})
"""The fields in which each key is a setting of its own."""
_NAMED_LISTS: Final = frozenset({"containers", "initContainers", "volumes", "env", "volumeMounts", "ports"})
"""The fields in which each named entry is a setting of its own."""
_CONDITION_TAINTS: Final = "node.kubernetes.io/"
"""Prefix of the taints that a DaemonSet tolerates by itself, or that end when the node is ready."""


class Scope(Enum):
    """The part of a workload that has a setting."""

    WORKLOAD = auto()
    POD_METADATA = auto()
    POD = auto()
    CONTAINER = auto()
    """MetalLB's own container.  A sidecar is one setting of the pod."""


@dataclass(frozen=True, slots=True)
class Setting:
    """A field of a workload, or one entry of a field that is a map or a list."""

    scope: Scope
    field: str
    key: str
    """The key or name of the entry, such as `--lb-class` or `limits.cpu`; "" for a whole field."""
    value: Any
    """As in the object.  That of a flag is the list of its words."""

    @property
    def name(self) -> str:
        return f"{self.field}[{self.key}]" if self.key else self.field


def make_flag(name: str, *words: str) -> Setting:
    """Return the setting for a flag.  Without `words`, the flag is a switch."""
    return Setting(Scope.CONTAINER, "args", name, list(words or (name,)))


def read_flag(settings: Iterable[Setting], name: str) -> str:
    """Return the value of a flag such as `--lb-class`: "true" for a switch, and "" if the flag is absent."""
    values = [
        read_flag_value(each.value, name.lstrip("-")) for each in settings if each.name == f"args[{name}]"
    ]
    return values[-1] if values else ""


def is_switched_on(settings: Iterable[Setting], name: str) -> bool:
    return read_flag(settings, name).lower() in ("1", "t", "true")


def read_scheduling(settings: Sequence[Setting]) -> Scheduling:
    """Return the settings that select the nodes.  Of two with one name, the last one counts."""
    fields = {each.name: each.value for each in settings}
    # `Scheduling` ignores matchFields, whose only key is the node's name.  Here that name counts as a label.
    affinity = copy.deepcopy(fields.get("affinity", {}))
    required = affinity.get("nodeAffinity", {}).get("requiredDuringSchedulingIgnoredDuringExecution", {})
    for term in required.get("nodeSelectorTerms", ()):
        term["matchExpressions"] = [*term.get("matchExpressions", ()), *term.get("matchFields", ())]
    return Scheduling(
        {each.key: each.value for each in settings if each.field == "nodeSelector"},
        msgspec.convert(affinity, Affinity),
        msgspec.convert(fields.get("tolerations", ()), tuple[Toleration, ...]),
    )


def find_scheduled(scheduling: Scheduling | None, nodes: Iterable[Node]) -> frozenset[str]:
    """Return the ready nodes on which a DaemonSet starts new pods; all ready ones without `scheduling`."""

    def fits(node: Node) -> bool:
        taints = (each for each in node.taints if not each.key.startswith(_CONDITION_TAINTS))
        return scheduling is None or can_run_on(
            scheduling, {**node.labels, "metadata.name": node.name}, taints
        )

    return frozenset(node.name for node in nodes if node.ready and fits(node))


def is_edited(workload: Workload, setting: Setting) -> bool:
    """Return whether someone other than the installer has written a setting, as `kubectl edit` does."""
    # `managedFields` shows which client has written which field.  The installer has written the whole
    # workload.
    editors = [each for each in workload.metadata.managed_fields if not each.is_installer]
    if setting.field in ("containers", "initContainers", "volumes", "env"):
        return any(each.owns_entry(setting.key) for each in editors)
    field = setting.key if setting.scope is Scope.POD_METADATA else setting.field
    return any(each.owns(field) for each in editors)


def split_settings(workload: Workload) -> Iterator[Setting]:
    """Yield all settings of a workload."""
    spec = dict(workload.spec)
    template = spec.pop("template")
    pod = dict(template["spec"])
    container = dict(next(each for each in pod["containers"] if each["name"] == workload.container))
    pod["containers"] = [each for each in pod["containers"] if each["name"] != workload.container]
    if workload.component == "speaker":
        pod.setdefault("tolerations", [])  # MetalLB ships some, so their absence is a setting, too
    # `workload.arguments` has `args` and the rest of `command`, so only the program's name stays here.
    container.pop("args", None)
    container["command"] = container.get("command", [])[:1] or None
    resources = container.pop("resources", {})

    yield from _split_fields(Scope.WORKLOAD, spec)
    yield from _split_fields(Scope.POD_METADATA, template.get("metadata", {}))
    yield from _split_fields(Scope.POD, pod)
    yield from _split_fields(Scope.CONTAINER, container)
    yield from _split_arguments(workload.arguments)
    for kind, amounts in resources.items():
        if isinstance(amounts, dict):
            for name, amount in amounts.items():
                yield Setting(Scope.CONTAINER, "resources", f"{kind}.{name}", amount)
        else:
            yield Setting(Scope.CONTAINER, "resources", kind, amounts)


def _split_fields(scope: Scope, fields: Mapping[str, Any]) -> Iterator[Setting]:
    for field, value in fields.items():
        if value is None:
            continue
        if field in _MAPS:
            yield from (Setting(scope, field, key, entry) for key, entry in value.items())
        elif field in _NAMED_LISTS:
            yield from (Setting(scope, field, entry.get("name", ""), entry) for entry in value)
        else:
            yield Setting(scope, field, "", value)


def _split_arguments(arguments: Iterable[str]) -> Iterator[Setting]:
    """Yield each flag with its value.  Words before the first flag get no key."""
    groups: list[list[str]] = []
    for word in arguments:
        if word.startswith("-") or not groups:
            groups.append([])
        groups[-1].append(word)
    for words in groups:
        name = f"--{words[0].lstrip('-').partition('=')[0]}" if words[0].startswith("-") else ""
        yield make_flag(name, *words)
