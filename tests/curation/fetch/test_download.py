"""A film comes whole from a server that is slow, busy, or breaks off; what cannot be had is told in words."""

import threading
import time
from collections.abc import Callable, Iterator
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from aiohttp import ClientTimeout
from fsspec.config import conf
from fsspec.implementations.http import HTTPFileSystem

from curation.fetch import download as module
from curation.fetch.download import download
from curation.fetch.location import SILENT_S, file_system

pytestmark = pytest.mark.quick
FILM = bytes(range(256)) * 40
Act = Callable[["Server"], None]


class Server(BaseHTTPRequestHandler):
    """Answers each request as the next act says, the last one again and again."""

    acts: list[Act]
    ranges: list[str | None]

    def do_GET(self) -> None:
        self.ranges.append(self.headers["Range"])
        (self.acts.pop(0) if len(self.acts) > 1 else self.acts[0])(self)

    def film(
        self, content: bytes = FILM, most: int | None = None, tag: str | None = '"1"', partial: bool = True
    ) -> None:
        """Send the film, or the range of it that is wanted; break off after `most` bytes."""
        start = 0
        if partial and self.headers["Range"] and self.headers["If-Range"] == tag:
            start = int(self.headers["Range"].removeprefix("bytes=").rstrip("-"))
        self.send_response(206 if start else 200)
        if start:
            self.send_header("Content-Range", f"bytes {start}-{len(content) - 1}/{len(content)}")
        if tag:
            self.send_header("ETag", tag)
        self.send_header("Content-Length", str(len(content) - start))
        self.end_headers()
        self.wfile.write(content[start:][:most])

    def refuse(self, status: int, **headers: str) -> None:
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name.replace("_", "-"), value)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None: ...


@pytest.fixture
def serve(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., str]]:
    """Start a server with these acts; gives the film's address."""
    monkeypatch.setattr(module, "_PAUSE_S", 0.01)
    servers = []

    def start(*acts: Act) -> str:
        Server.acts, Server.ranges = list(acts), []
        server = ThreadingHTTPServer(("127.0.0.1", 0), Server)
        servers.append(server)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        return f"http://127.0.0.1:{server.server_port}/film.mp4"

    yield start
    for server in servers:
        server.shutdown()
        server.server_close()


def fetched(url: str, path: Path, fs: HTTPFileSystem | None = None) -> bytes:
    download(fs or file_system(url)[0], url, str(path))
    return path.read_bytes()


def test_a_download_may_take_as_long_as_bytes_come() -> None:
    assert file_system("https://films.example/a.mp4")[0].client_kwargs["timeout"] == ClientTimeout(
        total=None, sock_connect=SILENT_S, sock_read=SILENT_S
    )
    assert conf["gcs"]["session_kwargs"]["timeout"].total is None


def test_what_the_user_has_configured_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(conf, "https", {})
    monkeypatch.setitem(conf, "http", {"client_kwargs": {"headers": {"X-Key": "1"}}})
    options = file_system("https://films.example/b.mp4")[0].client_kwargs
    assert options["headers"] == {"X-Key": "1"}
    assert options["timeout"].total is None


def test_a_download_goes_on_where_it_broke_off(serve: Callable[..., str], tmp_path: Path) -> None:
    url = serve(*[lambda server: server.film(most=1000)] * 8, Server.film)
    assert fetched(url, tmp_path / "film") == FILM
    assert Server.ranges == [None, *[f"bytes={n}000-" for n in range(1, 9)]]


@pytest.mark.parametrize(
    "acts",
    [
        [lambda server: server.film(b"old" * 999, most=2000, tag='"0"'), Server.film],
        [lambda server: server.film(most=2000, tag=None), lambda server: server.film(tag=None)],
        [lambda server: server.film(most=2000), lambda server: server.film(partial=False)],
    ],
    ids=["replaced", "no-version", "no-ranges"],
)
def test_it_begins_anew_where_it_cannot_go_on(acts: list[Act], serve: Callable[..., str], tmp_path: Path) -> None:
    assert fetched(serve(*acts), tmp_path / "film") == FILM


