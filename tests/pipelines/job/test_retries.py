"""A failure that may pass is retried by the next run, and a host that limits requests is given its pauses."""

import io
import shutil
import time
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest
from click.testing import CliRunner

import clipmill
from curation.errors import CannotDecode
from curation.fetch import pace as pacing
from curation.fetch._yt_dlp import FORMAT, Fetcher, reason_of
from curation.fetch.archives import Archives
from curation.fetch.local_file import fetched
from curation.fetch.pace import Pace, Paused
from curation.storage.storage import Storage
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from tests.pipelines.job.described import packed
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, rows, write_short_films
from tests.pipelines.job.web_server import web_server

CHEAP = {"scores": {"text": "off", "motion": "off"}, "shards": {"write": False}}


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("curation.fetch.download._PAUSE_S", 0.001)
    monkeypatch.setattr(pacing, "_FIRST_PAUSE_S", 0.001)
    monkeypatch.setattr(pacing, "_FIRST_GAP_S", 0.001)


def reasons(uri: Path | str, out: Path, **keys: Any) -> dict[str, str | None]:
    with in_process():
        dataset = curate(job(uri, out, input={"uris": [str(uri)], **keys}, **CHEAP))
    return {name: row["reason"] for name, row in rows(dataset).items()}


def listed(folder: Path, url: str) -> Path:
    (folder.parent / "list.txt").write_text("".join(f"{url}/{each.name}\n" for each in sorted(folder.iterdir())))
    return folder.parent / "list.txt"


@pytest.mark.long
def test_the_next_run_retries_outages_and_only_the_option_what_is_gone_or_private(tmp_path: Path) -> None:
    videos, out = write_short_films(tmp_path / "videos", 6), tmp_path / "out"
    statuses = {f"/{number:03d}.mp4": status for number, status in enumerate([429, 503, 204, 410, 403, 404])}
    with web_server(videos, lambda request: request.answer(statuses[request.path])) as server:
        names = listed(videos, server.url)
        final = ["gone", "private", "missing"]
        assert list(reasons(names, out).values()) == ["fetch_failed"] * 3 + final
        server.intercept = lambda request: request.path == "/005.mp4" and request.answer(404)
        assert list(reasons(names, out).values()) == [None] * 3 + final
        server.intercept = lambda request: False
        assert list(reasons(names, out).values()) == [None] * 3 + ["gone", "private", None]
        assert list(reasons(names, out, retry_failed=True).values()) == [None] * 6
    assert Dataset(out).clips().num_rows == 6
    assert "retry_failed: false" in (out / "job.yaml").read_text()
    assert not (out / pacing.NOTES).exists()


