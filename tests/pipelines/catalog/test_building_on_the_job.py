"""Every route narrows the job's decision, and every decision has the dataset's split."""

import json
from pathlib import Path

import pytest

import clipmill
from curation.rules.rules import parse_rules
from pipelines.catalog.decisions.files import read_rows, write_decision
from pipelines.catalog.queries.preset_preview import tiers
from tests.pipelines.commands.test_decide_cli import run
from tests.synthetic import make_dataset

pytestmark = pytest.mark.filterwarnings("ignore:preset")
BLACK, DROPPED, KEPT = (0, 1, 2), 5, 1
JOBS = {KEPT, 3, 4, *range(6, 12)}
JOB = "decision: {name: default, preset: clean, crop: auto, rules: {black: {max: 0.1}}}"


def scored(number, row):
    row.update(start_frame=number, black=float(number in BLACK), picture_area=1, crop_area=0.75)
    row.update(width=64, height=36, frames=6, rate_fps=12.0, duration_s=0.5)
    row.update(motion_subject=1.0, crop_subject=1.0)
    row.update(clean_left=0, clean_top=0, clean_right=1, clean_bottom=0.75)
    row.update(motion_coarse=1.0 + number, motion_coarse_error=None, text_area=[0.0] * 3, text_area_error=None)


@pytest.fixture
def clips(tmp_path):
    root = make_dataset(tmp_path / "out", clips=12, sources=6, change=scored)
    opened = clipmill.open(root)
    opened.decide("clean")
    (root / "job.yaml").write_text(JOB)
    opened.where(f"start_frame={DROPPED}").drop()
    opened.where(f"start_frame={KEPT}").keep()
    return opened


def kept(clips, name):
    return set(clips.decision(name).to_pandas(["start_frame"], stored=True).start_frame)


def sides(clips, name):
    return {row["clip_id"]: row.get("split") for row in read_rows(clips.dataset, name).to_pylist()}


def command(clips, *arguments):
    done = run(arguments[0], clips.path, *arguments[1:])
    assert done.exit_code == 0, done.output
    return done.output


def from_file(clips, text, name):
    path = Path(clips.path).with_name("rules.yaml")
    path.write_text(text)
    return command(clips, "decide", "--rules", path, "--name", name)


NEW = "ablate-motion-all"
ROUTES = {
    "file": lambda clips: from_file(clips, "width: {min: 1}", NEW),
    "balance": lambda clips: command(clips, "decide", "--per-source", 20, "--name", NEW),
    "preset": lambda clips: command(clips, "decide", "--preset", "clean", "--name", NEW),
    "decide": lambda clips: clips.decide({"motion.coarse": {"max": 99}}, NEW),
    "selection": lambda clips: clips.filter({"width": {"min": 1}}).save(NEW),
    "slice": lambda clips: clips[:].save(NEW),
    "ablation": lambda clips: command(clips, "ablate", "--axis", "motion"),
}


@pytest.mark.parametrize("route", ROUTES)
def test_a_new_decision_has_the_jobs_clips_crop_and_split(clips, route):
    command(clips, "decide", "--validation", 2)
    ROUTES[route](clips)
    assert kept(clips, NEW) == JOBS
    assert clips.decision(NEW).crop_limit == 0.4
    assert sides(clips, NEW) == sides(clips, "default")


def test_a_manual_keep_must_pass_an_added_filter_and_another_bound_leaves_the_jobs(clips):
    clips.decide({"start_frame": {"min": 2}, "black": {"min": 0}}, "late")
    clips.filter({"start_frame": {"min": 2}}).save("selected")
    assert kept(clips, "late") == kept(clips, "selected") == JOBS - {KEPT}
    assert "found" not in clips.decision("selected").record["rules"]


def test_none_names_all_stored_clips(clips):
    from_file(clips, "extends: none", "a")
    clipmill.open(clips.path, "none").save("b")
    command(clips, "ablate", "--axis", "motion", "--extends", "none")
    command(clips, "decide", "--preset", "none")
    assert [kept(clips, name) for name in ("a", "b", NEW, "none")] == [set(range(12))] * 4


def test_a_rule_that_is_deleted_from_the_file_leaves_the_jobs_decision(clips):
    from_file(clips, "start_frame: {max: 3}", "default")
    assert kept(clips, "default") == {KEPT, 3}
    from_file(clips, "width: {min: 1}", "default")
    assert kept(clips, "default") == JOBS


def test_a_tier_is_known_by_its_rules(clips):
    command(clips, "decide", "--preset", "finetune", "--name", "best")
    clips.where("start_frame=7").drop()
    assert len(clips.decision("best").record["rules"]["by_hand"]["rule"]["drop"]) == 2
    assert [tier.decision for tier in tiers(clips.dataset, clips.catalog.now())] == ["default", "best"]
    command(clips, "decide", "--per-source", 20, "--name", "clean")
    assert clips.decisions == ["best", "default"]
    assert "shards/default" in command(clips, "export", "--decision", "clean")


