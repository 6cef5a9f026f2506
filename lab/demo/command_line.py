"""The command line of `crier demo`, which fails nodes of a cluster in network namespaces on this machine.

It checks the flags and the privileges, and then starts the demo (`run.py`).  Without `--scenario`, the demo
plays a fixed sequence of faults, the story.
"""

from __future__ import annotations

import argparse
import importlib.util
import os
import shlex
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

from crier.ops.settings.duration import parse_seconds
from lab import router
from lab.cluster import ClusterSettings, check_machine
from lab.comparison import metallb
from lab.demo.report import EGRESS, KNOWN_SCENARIOS, NO_FORWARDING, STORY
from lab.demo.run import USAGE_ERROR, Demo, Options, remove
from lab.demo.scenarios import parse_scenarios
from lab.errors import LabError, NotPermitted, NotPossible
from lab.host.privileges import Privileges, advise_root, find_privileges, restart_in_user_namespace
from lab.kube import KubePrograms, programs
from lab.lan import MAX_NODES
from lab.services import CATALOGUE, DEFAULT, parse_services

SUMMARY = "the failover demo, on a LAN of network namespaces on this machine"

MAX_RUNS = 100
CONFLICTS = (
    ("compare", "bgp"), ("compare", "keep"), ("compare", "json"), ("compare", "interactive"),
    ("interactive", "json"), ("interactive", "scenario"),
)  # fmt: skip
"""Pairs of flags that cannot be combined."""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        """Print one line that names the flag and the mistake, and exit."""
        print(f"{self.prog}: {message}", file=sys.stderr)
        raise SystemExit(USAGE_ERROR)


