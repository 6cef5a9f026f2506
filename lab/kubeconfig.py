"""Writes kubeconfigs for the API servers of the lab, the simulated cluster for tests and the demo."""

from __future__ import annotations

import base64
import json
from pathlib import Path
from typing import Any


def render_kubeconfig(url: str, *, token: str = "", authority: bytes = b"") -> str:
    """Return a kubeconfig as JSON, which is valid YAML.  `authority`: the CA certificate in PEM format."""
    cluster: dict[str, Any] = {"server": url}
    if authority:
        cluster["certificate-authority-data"] = base64.b64encode(authority).decode()
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "lab", "cluster": cluster}],
        "users": [{"name": "lab", "user": {"token": token} if token else {}}],
        "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "lab"}}],
        "current-context": "lab",
    }
    return json.dumps(config, indent=1) + "\n"


def write_kubeconfig(path: Path, url: str, *, token: str = "", authority: bytes = b"") -> Path:
    """Write a kubeconfig that only its owner can read, and return its path."""
    scratch = path.with_name(f".{path.name}.new")
    scratch.unlink(missing_ok=True)
    scratch.touch(mode=0o600)
    scratch.write_text(render_kubeconfig(url, token=token, authority=authority), encoding="utf-8")
    return scratch.replace(path)
