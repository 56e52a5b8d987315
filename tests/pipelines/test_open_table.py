"""Users' scores, plain and joined columns in rules and everything after them; selections in Python."""

import json
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import yaml
from click.testing import CliRunner

from curation.dataset.schema import Score
from curation.rules.matching import breaks
from curation.rules.rules import RulesError, parse_rule, parse_rules
from pipelines.ablation.draws import ablate
from pipelines.api.clips import open_clips
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import read_decision
from pipelines.commands.main import main
from pipelines.job.output import locked
from pipelines.report.page import write_report
from pipelines.spec.changes import apply
from pipelines.store.commit import compact
from tests.pipelines.decisions import decide
from tests.synthetic import make_dataset

NOISE = Score("my.noise", "number", "", "sensor noise", "low")


def varied(i: int, row: dict[str, Any]) -> None:
    row |= {"height": 360 * (1 + i % 3), "width": 1280, "has_audio": i % 2 == 0, "start_frame": 2**24 + i}
    row |= {"caption_spatial": None if i == 7 else f"A {'dog' if i % 4 else '100%_cat'},\nnumber {i}"}


def add_score(root: Path, score: Score, values: list[Any]) -> None:
    """To the first of the two files only."""
    table = pq.read_table(root / "clips/part-00000.parquet")
    for field, column in zip(score.fields(), (values, [None] * len(values), ["v1"] * len(values)), strict=True):
        table = table.append_column(field, pa.array(column, field.type))
    pq.write_table(table, root / "clips/part-00000.parquet")


@pytest.fixture
def root(tmp_path: Path) -> Path:
    made = make_dataset(tmp_path / "set", clips=24, sources=1, change=varied)
    add_score(made, NOISE, [i / 10 for i in range(12)])
    return made


def test_decisions_and_gates_agree_with_plain_python_on_every_kind_of_column(root: Path) -> None:
    cases: list[tuple[str, dict[str, Any], Any]] = [
        ("height", {"min": 720}, lambda r: r["height"] >= 720),
        ("start_frame", {"max": 2**24 + 4}, lambda r: r["start_frame"] <= 2**24 + 4),
        ("duration_s", {"range": [3, 7]}, lambda r: 3 <= r["duration_s"] <= 7),
        ("has_audio", {"in": True}, lambda r: r["has_audio"]),
        ("aspect_ratio", {"range": [16 / 9, 16 / 9]}, lambda r: r["height"] == 720),
        ("bits_per_pixel", {"min": 1e-4}, lambda r: 8e4 * r["media_size"] >= 1280 * r["height"] * r["frames"]),
        ("caption_spatial", {"matches": "a D?G*"}, lambda r: "cat" not in (r["caption_spatial"] or "")),
        ("caption_spatial", {"not_matches": "*%_*"}, lambda r: "cat" not in (r["caption_spatial"] or "")),
        ("camera", {"matches": "*o*"}, lambda r: r["camera"] != "static"),
        ("text_area", {"max": 0.03, "frames": "mean"}, lambda r: np.mean(r["text_area"] or 0) <= 0.03),
        ("text_area", {"min": 0.03, "frames": "all"}, lambda r: max(r["text_area"] or [1]) >= 0.03),
        ("my.noise", {"max": 0.3}, lambda r: (r["my_noise"] or 0) < 0.35),
    ]
    clips, rows = open_clips(root), Dataset(root).clips().to_pylist()
    for name, spec, keeps in cases:
        wanted, rule = [row["clip_id"] for row in rows if keeps(row)], parse_rule(name, spec, scores=[NOISE])
        assert 0 < len(wanted) < len(rows), name
        assert clips.filter({name: spec | {"on_error": "keep"}}).to_arrow(["clip_id"])[0].to_pylist() == wanted, name
        assert [row["clip_id"] for row in rows if not breaks(rule, row)] == wanted, name


