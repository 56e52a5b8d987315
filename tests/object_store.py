"""A real S3 server on loopback: SeaweedFS. It checks signatures and words its errors in its own way, unlike moto."""

import contextlib
import os
import random
import re
import select
import shutil
import socket
import socketserver
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

KEYS = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}  # the server makes an administrator of these
_REQUEST = re.compile(rb"([A-Z]+ /\S*) HTTP/1.1\r\n")
_PARTS = ("master", "volume", "filer", "s3")
_STARTS = 5
_GRPC_OFFSET = 10000  # each part also listens this far above its HTTP port


@pytest.fixture
def s3_bucket(seaweedfs: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """`s3://NAME`, a new empty bucket. fsspec finds it in this process and in those that the test starts."""
    from s3fs import S3FileSystem

    for name, value in (KEYS | {"AWS_ENDPOINT_URL": seaweedfs, "AWS_DEFAULT_REGION": "us-east-1"}).items():
        monkeypatch.setenv(name, value)
    S3FileSystem.clear_instance_cache()  # an instance keeps the endpoint that it first connected to
    bucket = f"test-{uuid.uuid4().hex[:8]}"
    S3FileSystem().mkdir(bucket)
    yield f"s3://{bucket}"
    S3FileSystem.clear_instance_cache()


@pytest.fixture(scope="session")
def seaweedfs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The endpoint URL of a server that runs until the tests end."""
    with running_server(tmp_path_factory.mktemp("seaweedfs")) as url:
        yield url


@contextlib.contextmanager
def counting(
    endpoint: str, delay_s: float = 0.0, down: threading.Event | None = None
) -> Iterator[tuple[str, list[str]]]:
    """Another endpoint of the same server, which delays each request; and the method and target of each so far.

    While `down` is set, it hangs up on every request.
    """
    requests, port = list[str](), int(endpoint.rpartition(":")[2])

    class Relay(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as server:
                for each in (self.request, server):
                    each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while data := (ready := select.select([self.request, server], [], [])[0][0]).recv(1 << 20):
                    if down is not None and down.is_set():
                        return
                    if ready is not server and (line := _REQUEST.match(data)):
                        requests.append(line[1].decode())
                        time.sleep(delay_s)
                    (self.request if ready is server else server).sendall(data)

    class Server(socketserver.ThreadingTCPServer):
        daemon_threads, request_queue_size = True, 256

    with Server(("127.0.0.1", 0), Relay) as relay:
        threading.Thread(target=relay.serve_forever, args=(0.05,), daemon=True).start()
        yield f"http://127.0.0.1:{relay.server_address[1]}", requests
        relay.shutdown()


@contextlib.contextmanager
def running_server(folder: Path) -> Iterator[str]:
    """Start a server that keeps its data in this folder, and give its endpoint URL."""
    for attempt in range(1, _STARTS + 1):
        (place := folder / str(attempt)).mkdir()
        with started_server(place) as url:
            if attempt == _STARTS or not is_spinning((place / "log").read_text()):
                yield url
                return


def is_spinning(log: str) -> bool:
    """If a part of SeaweedFS 4.18 reconnects before its master has seen it leave, both keep a core busy for good."""
    events = re.findall(r" ([+-]) client (\S+)", log)
    signs = ("".join(sign for sign, name in events if name == client) for _, client in events)
    return any("++" in each for each in signs)


@contextlib.contextmanager
def started_server(folder: Path) -> Iterator[str]:
    weed = shutil.which("weed", path=f"{sys.prefix}/seaweedfs/bin") or shutil.which("weed")
    if weed is None:
        pytest.fail("no SeaweedFS: install micromamba and run `make system`, or put `weed` on the PATH", pytrace=False)
    ports = free_ports()
    command = [
        *(weed, "-logtostderr", "server", "-s3", "-dir=.", "-ip=127.0.0.1", "-master.telemetry=false"),
        *("-master.peers=none", "-volume.max=1000", "-volume.minFreeSpace=0", "-s3.port.iceberg=0"),
        *("-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"),
        *(f"-{part}.port={port}" for part, port in ports.items()),
    ]
    with (
        open(folder / "log", "wb") as log,
        subprocess.Popen(command, cwd=folder, env=os.environ | KEYS, stdout=log, stderr=log) as server,
    ):
        try:
            wait_for_port(server, ports["s3"], folder / "log")
            yield f"http://127.0.0.1:{ports['s3']}"
        finally:
            server.kill()  # a graceful stop takes ten seconds
            for part, port in ports.items():
                Path(f"/tmp/seaweedfs-{part}-grpc-{port + _GRPC_OFFSET}.sock").unlink(missing_ok=True)


def free_ports() -> dict[str, int]:
    """Above the ports of Ray's workers and below those that Linux hands out, so that they stay free."""
    while True:
        ports = random.SystemRandom().sample(range(20000, 22700), len(_PARTS))
        with contextlib.suppress(OSError), contextlib.ExitStack() as sockets:
            for port in (*ports, *(port + _GRPC_OFFSET for port in ports)):
                sockets.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return dict(zip(_PARTS, ports, strict=True))


def wait_for_port(server: subprocess.Popen[bytes], port: int, log: Path) -> None:
    deadline = time.monotonic() + 120
    while server.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return
        time.sleep(0.1)
    pytest.fail(f"{server.args} did not start:\n{log.read_text()[-3000:]}", pytrace=False)
