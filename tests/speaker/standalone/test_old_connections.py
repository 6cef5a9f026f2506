"""Tests that the new owner of a VIP forwards the packets of open connections to the old one.

`lan` makes network namespaces on a bridge, in which the scripts below run.  `forward(interface, vip, old
owner)` creates an nftables table, which lasts until it is closed.  It forwards the TCP packets whose SYN this
machine has not seen.  `add_to_loopback` puts a VIP on `lo` for 3 s, so it is repeated.  For each input line,
`CLIENT` prints who replies on its two first connections and on two new ones.
"""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from tests.speaker.lan import Station, lan

pytestmark = pytest.mark.netns

VIPS = ("10.77.0.200", "fd77::200")

SERVER = """
import socket, sys, threading
from ipaddress import ip_address
from speaker.standalone import kernel, old_connections

name, *vips = sys.argv[1:]
for vip in vips:
    kernel.add_to_loopback(ip_address(vip))

def serve(connection):
    while data := connection.recv(100):
        connection.sendall(data + name.encode())

def listen():
    while True:
        threading.Thread(target=serve, args=[server.accept()[0]], daemon=True).start()

server = socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=True)
threading.Thread(target=listen, daemon=True).start()
print("ready", flush=True)
forwarding = []
for line in sys.stdin:  # the addresses of the old owner; or an empty line
    for each in forwarding:
        each.close()
    addresses, owners = [*map(ip_address, vips)], [*map(ip_address, line.split())]
    forwarding = [old_connections.forward("eth0", vip, owner) for vip, owner in zip(addresses, owners)]
    for vip in vips:
        kernel.add_to_loopback(ip_address(vip))
    print("ready", flush=True)
"""

CLIENT = """
import socket, sys
vips = sys.argv[1:]

def ask(connection):
    try:
        connection.sendall(b"from ")
        return connection.recv(100).decode()
    except ConnectionResetError:
        return "reset"

old = [socket.create_connection((vip, 80)) for vip in vips]
print([ask(connection) for connection in old], flush=True)
for _ in sys.stdin:
    new = [socket.create_connection((vip, 80)) for vip in vips]
    print([ask(connection) for connection in (*old, *new)], flush=True)
"""


def start(station: Station, script: str, *arguments: str) -> subprocess.Popen[str]:
    command = station.command(sys.executable, "-c", script, *arguments)
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def read_line(process: subprocess.Popen[str], line: str | None = None) -> str:
    """Send a line to a process, unless it is None.  Return the next line of its output."""
    assert process.stdin is not None
    assert process.stdout is not None
    if line is not None:
        process.stdin.write(f"{line}\n")
        process.stdin.flush()
    return process.stdout.readline().strip()


COMMON = {"accept", "fwd", "goto", "match", "set"}
"""Names of nft(8) for what the kernels of Talos, Flatcar and Debian support in netdev tables."""


def expressions(station: Station) -> set[str]:
    """Return the names of all expressions in the kernel's rules."""
    listed = subprocess.check_output(station.command("nft", "-j", "list", "ruleset"))
    rules = [entry["rule"] for entry in json.loads(listed)["nftables"] if "rule" in entry]
    assert rules
    return {name for rule in rules for expression in rule["expr"] for name in expression}


def test_the_old_owner_serves_its_connections_while_packets_are_forwarded() -> None:
    with lan(["old", "new", "client"]) as (old, new, client):

        def send_to(owner: Station) -> None:
            for vip in VIPS:
                client.ip("neigh", "replace", vip, "lladdr", owner.mac(), "dev", "eth0", "nud", "permanent")

        send_to(old)
        with start(old, SERVER, "old", *VIPS) as before, start(new, SERVER, "new", *VIPS) as after:
            assert read_line(before) == read_line(after) == "ready"
            with start(client, CLIENT, *VIPS) as calling:
                assert read_line(calling) == "['from old', 'from old']"
                assert read_line(after, f"{old.ipv4} {old.ipv6}") == "ready"  # starts the forwarding
                send_to(new)
                assert read_line(calling, "") == "['from old', 'from old', 'from new', 'from new']"
                assert expressions(new) <= COMMON, "some distributions have no others"
                assert read_line(after, "") == "ready"  # ends the forwarding
                assert read_line(calling, "") == "['reset', 'reset', 'from new', 'from new']"
                for process in (calling, before, after):
                    process.kill()


TWICE = """
from contextlib import closing
from ipaddress import ip_address
from speaker.standalone.old_connections import forward

vip, owner = ip_address("10.77.0.200"), ip_address("10.77.0.9")
arguments = "eth0", vip, owner
with closing(forward(*arguments)):
    try:
        forward(*arguments)
    except PermissionError:
        print("refused")
forward(*arguments).close()
"""


def test_an_error_of_the_kernel_is_raised() -> None:
    """Each `forward` has its own netlink socket, and only the creator of a table may change it."""
    with lan(["a"]) as (a,):
        assert a.run(sys.executable, "-c", TWICE) == "refused\n", "the table belongs to the first socket"
        assert a.run("nft", "list", "ruleset") == ""


TAKE_OVER = """
import subprocess, sys, trio
from ipaddress import ip_address
import speaker.standalone.main
from speaker.standalone.accepted_vips import AcceptedVips

def take_over(vip):
    accepted.accept(ip_address(vip), "eth0", ip_address("10.77.0.9"))
    tables = subprocess.check_output(["nft", "list", "tables"], text=True)
    print("pyroute2" in sys.modules, len(tables.splitlines()))

async def main():
    take_over("10.77.0.200")
    take_over("fd77::200")  # the old owner has no known address of this version

accepted = AcceptedVips([])
trio.run(main)
"""


def test_the_first_takeover_forwards_and_does_not_import_pyroute2() -> None:
    """The import would take 12 MiB.  `accept(vip, old owner)` calls `forward`."""
    with lan(["a"]) as (a,):
        printed = a.run(sys.executable, "-c", TAKE_OVER).splitlines()
        # Without the log lines: pyroute2 is not imported, and only the IPv4 VIP has added a table.
        assert [line for line in printed if not line.startswith("{")] == ["False 1", "False 1"]
