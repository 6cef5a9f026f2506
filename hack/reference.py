#!/usr/bin/env python3
"""Writes the generated parts of the manual: settings, flags, metrics, permissions, JSON, a VIP's phases.

    hack/reference.py            writes
    hack/reference.py --check    exits with 1 if a file is out of date

The text above each file's mark is written by hand.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import flag_reference
import json_reference
import metric_reference
import permission_reference
import phases
import yaml
from markdown_tables import code, table, text

from allocator.settings import Settings as ControllerSettings
from crier.ops.settings.common import CommonSettings
from crier.ops.settings.flags import declared
from speaker.settings import Settings as SpeakerSettings
from speaker.standalone.settings import Settings as StandaloneSettings

CHECKOUT: Final = Path(__file__).resolve().parents[1]
MARK: Final = "<!-- From here on: made by hack/reference.py from manifests/crds and the settings. -->\n"
ORDER: Final = (
    "IPAddressPool", "L2Advertisement", "BGPPeer", "BGPAdvertisement", "BFDProfile", "Community",
    "ServiceL2Status", "ServiceBGPStatus", "ConfigurationState",
)  # fmt: skip
INTERNAL: Final = frozenset({"--controlplane-command", "--dataplane-fd"})
"""Flags that only tests and the speaker itself set."""


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--check", action="store_true", help="change nothing")
    check = parser.parse_args().check
    status = 0
    for name, mark, parts in (
        ("docs/reference/settings.md", MARK, reference()),
        ("docs/reference/json.md", json_reference.MARK, json_reference.reference()),
        ("docs/reference/cli-flags.md", flag_reference.MARK, flag_reference.reference()),
        ("docs/reference/metrics.md", metric_reference.MARK, metric_reference.reference()),
        ("docs/reference/permissions.md", permission_reference.MARK, permission_reference.reference()),
        ("docs/internals/failover.md", phases.MARK, phases.reference()),
    ):
        old = (CHECKOUT / name).read_text(encoding="utf-8")
        if old.count(mark) != 1:
            sys.exit(f"{name}: needs this line once: {mark}")
        new = old.partition(mark)[0] + mark + "".join(parts)
        if new == old:
            continue
        if check:
            print(f"{name} is out of date: run .venv/bin/python hack/reference.py")
            status = 1
        else:
            (CHECKOUT / name).write_text(new, encoding="utf-8")
    return status


def reference() -> Iterator[str]:
    files = (CHECKOUT / "manifests" / "chart" / "files" / "crds").glob("metallb.io_*.yaml")
    crds = {
        each["spec"]["names"]["kind"]: each for each in (yaml.safe_load(file.read_text()) for file in files)
    }
    if set(crds) != set(ORDER):
        sys.exit(f"reference: the kinds are {', '.join(sorted(crds))}; ORDER names others")
    for kind in ORDER:
        yield from chapter(kind, crds[kind]["spec"])
    yield from settings("Settings of both programs", CommonSettings)
    yield from settings("Settings of the speaker", SpeakerSettings)
    yield from settings("Settings of the controller", ControllerSettings)
    yield from settings("Settings of the speaker without Kubernetes", StandaloneSettings)


def chapter(kind: str, spec: dict[str, Any]) -> Iterator[str]:
    versions = spec["versions"]
    stored = next(version for version in versions if version["storage"])
    schema = stored["schema"]["openAPIV3Schema"]
    yield f"\n### {kind}\n\n`metallb.io/{stored['name']}`"
    if others := [version["name"] for version in versions if version is not stored]:
        yield f", also served as {', '.join(others)}"
    yield f". {text(schema.get('description', ''))}\n"
    for part in ("spec", "status"):
        if fields := list(rows(schema["properties"].get(part, {}), part)):
            yield from table(("field", "type", "meaning"), fields)


def settings(title: str, declaration: type[Any]) -> Iterator[str]:
    yield f"\n### {title}\n"
    yield from table(("flag", "variable", "default", "meaning"), list_flags(declaration))


def list_flags(declaration: type[Any]) -> Iterator[tuple[str, ...]]:
    shared = () if declaration is CommonSettings else declared(CommonSettings).values()
    for flag in sorted(set(declared(declaration).values()).difference(shared), key=lambda flag: flag.name):
        if flag.name in INTERNAL:
            continue
        default = "required" if flag.required else code(flag.default)
        yield code(flag.name), code(flag.env), default, flag.help


def rows(schema: dict[str, Any], path: str) -> Iterator[tuple[str, ...]]:
    required = set(schema.get("required", ()))
    for name, field in sorted(schema.get("properties", {}).items(), key=lambda each: each[0]):
        inner = field.get("items", field) if field.get("type") == "array" else field
        place = f"{path}.{name}" + ("[]" if field.get("type") == "array" else "")
        notes = [field.get("description", "")]
        if name in required:
            notes.append("Required.")
        notes += limits(field)
        yield code(place), kind_of(field), " ".join(notes)
        if "properties" in inner and "matchLabels" not in inner["properties"]:
            yield from rows(inner, place)


def kind_of(field: dict[str, Any]) -> str:
    if field.get("type") == "array":
        return f"list of {kind_of(field.get('items', {}))}"
    properties = field.get("properties", {})
    if "matchLabels" in properties:
        return "label selector"
    if {"lastTransitionTime", "reason"} <= properties.keys():
        return "condition"
    if field.get("x-kubernetes-int-or-string"):
        return "integer or string"
    return str(field.get("type", "any"))


def limits(field: dict[str, Any]) -> Iterator[str]:
    if "default" in field:
        yield f"Default `{json.dumps(field['default'])}`."
    if "enum" in field:
        yield f"One of {', '.join(f'`{each}`' for each in field['enum'])}."
    match field.get("minimum"), field.get("maximum"):
        case None, None:
            pass
        case low, None:
            yield f"At least {low}."
        case None, high:
            yield f"At most {high}."
        case low, high:
            yield f"{low} to {high}."
    if "maxItems" in field:
        yield f"At most {field['maxItems']}."


if __name__ == "__main__":
    sys.exit(main())
