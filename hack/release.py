#!/usr/bin/env python3
"""Builds everything that a release page needs: `hack/release.py DIRECTORY [--image NAME] [--url URL]`.

It uses the files of the current commit and no others.  The same commit gives the same files, as long as
Debian stable has the same packages.  It needs Debian, and what `make release` installs.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import platform
import re
import runpy
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

import archives
import release_notes
from release_properties import Release
from rootfs import MACHINES

CHECKOUT: Final = Path(__file__).resolve().parents[1]
LOCAL_IMAGE: Final = "localhost/crier"
"""Name of an image that is loaded.  A node that lacks the image asks no public registry for it."""
CHARTS: Final = {"crier": "chart", "metallb": "metallb"}
"""The name of each chart, and its folder in manifests/."""
PLUGIN: Final = """#!/bin/sh
# crier {version}: the command, with its own Python.  The first start unpacks it.
set -eu
home=${{XDG_CACHE_HOME:-$HOME/.cache}}/kubectl-crier/{digest}
if [ ! -d "$home" ]; then
    rm -rf "${{home%/*}}"
    mkdir -p "${{home%/*}}"
    new=$(mktemp -d "$home.XXXXXX")
    tail -n +{lines} "$0" | tar -xz -C "$new"
    mv "$new" "$home"
fi
libraries=$home/usr/lib/{machine}-linux-gnu
set -- "$home/usr/bin/python3" -I "$home/usr/bin/crier" "$@"
exec "$libraries"/ld-linux-*.so.* --library-path "$libraries" "$@"
"""


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("directory", type=Path, help="where the files go; it must be empty")
    parser.add_argument("--image", default=LOCAL_IMAGE, help="where the image will be published")
    parser.add_argument("--url", default="", help="address of the repository with the release page")
    parser.add_argument("--tag", help="check that the version fits this tag, such as v0.2.0")
    parser.add_argument("--cache", type=Path, help="keep downloads here for the next time")
    options = parser.parse_args()
    options.directory.mkdir(parents=True, exist_ok=True)
    if any(options.directory.iterdir()):
        parser.error(f"{options.directory} is not empty")
    with tempfile.TemporaryDirectory(prefix="crier-release-") as scratch:
        release = prepare(Path(scratch), options.directory, options.image, options.url)
        if options.tag not in (None, f"v{release.version}"):
            sys.exit(f"release: {options.tag} does not fit {release.version}; see crier/version.py")
        build(release, (options.cache or Path(scratch, "cache")).absolute(), Path(scratch))
    return 0


def prepare(scratch: Path, out: Path, image: str, url: str = "") -> Release:
    """Copy the current commit into `scratch`, with the names of a release."""
    source = scratch / "source"
    export(source)
    version = runpy.run_path(str(source / "crier" / "version.py"))
    moment = int(version["find_commit"]().partition(" ")[0] or 0)
    os.environ["SOURCE_DATE_EPOCH"] = str(moment)
    release = Release(source, out.absolute(), version["version"](), image, url, moment)
    name_release(release)
    return release


def build(release: Release, cache: Path, scratch: Path) -> None:
    describe_release(release)
    manifests(release)
    wheels(release)
    plugins = {arch: plugin(release, arch, cache, scratch / arch) for arch in MACHINES}
    release.write("krew.yaml", krew_manifest(release, plugins))
    sums = [
        f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n"
        for file in sorted(release.out.iterdir())
    ]
    release.write("SHA256SUMS", "".join(sums))


def export(directory: Path) -> None:
    """Write the files of the current commit, or those of an unpacked source archive, to a directory."""
    if (CHECKOUT / ".git").exists():
        directory.mkdir()
        with tempfile.NamedTemporaryFile(suffix=".tar") as archive:
            run("git", "-C", str(CHECKOUT), "archive", f"--output={archive.name}", "HEAD")
            run("tar", "-xf", archive.name, "-C", str(directory))
    else:
        ignored = [line.rstrip("/") for line in (CHECKOUT / ".gitignore").read_text("utf-8").splitlines()]
        shutil.copytree(CHECKOUT, directory, symlinks=True, ignore=shutil.ignore_patterns(*ignored))
        restore_symlinks(directory)


def restore_symlinks(directory: Path) -> None:
    """Restore the symbolic links that a ZIP program has unpacked as files with the path of their target."""
    for file in list(filter(Path.is_file, directory.rglob("*"))):
        if target := re.fullmatch(rb"\.\./[\w./]+", file.read_bytes()):
            file.unlink()
            file.symlink_to(target[0].decode())


def name_release(release: Release) -> None:
    """Write the version and the image into the files that name them."""
    chart = {r"^version: .*": f"version: {release.semver}", r"^appVersion: .*": f"appVersion: {release.tag}"}
    substitute(release.source / "manifests/chart/Chart.yaml", chart)
    for name in ("values.yaml", "files/defaults.json"):
        substitute(
            release.source / "manifests/chart" / name, {'(repository"?): ""': rf'\1: "{release.image}"'}
        )
    for library in release.source.glob("*/pyproject.toml"):
        version = {r"^__version__: Final = .*": f'__version__: Final = "{release.version}"'}
        substitute(library.with_name("__init__.py"), version)
    substitute(
        release.source / "manifests/base/kustomization.yaml",
        {r"newTag: .*": f"newName: {release.image}\n    newTag: {release.tag}"},
    )
    copy_chart_as_metallb(release.source / "manifests")


def copy_chart_as_metallb(directory: Path) -> None:
    """Add a copy of the chart with the name of MetalLB's chart.

    Flux uninstalls a release whose chart changes its name.  So a migration from MetalLB needs this copy, and
    releases of the chart `crier` need the original.
    """
    copy = shutil.copytree(directory / "chart", directory / "metallb")
    substitute(copy / "Chart.yaml", {r"^name: crier$": "name: metallb"})


def describe_release(release: Release) -> None:
    """Write the release's notes, and give each package its licence and its lines for the installation."""
    source = release.source
    notes = release.write("release-notes.md", release_notes.render_notes(release))
    (source / "README.md").write_bytes(b"# Crier\n\n" + notes)  # the description of the Python package
    shutil.copy(source / "LICENSE", source / "manifests")
    for name, folder in CHARTS.items():
        chart = source / "manifests" / folder
        shutil.copy(source / "LICENSE", chart)
        rewrite(chart / "README.md", partial(release_notes.rewrite_chart_readme, release, name))
        if release.url:  # GitHub links a package to the repository that it names as its source
            substitute(chart / "Chart.yaml", {r"^(type: .*)": rf"\1\nsources: [{release.url}]"})
    for library in (project.parent for project in source.glob("*/pyproject.toml")):
        rewrite(library / "README.md", partial(release_notes.rewrite_library_readme, release, library.name))
    if release.url:
        substitute(source / "setup.cfg", {r"^(license = .*)": rf"\1\nurl = {release.url}"})


