"""Reads kubeconfig files as kubectl does: YAML or JSON, in UTF-8 or UTF-16."""

from __future__ import annotations

import base64
import copy
import json
import os
import shlex
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
import yaml

from crier.kube.access import NoCluster
from crier.kube.model.distributions import DISTRIBUTIONS
from crier.kube.tls import Pem

MAX_FILE: Final = 64 * 1024 * 1024
"""Limit for the size of a kubeconfig, in bytes."""
DEFAULT: Final = "~/.kube/config"
_KINDS: Final = ("cluster", "context", "user")
"""The kinds of entries.  The list `users` has entries with the keys `name` and `user`, and so on."""


class Entry(NamedTuple):
    """A cluster, context or user of a kubeconfig."""

    fields: dict[str, Any]
    path: str
    """The kubeconfig file that has the entry."""

    @property
    def directory(self) -> Path:
        """The directory at which relative paths begin."""
        return Path(os.path.abspath(self.path)).parent

    def read[T](self, field: str, kind: type[T]) -> T:
        """Return a field; an empty value if it is missing.  Raises ValueError if it has another type."""
        value = self.fields.get(field)
        try:
            return kind() if value is None else msgspec.convert(without_nulls(value), kind)
        except msgspec.ValidationError as problem:
            raise ValueError(f"{field}: {problem}") from None

    def find_file(self, field: str) -> Path | None:
        """Return the file that a field names; None if it names none."""
        name = self.read(field, str)
        return self.directory / name if name else None

    def find_pem(self, field: str) -> Pem:
        """Return a certificate or key that is embedded or in a file.  Raises OSError and ValueError."""
        file, data = self.find_file(field), self.read(f"{field}-data", str)
        if file and data:
            raise ValueError(f"{field} and {field}-data exclude each other")
        if file and not file.exists():
            raise ValueError(f"{field}: no such file: {file}")
        if file and not file.is_file():  # a pipe can be read only once
            return _read_bytes(file)
        try:
            return base64.b64decode("".join(data.split()), validate=True) if data else file
        except ValueError:
            raise ValueError(f"{field}-data: not valid base64") from None


def without_nulls(value: Any, depth: int = 2) -> Any:
    """Return a decoded value without the fields that are null, which Go takes for missing."""
    if not isinstance(value, dict) or not depth:
        return value
    return {name: without_nulls(each, depth - 1) for name, each in value.items() if each is not None}


def find_files(given: str | Path | None = None, *, required: bool = True) -> list[str]:
    """Return the kubeconfig files to read: those in `given`, in the variable KUBECONFIG, or the user's own.

    Several files are separated as in PATH, and may be pipes. Files that do not exist are left out. Raises
    NoCluster if none exists although one is `required`.
    """
    text = str(given or os.environ.get("KUBECONFIG") or DEFAULT)
    names = [text] if os.path.exists(text) else text.split(os.pathsep)
    files = [file for name in names if name and os.path.exists(file := os.path.expanduser(name))]
    if required and not files:
        raise NoCluster(f"no such file: {', '.join(filter(None, names))}; {_suggest_file()}")
    return files


def _suggest_file() -> str:
    """Return the command with which the user gets the kubeconfig of a distribution on this machine."""
    # Kubernetes distributions, such as k3s, each with the path of its administrator's kubeconfig.
    for each in DISTRIBUTIONS:
        if not each.kubeconfig or not _may_exist(each.kubeconfig):
            continue
        file, copy_path = shlex.quote(each.kubeconfig), f"~/{each.name.lower()}.kubeconfig"
        if os.access(each.kubeconfig, os.R_OK):
            return f"to use that of {each.name}, run: export KUBECONFIG={file}"
        return (
            f"to use a copy of that of {each.name}, which you may not read, run: "
            f'sudo install -m 600 -o "$USER" {file} {copy_path} && export KUBECONFIG={copy_path}'
        )
    return "name your kubeconfig in the variable KUBECONFIG"


def _may_exist(file: str) -> bool:
    """Return whether a file exists, or lies in a directory that only other users may enter."""
    directory = os.path.dirname(file)
    return os.path.isfile(file) or (os.path.isdir(directory) and not os.access(directory, os.X_OK))


class Files:
    """Merges kubeconfig files. If several have an entry, the first one counts, also for `current-context`."""

    def __init__(self, paths: Iterable[str]) -> None:
        """Raises NoCluster if a file is invalid."""
        self.current_context = ""
        self.entries: dict[str, dict[str, Entry]] = {kind: {} for kind in _KINDS}
        """The entries of each kind by their names."""
        self._contents = {path: _read(path) for path in paths}
        for path, content in self._contents.items():
            self.current_context = self.current_context or content.get("current-context", "")
            for kind, entries in self.entries.items():
                for entry in content.get(f"{kind}s") or ():
                    entries.setdefault(entry["name"], Entry(entry.get(kind) or {}, path))
        self._saved = copy.deepcopy(self._contents)
        """The contents as they are on disk.  A renewed OIDC token changes `_contents` in place."""

    def save_changes(self) -> None:
        """Write renewed credentials into their files."""
        for path, content in self._contents.items():
            if content != self._saved[path] and os.path.isfile(path):
                Path(path).write_text(yaml.safe_dump(content, default_flow_style=False), encoding="utf-8")
        self._saved = copy.deepcopy(self._contents)


def _read_bytes(path: Path) -> bytes:
    with path.open("rb") as file:
        data = file.read(MAX_FILE + 1)
    if len(data) > MAX_FILE:
        raise ValueError(f"more than {MAX_FILE} bytes")
    return data


def _read(path: str) -> dict[str, Any]:
    try:
        content = read_document(_read_bytes(Path(path)))
    except (OSError, ValueError, RecursionError) as problem:
        raise NoCluster(f"{path}: {problem}") from None
    except yaml.YAMLError as problem:  # its text shows a part of the file, in which there may be a password
        mark = getattr(problem, "problem_mark", None)
        raise NoCluster(f"{path}:{f' line {mark.line + 1}:' if mark else ''} not valid YAML") from None
    if not isinstance(content, dict):
        raise NoCluster(f"{path}: not a kubeconfig")
    for kind in _KINDS:
        entries = content.get(f"{kind}s") or []
        if not isinstance(entries, list) or not all(_is_entry(each, kind) for each in entries):
            raise NoCluster(f"{path}: {kind}s: must be a list of entries with a name and a {kind}")
    return content


def _is_entry(entry: object, kind: str) -> bool:
    return isinstance(entry, dict) and "name" in entry and isinstance(entry.get(kind), dict | None)


def read_document(data: bytes) -> Any:
    """Decode a file with JSON or YAML. Return {} if it is empty. Of several documents, the first one counts.

    Raises ValueError or yaml.YAMLError if the file is invalid.
    """
    # PyYAML's own parser refuses JSON with tabs, and that of libyaml crashes on deep nesting.
    with suppress(ValueError):
        return json.loads(data) or {}
    return next(iter(yaml.safe_load_all(data)), None) or {}
