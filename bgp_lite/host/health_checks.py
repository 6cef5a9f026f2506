"""Checks whether a service works on this machine: a URL, a TCP port or a command.

A program announces the service's routes only while its check succeeds.  `parse_check` reads the user's text,
`run_once` runs a check with a timeout, and `repeat` runs it regularly.
"""

from __future__ import annotations

import base64
import os
import re
import shlex
import signal
import ssl
import subprocess
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from io import FileIO
from typing import Final, TypeAlias
from urllib.parse import SplitResult, unquote_to_bytes, urlsplit

import anyio
from anyio.abc import ByteStream, Process
from anyio.streams.tls import TLSStream

FAILURES: Final = 2
"""Number of failures in a row after which a service counts as failed."""
TIMEOUT: Final = 3
"""Number of intervals that a check may take.  An API server responds late while etcd elects a leader."""
RETRY_AFTER: Final = 0.25
"""Part of the interval after which a check is repeated when it has failed for the first time."""
KILL_TIME: Final = 0.2
"""Seconds for which a check waits for the end of a command that it has killed."""
REFUSALS: Final = (401, 403)
"""HTTP statuses of a server that works, but does not serve this page without credentials.  The API servers of
k3s and RKE2 respond with these."""
_MAX_STATUS_LINE: Final = 4096
_MAX_ERRORS: Final = 65536
"""Bytes of a command's standard error that are read at once, and kept.  A pipe holds as many."""
_MAX_ERROR_LINE: Final = 300

_CREDENTIALS: Final = re.compile(r"(?<=://)(?:[^\s/:]*:(?!\d+/).*|[^\s/]*)@")
"""Matches `user:password@` in a URL, even if the password has a `/` or an `@`."""
_VARIABLE: Final = re.compile(r"\$[A-Za-z_{(]\w*|`")
_SYNTAX: Final = re.compile(
    r"""'[^']*' | \\. | "(?P<quoted>(?:\\.|[^"\\])*)"
    | \w+://(?:[^\s'"|<>$`\\&;]|[&;](?=[^\s&;]))*  # a URL may contain & and ;
    | (?P<operator>[|&;<>()\n]+) | (?P<variable>"""
    rf"{_VARIABLE.pattern})",
    re.VERBOSE | re.DOTALL,
)
"""The parts of a command that a shell treats in a special way."""
_SHELL: Final = re.compile(r"sh\s")
"""Matches the end of a shell's name, as in `/bin/sh -c` or `/bin/bash -c`."""


@dataclass(frozen=True, slots=True)
class TcpCheck:
    """Succeeds if the port accepts a connection."""

    host: str
    port: int

    async def run(self) -> str:
        """Return "" if the check succeeds, otherwise the reason.  Raises OSError without a connection."""
        await (await anyio.connect_tcp(self.host, self.port)).aclose()
        return ""


@dataclass(frozen=True, slots=True)
class HttpCheck:
    """Succeeds if the server responds with a status below 400, or requires credentials and gets none.

    The certificate is not verified, because the check only asks a server on this machine whether it works.
    """

    host: str
    port: int
    path: str
    tls: bool
    credentials: bytes = field(default=b"", repr=False)
    """`user:password` for basic authentication (RFC 7617)."""

    def _request(self) -> bytes:
        host = f"[{self.host}]" if ":" in self.host else self.host.encode("idna").decode()
        port = "" if self.port == (443 if self.tls else 80) else f":{self.port}"
        lines = [f"GET {self.path} HTTP/1.1", f"Host: {host}{port}", "User-Agent: crier", "Connection: close"]
        if self.credentials:
            lines.append(f"Authorization: Basic {base64.b64encode(self.credentials).decode()}")
        return "\r\n".join((*lines, "", "")).encode()

    async def run(self) -> str:
        """Return "" if the check succeeds, otherwise the reason.  Raises OSError without a connection."""
        stream: ByteStream = await anyio.connect_tcp(self.host, self.port)
        try:
            if self.tls:
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
                name = self.host.rstrip(".")  # RFC 6066 §3; `ssl` sends no name for an IP address
                stream = await TLSStream.wrap(
                    stream, server_side=False, hostname=name, ssl_context=context, standard_compatible=False
                )
            await stream.send(self._request())
            response = b""
            while b"\n" not in response and len(response) < _MAX_STATUS_LINE:
                response += await stream.receive(_MAX_STATUS_LINE)
            return _judge(response.partition(b"\n")[0], () if self.credentials else REFUSALS)
        except anyio.EndOfStream:
            return "the server closed the connection without an answer"
        except (anyio.BrokenResourceError, ssl.SSLError) as problem:
            return f"the connection failed: {problem.__cause__ or problem}"
        finally:
            await anyio.aclose_forcefully(stream)


