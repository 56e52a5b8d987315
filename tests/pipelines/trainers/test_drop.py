"""Dropping a piece takes its footage out of every later export, and leaves the other pieces as long as they were."""

from pathlib import Path

import pytest

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.queries.cache import open_catalog
from pipelines.choices import corrections
from pipelines.trainers.drop import drop_piece, restore_piece
from pipelines.trainers.plan import ExportPlan, Planned
from pipelines.trainers.run import Order, preview
from tests.pipelines.export.long_clips import long_dataset

ORDER = Order("musubi-tuner", lengths=(33, 81))


def longest(plan: ExportPlan) -> Planned:
    return max(plan.clips, key=lambda clip: clip.row["duration_s"])


def times(plan: ExportPlan, source: str) -> list[tuple[float, int]]:
    """Each piece's start in this video, and its frames."""
    clips = [clip for clip in plan.clips if clip.row["source_uri"] == source]
    return sorted((clip.row["start_s"] + each.start / 16, each.frames) for clip in clips for each in clip.stretches)


@pytest.mark.parametrize(
    ("fps", "number", "trim_s"),
    [
        (25, 0, 0),
        pytest.param(10, 1, 0, marks=pytest.mark.long),
        (30, 2, 0),
        pytest.param(25, 1, 0.36, marks=pytest.mark.long),
    ],
)
def test_only_the_dropped_piece_goes_and_undo_brings_it_back(
    tmp_path: Path, fps: int, number: int, trim_s: float
) -> None:
    dataset = Dataset(long_dataset(tmp_path, fps))
    if trim_s:
        corrections.trim(open_catalog(dataset), longest(preview(dataset, ORDER)).row["clip_id"], trim_s)
    plan = preview(dataset, ORDER)
    clip = longest(plan)
    expected = times(plan, clip.row["source_uri"])
    assert [frames for _, frames in expected] == [81, 81, 33]
    del expected[number]

    dropped = drop_piece(dataset, "default", clip, plan.model, number)
    after = times(preview(dataset, ORDER), clip.row["source_uri"])
    assert [frames for _, frames in after] == [frames for _, frames in expected]
    assert [start_s for start_s, _ in after] == pytest.approx([start_s for start_s, _ in expected], abs=0.15)

    restore_piece(dataset, "default", dropped)
    assert [each.files for each in preview(dataset, ORDER).clips] == [each.files for each in plan.clips]


def test_a_clip_of_one_piece_is_dropped_without_a_split(tmp_path: Path) -> None:
    dataset = Dataset(long_dataset(tmp_path))
    plan = preview(dataset, ORDER)
    (clip,) = [each for each in plan.clips if len(each.files) == 1]
    assert drop_piece(dataset, "default", clip, plan.model, 0).splits == []
    assert [each.files for each in preview(dataset, ORDER).clips] == [longest(plan).files]
