"""`finetune` builds on `clean`, and percentages are taken among the clips that the extended rules keep."""

import numpy as np
import pytest

import clipmill
from curation.rules import presets
from curation.rules.repairs import is_delivered_alike, repairs_of
from curation.rules.rules import AMONG, Rule, parse_rule, parse_rules
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.queries.preset_preview import tier_lines
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.view import View, read_rules, read_view, write_rules
from pipelines.job.job_rules import Gaps, without_gaps
from pipelines.job.second_pass import _cheap, job_rules
from pipelines.spec import parse_spec
from pipelines.spec.presets import with_preset
from tests.pipelines.commands.test_decide_cli import run
from tests.synthetic import make_dataset

pytestmark = [pytest.mark.quick, pytest.mark.filterwarnings("ignore:preset")]
SLIVERS, BLACK, CLEAN = range(6), range(6, 8), range(8, 24)
QUARTER = {"drop_lowest": "25%"}


def scored(number, row):
    """Every score grows with the clip's number. The first clips have an overlay that no crop removes."""
    bottom = 0.1 if number in SLIVERS else 1
    row.update(start_frame=number, width=1920, height=700 + 10 * number, picture_area=1, crop_area=bottom)
    row.update(crop_left=0, crop_top=0, crop_right=1, crop_bottom=1)
    row.update(clean_left=0, clean_top=0, clean_right=1, clean_bottom=bottom)
    row.update(black=float(number in BLACK), aesthetic=[float(number)] * 3)
    row.update(motion_coarse=1.0 + number, motion_coarse_error=None, text_area=[0.0] * 3, text_area_error=None)


@pytest.fixture
def clips(tmp_path):
    return clipmill.open(make_dataset(tmp_path / "out", clips=24, media=False, change=scored))


def numbers(clips):
    return sorted(clips.to_pandas(["start_frame"]).start_frame)


def kept(clips, name):
    return numbers(clipmill.open(clips.path, name))


def test_a_percentage_is_of_the_clips_that_the_extended_rules_keep(clips):
    rules = {"extends": "clean", "short_side": QUARTER, "motion.coarse": QUARTER}
    record = clips.decide(rules, "best")
    assert kept(clips, "best") == numbers(clips.filter(rules)) == list(CLEAN[4:])
    assert record["rules"]["short_side"]["clips"]["ranked"] == len(CLEAN)
    assert numbers(clips.filter(rules | {AMONG: None})) == list(CLEAN)


def test_an_inherited_percentage_keeps_its_threshold_and_a_replaced_one_its_clips(clips):
    clips.decide({"extends": "clean", "motion.coarse": QUARTER}, "moving")
    clips.decide({"extends": "moving", "aesthetic": QUARTER}, "fine")
    assert kept(clips, "fine") == list(CLEAN[4 + 3 :])
    assert clips.decide({"extends": "fine"}, "fine") == clips.decide(f"{clips.path}/decisions/fine.yaml", "fine")
    assert kept(clips, "fine") == list(CLEAN[4 + 3 :])
    assert numbers(clips.filter({"extends": "moving", "motion.coarse": {"drop_lowest": "12.5%"}})) == list(CLEAN[2:])


def test_the_papers_percentages_and_those_of_a_saved_decision_stay_of_all_clips(clips):
    clips.decide("clean")
    assert kept(clips, clips.decide("paper", "paper")["name"]) == list(CLEAN[4:])
    assert AMONG not in clips.decide("paper-exact", "exact")
    assert kept(clips, "exact") == list(range(6, 24))
    clips.decide({"extends": "none", "crop": "auto", "black": {"max": 0.1}, "motion.coarse": QUARTER}, "saved")
    assert numbers(clips.filter({"extends": "saved", "width": {"min": 1}})) == kept(clips, "saved") == list(CLEAN)


