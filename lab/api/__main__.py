"""Runs the embedded API server as a process: `python -m lab.api`."""

from __future__ import annotations

import argparse
import ctypes
import json
import os
import signal
import socket
import sys
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

import trio

from lab.api.cluster import new_cluster
from lab.api.listen import ListenError, listen, parse_endpoint, url_of
from lab.api.server import HttpServer
from lab.host import netns
from lab.kubeconfig import write_kubeconfig

_PR_SET_PDEATHSIG: Final = 1  # linux/prctl.h


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m lab.api", description=__doc__)
    add = parser.add_argument
    add(
        "--listen",
        action="append",
        default=[],
        metavar="HOST:PORT",
        help="may be repeated; port 0 selects a free port",
    )
    add("--listen-netns", action="append", default=[], metavar="NETNS=HOST:PORT",
        help="listen inside a network namespace (/run/netns/NAME); may be repeated")  # fmt: skip
    add(
        "--pod-netns",
        default="",
        metavar="NAME",
        help="network namespace from which the server connects to pods",
    )
    add("--kubeconfig", type=Path, metavar="FILE", help="write a kubeconfig for the first address")
    add("--metallb-crds", action="store_true", help="serve MetalLB's kinds before their CRDs are applied")
    add(
        "--ready-fd",
        type=int,
        default=1,
        metavar="FD",
        help="file descriptor that gets a line when the server is ready (default: stdout)",
    )
    add("--seed", type=int, default=0, help="seed for uids, generated names, addresses, ports and faults")
    add("--parent-pid", type=int, metavar="PID", help="end when the parent process, which has this id, ends")
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    parser = _parser()
    options = parser.parse_args(arguments)
    if options.parent_pid is not None:
        _end_with(options.parent_pid)
    try:
        sockets = _sockets(
            options.listen or ([] if options.listen_netns else ["127.0.0.1:0"]), options.listen_netns
        )
    except ListenError as error:
        parser.error(f"cannot listen: {error}")
    urls = [url_of(sock) for sock in sockets]
    if options.kubeconfig is not None:
        try:
            write_kubeconfig(options.kubeconfig, urls[0])
        except OSError as error:
            parser.error(f"--kubeconfig: {options.kubeconfig}: {error.strerror}")
    trio.run(_run, sockets, urls, options)
    return 0


def _end_with(parent: int) -> None:
    """Let the kernel send SIGTERM to this process when its parent process ends."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)
    if os.getppid() != parent:  # it has ended already
        os.kill(os.getpid(), signal.SIGTERM)


def _sockets(plain: Sequence[str], in_netns: Sequence[str]) -> list[socket.socket]:
    sockets = [listen(*parse_endpoint(text)) for text in plain]
    for text in in_netns:
        namespace, separator, endpoint = text.partition("=")
        if not separator:
            raise ListenError(f"{text!r} is not NETNS=HOST:PORT")
        try:
            sockets.append(netns.inside(namespace, partial(listen, *parse_endpoint(endpoint))))
        except OSError as error:
            raise ListenError(f"{namespace}: {error.strerror}") from None
    return sockets


async def _run(sockets: list[socket.socket], urls: list[str], options: argparse.Namespace) -> None:
    cluster = new_cluster(seed=options.seed, now=time.time(), metallb_crds=options.metallb_crds)
    server = HttpServer(cluster.handler, cluster.faults, clock=time.time)
    server.pod_network = options.pod_netns
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server.serve, [trio.socket.from_stdlib_socket(sock) for sock in sockets])
            _say_ready(options.ready_fd, urls)
            async for _ in signals:
                break
            nursery.cancel_scope.cancel()


def _say_ready(fd: int, urls: list[str]) -> None:
    line = json.dumps({"listening": urls}).encode() + b"\n"
    os.write(fd, line)
    if fd > 2:
        os.close(fd)


if __name__ == "__main__":
    sys.exit(main())
