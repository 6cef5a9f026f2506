"""Runs Crier's speaker without Kubernetes on the nodes of the lab's LAN, for tests and benchmarks.

In this standalone mode, the speakers share a virtual IP address (VIP) from their command line, as keepalived
would.  `accepts` tells which node has the VIP.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Final

from lab.host.process import LabProcess, Processes, entry_point
from lab.host.run_directory import Run
from lab.lan import NETWORK4, NETWORK6, Lan

VIP4: Final = NETWORK4[200]
VIP6: Final = NETWORK6[0x200]
STOP_TIMEOUT: Final = 15.0
SECRET: Final = "the secret of this lab"  # noqa: S105 - of no cluster


class StandaloneSpeakers:
    """The speakers of a LAN.  Each has its own key file and state directory."""

    def __init__(self, run: Run, lan: Lan, processes: Processes) -> None:
        self._run, self._lan, self._processes = run, lan, processes

    def directory(self, node: str) -> Path:
        directory = self._run.directory / node
        directory.mkdir(exist_ok=True)
        return directory

    def start(
        self,
        node: str,
        *arguments: str,
        secret: str = SECRET,
        ipv6: bool = False,
        program: Sequence[str] = (),
    ) -> LabProcess:
        """Start the speaker of a node with the VIP `VIP4`.  `ipv6`: gossip uses IPv6.

        `arguments` override the other flags, but `--vip` and `--peers` add to them.  `program` replaces
        `crier-speaker`, for example with that of an earlier release.
        """
        if (last := self._processes.all.get(f"speaker-{node}")) is not None:
            last.popen.wait(STOP_TIMEOUT)
        key = self.directory(node) / "key"
        key.write_text(secret, encoding="utf-8")
        peers = ",".join(str(host.ipv6 if ipv6 else host.ipv4) for host in self._lan.nodes.values())
        command = [
            *(program or [entry_point("crier-speaker")]),
            *(f"--vip={VIP4}", f"--peers={peers}", f"--key-file={key}"),
            *(f"--state-dir={self.directory(node) / 'state'}", *arguments),
        ]
        return self._processes.start(f"speaker-{node}", command, namespace=self._lan.nodes[node].netns)

    def signal(self, node: str, number: signal.Signals) -> None:
        """Send a signal to the speaker of a node, which may end it."""
        speaker = self._processes.all[f"speaker-{node}"]
        speaker.expected = True
        speaker.send(number)


def accepts(pid: int, vip: IPv4Address | IPv6Address) -> bool:
    """Return whether the kernel accepts packets for the VIP, in the network namespace of a process."""
    if vip.version == 4:
        table = Path(f"/proc/{pid}/net/fib_trie").read_text(encoding="ascii")
        return re.search(rf"-- {vip}\n\s*/32 host LOCAL", table) is not None
    return vip.packed.hex() in Path(f"/proc/{pid}/net/if_inet6").read_text(encoding="ascii")
