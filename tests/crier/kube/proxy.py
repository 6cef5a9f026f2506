"""A proxy on loopback for HTTP, HTTPS and SOCKS5.  Whatever a client asks for, it gets one server."""

import base64
import select
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from socketserver import ThreadingTCPServer

from tests.tools.waiting import PATIENCE

SOCKS5, TLS_HANDSHAKE = b"\x05", b"\x16"


@contextmanager
def run_proxy(server_port: int, tls: ssl.SSLContext, login: bytes = b"") -> Iterator[str]:
    """Yield the proxy's address and port.  `login`: the `user:password` that it demands."""

    def serve(client: socket.socket, *_: object) -> None:
        with suppress(OSError):
            first = client.recv(1, socket.MSG_PEEK)
            with tls.wrap_socket(client, server_side=True) if first == TLS_HANDSHAKE else client as opened:
                if (_admit_socks if first == SOCKS5 else _admit_http)(opened, login):
                    _relay(opened, server_port)

    with Listener(("127.0.0.1", 0), serve) as listener:
        threading.Thread(target=listener.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"127.0.0.1:{listener.server_address[1]}"
        finally:
            listener.shutdown()


class Listener(ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 64


def _admit_http(client: socket.socket, login: bytes) -> bool:
    is_admitted = base64.b64encode(login) in client.recv(4096)
    client.sendall(b"HTTP/1.1 200 OK\r\n\r\n" if is_admitted else b"HTTP/1.1 407 Who are you\r\n\r\n")
    return is_admitted


def _admit_socks(client: socket.socket, login: bytes) -> bool:
    """Follow RFC 1928 and RFC 1929."""
    client.recv(4096)
    client.sendall(b"\5\2" if login else b"\5\0")
    if login:
        if client.recv(4096) != b"\1" + b"".join(bytes([len(each)]) + each for each in login.split(b":")):
            return False
        client.sendall(b"\1\0")
    client.recv(4096)
    client.sendall(b"\5\0\0\1" + bytes(6))
    return True


def _relay(client: socket.socket, port: int) -> None:
    with socket.create_connection(("127.0.0.1", port)) as server:
        while (ready := select.select([client, server], [], [], PATIENCE)[0]) and (
            data := ready[0].recv(65536)
        ):
            (server if ready[0] is client else client).sendall(data)
