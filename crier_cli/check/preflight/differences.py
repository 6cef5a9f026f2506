"""Decides what a migration to Crier does with each setting that a user has added to MetalLB.  Does no I/O.

A `Setting` is one field of MetalLB's controller Deployment or speaker DaemonSet (a workload), such as a flag,
a toleration or a resource limit.  `crier check --cluster` prints the steps of the migration as a shell
script.  Unlike the plain commands in the migration guide, the steps carry such settings over where Crier can
use them.

A setting's `name` is `field[key]`, such as `args[--lb-class]`.  "Stock" settings are those that MetalLB
ships.  A `ClusterFinding` has a severity, the object that it concerns, the cause and the fix.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any, Final

from allocator.settings import Settings as ControllerSettings
from crier.ops.settings import flags
from crier.ops.settings.flags import SettingsError
from crier.ops.settings.without_effect import find_mistakes
from crier_cli.check.preflight.carry_over import has_chart_value
from crier_cli.check.preflight.findings import ClusterFinding
from crier_cli.check.preflight.settings import Setting, is_edited, split_settings
from crier_cli.check.preflight.stock import is_stock
from crier_cli.check.preflight.workloads import Workload
from speaker.settings import Settings as SpeakerSettings

MEMORY_LIMIT: Final = "512Mi"
"""The limit in Crier's manifests and chart."""
_MIN_MEMORY: Final = 200 * 2**20
"""A smaller memory limit, in bytes, is too tight for Crier."""
_MIN_CONTROLLER_CPU: Final = 0.2
"""A smaller CPU limit, in cores, is too tight for the controller.

Any CPU limit is too tight for a speaker.
"""
_UNITS: Final = {"": 1.0, "m": 1e-3} | {
    name: float(base**power)
    for power, letter in enumerate("KMGTPE", 1)
    for name, base in ((letter.replace("K", "k"), 1000), (f"{letter}i", 1024))
}
"""The factor for each suffix of a Kubernetes quantity."""
_QUANTITY: Final = re.compile(r"(\d{1,20}(?:\.\d{1,9})?(?:e\d{1,2})?)([A-Za-z]{0,2})")

_SAME_VALUE_IN_BOTH_CHARTS: Final = re.compile(
    r"""selector | strategy | serviceAccountName | imagePullPolicy | (liveness|readiness)Probe
    | labels\[app\.kubernetes\.io/(name|instance|component)\] | securityContext\[.*\] | ports\[.*\]
    | env\[METALLB_(ML_.*|DEPLOYMENT)\] | (volumes|volumeMounts)\[(memberlist|metrics-certs)\]
    | args\[--(port|log-level|lb-class|ignore-exclude-lb|ml-wan-config|metrics-cert-dir|tls-.*|frrk8s-.*)\]
    """,
    re.VERBOSE,
)
"""Matches the settings that MetalLB's and Crier's chart derive from Helm values of the same names."""
_SET_BY_CRIER: Final = re.compile(
    r"""replicas | strategy | serviceAccountName | terminationGracePeriodSeconds | command | imagePullPolicy
    | (liveness|readiness|startup)Probe | args\[--health-probe-port\] | securityContext\[.*\] | ports\[.*\]
    """,
    re.VERBOSE,
)
"""Matches the settings for which Crier's programs need their own values."""
_SENSITIVE: Final = re.compile(
    r"(passw|secret|token|credential|api.?key|private.?key)(?![\w-]*(path|name|file|dir|passthrough)\b)"
    r"|://[^/\s]*:[^/\s]*@",
    re.IGNORECASE,
)
"""Matches names and URLs that suggest a secret value, which the steps must not print."""
_REQUIRED_VARIABLES: Final = {
    "METALLB_POD_NAME": "pod",
    "METALLB_NODE_NAME": "node",
    "METALLB_NAMESPACE": "namespace",
    "METALLB_HOST": "192.0.2.1",
    "METALLB_ML_BIND_ADDR": "192.0.2.1",
    "METALLB_ML_LABELS": "app=metallb",
}
"""Placeholders for the variables that Crier's manifests set."""


