"""Changes the gossip key without interruption when its Secret changes.

The kubelets update the Secret's file on their nodes at different times.  So a speaker accepts a new key at
once, but encrypts with it only after a delay in which all other speakers get it.  It accepts the old key
until no speaker can use that key any more.

The delay ends as soon as a peer encrypts with the new key.  So a node that was cut off during the rotation
does not go on with a key that its peers have forgotten.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio

from crier.ops import logs
from crier.ops.pacing import sleep_until_tick
from memberlist import Keyring, metallb_key
from speaker.dataplane.peers import gossip_config

log = logs.get(__name__)

READ_INTERVAL: Final = 10.0
"""Seconds between two readings of the key file."""
WAIT_INTERVAL: Final = 0.5
"""Replaces `READ_INTERVAL` before the key file exists, and while a new key does not encrypt yet."""
USE_AFTER: Final = 180.0
"""Seconds from the first reading of a key until this node encrypts with it.  Kubelets need up to 90 s.  If
the Secret changes again within 90 s, a slow node never gets this key.  After twice that time, this node has
read the newer key, and so never encrypts with this one.
"""
FORGET_AFTER: Final = 720.0
"""Seconds for which a replaced key is still accepted."""
MAX_RETIRED: Final = 8
"""Largest number of replaced keys that are accepted at the same time, if the Secret keeps changing."""


class Rotation:
    """Decides when to add, use and remove the keys in `keyring`.

    The keyring's primary key encrypts this node's packets.  At first, it is the key in the file.
    """

    def __init__(self, keyring: Keyring) -> None:
        assert keyring.primary is not None
        self._keyring = keyring
        self._wanted = keyring.primary
        """The key that is in the file now."""
        self._use_at = float("inf")
        """When `_wanted` becomes the primary key at the latest."""
        self._retired: dict[bytes, float] = {}
        """Replaced keys and the time until which they are accepted, the earliest first."""

    @property
    def is_pending(self) -> bool:
        """True if the key in the file does not encrypt yet."""
        return self._wanted != self._keyring.primary

    def seen(self, key: bytes, now: float) -> bool:
        """Accept packets with the key that is in the file now.  Return True if the key is new."""
        if key == self._wanted:
            return False
        if self.is_pending:
            # The previous key was replaced before this node used it, but other speakers may use it.
            self._retire(self._wanted, now)
        self._wanted = key
        self._retired.pop(key, None)
        self._keyring.add(key)
        self._use_at = now + USE_AFTER
        return True

    def tick(self, now: float) -> tuple[bool, int]:
        """Use the newest key and remove old keys when it is time.

        Return True if the newest key encrypts from now on, and the number of removed keys.
        """
        peer_uses_it = self._keyring.take_secondary_in_use() == self._wanted
        used = self.is_pending and (peer_uses_it or now >= self._use_at)
        if used:
            before = self._keyring.primary
            assert before is not None
            self._keyring.use(self._wanted)
            self._retire(before, now)
        due = [key for key, until in self._retired.items() if now >= until]
        for key in due:
            self._forget(key)
        return used, len(due)

    def _retire(self, key: bytes, now: float) -> None:
        self._retired[key] = now + FORGET_AFTER
        if len(self._retired) > MAX_RETIRED:
            self._forget(next(iter(self._retired)))

    def _forget(self, key: bytes) -> None:
        del self._retired[key]
        self._keyring.remove(key)


async def wait_for_key(keyring: Keyring, file: Path) -> None:
    """Wait until the key file exists, and add its key to the empty keyring.

    In a new cluster, the speakers start before the controller has created the Secret.  An empty file adds no
    key, and gossip then runs unencrypted.
    """
    reported = False
    while True:
        try:
            secret = gossip_config.read_small_file(file)
        except FileNotFoundError:
            if not reported:
                log.warning("gossip_key_awaited", file=str(file), why="the controller creates its Secret")
            reported = True
            await trio.sleep(WAIT_INTERVAL)
        else:
            if secret:
                keyring.add(metallb_key(secret))
            return


async def follow_key_file(
    keyring: Keyring, file: Path, derive: Callable[[bytes], bytes] = metallb_key
) -> None:
    """Apply changes of the key file until cancelled.  An empty or unreadable file changes nothing.

    `derive` turns the file's content into the key.
    """
    rotation = Rotation(keyring)
    reported = ""
    while True:
        await sleep_until_tick(WAIT_INTERVAL if rotation.is_pending else READ_INTERVAL)
        secret, problem_text = _read(file)
        if problem_text and problem_text != reported:
            log.warning("gossip_key_unreadable", file=str(file), why=problem_text, keys="as they were")
        reported = problem_text
        now = trio.current_time()
        if secret and rotation.seen(derive(secret), now):
            log.info("gossip_key_seen", file=str(file), accepted="now", used_after=USE_AFTER)
        used, forgotten = rotation.tick(now)
        if used:
            log.info("gossip_key_used", old_accepted_for=FORGET_AFTER)
        if forgotten:
            log.info("gossip_keys_forgotten", count=forgotten, left=len(keyring))


def _read(file: Path) -> tuple[bytes, str]:
    """Read the key file.  Return its content and "", or b"" and the error."""
    try:
        secret = gossip_config.read_small_file(file)
    except OSError as problem:
        return b"", problem.strerror or str(problem)
    return (secret, "") if secret.strip() else (b"", "it is empty")
