"""People work in an export's folder: their captions and deletions outlast the next export."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from pipelines.catalog.dataset import Dataset
from pipelines.trainers import write
from pipelines.trainers.plan import DELETED
from pipelines.trainers.run import Order, export_for, preview
from tests.pipelines.decisions import decide
from tests.synthetic import Row, make_dataset, mp4

THREE = Order("musubi-tuner", "all", lengths=(25,))
SMALLER = replace(THREE, size=(48, 32))


@pytest.fixture(scope="module")
def dataset(tmp_path_factory: pytest.TempPathFactory) -> Dataset:
    """One clip of 5 s, which gives three pieces of 25 frames."""

    def change(_: int, row: Row) -> None:
        row |= {"frames": 60, "rate_fps": 12.0, "duration_s": 5, "width": 96, "height": 64, "caption_merged": "cars"}

    films = [mp4((60, 120, 180), frames=60, size=(96, 64))]
    made = make_dataset(tmp_path_factory.mktemp("edits") / "data", clips=1, change=change, films=films)
    decide(str(made), {}, "all")
    return Dataset(made)


def captions(out: Path) -> list[str]:
    return [path.with_suffix(".txt").read_text() for path in sorted(out.glob("*/*.mp4"))]


def test_each_piece_keeps_its_own_caption(dataset: Dataset, tmp_path: Path) -> None:
    export_for(dataset, THREE, tmp_path)
    first, _, last = sorted(tmp_path.glob("*/*.txt"))
    first.write_text("first")
    last.write_text("last")
    export_for(dataset, SMALLER, tmp_path)
    assert captions(tmp_path) == ["first", "cars", "last"]
    min(tmp_path.glob("*/*.txt")).write_text("better")
    export_for(dataset, THREE, tmp_path)
    assert captions(tmp_path) == ["better", "cars", "last"]
    _, written = export_for(dataset, replace(THREE, lengths=(77,)), tmp_path)
    assert len(written.captions_unused) + written.captions_kept == 2
    assert {"better", "last"} <= {path.read_text() for path in tmp_path.glob("*/*.txt")}
    assert export_for(dataset, replace(THREE, lengths=(77,)), tmp_path)[1].captions_unused == written.captions_unused
    _, written = export_for(dataset, SMALLER, tmp_path)
    assert (captions(tmp_path)[::2], written.captions_unused) == (["better", "last"], [])
    assert len(list(tmp_path.glob("*/*.txt"))) == 3


def test_what_an_editor_adds_to_a_caption_reaches_no_trainer(dataset: Dataset, tmp_path: Path) -> None:
    export_for(dataset, replace(THREE, trainer="diffsynth"), tmp_path)
    edited, only_saved, _ = sorted(tmp_path.glob("*/*.txt"))
    edited.write_text("mine\r\n", encoding="utf-8-sig")
    only_saved.write_text("cars", encoding="utf-8-sig")
    _, written = export_for(dataset, replace(SMALLER, trainer="diffsynth"), tmp_path)
    assert (written.captions_kept, written.captions_unused) == (1, [])
    assert captions(tmp_path) == ["mine\n", "cars", "cars"]
    assert [clip["prompt"] for clip in json.loads((tmp_path / "metadata.json").read_text())] == ["mine", "cars", "cars"]


def test_a_deleted_video_stays_out_until_it_is_asked_for(dataset: Dataset, tmp_path: Path) -> None:
    export_for(dataset, THREE, tmp_path)
    first, second, third = sorted(tmp_path.glob("*/*.mp4"))
    second.unlink()
    third.with_suffix(".txt").unlink()
    for order, restored in ((THREE, 1), (THREE, 0), (SMALLER, 0), (SMALLER, 0)):
        plan, written = export_for(dataset, order, tmp_path)
        assert (plan.reasons()[DELETED][0], written.captions_restored, written.of_others) == (1, restored, 0)
        starts = [path.stem[-4:] for path in sorted(tmp_path.glob("*/*.txt"))]
        assert starts == [first.stem[-4:], third.stem[-4:]]
    assert "deleted" in (tmp_path / "left-out.csv").read_text()
    export_for(dataset, replace(SMALLER, restore_deleted=True), tmp_path)
    assert captions(tmp_path) == ["cars"] * 3
    for path in tmp_path.glob("*/*.mp4"):
        path.unlink()
    assert export_for(dataset, SMALLER, tmp_path)[1].written == 3


def test_what_a_stopped_export_removed_does_not_count_as_deleted(
    dataset: Dataset, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def stopped(out, name, *_) -> None:
        out.remove(f"{name}.mp4")
        raise KeyboardInterrupt

    export_for(dataset, THREE, tmp_path)
    monkeypatch.setattr(write, "_remove", stopped)
    with pytest.raises(KeyboardInterrupt):
        export_for(dataset, SMALLER, tmp_path)
    assert not preview(dataset, replace(THREE, size=(96, 64)), tmp_path).deleted


def test_the_files_of_macos_are_ignored(dataset: Dataset, tmp_path: Path) -> None:
    (tmp_path / ".DS_Store").touch()
    export_for(dataset, replace(THREE, trainer="diffsynth"), tmp_path)
    for path in list(tmp_path.glob("*/*")):
        path.with_name(f"._{path.name}").write_bytes(b"\0\5\26\7\xb0")
    export_for(dataset, replace(THREE, trainer="diffsynth"), tmp_path)
    assert len(json.loads((tmp_path / "metadata.json").read_text())) == 3


@pytest.mark.parametrize(
    ("typed", "template", "wanted"),
    [
        ("Ohwx runs", None, "Ohwx runs"),
        ("ohwxy runs", None, "ohwx, ohwxy runs"),
        ("a [trigger] dog", None, "a ohwx dog"),
        ("a [trigger] dog", "{caption}", "a ohwx dog"),
        ("ohwx runs", "[Shot 1] {trigger}, {caption}", "[Shot 1] ohwx runs"),
        ("ohwx runs", "A video of {trigger}: {caption}", "A video of ohwx: ohwx runs"),
    ],
)
def test_the_trigger_word_is_added_only_where_it_lacks(
    dataset: Dataset, tmp_path: Path, typed: str, template: str | None, wanted: str
) -> None:
    listed = tmp_path / "mine.csv"
    listed.write_text(f"clip_id,caption\n{dataset.clips(['clip_id'])[0][0]},{typed}\n")
    plan = preview(dataset, replace(THREE, caption=str(listed), trigger="ohwx", caption_template=template))
    assert plan.captions(plan.clips[0])[0] == wanted
