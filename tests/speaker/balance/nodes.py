"""Nodes on a LAN with the rules of `speaker/balance`, and two VIPs that all of them accept."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from tests.speaker.lan import Station, lan

VIPS = ("10.77.0.200", "fd77::200")
NODES = ("a", "b", "c")
PORT = 5000

NODE = """
import json, socket, sys, threading

name, *vips = sys.argv[1:]
socks = []
for vip in vips:
    family = socket.AF_INET6 if ":" in vip else socket.AF_INET
    for kind, port in ((socket.SOCK_STREAM, 5000), (socket.SOCK_STREAM, 5001), (socket.SOCK_DGRAM, 5000)):
        sock = socket.socket(family, kind)
        sock.bind((vip, port))
        socks.append(sock)

def serve(sock):
    if sock.type == socket.SOCK_DGRAM:
        while True:
            data, client = sock.recvfrom(65535)
            sock.sendto(f"{name} {len(data)}".encode(), client)
    sock.listen(200)
    while True:
        threading.Thread(target=answer, args=[sock.accept()[0]], daemon=True).start()

def answer(connection):
    while data := connection.recv(100):
        connection.sendall(name.encode())

for sock in socks:
    threading.Thread(target=serve, args=[sock], daemon=True).start()
print(json.dumps(True), flush=True)

from speaker.balance import flows, ruleset
from speaker.balance.nftables import Kernel, Transaction
from speaker.balance.service_shares import Port, ServiceShares, Share
from speaker.dataplane import flow_exchange

kernel = Kernel()
shares = ServiceShares(name)

def create(macs):
    transaction = Transaction(ruleset.TABLE)
    ruleset.create(transaction, name)
    ruleset.attach(transaction, "eth0")
    index = socket.if_nametoindex("eth0").to_bytes(4, sys.byteorder)
    macs = {node: bytes.fromhex(mac.replace(":", "")) for node, mac in macs.items()}
    transaction.add("own", {index: macs[name]})
    transaction.add("macs", {index + ruleset.node_id(node): mac for node, mac in macs.items()})
    transaction.add("reached", {index + ruleset.node_id(node): b"" for node in macs})
    transaction.add("members", {mac: b"" for node, mac in macs.items() if node != name})
    transaction.add("alive", {ruleset.node_id(node): b"" for node in macs})
    transaction.add("began", {ruleset.node_id(node): b"" for node in macs})
    transaction.add("lease", {ruleset.LEASE: b""}, 60)
    kernel.commit(transaction)

def share(weights, sticky=False, port=5000, kinds=("TCP", "UDP", "SCTP"), more=None):
    "`more`: the weights of a second Service, on the next port."
    services = {port: weights, port + 1: more or weights}
    entries = {port: Share(tuple(sorted(weights.items())), sticky) for port, weights in services.items()}
    ports = [(vip, kind, port) for vip in vips for kind in kinds for port in entries]
    shares.write({Port(*each): entries[each[2]] for each in ports})

def die(node):
    transaction = Transaction(ruleset.TABLE)
    transaction.delete("alive", [ruleset.node_id(node)])
    kernel.commit(transaction)

def lose_link(node):
    transaction = Transaction(ruleset.TABLE)
    index = socket.if_nametoindex("eth0").to_bytes(4, sys.byteorder)
    transaction.delete("reached", [index + ruleset.node_id(node)])
    kernel.commit(transaction)

def end_lease():
    transaction = Transaction(ruleset.TABLE)
    transaction.clear("lease")
    kernel.commit(transaction)

def live(node):
    transaction = Transaction(ruleset.TABLE)
    transaction.add("alive", {ruleset.node_id(node): b""})
    kernel.commit(transaction)

def find(**options):
    "Return the open flows."
    packed = [socket.inet_pton(socket.AF_INET6 if ":" in vip else socket.AF_INET, vip) for vip in vips]
    found = shares.find_flows(packed, **options)
    return {family: {key.hex(): node.hex() for key, node in flows.items()} for family, flows in found.items()}

def find_renewed():
    return [node.hex() for flows in shares.find_renewed().values() for node in flows.values()]

def list_known():
    return [message.hex() for message in flow_exchange.list_known("")]

def store(hexed):
    flow_exchange.store(flows.decode(bytes.fromhex(hexed)))

def call(name, options):
    return globals()[name](**options)

for line in sys.stdin:
    what, *arguments = json.loads(line)
    print(json.dumps(globals()[what](*arguments)), flush=True)
"""


class Program:
    """A Python program in the network namespace of a station, which performs one call after another."""

    def __init__(self, station: Station, script: str, *arguments: str) -> None:
        command = station.command(sys.executable, "-c", script, *arguments)
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._answer()

    def __call__(self, *call: Any) -> Any:
        self._process.stdin.write(json.dumps(call) + "\n")
        self._process.stdin.flush()
        return self._answer()

    def end(self) -> None:
        """Close its input, so that it ends."""
        self._process.communicate(timeout=60)

    def _answer(self) -> Any:
        line = self._process.stdout.readline()
        assert line, "the program has ended"
        return json.loads(line)


@contextmanager
def balancing_nodes(*others: str) -> Iterator[tuple[dict[str, Program], dict[str, Station]]]:
    """Yield the programs of the nodes, and all stations: the nodes, `client` and `others`.

    The client sends all packets for the VIPs to the node `a`.
    """
    with lan(("client", *NODES, *others)) as stations:
        by_name = {each.name: each for each in stations}
        macs = {name: by_name[name].mac() for name in NODES}
        for name in NODES:
            for vip in VIPS:
                by_name[name].ip("address", "add", f"{vip}/{128 if ':' in vip else 32}", "dev", "lo")
            by_name[name].run(
                "sysctl", "-qw", "net.ipv4.conf.all.arp_ignore=1", "net.ipv4.conf.all.rp_filter=0"
            )
        for vip in VIPS:
            by_name["client"].ip("neighbour", "replace", vip, "lladdr", macs["a"], "dev", "eth0")
        programs = {name: Program(by_name[name], NODE, name, *VIPS) for name in NODES}
        for program in programs.values():
            program("create", macs)
        yield programs, by_name
        for program in programs.values():
            program.end()
