"""Decisions and statistics as tasks of a real Ray."""

import shutil
from pathlib import Path
from unittest.mock import patch

import pytest

from pipelines.api.clips import clips_of
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.parts import ClipPart
from pipelines.report.page import write_report
from pipelines.search import concept
from pipelines.search import concept_columns as concepts
from tests.pipelines.catalog.awkward import RULES, awkward_dataset
from tests.pipelines.catalog.test_parted_scores import in_parts, saved
from tests.pipelines.catalog.topics import topic_job
from tests.pipelines.many_files import in_files
from workers.tasks import using

pytestmark = [pytest.mark.xdist_group("ray"), pytest.mark.usefixtures("ray_cluster")]


@pytest.mark.long
def test_ray_tasks_give_what_one_piece_gives_and_the_driver_reads_no_score(tmp_path: Path) -> None:
    whole, rules = tmp_path / "whole", {name: forms[-1] for name, forms in RULES.items()}
    ids = awkward_dataset(whole, 5, media=True)
    clips_of(whole).crop_clip(ids[0], (0.0, 0.0, 0.5, 1.0))
    parted = shutil.copytree(whole, tmp_path / "parted")
    clips_of(whole).decide(rules)
    expected = saved(whole)
    with in_parts(), using(lambda: 2), patch.object(ClipPart, "read", autospec=True, side_effect=ClipPart.read) as read:
        clips_of(parted).decide(rules)
        assert not any("motion_coarse" in call.args[1] for call in read.call_args_list)
        assert saved(parted) == expected
        assert "data:image/jpeg" in Path(write_report(str(parted), "default")).read_text()


@pytest.mark.long
def test_ray_tasks_score_a_concept(tmp_path: Path) -> None:
    root = in_files(topic_job(tmp_path / "topics"), 30)
    clips, dataset = clips_of(root), Dataset(root)
    cars = {clip.clip_id for clip in clips.where("caption~cars")}
    concept.define(dataset, "car", concept.Definition(clips={min(cars): True}))
    with using(lambda: 2), patch.object(concepts, "stage_file", None):  # in this process alone
        concept.apply(dataset, "car")
    assert {clip.clip_id for clip in clips.filter({"car": {"min": 0.5}})} == cars