def test_a_crop_that_is_added_ranks_no_sliver(clips):
    clips.decide({"black": {"max": 0.1}}, "lit")
    assert numbers(clips.filter({"extends": "lit", "crop": "auto", "short_side": QUARTER})) == list(CLEAN[4:])


def test_masked_clips_are_ranked_by_the_size_in_which_they_are_delivered(tmp_path):
    def masked(number, row):
        scored(number, row)
        box = {"left": 0.4, "top": 0.4, "right": 0.5, "bottom": 0.5, "start_s": 0, "end_s": 99, "probability": 0.9}
        row.update(overlay_boxes=[box] if number in SLIVERS else [], overlay_left=0.0, black=0.0)

    clips = clipmill.open(make_dataset(tmp_path / "out", clips=24, media=False, change=masked))
    clips.decide({"overlays": "mask"})
    assert numbers(clips.filter({"extends": "default", "short_side": {"drop_lowest": "12.5%"}})) == list(range(3, 24))
    assert not set(numbers(clips.filter("finetune"))) & set(SLIVERS)


@pytest.mark.parametrize("job", [{}, "clean", {"black": {"max": 1}, "crop": "off"}, "finetune"])
def test_finetune_builds_on_clean_whatever_the_jobs_rules_are(clips, job):
    clips.decide(job)
    done = run("decide", clips.path, "--preset", "finetune")
    assert "drop the lowest 25 % of 16 clips" in done.output
    assert kept(clips, "finetune") == list(CLEAN[4:])
    assert numbers(clips.filter("finetune")) == numbers(clips.filter({"extends": "finetune"})) == list(CLEAN[4:])


@pytest.mark.parametrize(
    ("column", "good", "doubtful"),
    [("motion_subject", 2.0, 0.3), ("end_change", 1.0, 2.2), ("overlay_left", 0.0, 0.5), ("height", 720, 360)],
)
def test_a_doubt_drops_a_clip_from_finetune_alone(tmp_path, column, good, doubtful):
    def with_doubt(number, row):
        scored(CLEAN[number], row)
        row.update({column: doubtful if number else good, "aesthetic": None})

    clips = clipmill.open(make_dataset(tmp_path / "out", clips=2, media=False, change=with_doubt))
    assert numbers(clips.filter("clean")) == list(CLEAN[:2])
    assert numbers(clips.filter("finetune")) == [CLEAN[0]]


def test_finetune_is_nowhere_looser_than_clean():
    clean, finetune = (parse_rules(presets.read(name)["rules"] | {"crop": "auto"}) for name in presets.TIERS)
    assert set(presets.on_top_of(clean, finetune).rules) == set(finetune.rules)


def test_finetune_leaves_out_what_the_job_and_its_reviewer_have_dropped(clips):
    clips.decide({"height": {"max": 920}})
    clips.filter({"start_frame": {"range": [20, 20]}}).drop()
    clips.filter({"start_frame": {"range": [7, 7]}}).keep()
    assert numbers(clips.filter("finetune")) == [*range(11, 20), 21, 22]


def test_finetune_can_be_read_from_the_shards_of_clean_unless_it_delivers_a_clip_differently(clips):
    clean, finetune = clips.decide("clean"), clips.decide("finetune", "finetune")
    assert is_delivered_alike(finetune, repairs_of(clean))
    assert not is_delivered_alike(clean, repairs_of(finetune))
    with_a_keep = clips.decide({"extends": "finetune", "by_hand": {"keep": [clips[0].clip_id]}}, "more")
    assert not is_delivered_alike(with_a_keep, repairs_of(clean))


def test_a_manual_choice_moves_no_threshold(clips):
    before = clips.decide({"extends": "clean", "motion.coarse": QUARTER})["rules"]["motion.coarse"]["resolved"]
    clips.filter({"start_frame": {"min": 20}}).drop()
    assert clips.decide({"extends": "default"})["rules"]["motion.coarse"]["resolved"] == before


