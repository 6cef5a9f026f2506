"""Runs the real data plane in a network namespace, with a simulated control plane."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import msgspec

from speaker.ipc.messages import DataPlaneEvent, DataPlaneMessage, VipChanges, VipStatuses
from tests.speaker.lan import Station
from tests.tools.waiting import PATIENCE, wait_until

FAKE_CONTROL_PLANE: Final = Path(__file__).with_name("fake_controlplane.py")


KEY: Final = "K6Yl0q5mWb2s1l9RkQ3u7A"


class DataPlane:
    def __init__(
        self, station: Station, directory: Path, *, gossip: bool, environ: Mapping[str, str]
    ) -> None:
        self.station = station
        self._desired_state, self._reports = directory / "desired-state", directory / "reports"
        self._generation = 0
        self.log = directory / "log"
        keys = directory / "keys"
        keys.mkdir(exist_ok=True)
        (keys / "secretkey").write_text(KEY)
        self._environ = {
            **{name: os.environ[name] for name in ("PATH", "HOME") if name in os.environ},
            "METALLB_NODE_NAME": station.name,
            "METALLB_POD_NAME": f"speaker-{station.name}",
            "METALLB_NAMESPACE": "metallb-system",
            "CRIER_CONTROLPLANE_COMMAND": shlex.join(
                map(str, (sys.executable, FAKE_CONTROL_PLANE, self._desired_state, self._reports))
            ),
            "CRIER_EXCLUDE_L2_FILE": str(directory / "absent"),
            "CRIER_ML_CONFIG_FILE": str(directory / "absent"),
            # The simulated control plane never attaches the BPF program, whose verification is costly.
            "CRIER_KEEP_CONNECTIONS": "false",
            **environ,
        }
        if gossip:
            self._environ |= {
                "METALLB_ML_BIND_ADDR": station.ipv4,
                "METALLB_ML_LABELS": "app=metallb",
                "METALLB_ML_SECRET_KEY_PATH": str(keys),
            }
        self.process: subprocess.Popen[bytes]

    def start(self, *, stdout: int | None = None) -> None:
        command = self.station.command(sys.executable, "-m", "speaker")
        root = Path(__file__).parent.parent.parent
        with self.log.open("ab") as log:
            # `ip netns exec` becomes the program, so the pid is the data plane's own
            self.process = subprocess.Popen(
                command, env=self._environ, cwd=root, stdout=stdout or log, stderr=log, start_new_session=True
            )

    def set_vips(
        self,
        *vips: Mapping[str, Any],
        seeds: tuple[str, ...] = (),
        leaving: tuple[str, ...] = (),
        misbehave: str = "",
    ) -> None:
        """Send a new desired state.  A VIP needs `address` and `candidates`."""
        self._generation += 1
        full = [{"services": ["ns/svc"], **vip} for vip in vips]
        text = {
            "generation": self._generation,
            "vips": full,
            "seeds": seeds,
            "leaving": leaving,
            "misbehave": misbehave,
        }
        new = self._desired_state.with_suffix(".new")
        new.write_bytes(msgspec.json.encode(text))
        new.rename(self._desired_state)

    def reports(self, *kinds: type[DataPlaneMessage]) -> list[dict[str, Any]]:
        """Return all messages of these types that the control plane has received."""
        text = self._reports.read_bytes() if self._reports.exists() else b""
        lines = text.splitlines(keepends=True)
        messages = [msgspec.json.decode(line) for line in lines if line.endswith(b"\n")]
        names = {kind.__name__.lower() for kind in kinds}
        return [message for message in messages if message["type"] in names]

    def vip(self, address: str) -> dict[str, Any]:
        """Return the newest reported state of a VIP."""
        found: dict[str, Any] = {}
        for report in self.reports(VipStatuses, VipChanges):
            reported = [vip for vip in report["vips"] if vip["address"] == address]
            found = reported[0] if reported else found if report["type"] == "vipchanges" else {}
        return found or {"answering": False, "owner": None}

    def until_responding(self, *addresses: str) -> None:
        def all_answered() -> bool:
            return all(self.vip(address)["answering"] for address in addresses)

        wait_until(all_answered)

    def events(self, what: str) -> list[dict[str, Any]]:
        return [report for report in self.reports(DataPlaneEvent) if report["what"] == what]

    def controlplane(self) -> int:
        """Wait for a control plane and return its process id."""

        def find() -> int:
            for pid in self.station.processes():
                try:
                    words = Path(f"/proc/{pid}/cmdline").read_bytes()
                except OSError:
                    continue
                if b"fake_controlplane" in words and b"prctl" not in words:
                    return pid
            return 0

        found: int = wait_until(find)  # a control plane
        return found

    def resident(self) -> int:
        """Return the data plane's resident memory in KiB."""
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("VmRSS:")[1].split()[0])

    def stop(self, how: signal.Signals = signal.SIGTERM) -> float:
        """Stop the data plane.  Return the number of seconds that it took."""
        began = time.monotonic()
        self.process.send_signal(how)
        self.process.wait(PATIENCE)
        return time.monotonic() - began


@contextmanager
def dataplane(
    station: Station,
    directory: Path,
    *,
    gossip: bool = False,
    stdout: int | None = None,
    environ: Mapping[str, str] | None = None,
) -> Iterator[DataPlane]:
    """Run a data plane.  If the test fails, print its log."""
    directory.mkdir(exist_ok=True)
    running = DataPlane(station, directory, gossip=gossip, environ=environ or {})
    running.start(stdout=stdout)
    try:
        yield running
    except BaseException:
        sys.stderr.write(f"--- log of {station.name}\n{running.log.read_text()}\n")
        raise
    finally:
        running.process.kill()
        running.process.wait(PATIENCE)
        if running.process.stdout is not None:
            running.process.stdout.close()
