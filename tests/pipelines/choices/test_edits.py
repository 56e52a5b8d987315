"""Caption edits, tags and manual choices: stored safely, and delivered wherever captions go."""

import json
import subprocess
import sys
import tarfile
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pyarrow.parquet as pq
import pytest

import clipmill
from curation.dataset.column_reader import SchemaError
from curation.dataset.made_from import made_from
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.rows.journal import CAPTION, TAG, Edits, forget
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.choices import manual_edits
from pipelines.export.shards.write import export
from pipelines.search.find import Finder, Question
from pipelines.trainers.run import Order, export_for
from tests.model.data.small_dataset import small_dataset
from tests.pipelines.decisions import decide
from tests.synthetic import exchange_scores, make_dataset


def captioned(i: int, row: dict[str, Any]) -> None:
    row.update(caption_short=f"A {'cat' if i % 2 else 'horse'} number {i}.", caption_long="Some animal, at length.")
    row.update(caption_source=row["caption_short"])


@pytest.fixture
def dataset(tmp_path: Path) -> Dataset:
    root = make_dataset(tmp_path / "videos", clips=6, change=captioned)
    decide(str(root), {}, "default")
    return Dataset(root)


def originals(dataset: Dataset) -> dict[str, str | None]:
    return {row["clip_id"]: manual_edits.original(row) for row in dataset.clips().to_pylist()}


def edited(dataset: Dataset) -> dict[str, str]:
    return dict(zip(*Edits(dataset).refresh().captions().to_pydict().values(), strict=True))


def members(dataset: Dataset) -> dict[str, bytes]:
    export(dataset, "default")
    with tarfile.open(dataset.storage.path("shards/default/000000.tar")) as tar:
        return {each.name: tar.extractfile(each).read() for each in tar}


@pytest.mark.long
def test_an_edit_reaches_shards_exports_and_search_and_undo_restores_them(dataset: Dataset, tmp_path: Path) -> None:
    before, stored = members(dataset), originals(dataset)
    first, second = list(stored)[:2]
    export_for(dataset, Order("folder"), str(tmp_path / "set"))
    manual_edits.set_texts(Edits(dataset), CAPTION, {first: " A zebra. "}, stored)
    exchange_scores(dataset.storage.local())  # rewrites clips/, as rescoring does
    after = members(dataset)
    assert (after[f"{first}.txt"], after[f"{second}.txt"].decode()) == (b"A zebra.", stored[second])
    meta = json.loads(after[f"{first}.json"])
    assert (meta["caption_edited"], meta["caption_short"]) == ("A zebra.", stored[first])
    for kind in (None, "long"):
        export_for(dataset, Order("folder", caption=kind), str(tmp_path / "set"))
        assert next((tmp_path / "set").rglob(f"{first}.txt")).read_text().strip() == "A zebra."
    scores = Snapshot(dataset)
    finder = Finder(dataset, scores)
    assert [row["clip_id"] for row in scores.rows(finder.find(Question("zebra"), 9).places)] == [first]
    assert len(finder.find(Question("animal"), 9).places) == 5
    assert manual_edits.undo(Edits(dataset)) == "undone: edit caption (1 clip)"
    assert finder.find(Question("zebra"), 9).places == []
    assert members(dataset)[f"{first}.txt"] == before[f"{first}.txt"]


@pytest.mark.parametrize("indexed", [True, False])
def test_the_bundled_trainer_draws_only_the_edit(tmp_path: Path, indexed: bool) -> None:
    def true_length(i: int, row: dict[str, Any]) -> None:
        captioned(i, row)
        row.update(frames=6, rate_fps=12.0, duration_s=0.5)

    dataset = Dataset(make_dataset(tmp_path / "videos", clips=2, change=true_length))
    decide(dataset, {}, "default")
    first, second = stored = originals(dataset)
    manual_edits.set_texts(Edits(dataset), CAPTION, {first: "A zebra."}, stored)
    export(dataset, "default")
    shards = dataset.storage.local("shards/default")
    for index in () if indexed else list(shards.glob("*index*")):
        index.unlink()
    samples = small_dataset(shards, batch=2, caption_weights={"short": 1.0}, rates_fps=(12.0, 12.0))
    drawn = [samples[step, place] for step in range(3) for place in range(2)]
    assert {(each.key, each.caption) for each in drawn} == {(first, "A zebra."), (second, stored[second])}