def rewrite(file: Path, change: Callable[[str], str]) -> None:
    file.write_text(change(file.read_text(encoding="utf-8")), encoding="utf-8")


def substitute(file: Path, changes: Mapping[str, str]) -> None:
    text = file.read_text(encoding="utf-8")
    for pattern, replacement in changes.items():
        text, count = re.subn(pattern, replacement, text, flags=re.MULTILINE)
        if not count:
            sys.exit(f"release: {file.name} has no line with {pattern}")
    file.write_text(text, encoding="utf-8")


def manifests(release: Release) -> None:
    """Write the manifests: the files to apply, a directory for kustomize, and the charts."""
    directory = release.source / "manifests"
    write_installations(release)

    def pack(file: str, folder: Path, prefix: str) -> None:
        release.write(file, archives.compress(archives.tar(folder, release.moment, prefix=prefix)))

    pack("manifests.tar.gz", directory, "manifests/")
    for name, folder in CHARTS.items():
        pack(f"{name}-{release.semver}.tgz", directory / folder, f"{name}/")


def write_installations(release: Release) -> None:
    """Write the files for `kubectl apply -f`: the recommended installation, and the two smaller ones."""
    directory = release.source / "manifests"
    release.write("crier.yaml", run("kubectl", "kustomize", str(directory / "recommended")))
    for name in ("base", "before-1.30"):
        release.write(f"crier-{name}.yaml", run("kubectl", "kustomize", str(directory / name)))


def wheels(release: Release) -> None:
    """Build the Python packages with the pinned setuptools.  Before pip 25.3, PIP_CONSTRAINT selects it."""
    pins = str(release.source / "constraints.txt")
    for project in sorted(release.source.rglob("pyproject.toml")):
        run(
            sys.executable, "-m", "pip", "wheel", "--quiet", "--disable-pip-version-check", "--no-deps",
            f"--wheel-dir={release.out}", str(project.parent),
            environment={"PIP_BUILD_CONSTRAINT": pins, "PIP_CONSTRAINT": pins},
        )  # fmt: skip


