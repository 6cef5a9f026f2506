"""Loads and attaches the BPF programs of the lab's imitation of Cilium, and fills their map of Services.

A frontend is one port of a VIP, together with its backends.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Collection, Sequence
from ipaddress import IPv6Address
from pathlib import Path
from typing import Final

from crier.net.ebpf import libbpf
from crier.net.ebpf.calls import Map, Program, open_pinned, pin
from crier.net.ebpf.hooks import ClassicTc, Direction, Hook, Tcx, has_tcx
from lab.errors import LabError
from lab.node.conntrack import IPAddress
from lab.node.datapath import Backend, Frontend

OBJECT: Final = Path(__file__).with_name("plugin.bpf.o")
HOOKS: Final[dict[str, type[Tcx | ClassicTc]]] = {"tcx": Tcx, "tc": ClassicTc}
PROGRAMS: Final = {Direction.EGRESS: "to_netdev", Direction.INGRESS: "from_netdev"}
"""Egress is attached first, so that the reply to each translated packet is translated back."""

# The structures of plugin.bpf.c.  Ports are in network byte order.
_MAX_BACKENDS: Final = 16
_SERVICE_KEY: Final = struct.Struct("=16s2sH")
_BACKEND: Final = struct.Struct("=16s2sH")
_SERVICE: Final = struct.Struct(f"=16sII{_MAX_BACKENDS * _BACKEND.size}s")
_PROTOCOLS: Final = {"tcp": socket.IPPROTO_TCP, "udp": socket.IPPROTO_UDP}


class Plugin:
    """The programs of one process.  All methods raise OSError if the kernel refuses."""

    def __init__(self, pins: Path, hook: str, interfaces: Sequence[str], own: Sequence[IPAddress]) -> None:
        """Load the programs, with the flow table of the last process if there was one.

        Args:
            pins: a directory in a bpffs.
            hook: a key of `HOOKS`.
            interfaces: where the programs run.  The last one leads to the backends of other nodes.
            own: the node's IPv4 and IPv6 address on that interface.
        """
        self._pins = pins
        self._hook = HOOKS[hook]
        self._interfaces = [socket.if_nametoindex(name) for name in interfaces]
        self._own = {address.version: address for address in own}
        pins.mkdir(exist_ok=True)
        flows = pins / "flows"
        reused = {"flows": open_pinned(flows)} if flows.exists() else {}
        self._loaded = libbpf.load(OBJECT, reuse=reused)
        if not reused:
            pin(self._loaded.maps["flows"], flows)
        self._services = Map(self._loaded.maps["services"])

    def write(self, frontends: Collection[Frontend], *, drops_other_ports: bool = False) -> None:
        """Replace the ports of all VIPs.  Raises LabError if one has too many backends."""
        wanted = {_encode_key(frontend): self._encode_service(frontend) for frontend in frontends}
        if drops_other_ports:
            wildcards = (
                _SERVICE_KEY.pack(_encode_address(frontend.address), b"", 0) for frontend in frontends
            )
            wanted |= dict.fromkeys(wildcards, bytes(_SERVICE.size))
        for key, service in wanted.items():
            self._services.put(key, service)
        for key in self._services.read().keys() - wanted.keys():
            self._services.delete(key)

    def attach(self) -> None:
        """Attach the programs, and then detach those of the last process.  So no packet misses both."""
        for direction, name in PROGRAMS.items():
            program, pinned = Program(self._loaded.programs[name]), self._pins / name
            last = _read_program_id(pinned)
            for interface in self._interfaces:
                hook: Hook = self._hook(interface, direction)
                hook.attach(program, name, first=False)
                for attached in hook.list_programs():
                    if attached.id == last:
                        hook.detach(attached)
            pinned.unlink(missing_ok=True)
            pin(program.fd, pinned)

    def _encode_service(self, frontend: Frontend) -> bytes:
        if len(frontend.backends) > _MAX_BACKENDS:
            raise LabError(f"{frontend.address} has more than {_MAX_BACKENDS} backends")
        node = self._own[frontend.address.version]
        backends = b"".join(_encode_backend(backend, node) for backend in frontend.backends)
        return _SERVICE.pack(_encode_address(node), self._interfaces[-1], len(frontend.backends), backends)


def list_programs(interface: str) -> list[int]:
    """Return the ids of all programs at the ingress of an interface, in the order in which they run."""
    index = socket.if_nametoindex(interface)
    hooks: list[Hook] = [Tcx(index, Direction.INGRESS)] if has_tcx() else []
    hooks.append(ClassicTc(index, Direction.INGRESS))
    return [attached.id for hook in hooks for attached in hook.list_programs()]


def _read_program_id(pinned: Path) -> int | None:
    if not pinned.exists():
        return None
    fd = open_pinned(pinned)
    try:
        return Program(fd).id
    finally:
        os.close(fd)


def _encode_key(frontend: Frontend) -> bytes:
    return _SERVICE_KEY.pack(
        _encode_address(frontend.address), frontend.port.to_bytes(2), _PROTOCOLS[frontend.protocol]
    )


def _encode_backend(backend: Backend, node: IPAddress) -> bytes:
    """Encode a backend.  The lab's backends listen on the address of their node."""
    return _BACKEND.pack(_encode_address(backend.address), backend.port.to_bytes(2), backend.address != node)


def _encode_address(address: IPAddress) -> bytes:
    return (address if address.version == 6 else IPv6Address(f"::ffff:{address}")).packed
