"""The building blocks with which the test cases in this package inject and repair faults in a lab cluster.

A step is a function that gets the running lab (`Stage`) and does one thing to it.  Most functions here return
a step.  An `item` names an API object as `kind/name`.
"""

from __future__ import annotations

import signal
from collections.abc import Mapping
from typing import Any, Final

import trio

from lab.faults.fault import Step
from lab.faults.stage import KINDS, Stage
from lab.node.kubelet import slice_manifest
from lab.rest import Object
from lab.services import LabService, ServicePort

NEW_SERVICE: Final = "shop"
"""Name of the Service that faults create.  Its pods are those of `web`."""
_CONTENT: Final[tuple[str, ...]] = ("spec", "endpoints", "ports")
"""The fields of an object that `restore` writes back."""


def patch(item: str, **fields: Any) -> Step:
    """Change fields of an object's spec, as `kubectl patch --type=merge` does.  None removes a field."""

    def step(stage: Stage) -> None:
        stage.remember(item)
        stage.api.merge(stage.path(item), {"spec": fields})

    return step


def restore(item: str) -> Step:
    """Give an object the spec or the endpoints back that it had before the fault."""

    def step(stage: Stage) -> None:
        before, now = stage.before.pop(item), stage.object(item)
        content: Object = {key: before[key] for key in _CONTENT if key in before}
        if not now:
            kind, _, name = item.partition("/")
            stage.create(kind, {"metadata": {"name": name}, **content})
            return
        if "spec" in content:
            content["spec"] = {**dict.fromkeys(now["spec"]), **content["spec"]}  # None removes a field
        stage.api.merge(stage.path(item), content)

    return step


def run_suggested_command(edit: str = "") -> Step:
    """Run the command that `crier` has suggested as the remedy, if any.

    `edit` is a sed expression for what the user changes if that command opens an editor.
    """

    async def step(stage: Stage) -> None:
        if stage.remedy.words:
            await trio.to_thread.run_sync(stage.run_remedy, edit)

    return step


def keep_only(item: str) -> Step:
    """Restore an object as it was before the fault, and delete all others of its kind."""

    def step(stage: Stage) -> None:
        kind, _, name = item.partition("/")
        for other in stage.api.request("GET", KINDS[kind].path)["items"]:
            if other["metadata"]["name"] != name:
                stage.api.delete(stage.path(f"{kind}/{other['metadata']['name']}"))
        restore(item)(stage)

    return step


def delete(*items: str) -> Step:
    def step(stage: Stage) -> None:
        for item in items:
            stage.remember(item)
            stage.api.delete(stage.path(item))

    return step


def create(kind: str, name: str, spec: Object) -> Step:
    return lambda stage: stage.create(kind, {"metadata": {"name": name}, "spec": spec})


def annotate(item: str, annotations: Mapping[str, str | None]) -> Step:
    """Set annotations of an object, or of each node if `item` is `node/*`.  None removes one."""
    return _change_metadata(item, {"annotations": dict(annotations)})


def label(item: str, labels: Mapping[str, str | None]) -> Step:
    """Set labels of an object, or of each node if `item` is `node/*`.  None removes one."""
    return _change_metadata(item, {"labels": dict(labels)})


def _change_metadata(item: str, metadata: Object) -> Step:
    def step(stage: Stage) -> None:
        items = [f"node/{name}" for name in stage.lan.nodes] if item == "node/*" else [item]
        for each in items:
            stage.api.merge(stage.path(each), {"metadata": metadata})

    return step


def create_service(
    name: str = NEW_SERVICE,
    *,
    families: tuple[str, ...] = ("IPv4",),
    policy: str = "Cluster",
    port: int = 80,
    annotations: Mapping[str, str] | None = None,
    **spec: Any,
) -> Step:
    """Create a Service with ready pods.  `spec` has further fields."""
    service = LabService(name, families, (ServicePort("http", "TCP", port, 8080),), policy, "")

    def step(stage: Stage) -> None:
        manifest = service.manifest(prefer_same_node=False)
        manifest["metadata"]["annotations"] = dict(annotations or {})
        manifest["spec"].update(spec)
        stage.create("service", manifest)
        for family in families:
            hosts = stage.lan.nodes.values()
            stage.create("endpoints", slice_manifest(service, family, hosts, prefer_same_node=False))

    return step


async def let_controller_read(_: Stage) -> None:
    """Wait until the controller has certainly seen the last change, before a step that depends on it."""
    await trio.sleep(1.0)


def delete_service(name: str = NEW_SERVICE) -> Step:
    def step(stage: Stage) -> None:
        for item in (f"service/{name}", f"endpoints/{name}-ipv4", f"endpoints/{name}-ipv6"):
            stage.api.delete(stage.path(item))

    return step


def serve_on(service: str, *nodes: str) -> Step:
    """Let only the pods on these nodes serve a Service."""

    def step(stage: Stage) -> None:
        item = f"endpoints/{service}-ipv4"
        stage.remember(item)
        kept = [each for each in stage.object(item)["endpoints"] if each["nodeName"] in nodes]
        for endpoint in kept:
            endpoint.pop("hints", None)
        stage.api.merge(stage.path(item), {"endpoints": kept})

    return step


def send_to_port(service: str, number: int) -> Step:
    """Let a Service send its packets to another port of its pods, as a wrong targetPort does."""

    def step(stage: Stage) -> None:
        item = f"endpoints/{service}-ipv4"
        stage.remember(item)
        ports = [{**port, "port": number} for port in stage.object(item)["ports"]]
        stage.api.merge(stage.path(item), {"ports": ports})

    return step


def on(host: str, command: str) -> Step:
    """Run a command line as root on a host, on the `switch`, or on `every` node."""

    def step(stage: Stage) -> None:
        for name in stage.lan.nodes if host == "every" else (host,):
            stage.run(name, command)

    return step


def drop_frames(*rules: str) -> Step:
    """Let the switch drop all frames to which one of these nftables conditions applies."""
    return on("switch", filter_packets("bridge", "forward", *rules))


def filter_packets(family: str, hook: str, *rules: str) -> str:
    """Return the command that drops all packets to which one of these nftables conditions applies."""
    body = "".join(f"{rule} drop\n" for rule in rules)
    chain = f"chain f {{\ntype filter hook {hook} priority 1; policy accept;\n{body}}}\n"
    return f"nft -f - <<'END'\ntable {family} operator {{\n{chain}}}\nEND"


def forward_all_frames() -> Step:
    return on("switch", "nft delete table bridge operator")


def send(process: str, number: signal.Signals) -> Step:
    """Send a signal to a process of the lab."""
    return lambda stage: stage.process(process).send(number)