def test_replace_builds_on_edits_and_undo_spares_later_ones(dataset: Dataset) -> None:
    edits, stored = Edits(dataset), originals(dataset)
    cats = [key for key, text in stored.items() if "cat" in text]
    change = manual_edits.Replacement("CAT", r"d\og", ignore_case=True).apply(edits, stored)
    assert change.clips == 3
    manual_edits.Replacement(r"number (\d)", r"no. \1", regex=True).apply(edits, {cats[0]: stored[cats[0]]})
    twice = stored[cats[0]].replace("cat number", r"d\og no.")
    assert edited(dataset)[cats[0]] == twice
    assert manual_edits.undo(edits, change.number).endswith("(2 clips); left alone, because changed again since: 1")
    assert edited(dataset) == {cats[0]: twice}
    manual_edits.undo(edits)
    assert edited(dataset) == {cats[0]: stored[cats[0]].replace("cat", r"d\og")}


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [("(", "", "cannot replace"), ("a", r"\9", "cannot replace"), ("", "x", "which text"), (".*", "", "without a")],
)
def test_a_bad_replacement_changes_nothing(dataset: Dataset, old: str, new: str, said: str) -> None:
    with pytest.raises(DatasetError, match=said):
        manual_edits.Replacement(old, new, regex=True).apply(Edits(dataset), originals(dataset))
    assert edited(dataset) == {}


def test_an_edit_of_a_caption_that_has_changed_is_refused(dataset: Dataset) -> None:
    stored = originals(dataset)
    clip_id = next(iter(stored))
    late = Edits(dataset).refresh()
    manual_edits.set_texts(Edits(dataset), CAPTION, {clip_id: "Mine."}, stored, seen=stored[clip_id])
    with pytest.raises(manual_edits.Conflict) as refused:
        manual_edits.set_texts(late, CAPTION, {clip_id: "Yours."}, stored, seen=stored[clip_id])
    assert refused.value.caption == edited(dataset)[clip_id] == "Mine."


WRITER = """
import sys
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.journal import Edits
edits = Edits(Dataset(sys.argv[1]))
print(flush=True), input()
for _ in range(25):
    edits.commit("append", lambda: {("caption", "a"): (edits.value("caption", "a") or "") + sys.argv[2]})
"""


def test_two_processes_lose_no_change(dataset: Dataset) -> None:
    pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    writers = [subprocess.Popen([sys.executable, "-c", WRITER, str(dataset), mark], **pipes) for mark in "xy"]
    for writer in writers:
        writer.stdout.readline()
    for writer in writers:
        writer.stdin.write(b"\n")
        writer.stdin.flush()
    for writer in writers:
        writer.communicate()
    assert sorted(edited(dataset)["a"]) == ["x"] * 25 + ["y"] * 25


def test_rules_name_tags(dataset: Dataset) -> None:
    ids = list(originals(dataset))
    manual_edits.set_tag(Edits(dataset), ids[:2], "blurry")
    assert decide(dataset, {"found": {"not_in": ["blurry"]}}, "sharp")["clips"]["kept"] == 4
    manual_edits.set_tag(Edits(dataset), ids, "blurry", on=False)
    assert decide(dataset, {"found": {"not_in": ["blurry"]}}, "sharp")["clips"]["kept"] == 6
    with pytest.raises(DatasetError, match="cannot name a tag"):
        manual_edits.set_tag(Edits(dataset), ids, "a/b")


def test_manual_choices_add_up_and_keep_the_rules(dataset: Dataset) -> None:
    ids, scores = list(originals(dataset)), Snapshot(dataset)
    decide(dataset, {"height": {"min": 720}}, "default")
    manual_edits.choose(dataset, scores, "default", dict.fromkeys(ids[:3], "keep"))
    chosen = manual_edits.choose(dataset, scores, "default", {ids[0]: "drop", ids[1]: "", ids[3]: "keep"})
    assert (chosen.before, chosen.warning) == ({ids[0]: "keep", ids[1]: "keep", ids[3]: ""}, "")
    assert read_decision(dataset, "default")["clips"]["kept"] == 2
    with pytest.raises(DatasetError, match="no decision called 'defualt'"):
        manual_edits.choose(dataset, scores, "defualt", {ids[0]: "drop"})