def image(release: Release, arch: str, cache: Path, root: Path) -> bytes:
    """Write the image for an architecture, and its bill of materials.  Return its compressed layer."""
    rootfs = release.source / "hack" / "rootfs.py"
    run(sys.executable, str(rootfs), f"--arch={arch}", f"--cache={cache}", str(root))
    layer = archives.tar(root, release.moment)
    compressed = archives.compress(layer)
    settings = image_settings(release)
    release.archive(arch).write_bytes(
        archives.image(layer, compressed, arch, settings, release.reference, release.moment)
    )
    shutil.copy(root / "usr/share/crier/sbom.cdx.json", release.out / f"crier-image-{arch}.cdx.json")
    return compressed


def plugin(release: Release, arch: str, cache: Path, root: Path) -> bytes:
    """Write the image, and the kubectl plugin that contains its files.  Return the plugin's archive."""
    compressed = image(release, arch, cache, root)
    start = PLUGIN.format(
        version=release.version, digest=hashlib.sha256(compressed).hexdigest()[:16], machine=MACHINES[arch],
        lines=PLUGIN.count("\n") + 1,
    )  # fmt: skip
    folder = root.with_name(f"plugin-{arch}")
    folder.mkdir()
    (folder / "kubectl-crier").write_bytes(start.encode() + compressed)
    (folder / "kubectl-crier").chmod(0o755)
    shutil.copy(release.source / "LICENSE", folder)
    check(release, arch, root, folder / "kubectl-crier")
    archive = archives.compress(archives.tar(folder, release.moment), level=1)
    return release.write(f"kubectl-crier-linux-{arch}.tar.gz", archive)


def check(release: Release, arch: str, root: Path, plugin: Path) -> None:
    """Start the plugin, or the same files under emulation if this machine has another architecture."""
    command = [str(plugin)]
    if (machine := MACHINES[arch]) != platform.machine():
        python, program = (str(root / "usr/bin" / name) for name in ("python3", "crier"))
        command = [f"qemu-{machine}", "-L", str(root), python, "-I", program]
    printed = run(*command, "--version", environment={"XDG_CACHE_HOME": str(root.parent)}).strip()
    print(f"release: {arch} says: crier {printed}", file=sys.stderr)
    if printed != release.version:
        sys.exit(f"release: expected {release.version}")


def image_settings(release: Release) -> dict[str, Any]:
    """Return the settings of the image, which the Dockerfile has, too."""
    text = (release.source / "Dockerfile").read_text(encoding="utf-8")
    (user,) = re.findall(r"^USER (.*)$", text, re.MULTILINE)
    (command,) = re.findall(r"^CMD (.*)$", text, re.MULTILINE)
    labels = {"source": release.url, "version": release.version, "licenses": "Apache-2.0"}
    return {
        "User": user,
        "Cmd": json.loads(command),
        "Env": ["PATH=/usr/bin"],
        "Labels": {f"org.opencontainers.image.{name}": value for name, value in labels.items() if value},
    }


def krew_manifest(release: Release, plugins: Mapping[str, bytes]) -> str:
    """Return the manifest for `kubectl krew install --manifest-url`."""
    platforms = [
        {
            "selector": {"matchLabels": {"os": "linux", "arch": arch}},
            "uri": release.address_of(f"kubectl-crier-linux-{arch}.tar.gz"),
            "sha256": hashlib.sha256(archive).hexdigest(),
            "bin": "kubectl-crier",
        }
        for arch, archive in plugins.items()
    ]
    manifest = {
        "apiVersion": "krew.googlecontainertools.github.com/v1alpha2",
        "kind": "Plugin",
        "metadata": {"name": "crier"},
        "spec": {
            "version": f"v{release.semver}",
            "homepage": release.url,
            "shortDescription": "Show and check the load balancer Crier",
            "description": "It shows which node has the address of a Service and why,\n"
            "checks that Services work, and moves addresses off a node.\n",
            "platforms": platforms,
        },
    }
    return json.dumps(manifest, indent=2) + "\n"  # JSON is YAML, too


def run(*command: str, environment: Mapping[str, str] | None = None) -> str:
    variables = {**os.environ, **(environment or {})}
    done = subprocess.run(command, stdout=subprocess.PIPE, encoding="utf-8", check=False, env=variables)
    if done.returncode:
        sys.exit(f"release: {' '.join(command[:4])} ... failed with status {done.returncode}")
    return done.stdout


if __name__ == "__main__":
    sys.exit(main())
