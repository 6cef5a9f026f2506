"""Tests the health checks on which routes can depend: URLs, TCP ports and commands.

`run_once(check, timeout)` returns "" after a success, otherwise the reason.  `repeat` runs a check regularly,
and reports each result once there are `rise` successes (default 1) or `fall` failures (default 2) in a row.
`on_both_loops` runs a test with trio and asyncio.  `PATIENCE` is a timeout that only a failing test reaches.
"""

from __future__ import annotations

import datetime
import os
import re
import signal
import socket
import ssl
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import anyio
import pytest
import trio
from trio.testing import MockClock

from bgp_lite.host.health_checks import CommandCheck, HttpCheck, TcpCheck, parse_check, repeat, run_once
from crier.ops.http import selfsigned
from tests.bgp_lite.loops import on_both_loops
from tests.tools.waiting import PATIENCE, eventually, until


@contextmanager
def server(
    answer: bytes, tls: ssl.SSLContext | None = None, requests: list[bytes] | None = None
) -> Iterator[int]:
    """Run a server that sends `answer` to each request, and yield its port."""

    def serve() -> None:
        while True:
            try:
                connection = listening.accept()[0]
            except OSError:
                return  # the test has ended
            with connection, suppress(OSError):
                if tls is not None:
                    connection = tls.wrap_socket(connection, server_side=True)
                request = connection.recv(4096)
                if requests is not None:
                    requests.append(request)
                connection.sendall(answer)
                connection.close()

    with socket.create_server(("127.0.0.1", 0)) as listening:
        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield listening.getsockname()[1]
        listening.shutdown(socket.SHUT_RDWR)
        thread.join()


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (b"HTTP/1.1 200 OK\r\n\r\nok", ""),
        (b"HTTP/1.1 401 Unauthorized\r\n\r\n", ""),  # the server works; the check has no credentials
        (b"HTTP/1.1 500 Internal Server Error\r\n\r\n", "the server answers with status 500"),
        (b"HTTP/1.1 404 Not Found\r\n\r\n", "the server answers with status 404"),
        (b"SSH-2.0-OpenSSH\r\n", "the answer is not HTTP"),
        (b"", "the server closed the connection without an answer"),
        (b"x" * 10000, "the answer is not HTTP"),
    ],
)
@on_both_loops
async def test_an_http_check_judges_the_status_line(answer: bytes, reason: str) -> None:
    with server(answer) as port:
        assert await run_once(parse_check(f"http://127.0.0.1:{port}/livez"), PATIENCE) == reason


@on_both_loops
async def test_an_https_check_accepts_any_certificate_and_sends_the_host_name(tmp_path: Path) -> None:
    (tmp_path / "pem").write_bytes(selfsigned.make("localhost", datetime.datetime.now(datetime.UTC)))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "pem")
    names: list[str | None] = []
    context.sni_callback = lambda _, name, __: names.append(name)
    with server(b"HTTP/1.1 200 OK\r\n\r\n", context) as port:
        assert await run_once(parse_check(f"https://localhost:{port}/"), PATIENCE) == ""
        assert await run_once(parse_check(f"https://127.0.0.1:{port}/"), PATIENCE) == ""
    assert names == ["localhost", None]
    with server(b"plain text") as port:
        assert "failed" in await run_once(parse_check(f"https://127.0.0.1:{port}/"), PATIENCE)


@on_both_loops
async def test_a_tcp_check_succeeds_while_the_port_is_open() -> None:
    with server(b"") as port:
        assert await run_once(TcpCheck("127.0.0.1", port), PATIENCE) == ""
    assert (await run_once(TcpCheck("127.0.0.1", port), PATIENCE)).endswith("Connection refused")


@on_both_loops
async def test_a_command_succeeds_only_with_status_0_and_in_time() -> None:
    assert await run_once(CommandCheck(("/bin/true",)), PATIENCE) == ""
    assert await run_once(CommandCheck(("/bin/false",)), PATIENCE) == "exit status 1"
    assert await run_once(CommandCheck(("/absent",)), PATIENCE) == "No such file or directory"
    assert await run_once(CommandCheck(("/bin/sleep", "60")), 0.01) == "no answer within 0.01 s"


