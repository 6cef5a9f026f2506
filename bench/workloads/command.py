"""The subcommands of `crier` and the status page, as real processes.

The cluster is that of `mixed_cluster.py`.  The command uses `--via node`, as the lab's pod proxy is slow.
`simulate drain` stands for `drain` and `undrain`, which plan in the same way, and then wait for speakers.
"""

from __future__ import annotations

import http.client
import sys
import tempfile
from collections.abc import Callable, Iterable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

import yaml

from bench.large import objects
from bench.large.objects import SYSTEM, Stage, name_node
from bench.workloads import captures, mixed_cluster
from bench.workloads.mixed_cluster import SERVICES_PER_NODE, Stored
from bench.workloads.programs import count_command_calls, measure_command, measure_short_command, read_memory
from bench.workloads.workload import Cost, Group, WrongResult, python_in, require
from crier.kube import resources
from lab.host.process import read_cpu_seconds
from lab.node.kubelet import pod_manifest

PAGE_PORT: Final = 17472
PAGE: Final = "the status page"
PREFLIGHT: Final = "crier check --cluster before a migration"
NODE: Final = name_node(7)
WITH_CLUSTER: Final = {
    "crier status": ("status", "matches no running pod"),
    "crier status --all": ("status --all", "team-19/s499"),
    "crier doctor": ("doctor", "matches no running pod"),
    "crier why": ("why team-0/s7 --no-client-test", "10.200.0.8"),
    "crier events": ("events", "IPAllocated"),
    "crier pools": ("pools", "pool-4"),
    "crier simulate drain": (f"simulate drain {NODE}", NODE),
    "crier rebalance --dry-run": ("rebalance --dry-run", "Moves"),
    "crier check --cluster FILE": ("check --cluster {directory}/pools.yaml", "Services would change"),
    "crier support-bundle": ("support-bundle --output {directory}/bundle.tar.gz", "bundle.tar.gz"),
}
"""For each row, the arguments and a part of the right output."""
_calls: Final[dict[tuple[str, int, Path], float]] = {}
"""The calls of each row, size and checkout.  Further runs need not count them again."""


def measure_with_cluster(nodes: int, source: Path) -> dict[str, Cost]:
    work = partial(_look_at_cluster, nodes, source)
    return objects.play(nodes, SERVICES_PER_NODE * nodes, work, server=mixed_cluster.__name__)


def _look_at_cluster(nodes: int, source: Path, stage: Stage) -> dict[str, Cost]:
    command = python_in(source, "import runpy; runpy.run_module('allocator', run_name='__main__')")
    environment = {"METALLB_POD_NAME": "controller"}
    controller = stage.start_command((*command, "--webhook-mode=disabled"), env=environment).pid
    stage.start_server("bench.workloads.played_speakers", nodes)
    objects.wait_for_rest(controller)
    _write_manifests(
        stage.directory / "pools.yaml", mixed_cluster.list_configuration(SERVICES_PER_NODE * nodes)
    )

    def measure_row(name: str) -> Cost:
        arguments, expected = WITH_CLUSTER[name]
        words = ("crier", *arguments.format(directory=stage.directory).split(), "--via=node", "--timeout=60")
        cost = measure_command(source, words, expected, stage.start_command)
        if (key := (name, nodes, source)) not in _calls:
            _calls[key] = count_command_calls(source, words, expected, stage.start_command)
        return cost._replace(calls=_calls[key])

    rows: dict[str, Callable[[], Cost]] = {name: partial(measure_row, name) for name in WITH_CLUSTER}
    rows[PAGE] = partial(_measure_page, controller, nodes)
    costs = {}
    for name, measure in rows.items():
        try:
            costs[name] = measure()
        except WrongResult as problem:
            print(f"{source}, {nodes} nodes: {problem}", file=sys.stderr)
    return costs


def _measure_page(controller: int, nodes: int) -> Cost:
    Path(f"/proc/{controller}/clear_refs").write_text("5", "utf-8")  # resets the peak of its memory
    began, memory = read_cpu_seconds(controller), read_memory(controller, "VmRSS")
    with closing(http.client.HTTPConnection("127.0.0.1", PAGE_PORT)) as connection:
        connection.request("GET", "/")
        page = connection.getresponse().read().decode()
    require(f" VIPs on {nodes} nodes" in page and "no answer" not in page, "the page is incomplete")
    return Cost(read_cpu_seconds(controller) - began, read_memory(controller, "VmHWM") - memory)


def _write_manifests(path: Path, contents: Iterable[Stored]) -> None:
    documents = []
    for kind, namespace, body in contents:
        body["metadata"]["namespace"] = namespace
        documents.append({"apiVersion": kind.api_version, "kind": kind.kind, **body})
    path.write_text(yaml.dump_all(documents, Dumper=yaml.CSafeDumper), "utf-8")


def measure_preflight(nodes: int, source: Path) -> dict[str, Cost]:
    services = SERVICES_PER_NODE * nodes

    def check(stage: Stage) -> dict[str, Cost]:
        _create_workload(stage, resources.DEPLOYMENTS, "controller")
        _create_workload(stage, resources.DAEMON_SETS, "speaker")
        words, expected = ("crier", "check", "--cluster"), f"the other {services - 10} Services"
        return {PREFLIGHT: measure_command(source, words, expected, stage.start_command)}

    return objects.play(nodes, services, check, server=mixed_cluster.__name__)


def _create_workload(stage: Stage, kind: resources.Resource, component: str) -> None:
    """Let the cluster look as if it ran MetalLB."""
    meta = pod_manifest(SYSTEM, component, component, "")["metadata"]
    pod = {"containers": [{"name": component, "image": f"metallb/{component}:v0.16.1"}]}
    spec = {"selector": {"matchLabels": meta["labels"]}, "template": {"metadata": meta, "spec": pod}}
    body = {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": meta, "spec": spec}
    stage.api.create(kind.path(SYSTEM), body)


def measure_check(services: int, source: Path) -> dict[str, Cost]:
    contents = *mixed_cluster.list_configuration(services), *map(mixed_cluster.make_service, range(services))
    with tempfile.TemporaryDirectory() as directory:
        _write_manifests(Path(directory, "all.yaml"), contents)
        expected = f"objects checked: {len(contents)}, errors: 0"
        return {"crier check FILE": measure_short_command(source, ("crier", "check", directory), expected)}


def measure_decode(frames: int, source: Path) -> dict[str, Cost]:
    with tempfile.NamedTemporaryFile() as file:
        captures.write_capture(Path(file.name), captures.list_lan_frames(frames))
        return {"crier decode": measure_short_command(source, ("crier", "decode", file.name), "Moved: ")}


GROUPS: Final = (
    Group((*WITH_CLUSTER, PAGE), f"nodes, {SERVICES_PER_NODE} Services each", 100, measure_with_cluster),
    Group((PREFLIGHT,), f"nodes, {SERVICES_PER_NODE} Services each", 100, measure_preflight),
    Group(("crier check FILE",), "Services", 500, measure_check),
    Group(("crier decode",), "frames", 10_000, measure_decode),
)
