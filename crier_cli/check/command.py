"""`crier check FILE...`: finds mistakes in manifests before they are applied, without a cluster.

This module passes the files (`files.py`) to a `Checker`, and prints each finding with its file and line.
With --cluster, it says what the files would change in the cluster (`preview.py`), or without files
what a migration from MetalLB would (`preflight/`).
"""

from __future__ import annotations

import argparse
import gc
import sys
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from allocator.addresses.former_lease import read_reservations
from crier.documents.speaker_documents import HostDocument
from crier.inspect.reader import ReadOptions
from crier.kube.errors import Forbidden, NotFound
from crier.kube.resources import L2_ADVERTISEMENTS
from crier.ops.text import escape_and_cut
from crier_cli.check.checker import Checker
from crier_cli.check.files import Input, read_input
from crier_cli.check.helm_releases import OF_HELM
from crier_cli.check.interfaces import NodeInterfaces
from crier_cli.check.manifests import Finding
from crier_cli.check.namespaces import find_other_namespace, report_ambiguous_namespaces
from crier_cli.check.overlay import is_file_of_crier, list_targets
from crier_cli.check.preflight.command import show_preflight
from crier_cli.check.preflight.inventory import read_inventory
from crier_cli.check.preflight.snapshot import Snapshot, read_snapshot
from crier_cli.check.preview import Preview, compute_preview
from crier_cli.common.allocation import OF_ALLOCATION
from crier_cli.common.cluster import fetch_from_speakers, read_cluster, read_cluster_best_effort
from crier_cli.common.command import CliError, Command, print_document, run_subcommand
from crier_cli.common.connection_flags import has_connection_flags
from crier_cli.common.exit_status import Exit
from crier_cli.common.login import read_context_namespace
from crier_cli.common.output import Output
from crier_cli.common.parsers import make_parser
from crier_cli.common.streams import MAX_TEXT


@dataclass(frozen=True, slots=True)
class Checked:
    """The JSON document of `crier check`."""

    objects: int
    """Number of objects that were checked."""
    errors: int
    """Number of findings that are errors.  Any error makes the exit status 1."""
    warnings: int
    """Number of findings that are warnings."""
    findings: list[Finding]
    """The mistakes, sorted by file and line."""


def main(argv: list[str]) -> int:
    flags = make_parser("check")
    options = flags.parse_intermixed_args(argv)
    if not options.cluster and not options.files:
        flags.error("give FILE|DIR|-, --cluster, or both")
    if not options.cluster and has_connection_flags(options):
        flags.error("--kubeconfig, --context and the like have no effect without --cluster")
    try:
        files = read_input(options.files)
    except OSError as error:
        flags.error(f"cannot read {error.filename or '-'}: {error.strerror}")
    gc.disable()  # the garbage collector would scan the objects again and again, and free nothing
    try:
        if options.cluster:
            return run_subcommand(options, flags.prog, partial(_check_cluster, files))
        return _check_files(options, files)
    finally:
        gc.enable()


def _parse(options: argparse.Namespace, files: Input, lb_class: str, default_namespace: str = "") -> Checker:
    checker = Checker(options.namespace, lb_class, default_namespace)
    for name, data in files.files:
        checker.read(name, data)
    checker.manifests.skipped_files = files.skipped
    # In a pipe, the shell hides that the first command has failed.  `seen` counts all Kubernetes objects.
    if options.files and not checker.seen and not checker.manifests.findings:
        fix = "check the path, or the command that prints the manifests"
        empty = Finding(options.files[0], 1, "error", "", "there is no Kubernetes object", fix)
        checker.manifests.findings.append(empty)
    return checker


def _print_findings(out: Output, findings: Iterable[Finding]) -> None:
    for each in findings:
        parts = (f"{each.file}:{each.line}", each.severity, each.object, each.cause)
        heading = escape_and_cut(": ".join(filter(None, parts)), MAX_TEXT)
        out.write(f"{heading}\n  -> {escape_and_cut(each.fix)}\n")


