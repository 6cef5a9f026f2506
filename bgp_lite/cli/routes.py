"""Parses the routes of the subcommand `announce`, and announces those whose service works.

A *service* is a health check, a file whose existence disables routes, or both.  These two lines share one,
and both routes are withdrawn when the check fails:

    + 192.0.2.10/32 check=tcp://localhost:80
    + 192.0.2.11/32 check=tcp://localhost:80 community=64500:1
"""

from __future__ import annotations

import math
import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from bgp_lite.adj_rib_out import AdjRibOut, Export
from bgp_lite.errors import UsageError
from bgp_lite.host.health_checks import Check, hide_credentials, parse_check
from bgp_lite.prefix import Prefix, parse_prefix
from bgp_lite.wire.attributes import LargeCommunity, Path, graceful_shutdown_path, parse_community

OPTIONS = ("community", "local-pref", "check", "disable-file")
"""The options of a route."""
_BEFORE_COMMENT = re.compile(r"""(?>(?:'[^']*'|"(?:\\.|[^"\\])*"|[^'"#]|(?<=\S)\#)*)(?=\#)""")
"""The start of a line, up to a `#` that begins a word outside of quotes."""


@dataclass(slots=True, eq=False)
class Service:
    """Decides whether its routes are announced."""

    check: Check | None
    disable_file: str
    name: str
    """Text of the check, or else the file."""
    routes: dict[Prefix, Path] = field(default_factory=dict)
    form: Export = Export.WITHDRAWN
    """How its routes are sent now: normally, as a last resort (RFC 8326), or not at all."""
    state: str = "UNKNOWN"
    """UP, DOWN, DISABLED, or UNKNOWN before the first result."""
    is_watched: bool = False
    """True while a task runs its check."""
    why: str = ""
    """The reason for the state, if it is not UP."""
    _failure: str | None = None
    """The reason why the last check has failed, "" after a success, None before the first result."""
    _is_disabled: bool = False
    _withdraw_at: float = -math.inf
    """When the graceful shutdown ends that the disable file has started."""

    def checked(self, reason: str) -> None:
        """Handle a result of the check.  `reason` is empty if the service works."""
        self._failure = reason

    def set_disabled(self, is_disabled: bool, now: float, graceful: float) -> None:
        """Handle that the file exists or not.

        If it appears, routers are asked to prefer other paths.  After `graceful` seconds the routes are
        withdrawn.
        """
        if is_disabled and not self._is_disabled:
            self._withdraw_at = now + graceful if self.form is Export.NORMAL else now
        self._is_disabled = is_disabled

    def update(self, now: float) -> bool:
        """Update `form` and `state`.  Return True if `state` has changed."""
        failure = "" if self.check is None else self._failure
        old = self.state
        if self._is_disabled:
            self.state, self.why = "DISABLED", f"{self.disable_file} exists"
        elif failure is None:
            self.state, self.why = "UNKNOWN", ""
        else:
            self.state, self.why = "DOWN" if failure else "UP", failure
        if self.state == "UP":
            self.form = Export.NORMAL
        elif self._is_disabled and failure == "" and now < self._withdraw_at:
            self.form = Export.LAST_RESORT
        else:
            self.form = Export.WITHDRAWN
        return self.state != old


