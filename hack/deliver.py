#!/usr/bin/env python3
"""Builds the image of the current commit, and brings it to the nodes of kubectl's cluster: `make image`.

Only then it writes the manifests and the chart, so they never name an image that the nodes cannot get.
It needs Docker, Podman, or what hack/rootfs.py needs.
"""

from __future__ import annotations

import argparse
import importlib.util
import json
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final, NamedTuple

import release
from release import run
from release_properties import Release
from rootfs import MACHINES, native

sys.path.append(str(release.CHECKOUT))  # `make image` needs no virtual environment
from crier.kube.model.distributions import DISTRIBUTIONS, KUBEADM, Distribution, recognize_distribution

BUNDLED_CTRS: Final = tuple(each.ctr for each in DISTRIBUTIONS if each.ctr not in ("", KUBEADM.ctr))
"""The `ctr` of each distribution with a containerd of its own.  Plain `ctr` may reach Docker's there."""
IMPORT: Final = ("--namespace", "k8s.io", "images", "import", "-")
USAGE: Final = """say how the nodes get the image:
    make image IMAGE=registry.example.org/crier    pushes it with Docker or Podman
    make image LOAD="docker exec -i"               loads it into the nodes of kind or k3d
    make image LOAD="ssh -l root"                  loads it into nodes with containerd"""


class Node(NamedTuple):
    architecture: str
    distribution: Distribution


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("directory", type=Path, help="where the image's archive and the manifests go")
    parser.add_argument("--image", help="name without a tag; without --load, the image is pushed there")
    parser.add_argument("--load", help="command that runs a command on a node, such as ssh")
    parser.add_argument("--arch", choices=MACHINES, help="default: that of the nodes")
    options = parser.parse_args(argv)
    if not options.image and not options.load:
        sys.exit(f"image: {USAGE}")
    if options.image and ("/" not in options.image or ":" in options.image.rpartition("/")[2]):
        sys.exit(f"image: {options.image}: give a name with a registry and without a tag")
    engine = "" if options.load and can_build_without_engine() else find_engine()
    nodes = read_nodes() if options.load or not options.arch else {}
    for name, each in nodes.items():
        if options.load and not each.distribution.ctr:
            sys.exit(f"image: {name} runs {each.distribution.name}, which has no shell: use a registry")
    architectures = {options.arch} if options.arch else {each.architecture for each in nodes.values()}
    if len(architectures) != 1 or not architectures <= set(MACHINES):
        sys.exit(f"image: the nodes are {sorted(architectures)}; see docs/internals/building.md")
    options.directory.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="crier-image-") as scratch:
        made = release.prepare(Path(scratch), options.directory, options.image or release.LOCAL_IMAGE)
        archive = build(made, architectures.pop(), Path(scratch), engine)
        if options.load:
            for node in nodes:
                on_node = [*shlex.split(options.load), node]
                load(archive, [*on_node, *find_ctr(on_node), *IMPORT])
        else:
            load(archive, [engine, "load"])
            run(engine, "push", made.reference)
        write_manifests(made)
    print(f"image: the nodes can run {made.reference}. Next: kubectl apply -f {options.directory}/crier.yaml")
    return 0


def find_engine() -> str:
    """Return the command of a container engine that works.  Exit if there is none."""
    problem = "install Docker or Podman"
    for engine in filter(shutil.which, ("docker", "podman")):
        done = subprocess.run([engine, "info"], stdin=subprocess.DEVNULL, capture_output=True, check=False)
        if done.returncode == 0:
            return engine
        problem = f"`{engine} info` fails: {' '.join(done.stderr.decode(errors='replace').split())}"
    sys.exit(f"image: {problem}")


def read_nodes() -> dict[str, Node]:
    """Return the nodes by name."""
    nodes = {}
    for item in json.loads(run("kubectl", "get", "nodes", "--output=json"))["items"]:
        meta, info = item["metadata"], item["status"]["nodeInfo"]
        versions = f"{info.get('kubeletVersion', '')} {info.get('osImage', '')}"
        keys = (*meta.get("labels", ()), *meta.get("annotations", ()))
        nodes[meta["name"]] = Node(info["architecture"], recognize_distribution(versions, keys))
    return nodes


def build(made: Release, arch: str, scratch: Path, engine: str) -> Path:
    """Write the archive of the image, and return its path."""
    print(f"image: building {made.reference} for {arch}", file=sys.stderr)
    if can_build_without_engine():
        release.image(made, arch, scratch / "cache", scratch / arch)
    else:
        # Podman 4.3 does not define BUILDPLATFORM.  Docker does without it, and prints no such line.
        own_platform = re.findall(r"OsArch: (linux/\S+)", run(engine, "info"))
        run(
            engine, "build", f"--platform=linux/{arch}", f"--build-arg=TARGETARCH={arch}",
            *(f"--build-arg=BUILDPLATFORM={each}" for each in own_platform),
            f"--build-arg=SOURCE_DATE_EPOCH={made.moment}",
            "--target=crier", f"--tag={made.reference}", str(made.source),
        )  # fmt: skip
        made.archive(arch).unlink(missing_ok=True)  # Podman does not overwrite an archive
        run(engine, "save", f"--output={made.archive(arch)}", made.reference)
    return made.archive(arch)


def can_build_without_engine() -> bool:
    """Return True if this machine can do the work of the Dockerfile itself."""
    has_debians_keys = any(Path("/etc/apt/trusted.gpg.d").glob("debian-archive-*"))
    return has_debians_keys and bool(native()) and importlib.util.find_spec("pip") is not None


def find_ctr(on_node: list[str]) -> list[str]:
    """Return the command that reaches the kubelet's containerd on a node.

    The script goes to the shell's input, because ssh splits arguments again and `docker exec` does not.
    """
    script = "PATH=$PATH:/usr/local/bin:/snap/bin\n" + "".join(
        f"path=$(command -v {program}) && $path {arguments} version </dev/null >/dev/null 2>&1 "
        f'&& echo "ctr: $path {arguments}"\n'
        for program, arguments in (ctr.split(maxsplit=1) for ctr in BUNDLED_CTRS)
    )
    done = subprocess.run([*on_node, "sh"], input=script, stdout=subprocess.PIPE, text=True, check=False)
    found = (line.split()[1:] for line in done.stdout.splitlines() if line.startswith("ctr: "))
    return next(found, [KUBEADM.ctr])


def load(archive: Path, command: list[str]) -> None:
    """Run a command that reads the archive from its input."""
    print(f"image: {shlex.join(command)}", file=sys.stderr)
    with archive.open("rb") as file:
        if subprocess.run(command, stdin=file, stdout=subprocess.DEVNULL, check=False).returncode:
            sys.exit("image: this command failed, so no manifests were written")


def write_manifests(made: Release) -> None:
    """Write the files for `kubectl apply -f` and the directory `manifests`, with the name of the image."""
    shutil.rmtree(made.out / "manifests", ignore_errors=True)
    shutil.copytree(made.source / "manifests", made.out / "manifests")
    release.write_installations(made)


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except FileNotFoundError as missing:
        sys.exit(f"image: {missing.filename} is not installed")
