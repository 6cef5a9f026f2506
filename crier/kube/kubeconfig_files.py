"""Reads kubeconfig files as kubectl does: YAML or JSON, in UTF-8 or UTF-16.

`kubeconfig.py` passes the result to the official Kubernetes client.  That client's `ConfigNode` wraps a part
of the configuration together with the path of its file, against which relative paths are resolved.
"""

from __future__ import annotations

import copy
import json
import os
import shlex
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

import yaml
from kubernetes.config.kube_config import ConfigNode

from crier.kube.access import NoCluster, decode_text
from crier.kube.model.distributions import DISTRIBUTIONS

DEFAULT: Final = "~/.kube/config"
_ConfigNode: Any = ConfigNode  # the library has no types
_LISTS: Final = ("clusters", "contexts", "users")


def find_files(given: str | Path | None = None) -> list[str]:
    """Return the kubeconfig files to read: those in `given`, in the variable KUBECONFIG, or the user's own.

    Several files are separated by ":". Files that do not exist are left out. Raises NoCluster if none exists.
    """
    text = str(given or os.environ.get("KUBECONFIG") or DEFAULT)
    names = [text] if Path(text).is_file() else text.split(os.pathsep)
    files = [file for name in names if name and os.path.isfile(file := os.path.expanduser(name))]
    if not files:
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
        self.merged: dict[str, Any] = {"current-context": "", **{name: {} for name in _LISTS}}
        """The name of the context, and the entries of each list by their names."""
        self._contents = {path: _read(path) for path in paths}
        for path, content in self._contents.items():
            self.merged["current-context"] = self.merged["current-context"] or content.get("current-context")
            for name in _LISTS:
                for entry in content.get(name) or ():
                    self.merged[name].setdefault(entry["name"], _ConfigNode(f"{path}/{name}", entry, path))
        self._saved = copy.deepcopy(self._contents)
        """The contents as they are on disk.  The official client changes `_contents` in place."""

    @property
    def config(self) -> Any:
        """The merged configuration in the form that the official client reads, without `tokenFile`."""
        lists = {name: list(self.merged[name].values()) for name in _LISTS}
        lists["users"] = [
            _ConfigNode(user.name, _without_file(user.value), user.path) for user in lists["users"]
        ]
        return _ConfigNode("kubeconfig", {**self.merged, **lists})

    def save_changes(self) -> None:
        """Write new credentials into their files. The official client calls this after it has renewed
        them."""
        for path, content in self._contents.items():
            if content != self._saved[path]:
                Path(path).write_text(yaml.safe_dump(content, default_flow_style=False), encoding="utf-8")
        self._saved = copy.deepcopy(self._contents)


def _without_file(entry: dict[str, Any]) -> dict[str, Any]:
    """Return a user without `tokenFile`.  The official client would read it only once, so Crier reads it."""
    user = entry.get("user") or {}
    return {**entry, "user": {name: value for name, value in user.items() if name != "tokenFile"}}


def _read(path: str) -> dict[str, Any]:
    try:
        content = read_document(Path(path).read_bytes())
    except (OSError, ValueError) as problem:
        raise NoCluster(f"{path}: {problem}") from None
    except yaml.YAMLError as problem:  # its text shows a part of the file, in which there may be a password
        mark = getattr(problem, "problem_mark", None)
        raise NoCluster(f"{path}:{f' line {mark.line + 1}:' if mark else ''} not valid YAML") from None
    if not isinstance(content, dict):
        raise NoCluster(f"{path}: not a kubeconfig")
    for name in _LISTS:
        entries = content.get(name) or []
        if not isinstance(entries, list) or any("name" not in entry for entry in entries):
            raise NoCluster(f"{path}: {name}: must be a list of entries with a name")
    return content


def read_document(data: bytes) -> Any:
    """Decode a file with JSON or YAML. Return {} if it is empty. Of several documents, the first one counts.

    Raises ValueError or yaml.YAMLError if the file is invalid.
    """
    text = decode_text(data)
    if text.lstrip().startswith("{"):
        try:
            return json.loads(text)
        except ValueError:
            pass  # YAML can begin like this, too
    return next(iter(yaml.safe_load_all(text)), None) or {}
