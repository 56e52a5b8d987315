"""A delivery is planned from a row, and rendered with one decode and one encode into just what it says."""

import io
from dataclasses import replace
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from curation.clips import _delivered_frames
from curation.clips.clip import ClipSpan, Stretch
from curation.clips.cut import cut_clips
from curation.clips.delivery import BOX_COLUMNS, Box, Distinct, boxes, plan_delivery
from curation.clips.encode import PieceEncoder
from curation.clips.render import render, render_frames, render_pieces
from curation.video.probe import probe
from tests.curation.clips.deliveries import delivery_of
from tests.pipelines.export.cropping import SIDES, footage

pytestmark = pytest.mark.quick
ROW = {"width": 256, "height": 144, "frames": 60, "rate_fps": 30.0, "duration_s": 2.0}
BARRED = "pad=256:144:0:18:lime,fps=30"
INSIDE = Box(0, 18, 256, 108)


def decoded(data: bytes) -> np.ndarray:
    with av.open(io.BytesIO(data)) as video:
        return np.stack([frame.to_ndarray(format="rgb24") for frame in video.decode(video=0)]).astype(np.float32)


def counted(monkeypatch: pytest.MonkeyPatch, owner: Any, name: str) -> list[None]:
    calls, real = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args, **kwargs: calls.append(None) or real(*args, **kwargs))
    return calls


@given(st.integers(17, 999), st.integers(17, 999), st.lists(st.none() | st.floats(0, 1), min_size=11, max_size=11))
def test_a_box_is_the_whole_frame_or_an_even_one_inside_it(width: int, height: int, values: list[float]) -> None:
    row = ROW | dict(zip(BOX_COLUMNS, [width, height, *values], strict=True))
    delivery = plan_delivery(row, 0.4)
    box = delivery.box
    assert 0 <= box.left <= width - box.width
    assert 0 <= box.top <= height - box.height
    assert min(box.size) >= 16
    assert delivery.is_stored == (box == (0, 0, width, height))
    assert delivery.is_stored or not any(each % 2 for each in box)
    assert boxes({name: np.array([row[name]] * 2, float) for name in BOX_COLUMNS}, 0.4).tolist() == [list(box)] * 2


def test_exported_files_keep_the_names_that_a_release_gave_them() -> None:
    row = ROW | {"picture_area": 0.75, "crop_area": 0.75, "true_fps": 25.0}
    row |= {f"crop_{side}": edge for side, edge in zip(SIDES, (0, 0.125, 1, 0.875), strict=True)}
    delivery = plan_delivery(row, 0.4)
    assert (delivery.box, delivery.distinct, delivery.key) == (INSIDE, (50, 25), "afec4241")


def test_a_box_of_a_smaller_image_holds_no_pixel_of_the_bars() -> None:
    assert Box(0, 18, 256, 108).cut(np.arange(50)[:, None], (256, 144))[[0, -1], 0].tolist() == [7, 42]


@pytest.mark.parametrize("even_motion", [False, True])
def test_crop_repeats_size_rate_and_pieces_take_one_decode_and_one_encode(
    monkeypatch: pytest.MonkeyPatch, even_motion: bool
) -> None:
    data, clean = footage(BARRED), decoded(footage("scale=128:54"))
    delivery = delivery_of(data, INSIDE, size=(128, 54), fps=25, even_motion=even_motion)
    delivery = replace(delivery, distinct=Distinct(50, 25.0), pieces=(Stretch(1, 17), Stretch(20, 29)))
    decodes, encodes = counted(monkeypatch, _delivered_frames, "decode"), counted(monkeypatch, PieceEncoder, "encode")
    pieces = list(render_pieces(data, delivery))
    assert (len(decodes), len(encodes)) == (1, 17 + 29)
    shown = [np.abs(clean - frame).mean((1, 2, 3)).argmin() for piece in pieces for frame in decoded(piece)]
    assert shown == [*range(1, 18), *range(20, 49)]
    monkeypatch.setattr(_delivered_frames, "_HELD_BYTES", 1000)  # too large to wait in memory
    assert list(render_pieces(data, delivery)) == pieces


def test_frames_are_those_of_the_file_without_an_encode(monkeypatch: pytest.MonkeyPatch) -> None:
    data = footage(BARRED)
    delivery = replace(delivery_of(data, INSIDE), distinct=Distinct(50, 25.0))
    in_file, encodes = decoded(render(data, delivery)), counted(monkeypatch, PieceEncoder, "encode")
    frames = render_frames(data, delivery)
    assert np.abs(frames - in_file).mean((1, 2, 3)).max() < 3
    assert np.array_equal(render_frames(data, delivery, fps=5)[:10], frames[::5])
    assert render_frames(data, delivery, short_side_px=54).shape == (50, 54, 128, 3)
    assert not encodes


@pytest.mark.parametrize("fps", [None, 25])
def test_a_time_range_has_its_frames_and_its_audio(fps: int | None) -> None:
    data = footage("null", "-af volume=0:enable='lt(t,1)'")
    delivery = replace(delivery_of(data, fps=fps), span=Stretch(20, 15))
    made, whole = render(data, delivery), decoded(data)
    assert [np.abs(whole - frame).mean((1, 2, 3)).argmin() for frame in decoded(made)] == list(range(20, 35))
    assert (delivery.frames, delivery.duration_s) == (15, pytest.approx(0.6))
    with av.open(io.BytesIO(made)) as video:
        samples = np.concatenate([frame.to_ndarray()[0] for frame in video.decode(audio=0)])
    assert len(samples) / 44100 == pytest.approx(0.6, abs=0.03)
    assert np.argmax(np.abs(samples) > 0.05) / 44100 == pytest.approx(0.2, abs=0.03)


@pytest.mark.parametrize("tags", ["bt709:out_range=tv", "bt709:out_range=pc", "bt601:out_range=pc"])
def test_a_clip_for_a_model_has_the_same_colors_in_bt601(tags: str) -> None:
    space = "bt709" if "709" in tags else "smpte170m"
    data = footage(f"hue=s=3,scale=out_color_matrix={tags}", f"-colorspace {space} -color_range {tags[-2:]}")

    def exact(clip: bytes) -> np.ndarray:
        with av.open(io.BytesIO(clip)) as video:
            return next(video.decode(video=0)).reformat(format="yuv444p16le").to_ndarray(format="rgb48le") / 257

    made = render(data, delivery_of(data, fps=25))
    assert np.abs((exact(made) - exact(data)).mean((0, 1))).max() < 1
    assert np.abs(exact(made) - exact(data)).mean() < 2
    with av.open(io.BytesIO(made)) as video:
        frame = next(video.decode(video=0))
    assert (frame.colorspace, frame.color_range) == (6, 1)


def test_a_last_frame_that_is_held_stays_so_behind_b_frames(tmp_path: Path) -> None:
    path = tmp_path / "gap.mp4"
    path.write_bytes(footage(r"setpts=PTS+gte(N\,25)*0.3/TB", "-fps_mode vfr -g 25 -b_strategy 0 -bf 2"))
    info = probe(path)
    (clip,) = cut_clips(info, [ClipSpan(int(info.pts[0]), int(info.pts[25]), 0, 25, shot=0)])
    delivery = delivery_of(clip.data, (0, 0, 128, 64))
    assert delivery.rate_fps < 20
    with av.open(io.BytesIO(render(clip.data, delivery))) as video:
        assert video.streams.video[0].average_rate == pytest.approx(delivery.rate_fps)
