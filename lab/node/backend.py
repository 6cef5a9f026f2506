"""Simulates the pods of all Services on a lab node: replies to HTTP and UDP with the name of the node.

    python -m lab.node.backend --node node-1 --address 172.30.0.11 --tcp 8080=default/web

The response to a GET is `{"node": ..., "service": ...}`.  The body of a POST is read until the connection
ends; `Expect: 100-continue` gets the node's name as the reason phrase.

The reply to a datagram has three more fields: `echo`, the text of the datagram; `source`, its address and
port; and `waited`, the seconds that it waited in the socket.  A long wait shows that this process is slow,
not that the load balancer had an outage.
"""

from __future__ import annotations

import argparse
import json
import selectors
import socket
import sys
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Final

from lab.host.realtime import Arrivals, use_realtime_priority

MAX_ECHO: Final = 64
"""Longest `echo` in bytes.  The rest of the datagram is left out."""
IDLE_TIMEOUT: Final = 600.0
"""Seconds without a request after which a connection is closed.  It is long, because a test may wait for
minutes between two requests, and would blame Crier for a connection that this server has closed.
"""
READ_SIZE: Final = 4096
"""Bytes of a POST that must arrive before a thread reads them.  A high number saves processor time."""
KEEPALIVE: Final = 1
"""Seconds without a packet after which the kernel sends a TCP keepalive to the client of a POST."""
KEEPALIVE_PROBES: Final = 3


def http_server(node: str, service: str, address: str, port: int) -> ThreadingHTTPServer:
    body = json.dumps({"node": node, "service": service}).encode() + b"\n"

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        timeout = IDLE_TIMEOUT

        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def handle_expect_100(self) -> bool:
            self.wfile.write(f"HTTP/1.1 100 {node}\r\n\r\n".encode())
            return True

        def do_POST(self) -> None:
            self.close_connection = True
            self.connection.settimeout(None)
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, READ_SIZE)
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            self.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE)
            self.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE)
            self.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, KEEPALIVE_PROBES)
            while self.connection.recv(READ_SIZE):
                pass

        def log_message(self, *_: object) -> None:
            pass

        def handle(self) -> None:
            with suppress(OSError):  # the client has closed the connection
                super().handle()

    class Server(ThreadingHTTPServer):
        address_family = socket.AF_INET6 if ":" in address else socket.AF_INET
        request_queue_size = 512
        daemon_threads = True

        def server_bind(self) -> None:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            self.socket.bind(self.server_address)  # the base class would send a DNS query for the host name
            self.server_name, self.server_port = address, port

    return Server((address, port), Handler)


def encode_udp_reply(node: str, service: str, datagram: bytes, waited: float, source: str) -> bytes:
    echo = datagram[:MAX_ECHO].decode("ascii", errors="replace")
    reply = {"node": node, "service": service, "echo": echo, "source": source, "waited": round(waited, 4)}
    return json.dumps(reply).encode()


def serve_udp(node: str, sockets: list[tuple[socket.socket, str]]) -> None:
    arrivals = Arrivals()
    with selectors.DefaultSelector() as selector:
        for sock, service in sockets:
            sock.setblocking(False)
            arrivals.enable_timestamps(sock)
            selector.register(sock, selectors.EVENT_READ, service)
        while True:
            ready = selector.select()
            arrivals.calibrate()
            for key, _ in ready:
                assert isinstance(key.fileobj, socket.socket)
                receiver = key.fileobj
                with suppress(OSError):
                    while True:
                        datagram, at, sender = arrivals.receive(receiver)
                        waited = time.monotonic() - at
                        source = f"{sender[0]} {sender[1]}"
                        receiver.sendto(encode_udp_reply(node, key.data, datagram, waited, source), sender)


def _port(text: str) -> tuple[int, str]:
    number, _, service = text.partition("=")
    if not number.isdecimal() or not 0 < int(number) < 65536 or not service:
        raise argparse.ArgumentTypeError(f"{text!r}: expected PORT=NAMESPACE/NAME")
    return int(number), service


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m lab.node.backend", description=__doc__.splitlines()[0])
    parser.add_argument("--node", required=True)
    parser.add_argument(
        "--address", action="append", required=True, help="address to listen on; may be repeated"
    )
    parser.add_argument("--tcp", action="append", default=[], type=_port, metavar="PORT=SERVICE")
    parser.add_argument("--udp", action="append", default=[], type=_port, metavar="PORT=SERVICE")
    options = parser.parse_args(argv)
    use_realtime_priority()
    sockets = []
    for address in options.address:
        for port, service in options.tcp:
            server = http_server(options.node, service, address, port)
            threading.Thread(target=server.serve_forever, daemon=True).start()
        for port, service in options.udp:
            sock = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
            sock.bind((address, port))
            sockets.append((sock, service))
    print("serving", flush=True)
    serve_udp(options.node, sockets)
    return 0


if __name__ == "__main__":
    sys.exit(main())