@on_both_loops
@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("echo first; echo last; echo; exit 3", "exit status 3: last"),
        ("echo only a warning", ""),
        ("yes | head -c 1000000; printf 'the end'; exit 1", "exit status 1: the end"),
        ("printf %0999d 0; exit 1", "exit status 1: " + "0" * 300),
        (r"printf 'a\033[2J\377'; exit 1", "exit status 1: a [2J\ufffd"),
        ("echo no redis://me:secret@db/; exit 1", "exit status 1: no redis://***@db/"),
    ],
)
async def test_the_reason_has_the_last_line_of_standard_error(script: str, reason: str) -> None:
    assert await run_once(CommandCheck(("/bin/sh", "-c", f"exec >&2; {script}")), PATIENCE) == reason


@on_both_loops
async def test_a_check_does_not_wait_for_a_child_that_keeps_its_standard_error() -> None:
    reason = await run_once(CommandCheck(("/bin/sh", "-c", "sleep 600 & echo $! >&2; exit 1")), PATIENCE)
    os.kill(int(reason.removeprefix("exit status 1: ")), signal.SIGKILL)


@on_both_loops
async def test_a_command_that_hangs_is_killed_with_its_children(tmp_path: Path) -> None:
    """A service with a broken disk would otherwise keep the VIP, because the check would never return."""
    child = anyio.Path(tmp_path / "child")
    check = CommandCheck(("/bin/sh", "-c", f"trap '' TERM; sleep 600 & echo $! > {child}; wait; sleep 600"))
    with anyio.fail_after(PATIENCE):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(check.run)
            async for attempt in eventually(FileNotFoundError):
                with attempt:
                    assert await child.read_text()
            tasks.cancel_scope.cancel()
        state = anyio.Path("/proc", (await child.read_text()).strip(), "stat")
        with suppress(FileNotFoundError, ProcessLookupError):
            await until(state.read_text, lambda text: text.split()[2] == "Z")  # a zombie has ended


@on_both_loops
async def test_no_further_command_starts_while_a_killed_one_has_not_ended() -> None:
    check = CommandCheck(("/bin/true",))
    async with await anyio.open_process(["/bin/cat"]) as process:
        check._killed.append(process)  # until the block ends, `cat` plays a command that survives SIGKILL
        assert "has not ended" in await run_once(check, PATIENCE)
    assert await run_once(check, PATIENCE) == ""


def test_checks_are_parsed() -> None:
    assert parse_check("https://127.0.0.1:6443/livez?exclude=etcd") == HttpCheck(
        "127.0.0.1", 6443, "/livez?exclude=etcd", tls=True
    )
    assert parse_check("http://[::1]") == HttpCheck("::1", 80, "/", tls=False)
    assert parse_check("tcp://db:5432") == TcpCheck("db", 5432)
    assert parse_check("/usr/bin/check 'a b'") == CommandCheck(("/usr/bin/check", "a b"))


@pytest.mark.parametrize(
    ("text", "syntax"),
    [
        ("/usr/bin/true && /usr/bin/false", "&&"),
        ("/usr/bin/true&&/usr/bin/false", "&&"),
        ("/usr/bin/true || /usr/bin/false", "||"),
        ("/usr/bin/true | /usr/bin/false", "|"),
        ("/usr/bin/true; /usr/bin/false", ";"),
        ("/usr/bin/true\n/usr/bin/false\n", "\\n"),
        ("/usr/bin/check > /dev/null 2>&1", ">"),
        ("/usr/bin/test -e $HOME/ready", "$HOME"),
        ('/usr/bin/test -e "${HOME}/ready"', "${"),
        ('/usr/bin/test "$(cat /run/state)" = up', "$("),
        ("/usr/bin/test `cat /run/state` = up", "`"),
        ("/usr/bin/curl http://localhost/ && /usr/bin/false", "&&"),
        ("/usr/bin/curl http://localhost/& /usr/bin/false", "&"),
    ],
)
def test_a_command_for_a_shell_is_refused(text: str, syntax: str) -> None:
    with pytest.raises(ValueError, match=re.escape(f"{syntax}")) as caught:
        parse_check(text)
    assert "/bin/sh -c" in str(caught.value)


