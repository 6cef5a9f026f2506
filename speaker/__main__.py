"""Entry point of `crier-speaker`: starts the control plane, then becomes the data plane.

The control plane takes longer to start, because it imports more modules.  So it starts first, as a child
process, and both processes import their modules at the same time.  For this reason, this module imports
little.
"""

from __future__ import annotations

import os
import socket
import sys

from crier.ops import capabilities
from crier.ops.capabilities import Capability
from crier.ops.http import early_port
from crier.ops.settings.flags import flag_names
from speaker.dataplane import child_process
from speaker.features.persistence.kernel import loader
from speaker.installation import Installation
from speaker.settings import PROBES_HOST, PROGRAM, Settings, parse_or_exit


def _prepare_keeping(settings: Settings) -> None:
    """Load the BPF program, and give up the capabilities that this process needs for nothing else."""
    if settings.remove_bpf:
        from speaker.features.persistence.kernel import leftovers

        leftovers.remove_all(Installation.of(settings))
    loader.load_for_children(settings)
    capabilities.drop(Capability.PERFMON)
    capabilities.leave_to_children(Capability.BPF)
    capabilities.leave_to_children(Capability.NET_ADMIN)


def main() -> None:
    """Run the speaker.  Exit status: 0 after a signal, 1 if it cannot work here, 2 for invalid settings."""
    if flag_names(sys.argv[1:]) & {"vip", "vips-file"}:
        from speaker.standalone.main import main as run_without_kubernetes

        run_without_kubernetes(sys.argv[1:])
        return
    settings = parse_or_exit()
    try:
        socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0).close()
    except OSError as problem:
        sys.stderr.write(f"{PROGRAM}: packet sockets: {problem.strerror}; add the capability NET_RAW\n")
        raise SystemExit(1) from None
    early_port.listen(PROBES_HOST, settings.health_port)
    _prepare_keeping(settings)
    command = settings.controlplane_command or (sys.executable, "-m", "speaker.controlplane", *sys.argv[1:])
    try:
        first = child_process.start(command, os.environ)
    except OSError:
        first = None  # the supervisor tries again and logs the reason
    from speaker.dataplane import main as dataplane

    dataplane.run(settings, command, first)


if __name__ == "__main__":
    main()