def test_a_decision_is_deleted_with_its_shards_unless_they_are_held(clips):
    root = Path(clips.path)
    clipmill.open(root, "none")[:1].save("one").write_shards()
    command(clips, "export", "--decision", "one", "--keep", "paper")
    assert "Its shards stay for paper" in command(clips, "decide", "--delete", "one")
    assert clips.decisions == ["default"]
    assert (root / "shards/one/000000.tar").exists()
    command(clips, "export", "--decision", "one", "--release", "paper")
    command(clips, "decide", "--delete", "one")
    assert not [*root.glob("*/one"), *root.glob("decisions/one.*")]
    for name, message in (("clean", "is the job's decision"), ("one", "no decision called")):
        assert message in run("decide", root, "--delete", name).stderr


def test_a_split_reaches_every_decision_but_one_that_has_its_own(clips):
    scores = clips.catalog.now()
    write_decision(clips.dataset, scores, parse_rules({}), "without")
    command(clips, "decide", "--validation", "1%")
    write_decision(clips.dataset, scores, parse_rules({"validation_split": {"fraction": "99%"}}), "old")
    old = sides(clips, "old")
    assert "decision default has this split too" in command(clips, "decide", "--preset", "paper", "--validation", 2)
    assert set(sides(clips, "default").values()) == {"train", "validation"}
    assert sides(clips, "default") == sides(clips, "paper") == sides(clips, "without")
    from_file(clips, "width: {min: 1}", "old")
    from_file(clips, "width: {min: 1}", "default")
    assert sides(clips, "old") == old != sides(clips, "default") == sides(clips, "paper")


@pytest.mark.parametrize("frames", ["{max: 3, min: 3}", "{min: 6}"])
def test_a_number_for_a_stricter_decision_moves_no_video_into_training(clips, frames):
    command(clips, "decide", "--validation", 4)
    before = sides(clips, "default")
    from_file(clips, f"start_frame: {frames}", "few")
    assert "the dataset's split stays" in command(clips, "decide", "--name", "few", "--validation", 1)
    assert sides(clips, "default") == sides(clips, "few") == before
    assert "videos can change sides" in command(clips, "decide", "--validation", 1)
    assert sides(clips, "default") == sides(clips, "few") != before


def test_another_amount_keeps_the_column_of_the_split(clips):
    table = clips.to_pandas(["clip_id", "source_id"])
    clips.join(table.assign(supplier=table.source_id.rank(method="dense") % 3)[["clip_id", "supplier"]].astype(str))
    command(clips, "decide", "--validation", 1, "--split-by", "supplier")
    before = sides(clips, "default")
    command(clips, "decide", "--validation", 1)
    assert sides(clips, "default") == before
    command(clips, "decide", "--validation", 1, "--split-by", "")
    assert "split_by" not in clips.decision("default").record["rules"]["validation_split"]["rule"]


@pytest.mark.parametrize(
    ("separator", "encoding", "beside"),
    [(",", "cp1252", ""), (";", "utf-8-sig", ""), ("\t", "utf-16", ""), (",", "utf-8", ",,"), (";", "cp1252", ";")],
)
def test_captions_arrive_as_spreadsheets_save_them(clips, tmp_path, separator, encoding, beside):
    text, ids = "une fenêtre éclairée, à côté du café où dîne un garçon", [clip.clip_id for clip in clips]
    rows = [("clip_id", "caption"), *((each, f'"{text}"') for each in ids), ("", ""), ("", "")]
    path = tmp_path / "captions.csv"
    path.write_bytes("".join(separator.join(row) + beside + "\r\n" for row in rows).encode(encoding))
    command(clips, "join", path)
    assert {clip.caption for clip in clipmill.open(clips.path)} == {text}


def test_a_split_follows_a_column(clips):
    table = clips.to_pandas(["clip_id", "source_id"])
    suppliers = {source: "abc"[number % 3] for number, source in enumerate(table.source_id.unique())}
    table["supplier"] = table.source_id.map(suppliers)
    options = "--validation", 1, "--split-by", "supplier"
    assert "no column is called 'supplier'" in run("decide", clips.path, *options).stderr
    clips.join(table[["clip_id", "supplier"]])
    command(clips, "decide", *options)
    table["side"] = table.clip_id.map(sides(clips, "default"))
    assert sorted(table.groupby("supplier").side.unique().map(list)) == [["train"], ["train"], ["validation"]]
    held_out = clips.split("validation")
    assert set(held_out.to_pandas(["supplier"]).supplier) == set(table[table.side == "validation"].supplier)
    clips.write_shards()
    index = json.loads(Path(clips.path, "shards/default/validation/index.json").read_text())
    assert (index["clips"], index["validation_fraction"]) == (len(held_out), 0)
