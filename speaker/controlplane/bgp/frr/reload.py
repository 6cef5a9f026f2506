"""Configures FRR with a frr.conf file, for nodes where its vty sockets are not available.

The *reloader* is MetalLB's sidecar that applies the file.  The vty sockets are the daemons' command sockets,
which the speaker prefers.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

VTYSH_TIMEOUT: Final = 60.0
"""Longest time of `vtysh -f` in seconds."""
_MAX_OUTPUT: Final = 512
_PID: Final = re.compile(r"\s*([1-9]\d{0,9})\s*")
_STATUS: Final = re.compile(r"\s*(\d{1,12}) (success|failure)\s*")
"""The content of the reloader's file `.status`: a timestamp, and the result of the last reload."""


class ReloadError(Exception):
    """FRR did not accept the file.  The text contains nothing from the file, which has passwords."""


@dataclass(frozen=True, slots=True)
class Reload:
    """Applies a configuration file to FRR, with MetalLB's reloader if it runs, otherwise with vtysh."""

    config_file: Path
    pid_file: Path
    """The file with the process id of MetalLB's reloader, which applies the configuration file on SIGHUP."""

    @property
    def has_reloader(self) -> bool:
        return self.pid_file.exists()

    def read_error(self) -> str:
        """Return the reloader's error, or ""."""
        try:
            text = self.config_file.with_name(".status").read_text("ascii", "replace")[:64]
        except OSError:
            return ""
        match = _STATUS.fullmatch(text)
        if match is None or match[2] == "success":
            return ""
        return "FRR's reloader could not apply the configuration; see its log"

    async def put(self, whole: str, difference: str) -> None:
        """Write the configuration file, and let FRR read it.  Raises ReloadError.

        `whole`: the whole configuration, for MetalLB's reloader.  `difference`: only the changes, for vtysh.
        """
        if self.has_reloader:
            self._write(whole)
            self._signal()
        elif shutil.which("vtysh"):
            self._write(difference)
            await self._vtysh()
        else:
            raise ReloadError(f"there is neither an FRR socket, nor {self.pid_file}, nor vtysh")

    def _write(self, text: str) -> None:
        """Replace the file in one step.  Only its owner may read it, because it contains passwords."""
        temporary = self.config_file.with_name(f".{self.config_file.name}.new")
        try:
            descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
            with os.fdopen(descriptor, "w") as file:
                file.write(text)
            temporary.replace(self.config_file)
        except OSError as problem:
            raise ReloadError(f"{self.config_file}: {problem.strerror}") from None

    def _signal(self) -> None:
        try:
            match = _PID.fullmatch(self.pid_file.read_text("ascii", "replace")[:32])
            if match is None:
                raise ReloadError(f"{self.pid_file}: it has no process id")
            os.kill(int(match[1]), signal.SIGHUP)
        except (OSError, OverflowError) as problem:
            raise ReloadError(f"{self.pid_file}: {problem}") from None

    async def _vtysh(self) -> None:
        command = ["vtysh", "-f", str(self.config_file)]
        try:
            with trio.fail_after(VTYSH_TIMEOUT):
                done = await trio.run_process(
                    command, check=False, stdout=subprocess.DEVNULL, capture_stderr=True
                )
        except (OSError, trio.TooSlowError) as problem:
            raise ReloadError(f"vtysh: {str(problem) or 'no end within a minute'}") from None
        if done.returncode != 0:
            # vtysh prints the invalid lines, which may contain a password.  Report their numbers only.
            lines = re.findall(rb"line (\d+)", done.stderr)[:10]
            where = b", ".join(lines).decode("ascii") or "none named"
            raise ReloadError(f"vtysh ended with {done.returncode}; invalid lines: {where}"[:_MAX_OUTPUT])