def test_a_file_that_was_missing_is_curated_once_it_is_there(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pipelines.inputs.sources.LONG_LIST", 0)  # nobody looks whether it is there
    (tmp_path / "list.txt").write_text("videos/000.mp4\n")
    assert reasons(tmp_path / "list.txt", tmp_path / "out") == {"000.mp4": "missing"}
    write_short_films(tmp_path / "videos", 1)
    assert reasons(tmp_path / "list.txt", tmp_path / "out") == {"000.mp4": None}


def test_an_outage_of_an_archives_server_is_no_missing_file(tmp_path: Path) -> None:
    packed(tmp_path / "a.zip", {"0.mp4": b"x"})
    with web_server(tmp_path, lambda request: request.answer(503)) as server, pytest.raises(CannotDecode) as error:
        fetched(f"zip://0.mp4::{server.url}/a.zip", {}, Archives()).__enter__()
    assert error.value.reason == "fetch_failed"


@pytest.mark.long
@pytest.mark.parametrize("way", ["command", pytest.param("python", marks=pytest.mark.long)])
def test_retry_failed_tries_a_video_that_crashed_again(tmp_path: Path, way: str) -> None:
    videos, out = write_short_films(tmp_path / "videos", 2), tmp_path / "out"
    spec = job(videos, out, **CHEAP)
    (tmp_path / "job.yaml").write_text(spec.as_yaml())
    with in_process() as here:
        here.deadly = lambda name: name.endswith("000.mp4")
        assert "--retry-failed tries" in CliRunner().invoke(main, ["curate", str(tmp_path / "job.yaml")]).output
        here.deadly = lambda name: False
        assert rows(curate(spec))["000.mp4"]["reason"] == "crashed"
        if way == "command":
            CliRunner().invoke(main, ["curate", str(tmp_path / "job.yaml"), "--retry-failed"], catch_exceptions=False)
        else:
            clipmill.curate(videos, out, retry_failed=True, progress=False, clips={"min": "1 s", "max": "4 s"}, **CHEAP)
    assert Dataset(out).sources()["status"].to_pylist() == ["ok", "ok"]


def test_a_pause_that_is_asked_for_while_the_list_is_read_reaches_the_workers(tmp_path: Path) -> None:
    (tmp_path / "list.txt").touch()
    with web_server(tmp_path, lambda request: request.answer(429, Retry_After=3600)) as server:
        (tmp_path / "list.txt").write_text(f"{server.url}/a.mp4\n")
        assert reasons(tmp_path / "list.txt", tmp_path / "out") == {"a.mp4": "fetch_failed"}
    assert [method for _, method, _ in server.requests] == ["HEAD", "GET"]  # fsspec's two ways to ask for a size


def test_workers_share_a_hosts_pause_and_then_keep_a_gap(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pacing, "_FIRST_GAP_S", 0.2)
    first, second = Pace(Storage(tmp_path)), Pace(Storage(tmp_path))
    began = time.time()
    first.refused("http://a.example/1.mp4", 0.4)
    second.patience_s = 0.0
    second.wait("http://b.example/1.mp4")
    with pytest.raises(Paused, match=r"a\.example limits requests"):
        second.wait("http://a.example/2.mp4")
    second.patience_s = 60.0
    second.wait("http://a.example/2.mp4")
    assert time.time() - began >= 0.4
    second.wait("http://a.example/3.mp4")
    assert time.time() - began >= 0.55


def test_a_host_that_refuses_everything_is_left_alone(tmp_path: Path) -> None:
    with web_server(tmp_path, lambda request: request.answer(429, Retry_After=0)) as server:
        pace = Pace()
        for number in range(20):
            with pytest.raises(CannotDecode, match=r"429|limits requests"):
                fetched(f"{server.url}/{number}.mp4", {}, Archives(), pace).__enter__()
    assert len(server.requests) == 10


def page(folder: Path, source: str) -> None:
    (folder / "watch.html").write_text(f'<!DOCTYPE html><html><video src="{source}"></video></html>')


def test_yt_dlp_waits_as_it_is_told_and_takes_no_short_range_for_the_end(tmp_path: Path) -> None:
    video = (write_short_films(tmp_path / "videos", 1) / "000.mp4").read_bytes()
    page(tmp_path, "videos/000.mp4")
    acts = [
        lambda request: request.answer(429, Retry_After=1),
        lambda request: request.answer(200, video[:1000], Content_Length=len(video)),
        lambda request: request.answer(206, video[1000:2000], Content_Range=f"bytes 1000-1999/{len(video)}"),
    ]
    with (
        web_server(tmp_path, lambda request: "000" in request.path and bool(acts) and acts.pop(0)(request)) as server,
        fetched(f"{server.url}/watch.html", {}, Archives()) as source,
    ):
        assert Path(source.path).read_bytes() == video
    times = [at for at, _, path in server.requests if "000" in path]
    assert len(times) == 4
    assert times[1] - times[0] >= 1


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        ("[youtube] x: Video unavailable. This video has been removed by the uploader", "gone"),
        ("[youtube] x: Video unavailable. This video is no longer available due to a copyright claim by A", "gone"),
        ("[youtube] x: The YouTube account associated with this video has been terminated.", "gone"),
        ("[youtube] x: This video is not available", "fetch_failed"),
        ("[youtube] x: Video unavailable", "fetch_failed"),
        ("[youtube] x: Video unavailable. This content isn\u2019t available.", "fetch_failed"),
        ("[youtube] x: Video unavailable. Playback on other websites has been disabled by its owner", "fetch_failed"),
        ("[youtube] x: Video unavailable. The uploader has not made it available in your country", "fetch_failed"),
        ("[generic] x: Unable to download webpage: HTTP Error 404: Not Found", "gone"),
        ("[youtube] x: Private video. Sign in if you've been granted access to this video", "private"),
        ("[youtube] x: Video unavailable. This video is private", "private"),
        ("[youtube] x: Sign in to confirm your age", "private"),
        ("[youtube] x: Sign in to confirm you\u2019re not a bot. Use --cookies-from-browser", "fetch_failed"),
        ("[youtube] x: Video unavailable. This content isn't available, try again later", "fetch_failed"),
        ("[youtube] x: Requested format is not available", "fetch_failed"),
        ("unable to download video data: HTTP Error 403: Forbidden", "fetch_failed"),
        ("[youtube] x: Unable to download API page: HTTP Error 503: Service Unavailable", "fetch_failed"),
    ],
)
def test_only_what_a_site_says_about_the_video_itself_is_final(message: str, reason: str) -> None:
    assert reason_of(message) == reason


