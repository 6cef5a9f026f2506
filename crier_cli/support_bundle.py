"""`crier support-bundle`: writes one archive with everything a support request needs, without secrets.

The archive has the results of `crier status` and `crier doctor`, what Crier reads of the API objects
(`bundle_objects.py`), the status documents of Crier's pods, and the logs of its own containers.  What
cannot be read is listed as a gap, and does not stop the command.

A speaker's documents are `/status` (its own state), `/why` (which nodes may announce each Service) and
`/host` (its node's settings); `skew` is the offset of its clock.
"""

from __future__ import annotations

import io
import json
import re
import tarfile
import time
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

import msgspec
import trio

from crier.diagnosis.message import Message, to_json_type
from crier.diagnosis.overview import overview
from crier.documents.speaker_documents import SpeakerDocument
from crier.inspect.objects import ProgramPod
from crier.inspect.reader import POD_SELECTORS, ReadOptions
from crier.kube import resources
from crier.kube.errors import ApiError
from crier.kube.model.timestamps import format_time
from crier.kube.resources import Resource
from crier.ops.logs import SECRET_TEXT
from crier.ops.text import escape_and_cut
from crier_cli.bundle_objects import DECODERS, REMOVED, reduce_objects
from crier_cli.common.command import CliError, Command, run_subcommand
from crier_cli.common.exit_status import Exit
from crier_cli.common.parsers import make_parser
from crier_cli.doctor import examine

MAX_LOG: Final = 4 * 1024 * 1024
LOG_LINES: Final = 5000
MAX_NODES: Final = 16
"""A VIP's candidates or shares are left out if they have more nodes: with 10,000 VIPs, they would be huge."""
FRR_CONTAINER: Final = "frr"
"""The container that `manifests/components/frr` adds to a speaker's pod."""
_ASSIGNMENT: Final = re.compile(
    r"(?i)((?:password|passwd|secret|token|api[_-]?key|authorization)[\"']?\s*[=:]\s*[\"']?)[^\s\"',}]{4,}"
)
"""Matches a secret in a text, as in `password=VALUE`.  Group 1 is the part before the value."""
_IN_ALL_NAMESPACES: Final = (resources.SERVICES, resources.ENDPOINT_SLICES, resources.NODES)
_WORKLOADS: Final = (resources.PODS, resources.DAEMON_SETS, resources.DEPLOYMENTS)


@dataclass(frozen=True, slots=True)
class SupportBundle:
    """The JSON document of `crier support-bundle`."""

    file: str
    """Path of the archive."""
    files: list[str]
    """Names of the files in it."""
    gaps: dict[str, str]
    """The parts that are missing, each with the reason."""


def main(argv: list[str]) -> int:
    flags = make_parser("support-bundle")
    options = flags.parse_args(argv)
    return run_subcommand(options, flags.prog, show)


async def show(command: Command) -> Exit:
    made_at = time.time()
    name = time.strftime("crier-support-%Y%m%d-%H%M%S", time.gmtime(made_at))
    target: Path = command.options.output or Path(f"{name}.tar.gz")
    bundle = Bundle(command)
    await bundle.collect()
    files, gaps = bundle.files, dict(sorted(bundle.gaps.items()))
    files["README.txt"] = _readme(made_at, gaps).encode()
    try:
        await trio.to_thread.run_sync(write, target, name, files, made_at)
    except OSError as problem:
        raise CliError(Exit.USAGE, f"--output: {target}: {problem.strerror}") from None
    if command.options.json:
        command.print_document("SupportBundle", SupportBundle(str(target), sorted(files), gaps))
    else:
        command.say(f"{target}: {len(files)} files.  Read it before you share it.")
        for missing, reason in gaps.items():
            command.say(f"missing: {missing}: {reason}")
    return Exit.PARTIAL if gaps else Exit.OK


class Bundle:
    """Collects the files of a bundle."""

    def __init__(self, command: Command) -> None:
        self._command = command
        self._objects: dict[Resource, list[Any]] = {}
        self.files: dict[str, bytes] = {}
        self.gaps: dict[str, str] = {}
        """The data that is missing in the bundle, each with the reason."""

    async def collect(self) -> None:
        """Read everything, and fill `files` and `gaps`."""
        command = self._command
        cluster, report = await examine(command, ReadOptions(why=True, host=True))
        status = overview(cluster)
        lines = (replace(vip, shares={}) if len(vip.shares) > MAX_NODES else vip for vip in status.vips)
        self.files["status.json"] = _encode(replace(status, vips=tuple(lines)))
        self.files["doctor.json"] = _encode(report)
        self.files["events.json"] = _encode(cluster.events)
        for speaker in cluster.speakers:
            if speaker.document is None:
                self.gaps[f"speaker {speaker.node or speaker.pod.name}"] = speaker.error
                continue
            document = _without_long_shares(speaker.document)
            self.files[f"speakers/{speaker.node}.json"] = _encode(
                {"status": document, "why": speaker.why, "host": speaker.host, "skew": speaker.skew}
            )
        async with trio.open_nursery() as nursery:
            for resource in DECODERS:
                nursery.start_soon(self._read_objects, resource)
            for pod in (*(s.pod for s in cluster.speakers), *(c.pod for c in cluster.controllers)):
                if not (logs := logs_of(pod)):
                    self.gaps[f"logs/{pod.name}"] = f"none of its containers is called {pod.component}"
                for log in logs:
                    nursery.start_soon(self._add_log, log)
        for resource, objects in reduce_objects(self._objects).items():
            self.files[f"objects/{resource.plural}.json"] = _encode(objects)

    async def _read_objects(self, resource: Resource) -> None:
        items: list[bytes] = []
        namespace = None if resource in _IN_ALL_NAMESPACES else self._command.namespace
        try:
            for selector in POD_SELECTORS if resource in _WORKLOADS else ("",):
                pages = self._command.api.list_pages(resource, namespace=namespace, label_selector=selector)
                async for page in pages:
                    items += map(bytes, page.items)
        except ApiError as problem:
            # Without an HTTP status, the API server has not responded at all, which ends the command.
            if not problem.status:
                raise
            self.gaps[resource.plural] = problem.message
            return
        self._objects[resource] = [msgspec.json.decode(item) for item in dict.fromkeys(items)]

    async def _add_log(self, log: Log) -> None:
        path = resources.PODS.path(self._command.namespace, log.pod, f"log?{log.query}")
        try:
            data = await self._command.api.fetch(path, headers={"Accept": "*/*"})
        except ApiError as problem:
            if log.required:
                self.gaps[log.file] = problem.message
            return
        self.files[log.file] = redact_text(data.decode("utf-8", "replace")).encode()


