"""Where choices meet, what is refused, and overlapping spans: what the sequences do not look at."""

import shutil

import pyarrow as pa
import pytest

import clipmill
from pipelines.catalog.dataset import Dataset
from pipelines.changes.join import join
from pipelines.changes.merging._choices import PartChoices
from pipelines.changes.merging.merge import Options, merge
from pipelines.choices.footage.rule import PlacedClip, Span, VideoChoices
from pipelines.export.shards.write import export
from tests.pipelines.changes.test_merge_datasets import dataset, ids, merged


def clip(name, start, end):
    return PlacedClip(name, Span(start, end))


def test_overlapping_clips_can_differ_and_keep_that_under_new_ids():
    chosen, outer, inner = VideoChoices(), clip("outer", 0, 40), clip("inner", 10, 20)
    chosen.take_in("decision:default", {outer: None, inner: "drop"})
    chosen.take_in("caption", {outer: "all of it", inner: "a moment"})
    again = [clip("new", 0, 40), clip("newer", 10, 20), clip("other", 19, 39)]
    assert [chosen.value("decision:default", each) for each in again] == [None, "drop", "drop"]
    assert [chosen.value("caption", each) for each in again] == ["all of it", "a moment", "all of it"]


def test_a_drop_in_one_part_holds_for_the_overlapping_clip_of_another():
    dropping, keeping = VideoChoices(), VideoChoices()
    dropping.take_in("decision:default", {clip("a", 0, 20): "drop"})
    keeping.take_in("decision:default", {clip("b", 19, 40): "keep"})
    assert VideoChoices(parts=[keeping, dropping]).value("decision:default", clip("b", 19, 40)) == "drop"


@pytest.fixture
def part(tmp_path):
    made = dataset(tmp_path / "a", 1)
    clipmill.open(str(made)).decide({})
    return made


def one(of, clip_id):
    return clipmill.open(str(of)).where(f"clip_id={clip_id}")


def test_a_new_drop_in_a_part_wins_and_a_column_of_both_is_named(part):
    first = ids(part)[0]
    join(part, pa.table({"clip_id": [first], "stars": [1]}))
    whole, _ = merged([part])
    one(whole, first).keep()
    join(whole, pa.table({"clip_id": [first], "stars": [5]}))
    one(part, first).drop()
    column, drop = merged([part])[1]
    assert column.endswith("whose values are kept: stars")
    assert f"dropped in a part, which wins over what {whole} had: the choice of clip {first}" in drop
    assert (len(one(whole, first).decision()), one(whole, first)[0].stars) == (0, 5)


def test_an_interrupted_merge_exports_nothing_that_a_part_has_dropped(part, monkeypatch):
    whole, _ = merged([part])
    one(part, ids(part)[0]).drop()
    with monkeypatch.context() as patched:
        patched.setattr(PartChoices, "follow", lambda _: pytest.exit("killed"))
        with pytest.raises(pytest.exit.Exception):
            merged([part])
    for refused in (lambda: export(whole, "default"), lambda: clipmill.open(str(whole)).decide({})):
        with pytest.raises(clipmill.DatasetError, match="`clipmill merge` is running or did not finish"):
            refused()


@pytest.mark.long
def test_prune_spares_what_a_merged_dataset_keeps_and_a_copy_of_the_part_leaves_that_alone(part, tmp_path):
    spared, pruned, *_ = ids(part)
    clipmill.open(str(part))[:2].drop()
    whole, _ = merged([part])
    one(whole, spared).keep()
    copy = shutil.copytree(str(part), tmp_path / "copy")
    assert clipmill.prune(copy, "default", dry_run=True).clips == 2
    assert not clipmill.remove(copy, spared, dry_run=True).merged
    away = (tmp_path / "all").rename(tmp_path / "away")
    with pytest.raises(clipmill.DatasetError, match=r"may keep these clips, but is not found.*delete .*/dependents/"):
        clipmill.prune(str(part), "default")
    away.rename(tmp_path / "all")
    done = clipmill.prune(str(part), "default")
    assert (done.clips, done.merged) == (1, {str(whole): 1})
    assert [each.clip_id for each in clipmill.open(str(whole)) if each.media_file == "pruned"] == [pruned]
    assert all(each.read_bytes() for each in clipmill.open(str(whole)).decision())
    with pytest.warns(UserWarning, match="has deleted the video of 1 of these clips"):
        one(whole, pruned).keep()
    assert not Dataset(str(part)).storage.exists("media/part-00000.tar")


@pytest.mark.long
def test_a_part_that_is_renamed_in_a_copy_of_the_folder_does_not_bring_in_its_original(tmp_path):
    original, copy = tmp_path / "original", tmp_path / "copy"
    merge([str(dataset(original / "a", 1))], str(original / "all"), Options())
    shutil.copytree(original, copy)
    renamed = (copy / "a").rename(copy / "renamed")
    again = merge([str(renamed)], str(copy / "all"), Options())
    assert [part.relative for part in again.parts.parts] == ["../renamed"]
    assert len(list(original.glob("a/dependents/*"))) == 1
