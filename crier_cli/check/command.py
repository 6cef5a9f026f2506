"""`crier check FILE...`: finds mistakes in manifests before they are applied, without a cluster.

This module reads the files, directories or standard input, passes them to a `Checker`, and prints each
finding with its file and line.  With --cluster, the subcommand instead predicts a migration from MetalLB
(`preflight/`).
"""

from __future__ import annotations

import argparse
import gc
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from crier.ops.text import escape_and_cut
from crier_cli.check.checker import Checker
from crier_cli.check.documents import MAX_BYTES
from crier_cli.check.manifests import Finding
from crier_cli.check.preflight.command import check_cluster
from crier_cli.common.command import print_document, run_subcommand
from crier_cli.common.connection_flags import has_connection_flags
from crier_cli.common.exit_status import Exit
from crier_cli.common.flags import Parser
from crier_cli.common.output import Output
from crier_cli.common.parsers import make_parser
from crier_cli.common.streams import MAX_TEXT


def _find_files(path: Path) -> Iterator[Path]:
    """Yield a file, or the manifests below a directory.  Raises OSError."""
    if not path.is_dir():
        yield path
        return
    for each in sorted(path.iterdir()):
        is_manifest = each.suffix.lower() in (".yaml", ".yml", ".json") and each.is_file()
        if not each.name.startswith(".") and (is_manifest or (each.is_dir() and not each.is_symlink())):
            yield from _find_files(each)


def _read_all(checker: Checker, names: list[str]) -> None:
    """Pass the named files, directories and standard input to the checker.  Raises OSError."""
    files = {file.resolve(): file for name in names if name != "-" for file in _find_files(Path(name))}
    for file in files.values():
        with file.open("rb") as stream:
            checker.read(str(file), stream.read(MAX_BYTES + 1))  # one more shows that it is too large
    if "-" in names and sys.stdin:
        checker.read("-", sys.stdin.buffer.read(MAX_BYTES + 1))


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
    if options.cluster == bool(options.files):
        flags.error("give either FILE|DIR|- or --cluster")
    if options.cluster:
        return run_subcommand(options, flags.prog, check_cluster)
    if has_connection_flags(options):
        flags.error("--kubeconfig, --context and the like have no effect without --cluster")
    return _check_files(flags, options)


def _check_files(flags: Parser, options: argparse.Namespace) -> int:
    checker = Checker(options.namespace, options.lb_class or "")
    gc.disable()  # the garbage collector would scan the objects again and again, and free nothing
    try:
        _read_all(checker, options.files)
        findings = checker.finish()
    except OSError as error:
        flags.error(f"cannot read {error.filename or '-'}: {error.strerror}")
    finally:
        gc.enable()
    # `seen` counts all Kubernetes objects, and `checked` those that concern Crier.
    if not checker.seen and not findings:  # in a pipe, the shell hides that the first command has failed
        fix = "check the path, or the command that prints the manifests"
        findings = [Finding(options.files[0], 1, "error", "", "there is no Kubernetes object", fix)]
    counts = Counter(finding.severity for finding in findings)
    out = Output(sys.stdout)
    if options.json:
        result = Checked(checker.checked, counts["error"], counts["warning"], findings)
        print_document("Check", result, as_yaml=options.yaml)
    else:
        for each in findings:
            parts = (f"{each.file}:{each.line}", each.severity, each.object, each.cause)
            heading = escape_and_cut(": ".join(filter(None, parts)), MAX_TEXT)
            out.write(f"{heading}\n  -> {escape_and_cut(each.fix)}\n")
        out.say(
            f"objects checked: {checker.checked}, errors: {counts['error']}, warnings: {counts['warning']}"
        )
    return Exit.WRONG if counts["error"] else Exit.OK
