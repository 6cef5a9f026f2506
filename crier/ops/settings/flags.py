"""Reads the settings of a program from its command line and environment variables.

Each setting is a field of a dataclass. The field declares the flag, its environment variable, its default and
its help text:

    @dataclass(frozen=True, kw_only=True)
    class Settings(CommonSettings):
        node_name: str = text("--node-name", env="METALLB_NODE_NAME", required=True, help="name of the Node")
        gossip_port: int = port("--ml-bindport", env="METALLB_ML_BIND_PORT", default=7946, help="gossip port")

    settings = parse(Settings, "crier-speaker", sys.argv[1:], os.environ)

Go's flag syntax is accepted: `--port 9120`, `--port=9120`, `-port=9120`; a switch also as `--switch=false`.
A flag overrides its environment variable. An empty variable counts as unset.

If a flag is given several times, the last one counts, as in Go. Patches of MetalLB's manifests rely on this:
they append `--log-level=debug` to the arguments. With `parse(repeated=False)`, different values are an error.
"""

from __future__ import annotations

import argparse
import dataclasses
import functools
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Any, Final, NamedTuple, NoReturn, TypeAlias

from crier.ops.settings.duration import parse_seconds

MAX_VALUE: Final = 4096
"""Limit for the value of a setting, in characters."""
USAGE_STATUS: Final = 2
"""Exit status of a program with an invalid setting."""

NEVER: Final = "never"
"""`Flag.needs` of a flag that is accepted for MetalLB's manifests, and ignored."""


class SettingsError(Exception):
    """A setting is missing or invalid. The text is one line that names the flag or variable."""

    def __init__(self, reason: str) -> None:
        super().__init__(" ".join(reason.split()))  # remove line breaks, which the user's input may contain


class IntegerRange(NamedTuple):
    minimum: int
    maximum: int


class DurationRange(NamedTuple):
    minimum: str
    maximum: str


class Choices(NamedTuple):
    words: tuple[str, ...]


Limits: TypeAlias = IntegerRange | DurationRange | Choices


@dataclass(frozen=True, slots=True)
class Flag:
    """The declaration of one setting."""

    name: str
    """Name on the command line, such as `--port`."""
    env: str
    """Name of the environment variable, or "" if there is none."""
    default: str
    parse: Callable[[str], object]
    """Converts the text to the value. Raises ValueError, whose text is the reason."""
    help: str
    metavar: str
    """Placeholder for the value in the help text, such as `TEXT`."""
    required: bool
    other_names: tuple[str, ...] = ()
    """Further names on the command line."""
    adds_up: bool = False
    """True if the setting is a list, to which each use of the flag adds elements."""
    needs: str = ""
    """The flag without which this one has no effect: `--name`, `--name=VALUE|VALUE`, or `NEVER`."""
    limits: Limits | None = None
    """The values that `parse` accepts.  The chart's schema is generated from them."""

    @property
    def is_switch(self) -> bool:
        """True if the setting is a switch, which is either on or off."""
        return self.parse in (boolean, optional_boolean)

    @property
    def title(self) -> str:
        """The names of the flag and its variable, for error messages."""
        return f"{self.name} (or {self.env})" if self.env else self.name


# ------------------------------------------------------------------------------- declaring a setting


def setting[T](
    name: str,
    parse: Callable[[str], T],
    *other_names: str,
    help: str,
    env: str = "",
    default: str = "",
    required: bool = False,
    metavar: str = "TEXT",
    adds_up: bool = False,
    needs: str = "",
    limits: Limits | None = None,
) -> T:
    """Declare a setting. `parse` converts its text to its value, or raises ValueError.

    With `adds_up`, the texts of several flags are joined with commas.
    """
    flag = Flag(name, env, default, parse, help, metavar, required, other_names, adds_up, needs, limits)
    field: T = dataclasses.field(metadata={"flag": flag})
    return field


def text(
    name: str, *, help: str, env: str = "", default: str = "", required: bool = False, needs: str = ""
) -> str:
    return setting(name, str, help=help, env=env, default=default, required=required, needs=needs)


