"""The TCP server in the pods of `crier drill`, with the arguments PORT and NODE.

It greets each client with `crier drill NODE UNIX_TIME`, and then echoes.  A pod gets this text on its command
line, so that the speakers' image of any release can run it.  It may import only the standard library.
"""

import selectors
import signal
import socket
import sys
import time
from contextlib import suppress


def listen(port: int) -> socket.socket:
    if socket.has_dualstack_ipv6():
        return socket.create_server(("", port), family=socket.AF_INET6, backlog=512, dualstack_ipv6=True)
    return socket.create_server(("", port), backlog=512)


def echo(connection: socket.socket) -> bool:
    """Send back what has arrived.  Return False if the connection has ended."""
    with suppress(OSError):
        return connection.send(connection.recv(256)) > 0
    return False


def serve(listener: socket.socket, node: str) -> None:
    # Each probe whose RST is lost would keep a file descriptor.  Connections inherit these options.
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 5)
    selector = selectors.DefaultSelector()
    selector.register(listener, selectors.EVENT_READ)
    while True:
        for key, _ in selector.select():
            if key.fileobj is listener:
                with suppress(OSError):
                    connection, _ = listener.accept()
                    connection.setblocking(False)
                    selector.register(connection, selectors.EVENT_READ, connection)
                    connection.send(f"crier drill {node} {time.time():.6f}\n".encode())
            elif not echo(key.data):
                selector.unregister(key.data)
                key.data.close()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))  # a container's first process needs a handler
    serve(listen(int(sys.argv[1])), sys.argv[2])