@pytest.mark.parametrize(
    ("text", "last"),
    [
        ("/bin/sh -c 'test $A = 1 && true'", "test $A = 1 && true"),
        ('/bin/bash -c "test $A = 1 && true"', "test $A = 1 && true"),
        ("/usr/bin/curl -f http://localhost/livez?a=1&b=2", "http://localhost/livez?a=1&b=2"),
        ("/usr/bin/grep -E 'up|ready' /run/state", "/run/state"),
        ("/usr/bin/grep ^up$ \\\n  /run/state\n", "/run/state"),
        (r"/usr/bin/check a\&b", "a&b"),
        ("/usr/bin/systemctl is-active web*", "web*"),
    ],
)
def test_special_characters_are_accepted_if_quoted_or_meant_literally(text: str, last: str) -> None:
    check = parse_check(text)
    assert isinstance(check, CommandCheck)
    assert check.command[-1] == last


@pytest.mark.parametrize(
    # No absolute path, no port, an unknown scheme, no host, a space, an invalid port, an invalid host.
    "text",
    ["check-db", "tcp://db", "ftp://db/", "http://", "http://a/b c", "tcp://a:b", "tcp://a..b:80"],
)
def test_an_invalid_check_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"\w"):
        parse_check(text)


async def test_a_first_failure_is_retried_soon_and_only_the_second_is_reported(
    autojump_clock: MockClock,
) -> None:
    results = iter(["", "", "refused", "", "refused", "refused", "refused", ""])
    reports: list[tuple[float, str]] = []

    async def run() -> str:
        return next(results, "")

    began = trio.current_time()
    check: Callable[[], Awaitable[str]] = run
    with trio.move_on_after(7):
        await repeat(check, 1.0, lambda reason: reports.append((trio.current_time() - began, reason)))
    # A first failure (at 2 s and 3.25 s) is not reported, and is retried after a quarter of the interval.
    assert reports[:6] == [(0, ""), (1, ""), (2.25, ""), (3.5, "refused"), (4.5, "refused"), (5.5, "")]


async def test_a_failed_service_must_succeed_several_times(autojump_clock: MockClock) -> None:
    """The first success after the start counts at once."""
    results = iter(["ok", "fail", "fail", "ok", "fail", "ok", "ok", "ok", "ok"])
    log: list[str] = []

    async def run() -> str:
        log.append(result := next(results, "ok"))
        return "" if result == "ok" else "refused"

    with trio.move_on_after(8):
        await repeat(run, 1.0, lambda reason: log.append("DOWN" if reason else "UP"), rise=3, fall=2)
    assert " ".join(log).startswith("ok UP fail fail DOWN ok fail ok ok ok UP ok UP")


async def test_credentials_are_sent_and_must_be_accepted() -> None:
    requests: list[bytes] = []
    with server(b"HTTP/1.1 401 Unauthorized\r\n\r\n", requests=requests) as port:
        check = parse_check(f"http://me:p%40ss@127.0.0.1:{port}/")
        assert await run_once(check, PATIENCE) == "the server answers with status 401"
    assert b"\r\nAuthorization: Basic bWU6cEBzcw==\r\n" in requests[0]  # me:p@ss
    assert f"\r\nHost: 127.0.0.1:{port}\r\n".encode() in requests[0]
    assert "p@ss" not in repr(check)


@pytest.mark.parametrize(
    "text",
    # An unescaped / or # ends the host part early.  A TCP check can use neither credentials nor a path.
    ["ftp://me:secret@db", "tcp://me:secret@db:1", "http://me:secret/1@db", "http://secret@db/a b",
     "http://me:secret#@db", "http://db:0/", "tcp://db:1/health"],
)  # fmt: skip
def test_a_url_that_cannot_be_checked_as_written_is_refused_without_its_password(text: str) -> None:
    with pytest.raises(ValueError, match="db") as refused:
        parse_check(text)
    assert "secret" not in str(refused.value)