def test_the_summary_has_both_tiers(clips):
    clips.decide("clean", "clean")
    _, clean, finetune = tier_lines(Dataset(clips.path))
    assert "16 clips" in clean
    assert clean.endswith("decision clean")
    assert "12 clips" in finetune
    assert finetune.endswith(f"clipmill decide {clips.path} --preset finetune")
    clips.decide("finetune", "finetune")
    assert tier_lines(Dataset(clips.path))[2].endswith("decision finetune")


def test_a_decision_with_other_rules_is_no_tier_whatever_its_name(clips):
    clips.decide({"extends": "clean", "black": {"max": 1}}, "clean")
    assert len(clips.decision("clean")) == 18
    _, clean, _ = tier_lines(Dataset(clips.path))
    assert "16 clips" in clean
    assert "decision clean has other rules" in clean


def test_on_the_page_a_typed_percentage_and_a_dragged_threshold_agree(clips):
    clips.decide("clean")
    page = OpenDataset("out", Dataset(clips.path))
    typed = read_view(page, {}).with_rule(parse_rule("motion.coarse", QUARTER))
    assert read_rules(write_rules(typed.rules)) == typed.rules
    what = page.what_if(typed.rules)
    assert what.outcome.kept[0] == 12
    dragged = typed.with_rule(Rule("motion.coarse", min=what.bounds[-1].low))
    assert page.what_if(dragged.rules).shares["motion.coarse"] == what.shares["motion.coarse"] == (25, None)
    second = page.what_if(typed.with_rule(Rule("aesthetic", min=16)).rules)
    assert second.shares["aesthetic"] == (50, None)
    assert page.what_if(View(parse_rules({"motion.coarse": QUARTER})).rules).shares["motion.coarse"] == (25, None)


def job(clips, **decision):
    data = {"input": {"uris": ["."]}, "output": clips.path, "decision": decision, "models": {"profile": "small"}}
    spec = with_preset(parse_spec(data, "job"))
    measured = {"black", "motion.coarse", "aesthetic", "text_area", "short_side", "crop_loss", "height", AMONG}
    gaps = Gaps([name for name in spec.decision.rules if name not in measured])
    return spec, job_rules(without_gaps(spec, gaps), clips.catalog.now())


@pytest.mark.parametrize(
    ("decision", "wanted"),
    [
        ({"preset": "clean", "rules": {"motion.coarse": QUARTER}}, CLEAN[4:]),
        ({"preset": "clean", "rules": {"motion.coarse": QUARTER, AMONG: {}}}, CLEAN),
        ({"preset": "finetune"}, CLEAN[4:]),
        ({"preset": "finetune", "rules": {"height": QUARTER}}, CLEAN[4 + 3 :]),
        ({"preset": "paper-exact"}, range(6, 24)),
    ],
)
def test_a_jobs_percentages_extend_its_preset(clips, decision, wanted):
    _, rules = job(clips, **decision)
    assert numbers(clips.filter(rules)) == list(wanted)


def test_deferred_scores_reach_every_clip_that_the_final_percentages_can_keep(clips):
    _, rules = job(clips, preset="finetune", rules={"height": {"drop_highest": "25%"}})
    assert np.isin(numbers(clips.filter(rules)), numbers(clips.filter(_cheap(rules, {"aesthetic"})))).all()
    assert _cheap(rules, {"aesthetic"}).percentages == set()


def test_a_dataset_whose_job_took_percentages_of_all_clips_goes_on_so(clips):
    spec, _ = job(clips, preset="clean", rules={"motion.coarse": QUARTER})
    clips.decide({"crop": "auto", "black": {"max": 0.1}, "motion.coarse": QUARTER})
    clips.dataset.storage.write("job.yaml", spec.as_yaml().encode())
    clips.dataset.storage.remove("format.json")
    for preset, wanted in (("clean", CLEAN), ("clean@newest", CLEAN[4:])):
        assert numbers(clips.filter(job(clips, preset=preset, rules={"motion.coarse": QUARTER})[1])) == list(wanted)
