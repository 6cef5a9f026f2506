"""Holds the objects that `crier check` has read from YAML files, and the mistakes that it has found in them.

`checker.py` fills a `Manifests`, and `services.py` reads it.  Both report mistakes here, so that each gets
its file and line.  `Fields` is a YAML mapping that knows the line of each key.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from crier.kube import resources as api
from crier_cli.check.documents import Fields, find_line
from crier_cli.check.egress import Workload
from crier_cli.check.without_effect import Remark


@dataclass(frozen=True, slots=True, order=True)
class Finding:
    """One mistake in the input, with its place and its fix."""

    file: str
    """Path of the file; `-` for standard input."""
    line: int
    """Line of the mistake, from 1."""
    severity: str
    """`error` or `warning`."""
    object: str
    """Kind and name of the object; "" if the mistake is in no object."""
    cause: str
    """What is wrong."""
    fix: str
    """What to do."""


@dataclass(slots=True)
class Source:
    """An object of the input."""

    file: str
    document: Fields
    title: str
    """Kind and name, such as `IPAddressPool lan`."""
    decoded: Any = None
    """The object as Crier's controller would have it; None until it is decoded."""
    has_namespace: bool = True
    """False if the manifest names no namespace, so that the object may be applied to any."""

    @property
    def place(self) -> str:
        return f"{self.file}:{find_line(self.document, '')}"


class Manifests:
    """The input of one run of `crier check`, and its findings so far."""

    def __init__(self) -> None:
        self.findings: list[Finding] = []
        self.sources: dict[api.Resource, dict[str, Source]] = defaultdict(dict)
        """The objects that could be decoded, by kind and name.  A Service's name is `namespace/name`."""
        self.workloads: list[tuple[Source, Workload]] = []
        """The objects that create pods, such as Deployments."""
        self.in_order: list[Source] = []
        """All objects of any kind, in the order in which they would be applied."""
        self.skipped_files: list[str] = []
        """The manifests in the named directories that were not read (`files.py`)."""
        self.is_rendered = False
        """True if the input has the comments that `helm template` writes."""
        self.incomplete_kinds: set[str] = set()
        """The kinds of which an object may be missing in `sources`, because of an error."""

    def report(self, source: Source, cause: str, fix: str, *, error: bool = True, line: int = 0) -> None:
        """Add an error or a warning.

        A `cause` can begin with the path of a field, as in "spec.addresses[0]: ...".  Without `line`, the
        finding gets the line of that field.
        """
        line, severity = line or find_line(source.document, cause), "error" if error else "warning"
        self.findings.append(Finding(source.file, line, severity, source.title, cause, fix))

    def warn(self, source: Source, remarks: Iterable[Remark]) -> None:
        for line, cause, fix in remarks:
            self.report(source, cause, fix, error=False, line=line)

    def decoded(self, resource: api.Resource) -> tuple[Any, ...]:
        return tuple(source.decoded for source in self.sources[resource].values())

    def has_all_objects_of(self, resource: api.Resource) -> bool:
        """Return whether the input seems to have all objects of a kind: at least one, and no unreadable one.

        Only then is a reference to a missing object an error.  Otherwise another file may define it.
        """
        return bool(self.sources[resource]) and resource.kind not in self.incomplete_kinds
