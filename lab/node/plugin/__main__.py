"""Runs the imitation of an eBPF network plugin on a node of the lab, instead of `lab.node.datapath`.

    python -m lab.node.plugin --node node-1 --server http://172.30.0.2:6443 --bpffs DIRECTORY \\
        --interface eth0 --address 172.30.0.11 --address fd00:c71e:7::11      (in the node's namespace)
"""

from __future__ import annotations

import argparse
import signal
import sys
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import NoReturn

from lab.node.datapath import FrontendWatch, start_health_server
from lab.node.plugin.kernel import HOOKS, Plugin
from lab.node.plugin.settings import ATTACHED
from lab.rest import add_api_flags, api_of


def parse(argv: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m lab.node.plugin", description=__doc__.splitlines()[0])
    parser.add_argument("--node", required=True, help="name of the node")
    parser.add_argument("--hook", choices=HOOKS, default="tcx")
    parser.add_argument("--bpffs", type=Path, required=True, help="where the node's bpffs is mounted")
    parser.add_argument(
        "--interface", action="append", required=True, help="may be repeated; the last leads to other nodes"
    )
    parser.add_argument(
        "--address", action="append", type=ip_address, required=True, help="of the node, for each IP version"
    )
    parser.add_argument("--health", action="store_true", help="answer on kube-proxy's health port")
    parser.add_argument(
        "--drop-other-ports", action="store_true", help="drop packets for a VIP's ports that no Service has"
    )
    add_api_flags(parser)
    return parser.parse_args(argv)


def main(argv: list[str] | None = None) -> NoReturn:
    options = parse(argv)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    plugin = Plugin(options.bpffs / "plugin", options.hook, options.interface, options.address)
    watch = FrontendWatch(options.node, api_of(options))
    write = partial(plugin.write, drops_other_ports=options.drop_other_ports)
    write(watch.wait())  # first, because the programs of the last process still serve
    plugin.attach()
    if options.health:
        start_health_server()
    print(ATTACHED, flush=True)
    while True:
        frontends = watch.wait()
        write(frontends)
        print(f"{len(frontends)} ports programmed", flush=True)


if __name__ == "__main__":
    main()
