"""Builds the parser of each subcommand of `crier`.

The parsers are apart from the subcommands, so that the help and each Tab import no networking library.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from crier_cli.common.flags import Parser, parse_seconds, subcommand_parser
from crier_cli.common.subcommands import SUMMARIES

CONNECTIONS_TIMEOUT: Final = 300.0
"""Default for --connections-timeout, in seconds."""
NO_CLIENT_TEST: Final = "CRIER_NO_CLIENT_TEST"
"""The environment variable that sets --no-client-test."""
_VERIFY_EPILOG: Final = """\
Everything that it creates is in a namespace of its own, which it deletes at the end.
If it was killed, a run after five minutes deletes what is left.  It changes no other Service.
"""
_DRILL_EPILOG: Final = """\
Run it on a real client, not on a node.  It moves only the address of its own
test Service, never takes a node down, and deletes its namespace at the end.
"""
_DOCTOR_EPILOG: Final = """\
Each check is ok, warn, fail or skipped.  The exit status is 1 if a check fails.
"""
_DRAIN_EPILOG: Final = """\
When all addresses have moved, the node gets the label
node.kubernetes.io/exclude-from-external-load-balancers,
which MetalLB's speakers know, too.  After an interruption, run the command again: it continues.
`crier undrain NODE` lets the node have addresses again.  Pods stay on the node; `kubectl drain` moves those.
The node goes on serving its open connections, and the command lists them by Service.
"""
_REBALANCE_EPILOG: Final = """\
Open connections survive a move, except on nodes for which `crier status` reports no connection persistence,
or with --keep-connections=false.  VIPs stay on the nodes that preferredNodeSelectors prefer.
A VIP whose ready pods are all on one node goes to that node, and stays there.  VIPs leave cordoned nodes.
A Service with a port range, or with ClientIP affinity and several pods, stays: a move breaks its sessions.
After an interruption, run the command again: it continues.
"""
_MANIFEST_DESCRIPTION: Final = """
api-server   a static pod for the nodes of a Kubernetes control plane
systemd      a systemd unit for any other machine