def test_a_busy_server_is_asked_again_when_it_says(serve: Callable[..., str], tmp_path: Path) -> None:
    def later(server: Server) -> None:
        server.refuse(503, Retry_After=formatdate(time.time() + 2, usegmt=True))

    url = serve(
        lambda server: server.refuse(429, Retry_After="1"), later, lambda server: server.refuse(502), Server.film
    )
    began = time.monotonic()
    assert fetched(url, tmp_path / "film") == FILM
    assert time.monotonic() - began > 1.9


@pytest.mark.parametrize(
    ("act", "said", "requests"),
    [
        (lambda server: server.refuse(503), "503 Service Unavailable .*tried 5 times", 5),
        (lambda server: server.refuse(429, Retry_After="86400"), "429 .*left alone for 86400 s", 1),
        (lambda server: server.refuse(403), "403 Forbidden", 1),
        (lambda server: server.film(most=2000, partial=False), r"after 2000 bytes\); tried 5 times", 5),
        (lambda server: time.sleep(1), r"[Tt]imeout.*tried 5 times", 5),
    ],
    ids=["503", "429", "403", "always-breaks-off", "silent"],
)
def test_what_cannot_be_had_is_told(
    act: Act, said: str, requests: int, serve: Callable[..., str], tmp_path: Path
) -> None:
    patience = {"timeout": ClientTimeout(total=None, sock_read=0.5)}
    with pytest.raises(OSError, match=said):
        fetched(serve(act), tmp_path / "film", HTTPFileSystem(client_kwargs=patience, skip_instance_cache=True))
    assert len(Server.ranges) == requests


def test_a_film_that_is_not_there(serve: Callable[..., str], tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        fetched(serve(lambda server: server.refuse(404)), tmp_path / "film")


def part(
    start: int, end: int, said: str | None = None, status: int = 206, content: bytes = FILM, tag: str = '"1"'
) -> Act:
    """Send these bytes, whichever were asked for. `said`: the Content-Range, if it is not the true one."""

    def act(server: Server) -> None:
        server.send_response(status)
        if said != "":
            server.send_header("Content-Range", said or f"bytes {start}-{end - 1}/{len(content)}")
        server.send_header("ETag", tag)
        server.send_header("Content-Length", str(end - start))
        server.end_headers()
        server.wfile.write(content[start:end])

    return act


@pytest.mark.parametrize(
    ("act", "then"),
    [
        (part(1000, 3000), "bytes=3000-"),
        (part(500, 3000), "bytes=3000-"),
        (part(0, 3000), "bytes=3000-"),
        (part(1000, 3000, status=200), "bytes=3000-"),
        (part(2000, len(FILM)), None),
        (part(1000, 3000, "bytes 1000-2999/3000"), None),
        (part(1000, 3000, "bytes 1000-2999/*"), None),
        (part(1000, 3000, f"bytes 1000-{len(FILM) - 1}/{len(FILM)}"), None),
        (part(1000, 4000, f"bytes 1000-2999/{len(FILM)}"), None),
        (part(1000, len(FILM), ""), None),
        (part(1000, len(FILM), "", status=200), None),
        (part(1000, len(FILM), content=FILM[::-1], tag='"2"'), None),
        (lambda server: server.refuse(416), None),
    ],
    ids="short overlap from-0 as-200 gap other-total no-total less more unnamed unnamed-200 other-file 416".split(),  # noqa: SIM905
)
def test_a_range_that_is_not_the_rest_never_counts_as_complete(
    act: Act, then: str | None, serve: Callable[..., str], tmp_path: Path
) -> None:
    assert fetched(serve(lambda server: server.film(most=1000), act, Server.film), tmp_path / "film") == FILM
    assert Server.ranges == [None, "bytes=1000-", then]


def test_a_first_answer_may_be_a_range_too(serve: Callable[..., str], tmp_path: Path) -> None:
    assert fetched(serve(part(0, 3000), Server.film), tmp_path / "film") == FILM
    with pytest.raises(OSError, match=r"only a part .*tried 5 times"):
        fetched(serve(part(0, 3000)), tmp_path / "film")
