"""A clip loses little to its size, and is cropped around its faces; a folder that exists keeps its own."""

import json
import math
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from curation.clips.delivery import Box
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.queries.cache import open_catalog
from pipelines.choices import corrections
from pipelines.export import sizes
from pipelines.export.sizes import Shape, Sizing
from pipelines.trainers.formats.all import TRAINERS
from pipelines.trainers.run import Order, export_for, preview
from tests.pipelines.decisions import decide
from tests.sweeps import with_long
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


@pytest.fixture(scope="module")
def dozen(tmp_path_factory: pytest.TempPathFactory) -> Dataset:
    return dataset_of(tmp_path_factory.mktemp("dozen"), DOZEN)


def planned(dataset: Dataset, folder: Path | None = None, decision: str = "all", **asked: Any) -> dict[Any, sizes.Size]:
    plan = preview(dataset, Order("musubi-tuner", decision, **asked), folder)
    return {(clip.row["width"], clip.row["height"]): clip.size for clip in plan.clips}


def with_record(dataset: Dataset, folder: Path, decision: str, **asked: Any) -> None:
    """Write the record of an export; the clips have no media, so it is stopped before them."""

    def stop(*_: int) -> None:
        raise InterruptedError

    with pytest.raises(InterruptedError):
        export_for(dataset, Order("musubi-tuner", decision, **asked), folder, stop)


def lost(clip: sizes.Size, size: sizes.Size) -> float:
    """The fraction of the pixels that the renderer leaves out."""
    return 1 - math.prod(Box(0, 0, *clip).middle(size).size) / math.prod(clip)


@pytest.mark.parametrize("trainer", with_long([name for name in TRAINERS if name != "folder"], "diffusion-pipe"))
def test_no_clip_of_a_dozen_mixed_videos_loses_over_a_tenth(dozen: Dataset, trainer: str) -> None:
    plan = preview(dozen, Order(trainer, "all"))
    assert len(plan.clips) == 11
    assert max(lost((clip.row["width"], clip.row["height"]), clip.size) for clip in plan.clips) <= 0.1
    assert plan.reasons()["tiny: a side is under 240 pixels"][0] == 1


def test_a_smaller_video_does_not_take_the_asked_size_from_the_others() -> None:
    clips = {"small": (Shape((768, 432)), 1000), "large": (Shape((854, 480)), 100)}
    assert Sizing((832, 480)).assign(clips, 16) == {"small": (768, 432), "large": (832, 480)}


def test_clips_share_more_where_the_trainer_needs_full_buckets() -> None:
    shapes = [(1920, 1080), (1920, 1036), (1920, 1000), (1728, 1080), (720, 404)]
    clips = {str(shape): (Shape(shape), 1000 if shape == shapes[0] else 100) for shape in shapes}
    close, full = (set(Sizing((832, 480), full_buckets=each).assign(clips, 16).values()) for each in (False, True))
    assert len(full) < len(close) < len(shapes)


def test_fewer_sizes_say_what_they_cost(dozen: Dataset) -> None:
    usual, plan = planned(dozen), preview(dozen, Order("musubi-tuner", "all", max_sizes=4))
    crops = [lost((clip.row["width"], clip.row["height"]), clip.size) for clip in plan.clips]
    (note,) = [note for note in plan.notes if note.endswith("(--max-sizes 4)")]
    assert len({clip.size for clip in plan.clips}) == 4
    assert f"from {len(set(usual.values()))} to 4" in note
    assert f"up to {100 * max(crops):.0f} % of the image is cut off {sum(each > 0.1 for each in crops)} clips" in note
    assert any("--max-sizes 4" in note for note in preview(dozen, Order("diffusion-pipe", "all")).notes)


