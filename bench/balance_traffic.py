"""Sends large transfers, fragments and SCTP through an address whose connections another node serves.

    python bench/balance_traffic.py [--size 1000] [--tsctp /usr/lib/usrsctp/tsctp]

Needs root.  Three nodes in network namespaces have the rules of `--balance` and accept an IPv4 and an IPv6
address.  The client reaches both at the first node, and the second one serves all connections.  `--size` is
in MB.  The client `far` is behind a router and a link with a smaller MTU, so the nodes must receive the
router's ICMP errors.  `--tsctp` is a program of Debian's libusrsctp-examples; without it, SCTP is left out.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).parents[1]))

from tests.speaker.balance.nodes import VIPS, Program, balancing_nodes
from tests.speaker.lan import Station

PORT: Final = 5002
SMALL_MTU: Final = 1300
FAR: Final = ("10.78.0.2", "fd78::2")
"""The addresses of the client behind the router."""
DATAGRAMS: Final = 1000
MESSAGES: Final = 2000

SERVER = """
import json, socket, sys, threading

BLOCK = bytes(1 << 20)

def answer(connection):
    "Receive all, or send as many MB as the client asks for.  Then send the number of received octets."
    with connection:
        wanted = int(connection.recv(16, socket.MSG_WAITALL))
        for _ in range(wanted):
            connection.sendall(BLOCK)
        received = 0
        while not wanted and (data := connection.recv(1 << 20)):
            received += len(data)
        connection.sendall(b"%16d" % received)

def serve(sock):
    while sock.type == socket.SOCK_DGRAM:
        data, client = sock.recvfrom(65535)
        sock.sendto(data, client)
    sock.listen()
    while True:
        threading.Thread(target=answer, args=[sock.accept()[0]], daemon=True).start()

for vip in sys.argv[1:]:
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        sock = socket.socket(socket.AF_INET6 if ":" in vip else socket.AF_INET, kind)
        sock.bind((vip, 5002))
        threading.Thread(target=serve, args=[sock], daemon=True).start()
print(json.dumps(True), flush=True)
sys.stdin.read()
"""

CLIENT = """
import json, socket, sys, time

BLOCK = bytes(1 << 20)

def transfer(vip, size, upload):
    "Transfer as many MB.  Return the Mbit/s."
    begin = time.monotonic()
    with socket.create_connection((vip, 5002), timeout=20) as connection:
        connection.sendall(b"%16d" % (0 if upload else size))
        for _ in range(size if upload else 0):
            connection.sendall(BLOCK)
        connection.shutdown(socket.SHUT_WR)
        received = 0
        while data := connection.recv(1 << 20):
            received, last = received + len(data), data
    if upload:
        assert int(last) == size << 20, last
    else:
        assert received == (size << 20) + 16, received
    return size * 8.389 / (time.monotonic() - begin)