def test_forget_erases_a_clip_from_the_history_and_damage_is_named(dataset: Dataset) -> None:
    edits, stored = Edits(dataset), originals(dataset)
    gone, other = list(stored)[:2]
    manual_edits.set_texts(edits, CAPTION, {gone: "Secret.", other: "Stays."}, stored)
    manual_edits.set_texts(edits, CAPTION, {gone: "Newer."}, stored)
    forget(dataset, [gone])
    assert edits.refresh().captions().to_pylist() == [{"clip_id": other, "caption_edited": "Stays."}]
    assert "Secret" not in str([dataset.read_table(f"edits/0000000{n}.parquet").to_pylist() for n in (1, 2)])
    dataset.storage.write("edits/00000002.parquet", b"torn")
    with pytest.raises(SchemaError, match=r"edits/00000002\.parquet is damaged"):
        export(dataset, "default")


def test_many_edits_take_few_files_and_each_stays_a_change(dataset: Dataset, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pipelines.catalog.rows.journal._SMALL_FILES", 3)
    edits, reader, folder = Edits(dataset), Edits(dataset), dataset.storage.local("edits")
    gone, other = list(originals(dataset))[:2]
    written: dict[Path, bytes] = {}
    for number in range(1, 11):
        text = f"Secret {number}" if number % 2 else f"Text {number}"
        edits.commit(text, partial(dict, {(CAPTION, gone if number % 2 else other): text}))
        assert reader.refresh().changes == edits.changes
        written |= {file: file.read_bytes() for file in folder.iterdir()}
    assert [file.name for file in folder.iterdir()] == ["00000010.parquet"]
    state = made_from(dataset.storage, "default")
    for number in range(4):
        edits.commit("tag", partial(dict, {(f"{TAG}{number}", other): "yes"}))
    assert (len(list(folder.iterdir())), made_from(dataset.storage, "default")) == (2, state)
    for file in sorted(written)[2::2]:  # as if their deletion had been interrupted
        file.write_bytes(written[file])
    opened = Edits(dataset).refresh()
    assert (opened.changes, opened.current()) == (edits.changes, edits.current())
    assert opened.inverse(10) == {(CAPTION, other): "Text 8"}
    forget(dataset, [gone])
    assert [change.number for change in reader.refresh().changes] == list(range(1, 15))
    assert reader.values(CAPTION) == [{other: "Text 10"}]
    for table in map(pq.read_table, folder.iterdir()):
        assert "Secret" not in str([table.to_pylist(), table.schema.metadata])


@pytest.mark.parametrize("stale", [{}, {"00000001.parquet": ()}])
def test_a_reader_sees_every_edit_while_files_are_joined(dataset: Dataset, stale: dict[str, Any]) -> None:
    for text in ("One.", "Two."):
        Edits(dataset).commit("caption", partial(dict, {(CAPTION, "clip"): text}))
    listing = dataset.storage.stamps("edits")
    with patch.object(dataset.storage, "stamps", side_effect=[stale, listing | {"00000000.parquet": ()}, listing]):
        assert Edits(dataset).refresh().value(CAPTION, "clip") == "Two."


@pytest.mark.parametrize("whole_videos", [False, True])
def test_a_drop_in_the_jobs_decision_reaches_the_saved_tier(dataset: Dataset, whole_videos: bool) -> None:
    def kept(name: str) -> set[str]:
        return {clip.clip_id for clip in clipmill.open(str(dataset), name)}

    clips, everything = clipmill.open(str(dataset)), kept("default")
    for name in ("finetune", "other"):
        clips.decide({}, name)
    clips[:1].drop(whole_videos=whole_videos)
    assert kept("finetune") == kept("default") < kept("other")
    clips[:1].reset(whole_videos=whole_videos)
    assert kept("finetune") == everything

    clips[:1].drop("finetune")
    clips[:1].keep(whole_videos=whole_videos)
    assert kept("finetune") < kept("default") == everything
