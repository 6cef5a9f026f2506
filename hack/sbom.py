#!/usr/bin/env python3
"""Lists the content of an image's file system as CycloneDX 1.5 JSON: `hack/sbom.py ROOT [--out FILE]`.

It finds Python distributions by their metadata, Debian packages by their control files in
/var/lib/dpkg/status.d, and those of conda-forge by their records in /usr/conda-meta.  It compares the files
with the checksums that each package ships, and lists those that the image changes or lacks.  The same files
give the same output.
"""

from __future__ import annotations

import argparse
import base64
import csv
import email.parser
import hashlib
import json
import sys
import uuid
from collections.abc import Iterator, Mapping
from importlib.metadata import Distribution, distributions
from pathlib import Path, PurePosixPath
from typing import Any, Final

SITE: Final = "usr/lib/python3.14/site-packages"
OURS: Final = "crier-lb"
NAMESPACE: Final = uuid.UUID("6ba7b811-9dad-11d1-80b4-00c04fd430c8")  # RFC 4122, URLs

Component = dict[str, Any]


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("root", type=Path)
    parser.add_argument("--out", type=Path, help="else standard output")
    options = parser.parse_args()
    if options.out is None:
        sys.stdout.write(render(options.root))
    else:
        write(options.root, options.out)
    return 0


def write(root: Path, file: Path) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(render(root), encoding="utf-8")


def render(root: Path) -> str:
    return json.dumps(document(root), indent=1, sort_keys=True) + "\n"


def document(root: Path) -> dict[str, Any]:
    components = sorted((*python(root), *debian(root), *conda(root)), key=lambda each: str(each["bom-ref"]))
    ours = [component for component in components if component["name"] == OURS]
    if len(ours) != 1:
        sys.exit(f"sbom: {len(ours)} distributions named {OURS} under {root / SITE}, need one")
    (crier,) = ours
    rest = [component for component in components if component is not crier]
    digest = hashlib.sha256(
        "\n".join(str(component["bom-ref"]) for component in components).encode()
    ).hexdigest()
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "serialNumber": f"urn:uuid:{uuid.uuid5(NAMESPACE, digest)}",
        "version": 1,
        "metadata": {"component": {**crier, "type": "container"}},
        "components": rest,
        "dependencies": [
            {"ref": crier["bom-ref"], "dependsOn": [component["bom-ref"] for component in rest]}
        ],
    }


def python(root: Path) -> Iterator[Component]:
    for distribution in distributions(path=[str(root / SITE)]):
        name = distribution.metadata["Name"].lower().replace("_", "-").replace(".", "-")
        url = f"pkg:pypi/{name}@{distribution.version}"
        yield {
            "type": "library",
            "bom-ref": url,
            "name": distribution.metadata["Name"],
            "version": distribution.version,
            "purl": url,
            **licence(distribution),
            **describe_changes(root, "sha256", read_record(distribution)),
        }


def licence(found: Distribution) -> Component:
    meta = found.metadata
    if expression := meta.get("License-Expression"):
        return {"licenses": [{"expression": expression}]}
    classified = [
        classifier.rpartition(" :: ")[2]
        for classifier in meta.get_all("Classifier") or ()
        if classifier.startswith("License ::")
    ]
    named = classified or [text for text in [meta.get("License") or ""] if text and "\n" not in text]
    return {"licenses": [{"license": {"name": name}} for name in named]} if named else {}


def read_record(distribution: Distribution) -> dict[str, bytes]:
    """Return the SHA-256 of each file of a wheel, by its path in the image (PEP 376)."""
    rows = csv.reader((distribution.read_text("RECORD") or "").splitlines())
    return {
        f"{SITE}/{path}": base64.urlsafe_b64decode(checksum.removeprefix("sha256=") + "=")
        for path, checksum, _size in rows
        if checksum
    }


def debian(root: Path) -> Iterator[Component]:
    for md5sums in sorted((root / "var/lib/dpkg/status.d").glob("*.md5sums")):
        control = email.parser.Parser().parsestr(md5sums.with_suffix("").read_text(encoding="utf-8"))
        name, version, arch = control["Package"], control["Version"], control["Architecture"]
        url = f"pkg:deb/debian/{name}@{version}?arch={arch}"
        lines = (line.split(maxsplit=1) for line in md5sums.read_text(encoding="utf-8").splitlines())
        changes = describe_changes(root, "md5", {path: bytes.fromhex(checksum) for checksum, path in lines})
        yield {"type": "library", "bom-ref": url, "name": name, "version": version, "purl": url, **changes}


def conda(root: Path) -> Iterator[Component]:
    for file in sorted((root / "usr/conda-meta").glob("*.json")):
        record = json.loads(file.read_bytes())
        url = "pkg:conda/{name}@{version}?build={build}&channel=conda-forge&subdir={subdir}".format_map(
            record
        )
        paths = record["paths_data"]["paths"]
        checksums = {f"usr/{entry['_path']}": bytes.fromhex(entry["sha256"]) for entry in paths}
        yield {
            "type": "library",
            "bom-ref": url,
            "name": record["name"],
            "version": record["version"],
            "purl": url,
            "licenses": [{"expression": record["license"]}],
            **describe_changes(root, "sha256", checksums),
        }


def describe_changes(root: Path, algorithm: str, checksums: Mapping[str, bytes]) -> Component:
    """Return the fields that say how a package in the image differs from the original; none if it does not.

    The property `crier:changed` names a file with other content.  `crier:removed` names a missing file, or a
    directory that is missing or has only changed files.
    """
    removed = {path for path in checksums if not (root / path).exists()}
    changed = {
        path
        for path in checksums.keys() - removed
        if hashlib.new(algorithm, (root / path).read_bytes(), usedforsecurity=False).digest()
        != checksums[path]
    }
    if not removed and not changed:
        return {}
    intact_directories = {PurePosixPath(path).parent for path in checksums.keys() - removed - changed}
    stub_directories = {PurePosixPath(path).parent for path in changed} - intact_directories

    def find_topmost_removed(path: PurePosixPath) -> PurePosixPath:
        gone = (
            each for each in reversed(path.parents) if each in stub_directories or not (root / each).exists()
        )
        return next(gone, path)

    topmost = {str(find_topmost_removed(PurePosixPath(path))) for path in removed}
    return {
        "pedigree": {
            "notes": f"Crier's image changes {len(changed)} and removes {len(removed)} of its files."
        },
        "properties": [
            *({"name": "crier:changed", "value": f"/{path}"} for path in sorted(changed)),
            *({"name": "crier:removed", "value": f"/{path}"} for path in sorted(topmost)),
        ],
    }


if __name__ == "__main__":
    sys.exit(main())
