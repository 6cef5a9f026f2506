"""An HTTP or HTTPS server on loopback that records its requests."""

import json
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Server(ThreadingHTTPServer):
    request_queue_size = 64

    def handle_error(self, *_: object) -> None:
        """Stay silent about clients that hang up."""


class serve:  # noqa: N801 - a context manager
    """Yields the URL, and the headers of each request."""

    def __init__(self, certificate: Path | None = None) -> None:
        self.statuses: list[int] = []
        """Those of the next responses.  Later ones have 200."""
        self.document: object = {}
        self.requests: list[list[tuple[str, str]]] = []
        self.bodies: list[bytes] = []
        self.clients: list[str] = []
        """The names in the clients' certificates."""
        respond = self._respond

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                respond(self)

            def do_POST(self) -> None:
                respond(self)

        self.server = Server(("127.0.0.1", 0), Handler)
        self._url = f"{'https' if certificate else 'http'}://127.0.0.1:{self.server.server_port}"
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate)
            self.server.socket = context.wrap_socket(self.server.socket, server_side=True)

    def _respond(self, request: BaseHTTPRequestHandler) -> None:
        self.requests.append(list(request.headers.items()))
        self.bodies.append(request.rfile.read(int(request.headers.get("Content-Length", 0))))
        if isinstance(request.connection, ssl.SSLSocket) and (client := request.connection.getpeercert()):
            self.clients.append(dict(client["subject"][0])["commonName"])
        body = json.dumps(self.document).encode()
        request.send_response_only(self.statuses.pop(0) if self.statuses else 200)
        request.send_header("Content-Length", str(len(body)))
        request.send_header("Location", self._url)
        request.end_headers()
        request.wfile.write(body)

    def __enter__(self) -> tuple[str, list[list[tuple[str, str]]]]:
        threading.Thread(target=self.server.serve_forever, args=(0.01,), daemon=True).start()
        return self._url, self.requests

    def __exit__(self, *_: object) -> None:
        self.server.shutdown()
        self.server.server_close()
