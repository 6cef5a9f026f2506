"""The command line options that several commands have: keys, label and addresses.

The *label* is the name of the cluster, in front of each packet.  The same text can be a valid key in
hexadecimal and in base64, so a key can have several *readings*.
"""

from __future__ import annotations

import argparse
from typing import Final

from memberlist import keyfile
from memberlist.config import DEFAULT_PORT
from memberlist.errors import ConfigError
from memberlist.wire.keyring import Keyring
from memberlist.wire.messages import Address

HOW_READ: Final = """\
The secret file contains a key of 16, 24 or 32 bytes as hexadecimal or base64 text.  Text that is valid in
both formats is read as hexadecimal.  A file can have several keys, one on each line or in a JSON list like
Serf's. The first one is the primary key.  Any other file of exactly 16, 24 or 32 bytes is itself the key.
"""


def add_keys(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--secret-file", metavar="F", help="file with the key: hex or base64 text, else 16, 24 or 32 bytes"
    )
    parser.add_argument(
        "--metallb-key", action="store_true", help="derive the key from the secret file as MetalLB does"
    )


def from_file(path: str | None, *, metallb: bool) -> list[list[bytes]]:
    """Return for each key in the file all ways to read it, the most likely first.

    Return an empty list if `path` is None.  Raises ConfigError if the file has no valid key.
    """
    if not path:
        if metallb:
            raise ConfigError("--metallb-key: needs --secret-file")
        return []
    try:
        return keyfile.possible(path, metallb=metallb)
    except ConfigError as problem:
        raise ConfigError(f"--secret-file: {problem}") from None


def from_text(text: str) -> list[bytes]:
    """Return all ways to read the value of `--key`, the most likely first.  Raises ConfigError if it is
    invalid."""
    keys = keyfile.from_text(text)
    if not keys:
        raise ConfigError("--key: neither hexadecimal nor base64 of 16, 24 or 32 bytes")
    return keys


def add_secrets(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--label", default="", help="the cluster's label; default: none")
    add_keys(parser)
    parser.epilog, parser.formatter_class = HOW_READ, argparse.RawDescriptionHelpFormatter


def read_keys(args: argparse.Namespace) -> list[bytes]:
    """Return the keys in `--secret-file`; [] if it is not set.  Raises ConfigError."""
    return [readings[0] for readings in from_file(args.secret_file, metallb=args.metallb_key)]


def keyring(args: argparse.Namespace) -> Keyring | None:
    """Return a keyring with the keys in `--secret-file`, or None if it is not set."""
    keys = read_keys(args)
    return Keyring(keys) if keys else None


def parse_address(text: str, flag: str) -> Address:
    """Split `host:port` or `[IPv6]:port` into host and port.  The port is optional.

    Raises ConfigError, which names `flag`, if the port is invalid.  The host is not checked.
    """
    host, colon, port = text.rpartition(":")
    # An IPv6 address without brackets has no port.
    bare = ":" in host and not host.startswith("[")
    if not colon or bare or text.endswith("]"):
        host, port = text, str(DEFAULT_PORT)
    if not (port.isascii() and port.isdigit() and int(port) < 65536):
        raise ConfigError(f"{flag}: {text!r} has no port from 0 to 65535")
    return host.removeprefix("[").removesuffix("]"), int(port)
