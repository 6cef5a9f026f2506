"""The key from `--key-file`: which machines form a cluster, and what happens without the file."""

from __future__ import annotations

import subprocess
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from crier.ops.settings.flags import SettingsError
from memberlist import JoinError, Keyring, open_member
from speaker.standalone.key import derive, read_keyring
from speaker.standalone.settings import parse
from tests.memberlist.local_members import config
from tests.tools.waiting import PATIENCE

LONG = b"q83vEjRWeJCrze8SNFZ4kKvN7xI0VniQq83vEjRWeJA="
COMMENT = b"# secret of the database VIP, keep it private\n"


def current_keyring(content: bytes) -> Keyring:
    return Keyring([derive(content)])


async def join_and_ping(joining: Keyring, joined: Keyring) -> None:
    async with AsyncExitStack() as stack:
        a, b = [
            await stack.enter_async_context(open_member(config(name, keyring=ring)))
            for name, ring in (("a", joining), ("b", joined))
        ]
        assert await a.join([b.address]) == 1  # over TCP; the pings use UDP
        await b.ping("a", PATIENCE)
        await a.ping("b", PATIENCE)


@pytest.mark.parametrize(
    "saved", [b"horse\n", b"\xef\xbb\xbfhorse \r\n\r\n", COMMENT + b"horse", "horse\r\n".encode("utf-16")]
)
async def test_one_secret_is_one_key(saved: bytes) -> None:
    await join_and_ping(current_keyring(b"horse"), current_keyring(saved))


@pytest.mark.parametrize("start", [COMMENT, LONG, b"#", b"\xff" * 32])
async def test_the_whole_secret_counts(start: bytes) -> None:
    with pytest.raises(JoinError, match="no installed keys"):
        await join_and_ping(current_keyring(start + b"one"), current_keyring(start + b"two"))


@pytest.mark.parametrize("content", [COMMENT + LONG, LONG])
async def test_the_start_of_the_file_is_no_key(content: bytes) -> None:
    with pytest.raises(JoinError):
        await join_and_ping(Keyring([content[:32]]), current_keyring(content))


def test_only_an_empty_flag_means_no_key() -> None:
    flags = ["--vip=192.0.2.10", "--peers=192.0.2.11"]
    assert parse(flags)[0].key_file == Path("/etc/crier/key")
    assert not read_keyring(parse([*flags, "--key-file="])[0].key_file)


def test_the_error_for_a_missing_key_has_the_command_that_creates_one(tmp_path: Path) -> None:
    file = tmp_path / "new folder" / "key"
    for content in (None, b"\n", COMMENT + b"#\n"):
        if content is not None:
            file.write_bytes(content)
        with pytest.raises(SettingsError, match="--key-file") as error:
            read_keyring(file)
        subprocess.run(["/bin/sh", "-ec", str(error.value).split("`")[1]], check=True, timeout=PATIENCE)
        assert read_keyring(file)
        assert file.stat().st_mode & 0o777 == 0o600
    file.write_text("#password")
    assert read_keyring(file)


def test_random_bytes_have_no_comments() -> None:
    assert derive(b"#\x01\xfe\nx") != derive(b"#\x02\xfe\nx")