def integer(
    name: str,
    *other_names: str,
    help: str,
    env: str = "",
    default: int,
    minimum: int,
    maximum: int,
    needs: str = "",
) -> int:
    def parse(text: str) -> int:
        if not (text.removeprefix("-").isascii() and text.removeprefix("-").isdigit()):
            raise ValueError(f"{text!r} is not a whole number")
        if len(text) > 20 or not minimum <= (number := int(text)) <= maximum:
            raise ValueError(f"{text} is not in {minimum}..{maximum}")
        return number

    metavar = f"{minimum}..{maximum}"
    return setting(
        name,
        parse,
        *other_names,
        help=help,
        env=env,
        default=str(default),
        metavar=metavar,
        needs=needs,
        limits=IntegerRange(minimum, maximum),
    )


def duration(
    name: str, *, help: str, env: str = "", default: str, minimum: str, maximum: str, needs: str = ""
) -> float:
    """Declare a time with a unit, such as `20ms`.  Its value is in seconds."""
    parse = functools.partial(parse_seconds, minimum=minimum, maximum=maximum)
    metavar, limits = f"{minimum}..{maximum}", DurationRange(minimum, maximum)
    return setting(
        name, parse, help=help, env=env, default=default, metavar=metavar, needs=needs, limits=limits
    )


def port(
    name: str, *, help: str, env: str = "", default: int, optional: bool = False, needs: str = ""
) -> int:
    """Declare a setting for a TCP or UDP port. 0 is valid only if it is the default or `optional` is True."""
    minimum = 0 if optional else min(default, 1)
    return integer(name, help=help, env=env, default=default, minimum=minimum, maximum=65535, needs=needs)


def choice(
    name: str, choices: Sequence[str], *, help: str, env: str = "", default: str = "", needs: str = ""
) -> str:
    def parse(text: str) -> str:
        if text not in choices and text != default:
            raise ValueError(f"{text!r} is not one of {', '.join(map(repr, choices))}")
        return text

    metavar, limits = "|".join(choices), Choices((*choices,) if default in choices else (default, *choices))
    return setting(
        name, parse, help=help, env=env, default=default, metavar=metavar, needs=needs, limits=limits
    )


def enumeration[Choice: StrEnum](
    name: str, default: Choice, *, help: str, env: str = "", needs: str = ""
) -> Choice:
    """Declare a setting whose value is a member of the same enumeration as `default`."""
    members = type(default)

    def parse(text: str) -> Choice:
        if text not in list(members):
            raise ValueError(f"{text!r} is not one of {', '.join(repr(str(member)) for member in members)}")
        return members(text)

    metavar, limits = "|".join(members), Choices(tuple(members))
    return setting(
        name, parse, help=help, env=env, default=default, metavar=metavar, needs=needs, limits=limits
    )


def switch(name: str, *, help: str, env: str = "", default: bool = False, needs: str = "") -> bool:
    return setting(
        name, boolean, help=help, env=env, default=str(default).lower(), metavar="BOOL", needs=needs
    )


def boolean(text: str) -> bool:
    """Convert text to True or False. Accepts the same words as Go."""
    if text in ("1", "t", "T", "true", "TRUE", "True"):
        return True
    if text in ("0", "f", "F", "false", "FALSE", "False"):
        return False
    raise ValueError(f"{text!r} is neither true nor false")


def optional_boolean(text: str) -> bool | None:
    """Convert the text of a switch whose default, "", is neither on nor off."""
    return boolean(text) if text else None


def address(name: str, *, help: str, env: str = "", needs: str = "") -> IPv4Address | IPv6Address | None:
    def parse(text: str) -> IPv4Address | IPv6Address | None:
        try:
            return ip_address(text) if text else None
        except ValueError:
            raise ValueError(f"{text!r} is not an IP address") from None

    return setting(name, parse, help=help, env=env, metavar="ADDRESS", needs=needs)


def path(name: str, *, help: str, env: str = "", default: str, needs: str = "") -> Path:
    return setting(name, Path, help=help, env=env, default=default, metavar="PATH", needs=needs)


# ----------------------------------------------------------------------------------- reading settings


