"""Entry point of `crier-controller`: opens the port of /healthz, then imports and runs the controller."""

from __future__ import annotations

import os
import signal
import sys

from allocator.settings import PROGRAM, parse
from crier.ops import heap
from crier.ops.http import early_port
from crier.ops.settings.flags import SettingsError, exit_with_usage_error


def main() -> int:
    """Run the controller, and return its exit status, which is 2 for invalid settings."""
    try:
        settings = parse(sys.argv[1:], os.environ)
    except SettingsError as problem:
        exit_with_usage_error(PROGRAM, problem)
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # no traceback for Ctrl-C during the imports
    heap.limit_growth()  # makes all threads share one malloc arena, so it must precede the first thread
    # On a busy node the import takes many seconds.  With the port open, a probe waits instead of failing.
    early_port.listen(settings.health_host, settings.health_port)
    from allocator.main import main as run

    return run(settings)


if __name__ == "__main__":
    sys.exit(main())
