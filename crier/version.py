"""Finds the version of this program, so that versions can be compared (PEP 440).

The commit of a release has the number of the release.  All others have the number of the next one, their time
(UTC) and their hash, such as 0.2.0.dev20261224014034+g95e721b9.  Tags and the number of commits would not do,
because many copies of the source lack them.
"""

from __future__ import annotations

import subprocess
import time
from functools import cache
from pathlib import Path
from typing import Final

RELEASE: Final = "0.2.0.dev"
"""Number of the next release, which ends with `.dev`.  Only the commit of the release itself lacks that.
`memberlist` and `bgp_lite` repeat the number in their `__init__.py`."""
COMMIT: Final = "$Format:%ct %H$"
"""Time and hash of the commit.  `git archive` and hack/rootfs.py write them into this line."""
_LONGEST_NUMBER: Final = 10
"""A text that has a number of this many digits before `.dev` counts as no version."""
_ROOT: Final = Path(__file__).resolve().parents[1]


@cache
def version() -> str:
    """Return the version of this program.  Without a commit or package metadata, it ends in `.dev0`."""
    if not RELEASE.endswith(".dev"):
        return RELEASE
    commit = find_commit()
    if commit:
        return development_version(commit)
    from importlib import metadata  # takes 10 ms, and images do not need it

    installed = [found.version for found in metadata.distributions(name="crier-lb", path=[str(_ROOT)])]
    return next(iter(installed), f"{RELEASE}0")


def development_version(commit: str) -> str:
    """Return the version of a commit, for its time and hash."""
    moment, _, digest = commit.partition(" ")
    number = time.strftime("%Y%m%d%H%M%S", time.gmtime(int(moment)))
    release = RELEASE.partition(".dev")[0]
    return f"{release}.dev{number}" + (f"+g{digest[:8]}" if digest else "")


def sort_key(version: str) -> tuple[tuple[int, ...], bool, str]:
    """Return a key that sorts versions of Crier from the oldest to the newest.  Other texts come first."""
    number, is_development, moment = version.partition("+")[0].partition(".dev")
    parts = number.split(".")
    if not all(part.isdecimal() and len(part) < _LONGEST_NUMBER for part in parts):
        return (), False, version
    return tuple(map(int, parts)), not is_development, moment


def find_commit() -> str:
    """Return time and hash of the commit to which this source belongs; "" if that is unknown."""
    if not COMMIT.startswith("$"):
        return COMMIT.strip()
    if not (_ROOT / ".git").exists():
        return ""
    command = ["git", "-C", str(_ROOT), "log", "-1", "--format=%ct %H"]
    try:
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()
    except OSError, subprocess.CalledProcessError:
        return ""