@pytest.mark.parametrize("upscaled", ["248-sr", "248-sr-1"])
def test_the_original_stream_is_chosen_over_a_larger_upscaled_one(upscaled: str) -> None:
    formats = [
        {"format_id": "140", "vcodec": "none", "acodec": "mp4a.40.2", "ext": "m4a"},
        {"format_id": "134", "vcodec": "avc1.4d401e", "acodec": "none", "ext": "mp4", "width": 640, "height": 360},
        {"format_id": upscaled, "vcodec": "vp9", "acodec": "none", "ext": "webm", "width": 1920, "height": 1080},
    ]
    info = {"id": "x", "title": "x", "extractor": "youtube", "extractor_key": "Youtube"}
    info["formats"] = [each | {"url": f"https://videos.example/{each['format_id']}"} for each in formats]
    with Fetcher({"format": FORMAT, "format_sort": ["res"], "quiet": True, "check_formats": False}, Pace()) as fetcher:
        assert fetcher.process_ie_result(info, download=False)["format_id"] == "134+140"


def write_stream(path: Path, codec: str, height: int = 0) -> None:
    """Two seconds of video of this height, or of audio."""
    with av.open(str(path), "w") as out:
        if height:
            stream = out.add_stream(codec, 25, width=2 * height, height=height)
            frames = [av.VideoFrame.from_ndarray(np.full((height, 2 * height, 3), 4 * k, np.uint8)) for k in range(50)]
        else:
            stream = out.add_stream(codec, 48000, layout="mono")
            frames = [av.AudioFrame.from_ndarray(np.zeros((1, 96000), np.float32), "fltp", "mono")]
            frames[0].sample_rate, frames[0].pts = 48000, 0
        for frame in (*frames, None):
            out.mux(stream.encode(frame))


@pytest.mark.parametrize(
    ("video", "audio"),
    [
        (("mp4", "libx264", "avc1.64001f"), ("mp4", "aac", "mp4a.40.2")),
        (("webm", "libvpx-vp9", "vp9"), ("webm", "libopus", "opus")),
        (("webm", "libvpx", "vp8"), ("mp4", "aac", "mp4a.40.2")),
    ],
    ids=["h264", "vp9", "vp8"],
)
def test_the_best_streams_are_joined_without_ffmpeg(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, video: tuple[str, ...], audio: tuple[str, ...]
) -> None:
    monkeypatch.setenv("PATH", "")
    assert shutil.which("ffmpeg") is None
    write_stream(tmp_path / f"high.{video[0]}", video[1], 72)
    write_stream(tmp_path / f"audio.{audio[0]}", audio[1])
    write_stream(tmp_path / "low.mp4", "libx264", 36)
    formats = [
        (f"high.{video[0]}", f'mimeType="video/{video[0]}" codecs="{video[2]}" width="144" height="72"'),
        (f"audio.{audio[0]}", f'mimeType="audio/{audio[0]}" codecs="{audio[2]}"'),
        ("low.mp4", 'mimeType="video/mp4" codecs="avc1.64001f,mp4a.40.2" width="72" height="36"'),
    ]
    sets = "".join(
        f'<AdaptationSet><Representation id="{name}" bandwidth="1000" {about}><BaseURL>{name}</BaseURL>'
        "</Representation></AdaptationSet>"
        for name, about in formats
    )
    (tmp_path / "v.mpd").write_text(f'<MPD xmlns="urn:mpeg:dash:schema:mpd:2011"><Period>{sets}</Period></MPD>')
    page(tmp_path, "v.mpd")
    copies = []
    with web_server(tmp_path) as server:
        for _ in range(2):
            with fetched(f"{server.url}/watch.html", {}, Archives()) as source:
                copies.append(Path(source.path).read_bytes())
    assert copies[0] == copies[1], "the same download has the same source_id"
    with av.open(io.BytesIO(copies[0])) as joined:
        frames = list(joined.decode())
    shown = [frame for frame in frames if isinstance(frame, av.VideoFrame)]
    assert {frame.height for frame in shown} == {72}
    assert [frame.time - shown[0].time for frame in shown] == pytest.approx([k / 25 for k in range(50)])
    heard = [frame for frame in frames if isinstance(frame, av.AudioFrame)]
    assert sum(frame.samples for frame in heard) == pytest.approx(96000, abs=2500)
    assert heard[0].time == pytest.approx(shown[0].time, abs=0.03)