def datagrams(vip, size, count):
    "Send datagrams, each from a new port.  Return how many came back whole."
    good = 0
    for number in range(count):
        with socket.socket(socket.AF_INET6 if ":" in vip else socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.settimeout(2)
            sock.connect((vip, 5002))
            data = (number % 251).to_bytes() * size
            sock.send(data)
            try:
                good += sock.recv(65535) == data
            except TimeoutError:
                pass
    return good

print(json.dumps(True), flush=True)
for line in sys.stdin:
    what, *arguments = json.loads(line)
    print(json.dumps(globals()[what](*arguments)), flush=True)
"""


def set_mtu(stations: dict[str, Station], mtu: int) -> None:
    """Set the MTU of the whole LAN."""
    for name, station in stations.items():
        subprocess.run(
            ["ip", "-n", station.lan.bridge, "link", "set", f"{name}-eth0", "mtu", str(mtu)], check=True
        )
        station.ip("link", "set", "eth0", "mtu", str(mtu))


def add_far_client(stations: dict[str, Station]) -> Station:
    """Put the station `far` behind the station `router`, with a link of `SMALL_MTU` between them."""
    router, far = stations["router"], stations["far"]
    far.ip("link", "del", "eth0")
    router.ip("link", "add", "eth1", "type", "veth", "peer", "name", "eth0", "netns", far.namespace)
    router.run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
    for station, name, number in ((router, "eth1", 1), (far, "eth0", 2)):
        station.ip("link", "set", name, "up")
        station.ip("address", "add", f"10.78.0.{number}/24", "dev", name)
        station.ip("address", "add", f"fd78::{number}/64", "dev", name, "nodad")
    # The far client's own MTU stays 1500, so its TCP tells the nodes nothing about the small one.
    router.ip("link", "set", "eth1", "mtu", str(SMALL_MTU))
    far.ip("route", "add", "default", "via", "10.78.0.1")
    far.ip("-6", "route", "add", "default", "via", "fd78::1")
    for name in "abc":
        stations[name].ip("route", "add", "10.78.0.0/24", "via", router.ipv4)
        stations[name].ip("-6", "route", "add", "fd78::/64", "via", router.ipv6)
    for vip in VIPS:
        router.ip("neighbour", "replace", vip, "lladdr", stations["a"].mac(), "dev", "eth0")
        router.ip(*(["-6"] if ":" in vip else []), "route", "replace", vip, "dev", "eth0")
    return far


def measure_sctp(tsctp: Path, stations: dict[str, Station]) -> int:
    """Send messages over one SCTP association, and return how many the server has received."""
    node, vip = stations["b"], VIPS[0]
    node.ip("address", "del", f"{vip}/32", "dev", "lo")  # the program does not answer with an address of lo
    node.ip("address", "add", f"{vip}/32", "dev", "eth0")
    client = [str(tsctp), "-p", str(PORT), "-n", str(MESSAGES), "-l", "1000", vip]
    with tempfile.TemporaryFile("w+") as log:
        server = subprocess.Popen(
            node.command(str(tsctp), "-L", vip, "-p", str(PORT)), stdout=log, stderr=subprocess.DEVNULL
        )
        try:
            time.sleep(1.0)
            subprocess.run(
                stations["client"].command(*client), check=True, timeout=60,
                stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
            )  # fmt: skip
            time.sleep(1.0)
        finally:
            server.kill()
            server.wait()
        log.seek(0)
        results = re.findall(r"^1000, (\d+),", log.read(), re.MULTILINE)
    return int(results[-1]) if results else 0


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--size", type=int, default=1000)
    parser.add_argument("--tsctp", type=Path)
    options = parser.parse_args()
    with balancing_nodes("router", "far") as (nodes, stations):
        nodes["a"]("share", {"b": 1}, False, PORT, ["TCP", "UDP", "SCTP"])
        server, client = Program(stations["b"], SERVER, *VIPS), Program(stations["client"], CLIENT)
        for mtu in (1500, 9000):
            set_mtu(stations, mtu)
            for vip in VIPS:
                for upload in (False, True):
                    rate = client("transfer", vip, options.size, upload)
                    what = "upload" if upload else "download"
                    print(f"MTU {mtu}, {vip}: {what} of {options.size} MB, {rate:.0f} Mbit/s", flush=True)
        for vip in VIPS:
            good = client("datagrams", vip, 20_000, DATAGRAMS)
            print(f"{vip}: {good} of {DATAGRAMS} datagrams in fragments came back", flush=True)
        if options.tsctp:
            received = measure_sctp(options.tsctp, stations)
            print(f"SCTP: {received} of {MESSAGES} messages arrived", flush=True)
        set_mtu(stations, 1500)
        far = Program(add_far_client(stations), CLIENT)
        for vip in VIPS:
            rate = far("transfer", vip, options.size // 10, False)
            address = FAR[VIPS.index(vip)]
            learned = f"mtu {SMALL_MTU}" in stations["b"].ip("route", "get", address)
            print(
                f"{vip}: download through a link with MTU {SMALL_MTU}, {rate:.0f} Mbit/s, "
                f"the node {'knows' if learned else 'does not know'} this MTU",
                flush=True,
            )
        for program in (far, client, server):
            program.end()
        print(f"load {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
