"""Changes of the gossip key while speakers run.

The first key of a `Keyring` encrypts, and all decrypt.  `seen(key, now)` reports the key in the file, and
returns whether it is new.  `tick` returns (whether the new key has begun to encrypt, number of removed keys).
"""

from __future__ import annotations

from pathlib import Path

import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from memberlist import Keyring, metallb_key
from speaker.dataplane.peers import key_rotation
from speaker.dataplane.peers.key_rotation import FORGET_AFTER, MAX_RETIRED, READ_INTERVAL, USE_AFTER, Rotation

OLD, NEW = (bytes([number]) * 32 for number in range(2))


def keys_of(ring: Keyring) -> list[bytes]:
    return list(ring.keys)


def test_a_new_key_is_accepted_at_once_and_used_later_and_the_old_one_is_removed_last() -> None:
    ring = Keyring([OLD])
    rotation = Rotation(ring)
    assert not rotation.seen(OLD, 0.0)
    assert rotation.seen(NEW, 10.0)
    assert keys_of(ring) == [OLD, NEW]
    assert rotation.tick(10.0 + USE_AFTER - 1) == (False, 0)
    assert ring.primary == OLD
    assert rotation.tick(10.0 + USE_AFTER) == (True, 0)
    assert keys_of(ring) == [NEW, OLD]
    assert rotation.tick(10.0 + USE_AFTER + FORGET_AFTER) == (False, 1)
    assert keys_of(ring) == [NEW]


def send(sender: Keyring, receiver: Keyring) -> None:
    """Pass a packet on.  Raises DecodeError if the receiver lacks the key."""
    assert receiver.open(sender.encrypt(b"ping", aad=b"", nonce=bytes(12)), aad=b"")[0] == b"ping"


def test_a_node_that_has_missed_the_rotation_uses_the_new_key_as_soon_as_it_hears_it() -> None:
    ring, also_cut_off, rotated = Keyring([OLD]), Keyring([OLD]), Keyring([NEW])
    rotation = Rotation(ring)
    rotation.seen(NEW, 0.0)
    send(also_cut_off, ring)
    assert rotation.tick(1.0) == (False, 0)
    send(rotated, ring)
    send(also_cut_off, ring)
    assert rotation.tick(2.0) == (True, 0)
    send(ring, rotated)
    send(also_cut_off, ring)
    assert rotation.tick(3.0) == (False, 0), "the old key does not come back"


def test_a_key_that_is_taken_back_in_time_is_never_used() -> None:
    ring = Keyring([OLD])
    rotation = Rotation(ring)
    rotation.seen(NEW, 0.0)
    assert rotation.seen(OLD, 60.0)
    assert rotation.tick(USE_AFTER + 60.0) == (False, 0)
    assert ring.primary == OLD
    assert rotation.tick(60.0 + FORGET_AFTER) == (False, 1)
    assert keys_of(ring) == [OLD]


@given(st.lists(st.integers(0, 255), min_size=20, max_size=60))
def test_frequent_key_changes_do_not_fill_the_keyring(numbers: list[int]) -> None:
    ring = Keyring([OLD])
    rotation = Rotation(ring)
    for moment, number in enumerate(numbers):
        rotation.seen(bytes([number]) * 32, float(moment))
        rotation.tick(float(moment))
        assert len(ring) <= MAX_RETIRED + 2  # and the key in use, and the next one


@given(
    st.lists(st.floats(1, 1000), min_size=1, max_size=3),
    st.lists(
        st.lists(st.floats(0, USE_AFTER / 2 - READ_INTERVAL), min_size=3, max_size=3), min_size=2, max_size=4
    ),
)
def test_all_nodes_can_decrypt_each_other_during_a_rotation(pauses, delays):
    """`delays[node][change]`: a kubelet's delay.  Each node must read a key within half of `USE_AFTER`."""
    # The Secret changes at these times.
    changes = [sum(pauses[: number + 1]) for number in range(len(pauses))]
    rings = [Keyring([OLD]) for _ in delays]
    rotations = [Rotation(ring) for ring in rings]
    for step in range(int((changes[-1] + USE_AFTER + FORGET_AFTER) / READ_INTERVAL) + 12):
        now = step * READ_INTERVAL
        for rotation, late in zip(rotations, delays, strict=True):
            # a kubelet that brings a later state has brought the earlier ones with it
            there = [
                n
                for n, at in enumerate(changes)
                if any(c + late[m] <= now for m, c in enumerate(changes) if m >= n)
            ]
            rotation.seen(bytes([len(there)]) * 32, now)
            rotation.tick(now)
        for speaker in rings:
            for listener in rings:
                send(speaker, listener)
    assert all(keys_of(ring) == [bytes([len(changes)]) * 32] for ring in rings)


async def test_the_keyring_follows_the_file(tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    file = tmp_path / "secretkey"
    ring = Keyring.metallb(b"one")
    (first,) = keys_of(ring)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(key_rotation.follow_key_file, ring, file)  # it is not there
        await trio.sleep(3 * READ_INTERVAL)
        file.write_bytes(b"")
        await trio.sleep(3 * READ_INTERVAL)
        assert keys_of(ring) == [first]
        file.write_bytes(b"two")
        await trio.sleep(READ_INTERVAL + 1)
        (second,) = keys_of(Keyring.metallb(b"two"))
        assert keys_of(ring) == [first, second]
        await trio.sleep(USE_AFTER + READ_INTERVAL)
        assert keys_of(ring) == [second, first]
        await trio.sleep(FORGET_AFTER + READ_INTERVAL)
        assert keys_of(ring) == [second]
        nursery.cancel_scope.cancel()


async def test_a_speaker_waits_for_a_key_that_does_not_exist_yet(tmp_path, autojump_clock):
    ring, file = Keyring(), tmp_path / "secretkey"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(key_rotation.wait_for_key, ring, file)
        await trio.sleep(60)
        assert keys_of(ring) == []
        file.write_bytes(b"secret")
    assert keys_of(ring) == [metallb_key(b"secret")]


async def test_an_empty_key_means_no_encryption(tmp_path: Path) -> None:
    ring, file = Keyring(), tmp_path / "secretkey"
    file.touch()
    await key_rotation.wait_for_key(ring, file)
    assert keys_of(ring) == []


def test_a_key_that_returns_to_the_secret_is_not_removed_with_the_old_ones() -> None:
    ring = Keyring([OLD])
    rotation = Rotation(ring)
    rotation.seen(NEW, 0.0)
    rotation.tick(USE_AFTER)
    rotation.seen(OLD, USE_AFTER + FORGET_AFTER - 1)
    rotation.tick(USE_AFTER + FORGET_AFTER)
    assert keys_of(ring) == [NEW, OLD]


async def test_the_log_has_each_step_of_a_rotation_and_each_problem_once(tmp_path, autojump_clock, caplog):
    caplog.set_level("INFO")
    ring, file = Keyring(), tmp_path / "secretkey"

    async def follow() -> None:
        await key_rotation.wait_for_key(ring, file)
        await key_rotation.follow_key_file(ring, file)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(follow)
        for secret in (b"one", b"", b"two"):
            await trio.sleep(3 * READ_INTERVAL)
            file.write_bytes(secret)
        await trio.sleep(USE_AFTER + FORGET_AFTER + 3 * READ_INTERVAL)
        nursery.cancel_scope.cancel()
    steps = ["key_awaited", "key_unreadable", "key_seen", "key_used", "keys_forgotten"]
    assert caplog.messages == [f"gossip_{step}" for step in steps]
