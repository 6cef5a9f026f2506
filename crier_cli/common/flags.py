"""Defines the flags that the subcommands of `crier` share.  `parsers.py` adds those of each subcommand.

`options.json` is True whenever a document is printed instead of text, also in YAML; `options.yaml` then
selects YAML.
"""

from __future__ import annotations

import argparse
import os
import sys
from typing import Any, Final, NoReturn

from crier_cli.common import streams
from crier_cli.common.connection_flags import CONNECTION_FLAGS_WITH_VALUE, add_connection_flags
from crier_cli.common.exit_status import Exit
from crier_cli.common.subcommands import SUMMARIES

DEFAULT_NAMESPACE: Final = "metallb-system"
WATCH_INTERVAL: Final = 5.0
"""Seconds between the end of one round of --watch and the start of the next."""
SPEAKER_SELECTORS: Final = ("app=metallb,component=speaker", "app.kubernetes.io/component=speaker")
"""Label selectors for the speakers, Crier's pods on the nodes.

The controller is not searched for, because many other programs have a pod with that component label.
"""
FLAGS_WITH_VALUE: Final = frozenset(
    {"-o", "--output", "-n", "--namespace", "--via", "--timeout", *CONNECTION_FLAGS_WITH_VALUE}
)
"""The common flags that take a value.  The word after one of them is not the name of the subcommand."""


class Parser(argparse.ArgumentParser):
    """The `ArgumentParser` of the subcommands of `crier`, with their help output and usage errors."""

    def error(self, message: str) -> NoReturn:
        """Print one line that names the flag and the mistake, and exit."""
        streams.print_error(f"{self.prog}: {message}")
        raise SystemExit(Exit.USAGE)

    def print_help(self, file: Any = None) -> None:
        """Print it with `streams.write`, because versions of argparse handle a full disk differently."""
        streams.configure(stream := file or sys.stdout)
        streams.write(stream, self.format_help())


class _Format(argparse.Action):
    """Handles -o.  It sets `options.json` if any document is printed, and `options.yaml` if that is YAML."""

    def __call__(self, _: Any, options: argparse.Namespace, value: Any, __: Any = None) -> None:
        options.json, options.yaml = value != "wide", value == "yaml"
        if value == "wide":
            options.all = True  # `status`, `why` and `simulate` then print all details


class NamespaceAction(argparse.Action):
    """Handles -n.  `options.given_namespace` keeps the value, because `options.namespace` has a default."""

    def __call__(self, _: Any, options: argparse.Namespace, value: Any, option_string: Any = None) -> None:  # noqa: ARG002
        options.namespace = options.given_namespace = value


def usual_namespace() -> str:
    """Return the namespace in which Crier runs, unless -n says otherwise."""
    return os.environ.get("METALLB_NAMESPACE") or DEFAULT_NAMESPACE


def add_basic_flags(flags: Parser) -> None:
    """Add the flags that need no cluster: the form of the output, and the namespace."""
    flags.add_argument(
        "-o",
        "--output",
        # `_Format` sets this attribute and `json`.  `dest` only gives `yaml` its default.
        dest="yaml",
        default=False,
        action=_Format,
        choices=("json", "yaml", "wide"),
        help="print one document instead of text; wide: text with all details",
    )
    flags.add_argument("--json", action="store_true", help="the same as -o json")
    flags.add_argument(
        "-n",
        "--namespace",
        default=usual_namespace(),
        action=NamespaceAction,
        metavar="NAMESPACE",
        help=f"where Crier runs; default: METALLB_NAMESPACE, then {DEFAULT_NAMESPACE}, then the only one "
        "with speakers. For why, events and check --cluster also that of the Service",
    )
    flags.set_defaults(given_namespace="")


def subcommand_parser(subcommand: str, *, epilog: str = "", watch: bool = False) -> Parser:
    """Return a parser with the flags that all subcommands share.  `watch` adds --watch."""
    flags = Parser(
        prog=f"crier {subcommand}",
        description=SUMMARIES.get(subcommand),
        epilog=epilog,
        allow_abbrev=False,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        conflict_handler="resolve",  # support-bundle has its own --output, and check its own --cluster
    )
    add_basic_flags(flags)
    flags.set_defaults(watch=False)
    if watch:
        flags.add_argument(
            "-w", "--watch", action="store_true", help=f"repeat every {WATCH_INTERVAL:g} s, until Ctrl-C"
        )
    flags.add_argument("--no-color", action="store_true", help="print without colours, as with NO_COLOR")
    flags.add_argument(
        "--via",
        choices=("proxy", "node"),
        default="proxy",
        help="connect to the speakers through the API server (proxy, the default) or directly (node)",
    )
    flags.add_argument(
        "--timeout", type=parse_seconds, default=10.0, metavar="SECONDS", help="for each request; default: 10"
    )
    add_connection_flags(flags)
    return flags


def parse_seconds(text: str) -> float:
    try:
        number = float(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of seconds") from None
    if not 0 < number <= 86400:
        raise argparse.ArgumentTypeError(f"{text} is not between 0 and 86400 seconds")
    return number


def may_test_as_client(options: argparse.Namespace) -> bool:
    """Return whether `crier why` may send packets from this machine to a Service's addresses."""
    # A pod is no client from outside: its node handles the connection without the LAN.
    is_in_pod = "KUBERNETES_SERVICE_HOST" in os.environ
    return bool(options.lan) or not (options.no_client_test or is_in_pod)
