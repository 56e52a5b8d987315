"""Files are whole or not there, whatever happens while they are written; what goes wrong is an OSError."""

import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import fsspec
import pytest
import s3fs
from fsspec.implementations.memory import MemoryFileSystem
from moto.moto_server.werkzeug_app import DomainDispatcherApplication, MotoRequestHandler, create_backend_app
from werkzeug.serving import make_server

from curation.storage.storage import Storage

pytestmark = pytest.mark.quick


class NoCredentials(Exception):
    """As an object store's library has it: no OSError."""


@pytest.mark.parametrize(
    "use",
    [
        lambda storage: storage.exists(),
        lambda storage: storage.read("a"),
        lambda storage: storage.read_range("a", 0, 1),
        lambda storage: storage.write("a", b"a"),
        lambda storage: storage.create("a", b"a"),
        lambda storage: storage.list("a"),
        lambda storage: storage.rename("a", "b"),
        lambda storage: storage.remove("a"),
    ],
)
def test_a_store_that_cannot_be_asked(use: Callable[[Storage], Any], monkeypatch: pytest.MonkeyPatch) -> None:
    storage = Storage("memory://bucket")

    def refuse(*_: object, **__: object) -> None:
        raise NoCredentials("unable to locate credentials")

    for name in ("exists", "cat_file", "pipe_file", "ls", "get_file", "rm_file"):
        monkeypatch.setattr(type(storage.fs), name, refuse)
    with pytest.raises(OSError, match=r"memory://.*bucket.*: unable to locate credentials"):
        use(storage)


class Breaking:
    """An S3 server that breaks at one request: it refuses this one, or is out of reach from then on, which is what a
    store sees of a writer that is killed. With `late`, it has done what the request asked for all the same."""

    def __init__(self) -> None:
        self._app = DomainDispatcherApplication(create_backend_app)
        self.seen, self.at, self.gone, self.late = 0, 0, False, False

    def __call__(self, environ: Any, start_response: Any) -> Any:
        self.seen += 1
        broken = self.at and (self.seen == self.at or (self.gone and self.seen > self.at))
        if not broken:
            return self._app(environ, start_response)
        if self.late and self.seen == self.at:
            list(self._app(environ, lambda *_: None))
        else:
            environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
        start_response("403 Forbidden", [("Content-Type", "application/xml"), ("Connection", "close")])
        return [b"<Error><Code>AccessDenied</Code><Message>broken here</Message></Error>"]


@pytest.fixture(scope="module")
def breaking() -> Iterator[Breaking]:
    """Where `s3://` leads to in these tests."""
    app = Breaking()
    server = make_server("127.0.0.1", 0, app, True, request_handler=MotoRequestHandler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with pytest.MonkeyPatch.context() as patch:
        endpoint = f"http://127.0.0.1:{server.server_port}"
        patch.setitem(fsspec.config.conf, "s3", {"key": "test", "secret": "test", "endpoint_url": endpoint})
        patch.setattr(s3fs.core, "calculate_chunksize", lambda *_, **__: 4096)  # else uploads in parts are large
        patch.setattr("moto.s3.models.S3_UPLOAD_PART_MIN_SIZE", 4096)
        fsspec.filesystem("s3").mkdir("bucket")
        yield app
    server.shutdown()


OLD, SMALL, LARGE = b"old", b"new", b"n" * 10_000


def _streamed(storage: Storage) -> None:
    with storage.new_file("whole") as file:
        for start in range(0, len(LARGE), 1000):
            file.write(LARGE[start : start + 1000])


def _by_path(storage: Storage) -> None:
    with storage.writing("whole") as path:
        storage.fs.pipe_file(path, SMALL)


def _renamed(storage: Storage) -> None:
    storage.write("other", SMALL)
    storage.rename("other", "whole")


@pytest.mark.parametrize("late", [False, True], ids=["refused", "done-but-refused"])
@pytest.mark.parametrize("gone", [False, True], ids=["once", "from-then-on"])
@pytest.mark.parametrize(
    ("put", "new"),
    [(lambda storage: storage.write("whole", SMALL), SMALL), (_streamed, LARGE), (_by_path, SMALL), (_renamed, SMALL)],
    ids=["write", "new_file", "writing", "rename"],
)
def test_an_upload_that_breaks_at_any_request_leaves_the_old_or_the_new_object(
    put: Callable[[Storage], None], new: bytes, gone: bool, late: bool, breaking: Breaking
) -> None:
    storage = Storage("s3://bucket/data")
    breaking.gone, breaking.late = gone, late
    for request in range(1, 30):
        breaking.at = 0
        storage.write("whole", OLD)
        breaking.seen, breaking.at = 0, request
        try:
            put(storage)
        except OSError:
            failed = True
        else:
            failed = False
        reached, breaking.at = breaking.seen >= request, 0
        assert storage.read("whole") in ((OLD, new) if failed else (new,)), f"broken at request {request}"
        if not reached:
            return
    pytest.fail("the upload never came to its end")


@pytest.mark.parametrize("root", ["s3://bucket/stopped", "memory://bucket/stopped", "file"])
def test_a_writer_that_stops_half_way_leaves_what_was_there(root: str, breaking: Breaking, tmp_path: Path) -> None:
    storage = Storage(tmp_path if root == "file" else root)
    storage.write("whole", OLD)
    with pytest.raises(KeyboardInterrupt), storage.new_file("whole") as file:  # noqa: PT012
        file.write(SMALL)
        raise KeyboardInterrupt
    with pytest.raises(KeyboardInterrupt), storage.writing("whole") as path, storage.fs.open(path, "wb") as file:  # noqa: PT012
        file.write(SMALL)
        raise KeyboardInterrupt
    assert storage.read("whole") == OLD
    storage.fs.pipe_file(storage.path(".tmp-x-whole"), SMALL)  # the process died without a chance to clean up
    storage.remove_leftovers("")
    storage.remove_leftovers("no-such-folder")
    assert [name.rpartition("/")[2] for name in storage.fs.ls(storage.path(), detail=False)] == ["whole"]


def test_azure_replaces_an_object_when_it_is_told_to(monkeypatch: pytest.MonkeyPatch) -> None:
    class Azure(MemoryFileSystem):
        """Refuses as adlfs does."""

        protocol = ("abfs", "az", "abfss")  # type: ignore[assignment]

        def put_file(self, lpath: str, rpath: str, overwrite: bool = False, **options: Any) -> None:  # type: ignore[override]
            if self.exists(rpath) and not overwrite:
                raise FileExistsError("File already exists!")
            super().put_file(lpath, rpath, **options)

    storage = Storage("memory://bucket/azure")
    monkeypatch.setattr(storage, "fs", Azure())
    for content in (OLD, SMALL):
        with storage.new_file("whole") as file:
            file.write(content)
    assert storage.read("whole") == SMALL


def test_a_backup_with_hard_links_does_not_count_as_a_change(tmp_path):
    storage = Storage(str(tmp_path))
    storage.write("clips/a", b"rows")
    before, path = storage.stamps("clips"), tmp_path / "clips/a"
    written_ns = path.stat().st_ctime_ns
    (tmp_path / "backup").hardlink_to(path)
    while path.stat().st_ctime_ns == written_ns:  # the clock of a file system is coarse
        path.chmod(0o640)
    assert storage.stamps("clips") == before
    storage.write("clips/a", b"ROWS")
    assert storage.stamps("clips") != before
