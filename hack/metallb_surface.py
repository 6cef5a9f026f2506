#!/usr/bin/env python3
"""Compares what MetalLB offers to its users with what Crier offers.

    hack/metallb_surface.py            compares with the version that the tests use
    hack/metallb_surface.py 0.16.3     compares with another one

It downloads MetalLB's source with Go, and looks for the fields of the custom resources, flags, environment
variables, values of the Helm chart, metrics, annotations, labels and reasons of events.  It prints each one
that Crier does not have, except those that `DIFFERENCES` explains.  Then the exit status is 1.
"""

from __future__ import annotations

import argparse
import re
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

import yaml

from allocator.settings import Settings as ControllerSettings
from crier.ops.settings.flags import declared
from crier_cli.check.preflight.helm_values import find_unknown_keys
from lab.comparison.metallb import MODULE, VERSION
from lab.errors import LabError, NotPossible
from lab.host import gobuild
from speaker.settings import Settings as SpeakerSettings

CHECKOUT: Final = Path(__file__).resolve().parents[1]
MANIFESTS: Final = CHECKOUT / "manifests"
SETTINGS: Final = {"controller": ControllerSettings, "speaker": SpeakerSettings}
PACKAGES: Final = ("allocator", "crier", "crier_cli", "speaker")
DIFFERENCES: Final = {
    r"event InternalError": "MetalLB reports two errors of its own program with it",
    r"field Community .* name is optional": "nobody can use an alias without a name",
    r"metric services_allocated_total": "MetalLB never sets it",
}
"""Regular expressions for what Crier does not have on purpose, and the reason."""

_FLAG: Final = re.compile(r'flag\.[A-Z]\w*\("([\w-]+)"')
_VARIABLE: Final = re.compile(r'(?:Getenv|LookupEnv)\("(\w+)"\)')
_METRIC: Final = re.compile(r'(?:\bName:\s+|BuildFQName\([^")]+, )"(?:ipv[46]_)?([a-z][a-z0-9_]+)"')
_PREFIX: Final = re.compile(r'(\w+Prefix)\s+= "([\w.]+)"')
_KEY: Final = re.compile(r'"(metallb\.(?:io|universe\.tf)/[\w-]+)"|(\w+Prefix) \+ "/" \+ "([\w-]+)"')
_REASON: Final = re.compile(r'\.(?:Infof|Errorf)\(\w+, "([^"]+)", "')


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("version", nargs="?", default=VERSION, help=f"default: {VERSION}")
    version = parser.parse_args().version.removeprefix("v")
    try:
        source = download(version)
    except (NotPossible, LabError) as problem:
        print(f"metallb_surface: {problem}", file=sys.stderr)
        return 2
    missing = [thing for thing in sorted(set(find_missing(source))) if not is_intended(thing)]
    for thing in missing:
        print(f"missing: {thing}")
    print(f"{len(missing)} things of MetalLB {version} are missing")
    return 1 if missing else 0


def is_intended(thing: str) -> bool:
    return any(re.fullmatch(pattern, thing) for pattern in DIFFERENCES)


def download(version: str) -> Path:
    """Return the directory with MetalLB's source.  Raises NotPossible without Go, and LabError."""
    go = gobuild.find_go("MetalLB's source comes from Go's module proxy")
    module = f"{MODULE}@v{version}"
    with tempfile.TemporaryDirectory() as scratch:
        gobuild.run_go(go, "mod", "download", module, cwd=Path(scratch))
        return Path(gobuild.run_go(go, "env", "GOMODCACHE", cwd=Path(scratch)).strip()) / module


