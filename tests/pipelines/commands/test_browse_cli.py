"""Listing and editing clips from the command line and from Python."""

import json
from pathlib import Path
from typing import Any

import duckdb
import pytest
from click.testing import CliRunner

import clipmill
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.words.timeline import Lost, timeline
from pipelines.commands.main import main
from tests.pipelines.decisions import decide
from tests.synthetic import make_dataset


def captioned(i: int, row: dict[str, Any]) -> None:
    row.update(caption_merged="" if i % 2 else None, caption_short=f"A {'cat' if i % 4 else 'horse'} number {i}.")
    row.update(height=360 * (1 + i % 3), gate="black" if i == 7 else None)


@pytest.fixture
def root(tmp_path: Path) -> Path:
    made = make_dataset(tmp_path / "videos", clips=20, change=captioned, media=False)
    decide(str(made), {"height": {"min": 720}}, "default")
    return made


def run(*arguments: Any, code: int = 0) -> str:
    result = CliRunner().invoke(main, list(map(str, arguments)))
    assert result.exit_code == code, (result.output, result.exception)
    return result.output if code else result.stdout


def listed(root: Path | Dataset, *options: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in run("browse", root, "--json", "-n", 0, *options).splitlines()]


def ids(root: Path, where: str = "true", order: str = "1 = 1") -> list[str]:
    table = f"read_parquet('{root}/clips/*.parquet', filename = true, file_row_number = true)"
    sql = f"SELECT clip_id FROM {table} WHERE {where} ORDER BY {order}, filename, file_row_number"
    return [row[0] for row in duckdb.sql(sql).fetchall()]


@pytest.mark.parametrize(
    ("options", "where", "order"),
    [
        (["--sort=-motion.coarse"], "true", "motion_coarse DESC NULLS LAST"),
        (["--sort=-camera", "--where=height>360"], "height > 360", "camera DESC NULLS LAST"),
        (["--sort=text_area", "--where=camera!=static"], "camera IS DISTINCT FROM 'static'", "list_max(text_area)"),
        (["--sort=caption", "--where=caption~HORSE"], "caption_short LIKE '%horse%'", "caption_short"),
        (["--source=film 1.mp4", "--where=aspect_ratio<0.1"], "source_uri LIKE '%1.mp4' AND height > 640", "1 = 1"),
        (["--verdict=dropped", "--where=has_audio=false"], "height < 720 OR gate IS NOT NULL", "1 = 1"),
        (["--verdict=height below", "--search=horses"], "height < 720 AND caption_short LIKE '%horse%'", "1 = 1"),
    ],
)
def test_clips_are_listed_as_sql_would(root: Path, options: list[str], where: str, order: str) -> None:
    assert [clip["clip_id"] for clip in listed(root, *options)] == ids(root, where, order) != []


@pytest.mark.parametrize(
    ("option", "said"),
    [
        ("--where=height", "is not a condition"),
        ("--where=height>tall", "'tall' is not a number"),
        ("--where=camera>1", "camera takes =, ~, !=, !~"),
        ("--where=camera=still", "there are: static"),
        ("--where=tag=none", "there is no 'none'"),
        ("--sort=hieght", "did you mean height"),
        ("--source=x.mp4", "no source has"),
        ("--verdict=bad", "there are: kept, dropped"),
        ("--decision=x", "no decision called 'x'"),
    ],
)
def test_a_wrong_query_is_refused_and_edits_nothing(root: Path, option: str, said: str) -> None:
    assert said in run("browse", root, option, code=2)
    if not option.startswith("--sort"):
        assert said in run("edit", "tag", root, "x", "--all", option, code=2)
    assert not (root / "edits").exists()


