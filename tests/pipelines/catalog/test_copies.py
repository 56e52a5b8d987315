"""The rule `copies` keeps the best of certain copies, and nothing else is a copy."""

import json

import pytest

import clipmill
from curation.clips.correction import Footage
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_rows
from pipelines.catalog.rows.corrected_rows import JOINED
from pipelines.catalog.rows.journal import FOOTAGE, Edits
from tests.pipelines.catalog.copied import CLIPS, copied_dataset
from tests.synthetic import make_dataset

pytestmark = pytest.mark.quick
BEST = {"copies": {"keep": "best"}}


@pytest.fixture
def clips(tmp_path):
    return clipmill.open(copied_dataset(tmp_path))


def dropped(clips):
    return CLIPS.keys() - {clip.caption for clip in clips}


def test_only_certain_copies_are_dropped(clips):
    assert len(clips.filter({"near_duplicate": {"max": 0.93}})) == 1  # they all look alike
    assert dropped(clips.filter(BEST)) == {"small", "compressed"}
    assert clips.decide(BEST)["rules"]["copies"]["clips"]["dropped_alone"] == 2
    assert len(clips.where(verdict="copies worse")) == 2
    with pytest.raises(clipmill.RulesError, match="to keep all copies, leave the rule out"):
        clips.filter({"copies": {"keep": "all"}})


def test_the_best_copy_that_passes_the_other_rules_is_kept(clips):
    assert dropped(clips.filter(BEST | {"width": {"max": 320}})) == {"best", "compressed"}
    assert dropped(clips.where("caption!=best").filter(BEST)) == {"best", "small"}


def test_a_manual_choice_changes_only_its_own_clip(clips):
    clips.decide(BEST)
    clips.where("caption=best").drop()
    assert dropped(clips.decision()) == {"best", "small", "compressed"}
    clips.where("caption=best").reset(), clips.where("caption=small").keep()
    assert dropped(clips.decision()) == {"compressed"}
    worse = clips.where(verdict="copies worse")
    worse.keep()
    assert (len(worse), len(clips.decision())) == (0, 5)


def test_a_dataset_that_was_not_compared_is_refused(tmp_path):
    with pytest.raises(clipmill.RulesError, match="no clip was checked for copies"):
        clipmill.open(make_dataset(tmp_path, clips=2, media=False)).filter(BEST)


def test_copies_of_the_later_part_of_a_joined_clip_stay_dropped(tmp_path):
    dataset = Dataset(copied_dataset(tmp_path))
    rows = {row["caption_short"]: row for row in dataset.clips().to_pylist()}
    first, later = rows["another take"], rows["best"]
    frames = {row["clip_id"]: row["frames"] for row in (first, later)}
    footage = Footage(frames, 0, sum(frames.values()), 0.0, 8.0)
    values = {(FOOTAGE, first["clip_id"]): json.dumps(footage._asdict()), (FOOTAGE, later["clip_id"]): JOINED}
    Edits(dataset).commit("join", lambda: values)
    clips = clipmill.open(tmp_path)
    assert dropped(clips.filter(BEST)) == {"best", "small", "compressed"}
    assert "small" not in dropped(clips.where("caption!=another take", "caption!=compressed").filter(BEST))


def test_a_correction_and_its_undo_change_which_copy_a_saved_decision_keeps(clips):
    def saved():
        rows = read_rows(clips.dataset, "default").to_pylist()
        return {captions[row["clip_id"]] for row in rows if not row["keep"]}

    captions = {clip.clip_id: clip.caption for clip in clips}
    clips.decide(BEST, "default")
    clips.crop_clip(clips.where("caption=small")[0].clip_id, (0, 0, 0.5, 1))
    assert saved() == {"best", "compressed"}
    clips.undo_edit()
    assert saved() == {"small", "compressed"}


@pytest.mark.parametrize("mute", [{"has_audio": False}, {"has_audio": True, "silence": 1.0}])
def test_a_copy_with_audio_stays_before_a_larger_mute_one(tmp_path, monkeypatch, mute):
    for name, audio in (("best", mute), ("compressed", mute), ("small", {"has_audio": True, "silence": 0.2})):
        monkeypatch.setitem(CLIPS, name, CLIPS[name] | audio)
    assert dropped(clipmill.open(copied_dataset(tmp_path)).filter(BEST)) == {"best", "compressed"}
