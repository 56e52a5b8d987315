"""The three things that `--address` can name: Ray's head, Ray's dashboard and the service.

Ray waits for minutes at an address of the wrong kind, so the kind is checked first. The head speaks gRPC, and the
other two speak HTTP.
"""

import socket
from typing import Literal
from urllib.parse import urlsplit

from curation.url_secrets import without_secrets

NEEDS_HEAD = "this command needs Ray's head: HOST:6379 by default, or `auto` on a node of the cluster"
NEEDS_DASHBOARD = "this command needs Ray's dashboard: http://HOST:8265 by default"
NEEDS_SERVICE = "this command needs the address that `clipmill serve` prints: http://HOST:8080 by default"
_TIMEOUT_S = 2.0
_HTTP2_SETTINGS = b"\x04"  # the type of the frame with which a gRPC server greets, in its fourth byte


def why_not_head(address: str) -> str | None:
    """The error for an address that is known not to be Ray's head."""
    if address.startswith(("http://", "https://")) or protocol_at(address) == "http":
        return (
            f"{without_secrets(address)} is an HTTP address, like those of Ray's dashboard and of `clipmill serve`; "
            f"{NEEDS_HEAD}"
        )
    return None


def why_not_dashboard(address: str) -> str | None:
    """The error for an address that is known not to lead to Ray's dashboard.

    The head's HOST:PORT does lead there, because Ray asks the head where its dashboard is.
    """
    if address.startswith("http://") and protocol_at(address) == "grpc":
        return f"{without_secrets(address)} answers like Ray's head; {NEEDS_DASHBOARD}"
    if "://" not in address and protocol_at(address) == "http":
        return f"{address} is an HTTP server, but the address lacks http://; {NEEDS_DASHBOARD}"
    return None


def protocol_at(address: str) -> Literal["http", "grpc"] | None:
    """What the server at HOST:PORT or at a URL with a port speaks. None if that cannot be told."""
    try:
        parts = urlsplit(address if "://" in address else f"//{address}")
        if not (parts.hostname and parts.port):
            return None
        with socket.create_connection((parts.hostname, parts.port), timeout=_TIMEOUT_S) as connection:
            connection.sendall(b"HEAD / HTTP/1.0\r\n\r\n")
            answer = connection.recv(1024)
    except OSError, ValueError:
        return None
    if answer.startswith(b"HTTP/"):
        return "http"
    if answer[3:4] == _HTTP2_SETTINGS:
        return "grpc"
    return None
