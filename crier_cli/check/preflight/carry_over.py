"""Builds the Helm values or kustomize patches that carry a user's MetalLB settings over to Crier.  No I/O.

`crier check --cluster` prints them as part of the migration.  A `Setting` is one field of MetalLB's
controller Deployment or speaker DaemonSet (the two components) that the user has changed, such as a
toleration or a flag.

A setting has a `field`, such as `args`, and a `key`, such as `--lb-class`, which is "" for a whole field.
Its `name` is `field[key]`, and its `scope` the part of the workload that has it.  "Stock" is what MetalLB
ships.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import yaml

from crier_cli.check.preflight.settings import Scope, Setting, read_flag
from crier_cli.check.preflight.stock import CONTROL_PLANE_TOLERATIONS

_CHART_VALUES: Final = {
    "updateStrategy": "updateStrategy",
    "labels": "labels",
    "annotations": "podAnnotations",
    "nodeSelector": "nodeSelector",
    "affinity": "affinity",
    "tolerations": "tolerations",
    "priorityClassName": "priorityClassName",
    "runtimeClassName": "runtimeClassName",
    "imagePullSecrets": "imagePullSecrets",
    "containers": "extraContainers",
    "args": "extraArgs",
    "env": "extraEnv",
    "resources": "resources",
}
"""The chart's value for each field of a workload."""
_KINDS: Final = {"controller": "Deployment", "speaker": "DaemonSet"}


def has_chart_value(setting: Setting) -> bool:
    """Return whether Crier's Helm chart has a value that sets the setting's field."""
    return setting.field in _CHART_VALUES


def make_values(changes: Mapping[str, Sequence[Setting]]) -> dict[str, Any]:
    """Return the values for Crier's chart that apply the settings of each component."""
    values: dict[str, Any] = {}
    for component, settings in changes.items():
        for setting in settings:
            if setting.name == "imagePullSecrets":
                values["imagePullSecrets"] = setting.value
            elif setting.name == "args[--lb-class]":
                values["loadBalancerClass"] = read_flag([setting], "--lb-class")
            # The value of a flag is the list of its words.  Here the flag stands alone, as a switch.
            elif setting.name == "args[--ignore-exclude-lb]" and setting.value == [setting.key]:
                values.setdefault("speaker", {})["ignoreExcludeLB"] = True
            elif setting.name == "tolerations" and component == "speaker":
                values.setdefault(component, {}).update(_split_tolerations(setting.value))
            else:
                _put(values.setdefault(component, {}), _CHART_VALUES[setting.field], setting)
    return values


def _split_tolerations(tolerations: list[Any]) -> dict[str, Any]:
    """Return the chart's values for the speaker's tolerations.

    The chart's switch `tolerateMaster` adds those for control plane nodes, so they are left out of the list.
    """
    has_stock = all(each in tolerations for each in CONTROL_PLANE_TOLERATIONS)
    custom = [each for each in tolerations if not (has_stock and each in CONTROL_PLANE_TOLERATIONS)]
    return {"tolerateMaster": has_stock, "tolerations": custom}


def make_patches(changes: Mapping[str, Sequence[Setting]]) -> list[dict[str, Any]]:
    """Return the entries for `patches` in a kustomization of Crier's manifests."""
    patches: list[dict[str, Any]] = []
    for component, settings in changes.items():
        # A strategic merge patch would replace Crier's arguments.  Of two equal flags, the last one counts.
        path = "/spec/template/spec/containers/0/args/-"
        words = [word for each in settings if each.field == "args" for word in each.value]
        if words:
            operations = [{"op": "add", "path": path, "value": word} for word in words]
            patches.append(
                {"target": {"kind": _KINDS[component], "name": component}, "patch": render(operations)}
            )
        if other_settings := [each for each in settings if each.field != "args"]:
            head = {"apiVersion": "apps/v1", "kind": _KINDS[component], "metadata": {"name": component}}
            patch = render(head | make_merge_patch(component, other_settings))
            patches.append({"target": {"kind": _KINDS[component], "name": component}, "patch": patch})
    return patches


def make_merge_patch(component: str, settings: Iterable[Setting]) -> dict[str, Any]:
    """Return a strategic merge patch for a workload."""
    container: dict[str, Any] = {"name": component}
    parts: dict[Scope, dict[str, Any]] = {
        Scope.WORKLOAD: {},
        Scope.POD_METADATA: {},
        Scope.POD: {"containers": [container]},  # Crier's container stays the first one
        Scope.CONTAINER: container,
    }
    for setting in settings:
        _put(parts[setting.scope], setting.field, setting)
    # An environment variable may have `value` or `valueFrom`, but not both.  If Crier's manifests use one and
    # the user the other, the merged variable would be invalid.
    if "env" in container:
        container["env"] = [_exclude_other_source(each) for each in container["env"]]
    # Leave the container out if no setting concerns it.
    if parts[Scope.POD]["containers"] == [{"name": component}]:
        del parts[Scope.POD]["containers"]
    template = _omit_empty({"metadata": parts[Scope.POD_METADATA], "spec": parts[Scope.POD]})
    return {"spec": parts[Scope.WORKLOAD] | _omit_empty({"template": template})}


def _exclude_other_source(variable: dict[str, Any]) -> dict[str, Any]:
    """Set the unused one of `value` and `valueFrom` to null, so that the patch removes it."""
    # Only variables with this prefix can collide with those in Crier's manifests.
    if not variable["name"].startswith("METALLB_"):
        return variable
    return variable | {"value" if "valueFrom" in variable else "valueFrom": None}


def _omit_empty(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}


def _put(target: dict[str, Any], name: str, setting: Setting) -> None:
    """Add a setting to the field `name` of `target`, a part of a patch or of the Helm values.

    `split_settings` in `settings.py` has cut each field of MetalLB's workload into single settings, such as
    one flag or one label.  This function puts them together again.
    """
    if setting.field == "args":
        target.setdefault(name, []).extend(setting.value)
    elif setting.field == "resources" and "." in setting.key:
        kind, _, resource = setting.key.partition(".")
        target.setdefault(name, {}).setdefault(kind, {})[resource] = setting.value
    elif not setting.key:
        target[name] = setting.value
    # A keyed setting is either a named entry of a list, such as a variable, or one entry of a map, such as a
    # label.
    elif isinstance(setting.value, dict):
        target.setdefault(name, []).append(setting.value)
    else:
        target.setdefault(name, {})[setting.key] = setting.value


class _Dumper(yaml.SafeDumper):
    """Writes a text of several lines as a block, and repeats equal objects instead of naming them."""

    def ignore_aliases(self, data: object) -> bool:  # noqa: ARG002 - PyYAML's signature
        return True


_Dumper.add_representer(
    str,
    lambda dumper, text: dumper.represent_scalar(
        "tag:yaml.org,2002:str", text, "|" if "\n" in text else None
    ),
)


def render(document: object) -> str:
    """Return YAML in printable ASCII."""
    return yaml.dump(document, Dumper=_Dumper, sort_keys=False, width=1 << 20)