def _judge(line: bytes, tolerated: tuple[int, ...]) -> str:
    """Return "" if an HTTP status line shows a success or a `tolerated` status, otherwise the reason."""
    parts = line.decode("ascii", "replace").split(maxsplit=2)
    if len(parts) < 2 or not parts[0].startswith("HTTP/") or not parts[1].isdigit():
        return "the answer is not HTTP"
    status = int(parts[1][:3])
    return "" if 200 <= status < 400 or status in tolerated else f"the server answers with status {status}"


@dataclass(frozen=True, slots=True)
class CommandCheck:
    """Succeeds if the command ends with exit status 0."""

    command: tuple[str, ...]
    _killed: list[Process] = field(default_factory=list, init=False, compare=False, repr=False)
    """Processes that were killed and may not have ended yet.  Not even SIGKILL ends a process that waits for
    a broken disk."""

    async def run(self, errors: bytearray | None = None) -> str:
        """Return "" if the check succeeds, otherwise the reason.  Raises OSError if it cannot be started.

        `errors` gets the end of the command's standard error.  If cancelled, kill the command with its
        children, and wait for at most `KILL_TIME`.
        """
        if any(process.returncode is None for process in self._killed):
            return "the command of an earlier check has not ended, although it was killed"
        self._killed.clear()
        # With `subprocess.PIPE`, asyncio would also wait for the children that the command leaves running.
        reader, writer = os.pipe()
        with open(reader, "rb", buffering=0) as pipe:  # noqa: ASYNC230 - it does not block
            with open(writer, "wb") as stderr:  # noqa: ASYNC230
                os.set_blocking(reader, False)
                process = await anyio.open_process(
                    self.command,
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=stderr,
                    start_new_session=True,
                )
            errors = bytearray() if errors is None else errors
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(_follow_errors, pipe, errors)
                status = await self._wait(process)
                tasks.cancel_scope.cancel()
            _read_errors(pipe, errors)
        return "" if status == 0 else f"exit status {status}"

    async def _wait(self, process: Process) -> int:
        try:
            return await process.wait()
        except anyio.get_cancelled_exc_class():
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            self._killed.append(process)
            with anyio.move_on_after(KILL_TIME, shield=True):
                await process.wait()
            raise


async def _follow_errors(pipe: FileIO, errors: bytearray) -> None:
    """Read a pipe until its end, so that a command which writes much does not block."""
    while _read_errors(pipe, errors):
        await anyio.wait_readable(pipe)


def _read_errors(pipe: FileIO, errors: bytearray) -> bool:
    """Append what waits in a pipe to `errors`, and drop the oldest bytes.  Return False at the pipe's end."""
    data = pipe.read(_MAX_ERRORS)  # None if nothing waits
    errors += data or b""
    del errors[:-_MAX_ERRORS]
    return data != b""


def _find_last_line(errors: bytearray) -> str:
    """Return the last line that is not blank, shortened, without credentials and control characters."""
    line = errors.rstrip().rpartition(b"\n")[2].decode(errors="replace")
    line = hide_credentials(line[: 4 * _MAX_ERROR_LINE])[:_MAX_ERROR_LINE]
    return "".join(letter if letter.isprintable() else " " for letter in line).strip()


Check: TypeAlias = TcpCheck | HttpCheck | CommandCheck


def hide_credentials(text: str) -> str:
    """Return a text without the users and passwords of its URLs."""
    return _CREDENTIALS.sub("***@", text)


def parse_check(text: str) -> Check:
    """Read a check.  Raises ValueError, whose text is the reason, if it is invalid."""
    text = text.strip()
    if text.startswith("/"):
        _refuse_shell_syntax(text)
        return CommandCheck(tuple(shlex.split(text)))
    shown = repr(hide_credentials(text)[:80])
    url = _parse_url(text, shown)
    return _make_tcp_check(url, shown) if url.scheme == "tcp" else _make_http_check(url, shown)


