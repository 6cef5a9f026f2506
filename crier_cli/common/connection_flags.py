"""kubectl's flags that say how to reach a cluster."""

from __future__ import annotations

import argparse
import os
from typing import Any, Final

from crier.ops.settings.duration import parse_duration

MAX_TIMEOUT: Final = 86400.0
"""Seconds."""
_PREFIX: Final = "override:"
"""Begins the names of the options that override a field of the kubeconfig."""
_OVERRIDES: Final = (
    ("--cluster", "NAME", "another cluster of the kubeconfig"),
    ("--user", "NAME", "another user of the kubeconfig"),
    ("--server", "URL", "the API server"),
    ("--tls-server-name", "NAME", "the name in the server's certificate"),
    ("--certificate-authority", "FILE", "the certificates to trust"),
    ("--client-certificate", "FILE", "log in with this certificate"),
    ("--client-key", "FILE", "the key of that certificate"),
    ("--token", "TOKEN", "log in with this bearer token"),
    ("--as", "USER", "impersonate this user"),
    ("--as-uid", "UID", "impersonate this UID"),
)
CONNECTION_FLAGS_WITH_VALUE: Final = frozenset(
    {"--kubeconfig", "--context", "-s", "--as-group", "--request-timeout", *(row[0] for row in _OVERRIDES)}
)


def add_connection_flags(flags: argparse.ArgumentParser) -> None:
    """Add the flags.  The parser must have --timeout already, because --request-timeout sets it, too."""
    add = flags.add_argument_group("connection, as with kubectl").add_argument
    add("--kubeconfig", metavar="FILE", help="default: KUBECONFIG, then ~/.kube/config")
    add("--context", metavar="NAME", help="default: the kubeconfig's current context")
    for flag, metavar, text in _OVERRIDES:
        names = ("-s", flag) if flag == "--server" else (flag,)
        convert = _make_absolute if metavar == "FILE" else str
        add(*names, dest=_PREFIX + flag.removeprefix("--"), type=convert, metavar=metavar, help=text)
    add("--as-group", dest=f"{_PREFIX}as-groups", action="append", metavar="GROUP", help="can be repeated")
    insecure = "insecure-skip-tls-verify"
    add(f"--{insecure}", dest=_PREFIX + insecure, action="store_true", help="accept any server certificate")
    for value in ("true", "false"):  # Go's syntax; an optional value would swallow the next word
        add(f"--{insecure}={value}", dest=_PREFIX + insecure, action=f"store_{value}", help=argparse.SUPPRESS)
    add("--request-timeout", dest="timeout", type=_parse_timeout, metavar="DURATION", help="such as 30s")


def _make_absolute(file: str) -> str:
    return os.path.abspath(file) if file else ""


def _parse_timeout(text: str) -> float:
    """Return the seconds for a whole number or a duration of Go.  0 means no timeout."""
    try:
        seconds = int(text) if text.isdecimal() else parse_duration(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a duration such as 30s") from None
    return float(seconds) if 0 < seconds < MAX_TIMEOUT else MAX_TIMEOUT


def read_overrides(options: argparse.Namespace) -> dict[str, Any]:
    """Return the fields of the kubeconfig that flags override."""
    given = vars(options).items()
    return {name.removeprefix(_PREFIX): value for name, value in given if name.startswith(_PREFIX) and value}


def has_connection_flags(options: argparse.Namespace) -> bool:
    """Return whether a flag selects a cluster or a user."""
    return bool(options.kubeconfig or options.context or read_overrides(options))