class Routes:
    """The routes that the user wants to announce.  All sessions have the same."""

    def __init__(
        self,
        ribs: Sequence[AdjRibOut],
        base: Path,
        check: str,
        disable_file: str,
        start: Callable[[Service], None],
    ) -> None:
        """Start without routes.  `ribs` has the routes to send, one table for each router.

        A `Path` is a route's BGP attributes; `base` has the communities of every route.  `check` and
        `disable_file` are the default options.  `start` is called for a service whose check does not run yet.
        """
        self._ribs, self._base, self._start = ribs, base, start
        self._defaults = {"check": [check], "disable-file": [disable_file]}
        self._parsed_options: dict[tuple[str, ...], tuple[Path, Service | None]] = {}
        """Path and service by the texts of the options, because most routes have the same."""
        self._services: dict[tuple[str, str], Service] = {}
        self._owners: dict[Prefix, Service] = {}
        """The service on which each route depends.  Routes without a check or a file are missing."""

    @property
    def services(self) -> tuple[Service, ...]:
        return tuple(self._services.values())

    def read_line(self, line: str) -> None:
        """Announce or withdraw a route.  Raises UsageError for an invalid line."""
        if "#" in line and (before_comment := _BEFORE_COMMENT.match(line)):
            line = before_comment[0]
        # The decoder has put this replacement character in place of invalid bytes.
        if "\ufffd" in line:
            raise UsageError(f"{line.strip()!r}: not UTF-8; save the file as UTF-8")
        match _split(line):
            case ["+", prefix, *options]:
                self._announce(prefix, options)
            case ["-", prefix]:
                self._withdraw(parse_prefix(prefix))
            case [prefix, *options] if prefix[:1].isalnum():
                self._announce(prefix, options)
            case []:
                pass
            case _:
                raise UsageError(f"{line.strip()!r}: a line is '[+] PREFIX [OPTION=VALUE]...' or '- PREFIX'")

    def read_options(self, texts: Sequence[str]) -> None:
        """Announce the routes in the values of `--prefix`.  Raises UsageError for an invalid text."""
        given: set[Prefix] = set()
        for text in texts:
            prefix, *options = _split(text) or [""]
            if parse_prefix(prefix) in given:
                raise UsageError(f"--prefix {prefix}: given twice")
            given.add(parse_prefix(prefix))
            self._announce(prefix, options)

    def _announce(self, prefix_text: str, options: Sequence[str]) -> None:
        key = tuple(options)
        parsed = self._parsed_options.get(key)
        if parsed is None:
            parsed = self._parsed_options[key] = self._read_options(options)
        path, service = parsed
        prefix = parse_prefix(prefix_text)
        if self._owners:
            self._forget(prefix)
        if service is None:
            for rib in self._ribs:
                rib.announce(prefix, path)
        else:
            self._owners[prefix] = service
            service.routes[prefix] = path
            self._export(service, prefix, path)
            if not service.is_watched:
                service.is_watched = True
                self._start(service)

    def export(self, service: Service) -> None:
        """Announce or withdraw the routes of a service, after a change of its `form`."""
        for prefix, path in service.routes.items():
            self._export(service, prefix, path)

    def _withdraw(self, prefix: Prefix) -> None:
        self._forget(prefix)
        for rib in self._ribs:
            rib.withdraw(prefix)

    def _forget(self, prefix: Prefix) -> None:
        owner = self._owners.pop(prefix, None)
        if owner is not None:
            del owner.routes[prefix]

    def _export(self, service: Service, prefix: Prefix, path: Path) -> None:
        for rib in self._ribs:
            if service.form is Export.WITHDRAWN:
                rib.withdraw(prefix)
            else:
                last_resort = service.form is Export.LAST_RESORT
                rib.announce(prefix, graceful_shutdown_path(path) if last_resort else path)

    def _read_options(self, words: Sequence[str]) -> tuple[Path, Service | None]:
        options: dict[str, list[str]] = {}
        for word in words:
            name, equals, value = word.partition("=")
            if not equals or name not in OPTIONS:
                raise UsageError(
                    f"{word!r}: expected {', '.join(OPTIONS)}, each with = and a value; "
                    "quote an option that has blanks"
                )
            options.setdefault(name, []).append(value)
        path = read_path(options, self._base)
        # The last value of each option counts, and without one the default.
        check, file = ((options.get(name) or default)[-1] for name, default in self._defaults.items())
        if not check and not file:
            return path, None
        service = self._services.get((check, file))
        if service is None:
            service = Service(read_check(check) if check else None, file, hide_credentials(check) or file)
            self._services[check, file] = service
        return path, service


def _split(line: str) -> list[str]:
    if '"' not in line and "'" not in line:
        return line.split()
    try:
        return shlex.split(line)
    except ValueError as problem:
        raise UsageError(f"{line.strip()!r}: {problem}") from None


def read_check(text: str) -> Check:
    """Read a health check.  Raises UsageError."""
    try:
        return parse_check(text)
    except ValueError as problem:
        raise UsageError(f"check: {problem}") from None


def read_path(options: Mapping[str, Sequence[str]], base: Path = Path()) -> Path:  # noqa: B008 - immutable
    """Return the path that has these options, and the communities of `base`.  Raises UsageError."""
    standard: set[int] = set(base.communities)
    large: set[LargeCommunity] = set(base.large_communities)
    for text in options.get("community", ()):
        match parse_community(text):
            case int() as value:
                standard.add(value)
            case triple:
                large.add(triple)
    preference: int | None = None
    for text in options.get("local-pref", ()):
        if not (text.isascii() and text.isdigit()) or int(text) > 0xFFFFFFFF:
            raise UsageError(f"local-pref={text}: must be 0..4294967295")
        preference = int(text)
    return Path(tuple(standard), tuple(large), preference)