def _parse_url(text: str, shown: str) -> SplitResult:
    """Return a URL with a known scheme and a valid host.  `shown` stands for the text in errors."""
    try:
        url = urlsplit(text)
        is_valid = url.port != 0
    except ValueError:  # its text can contain a part of the password
        is_valid = False
    if not is_valid:
        advice = "a port is 1..65535, and special characters in a password must be percent-encoded"
        raise ValueError(f"{shown} has no valid host and port; {advice}")
    if url.scheme not in ("http", "https", "tcp") or not url.hostname:
        raise ValueError(f"{shown} is no URL, no tcp://HOST:PORT and no command with its absolute path")
    try:
        url.hostname.encode("idna")
    except UnicodeError:
        raise ValueError(f"{url.hostname[:80]!r} is not the name of a host") from None
    return url


def _make_tcp_check(url: SplitResult, shown: str) -> TcpCheck:
    assert url.hostname is not None
    if url.port is None:
        raise ValueError(f"{shown} names no port")
    if "@" in url.netloc or url.path.strip("/") or url.query:
        raise ValueError(f"{shown}: a TCP check only connects; write tcp://HOST:PORT, or use a command")
    return TcpCheck(url.hostname, url.port)


def _make_http_check(url: SplitResult, shown: str) -> HttpCheck:
    assert url.hostname is not None
    path = f"{url.path or '/'}{'?' if url.query else ''}{url.query}"
    if not path.isascii() or not path.isprintable() or " " in path:
        raise ValueError(f"{shown} contains a character that must be percent-encoded")
    tls = url.scheme == "https"
    credentials = "" if url.username is None else f"{url.username}:{url.password or ''}"
    return HttpCheck(url.hostname, url.port or (443 if tls else 80), path, tls, unquote_to_bytes(credentials))


def _refuse_shell_syntax(command: str) -> None:
    """Raise ValueError if only a shell would understand the command.

    Otherwise `/bin/a && /bin/b` would run `/bin/a` with three arguments, and could succeed always.
    """
    for match in _SYNTAX.finditer(command):
        syntax = match["operator"] or match["variable"]
        # A variable in double quotes is a mistake too, unless the text goes to a shell such as `/bin/sh -c`.
        if match["quoted"] and not _SHELL.search(command, 0, match.start()):
            syntax = "".join(_VARIABLE.findall(match["quoted"])[:1])
        if syntax:
            raise ValueError(f"{syntax!r} needs a shell: write /bin/sh -c '...', or put it in single quotes")


async def run_once(check: Check, timeout: float) -> str:
    """Run a check for at most `timeout` seconds.  Return "" if it succeeds, otherwise the reason.

    The reason ends with the last line that a command has written to its standard error.
    """
    reason, errors = f"no answer within {timeout:g} s", bytearray()
    with anyio.move_on_after(timeout):
        try:
            reason = await (check.run(errors) if isinstance(check, CommandCheck) else check.run())
        except OSError as problem:
            # anyio combines the failed attempts for all addresses of a host into one error without a reason.
            attempts = getattr(problem.__cause__, "exceptions", (problem.__cause__, problem))
            return next(filter(None, map(_reason, attempts)), str(problem))
    return f"{reason}: {line}" if reason and (line := _find_last_line(errors)) else reason


def _reason(problem: BaseException | None) -> str:
    if not isinstance(problem, OSError):
        return ""
    # asyncio writes its own texts into `strerror`.  The errors of look-ups have negative numbers.
    is_kernels = problem.errno is not None and problem.errno > 0
    return os.strerror(problem.errno) if is_kernels else problem.strerror or ""  # type: ignore[arg-type]


async def repeat(
    run: Callable[[], Awaitable[str]],
    interval: float,
    report: Callable[[str], None],
    *,
    rise: int = 1,
    fall: int = FAILURES,
) -> None:
    """Run a check every `interval` seconds until cancelled.

    `report` gets the reason after `fall` failures in a row, and after each further one.  It gets "" after
    `rise` successes in a row, and after each further one.  A success of the first run counts at once.
    """
    successes, failures = rise - 1, 0
    while True:
        reason = await run()
        successes, failures = (0, failures + 1) if reason else (successes + 1, 0)
        if successes >= rise or failures >= fall:
            report(reason)
        await anyio.sleep(interval * RETRY_AFTER if 0 < failures < fall else interval)