class Fate(Enum):
    """What the printed steps do with a setting."""

    KEPT = auto()
    """The user's Helm values have it."""
    CARRIED = auto()
    """The printed kustomization or values have it."""
    ADDED = auto()
    """MetalLB lacks it, but Crier needs it to behave like MetalLB.  The steps add it."""
    RELAXED = auto()
    """It is a limit that is too tight for Crier.  The steps raise or remove it."""
    DROPPED = auto()
    """Crier cannot use it."""
    LOST = auto()
    """Crier might need it, but the steps cannot carry it over."""


@dataclass(frozen=True, slots=True)
class Difference:
    """A setting in which a workload differs from Crier's."""

    setting: Setting
    fate: Fate
    why: str = ""
    is_in_values: bool = False
    """True if the user's Helm values have the setting, so that the guide's plain commands keep it."""

    @property
    def survives(self) -> bool:
        """True if Crier's workload has the setting after the steps."""
        return self.fate in (Fate.KEPT, Fate.CARRIED, Fate.ADDED)


def find_differences(workload: Workload, *, has_chart: bool) -> list[Difference]:
    """Return the settings of a workload that MetalLB does not ship, each with its fate.

    `has_chart` is True if MetalLB came from its Helm chart, so that Crier will, too.
    """
    custom = [each for each in split_settings(workload) if not is_stock(each, workload.component)]
    # The workload is migrated already, so nothing changes.
    if workload.runs_crier:
        return [Difference(each, Fate.KEPT, is_in_values=True) for each in custom]
    differences = [_decide(workload, each, has_chart=has_chart) for each in custom]
    # Helm replaces a list as a whole, so the printed values must have all sidecars or none.
    sidecars = [each for each in differences if each.setting.field == "containers"]
    if has_chart and any(each.fate is not Fate.CARRIED for each in sidecars):
        return [_leave_to_values(each) if each in sidecars else each for each in differences]
    return differences


def _decide(workload: Workload, setting: Setting, *, has_chart: bool) -> Difference:
    """Return the fate of one setting.  The first rule that applies decides."""
    # With a chart, a setting that nobody has edited by hand comes from the user's Helm values.  For a field
    # such as `tolerations`, Crier's chart reads the same Helm value.  Flags and variables come from many
    # different values, so for them only `_SAME_VALUE_IN_BOTH_CHARTS` can tell.
    is_from_chart = has_chart and not is_edited(workload, setting)
    is_in_values = is_from_chart and setting.field not in ("args", "env")
    if why := _find_why_too_tight(setting, workload.component):
        return Difference(setting, Fate.RELAXED, why, is_in_values)
    if why := _find_why_unusable(setting, workload):
        return Difference(setting, Fate.DROPPED, why)
    if is_from_chart and _SAME_VALUE_IN_BOTH_CHARTS.fullmatch(setting.name):
        return Difference(setting, Fate.KEPT, is_in_values=True)
    if _SET_BY_CRIER.fullmatch(setting.name):
        return Difference(setting, Fate.DROPPED, "Crier needs its own value")
    if has_chart and not has_chart_value(setting):
        return Difference(setting, Fate.LOST, "Crier's chart has no value for it")
    if _may_have_secret(setting):
        why = "it may contain a secret, so the steps do not print it"
        return Difference(setting, Fate.KEPT if is_in_values else Fate.LOST, why, is_in_values)
    return Difference(setting, Fate.CARRIED, is_in_values=is_in_values)


def _leave_to_values(sidecar: Difference) -> Difference:
    """Return the fate of a sidecar that the steps do not print: only the user's Helm values can keep it."""
    if sidecar.is_in_values:
        return replace(sidecar, fate=Fate.KEPT)
    return replace(sidecar, fate=Fate.LOST, why="a sidecar may contain a secret, so the steps print none")


def _find_why_too_tight(setting: Setting, component: str) -> str:
    if setting.name == "resources[limits.memory]" and _parse_quantity(setting.value) < _MIN_MEMORY:
        return f"Crier needs more memory than MetalLB, and may get killed at {setting.value}"
    if setting.name == "resources[limits.cpu]":
        if component == "speaker":
            return f"a speaker that is throttled at {setting.value} replies late and loses its VIPs"
        if _parse_quantity(setting.value) < _MIN_CONTROLLER_CPU:
            return f"the controller starts slowly with {setting.value}"
    return ""


