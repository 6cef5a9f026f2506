"""Tests the commands `python -m memberlist join` and `members` with real processes.

`join(*flags)` runs a member until the `with` block ends.  `process.until(event, name)` reads its output up to
this event about this member; a member also reports its own "join".  `members HOST` lists the members that
HOST knows.  `main` runs a command in the test's own process: status 1 is a failure, and 2 a wrong argument.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from memberlist import Conflict, Lagged, Node, State, UserMessage
from memberlist.__main__ import main
from memberlist.cli.join import describe, printable, show
from memberlist.cli.options import parse_address
from memberlist.errors import ConfigError
from memberlist.wire.messages import Error
from tests.tools.places import loopback_network
from tests.tools.waiting import PATIENCE, eventually

PORT = 17460
# Name, address, port, state, reachable, incarnation (the version of the state), metadata, time of change.
NODE = Node("n", "10.0.0.1", 7946, State.ALIVE, True, 3, b"\x01", 0.0)


def host(number: int) -> str:
    return f"{loopback_network()}.255.{number}:{PORT}"  # such as 127.42.255.1:17460


@contextlib.contextmanager
def join(*arguments: str) -> Iterator[Process]:
    process = Process(*arguments)
    try:
        yield process
    finally:
        process.popen.kill()
        process.popen.wait()
        for pipe in (process.popen.stdout, process.popen.stderr):
            assert pipe is not None
            pipe.close()


class Process:
    def __init__(self, *arguments: str) -> None:
        self.popen = subprocess.Popen(
            [sys.executable, "-m", "memberlist", "join", "--json", *arguments],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            cwd=Path(__file__).parents[3],
            env={**os.environ, "PYTHONUNBUFFERED": "1"},
        )

    def reload(self) -> None:
        """Send SIGHUP, and wait until the member has read or refused its key file."""
        self.popen.send_signal(signal.SIGHUP)
        assert self.popen.stderr is not None
        for line in self.popen.stderr:
            if "keys read" in line or "the keys stay as they were" in line:
                return
        raise AssertionError("SIGHUP ended it")

    def until(self, event: str, name: str) -> dict[str, Any]:
        """Read lines until this event about this member comes.  If it does not come, kill the process."""
        assert self.popen.stdout is not None
        giving_up = threading.Timer(PATIENCE, self.popen.kill)
        giving_up.start()
        try:
            for line in self.popen.stdout:
                fields: dict[str, Any] = json.loads(line)
                if (fields["event"], fields.get("name")) == (event, name):
                    return fields
        finally:
            giving_up.cancel()
        raise AssertionError(f"ended without {event} of {name}: {self.popen.communicate()[1]}")


@pytest.mark.system
def test_members_report_a_join_a_crash_and_a_leave(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    secret = tmp_path / "secretkey"
    secret.write_bytes(b"verysecret")
    # `--metallb-key` derives the key from any text, as MetalLB does.  The label names the cluster.
    common = ["--secret-file", str(secret), "--metallb-key", "--label", "blue"]
    a, b, c = (host(number) for number in (1, 2, 3))
    with (
        join("--name", "a", "--bind", a, *common) as first,
        join("--name", "b", "--bind", b, "--join", a, *common) as second,
        # An observer never suspects a member, but reports what the others find.
        join("--name", "c", "--bind", c, "--join", a, b, "--observe", *common) as third,
    ):
        fields = first.until("join", "b")
        assert (fields["addr"], fields["port"], fields["state"], fields["reachable"]) == (
            b.partition(":")[0],
            PORT,
            "alive",
            True,
        )
        third.until("join", "b")
        for attempt in eventually():  # c may know b before a knows c
            with attempt:
                assert main(["members", a, "--json", *common]) == 0
                lines = capsys.readouterr().out.splitlines()
                assert [json.loads(line)["name"] for line in lines] == ["a", "b", "c"]
        assert main(["members", a]) == 1, "without the secret"
        assert "memberlist members:" in capsys.readouterr().err
        second.popen.kill()
        assert first.until("unreachable", "b")["reachable"] is False
        assert third.until("unreachable", "b")["reachable"] is False
        first.popen.send_signal(signal.SIGTERM)
        assert third.until("left", "a")["state"] == "left"
        assert first.popen.wait(PATIENCE) == 0


@pytest.mark.system
def test_keys_are_rotated_by_sighup(tmp_path: Path) -> None:
    """The first key in a file encrypts, and all decrypt.  In the end, c joins with only the new key."""
    old, new = bytes(32).hex(), bytes(range(32)).hex()
    files = {name: tmp_path / name for name in "abc"}
    files["a"].write_text(old)
    files["b"].write_text(old)
    files["c"].write_text(new)
    at = {name: host(number) for number, name in enumerate("abc", 10)}
    start = {name: ("--name", name, "--bind", at[name], "--secret-file", str(files[name])) for name in "abc"}
    with join(*start["a"]) as a, join(*start["b"], "--join", at["a"]) as b:
        a.until("join", "b")
        for content in ("no key", f"{old}\n{new}", f"{new}\n{old}"):  # an invalid file changes nothing
            for member in (a, b):
                files["a"].write_text(content)
                files["b"].write_text(content)
                member.reload()
        with join(*start["c"], "--join", at["b"]) as c:
            c.until("join", "a")
            a.until("join", "c")


@pytest.mark.system
def test_a_member_leaves_when_its_output_is_closed() -> None:
    a, b = (host(number) for number in (4, 5))
    with join("--name", "a", "--bind", a) as first:
        first.until("join", "a")
        with join("--name", "b", "--bind", b, "--join", a) as second:
            second.until("join", "a")
            first.until("join", "b")
            assert second.popen.stdout is not None
            second.popen.stdout.close()
            with join("--name", "c", "--bind", host(6), "--join", a):  # b fails to print c's join
                assert first.until("left", "b")["state"] == "left"
            assert second.popen.wait(PATIENCE) == 0


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (["join", "--bind", "127.0.0.1:x"], "--bind: '127.0.0.1:x' has no port"),
        (["join", "--bind", "nowhere:1"], "bind: ('nowhere', 1) is not an (IP address, port) pair"),
        (["join", "--bind", "192.0.2.1:0"], "bind: 192.0.2.1 port 0: Cannot assign requested address"),
        (["join", "--metallb-key"], "--metallb-key: needs --secret-file"),
        (["join", "--secret-file", "/nonexistent"], "--secret-file: /nonexistent: No such file or directory"),
        (["join", "--secret-file", "/dev/null"], "--secret-file: /dev/null: it is empty"),
        (
            ["join", "--secret-file", "/dev/zero"],
            "--secret-file: /dev/zero: over 65536 bytes",
        ),
        (
            ["join", "--label", "x" * 256],
            "label: 'xxxxxxxxxxxxxxxxxxxx'..., 256 bytes, is not a text of at most 255",
        ),
        (["join", "--join", "10.0.0.1:x"], "'10.0.0.1:x': port 'x' is not a number from 1 to 65535"),
        (["join", "--join", ":::"], "':::' is no IPv6 address, and a name has no colons"),
        (["join", "--name", ""], "name: '' is not a text of 1 to 255 bytes"),
        (["members", "127.0.0.1", "--timeout", "0"], "--timeout: more than 0 and at most 3600 seconds"),
        (["members", "127.0.0.1:99999"], "HOST: '127.0.0.1:99999' has no port from 0 to 65535"),
    ],
)
def test_wrong_arguments_are_named(
    arguments: list[str], why: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(arguments) == 2
    errors = capsys.readouterr().err
    assert why in errors
    assert errors.count("\n") == 1


def test_an_error_does_not_repeat_the_secret(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    secret = tmp_path / "key"
    secret.write_bytes(b"hunter2")
    assert main(["join", "--secret-file", str(secret)]) == 2
    errors = capsys.readouterr().err
    assert f"--secret-file: {secret}: 7 bytes that are neither a raw key" in errors
    assert "hunter2" not in errors


def test_members_escapes_the_error_of_a_peer(capsys: pytest.CaptureFixture[str]) -> None:
    with patch("memberlist.cli.members.exchange", return_value=Error("\x1b[2J")):
        assert main(["members", host(1)]) == 1
    assert capsys.readouterr().err.endswith("remote error: \\x1b[2J\n")


def test_members_reports_a_refused_connection(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["members", "127.0.0.1:1", "--timeout", "1"]) == 1
    assert "refused" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("10.0.0.1", ("10.0.0.1", 7946)),  # the default port
        ("10.0.0.1:0", ("10.0.0.1", 0)),
        ("::1", ("::1", 7946)),
        ("[::1]", ("::1", 7946)),
        ("[::1]:80", ("::1", 80)),
    ],
)
def test_an_address_is_split_into_host_and_port(text: str, address: tuple[str, int]) -> None:
    assert parse_address(text, "--bind") == address


def test_a_negative_port_is_refused() -> None:
    with pytest.raises(ConfigError, match="--bind"):
        parse_address("10.0.0.1:-1", "--bind")


def test_conflicts_user_messages_and_lags_have_their_json_fields() -> None:
    """`Conflict`: a second address uses a member's name.  `Lagged`: events were dropped."""
    fields = describe(Conflict(NODE, "10.0.0.9", 80))
    assert (fields["event"], fields["other_addr"], fields["other_port"]) == ("conflict", "10.0.0.9", 80)
    assert describe(UserMessage(b"\x01"))["payload"] == "01"
    assert describe(Lagged(3))["count"] == 3


def test_control_characters_in_names_are_escaped(capsys: pytest.CaptureFixture[str]) -> None:
    assert printable("a\x1b[2Jb") == "a\\x1b[2Jb"
    show(
        Conflict(Node("\x1b[2J", "fd00::1", 1, State.ALIVE, True, 1, None, 0.0), "fd00::2", 2), as_json=False
    )
    show(UserMessage(b"hello"), as_json=False)
    printed = capsys.readouterr().out
    assert "\x1b" not in printed
    assert "conflict    \\x1b[2J [fd00::1]:1 incarnation 1 alive also at fd00::2 port 2" in printed
    assert "user        68656c6c6f" in printed
