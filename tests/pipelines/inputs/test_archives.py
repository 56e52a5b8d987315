"""Videos inside tar, zip and Parquet files; animations, numbered frames and web pages."""

import gzip
import io
import json
import os
import re
import sys
import tarfile
import threading
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import av
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image

from curation.fetch.input_policy import VARIABLE, InputPolicy
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.errors import Refused
from pipelines.inputs.sources import InputError
from tests.media import Shot, make_film
from tests.media.shots import render
from tests.pipelines.inputs.found_sources import local_copy
from tests.pipelines.job.described import described, packed
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job


@pytest.fixture(scope="module")
def videos(tmp_path_factory: pytest.TempPathFactory) -> list[bytes]:
    """Of 1.2 s and 2 s."""
    folder = tmp_path_factory.mktemp("members")
    made = (make_film(folder / f"{n}.mp4", [Shot("bikes.1", n)], size=(128, 72)) for n in (30, 50))
    return [Path(each.path).read_bytes() for each in made]


def run(uri: Path | str, out: Path, **keys: Any) -> Dataset:
    with in_process():
        return curate(job(uri, out, input={"uris": [str(uri)], **keys}, scores={"text": "off", "motion": "off"}))


def clips(dataset: Dataset, *columns: str) -> list[tuple[Any, ...]]:
    rows = dataset.clips().to_pylist()
    return sorted((row["frames"], *(row[name] for name in columns)) for row in rows)


