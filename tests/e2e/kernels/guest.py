"""Runs in a virtual machine, with the image's Python: `python -m tests.e2e.kernels.guest CAPABILITY...`.

Two nodes load the program with the capabilities of their pods.  A client opens flows to one, and then sends
their packets to the other.  The last line reports what happened; the test outside judges it.
"""

from __future__ import annotations

import ctypes
import errno
import json
import os
import select
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from crier.net.ebpf import calls, libbpf
from crier.net.ebpf.hooks import has_tcx
from crier.ops import capabilities
from speaker.features.persistence.kernel import loader
from speaker.features.persistence.kernel.attachments import Attachments
from speaker.installation import Installation
from speaker.ipc.messages import LanLink
from tests.speaker.features.persistence.programs import NO_BPFFS, PORT, VIPS, LoadedProgram

CAPABILITIES = {"NET_ADMIN": 12, "NET_RAW": 13, "SYS_NICE": 23, "PERFMON": 38, "BPF": 39}
INSTALLATION = Installation("crier-test", "node", NO_BPFFS, NO_BPFFS)
PATIENCE = 30
UPLOAD = 20_000
"""Bytes.  The client's kernel passes them on in packets that are larger than the MTU."""
_CLONE_NEWNET = 0x4000_0000
_ANY_ALIGNMENT = 2
_READ_ALL, _CLEAR = 3, 5
_libc = ctypes.CDLL(None, use_errno=True)


def run(*commands):
    subprocess.run(["/busybox", "sh", "-ec", "\n".join(commands)], check=True)


def open_socket(vip, kind):
    sock = socket.socket(socket.AF_INET6 if ":" in vip else socket.AF_INET, kind)
    sock.settimeout(PATIENCE)
    return sock


class Node:
    """A thread with a network namespace and capabilities of its own.  The client has the bridge."""

    def __init__(self, name, number):
        self.name, self.mac = name, bytes([2, 0, 0, 0, 0, number])
        self.addresses = (f"10.77.0.{number}", f"fd77::{number}")
        self._thread = ThreadPoolExecutor(1)
        if self.call(_libc.unshare, _CLONE_NEWNET) != 0:
            raise OSError("no network namespace")
        run(
            f"ip link add to-{name} type veth",
            f"ip link set veth0 netns {self.call(threading.get_native_id)}",
            f"ip link set to-{name} master lan up",
        )
        self.call(self._configure)
        self.listeners = self.call(self._bind, socket.SOCK_STREAM)
        self.receivers = self.call(self._bind, socket.SOCK_DGRAM)
        for listener in self.listeners:
            listener.listen()

    def call(self, function, *arguments):
        return self._thread.submit(function, *arguments).result()

    def _configure(self):
        run(
            "echo 0 >/proc/sys/net/ipv6/conf/veth0/accept_dad",
            f"ip link set veth0 address {self.mac.hex(':')}",
            "ip link set veth0 up; ip link set lo up",
            f"ip address add {self.addresses[0]}/24 dev veth0",
            f"ip address add {self.addresses[1]}/64 dev veth0",
            *(f"ip address add {vip} dev lo" for vip in VIPS),
        )

    def _bind(self, kind):
        socks = [open_socket(vip, kind) for vip in VIPS]
        for sock, vip in zip(socks, VIPS, strict=True):
            sock.setsockopt(socket.SOL_IP, 15, 1)  # IP_FREEBIND: an IPv6 address is not ready at once
            sock.bind((vip, PORT))
        return socks

    def load(self, granted):
        """Do what the speaker's first process does.  Raises NotLoaded."""
        for number in set(range(64)) - {CAPABILITIES[name] for name in granted}:
            capabilities.drop(number)
        link = LanLink(socket.if_nametoindex("veth0"), "veth0", self.mac)
        # The emulator needs seconds for each copy of the programs, so only one node gets a second one.
        self.loaded = LoadedProgram(self.name, link, can_overtake=self.name == "a")
        capabilities.drop(capabilities.Capability.PERFMON)

    def attach(self, nodes, use_tcx):
        self.loaded.start(nodes)
        attachments = Attachments(INSTALLATION, self.loaded.program.copies, use_tcx=use_tcx)
        attachments.put_first(self.loaded.link.index)

    def attract(self):
        """Let the client send the packets for the VIPs to this node."""
        run(*(f"ip route replace {vip} via {via}" for vip, via in zip(VIPS, self.addresses, strict=True)))


