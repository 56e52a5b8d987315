"""A web server on loopback whose answers a test decides."""

import select
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any


class _Handler(SimpleHTTPRequestHandler):
    server: Any

    def send_head(self) -> Any:
        self.server.requests.append((time.time(), self.command, self.path))
        return None if self.server.intercept(self) else super().send_head()

    def answer(self, status: int, body: bytes = b"", **headers: Any) -> bool:
        self.send_response(status)
        for name, value in ({"Content_Length": len(body)} | headers).items():
            self.send_header(name.replace("_", "-"), str(value))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)
        return True

    def do_CONNECT(self) -> None:
        """As a proxy whose tunnels all lead to the port `server.origin` on loopback."""
        self.server.requests.append((time.time(), self.command, self.path, dict(self.headers)))
        self.answer(200)
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.server.origin)) as origin:
            while data := (ready := select.select([self.connection, origin], [], [])[0][0]).recv(1 << 16):
                (self.connection if ready is origin else origin).sendall(data)

    def log_message(self, *_: object) -> None: ...


@contextmanager
def web_server(
    folder: Path, intercept: Callable[[Any], bool] = lambda request: False, tls: ssl.SSLContext | None = None
) -> Iterator[Any]:
    """Serves the folder, unless `intercept` has answered a request. `requests`: (time, method, path) of each."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(_Handler, directory=str(folder))) as server:
        server.url, server.requests, server.intercept = f"http://127.0.0.1:{server.server_port}", [], intercept
        if tls:
            server.socket, server.url = tls.wrap_socket(server.socket, True), server.url.replace("http", "https")
        threading.Thread(target=partial(server.serve_forever, 0.01), daemon=True).start()
        yield server
        server.shutdown()
