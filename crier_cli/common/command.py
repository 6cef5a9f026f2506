"""Runs a subcommand of `crier` that needs a cluster: common flags, connections, errors and exit status.

A subcommand builds its parser with `subcommand_parser`, and passes an async function to `run_subcommand`.
That function gets a `Command`, with clients for the Kubernetes API and for Crier's pods.

`options.json` is True whenever a document is printed instead of text, also in YAML; `options.yaml` then
selects YAML.
"""

from __future__ import annotations

import argparse
import os
import re
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, Final, NoReturn, TypeVar

import msgspec
import trio

from crier.diagnosis.message import to_json_type
from crier.inspect.pod_client import PodClient, Via
from crier.kube.client import Api
from crier.kube.errors import ApiError, Forbidden, LoginFailed, NotFound, Unavailable
from crier.kube.transport import NoCluster
from crier_cli.common.connection_flags import CONNECTION_FLAGS_WITH_VALUE, add_connection_flags, connect
from crier_cli.common.names import find_crier_namespace
from crier_cli.common.output import CannotWrite, Output, Styled, Table, has_reader
from crier_cli.common.progress import LINE, waiting_for
from crier_cli.common.subcommands import SUMMARIES

DEFAULT_NAMESPACE: Final = "metallb-system"
WATCH_INTERVAL: Final = 5.0
"""Seconds between the end of one round of --watch and the start of the next."""
FLAGS_WITH_VALUE: Final = frozenset(
    {"-o", "--output", "-n", "--namespace", "--via", "--timeout", *CONNECTION_FLAGS_WITH_VALUE}
)
"""The common flags that take a value.  The word after one of them is not the name of the subcommand."""
VERSION: Final = "crier.dev/v1"
"""`apiVersion` of the JSON documents."""

T = TypeVar("T")


class Exit(IntEnum):
    """Exit status of `crier`, as in docs/reference/cli.md."""

    OK = 0
    WRONG = 1
    """The subcommand found a problem in the cluster."""
    USAGE = 2
    NOT_FOUND = 3
    """The Service, node, pool or interface does not exist."""
    NO_CLUSTER = 4
    """There is no kubeconfig, or the API server does not respond."""
    FORBIDDEN = 5
    PARTIAL = 6
    """No problem was found, but a pod of Crier did not respond or a resource could not be read."""
    INTERRUPTED = 130


class CliError(Exception):
    """Ends a subcommand with a one-line message and an exit status."""

    def __init__(self, status: Exit, text: str) -> None:
        super().__init__(text)
        self.status = status


class Parser(argparse.ArgumentParser):
    """The `ArgumentParser` of the subcommands of `crier`, with their help output and usage errors."""

    def error(self, message: str) -> NoReturn:
        """Print one line that names the flag and the mistake, and exit."""
        Output(sys.stderr).say(f"{self.prog}: {message}")
        raise SystemExit(Exit.USAGE)

    def print_help(self, file: Any = None) -> None:
        """Print it with `Output`, because versions of argparse differ in what they do on a full disk."""
        Output(file or sys.stdout).write(self.format_help())

    def parse_args(self, args: Any = None, namespace: Any = None) -> Any:
        stop_if_tab_completing(self)
        return super().parse_args(args, namespace)


class Completing(BaseException):
    """Stops a subcommand once it has built its parser, and passes the parser to the Tab completion."""

    def __init__(self, flags: argparse.ArgumentParser) -> None:
        self.flags = flags


def stop_if_tab_completing(flags: argparse.ArgumentParser) -> None:
    """Raise Completing if a shell has started this process to complete a word.

    A subcommand that does not use `Parser.parse_args` must call this before it does anything.
    """
    if "_ARGCOMPLETE" in os.environ:
        raise Completing(flags)


