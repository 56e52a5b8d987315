"""Frames of web video are encoded at a QP that follows the source. A camera's, and older datasets', are not."""

import io
from dataclasses import replace
from pathlib import Path

import av
import cv2
import numpy as np
import pytest

from curation.clips import _delivered_frames, assemble, encode
from curation.clips.clip import ClipSpan, EncodedClip
from curation.clips.cut import cut_clips
from curation.clips.delivery import DISTINCT_FRAMES, SOURCE_BITS, OutputFormat, plan_delivery
from curation.clips.quantizer import Quantizers, bits_per_pixel, coarsest_qp, coarsest_qp_of
from curation.clips.render import render, render_frames
from curation.video.probe import probe
from tests.curation.clips.deliveries import delivery_of
from tests.curation.footage.footage_videos import curated
from tests.pipelines.export.cropping import footage

SCALED = "trim=end_frame=24,scale=640:360,setsar=1"
WEB = "-crf 30 -g 8 -sc_threshold 0 -x264-params b-adapt=0"
BOX = (0, 2, 640, 358)


def lumas(data: bytes) -> np.ndarray:
    with av.open(io.BytesIO(data)) as video:
        return np.stack([frame.to_ndarray()[: frame.height] for frame in video.decode(video=0)])


def psnr_db(one: np.ndarray, other: np.ndarray) -> float:
    return cv2.PSNR(np.vstack(one), np.vstack(other))


def middle_clip(source: bytes, folder: Path) -> EncodedClip:
    """Return frames 2 to 18, which begin and end inside a GOP."""
    (folder / "source.mp4").write_bytes(source)
    info = probe(folder / "source.mp4")
    (clip,) = cut_clips(info, [ClipSpan(int(info.pts[2]), int(info.pts[19]), 2, 19, 0)])
    assert isinstance(clip, EncodedClip)
    assert 0 < clip.copied_s < 17 / 25
    return clip


@pytest.mark.parametrize(
    "codec", ["", "-c:v libx265 -x265-params log-level=none", "-c:v libvpx-vp9 -cpu-used 8 -crf 45"]
)
def test_edges_of_web_video_take_fewer_bytes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, codec: str) -> None:
    source = footage(SCALED, f"{WEB} {codec}")
    clip = middle_clip(source, tmp_path)
    assert psnr_db(lumas(clip.data)[:6], lumas(source)[2:8]) > 44
    monkeypatch.setattr(assemble, "coarsest_qp_of", lambda *_: None)
    assert len(clip.data) < 0.9 * len(middle_clip(source, tmp_path).data)


@pytest.mark.parametrize(
    ("options", "codec"), [("", "h264"), ("-pix_fmt yuv420p10le", "hevc"), ("-crf 6", "hevc")], ids=str
)
def test_web_video_in_hevc_becomes_h264_where_little_can_be_copied(tmp_path: Path, options: str, codec: str) -> None:
    x265 = "-c:v libx265 -preset ultrafast -x265-params log-level=none:open-gop=0"
    (tmp_path / "source.mp4").write_bytes(footage(SCALED, f"{WEB} {x265} {options}"))
    info = probe(tmp_path / "source.mp4")
    spans = [ClipSpan(int(info.pts[start]), int(info.pts[end]), start, end, 0) for start, end in ((1, 9), (14, 23))]
    little, much = cut_clips(info, spans)
    assert (little.codec, little.copied_s > 0) == (codec, codec == "hevc")
    assert (much.codec, much.copied_s > 0) == ("hevc", True)


