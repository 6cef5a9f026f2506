"""Runs a real kube-apiserver with Crier's manifests until Ctrl-C: `python -m lab.kube`."""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Sequence

from lab.errors import LabError, NotPossible
from lab.kube.build import programs
from lab.kube.install import install
from lab.kube.server import start_kube


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m lab.kube", description=__doc__)
    parser.add_argument("--build", action="store_true", help="only build the programs, if they are missing")
    options = parser.parse_args(arguments)
    try:
        kube_programs = programs(_say)
        if options.build:
            for program in (
                kube_programs.etcd,
                kube_programs.apiserver,
                kube_programs.kubectl,
                kube_programs.proxy,
            ):
                print(program or "no kube-proxy")
            return 0
        with start_kube(kube_programs) as kube:
            accounts = install(kube)
            print(f"export KUBECONFIG={kube.kubeconfig}")
            print(
                f"# as the controller: {accounts.controller}\n# as a speaker: {accounts.speaker}", flush=True
            )
            signal.pause()
    except KeyboardInterrupt:
        return 0
    except NotPossible as problem:
        _say(str(problem))
        return 2
    except LabError as problem:
        _say(str(problem))
        return 1
    return 0


def _say(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


if __name__ == "__main__":
    # Treat SIGTERM like Ctrl-C, so that etcd and kube-apiserver are ended, too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
