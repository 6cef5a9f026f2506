"""`crier decode`: shows captured gossip packets, which Crier's pods exchange to detect failures.

This module only runs the subcommand `decode` of the gossip library `memberlist`.
"""

from __future__ import annotations

import argparse

from crier_cli.common.command import stop_if_tab_completing
from memberlist.cli import decode
from memberlist.cli.parser import Parser


def main(argv: list[str]) -> int:
    parser: argparse.ArgumentParser = Parser(prog="crier")
    subparsers = parser.add_subparsers(required=True)
    decode.add_parser(subparsers)
    stop_if_tab_completing(subparsers.choices["decode"])
    options = parser.parse_args(["decode", *argv])
    options.program = "crier decode"
    return int(options.run(options))