def test_the_edges_of_one_clip_may_differ_in_their_qp(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    source, qps = footage(SCALED, WEB), [18, 23]
    monkeypatch.setattr(Quantizers, "choose", lambda *_: qps.pop())
    made = lumas(middle_clip(source, tmp_path).data)
    assert not qps
    assert min(map(cv2.PSNR, made, lumas(source)[2:])) > 43


def test_grain_gets_a_finer_qp_also_between_bars() -> None:
    smooth, quantizers = lumas(footage(SCALED, WEB))[0], Quantizers(16, 23, 43.5)
    grainy = np.clip(smooth + np.random.default_rng(0).normal(0, 2, smooth.shape), 0, 255).astype(np.uint8)
    assert quantizers.choose(smooth) == 23
    assert quantizers.choose(np.pad(grainy, 240)) == quantizers.choose(grainy) < 19


def test_only_repairs_of_web_video_differ_from_high_quality(tmp_path: Path) -> None:
    (tmp_path / "web.mp4").write_bytes(source := footage(SCALED, WEB))
    (clip, *_), _ = curated(tmp_path / "web.mp4")
    assert plan_delivery(clip.row, None).coarsest_qp
    for fixed in (OutputFormat(quality="high"), OutputFormat(fps=16), OutputFormat(size=(64, 36))):
        assert plan_delivery(clip.row, None, fixed).coarsest_qp is None
    (tmp_path / "camera.mp4").write_bytes(footage(SCALED, "-crf 6"))
    assert coarsest_qp(bits_per_pixel(probe(tmp_path / "camera.mp4")), 640, 360) is None
    high, of_older_dataset = render(source, delivery_of(source, BOX, quality="high")), delivery_of(source, BOX)
    assert render(source, of_older_dataset) == high
    made = render(source, replace(of_older_dataset, source_bits_per_pixel=clip.row[SOURCE_BITS]))
    assert len(made) < 0.7 * len(high)
    assert psnr_db(lumas(made), lumas(source)[:, 2:]) > 43.5


def test_the_bytes_do_not_depend_on_avx512(monkeypatch: pytest.MonkeyPatch) -> None:
    source = footage(SCALED, WEB)
    deliveries = [delivery_of(source, BOX, **each) for each in ({}, {"quality": "compact"}, {"fps": 16})]
    made = [render(source, each) for each in deliveries]
    monkeypatch.setattr(encode, "_has_slow_avx512", lambda: False)
    assert [render(source, each) for each in deliveries] == made


def test_an_export_drops_the_repeats_that_the_job_has_noted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "repeats.mp4").write_bytes(footage("fps=30"))
    (clip,), _ = curated(tmp_path / "repeats.mp4", motion=True)
    data, searched = bytes(clip.data), plan_delivery(clip.row | {DISTINCT_FRAMES: None}, 0.4)
    expected = render_frames(data, searched)
    assert len(expected) == 50
    assert np.array_equal(render_frames(data, replace(searched, distinct_mask=0b111)), expected)  # an outdated note
    monkeypatch.delattr(_delivered_frames, "frame_changes")
    assert np.array_equal(render_frames(data, plan_delivery(clip.row, 0.4)), expected)


@pytest.mark.parametrize(
    ("width", "height", "rate_fps", "mbit_s", "is_web"),
    [
        *[(3840, 2160, 60, 60, False), (3840, 2160, 30, 35, False), (7680, 4320, 30, 80, False)],
        *[(1920, 1080, 60, 17, False), (1920, 1080, 240, 50, False), (1920, 1080, 30, 17, False)],
        *[(1920, 1080, 60, 9, True), (1280, 720, 30, 2.5, True), (3840, 2160, 24, 12, True)],
    ],
)
def test_a_cameras_bit_rate_is_no_web_video_at_any_size_or_rate(width, height, rate_fps, mbit_s, is_web) -> None:
    bits = mbit_s * 1e6 / (width * height * rate_fps)
    row = {"width": width, "height": height, "frames": rate_fps, "rate_fps": rate_fps, "duration_s": 1.0}
    assert bool(plan_delivery(row | {SOURCE_BITS: bits}, None).coarsest_qp) == is_web


def test_a_job_takes_the_frame_rate_into_account(tmp_path: Path) -> None:
    (tmp_path / "web.mp4").write_bytes(footage(SCALED, WEB))
    info = probe(tmp_path / "web.mp4")
    assert coarsest_qp_of(info)
    assert coarsest_qp_of(replace(info, nominal_rate=info.nominal_rate * 1000)) is None


@pytest.mark.long
def test_edges_between_bars_get_a_cheaper_search_if_the_export_crops_them(tmp_path: Path) -> None:
    def stored(filters: str, **settings) -> dict:
        (tmp_path / "web.mp4").write_bytes(footage(filters, WEB))
        (clip,), _ = curated(tmp_path / "web.mp4", mode="exact", motion=True, overlays=True, **settings)
        return clip.row | {"data": clip.data}

    barred = f"{SCALED},pad=640:480:0:60"
    cheap, whole = stored(barred, encodes_crops=True), stored(barred)
    assert len(whole["data"]) < len(cheap["data"]) < 1.5 * len(whole["data"])
    assert stored(SCALED, encodes_crops=True)["data"] == stored(SCALED)["data"]
    source, delivery = lumas(footage(barred, WEB)), plan_delivery(cheap, 0.4)
    assert delivery.is_cropped
    wanted = np.stack([delivery.box.cut(frame, (640, 480)) for frame in source])
    psnrs_db = [psnr_db(lumas(render(row["data"], delivery)), wanted) for row in (cheap, whole)]
    assert psnrs_db[0] > psnrs_db[1] - 0.3
