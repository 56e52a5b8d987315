"""A new export has a few sizes, cropped around the faces; a folder that exists keeps its own."""

import json
import math
from collections import Counter
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decide import DatasetError, decide
from pipelines.export.trainers import sizes
from pipelines.export.trainers._shared_sizes import Sizing
from pipelines.export.trainers.run import Order, export_for, preview
from tests.synthetic import Row, make_dataset, mp4

DOZEN = [
    *[(1920, 1080), (1920, 1080), (1280, 720), (1280, 536), (854, 480), (640, 480), (640, 360), (568, 320)],
    *[(1080, 1920), (720, 1280), (720, 720), (176, 144)],
]


def dataset_of(root: Path, shapes: list[sizes.Size], **more: Any) -> Dataset:
    """Clips of 3 s at 12 fps; `all` keeps them, `first` all but the last."""

    def change(i: int, row: Row) -> None:
        row |= {"frames": 36, "rate_fps": 12.0, "duration_s": 3.0, "width": shapes[i][0], "height": shapes[i][1]}
        row |= {"caption_merged": f"clip {i}", "motion_coarse": float(i)} | more.get("columns", {})

    made = make_dataset(root, clips=len(shapes), change=change, films=more.get("films", ()), media="films" in more)
    decide(str(made), {}, "all")
    decide(str(made), {"motion.coarse": {"max": len(shapes) - 1.5}}, "first")
    return Dataset(made)


def planned(dataset: Dataset, folder: Path | None = None, decision: str = "all", **asked: Any) -> dict[Any, sizes.Size]:
    plan = preview(dataset, Order("musubi-tuner", decision, **asked), folder)
    return {(clip.row["width"], clip.row["height"]): clip.size for clip in plan.clips}


def with_record(dataset: Dataset, folder: Path, decision: str, **asked: Any) -> None:
    """Write the record of an export; the clips have no media, so it is stopped before them."""

    def stop(*_: int) -> None:
        raise InterruptedError

    with pytest.raises(InterruptedError):
        export_for(dataset, Order("musubi-tuner", decision, **asked), folder, stop)


def test_a_dozen_mixed_videos_share_at_most_four_sizes_and_the_tiny_one_is_left_out(tmp_path: Path) -> None:
    plan = preview(dataset_of(tmp_path, DOZEN), Order("musubi-tuner", "all"))
    chosen = {(clip.row["width"], clip.row["height"]): clip.size for clip in plan.clips}
    assert len(plan.clips) == 11
    assert len(set(chosen.values())) <= 4
    assert chosen[1920, 1080] == chosen[1280, 720] == chosen[854, 480]
    assert chosen[1080, 1920] == (480, 832)
    assert plan.reasons()["tiny: a side is under 240 pixels"][0] == 1


@settings(deadline=None, max_examples=30)
@given(st.lists(st.tuples(st.integers(8, 2000), st.integers(8, 2000)), min_size=1, max_size=12))
def test_no_clip_is_enlarged_or_loses_half_and_a_second_export_agrees(shapes: list[sizes.Size]) -> None:
    clips = {str(number): (shape, 100) for number, shape in enumerate(shapes)}
    chosen = Sizing((832, 480)).assign(clips, 32)
    placed = {name: size for name, size in chosen.items() if not isinstance(size, str)}
    assert len(set(placed.values())) <= 4
    for name, (width, height) in placed.items():
        clip = clips[name][0]
        assert width <= clip[0]
        assert height <= clip[1]
        assert width % 32 == height % 32 == 0
        assert width * height <= 832 * 480
        assert abs(math.log(width / height * clip[1] / clip[0])) < math.log(2)
    assert placed.items() <= Sizing((832, 480), placed=placed).assign(clips, 32).items()


def test_an_exact_size_crops_every_shape_and_leaves_out_smaller_clips(tmp_path: Path) -> None:
    dataset = dataset_of(tmp_path / "data", DOZEN)
    plan = preview(dataset, Order("musubi-tuner", "all", exact_size=(640, 480)))
    assert {clip.size for clip in plan.clips} == {(640, 480)}
    assert plan.reasons()["smaller than 640x480"][0] == 3
    with_record(dataset, tmp_path / "out", "all", exact_size=(640, 480))
    assert set(planned(dataset, tmp_path / "out").values()) == {(640, 480)}


@pytest.mark.parametrize(
    ("asked", "said"),
    [
        ({"exact_size": (640, 360)}, "multiples of 16 for wan: try 640x352"),
        ({"exact_size": (640, 352), "size": (640, 352)}, "not both"),
        ({"exact_size": (3840, 2160)}, "all 12 clips are left out: smaller than 3840x2160"),
    ],
)
def test_an_exact_size_that_cannot_be_is_refused(tmp_path: Path, asked: dict[str, Any], said: str) -> None:
    with pytest.raises(DatasetError, match=said):
        planned(dataset_of(tmp_path, DOZEN), **asked)


def test_clips_stay_in_their_buckets_when_a_folder_grows(tmp_path: Path) -> None:
    dataset, out = dataset_of(tmp_path / "data", [(854, 480), (800, 450), (720, 1280)]), tmp_path / "out"
    first = planned(dataset, decision="first")
    with_record(dataset, out, "first")
    assert planned(dataset, out) == first | {(720, 1280): (480, 832)}
    assert max(map(math.prod, planned(dataset, out, size=(416, 240)).values())) <= 416 * 240


def test_the_folder_of_an_earlier_release_keeps_a_size_for_each_shape(tmp_path: Path) -> None:
    dataset, out = dataset_of(tmp_path / "data", DOZEN), tmp_path / "out"
    before = sizes.choose(Counter(DOZEN), 832 * 480, 16)
    files = {f"{width}x{height}x45/other-0001": {"dataset": "other"} for width, height in before.values()}
    out.mkdir()
    (out / ".clipmill.json").write_text(json.dumps({"trainer": "musubi-tuner", "model": "wan", "files": files}))
    assert len(set(before.values())) > 4
    for _ in range(2):
        assert planned(dataset, out) == before
        with_record(dataset, out, "all")


@pytest.mark.parametrize(("face", "shows_bar"), [((0.0, 0.2, 0.1, 0.5), True), ((None,) * 4, False)])
def test_the_crop_follows_the_faces(tmp_path: Path, face: tuple[float | None, ...], shows_bar: bool) -> None:
    """The first frame has a white bar at its left edge."""
    columns = dict(zip(("face_left", "face_top", "face_right", "face_bottom"), face, strict=True))
    films = [mp4((0, 0, 0), frames=36, size=(128, 64))]
    dataset = dataset_of(tmp_path / "data", [(128, 64)], films=films, columns=columns)
    export_for(dataset, Order("musubi-tuner", "all", exact_size=(64, 64)), tmp_path / "out")
    (path,) = (tmp_path / "out").glob("64x64x45/*.mp4")
    with av.open(path) as video:
        first = next(video.decode(video=0)).to_ndarray(format="gray")
    assert (np.max(first[:, :16]) > 200) == shows_bar
