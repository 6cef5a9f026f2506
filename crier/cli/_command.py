"""Runs the verbs of `crier` that need a cluster: common flags, connections, error messages, exit status."""

from __future__ import annotations

import argparse
import os
import re
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, Final, NoReturn, TypeVar

import msgspec
import trio

from crier.cli._output import CannotWrite, Output, Styled, Table
from crier.inspect.pod_client import PodClient, Via
from crier.kube.client import Api
from crier.kube.errors import ApiError, Forbidden, NotFound, Unavailable
from crier.kube.transport import NoCluster, Transport

DEFAULT_NAMESPACE: Final = "metallb-system"
SLOW_AFTER: Final = 2.0
"""Seconds after which `crier`, on a terminal, names the pods that have not answered yet."""
VERSION: Final = "crier.dev/v1"
"""`apiVersion` of the JSON documents."""

T = TypeVar("T")


class Exit(IntEnum):
    """Exit status of `crier`, as in docs/cli.md."""

    OK = 0
    WRONG = 1
    """The verb found a problem in the cluster."""
    USAGE = 2
    NOT_FOUND = 3
    """The Service, node, pool or interface does not exist."""
    NO_CLUSTER = 4
    """There is no configuration, or the API server does not answer."""
    FORBIDDEN = 5
    PARTIAL = 6
    """No problem was found, but a speaker did not answer or a resource could not be read."""
    INTERRUPTED = 130


class CliError(Exception):
    """Ends a verb with a one-line message and an exit status."""

    def __init__(self, status: Exit, text: str) -> None:
        super().__init__(text)
        self.status = status


class Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        """Print one line that names the flag and the mistake, and exit."""
        Output(sys.stderr).say(f"{self.prog}: {message}")
        raise SystemExit(Exit.USAGE)


def verb_parser(verb: str, summary: str, *, epilog: str = "") -> Parser:
    """Return a parser with the flags that all verbs share."""
    flags = Parser(
        prog=f"crier {verb}",
        description=summary,
        epilog=epilog,
        allow_abbrev=False,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    flags.add_argument("--json", action="store_true", help="print one JSON document instead of text")
    flags.add_argument("--no-color", action="store_true", help="print without colours")
    flags.add_argument("--kubeconfig", metavar="FILE", help="default: KUBECONFIG, then ~/.kube/config")
    flags.add_argument("--context", metavar="NAME", help="default: the kubeconfig's current context")
    flags.add_argument(
        "-n", "--namespace",
        default=os.environ.get("METALLB_NAMESPACE") or DEFAULT_NAMESPACE,
        metavar="NAME", help=f"where Crier runs; default: METALLB_NAMESPACE, then {DEFAULT_NAMESPACE}",
    )  # fmt: skip
    flags.add_argument(
        "--via", choices=[via.value for via in Via], default=Via.PROXY.value,
        help="connect to the speakers through the API server (proxy, the default) or directly (node)",
    )  # fmt: skip
    flags.add_argument(
        "--timeout", type=parse_seconds, default=10.0, metavar="SECONDS", help="for each request; default: 10"
    )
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
    """A running verb: its options, its connections and its output."""

    options: argparse.Namespace
    api: Api
    pods: PodClient
    out: Output
    """Text for the user.  It goes to standard output, or to standard error if --json is given."""

    @property
    def namespace(self) -> str:
        return str(self.options.namespace)

    def document(self, kind: str, document: Any) -> None:
        """Print the verb's JSON document."""
        head = {"apiVersion": VERSION, "kind": kind}
        Output(sys.stdout).document({**head, **msgspec.to_builtins(document)})

    def report(self, kind: str, result: T, show: Callable[[Command, T], None]) -> None:
        """Print the result of the verb: with `show`, or as a JSON document if --json is given."""
        if self.options.json:
            self.document(kind, result)
        else:
            show(self, result)

    def say(self, *parts: str | Styled) -> None:
        self.out.say(*parts)

    def table(self, table: Table) -> None:
        self.out.table(table)


def run_verb(options: argparse.Namespace, prog: str, work: Callable[[Command], Awaitable[Exit]]) -> int:
    """Connect to the cluster, run `work`, print its error if it fails, and return the exit status."""
    try:
        return trio.run(_run, options, work)
    except* (CliError, NoCluster, CannotWrite, ApiError, KeyboardInterrupt) as group:
        text, status = _describe(_first(group))
    if text:
        Output(sys.stderr).say(f"{prog}: {text}")
    return status


async def _run(options: argparse.Namespace, work: Callable[[Command], Awaitable[Exit]]) -> int:
    api = connect(options)
    pods = PodClient(api, options.namespace, Via(options.via), options.timeout)
    out = Output(sys.stderr if options.json else sys.stdout, color=not options.no_color)
    try:
        async with trio.open_nursery() as nursery:
            if sys.stderr.isatty():
                nursery.start_soon(report_slow_pods, pods, Output(sys.stderr))
            status = await work(Command(options, api, pods, out))
            nursery.cancel_scope.cancel()
    except* Unavailable as group:
        raise CliError(Exit.NO_CLUSTER, _explain_outage(api.transport.host, str(_first(group)))) from None
    finally:
        pods.close()
        api.close()
    return status


async def report_slow_pods(pods: PodClient, out: Output) -> None:
    """Print the name of each pod that has not answered after `SLOW_AFTER` seconds.  Runs until cancelled."""
    reported: set[str] = set()
    while True:
        await trio.sleep(SLOW_AFTER / 4)
        slow = pods.awaited(trio.current_time() - SLOW_AFTER) - reported
        if slow:
            out.say(f"waiting for {', '.join(sorted(slow))}, at most {pods.patience:g} s")
            reported |= slow


def connect(options: argparse.Namespace) -> Api:
    """Connect to the cluster that the flags or the environment select.  Raises NoCluster."""
    if not (options.kubeconfig or options.context):
        return Api.connect(timeout=options.timeout)
    from crier.kube.kubeconfig import from_kubeconfig  # slow to import

    try:
        access = from_kubeconfig(options.kubeconfig or os.environ.get("KUBECONFIG") or None, options.context)
    except NoCluster as problem:
        flag = f"--kubeconfig {options.kubeconfig}" if options.kubeconfig else f"--context {options.context}"
        raise NoCluster(f"{flag}: {problem}") from None
    return Api(Transport(access), timeout=options.timeout)


def _explain_outage(host: str, reason: str) -> str:
    """Return the text for an API server that does not answer.  `reason`: that of the HTTP library."""
    if found := re.search(r"\[Errno -?\d+\] ([^)]+)", reason):
        reason = found[1]
    elif "timed out" in reason:
        reason = "it accepts connections, but it may hang"
    return (
        f"the Kubernetes API at {host} does not answer: {reason}. Addresses keep working. Check "
        "kube-apiserver there, or use --kubeconfig or --context for another cluster"
    )


def _describe(problem: BaseException) -> tuple[str, Exit]:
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
    problem: BaseException = group
    while isinstance(problem, BaseExceptionGroup):
        problem = problem.exceptions[0]
    return problem