def test_a_users_score_survives_compaction_and_reaches_report_shards_and_ablation(root: Path) -> None:
    compact(Dataset(root))
    made = decide(str(root), {"my.noise": {"drop_highest": "50%"}, "height": {"min": 720}}, "mine")
    assert (made["clips"]["kept"], made["rules"]["my.noise"]["clips"]["unscored"]) == (4, 12)
    page = Path(write_report(str(root), "mine")).read_text()
    assert all(text in page for text in ("<code>my.noise</code></h3>", "<code>height</code></h3>", "Height too low"))
    with tarfile.open(open_clips(root).write_shards()[0]) as tar:
        noise = [json.load(tar.extractfile(each))["my_noise"] for each in tar if each.name.endswith(".json")]  # type: ignore[arg-type]
    assert sum(each for each in noise if each is not None) == pytest.approx(6.6)
    assert ablate(str(root), "my.noise")[-1]["rules"]["my.noise"]["resolved"] == {"max": 0.5}
    with pytest.raises(RulesError, match="write height:high or height:low"):
        ablate(str(root), "height")
    assert ablate(str(root), "height:high")[-1]["rules"]["height"]["resolved"] == {"min": 720}


def test_many_scores_labels_and_reasons_are_told_apart(tmp_path: Path) -> None:
    root = make_dataset(tmp_path, clips=600, media=False)
    add_score(root, Score("kind", "label", "", ""), [f"k{i}" for i in range(300)])
    for k in range(50):
        add_score(root, Score(f"s{k}", "number", "", ""), [float(i == k) for i in range(300)])
    made = decide(str(root), {f"s{k}": {"max": 0} for k in range(50)} | {"kind": {"not_in": "k299"}}, "many")
    assert made["clips"]["kept"] == 249
    reasons = pq.read_table(root / "decisions/many.parquet")["reasons"].to_pylist()
    assert reasons.count(["s49 above"]) == reasons.count(["kind label"]) == 1


def test_set_takes_any_score_name() -> None:
    data: dict[str, Any] = {}
    for change in ("decision.rules.my.noise.max=1", "decision.rules.height.min=2", "gates.my.noise={max: 3}"):
        apply(data, change)
    assert data["decision"]["rules"] == {"my.noise": {"max": 1}, "height": {"min": 2}}
    assert data["gates"] == {"my.noise": {"max": 3}}


def test_joined_columns_filter_update_and_survive_added_videos(root: Path, tmp_path: Path) -> None:
    clips = open_clips(root)
    a, b, c = (clip.clip_id for clip in clips[:3])
    (tmp_path / "t.csv").write_text(f"clip_id,stars,filename,source\n{b},5,x,NA\n{a},1,y,\nnone,3,z,web\n")
    result = CliRunner().invoke(main, ["join", str(root), str(tmp_path / "t.csv")])
    assert "joined stars, filename, source to 2 of 24 clips" in result.stdout
    assert "not in the dataset: 1" in result.stderr
    good = clips.filter({"stars": {"min": 4}})
    assert [(clip.clip_id, clip.source) for clip in good] == [(b, "NA")]
    clips.join(clips.to_pandas(["clip_id"]).iloc[[2]].assign(stars=4.5))
    other = make_dataset(tmp_path / "other", clips=1, sources=1, seed=1, media=False)
    sources = Dataset(other).sources()
    uris = pa.array([f"/new{uri}" for uri in sources["source_uri"].to_pylist()])
    pq.write_table(
        sources.drop_columns("source_uri").append_column("source_uri", uris), root / "sources/part-live-000000.parquet"
    )
    (other / "clips/part-00001.parquet").rename(root / "clips/part-new-0000.parquet")
    for _ in ("while the job runs", "after it"):
        assert len(clips) == 25
        assert good.to_arrow(["clip_id", "stars"]).to_pydict() == {"clip_id": [b, c], "stars": [5, 4.5]}
        compact(Dataset(root))


