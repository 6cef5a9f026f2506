"""Serves the ports of all pods of a lab from one thread.

A pod replies to each TCP segment and each datagram with its name, its port and the source address.
"""

from __future__ import annotations

import selectors
import socket
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from lab.host import netns

PROTOCOLS: Final = {"TCP": socket.SOCK_STREAM, "UDP": socket.SOCK_DGRAM}
TARGET_PORTS: Final = (8001, 8002, 8003)
"""The ports at which each pod listens, with both protocols."""
MAX_MESSAGE: Final = 200


class Reply(NamedTuple):
    """What a pod says about a flow."""

    pod: str
    port: int
    source: str

    @classmethod
    def decode(cls, data: bytes) -> Reply:
        pod, port, source = data.decode().splitlines()[-1].split()
        return cls(pod, int(port), source)

    def encode(self) -> bytes:
        return f"{self.pod} {self.port} {self.source}\n".encode()


def family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


class Servers:
    """The sockets of all pods, and the thread that serves them until `close`."""

    def __init__(self) -> None:
        self._selector = selectors.EpollSelector()
        self._is_closed = False
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def listen(self, pod: str, namespace: str, addresses: Iterable[str]) -> None:
        for address in addresses:
            for port in TARGET_PORTS:
                stream, datagrams = (
                    netns.open_socket(namespace, family_of(address), kind) for kind in PROTOCOLS.values()
                )
                stream.bind((address, port))
                stream.listen(1024)
                self._watch(stream, partial(self._accept, stream, pod, port))
                datagrams.bind((address, port))
                netns.set_receive_buffer(datagrams, 1 << 20)
                self._watch(datagrams, partial(self._reply_to_datagram, datagrams, pod, port))

    def close(self) -> None:
        self._is_closed = True
        self._thread.join()
        for key in list(self._selector.get_map().values()):
            socket.socket.close(key.fileobj)  # type: ignore[arg-type]
        self._selector.close()

    def _watch(self, sock: socket.socket, handle: Callable[[], None]) -> None:
        sock.setblocking(False)
        self._selector.register(sock, selectors.EVENT_READ, handle)

    def _serve(self) -> None:
        while not self._is_closed:
            for key, _ in self._selector.select(0.2):
                with suppress(OSError):  # the client has gone
                    key.data()

    def _accept(self, listener: socket.socket, pod: str, port: int) -> None:
        connection, client = listener.accept()
        self._watch(connection, partial(self._reply_to_segment, connection, Reply(pod, port, client[0])))

    def _reply_to_segment(self, connection: socket.socket, reply: Reply) -> None:
        with suppress(OSError):
            if connection.recv(MAX_MESSAGE):
                connection.send(reply.encode())
                return
        self._selector.unregister(connection)
        connection.close()

    def _reply_to_datagram(self, sock: socket.socket, pod: str, port: int) -> None:
        _, client = sock.recvfrom(MAX_MESSAGE)
        sock.sendto(Reply(pod, port, client[0]).encode(), client)
