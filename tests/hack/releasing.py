"""Prepares a release in a copy of the checkout, as docs/internals/building.md says."""

import re
import subprocess
from pathlib import Path

from crier.version import RELEASE
from tests.docs.blocks import CHECKOUT

NUMBER = RELEASE.removesuffix(".dev")


def commit_release(copy: Path) -> None:
    """Copy the checkout, and commit the first step of a release (CONTRIBUTING.md) there."""
    subprocess.run([CHECKOUT / "hack/copy-checkout.sh", copy], check=True)
    for file, pattern, replacement in (
        (copy / "crier/version.py", r"(?m)^RELEASE: Final = .*", f'RELEASE: Final = "{NUMBER}"'),
        (copy / "CHANGELOG.md", "not released yet", "2030-01-01"),
    ):
        file.write_text(re.sub(pattern, replacement, file.read_text(encoding="utf-8")), encoding="utf-8")
    git = ["git", "-C", copy, "-c", "user.name=test", "-c", "user.email=test@example.org"]
    subprocess.run([*git, "add", "--all"], check=True)
    subprocess.run([*git, "commit", "--quiet", "--no-gpg-sign", "--allow-empty", "-m", "Release"], check=True)