def _parse_quantity(text: object) -> float:
    """Return the number for a quantity such as `100Mi`; 0 if the text is none."""
    found = _QUANTITY.fullmatch(str(text))
    return float(found[1]) * _UNITS.get(found[2], 0.0) if found else 0.0


def _find_why_unusable(setting: Setting, workload: Workload) -> str:
    """Return why Crier's program would refuse or ignore a flag or variable; "" if it would use it."""
    # Let the program's own parser try this one setting.
    arguments, environ = [], dict(_REQUIRED_VARIABLES)
    if setting.field == "args":
        arguments = setting.value
    elif setting.field == "env" and setting.value.get("value"):
        environ[setting.key] = setting.value["value"]
    else:
        return ""
    if flags.flag_names(arguments) & {"h", "help", "version"}:
        return "Crier would exit at once"
    if "$(" in str(setting.value):  # only the kubelet knows the value
        return ""
    kind: type[Any] = SpeakerSettings if workload.component == "speaker" else ControllerSettings
    try:
        parsed = flags.parse(kind, workload.component, arguments, environ)
    except SettingsError as problem:
        return "Crier would refuse it" if _may_have_secret(setting) else f"Crier would refuse {problem}"
    # Ignore the other mistakes, such as "no effect without --flag", because the other flags are missing here.
    return next((each for each in find_mistakes(parsed, {}) if each.endswith("no effect in Crier")), "")


def _may_have_secret(setting: Setting) -> bool:
    if setting.field == "annotations":
        return _SENSITIVE.search(f"{setting.key} {setting.value}") is not None
    return any(map(_SENSITIVE.search, _list_literals({setting.field: setting.value})))


def _list_literals(value: object) -> Iterator[str]:
    """Yield the arguments in a part of a pod, and the variables and HTTP headers with a literal value."""
    if isinstance(value, list):
        for entry in value:
            yield from _list_literals(entry)
    elif isinstance(value, dict):
        if "name" in value and "value" in value:
            yield f"{value['name']} {value['value']}"
        for field, entry in value.items():
            if field in ("args", "command"):
                yield from map(str, entry)
            else:
                yield from _list_literals(entry)


def list_changes(differences: Iterable[Difference]) -> Iterator[Setting]:
    """Yield the settings that the printed kustomization or values must have.  A limit of None is removed."""
    for each in differences:
        if each.fate in (Fate.CARRIED, Fate.ADDED):
            yield each.setting
        elif each.fate is Fate.RELAXED:
            yield replace(each.setting, value=MEMORY_LIMIT if each.setting.key == "limits.memory" else None)


def report_differences(workload: Workload, differences: Sequence[Difference]) -> Iterator[ClusterFinding]:
    """Yield a warning or an error for each setting that the user must know about."""
    title = workload.title
    carried = [
        each.setting.name for each in differences if each.fate is Fate.CARRIED and not each.is_in_values
    ]
    if carried:
        cause = f"the guide's plain commands would not keep your {', '.join(carried)}"
        yield ClusterFinding("warning", title, cause, "use the steps below, which carry that over")
    for each in differences:
        cause = f"{each.setting.name}: {each.why}"
        match each.fate:
            case Fate.ADDED:
                yield ClusterFinding("warning", title, cause, "use the steps below, which add it")
            case Fate.RELAXED if each.setting.key == "limits.memory":
                # In the Helm values, the limit is an error: the plain commands would apply it to Crier.
                fix = f"use the steps below, which raise the limit to {MEMORY_LIMIT}"
                yield ClusterFinding("error" if each.is_in_values else "warning", title, cause, fix)
            case Fate.RELAXED:
                yield ClusterFinding("warning", title, cause, "use the steps below, which remove the limit")
            case Fate.DROPPED:
                yield ClusterFinding("warning", title, cause, "the steps do not carry it over")
            case Fate.LOST:
                fix = "add it to Crier's pods yourself, or remove it from MetalLB's if they do not need it"
                yield ClusterFinding("error", title, cause, fix)