class _Format(argparse.Action):
    """Handles -o.  It sets `options.json` if any document is printed, and `options.yaml` if that is YAML."""

    def __call__(self, _: Any, options: argparse.Namespace, value: Any, __: Any = None) -> None:
        options.json, options.yaml = value != "wide", value == "yaml"
        if value == "wide":
            options.all = True  # `status`, `why` and `simulate` then print all details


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
        metavar="NAMESPACE",
        help=f"where Crier runs; default: METALLB_NAMESPACE, then {DEFAULT_NAMESPACE}. "
        "For why and events also that of the Service",
    )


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
    flags.add_argument("--no-color", action="store_true", help="print without colours")
    flags.add_argument(
        "--via",
        choices=[via.value for via in Via],
        default=Via.PROXY.value,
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


@dataclass(frozen=True, slots=True)
class Command:
    """A running subcommand: its options, its connections and its output."""

    options: argparse.Namespace
    api: Api
    pods: PodClient
    out: Output
    """Text for the user.  It goes to standard output, or to standard error if a document is printed."""
    service_namespace: str = ""
    """The namespace of Services that -n selects; "" for all."""

    @property
    def namespace(self) -> str:
        """The namespace in which Crier runs."""
        return str(self.options.namespace)

    def print_document(self, kind: str, document: Any) -> None:
        """Print the subcommand's result as JSON or YAML."""
        print_document(kind, document, as_yaml=self.options.yaml)

    def print_result(self, kind: str, result: T, show: Callable[[Command, T], None]) -> None:
        """Print the subcommand's result: as text with `show`, or as the document that -o selects."""
        if self.options.json:
            self.print_document(kind, result)
        else:
            show(self, result)

    def say(self, *parts: str | Styled) -> None:
        self.out.say(*parts)

    def print_table(self, table: Table) -> None:
        self.out.print_table(table)


def build_document(kind: str, document: object) -> dict[str, Any]:
    """Return the fields of a dataclass, with `apiVersion` and `kind`."""
    fields = msgspec.to_builtins(document, enc_hook=to_json_type)
    return {"apiVersion": VERSION, "kind": kind, **fields}


def print_document(kind: str, document: object, *, as_yaml: bool) -> None:
    """Print a dataclass as JSON or YAML."""
    Output(sys.stdout).print_document(build_document(kind, document), as_yaml=as_yaml)


def run_subcommand(options: argparse.Namespace, prog: str, work: Callable[[Command], Awaitable[Exit]]) -> int:
    """Connect to the cluster, run `work`, print its error if it fails, and return the exit status."""
    try:
        return trio.run(_run, options, work)
    except* (CliError, NoCluster, CannotWrite, ApiError, KeyboardInterrupt) as group:
        text, status = _describe(_first(group))
    if text:
        Output(sys.stderr).say(f"{prog}: {text}", wrap=True)
    return status


async def _run(options: argparse.Namespace, work: Callable[[Command], Awaitable[Exit]]) -> int:
    async with trio.open_nursery() as nursery:
        if sys.stderr.isatty():
            nursery.start_soon(LINE.run, sys.stderr)
        status = await _connect_and_work(options, work)
        nursery.cancel_scope.cancel()
    return status


async def _connect_and_work(options: argparse.Namespace, work: Callable[[Command], Awaitable[Exit]]) -> int:
    with waiting_for("the credentials of your kubeconfig"):
        api = await trio.to_thread.run_sync(connect, options, LINE.paused, abandon_on_cancel=True)
    out = Output(sys.stderr if options.json else sys.stdout, color=not options.no_color)
    try:
        scope = await _apply_namespace(api, options)
        with closing(PodClient(api, options.namespace, Via(options.via), options.timeout)) as pods:
            command = Command(options, api, pods, out, scope)
            LINE.pods = pods
            status = await (repeat(command, work) if options.watch else work(command))
    except* Unavailable as group:
        raise CliError(Exit.NO_CLUSTER, _explain_outage(api.transport.host, _first(group))) from None
    finally:
        api.close()
    return status


async def _apply_namespace(api: Api, options: argparse.Namespace) -> str:
    """Decide what -n means to a subcommand that takes a Service, and return `Command.service_namespace`.

    If Crier runs in that namespace, -n names Crier's namespace.  Otherwise it names the Service's, as with
    kubectl, and this function corrects `options`.
    """
    given = str(options.namespace)
    # Only the subcommands with an argument `service` give -n a second meaning.
    if "service" not in options or given == usual_namespace():
        return ""
    crier_namespace = await find_crier_namespace(api, (given, usual_namespace()))
    if not crier_namespace:
        Output(sys.stderr).say(f"Crier has no speakers in namespace {given}; set METALLB_NAMESPACE.")
    if crier_namespace in ("", given):
        return ""
    options.namespace = crier_namespace
    if options.service and "/" not in options.service:
        options.service = f"{given}/{options.service}"
    return given


async def repeat(command: Command, work: Callable[[Command], Awaitable[Exit]]) -> Exit:
    """Repeat `work` for --watch, also during an outage of the API server, until the output has no reader."""
    while has_reader(sys.stdout):
        if not command.options.json:
            command.out.clear_before_next_write()
        try:
            await work(command)
        except* Unavailable as group:
            if group.subgroup(LoginFailed):
                raise
            command.say(_explain_outage(command.api.transport.host, _first(group)))
        with waiting_for(""):
            await trio.sleep(WATCH_INTERVAL)
    return Exit.OK


def _explain_outage(host: str, problem: BaseException) -> str:
    """Return the text for an API server that cannot be reached.

    "Addresses keep working" in the text means the Services' addresses: the speakers go on announcing them
    without the API.
    """
    if isinstance(problem, LoginFailed):
        return problem.message
    reason = str(problem)
    found = re.search(r"(?:\[(?:Errno|WinError) -?\d+\]|connection failed:|verify failed:) ([^()]+)", reason)
    cause = found[1].rstrip("'\". ") if found else reason
    if "verify failed" in reason and "connect to proxy" not in reason:
        return f"the certificate of the Kubernetes API at {host} is not trusted: {cause}"
    if "connect to proxy" in reason or "SOCKS" in reason:
        return f"the proxy for the Kubernetes API at {host} fails: {cause}. Check proxy-url or HTTPS_PROXY"
    if found:
        reason = cause
    elif "timed out" in reason:
        reason = "it accepts connections, but it may hang"
    return (
        f"the Kubernetes API at {host} does not answer: {reason}. Addresses keep working. Check "
        "kube-apiserver there, or use --kubeconfig or --context for another cluster"
    )


def _describe(problem: BaseException) -> tuple[str, Exit]:
    """Return the message and the exit status for the exception that has ended a subcommand."""
    match problem:
        case KeyboardInterrupt():
            return "", Exit.INTERRUPTED
        case CliError():
            return str(problem), problem.status
        case NoCluster():
            return str(problem), Exit.NO_CLUSTER
        case Forbidden(status=401):
            return f"the API server does not accept your credentials: {problem.message}", Exit.FORBIDDEN
        case Forbidden():
            return f"no permission: {problem.message}", Exit.FORBIDDEN
        case Unavailable():
            return f"the Kubernetes API does not answer: {problem.message}", Exit.NO_CLUSTER
        case NotFound():
            return problem.message, Exit.NOT_FOUND
    return str(problem), Exit.WRONG


def _first(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the first exception in a nested group."""
    problem: BaseException = group
    while isinstance(problem, BaseExceptionGroup):
        problem = problem.exceptions[0]
    return problem