def find_missing(source: Path) -> Iterator[str]:
    """Yield each thing in MetalLB's source that Crier does not have."""
    yield from _fields(source)
    yield from _values(source)
    settings = {program: list(declared(kind).values()) for program, kind in SETTINGS.items()}
    for program, flags in settings.items():
        names = {name for flag in flags for name in (flag.name, *flag.other_names)}
        text = (source / program / "main.go").read_text(encoding="utf-8")
        yield from (f"flag {program} --{name}" for name in _FLAG.findall(text) if f"--{name}" not in names)
    variables = {flag.env for flags in settings.values() for flag in flags}
    files = (file for package in PACKAGES for file in (CHECKOUT / package).rglob("*.py"))
    own = "\n".join(file.read_text(encoding="utf-8") for file in files)
    texts = [
        file.read_text(encoding="utf-8")
        for directory in ("api", "controller", "frr-tools", "internal", "speaker")
        for file in (source / directory).rglob("*.go")
        if not file.name.endswith("_test.go")
    ]
    prefixes = dict(pair for text in texts for pair in _PREFIX.findall(text))
    for text in texts:
        yield from (f"variable {name}" for name in _VARIABLE.findall(text) if name not in variables)
        yield from (f"event {reason}" for reason in _REASON.findall(text) if f'"{reason}"' not in own)
        if "prometheus" in text or "package metrics" in text:
            for name in _METRIC.findall(text):
                if not re.search(rf'["_}}]{name}"', own):
                    yield f"metric {name}"
        for whole, prefix, name in _KEY.findall(text):
            key = whole or f"{prefixes.get(prefix, '')}/{name}"
            if not re.search(rf'["/]{key.partition("/")[2]}"', own):
                yield f"annotation or label {key}"


def _fields(source: Path) -> Iterator[str]:
    """Yield the parts of MetalLB's CRDs that Crier's CRDs do not have."""
    for file in sorted((source / "config" / "crd" / "bases").glob("metallb.io_*.yaml")):
        own_file = MANIFESTS / "chart" / "files" / "crds" / file.name
        if not own_file.exists():
            yield f"CRD {file.name}"
            continue
        theirs, ours = (yaml.safe_load(each.read_text(encoding="utf-8"))["spec"] for each in (file, own_file))
        versions = {version["name"]: version for version in ours["versions"]}
        for version in theirs["versions"]:
            name = f"{theirs['names']['kind']} {version['name']}"
            own = versions.get(version["name"], {"schema": {"openAPIV3Schema": {}}})
            if version["served"] and not own.get("served"):
                yield f"version {name}"
            columns = {column["name"] for column in own.get("additionalPrinterColumns", ())}
            for column in version.get("additionalPrinterColumns", ()):
                if column["name"] not in columns:
                    yield f"column {name} {column['name']}"
            yield from _properties(
                version["schema"]["openAPIV3Schema"], own["schema"]["openAPIV3Schema"], name
            )


def _properties(theirs: Mapping[str, Any], ours: Mapping[str, Any], path: str) -> Iterator[str]:
    """Yield the fields that only `theirs` has, and what only `theirs` accepts in the others."""
    if theirs.get("type") != ours.get("type"):
        yield f"field {path}: the type {theirs.get('type')}"
    for name in sorted(set(ours.get("required", ())) - set(theirs.get("required", ()))):
        yield f"field {path}: {name} is optional"
    for value in sorted(set(theirs.get("enum", ())) - set(ours.get("enum", theirs.get("enum", ())))):
        yield f"field {path}: the value {value}"
    for limit, sign in (("minimum", 1), ("maximum", -1)):
        if limit in ours and limit in theirs and sign * ours[limit] > sign * theirs[limit]:
            yield f"field {path}: the {limit} {theirs[limit]}"
    for name, inner in theirs.get("properties", {}).items():
        if name in ours.get("properties", {}):
            yield from _properties(inner, ours["properties"][name], f"{path}.{name}")
        else:
            yield f"field {path}.{name}"
    if "items" in theirs and "items" in ours:
        yield from _properties(theirs["items"], ours["items"], f"{path}[]")


def _values(source: Path) -> Iterator[str]:
    """Yield the values of MetalLB's chart that Crier's chart does not know."""
    values = yaml.safe_load((source / "charts" / "metallb" / "values.yaml").read_text(encoding="utf-8"))
    yield from (f"value {path}" for path in find_unknown_keys(_replace_nulls(values)))


def _replace_nulls(value: object) -> object:
    """Return the values with "" for null, because a new value of MetalLB counts even without a default."""
    if isinstance(value, dict):
        return {key: _replace_nulls(each) for key, each in value.items()}
    return "" if value is None else value


if __name__ == "__main__":
    sys.exit(main())
