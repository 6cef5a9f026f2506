"""The key from `--key-file`: which machines form a cluster, also with earlier versions.

`derive` hashes the file's secret, without comments and blanks.  Earlier versions used the file's first 32
bytes, which stay as a second *form* of the key.  Current members accept that form only from earlier ones.  It
is guessable unless the file `begins_with_secret`.  `metallb_key` makes the earlier key, with the whole file's
hash as a further form, which `bytes` drops.
"""

from __future__ import annotations

from contextlib import AsyncExitStack

import pytest

from memberlist import Delegate, JoinError, Keyring, Node, metallb_key, open_member
from speaker.standalone.key import begins_with_secret, derive
from tests.memberlist.local_members import config
from tests.tools.waiting import PATIENCE

LONG = b"q83vEjRWeJCrze8SNFZ4kKvN7xI0VniQq83vEjRWeJA="
COMMENT = b"# secret of the database VIP, keep it private\n"


class AllKeyForms(Delegate):
    """Lets a member send each packet in one form only, instead of once in each."""

    def decrypts_all_forms(self, node: Node) -> bool:
        return True


def current_keyring(content: bytes) -> Keyring:
    return Keyring([derive(content)])


async def join_and_ping(joining: Keyring, joined: Keyring) -> None:
    async with AsyncExitStack() as stack:
        a, b = [
            await stack.enter_async_context(open_member(config(name, keyring=ring), delegate=AllKeyForms()))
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


@pytest.mark.variants
@pytest.mark.parametrize(
    ("theirs", "ours"),
    [(b"horse\n",) * 2, (COMMENT + LONG,) * 2, (bytes(range(200, 232)),) * 2, (LONG, LONG + b"\r\n")],
)
async def test_earlier_versions_stay_in_the_cluster(theirs: bytes, ours: bytes) -> None:
    for earlier in (Keyring([bytes(metallb_key(theirs))]), Keyring.metallb(theirs)):  # one form, and two
        await join_and_ping(earlier, current_keyring(ours))
        await join_and_ping(current_keyring(ours), earlier)


def test_a_comment_before_the_secret_is_noticed() -> None:
    assert not begins_with_secret(COMMENT + LONG)
    assert begins_with_secret(LONG + b"\n" + COMMENT)
    assert begins_with_secret(b"\xef\xbb\xbf#secret")  # if a file has only comments, they are the secret


def test_random_bytes_have_no_comments() -> None:
    assert derive(b"#\x01\xfe\nx") != derive(b"#\x02\xfe\nx")
