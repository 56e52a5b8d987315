"""Marked overlays, choices about whole videos, the review queue and the audit."""

import json
import shutil

import numpy as np
import pytest
from click.testing import CliRunner

import clipmill
from curation.scorers.overlays.marks import Subject, repair_columns
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.decisions.audit import Audit, estimate, estimate_words
from pipelines.catalog.decisions.files import bounds_of
from pipelines.choices.review.queue import Queue
from pipelines.commands.main import main
from pipelines.report.page import write_report
from tests.pipelines.catalog.missed_logo import LOGO, logo_dataset
from tests.pipelines.choices.test_corrections import exported
from tests.pipelines.export.masked import OVERLAY, RULES, masked_dataset, overlay_pixels
from tests.pipelines.many_files import in_files
from tests.synthetic import make_dataset

pytestmark = pytest.mark.xdist_group("review")


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    return logo_dataset(tmp_path_factory.mktemp("logo") / "out", clips=12, sources=3)


@pytest.fixture
def out(template, tmp_path):
    return shutil.copytree(template, tmp_path / "out")


@pytest.fixture
def clips(out):
    return clipmill.open(out)


def edit(*arguments):
    return CliRunner().invoke(main, ["edit", *map(str, arguments)])


def ids(clips):
    return clips.to_arrow(["clip_id"])["clip_id"].to_pylist()


def queue_of(clips):
    now = clips.catalog.now()
    return Queue(now, now.edits, bounds_of(now, clips.decision().record))


@pytest.mark.long
def test_one_box_takes_a_logo_out_of_a_video_and_no_other(out, clips):
    assert "4 cropped" in edit("overlay", out, ",".join(map(str, LOGO)), "--source", "film 0.mp4").output
    for clip in clips.decision():
        assert overlay_pixels(clip.frames(fps=1)).any() != clip.source_uri.endswith("0.mp4")
    clips.undo_edit()
    assert [clip.delivery.is_cropped for clip in clips.decision()] == [False] * 9


@pytest.mark.long
def test_a_box_follows_a_split_into_the_shards(out, clips):
    clips[:1].mark_overlay(LOGO)
    parts, samples = clips.split_clip(ids(clips)[0], 1), exported(out)
    assert not any(overlay_pixels(clips.decision()[each.clip_id].frames()).any() for each in parts)
    assert all(samples[each.clip_id][1]["width"] * samples[each.clip_id][1]["height"] < 256 * 108 for each in parts)


def test_a_box_that_no_crop_removes_is_masked_or_drops_its_clip_until_it_is_removed(out, clips):
    clips.decide({"overlay_left": {"max": 0.6}, "crop": "auto", "overlays": "mask"}, "masks")
    clip_id = ids(clips)[0]
    assert "1 dropped (crop removes too much)" in edit("overlay", out, "0.4,0.4,0.6,0.6", clip_id).output
    assert len(clips.decision("masks")[clip_id].delivery.mask) == 1
    assert "1 kept uncropped" in edit("overlay", out, "0,0,1,1", clip_id, "--remove").output


def test_the_crop_for_a_box_spares_a_face_and_what_moves(clips):
    corner = OVERLAY | {"left": 0.8, "top": 0.0, "right": 1.0, "bottom": 0.2, "start_s": 0.0, "end_s": 2.0}
    row, still, moving = dict(clips[0]) | {"overlay_boxes": [corner]}, np.zeros((16, 16)), np.zeros((16, 16))
    moving[8:, 14:] = 30

    def cuts_the_right_off(faces, motion):
        return repair_columns(row, [Subject(faces, motion)], may_grow=False)["clean_right"] < 1

    assert cuts_the_right_off([], still)
    assert not cuts_the_right_off([[0.8, 0.4, 0.95, 0.7, 0.99]], still)
    assert not cuts_the_right_off([], moving)


def test_rules_judge_the_overlays_in_a_manual_crop_and_a_false_one_can_be_removed(tmp_path):
    kinds, clips = masked_dataset(tmp_path), clipmill.open(tmp_path)
    clips.decide(RULES)
    clips.crop_clip(kinds["face"], (0, 0, 1, 0.97))
    assert kinds["face"] not in ids(clips.decision())
    clips.crop_clip(kinds["face"], (0, 0, 0.35, 1))
    assert not overlay_pixels(clips.decision()[kinds["face"]].frames()).any()

    clips.where(f"clip_id={kinds['cropped']}").mark_overlay((0.8, 0, 1, 1), present=False)
    assert clips.decision()[kinds["cropped"]].delivery.box.width == 256

    clips.catalog.edits.commit("crop, as a release stored it", lambda: {("crop", kinds["text"]): "[0, 0, 1, 0.97]"})
    assert kinds["text"] in ids(clips.filter(RULES))