def _check_files(options: argparse.Namespace, files: Input) -> int:
    checker = _parse(options, files, options.lb_class or "")
    if not options.given_namespace and (first := find_other_namespace(checker.manifests, options.namespace)):
        options.namespace = other = first.decoded.namespace
        checker = _parse(options, files, options.lb_class or "")
        cause = f"metadata.namespace: the objects are in {other}, and Crier reads only its own namespace"
        checker.manifests.report(first, cause, f"if Crier runs there, add -n {other}", error=False)
    findings = checker.finish()
    counts = Counter(finding.severity for finding in findings)
    out = Output(sys.stdout)
    if options.json:
        result = Checked(checker.checked, counts["error"], counts["warning"], findings)
        print_document("Check", result, as_yaml=options.yaml)
    else:
        _print_findings(out, findings)
        out.say(
            f"objects checked: {checker.checked}, errors: {counts['error']}, warnings: {counts['warning']}"
        )
    return Exit.WRONG if counts["error"] else Exit.OK


async def _check_cluster(files: Input, command: Command) -> Exit:
    options, snapshot = command.options, await read_snapshot(command.api, command.namespace)
    if not options.files and not snapshot.runs_crier:
        return show_preflight(command, snapshot)
    if not snapshot.workloads and not snapshot.configuration.pools:
        raise CliError(
            Exit.NOT_FOUND,
            f"Crier is not in {command.namespace}: name its namespace with -n or METALLB_NAMESPACE",
        )
    lb_class = snapshot.lb_class if options.lb_class is None else options.lb_class
    cluster = await read_cluster(command, OF_ALLOCATION)
    reservations = await read_reservations(command.api, command.namespace)
    named = options.given_namespace or read_context_namespace(options)
    checker = _parse(options, files, lb_class, named or "default")
    if not named:
        report_ambiguous_namespaces(checker.manifests, snapshot)
    snapshot = await _add_files_of_crier(command, snapshot, checker)
    if options.files:
        snapshot = replace(
            snapshot, inventory=await read_inventory(command.api, OF_HELM, with_instances=False)
        )
    interfaces = NodeInterfaces(cluster, await _read_hosts(command, snapshot, checker))
    result = compute_preview(snapshot, cluster, reservations, checker, interfaces, lb_class)
    command.print_result("Preview", result, _show_preview)
    if result.is_harmful:
        return Exit.WRONG
    return Exit.PARTIAL if result.not_judged else Exit.OK


async def _add_files_of_crier(command: Command, snapshot: Snapshot, checker: Checker) -> Snapshot:
    """Read Crier's ConfigMaps and Secrets that the input has.  An unreadable one counts as changed."""
    documents = dict(snapshot.documents)
    for target in list_targets(checker.manifests, checker.default_namespace):
        if is_file_of_crier(target, snapshot):
            resource, namespace, name = target.key
            with suppress(NotFound, Forbidden):
                documents[target.key] = await command.api.get(resource, name, namespace=namespace)
    return replace(snapshot, documents=documents)


async def _read_hosts(command: Command, snapshot: Snapshot, checker: Checker) -> dict[str, HostDocument]:
    """Fetch the interfaces of the nodes from the speakers that respond, if an L2Advertisement names any."""
    advertisements = *snapshot.configuration.l2_advertisements, *checker.manifests.decoded(L2_ADVERTISEMENTS)
    if not any(each.spec.interfaces for each in advertisements):
        return {}
    pods = await read_cluster_best_effort(command, ReadOptions(kinds=frozenset({"nodes"})))
    hosts, _ = await fetch_from_speakers(command, pods.speakers, "/host", HostDocument)
    return hosts


def _show_preview(command: Command, result: Preview) -> None:
    _print_findings(command.out, result.findings)
    for title in result.deletions:
        command.say(f"Helm would delete {title}.")
    unannounced = set(result.unannounced)
    for change in result.changes:
        is_silent = change.change == "gains" and change.service in unannounced
        command.say(f"{change}; but no node would announce it" if is_silent else str(change))
    for service, why in result.pending.items():
        command.say(f"{service} would get no address: {why}")
    for change_text in result.not_judged:
        command.say(f"Not judged: {change_text}")
    command.say(_summarize(result))


def _summarize(result: Preview) -> str:
    """Return the last line, which says that nothing would change only if everything was judged."""
    count = len(result.changes) + len(result.newly_pending)
    if not result.not_judged and not result.findings:
        return f"{count} of {result.services} Services would change."
    doubt = "the input has errors" if result.findings else "some changes were not judged"
    if count:
        return f"At least {count} of {result.services} Services would change; {doubt}."
    return f"The effect on the Services is unknown, because {doubt}."