def test_a_table_that_cannot_be_joined_changes_nothing(root: Path) -> None:
    clips = open_clips(root)
    a, b = (clip.clip_id for clip in clips[:2])
    before = clips.join({"clip_id": [b], "x": [1]}).to_arrow()
    for table, message in (
        ({"x": [1]}, "needs rows with clip_id"),
        ({"clip_id": [a, a], "x": [1, 2]}, "more than once"),
        ({"clip_id": ["other"], "x": [1]}, "has none of"),
        ({"clip_id": [a], "x": [[1]]}, "only numbers, text and booleans"),
        ({"clip_id": [a], "x": ["one"]}, "int64 in the dataset"),
        ({"clip_id": [a], "a b": [1]}, "rename it"),
        *(({"clip_id": [a], name: [1]}, "in use") for name in ("Height", "my_noise", "keep", "aspect_ratio", "X")),
    ):
        with pytest.raises(DatasetError, match=message):
            clips.join(table)
    with locked(Dataset(root).storage), pytest.raises(DatasetError, match="another clipmill"):
        clips.join({"clip_id": [a], "x": [1]})
    assert clips.to_arrow() == before


@pytest.mark.long
def test_a_saved_selection_keeps_exactly_its_clips(root: Path) -> None:
    clips = open_clips(root)
    tall = clips.filter({"height": {"min": 720}})
    later = tall.filter({"start_frame": {"drop_lowest": "25%"}})
    assert list(later) == list(tall)[4:]
    assert list(later[::-1].to_pandas()["clip_id"]) == [clip.clip_id for clip in later][::-1]
    for selection in (tall[2:5], tall.filter({"height": {"max": 720}}), tall[:0], later):
        selection.save("mine")
        assert list(open_clips(root, "mine")) == list(selection)
    assert list(read_decision(Dataset(root), "mine")["rules"]) == ["height", "start_frame"]
    assert open_clips(root, "mine").write_shards() == [f"{root}/shards/mine/000000.tar"]
    with pytest.warns(UserWarning, match="aesthetic"):
        assert 0 < len(clips.filter("paper")) < 24
    with pytest.raises(RulesError, match="did you mean height"):
        clips.filter({"hieght": {"min": 1}})


def test_a_clip_gives_its_frames_and_a_selection_exports(root: Path, tmp_path: Path) -> None:
    clips = open_clips(root)[:2]
    clip = clips[clips[-1].clip_id]
    assert clip.frames().shape == (6, 36, 64, 3)
    assert clip.frames(fps=4, short_side=18).shape == (3, 18, 32, 3)
    assert (clip.frames()[5, :, 22:26] > 235).all()  # the moving bar
    folder = clips.export(tmp_path / "files", "folder")
    assert {path.read_bytes() for path in Path(folder).rglob("*.mp4")} == {bytes(each) for each in clips}


def test_the_documented_examples_run(root: Path) -> None:
    page, names = (Path(__file__).parents[2] / "docs/filters.md").read_text(), dict[str, Any]()
    details = page.partition("\n## Rules\n")[2]
    rules, code = (details.split(f"```{kind}\n")[1].split("```")[0] for kind in ("yaml", "python"))
    assert parse_rules(yaml.safe_load(rules)).crop
    exec(code.replace('"out"', repr(str(root))), names)
    assert (len(names["kept"]), names["shards"]) == (15, [f"{root}/shards/wide/000000.tar"])


def test_nothing_is_printed_at_exit_while_a_thread_holds_the_dataset(root: Path) -> None:
    script = (
        "import sys, threading, time; from pipelines.api.clips import open_clips\n"
        "kept = open_clips(sys.argv[1]).filter({'height': {'min': 720}}); clips = iter(kept); next(clips)\n"
        "threading.Thread(target=lambda: time.sleep(99), daemon=True).start()"
    )
    done = subprocess.run([sys.executable, "-c", script, root], capture_output=True, text=True, check=True)
    assert done.stdout + done.stderr == ""