def parse[SettingsType](
    settings: type[SettingsType],
    program: str,
    argv: Sequence[str],
    environ: Mapping[str, str],
    *,
    repeated: bool = True,
) -> SettingsType:
    """Read the settings from a command line and environment variables.

    `program` is the program's name for the help text. `argv` does not contain it. Raises SettingsError if a
    setting is missing or invalid, and SystemExit after `--help` and `--version`.
    """
    flags = declared(settings)
    given, rest = _parser(program, settings.__doc__ or "", flags.values()).parse_known_args(argv)
    if rest:
        reason = "unknown flag" if rest[0].startswith("-") else "the program takes flags only"
        raise SettingsError(f"{rest[0].partition('=')[0][:80]}: {reason}")
    values: dict[str, Any] = {
        field: _value(flag, _one_text(flag, getattr(given, flag.name), repeated), environ)
        for field, flag in flags.items()
    }
    return settings(**values)


def flag_names(argv: Iterable[str]) -> set[str]:
    """Return the names of the flags in a command line, without dashes."""
    return {argument.lstrip("-").partition("=")[0] for argument in argv if argument.startswith("-")}


def declared(settings: type[Any]) -> dict[str, Flag]:
    """Return the declaration of each setting, by the name of its field."""
    return {field.name: field.metadata["flag"] for field in dataclasses.fields(settings)}


def exit_with_usage_error(program: str, problem: SettingsError) -> NoReturn:
    """Print the error and end the program with `USAGE_STATUS`."""
    print(f"{program}: {problem}", file=sys.stderr)
    raise SystemExit(USAGE_STATUS)


def _one_text(flag: Flag, given: Sequence[str] | None, repeated: bool) -> str | None:
    """Return the text of a flag that was given once or several times; None if it was not given."""
    if not given:
        return None
    if flag.adds_up:
        return ",".join(given)
    if not repeated and len(set(given)) > 1:
        raise SettingsError(
            f"{flag.name}: given {len(given)} times, with different values; only one can count"
        )
    return given[-1]


def _value(flag: Flag, given: str | None, environ: Mapping[str, str]) -> object:
    if given is not None:
        source, text = flag.name, given
    elif flag.env and environ.get(flag.env):
        source, text = flag.env, environ[flag.env]
    else:
        source, text = flag.title, flag.default
    text = text.strip()  # a variable from a file ends with a newline
    if flag.required and not text:
        raise SettingsError(f"{flag.title}: required, and not given")
    if len(text) > MAX_VALUE or "\x00" in text:
        raise SettingsError(f"{source}: longer than {MAX_VALUE} characters, or with a NUL in it")
    try:
        return flag.parse(text)
    except ValueError as problem:
        raise SettingsError(f"{source}: {problem}") from None


class _PrintVersion(argparse.Action):
    def __call__(self, parser: argparse.ArgumentParser, *_: object) -> None:
        from crier.version import version  # rarely needed

        print(version())
        parser.exit()


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        # The message has the form "argument --port/-port: expected one argument".
        names, _, reason = message.removeprefix("argument ").partition(": ")
        raise SettingsError(f"{names.split('/')[0]}: {reason}")


def _parser(program: str, description: str, flags: Iterable[Flag]) -> _Parser:
    parser = _Parser(prog=program, description=description, allow_abbrev=False)
    parser.add_argument("--version", "-version", action=_PrintVersion, nargs=0, help="print the version")
    for flag in flags:
        notes = [f"variable {flag.env}"] if flag.env else []
        if flag.required:
            notes.append("required")
        elif flag.default:
            notes.append(f"default {flag.default}")
        # A switch without a value means "true".
        options: dict[str, Any] = {"nargs": "?", "const": "true"} if flag.is_switch else {}
        parser.add_argument(
            # Each name with two dashes and, as in Go, with one.
            *(name[dashes:] for name in (flag.name, *flag.other_names) for dashes in (0, 1)),
            dest=flag.name,
            action="append",
            metavar=flag.metavar,
            help=f"{flag.help} ({'; '.join(notes)})" if notes else flag.help,
            **options,
        )
    return parser