def allow_any_alignment():
    """Let user-mode Linux accept what the kernels for amd64 and arm64 do: unaligned reads of a packet."""
    library = libbpf._open_library()
    set_log_level = library.bpf_program__set_log_level
    library.bpf_program__set_log_level = lambda program, level: (
        library.bpf_program__set_flags(ctypes.c_void_p(program), _ANY_ALIGNMENT)
        or set_log_level(program, level)
    )


def find_receiver(socks):
    """Return the first of these sockets that has something to read."""
    readable, _, _ = select.select(list(socks), [], [], PATIENCE)
    if not readable:
        raise TimeoutError("nothing arrives")
    return readable[0]


class Connection:
    def __init__(self, vip, nodes):
        self._client = open_socket(vip, socket.SOCK_STREAM)
        self._client.connect((vip, PORT))
        listeners = {sock: node.name for node in nodes for sock in node.listeners}
        listener = find_receiver(listeners)
        self._server, self._node = listener.accept()[0], listeners[listener]
        self._server.settimeout(PATIENCE)

    def ask(self):
        """Send data there and back.  Return the node that has served it, or "reset"."""
        self._client.sendall(bytes(UPLOAD))
        if find_receiver([self._client, self._server]) is self._client:
            return "reset"
        self._server.sendall(self._server.makefile("rb").read(UPLOAD))
        return self._node if self._client.makefile("rb").read(UPLOAD) == bytes(UPLOAD) else "damaged"


class Stream:
    def __init__(self, vip, nodes):
        self._client = open_socket(vip, socket.SOCK_DGRAM)
        self._client.connect((vip, PORT))
        self._receivers = {sock: node.name for node in nodes for sock in node.receivers}

    def ask(self):
        """Send a datagram there and back.  Return the node that has served it."""
        self._client.send(b"?")
        receiver = find_receiver(self._receivers)
        receiver.sendto(*receiver.recvfrom(9))
        return self._receivers[receiver] if self._client.recv(9) == b"?" else "damaged"


def move_flows(first, second):
    """Return the nodes that serve each kind of flow: before a move, after it, and a new flow after it."""
    kinds = {
        f"{protocol} {vip}": (kind, vip)
        for protocol, kind in (("TCP", Connection), ("UDP", Stream))
        for vip in VIPS
    }
    first.attract()
    flows = {name: kind(vip, (first, second)) for name, (kind, vip) in kinds.items()}
    served = {name: [flow.ask()] for name, flow in flows.items()}
    second.attract()
    for name, (kind, vip) in kinds.items():
        served[name] += [flows[name].ask(), kind(vip, (first, second)).ask()]
    return served


def wait_for_memory():
    """User-mode Linux refills the memory for a map's entries only at a tick of its clock."""
    real = calls.call

    def call(command, attributes):
        deadline = time.monotonic() + PATIENCE
        while True:
            try:
                return real(command, attributes)
            except OSError as problem:
                if problem.errno != errno.ENOMEM or time.monotonic() > deadline:
                    raise

    calls.call = call


def examine(granted):
    run(
        "echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad",
        "ip link add lan type bridge; ip link set lan address 02:00:00:00:00:01",
        "echo 0 >/sys/class/net/lan/bridge/multicast_snooping",
        "ip link set lan up; ip address add 10.77.0.1/24 dev lan; ip address add fd77::1/64 dev lan",
    )
    nodes = a, b = Node("a", 2), Node("b", 3)
    verified = []
    libbpf.load = partial(libbpf.load, on_verified=verified.append)
    if "User Mode Linux" in Path("/proc/cpuinfo").read_text():
        allow_any_alignment()
        wait_for_memory()
    _libc.klogctl(_CLEAR, None, 0)
    print("guest begins")
    try:
        for node in nodes:
            node.call(node.load, granted)
    except loader.NotLoaded as problem:
        return {"refusal": str(problem)}
    a.call(a.attach, nodes, False)
    b.call(b.attach, nodes, has_tcx())
    programs = {each.name: {"instructions": each.instructions.hex(), "log": each.log} for each in verified}
    return {"refusal": "", "programs": programs, "served": move_flows(a, b)}


def read_kernel_log():
    log = ctypes.create_string_buffer(1 << 20)
    if _libc.klogctl(_READ_ALL, log, len(log)) < 0:
        raise OSError(ctypes.get_errno(), "no log of the kernel")
    return log.value.decode(errors="replace")


def main():
    report = examine(sys.argv[1:]) | {
        "release": os.uname().release,
        "has_btf": Path("/sys/kernel/btf/vmlinux").exists(),
        "kernel_log": read_kernel_log(),
    }
    run("dmesg -n 1")  # no message of the kernel may land in the middle of the report
    print("guest reports", json.dumps(report))
    os._exit(0)


if __name__ == "__main__":
    main()
