"""Runs a subcommand of `crier` that needs a cluster: connections, errors and exit status.

A subcommand passes its options and an async function to `run_subcommand`.  That function gets a `Command`,
with clients for the Kubernetes API and for Crier's pods.
"""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import dataclass
from typing import Any, Final, TextIO

import msgspec
import trio

from crier.diagnosis.message import to_json_type
from crier.inspect.pod_client import PodClient, Via
from crier.inspect.unread import NotRead
from crier.kube.client import Api
from crier.kube.errors import ApiError, Forbidden, LoginFailed, NotFound, Unavailable
from crier.kube.resources import IP_ADDRESS_POOLS
from crier.kube.transport import NoCluster
from crier_cli.common.exit_status import Exit
from crier_cli.common.flags import WATCH_INTERVAL, usual_namespace
from crier_cli.common.login import log_in
from crier_cli.common.names import find_crier_namespace, list_names
from crier_cli.common.output import Output, Styled, Table
from crier_cli.common.progress import LINE, SHOW_AFTER, UPDATE_INTERVAL, waiting_for
from crier_cli.common.streams import CannotWrite, has_reader

VERSION: Final = "crier.dev/v1"
"""`apiVersion` of the JSON documents."""


class CliError(Exception):
    """Ends a subcommand with a one-line message and an exit status."""

    def __init__(self, status: Exit, text: str) -> None:
        super().__init__(text)
        self.status = status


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

    @property
    def lists_everything(self) -> bool:
        """True if the output has the details of each node, so that each speaker must be asked."""
        return bool(self.options.json or getattr(self.options, "all", False))

    def print_document(self, kind: str, document: Any) -> None:
        """Print the subcommand's result as JSON or YAML."""
        print_document(kind, document, as_yaml=self.options.yaml)

    def print_result[T](self, kind: str, result: T, show: Callable[[Command, T], None]) -> None:
        """Print the subcommand's result: as text with `show`, or as the document that -o selects."""
        if self.options.json:
            self.print_document(kind, result)
        else:
            show(self, result)

    def say(self, *parts: str | Styled) -> None:
        self.out.say(*parts)

    def print_table(self, table: Table) -> None:
        self.out.print_table(table)


Work = Callable[[Command], Awaitable[Exit]]


def build_document(kind: str, document: object) -> dict[str, Any]:
    """Return the fields of a dataclass, with `apiVersion` and `kind`."""
    fields = msgspec.to_builtins(document, enc_hook=to_json_type)
    return {"apiVersion": VERSION, "kind": kind, **fields}


def print_document(kind: str, document: object, *, as_yaml: bool) -> None:
    """Print a dataclass as JSON or YAML."""
    Output(sys.stdout).print_document(build_document(kind, document), as_yaml=as_yaml)


def run_subcommand(options: argparse.Namespace, prog: str, work: Work) -> int:
    """Connect to the cluster, run `work`, print its error if it fails, and return the exit status."""
    try:
        return trio.run(_run, options, work)
    except* (CliError, NoCluster, CannotWrite, ApiError, NotRead, KeyboardInterrupt) as group:
        text, status = _describe(_first(group))
    if text:
        Output(sys.stderr).say(f"{prog}: {text}", wrap=True)
    return status


async def _run(options: argparse.Namespace, work: Work) -> int:
    async with trio.open_nursery() as nursery:
        if sys.stderr.isatty():
            nursery.start_soon(show_progress, sys.stderr)
        status = await _connect_and_work(options, work)
        nursery.cancel_scope.cancel()
    return status


async def show_progress(terminal: TextIO) -> None:
    """Keep the progress line up to date until cancelled."""
    await trio.sleep(SHOW_AFTER)
    with LINE.shown_on(terminal):
        while True:
            LINE.update()
            await trio.sleep(UPDATE_INTERVAL)


async def _connect_and_work(options: argparse.Namespace, work: Work) -> int:
    with waiting_for("the credentials of your kubeconfig"):
        transport = await trio.to_thread.run_sync(log_in, options, abandon_on_cancel=True)
    api = Api(transport, timeout=options.timeout, repeats_writes=True)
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
    kubectl, and this function corrects `options`.  Without -n, it searches Crier's namespace.
    """
    given = str(options.namespace)
    if not options.given_namespace:
        try:
            options.namespace = await find_crier_namespace(api, (given,)) or given
        except ApiError as problem:  # the subcommand reports what it cannot read, and --watch goes on
            if isinstance(problem, Unavailable) and not problem.status and not options.watch:
                raise
        return ""
    if getattr(options, "files", None) and given != usual_namespace():  # `check --cluster`
        has_pools = await _has_pools(api, given)
        found = await find_crier_namespace(api, (given, usual_namespace()))
        options.namespace = found or (given if has_pools else usual_namespace())
        return given
    # Of the others, only the subcommands with an argument `service` give -n a second meaning.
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


async def _has_pools(api: Api, namespace: str) -> bool:
    try:
        return bool(await list_names(api, IP_ADDRESS_POOLS, namespace))
    except NotFound:  # the CRD is missing
        return False


async def repeat(command: Command, work: Work) -> Exit:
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
    elif "connect timeout" in reason:
        reason = "it accepts no connection, so its machine may be down, or a firewall may drop the packets"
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