def test_undoing_the_drop_of_a_video_brings_back_earlier_choices_and_leaves_later_ones(clips):
    video = clips.where(source="film 0.mp4").sort("overlay_left")
    video[3:].keep()
    video[:1].drop(whole_videos=True)
    assert not len(video.decision())
    video[1:2].keep()
    clips.undo_edit()
    assert ids(video.where(verdict="kept by hand")) == ids(video)[1::2]
    assert len(video.decision()) == 4


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ("overlay 10,10,80,40 {}", "a box is left, top, right, bottom as fractions"),
        ("overlay 0,0,0.1,0.1 {} --remove", "no detected overlay is centred in this box"),
        ("crop nobody 0,0,0.5,1 --whole-videos", "no clip has the id 'nobody'"),
        ("drop {} --whole-videos --decision other", "no decision called 'other'"),
        ("split {} --at 0.04", "trim the clip instead"),
    ],
)
def test_a_wrong_choice_is_explained_and_changes_nothing(out, clips, arguments, said):
    name, *rest = arguments.format(ids(clips)[0]).split()
    assert said in edit(name, out, *rest).output
    assert not (out / "edits").exists()


def test_a_box_is_refused_for_clips_that_were_not_searched_for_overlays(tmp_path):
    with pytest.raises(DatasetError, match="clipmill score"):
        clipmill.open(make_dataset(tmp_path, clips=1, media=False)).mark_overlay(LOGO)


def test_a_box_warns_where_no_decision_repairs_it(clips):
    clips.decide({"height": {"min": 1}})
    with pytest.warns(UserWarning, match="decide with `crop: auto`"):
        clips[:1].mark_overlay(LOGO)


def test_the_queue_starts_at_the_threshold_rotates_through_the_videos_and_resumes(clips):
    rows, first = list(clips), queue_of(clips).next(3)
    assert len({rows[place].source_id for place in first}) == 3
    assert all(abs(rows[place]["overlay_left"] - 0.6) < 0.2 for place in first)
    queue_of(clips).confirm([rows[place].clip_id for place in first], first)
    assert sorted(queue_of(clips).next(20) + first) == list(range(12))
    clips.decide({"duration_s": {"min": 3}})
    assert not queue_of(clips).next(20), "watching a clip cannot tell that its duration is wrong"


@pytest.mark.long
def test_an_audit_reaches_the_report_and_the_card_and_says_when_it_is_outdated(out, clips):
    audit = Audit(clips.catalog.edits, "default")
    audit.draw(4)
    kept, dropped = (list(audit.sample(verdict)) for verdict in ("kept", "dropped"))
    audit.answer({kept[3]: "logo"})
    assert audit.result() is None, "a clip that was picked out does not count yet"
    audit.answer(dict.fromkeys(kept[:3], "clean") | {dropped[0]: "usable", dropped[1]: "rightly dropped"})
    with pytest.raises(DatasetError, match="there are: clean, logo"):
        audit.answer({kept[0]: "usable"})
    clips.decision().write_shards()
    write_report(str(out), "default")
    for file in ("report.html", "shards/default/README.md"):
        text = (out / file).read_text()
        assert all(each in text for each in ("75 % clean", "Flaws: logo 1", "(overlay_left above): 50 % right"))
    assert not json.loads((out / "statistics/default.json").read_text())["audit"]["outdated"]

    clips.crop_clip(kept[3], (0, 0, 0.8, 1))
    assert audit.result()["outdated"]
    with pytest.raises(DatasetError, match="draw a new one"):
        audit.answer({kept[3]: "clean"})
    audit.draw(4)
    assert list(audit.sample("kept")) != kept


def test_a_sample_depends_neither_on_the_queue_nor_on_the_files(out, clips):
    audit = Audit(clips.catalog.edits, "default")
    audit.draw(5, seed=7)
    sample = list(audit.sample())
    queue_of(clips).confirm(ids(clips)[:6], range(6))
    in_files(out, 1)
    clips.decide({"overlay_left": {"max": 0.6}, "crop": "auto"})
    audit.draw(5, seed=7)
    assert (out / "decisions/parts").exists()
    assert list(audit.sample()) == sample


def test_a_drawn_clip_may_have_unknown_keys(clips):
    audit = Audit(clips.catalog.edits, "default")
    audit.draw(5, seed=7)
    sample = audit.sample()
    later = {("audit:default", key): json.dumps(each._asdict() | {"later": 1}) for key, each in sample.items()}
    assert clips.catalog.edits.commit("audit", lambda: later)
    assert audit.sample() == sample


def test_the_interval_is_wider_where_the_flaws_share_a_video():
    answers = [False] * 9 + [True] * 91
    apart = estimate(answers, [str(clip) for clip in range(100)])
    assert estimate_words(apart._asdict(), "clean") == "91 % clean (84 to 96), from 100 clips"
    assert estimate(answers, [str(clip // 10) for clip in range(100)]).low < 0.7


def test_a_kept_clip_whose_embeddings_drift_is_the_most_doubtful(tmp_path):
    def change(number, row):
        row.update(frame_drift=0.3 if number == 2 else 0.02, text_area=[0.0] * 3)

    clipmill.open(make_dataset(tmp_path, clips=4, sources=4, media=False, change=change)).save("default")
    queue = queue_of(clipmill.open(tmp_path))
    (place,) = queue.next(1)
    assert queue.cues([place]) == ["another scene?"]