def _number(low: int, high: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        try:
            number = int(text)
        except ValueError:
            raise argparse.ArgumentTypeError(f"{text!r} is not a whole number") from None
        if not low <= number <= high:
            raise argparse.ArgumentTypeError(f"{number} is not between {low} and {high}")
        return number

    return parse


def _checked[T](parse: Callable[[str], T]) -> Callable[[str], T]:
    """Wrap a parser so that argparse reports its LabError as a usage error."""

    def checked(text: str) -> T:
        try:
            return parse(text)
        except LabError as problem:
            raise argparse.ArgumentTypeError(str(problem)) from None

    return checked


def parser() -> argparse.ArgumentParser:
    flags = _Parser(prog="crier demo", description=SUMMARY, allow_abbrev=False)
    flags.add_argument(
        "--nodes", type=_number(2, MAX_NODES), default=3, metavar="N", help="nodes of the LAN (3)"
    )
    flags.add_argument(
        "--scenario",
        type=_checked(parse_scenarios),
        metavar="NAMES",
        help=f"some of {', '.join(KNOWN_SCENARIOS)}, separated by commas; `all` leaves out the last two "
        "(a story of half a minute)",
    )
    flags.add_argument(
        "--runs",
        type=_number(1, MAX_RUNS),
        default=1,
        metavar="N",
        help="how often each scenario is played (1)",
    )
    flags.add_argument(
        "--services",
        type=_checked(parse_services),
        metavar="NAMES",
        help=f"some of {', '.join(CATALOGUE)}, separated by commas "
        f"(web; with --scenario {','.join(DEFAULT)})",
    )
    flags.add_argument("--interactive", action="store_true", help="you cause the faults, with keys")
    flags.add_argument(
        "--compare", choices=("metallb",), help="the same faults on a second LAN, with MetalLB's programs"
    )
    _add_lab_flags(flags)
    _add_balance_flag(flags)
    _add_report_flags(flags)
    return flags


def _add_lab_flags(flags: argparse.ArgumentParser) -> None:
    flags.add_argument(
        "--gossip-port", type=_number(1, 65535), metavar="PORT", help="the speakers' gossip port (7946)"
    )
    flags.add_argument(
        "--failover-time",
        type=_failover_time,
        metavar="TIME",
        help="the speakers' --failover-time, 10ms to 10s (100ms)",
    )
    flags.add_argument(
        "--api",
        choices=("embedded", "kube"),
        default="embedded",
        help="the Kubernetes API: the lab's own, or a real kube-apiserver, built on first use (embedded)",
    )
    flags.add_argument(
        "--data-path",
        choices=("lab", "kube-proxy"),
        default="lab",
        help="what serves a VIP's traffic: the lab's own, or kube-proxy with --api kube (lab)",
    )
    flags.add_argument(
        "--bgp",
        nargs="?",
        choices=tuple(router.KINDS),
        const="frr",
        default="",
        metavar="ROUTER",
        help=f"the client is behind a router: {' or '.join(router.KINDS)}, from Debian (frr)",
    )
    flags.add_argument(
        "--no-bfd",
        action="store_true",
        help="with --bgp: the router has no BFD, and gossip does the failover",
    )


def _failover_time(text: str) -> str:
    try:
        parse_seconds(text, minimum="10ms", maximum="10s")
    except ValueError as problem:
        raise argparse.ArgumentTypeError(str(problem)) from None
    return text


def _add_balance_flag(flags: argparse.ArgumentParser) -> None:
    flags.add_argument("--balance", action="store_true", help="all nodes serve each VIP")


def _add_report_flags(flags: argparse.ArgumentParser) -> None:
    flags.add_argument(
        "--seed",
        type=_number(0, 2**32 - 1),
        default=1,
        metavar="N",
        help="decides between nodes with equally many VIPs (1)",
    )
    flags.add_argument(
        "--report-dir", type=Path, default=Path("demo-report"), metavar="DIR", help="where the report goes"
    )
    flags.add_argument("--json", action="store_true", help="print the report as JSON on standard output")
    flags.add_argument("--record", type=Path, metavar="FILE", help="save the picture as an animated SVG")
    flags.add_argument("--no-color", action="store_true", help="plain lines instead of the live view")
    flags.add_argument(
        "--keep", action="store_true", help="leave the LAN up at the end and say how to enter it"
    )
    flags.add_argument("--remove", metavar="RUN", help="remove a LAN that was left up, and do nothing else")


def _parse(argv: list[str]) -> argparse.Namespace:
    flags = parser()
    options = flags.parse_args(argv)
    if options.data_path == "kube-proxy" and options.api != "kube":
        flags.error("--data-path: kube-proxy needs --api kube")
    if options.no_bfd and not options.bgp:
        flags.error("--no-bfd needs --bgp")
    for first, second in CONFLICTS:
        if getattr(options, first) and getattr(options, second):
            flags.error(f"--{first} does not work with --{second}")
    if options.compare and EGRESS in (options.scenario or ()):
        flags.error(f"--compare does not work with --scenario {EGRESS}")
    if NO_FORWARDING in (options.scenario or ()):
        _prepare_no_forwarding(flags, options)
    if options.record is not None and options.record.is_dir():
        flags.error(f"--record: {options.record} is a directory")
    if options.interactive and not (sys.stdin.isatty() and sys.stdout.isatty()):
        flags.error("--interactive needs a terminal")
    if options.interactive and importlib.util.find_spec("blessed") is None:
        flags.error("--interactive needs the Python package blessed: pipx inject crier-lb blessed")
    return options


def _prepare_no_forwarding(flags: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    """Choose Services that test SYNs can check, and refuse a cluster in which clients would not recover."""
    options.services = options.services or parse_services("web,web6")
    if options.nodes < 3 or not all(service.port("TCP") for service in options.services):
        flags.error(f"--scenario {NO_FORWARDING} needs three nodes, and Services with a TCP port")
    for flag in ("bgp", "compare", "balance"):
        if getattr(options, flag):
            flags.error(f"--{flag} does not work with --scenario {NO_FORWARDING}")


def main(argv: list[str]) -> int:
    options = _parse(argv)
    if sys.argv[1:] == ["demo", *argv]:  # a program that only calls this function must not start again
        restart_in_user_namespace()
    try:
        check_machine()
        is_root = find_privileges() is Privileges.ROOT
        if not is_root:
            _refuse_flags_of_root(options)
        if options.remove is not None:
            return remove(options.remove, _print_error)
        if options.bgp:
            router.check(*router.KINDS[options.bgp].programs)
        _make_directory("--report-dir", options.report_dir)
        if options.record is not None:
            _make_directory("--record", options.record.parent)
        return Demo(
            Options(
                clusters=_plan_clusters(options, has_bpf=is_root),
                has_bpf=is_root,
                scenarios=options.scenario or STORY,
                interactive=options.interactive,
                record=options.record,
                runs=options.runs,
                seed=options.seed,
                report_directory=options.report_dir,
                json=options.json,
                color=not options.no_color,
            )
        ).run()
    except NotPermitted as problem:
        arguments = f" ARGS={shlex.quote(shlex.join(argv))}" if argv else ""
        _print_error(f"crier demo: {problem}: {advise_root(f'make demo{arguments}')}")
        return USAGE_ERROR
    except NotPossible as problem:
        _print_error(f"crier demo: {problem}")
        return USAGE_ERROR
    except LabError as problem:
        _print_error(f"crier demo: {problem}")
        return 1
    except KeyboardInterrupt:
        return 130


def _refuse_flags_of_root(options: argparse.Namespace) -> None:
    """Raise NotPermitted for a flag that cannot work in a user namespace."""
    for flag, is_given, purpose in (
        ("--balance", options.balance, "load the BPF program"),
        (f"--scenario {EGRESS}", EGRESS in (options.scenario or ()), "load the BPF program"),
        (f"--scenario {NO_FORWARDING}", NO_FORWARDING in (options.scenario or ()), "load the BPF program"),
        ("--keep", options.keep, "keep namespaces that you can enter"),
        ("--remove", options.remove, "see a kept LAN"),
        ("--bgp", options.bgp, "run the router"),
        ("--api kube", options.api == "kube", "run a real API server"),
        ("--compare", options.compare, "run a real API server"),
    ):
        if is_given:
            raise NotPermitted(f"{flag} needs root to {purpose}")


def _plan_clusters(options: argparse.Namespace, *, has_bpf: bool) -> dict[str, ClusterSettings]:
    """Return the settings of each LAN, by the name of its load balancer.  Build missing programs."""
    services = options.services or parse_services(",".join(DEFAULT) if options.scenario else "web")
    # Behind a router, only the replying pod tells the client which node has its flow.  In a comparison, the
    # pods of a dead node would hide MetalLB's failover for 45 s.
    any_pod = not (options.bgp or options.compare)
    ours = ClusterSettings(
        options.nodes,
        tuple(replace(each, any_pod=any_pod) for each in services),
        options.gossip_port,
        options.keep,
        kube=_kube(options.data_path) if options.api == "kube" else None,
        kube_proxy=options.data_path == "kube-proxy",
        router=options.bgp,
        bgp_failover="gossip" if options.no_bfd else "bfd",
        failover_time=options.failover_time,
        hiccup_time=None if has_bpf else "0s",
        balance=options.balance,
        egress=EGRESS in (options.scenario or ()),
        serving_tests=NO_FORWARDING in (options.scenario or ()),
    )
    if not options.compare:
        return {"Crier": ours}
    theirs = replace(
        ours, programs=metallb.programs(_print_error), kube=_kube(options.data_path), balance=False
    )
    return {"Crier": ours, f"MetalLB {metallb.VERSION}": theirs}


def _kube(data_path: str) -> KubePrograms:
    """Find or build the programs of a real API server.  Raises LabError if that fails."""
    kube = programs(_print_error)
    if data_path == "kube-proxy" and kube.proxy is None:
        raise NotPossible(f"--data-path: there is {kube.apiserver} but no kube-proxy beside it or on PATH")
    return kube


def _make_directory(flag: str, directory: Path) -> None:
    """Create the directory before the demo starts.  Raises NotPossible if that fails."""
    try:
        directory.mkdir(parents=True, exist_ok=True)
    except OSError as problem:
        raise NotPossible(f"{flag}: {directory}: {problem.strerror}") from None
    if not os.access(directory, os.W_OK):
        raise NotPossible(f"{flag}: {directory} is not writable: remove it, or name another")


def _print_error(text: str) -> None:
    print(text, file=sys.stderr)