def test_commands_edit_and_undo(root: Path) -> None:
    first, second = ids(root)[:2]
    assert "name the clips" in run("edit", "drop", root, code=2)
    assert "no clip has the id 'abc'" in run("edit", "drop", root, first, "abc", code=2)
    run("edit", "keep", root, first)
    run("edit", "drop", root, second)
    assert [clip["reasons"] for clip in listed(root)[:2]] == [[], ["dropped by hand"]]
    run("edit", "reset", root, "--all")
    assert [clip["reasons"] for clip in listed(root)[:2]] == [["height below"], []]
    assert run("edit", "tag", root, "horse", "--where", "caption~horse") == "change 1: tag horse (5 clips)\n"
    run("edit", "caption", root, first, "A white horse.")
    assert "would change 5 clips" in run("edit", "replace", root, "horse", "pony", "--all", "--dry-run")
    run("edit", "replace", root, "horse", "pony", "--where", "tag=horse")
    assert "#horse  A white pony." in run("browse", root, "--where", "edited=true", "-n", 1)
    assert "(5 clips)" in run("edit", "restore", root, "--all")
    for _ in range(2):
        run("edit", "undo", root)
    assert [clip["caption"] for clip in listed(root, "--where=edited=true")] == ["A white horse."]
    assert len(run("edit", "history", root).splitlines()) == 6


def test_python_does_the_same(root: Path) -> None:
    clips = clipmill.open(root)
    horses = clips.search("horses").where("height>=720").sort("duration_s", descending=True)
    wanted = ids(root, "caption_short LIKE '%horse%' AND height >= 720", "duration_s DESC")
    assert [clip.clip_id for clip in horses] == wanted
    assert horses.tag("horse") == horses.replace_captions("horse", "pony") == len(wanted)
    assert clips.set_captions({wanted[0]: "A zebra."}) == 1
    assert (horses[0].caption, horses[0].manual_tags) == ("A zebra.", ["horse"])
    table = horses.to_arrow(["caption_edited", "manual_tags"]).to_pylist()
    assert table[0] == {"caption_edited": "A zebra.", "manual_tags": ["horse"]}
    clips.undo_edit()
    assert "pony" in horses[0].caption
    horses.drop()
    horses[:1].reset()
    assert {clip.clip_id for clip in clips.where(verdict="dropped by hand")} == set(wanted[1:])
    assert len(clips.where("tag=horse").decision()) == 1
    with pytest.raises(clipmill.DatasetError, match="no clip has the id"):
        clips.set_captions({"abc": "x"})


@pytest.mark.xdist_group("seaweedfs")
def test_a_dataset_on_an_object_store_is_listed_and_edited(root: Path, s3_bucket: str) -> None:
    remote, first = Dataset(f"{s3_bucket}/videos"), ids(root)[0]
    for path in filter(Path.is_file, root.rglob("*")):
        remote.storage.write(str(path.relative_to(root)), path.read_bytes())
    late = Edits(remote).refresh()
    run("edit", "caption", remote, first, "A zebra")
    late.commit("append", lambda: {("caption", first): f"{late.value('caption', first)} grazes."})
    run("edit", "keep", remote, "--search", "zebra")
    (clip,) = listed(remote, "--verdict=kept by hand", "--sort=codec")
    assert (clip["clip_id"], clip["caption"], clip["codec"]) == (first, "A zebra grazes.", "h264")


def test_the_timeline_places_cuts_and_names_lost_footage() -> None:
    spans = [(1.0, 2.0, 1), (3.0, 2.0, 1), (5.0, 1.0, 2), (6.5, 1.5, 3), (9.0, 2.0, 6)]
    clips = [{"start_s": start, "duration_s": length, "shot": shot, "mode": "smart"} for start, length, shot in spans]
    drawn = timeline(clips, 12.0)
    assert drawn.cuts_s == [1.0, 5.0, 6.0, 6.5, 8.0, 9.0]
    assert drawn.lost == [
        Lost(0.0, 1.0, "1 shot without a clip"),
        Lost(6.0, 0.5, "transition"),
        Lost(8.0, 1.0, "2 shots without a clip"),
        Lost(11.0, 1.0, "after the last clip"),
    ]
    assert timeline([clip | {"mode": "keyframe"} for clip in clips], 12.0).cuts_s == [5.0]