class Plain(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None: ...


class Ranged(Plain):
    def do_GET(self) -> None:
        if not (asked := re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", ""))):
            return super().do_GET()
        whole = Path(self.translate_path(self.path)).read_bytes()
        data = whole[int(asked[1]) : int(asked[2]) + 1]
        self.server.sent += len(data)
        self.send_response(206)
        self.send_header("Content-Range", f"bytes {asked[1]}-{int(asked[1]) + len(data) - 1}/{len(whole)}")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)


@contextmanager
def serving(folder: Path, handler: type = Plain, host: str = "127.0.0.1") -> Iterator[Any]:
    with ThreadingHTTPServer((host, 0), partial(handler, directory=str(folder))) as server:
        server.sent, server.url = 0, f"http://{host}:{server.server_port}"
        threading.Thread(target=partial(server.serve_forever, 0.01), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def policy(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Call it to give this process a service's policy."""
    return lambda *roots, **more: monkeypatch.setenv(VARIABLE, InputPolicy.of(list(map(str, roots)), **more).dumps())


@pytest.mark.parametrize(
    ("name", "uri"),
    [
        pytest.param("a.tar", "{}/a.tar", marks=pytest.mark.long),
        pytest.param("a.tar.gz", "{}/*.gz", marks=pytest.mark.long),
        pytest.param("a.zip", "zip://*.mp4::{}/a.zip", marks=pytest.mark.long),
        ("a.zip", "{}"),
    ],
)
def test_members_are_curated_with_their_sidecars(tmp_path: Path, videos: list[bytes], name: str, uri: str) -> None:
    odd = "../../up::100%\n"
    members = {"0.json": b'{"url": "u"}', "0.mp4": videos[0], "0.txt": b"zero", f"{odd}.mp4": videos[1]}
    packed(tmp_path / "in" / name, members | {f"{odd}.txt": b"one", "__MACOSX/._0.mp4": b"x"})
    dataset = run(uri.format(tmp_path / "in"), tmp_path / "out")
    assert clips(dataset, "caption_source", "url") == [(30, "zero", "u"), (50, "one", None)]
    assert sorted(os.listdir(tmp_path)) == ["in", "out"]
    stored = dataset.sources()["source_uri"].to_pylist()
    assert stored[1] == f"{name[2:5]}://0.mp4::{tmp_path}/in/{name}"
    with local_copy(stored[0]) as path:
        assert (Path(path).name, Path(path).read_bytes()) == ("member.mp4", videos[1])
    assert list(described(stored[0])) == stored[:1]


@pytest.mark.long
def test_a_copy_adds_no_clips(tmp_path: Path, videos: list[bytes], monkeypatch: pytest.MonkeyPatch) -> None:
    for name in "ab":
        packed(tmp_path / "in" / f"{name}.tar", {"0.mp4": videos[0], "0.txt": name.encode(), "1.mp4": videos[0]})
        dataset = run(tmp_path / "in", tmp_path / "out")
        assert clips(dataset, "caption_source", "source_uri") == [(30, "a", f"tar://0.mp4::{tmp_path}/in/a.tar")]
        monkeypatch.setattr("pipelines.inputs.sources.member_ids", lambda uris: {})  # as of a remote archive
    assert dataset.sources()["status"].to_pylist() == ["ok", "duplicate", "duplicate", "duplicate"]


@pytest.mark.long
@pytest.mark.parametrize("captioned", [pytest.param("a", marks=pytest.mark.long), "b"])
def test_a_copy_in_a_remote_archive_passes_its_caption_on_by_the_next_run(
    tmp_path: Path, videos: list[bytes], captioned: str
) -> None:
    members = {"a.mp4": videos[0], "b.mp4": videos[0], f"{captioned}.txt": b"cars"}
    packed(tmp_path / "all.zip", members)
    with serving(tmp_path, Ranged) as server:
        run(f"{server.url}/all.zip", tmp_path / "out")
        dataset = run(f"{server.url}/all.zip", tmp_path / "out")
    assert clips(dataset, "caption_source") == [(30, "cars")]
    assert sorted(dataset.sources()["status"].to_pylist()) == ["duplicate", "ok"]


@pytest.mark.parametrize(
    ("handler", "name"),
    [
        pytest.param(Plain, "a.zip", marks=pytest.mark.long),
        (Plain, "a.tar"),
        pytest.param(Ranged, "a.zip", marks=pytest.mark.long),
        pytest.param(Ranged, "a.tar", marks=pytest.mark.long),
    ],
)
def test_a_remote_archive_is_not_fetched_whole(tmp_path: Path, videos: list[bytes], name: str, handler: type) -> None:
    packed(tmp_path / name, {"big.bin": os.urandom(2 << 20), "0.mp4": videos[0], "0.txt": b"zero"})
    with serving(tmp_path, handler) as server:
        assert clips(run(f"{server.url}/{name}", tmp_path / "out"), "caption_source") == [(30, "zero")]
    assert handler is Plain or 0 < server.sent < 1 << 20


@pytest.mark.long
def test_a_list_finds_its_videos_in_whichever_archive_holds_them(tmp_path: Path, videos: list[bytes]) -> None:
    for number, data in enumerate(videos):
        packed(tmp_path / f"part{number}.zip", {f"deep/{number}.mp4": data, "unlisted.mp4": data})
    (tmp_path / "list.csv").write_text("video,caption\n1.mp4,one\n0.mp4,zero\n2.mp4,two\n")
    dataset = run(tmp_path / "list.csv", tmp_path / "out", path="zip://{video}::part*.zip")
    assert clips(dataset, "caption_source") == [(30, "zero"), (50, "one")]
    assert dataset.sources()["reason"].to_pylist() == ["missing", None, None]


@pytest.mark.long
def test_videos_embedded_in_parquet(tmp_path: Path, videos: list[bytes]) -> None:
    rows = [{"video": {"bytes": data, "path": "a.mp4"}, "text": f"{len(data)}"} for data in (*videos, b"no video")]
    pq.write_table(pa.Table.from_pylist(rows), tmp_path / "hub.parquet", row_group_size=2)
    dataset = run(tmp_path / "hub.parquet", tmp_path / "out")
    assert clips(dataset, "caption_source") == [(30, f"{len(videos[0])}"), (50, f"{len(videos[1])}")]
    assert dataset.sources()["message"][2].as_py().startswith(f"parquet://video/000002::{tmp_path}/hub.parquet: not")

    times = {"start_timestamp": "00:00:00.400", "end_timestamp": "00:01.600"}
    scene = {"title": "t", "timestamps": times, "activities": [{"description": "rides", "timestamp": times}]}
    about = {"timecoded_text_to_speech": [{"start": "0", "end": "1", "text": "hello"}], "youtube_title": "Bikes"}
    about["content_metadata"] = {"description": "all of it", "scenes": [scene]}
    (tmp_path / "fine").mkdir()
    for value in (about, json.dumps(about)):
        pq.write_table(pa.table({"mp4": [videos[1]], "json": [value]}), tmp_path / "fine/0.parquet")
        ((entry,),) = described(tmp_path / "fine").values()
        assert (*entry[:2], entry[2]["youtube_title"]) == ((0.4, 1.6), "rides", "Bikes")
    assert [each[:2] for (each,) in described(tmp_path / "fine", span="off").values()] == [(None, "all of it")]


def test_damaged_and_oversized_archives_cost_only_what_they_must(tmp_path: Path, videos: list[bytes]) -> None:
    folder = tmp_path / "in"
    whole = packed(folder / "cut.tar", {"0.mp4": videos[0], "1.mp4": videos[1]}).read_bytes()
    (folder / "cut.tar").write_bytes(whole[: len(videos[0]) + 2000])
    packed(folder / "bomb.zip", {"0.mp4": bytes(65 << 20)})
    header = tarfile.TarInfo("x")
    header.size, header.type = 3 << 30, tarfile.XHDTYPE
    (folder / "header.tar.gz").write_bytes(gzip.compress(header.tobuf(tarfile.USTAR_FORMAT)))
    (folder / "no.zip").write_bytes(b"PK, but no zip")
    rows = {
        row["source_uri"].replace(f"{folder}/", ""): row for row in run(folder, tmp_path / "out").sources().to_pylist()
    }
    assert {name: row["reason"] for name, row in rows.items()} == {
        "tar://0.mp4::cut.tar": None,
        "zip://0.mp4::bomb.zip": "too_large",
        **dict.fromkeys(["tar://1.mp4::cut.tar", "tar://*::cut.tar"], "damaged_archive"),
        **dict.fromkeys(["tar://*::header.tar.gz", "zip://*::no.zip"], "damaged_archive"),
    }
    assert "limit of 200 times" in rows["zip://0.mp4::bomb.zip"]["message"]
    with pytest.raises(Refused, match="a header is larger than the limit of 1 MiB"):
        run(folder / "header.tar.gz", tmp_path / "other")


def test_the_policy_holds_in_archives_templates_and_sidecars(tmp_path: Path, videos: list[bytes], policy: Any) -> None:
    inside, secret = tmp_path / "in", packed(tmp_path / "secret/a.zip", {"0.mp4": videos[0], "0.txt": b"secret"})
    (tmp_path / "secret/a.mp4").write_bytes(videos[0])
    (tmp_path / "secret/a.txt").write_text("secret")
    with tarfile.open(packed(inside / "links.tar", {}), "w") as tar:
        link = tarfile.TarInfo("0.mp4")
        link.type, link.linkname = tarfile.SYMTYPE, str(tmp_path / "secret/a.mp4")
        tar.addfile(link)
    (inside / "link.zip").symlink_to(secret)
    (inside / "b.mp4").write_bytes(videos[1])
    (inside / "b.txt").symlink_to(tmp_path / "secret/a.txt")
    (inside / "list.csv").write_text("id\n../secret/a\n")
    policy(inside)
    assert described(inside) == {f"{inside}/b.mp4": [], f"zip://*::{inside}/link.zip": []}
    for number, template in enumerate(["{id}.mp4", "zip://0.mp4::{id}.zip", "{id}.zip"]):
        dataset = run(inside / "list.csv", tmp_path / f"out{number}", path=template)
        assert dataset.sources()["reason"].to_pylist() == ["forbidden"]
    with pytest.raises(InputError, match="not below"):
        described(f"zip://*.mp4::{secret}")


def test_another_dataset_in_the_folder_is_no_input(tmp_path: Path, videos: list[bytes]) -> None:
    packed(tmp_path / "a.tar", {"0.mp4": videos[0]})
    run(tmp_path / "a.tar", tmp_path / "earlier")
    assert list(described(tmp_path)) == [f"tar://0.mp4::{tmp_path}/a.tar"]
    assert len(described(tmp_path / "earlier/shards/default")) == 1


@pytest.mark.long
def test_animations_are_found_and_numbered_frames_need_a_rate(tmp_path: Path) -> None:
    frames, folder = [Image.fromarray(each) for each in render(Shot("bikes.1", 30), (128, 72))], tmp_path / "in"
    (folder / "shot").mkdir(parents=True)
    for name, count in {"a.gif": 26, "b.png": 27, "still.gif": 1, "still.png": 1}.items():
        frames[0].save(folder / name, save_all=count > 1, append_images=frames[1:count], duration=40)
    for number, frame in enumerate(frames, 1):  # without leading zeros, 10 sorts before 2
        frame.save(folder / f"shot/f{number}.png")
        frame.save(folder / f"shot/{2 * number:04d}.jpg")
    (folder / "shot.txt").write_text("bikes")
    said: list[str] = []
    assert list(described(folder, said)) == [f"{folder}/a.gif", f"{folder}/b.png"]
    assert "--set input.fps=" in said[0]
    dataset = run(folder, tmp_path / "out", fps=12.5)
    expected = [(26, 25.0, None), (27, 25.0, None), (30, 12.5, "bikes"), (30, 12.5, "bikes")]
    assert clips(dataset, "rate_fps", "caption_source") == expected
    assert dataset.sources()["reason"].to_pylist() == [None] * 4
    for row in dataset.clips().to_pylist():
        with av.open(io.BytesIO(dataset.clip_bytes(row))) as clip:
            for frame, image in zip(clip.decode(video=0), frames, strict=False):
                assert np.abs(frame.to_ndarray(format="rgb24").astype(int) - np.asarray(image)).mean() < 6
    before = dataset.sources()
    assert run(folder, tmp_path / "out", fps=12.5).sources() == before, "nothing is done again"


def page(folder: Path, source: str) -> None:
    html = f'<!DOCTYPE html><html><title>Bikes</title><a href="/">home</a><video src="{source}"></video></html>'
    (folder / "watch.html").write_text(html)


@pytest.mark.long
def test_a_web_page_is_named_as_one_until_yt_dlp_is_there(
    tmp_path: Path, videos: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "v.mp4").write_bytes(videos[1])
    page(tmp_path, "v.mp4")
    with serving(tmp_path) as server:
        with monkeypatch.context() as patch:
            patch.setitem(sys.modules, "yt_dlp", None)
            (row,) = run(f"{server.url}/watch.html", tmp_path / "out").sources().to_pylist()
        assert row["reason"] == "web_page"
        assert "is a web page, not a video file; to fetch its video: pip install 'clipmill[web]'" in row["message"]
        assert clips(run(row["source_uri"], tmp_path / "out"), "webpage_url") == [(50, row["source_uri"])]
        (tmp_path / "list.csv").write_text(f"url,start,end,title\n{server.url}/watch.html?v=1,0.4,1.6,Mine\n")
        before = run(tmp_path / "list.csv", tmp_path / "listed").sources()
        dataset = run(tmp_path / "list.csv", tmp_path / "listed")
    assert (clips(dataset, "title"), dataset.sources()) == ([(30, "Mine")], before)


@pytest.mark.long
def test_the_service_fetches_pages_only_if_allowed_and_only_from_allowed_servers(
    tmp_path: Path, videos: list[bytes], policy: Any
) -> None:
    (tmp_path / "v.mp4").write_bytes(videos[0])
    with serving(tmp_path) as server, serving(tmp_path, host="127.0.0.2") as private:
        outcomes = []
        for number, (allowed, source) in enumerate([(False, "v.mp4"), (True, f"{private.url}/v.mp4"), (True, "v.mp4")]):
            policy(server.url, pages=allowed)
            page(tmp_path, source)
            outcomes += run(f"{server.url}/watch.html", tmp_path / f"out{number}").sources().to_pylist()
    assert [row["reason"] for row in outcomes] == ["web_page", "fetch_failed", None]
    assert "--allow-yt-dlp" in outcomes[0]["message"]
    assert "127.0.0.2 is not a public address" in outcomes[1]["message"]


@pytest.mark.parametrize(
    ("limit", "name"), [("MEMBER_BYTES", "a.tar"), ("MEMBERS", "a.zip"), ("ROW_GROUP_BYTES", "a.parquet")]
)
def test_what_exceeds_a_limit_is_a_row_that_names_it(
    tmp_path: Path, videos: list[bytes], monkeypatch: pytest.MonkeyPatch, limit: str, name: str
) -> None:
    monkeypatch.setattr(f"curation.fetch.archives.{limit}", 0)
    path = packed(tmp_path / "in" / name, {"0.mp4": videos[0]})
    if name == "a.parquet":
        pq.write_table(pa.table({"mp4": videos[:1]}), path)
    (row,) = run(path.parent, tmp_path / "out").sources().to_pylist()
    assert row["reason"] == "too_large"
    assert "more than the limit of 0" in row["message"]


def test_a_damaged_member_in_zstandard_is_damage_and_no_outage(tmp_path: Path, videos: list[bytes]) -> None:
    (tmp_path / "in").mkdir()
    path = tmp_path / "in/a.zip"
    with zipfile.ZipFile(path, "w", zipfile.ZIP_ZSTANDARD) as archive:
        archive.writestr("0.mp4", videos[0])
        archive.writestr("1.mp4", videos[1])
    path.write_bytes(path.read_bytes().replace(b"\x28\xb5\x2f\xfd", b"none", 1))  # the first frame's magic number
    reasons = run(path.parent, tmp_path / "out").sources().sort_by("source_uri")["reason"]
    assert reasons.to_pylist() == ["damaged_archive", None]