@dataclass(frozen=True, slots=True)
class Log:
    """The log of one container, since its last restart or from before it."""

    file: str
    pod: str
    query: str
    required: bool
    """False for the log from before a restart, which does not exist if another container has restarted."""


def logs_of(pod: ProgramPod) -> list[Log]:
    """Return the logs of Crier's containers in a pod.  A sidecar's log may have anybody's secrets."""
    own = {pod.component, FRR_CONTAINER} if pod.component == "speaker" else {pod.component}
    # The API server requires the container's name if there are several.
    containers = [name for name in pod.containers if name in own] if len(pod.containers) > 1 else [""]
    logs = []
    for container in containers:
        file = f"logs/{pod.name}" + (f".{container}" if container else "")
        selected = f"&container={container}" if container else ""
        query = f"tailLines={LOG_LINES}&limitBytes={MAX_LOG}{selected}"
        logs.append(Log(f"{file}.log", pod.name, query, required=True))
        if pod.restarts:
            logs.append(Log(f"{file}.previous.log", pod.name, f"{query}&previous=true", required=False))
    return logs


def redact(value: Any) -> Any:
    """Apply `redact_text` to all texts in a JSON value, because messages and command lines are free text."""
    if isinstance(value, dict):
        return {key: item and redact(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [redact(item) for item in value]
    return _redact_field(value) if isinstance(value, str) else value


def redact_text(text: str) -> str:
    """Replace passwords, tokens and keys in a text."""
    return _ASSIGNMENT.sub(rf"\g<1>{REMOVED}", SECRET_TEXT.sub(REMOVED, text))


_redact_field = lru_cache(maxsize=65_536)(redact_text)  # the documents repeat names and addresses


def write(target: Path, name: str, files: dict[str, bytes], at: float) -> None:
    """Write the archive, with permissions that let only its owner read it.  Raises OSError."""
    target.touch(mode=0o600)
    if target.is_file():  # an existing file may be readable by others
        target.chmod(0o600)
    with tarfile.open(target, "w:gz", compresslevel=6) as bundle:
        for path, data in sorted(files.items()):
            info = tarfile.TarInfo(f"{name}/{path}")
            info.size, info.mtime, info.mode = len(data), int(at), 0o600
            bundle.addfile(info, io.BytesIO(data))


def _encode(document: Any) -> bytes:
    """Return a document as JSON, without secrets."""
    plain = msgspec.to_builtins(document, enc_hook=_convert_unknown_type)
    compact = json.dumps(redact(plain)).encode()
    # With `indent`, the module `json` would encode in Python, and take ten times as long.
    with suppress(msgspec.DecodeError):  # msgspec refuses infinity, and text that is not valid Unicode
        return msgspec.json.format(compact, indent=1) + b"\n"
    return compact + b"\n"


def _without_long_shares(document: SpeakerDocument) -> SpeakerDocument:
    vips = (
        msgspec.structs.replace(vip, shares={}) if len(vip.shares) > MAX_NODES else vip
        for vip in document.vips
    )
    return msgspec.structs.replace(document, vips=tuple(vips))


def _convert_unknown_type(value: Any) -> object:
    """Convert a value, but leave out a long list of nodes."""
    return to_json_type(value) if isinstance(value, Message) or len(value) <= MAX_NODES else ()


def _readme(at: float, gaps: dict[str, str]) -> str:
    missing = (
        "".join(f"  {name}: {escape_and_cut(reason)}\n" for name, reason in gaps.items()) or "  nothing\n"
    )
    return (
        f"Made by `crier support-bundle` at {format_time(at)}.\n\n"
        "Of API objects, it has only the fields and annotations that Crier reads, without passwords.\n"
        "Sharing keys and source ranges are replaced by pseudonyms.\n"
        "It has no Secrets, no ConfigMaps, and only Services of the type LoadBalancer.\n"
        "It contains names and addresses of nodes, Services and pods.\n\n"
        f"Missing:\n{missing}"
    )