@settings(deadline=None, max_examples=60)
@given(
    st.lists(st.tuples(st.integers(240, 2000), st.integers(240, 2000)), min_size=1, max_size=12),
    st.sampled_from([16, 32, 64]),
    st.booleans(),
    st.sampled_from([None, None, None, 4]),
)
def test_no_clip_is_enlarged_or_loses_more_than_its_limit(
    shapes: list[sizes.Size], step: int, full_buckets: bool, most: int | None
) -> None:
    clips = {str(number): (Shape(shape), 100) for number, shape in enumerate(shapes)}
    chosen = Sizing((832, 480), most=most, full_buckets=full_buckets).assign(clips, step)
    placed = {name: size for name, size in chosen.items() if not isinstance(size, str)}
    assert len(set(placed.values())) <= most if most else len(placed) == len(clips)
    for name, (width, height) in placed.items():
        clip = clips[name][0].size
        assert width <= clip[0]
        assert height <= clip[1]
        assert width % step == height % step == 0
        assert width * height <= 832 * 480
        assert lost((clip[0] // 2 * 2, clip[1] // 2 * 2), (width, height)) <= (0.46 if most else 0.1)


@settings(deadline=None, max_examples=60)
@given(st.tuples(st.integers(50, 960), st.integers(50, 540)), st.booleans())
def test_a_manual_crop_loses_only_what_rounding_needs(halves: sizes.Size, full_buckets: bool) -> None:
    crop = 2 * halves[0], 2 * halves[1]
    clips = {str(shape): (Shape(shape), 1000) for shape in DOZEN} | {"manual": (Shape(crop, is_manual=True), 50)}
    size = Sizing((832, 480), full_buckets=full_buckets).assign(clips, 16)["manual"]
    assert not isinstance(size, str)
    assert lost(crop, size) * min(size) <= 16


def test_a_clip_that_is_cropped_after_its_export_gets_a_new_size(tmp_path: Path) -> None:
    dataset, out = dataset_of(tmp_path / "data", [(1920, 1080)] * 2), tmp_path / "out"
    with_record(dataset, out, "all")
    clip_id = preview(dataset, Order("musubi-tuner", "all")).clips[0].row["clip_id"]
    corrections.crop(open_catalog(dataset), clip_id, (0, 0, 0.5625, 1))
    assert planned(dataset, out) == {(1920, 1080): (832, 480), (1080, 1080): (624, 624)}


def test_a_folder_with_four_shared_sizes_keeps_them_and_says_what_they_cost(dozen: Dataset, tmp_path: Path) -> None:
    with_record(dozen, tmp_path, "all", max_sizes=4)
    record = json.loads((tmp_path / ".clipmill.json").read_text()) | {"sizing": "832x480"}
    del record["lengths"]
    (tmp_path / ".clipmill.json").write_text(json.dumps(record))
    assert planned(dozen, tmp_path) == planned(dozen, max_sizes=4)
    assert "export to a new one" in " ".join(preview(dozen, Order("musubi-tuner", "all"), tmp_path).notes)


def test_a_folder_remembers_its_number_of_sizes(dozen: Dataset, tmp_path: Path) -> None:
    with_record(dozen, tmp_path, "all", max_sizes=4)
    assert planned(dozen, tmp_path) == planned(dozen, max_sizes=4) != planned(dozen)
    assert planned(dozen, tmp_path, max_sizes=0) == planned(dozen)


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
        ({"exact_size": (640, 352), "max_sizes": 2}, "does not go with --exact-size"),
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


def test_the_folder_of_an_earlier_release_keeps_its_files_and_plans_only_new_clips(tmp_path: Path) -> None:
    """Today's planner would move the crop to the face, and give both clips 832x480."""
    face = {"face_left": 0.0, "face_top": 0.2, "face_right": 0.1, "face_bottom": 0.5}
    dataset, out = dataset_of(tmp_path / "data", [(1920, 1080), (1920, 1036), (720, 1280)], columns=face), tmp_path
    ids = {row["height"]: row["clip_id"] for row in dataset.clips().to_pylist()}
    names = {f"816x480x45/{ids[1080]}-0002", f"848x464x45/{ids[1036]}-0000"}
    files = {name: {"dataset": str(dataset)} for name in names}
    (out / ".clipmill.json").write_text(json.dumps({"trainer": "musubi-tuner", "model": "wan", "files": files}))
    for _ in range(2):
        plan = preview(dataset, Order("musubi-tuner", "all"), out)
        (new,) = {name for clip in plan.clips for name in clip.names} ^ names
        assert new.startswith(f"480x832x45/{ids[1280]}")
        assert any("2 clips keep the size and the pieces" in note for note in plan.notes)
        with_record(dataset, out, "all")
    assert max(map(math.prod, planned(dataset, out, size=(416, 240)).values())) <= 416 * 240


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
