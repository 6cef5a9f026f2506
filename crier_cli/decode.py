"""`crier decode`: runs `decode` of the gossip library."""

from __future__ import annotations

import argparse

from crier_cli.common.command import complete
from memberlist.cli import decode
from memberlist.cli.parser import Parser


def main(argv: list[str]) -> int:
    parser: argparse.ArgumentParser = Parser(prog="crier")
    verbs = parser.add_subparsers(required=True)
    decode.add_parser(verbs)
    complete(verbs.choices["decode"])
    options = parser.parse_args(["decode", *argv])
    options.program = "crier decode"
    return int(options.run(options))