All other flags are those of the speaker (crier-speaker --vip= --help), such as
--vip, --peers, --check and --key-file.
"""


def make_parser(subcommand: str) -> Parser:
    """Return the parser of a subcommand in `BUILDERS`."""
    return BUILDERS[subcommand]()


def _status() -> Parser:
    flags = subcommand_parser("status", watch=True)
    flags.add_argument(
        "--all", action="store_true", help="ask every speaker, and show every problem, node, VIP and move"
    )
    return flags


def _why() -> Parser:
    flags = subcommand_parser("why")
    flags.add_argument(
        "service",
        metavar="[NAMESPACE/]SERVICE|ADDRESS",
        help="the Service to test, or its address, also as ADDRESS:PORT",
    )
    flags.add_argument(
        "--all", action="store_true", help="ask every speaker, and show every step, the nodes and the Events"
    )
    flags.add_argument(
        "--lan",
        metavar="INTERFACE",
        help="test as a client from this interface, which is on the LAN of the address; needs root",
    )
    flags.add_argument(
        "--no-client-test",
        action="store_true",
        default=bool(os.environ.get(NO_CLIENT_TEST)),
        help=f"send nothing from this machine to the address, unless --lan is given; also {NO_CLIENT_TEST}=1",
    )
    flags.add_argument(
        "--reach-application",
        action="store_true",
        help="also complete one connection to each TCP port, and send empty datagrams to UDP ports; "
        "the application sees them, and may ban the address that its clients share",
    )
    return flags


def _verify() -> Parser:
    flags = subcommand_parser("verify", epilog=_VERIFY_EPILOG)
    flags.add_argument(
        "--pool", action="append", default=[], metavar="POOL", help="test only this pool; can be repeated"
    )
    flags.add_argument(
        "--failover",
        action="store_true",
        help="also restart the speaker on the node that answers, and measure what clients notice",
    )
    flags.add_argument(
        "--bgp", action="store_true", help="also compare the routes that BGP peers received with the plan"
    )
    _add_pull_secrets_flag(flags)
    return flags


def _drill() -> Parser:
    flags = subcommand_parser("drill", epilog=_DRILL_EPILOG)
    flags.add_argument("--pool", metavar="POOL", help="take the address from this pool")
    flags.add_argument("--ipv6", action="store_true", help="use an IPv6 address")
    flags.add_argument(
        "--node",
        action="append",
        default=[],
        metavar="NODE",
        help="move the address to this node; repeat it to name all its nodes in order",
    )
    flags.add_argument(
        "--power-off",
        action="store_true",
        help="then ask you to cut the last node's power or cable, and measure the failover and the return",
    )
    flags.add_argument(
        "--wait",
        type=parse_seconds,
        default=600.0,
        metavar="SECONDS",
        help="for you to cut the power, and again for the node's return; default: 600",
    )
    flags.add_argument(
        "--report-dir",
        type=Path,
        default=Path("drill-report"),
        metavar="DIR",
        help="where the report goes; default: drill-report",
    )
    _add_pull_secrets_flag(flags)
    return flags


def _doctor() -> Parser:
    return subcommand_parser("doctor", epilog=_DOCTOR_EPILOG)


def _history() -> Parser:
    flags = subcommand_parser("history")
    flags.add_argument(
        "service", nargs="?", metavar="[NAMESPACE/]SERVICE|NODE", help="only the incidents that have hit it"
    )
    flags.add_argument("--since", metavar="TIME", help="such as 12h, 3d or '2027-01-15 08:00' (local time)")
    flags.add_argument(
        "--all", action="store_true", help="list each repetition, and all Services of each incident"
    )
    return flags


def _events() -> Parser:
    flags = subcommand_parser("events")
    flags.add_argument(
        "service",
        nargs="?",
        metavar="[NAMESPACE/]NAME|ADDRESS",
        help="only Events about this object or address",
    )
    flags.add_argument("--warnings", action="store_true", help="only Events of type Warning")
    return flags


def _pools() -> Parser:
    flags = subcommand_parser("pools")
    flags.add_argument(
        "pool",
        nargs="?",
        metavar="POOL|ADDRESS",
        help="say who has each address of this pool, or this address",
    )
    return flags


def _support_bundle() -> Parser:
    flags = subcommand_parser("support-bundle")
    flags.add_argument(
        "--output", type=Path, metavar="FILE", help="default: crier-support-TIME.tar.gz in this directory"
    )
    return flags


def _simulate() -> Parser:
    flags = subcommand_parser("simulate")
    flags.add_argument(
        "action",
        choices=("cordon", "drain", "fail"),
        help="cordon the node, hand over all its addresses, or lose the node and its pods",
    )
    flags.add_argument("node", metavar="NODE", help="the node to which it happens")
    flags.add_argument("--all", action="store_true", help="also show Services that do not move")
    return flags


def _drain() -> Parser:
    flags = subcommand_parser("drain", epilog=_DRAIN_EPILOG)
    flags.add_argument("node", metavar="NODE", help="the node to drain")
    _add_move_flags(flags)
    flags.add_argument(
        "--force",
        action="store_true",
        help="also take away addresses that no other node can serve; clients lose them",
    )
    flags.add_argument(
        "--wait-for-connections", action="store_true", help="wait until no open connection needs the node"
    )
    flags.add_argument(
        "--close-connections",
        action="store_true",
        help="reset the connections that remain at the end, so that their clients reconnect",
    )
    flags.add_argument(
        "--connections-timeout",
        type=parse_seconds,
        metavar="SECONDS",
        help=f"for --wait-for-connections; default: {CONNECTIONS_TIMEOUT:g}",
    )
    return flags


def _undrain() -> Parser:
    flags = subcommand_parser("undrain")
    flags.add_argument("node", metavar="NODE", help="the drained node")
    _add_move_flags(flags)
    flags.add_argument(
        "--speaker-timeout",
        type=parse_seconds,
        default=120.0,
        metavar="SECONDS",
        help="for the node's speaker to start, as after a reboot; default: 120",
    )
    flags.add_argument(
        "--force",
        action="store_true",
        help="remove the excluding label even if `crier drain` did not set it, and let the node have "
        "addresses even if its speaker does not answer",
    )
    return flags


def _rebalance() -> Parser:
    flags = subcommand_parser("rebalance", epilog=_REBALANCE_EPILOG)
    _add_move_flags(flags)
    flags.add_argument("--dry-run", action="store_true", help="only show the moves")
    return flags


def _check() -> Parser:
    flags = subcommand_parser("check")
    flags.add_argument("files", nargs="*", metavar="FILE|DIR|-", help="YAML or JSON; - is standard input")
    flags.add_argument(
        "--cluster",
        action="store_true",
        help="say what the files, or a migration from MetalLB, would change in the cluster; only reads",
    )
    flags.add_argument(
        "--lb-class",
        metavar="NAME",
        help="the controller's --lb-class; default with --cluster: the present one",
    )
    return flags


def _manifest() -> Parser:
    parser = Parser(
        prog="crier manifest",
        description=f"{SUMMARIES['manifest']}\n{_MANIFEST_DESCRIPTION}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("kind", choices=("api-server", "systemd"), help="a static pod, or a systemd unit")
    parser.add_argument("--image", help="image of the static pod; api-server needs it")
    # A path on another system means nothing to the machines.
    program = Path(sys.executable).with_name("crier-speaker") if sys.platform == "linux" else "crier-speaker"
    parser.add_argument("--program", default=str(program), help="program of the unit")
    return parser


def _completion() -> Parser:
    flags = Parser(prog="crier completion", description=SUMMARIES["completion"])
    flags.add_argument("shell", choices=("bash", "zsh", "fish"), help="your shell")
    return flags


def _add_move_flags(flags: Parser) -> None:
    flags.add_argument(
        "--move-timeout",
        type=parse_seconds,
        default=30.0,
        metavar="SECONDS",
        help="for another node to take over one address; default: 30",
    )
    flags.add_argument(
        "--lan",
        metavar="INTERFACE",
        help="also check each move with ARP or NDP queries from this interface on the VIPs' LAN; needs root",
    )


def _add_pull_secrets_flag(flags: Parser) -> None:
    text = "copy the speakers' imagePullSecrets into the test's namespace"
    flags.add_argument("--copy-pull-secrets", action="store_true", help=text)


BUILDERS: Final[Mapping[str, Callable[[], Parser]]] = {
    "status": _status,
    "why": _why,
    "verify": _verify,
    "drill": _drill,
    "doctor": _doctor,
    "history": _history,
    "events": _events,
    "pools": _pools,
    "support-bundle": _support_bundle,
    "simulate": _simulate,
    "drain": _drain,
    "undrain": _undrain,
    "rebalance": _rebalance,
    "check": _check,
    "manifest": _manifest,
    "completion": _completion,
}
"""All subcommands but `decode` and `demo`, whose flags are those of the gossip library and of the lab."""
