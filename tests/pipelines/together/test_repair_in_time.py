"""A title in a clip's first second is trimmed off, for every reader, and a person's corrections start from that."""

import io
import json
import shutil
import subprocess
import tarfile

import av
import cv2
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from click.testing import CliRunner

import clipmill
from curation.clips.clean_range import CleanRange, clean_range, range_columns
from curation.clips.correction import correction_of
from curation.rules.rules import parse_rules
from curation.scoring.finished_clip import FinishedClip
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.tables.media import clip_thumbnail
from pipelines.catalog.verdicts.stale import stale_scores
from pipelines.catalog.words.formatting import clock, repair_words
from pipelines.commands.main import main
from pipelines.dashboard.browse.browser import Browser
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.view import read_view
from pipelines.dashboard.decide.balance_page import read_balance
from pipelines.selection.listing import Query
from pipelines.trainers.drop import drop_piece
from pipelines.trainers.run import Order, preview
from tests.media.packaged import rgb
from tests.pipelines.job.in_process import in_process

pytestmark = pytest.mark.xdist_group("repair_in_time")
FPS, FRAMES, TITLE_FRAMES = 25, 125, 30
RED = (255, 0, 0)


@pytest.fixture(scope="module")
def curated(tmp_path_factory):
    folder = tmp_path_factory.mktemp("titled")
    frames = np.stack([cv2.resize(rgb("bigbuckbunny.mp4", number), (512, 288)) for number in range(132)])
    changes = np.abs(np.diff(frames[:, ::4, ::4].astype(int), axis=0)).mean(axis=(1, 2, 3))
    frames = np.delete(frames, 1 + changes.argsort()[:7], axis=0)  # the film repeats a frame each second
    for frame in frames[:TITLE_FRAMES]:
        for color, x in ((RED, 88), (RED, 91), ((255, 255, 255), 85)):
            cv2.putText(frame, "EPISODE ONE", (x, 160), cv2.FONT_HERSHEY_SIMPLEX, 1.7, color, 4, cv2.LINE_AA)
    command = f"ffmpeg -v error -f rawvideo -pix_fmt rgb24 -s 512x288 -r {FPS} -i - -f lavfi -i sine=d=5"
    options = "-pix_fmt yuv420p -preset veryfast -threads 1"
    subprocess.run([*command.split(), *options.split(), folder / "a.mp4"], input=frames.tobytes(), check=True)
    with in_process():
        clipmill.curate(folder / "a.mp4", folder / "out", preset="clean", progress=False)
    return folder / "out"


@pytest.fixture
def out(curated, tmp_path):
    return shutil.copytree(curated, tmp_path / "out")


def kept(out):
    return clipmill.open(out, "default")


def shows_title(frames):
    red, green, _ = np.moveaxis(frames.astype(int), 3, 0)
    return (red - green > 120).mean(axis=(1, 2)) > 0.002


def shard_sample(out):
    (shard,) = out.glob("shards/default/*.tar")
    with tarfile.open(shard) as tar:
        files = {member.name.rpartition(".")[2]: tar.extractfile(member).read() for member in tar}
    with av.open(io.BytesIO(files["mp4"])) as video:
        frames = np.stack([frame.to_ndarray(format="rgb24") for frame in video.decode(video=0)])
    return frames, json.loads(files["json"])


@pytest.mark.long
def test_the_shards_hold_the_frames_after_the_title_and_say_which_they_are(curated):
    (clip,) = kept(curated)
    frames, about = shard_sample(curated)
    start = clip.clean_start_frame
    assert TITLE_FRAMES <= start <= TITLE_FRAMES + FPS // 2
    assert f"| {clock(about['duration_s'])} |" in (curated / "shards/default/README.md").read_text()
    assert len(frames) == about["frames"] == len(clip.frames()) == FRAMES - start
    assert not shows_title(frames).any()
    assert (about["start_frame"], about["start_s"], about["width"]) == (start, pytest.approx(start / FPS), 512)
    assert about["duration_s"] == pytest.approx((FRAMES - start) / FPS)
    record = read_decision(kept(curated).dataset, "default")
    assert f"1 clip trimmed by {start / FPS:.1f} s in all" in repair_words(record)
    assert clip.clean_reason == "an overlay"
    assert "trimmed to" in (curated / "report.html").read_text()


def test_the_stored_clip_stays_whole_and_says_where_the_title_is(curated):
    (clip,) = clipmill.open(curated)
    assert shows_title(clip.frames()).sum() == TITLE_FRAMES
    box = max(clip.overlay_boxes, key=lambda each: each["probability"])
    assert box["left"] < 0.17 < 0.8 < box["right"]
    assert (box["start_s"], box["end_s"]) == (0, clip.clean_start_s)


def test_scores_and_rules_see_the_trimmed_clip(curated):
    table = pq.read_table(curated / "clips")
    assert not stale_scores(table, ["motion_coarse"], 0.4)["motion_coarse"].any()
    assert stale_scores(table, ["motion_coarse"], None)["motion_coarse"].all()
    clips = clipmill.open(curated)
    assert len(clips.filter({"duration_s": {"min": 4.5}})) == 1
    assert not clips.filter({"crop": "auto", "duration_s": {"min": 4.5}})
    assert not clips.filter({"trim_loss": {"max": 0.1}})


def test_decide_counts_the_delivered_time(curated):
    data, (clip,) = OpenDataset("out", kept(curated).dataset), clipmill.open(curated)
    delivered_s = shard_sample(curated)[1]["duration_s"]

    def seconds(rules):
        funnel = data.what_if(parse_rules(rules)).funnel
        assert funnel["unaccounted_s"] == pytest.approx(0, abs=1e-3)
        return {step["step"]: step["seconds"] for step in funnel["steps"]}

    trimmed = seconds({"crop": "auto"})
    assert (trimmed["auto_trimmed"], trimmed["kept"]) == pytest.approx((5 - delivered_s, delivered_s))
    assert seconds({})["kept"] == 5
    too_short = {"crop": "auto", "duration_s": {"min": 4.5}}
    assert "auto_trimmed" not in seconds(too_short)
    manual = seconds(too_short | {"by_hand": {"keep": [clip.clip_id]}})
    assert manual["kept_by_hand"] == manual["kept"] == pytest.approx(delivered_s)


@pytest.mark.parametrize("is_trimmed", [True, False])
def test_browse_shows_the_delivered_time(out, is_trimmed):
    about = shard_sample(out)[1]
    start_s, duration_s = (about["start_s"], about["duration_s"]) if is_trimmed else (0, 5)
    clips = clipmill.open(out, "none").filter({"crop": "auto"} if is_trimmed else {"height": {"min": 1}}).save("shown")
    assert clock(duration_s) in repr(clips)

    data = OpenDataset("out", clips.dataset)
    browser = Browser(data, read_view(data, {"decision": "shown"}))
    key = browser.start(Query())
    (tile,) = browser.tiles(key, 0, "", details=False)
    assert (tile["start"], tile["duration"]) == pytest.approx((start_s, duration_s))
    assert browser.summary(key)["duration"] == clock(duration_s)
    assert browser.timeline("a.mp4")["clips"][0]["duration"] == 5

    printed = CliRunner().invoke(main, ["browse", str(out), "--decision", "shown"])
    assert f"{clock(start_s)} + {clock(duration_s)}" in printed.stdout
    assert f"1 clip, {clock(duration_s)}" in printed.stderr


def test_an_export_quotes_only_the_words_that_it_holds(out):
    (path,) = out.glob("clips/*.parquet")
    table = pq.read_table(path)
    words = [{"word": word, "start_s": at, "end_s": at + 0.4} for word, at in (("gone", 0.2), ("stays", 3.0))]
    rows = [row | {"transcript": "gone stays", "transcript_words": words} for row in table.to_pylist()]
    pq.write_table(pa.Table.from_pylist(rows, table.schema), path)
    kept(out).write_shards()
    (clip,), (_, about) = kept(out), shard_sample(out)
    assert clip.transcript == about["transcript"] == "stays"
    assert about["transcript_words"][0]["start_s"] == pytest.approx(3.0 - clip.clean_start_s)


@pytest.mark.long
def test_a_manual_trim_narrows_the_automatic_one_or_replaces_it(out):
    clips = kept(out)
    (clip,) = clips
    assert len(clips.trim_clip(clip.clip_id, end=4).frames()) == 4 * FPS - clip.clean_start_frame
    assert shows_title(clips.trim_clip(clip.clip_id, 0, 5).frames()).sum() == TITLE_FRAMES
    assert len(clips.crop_clip(clip.clip_id, "auto").frames()) == FRAMES - clip.clean_start_frame


def test_a_manual_crop_does_not_bring_the_title_back(out):
    (clip,) = kept(out)
    clipmill.open(out).crop_clip(clip.clip_id, (0, 0, 0.75, 1))
    assert kept(out)[0].frames().shape == (FRAMES - clip.clean_start_frame, 288, 384, 3)
    clipmill.open(out).undo_edit()
    assert kept(out)[0].delivery == clip.delivery


@pytest.mark.parametrize(("at_s", "parts"), [pytest.param(3.0, 2, marks=pytest.mark.long), (1.0, 1)])
def test_no_part_of_a_split_clip_is_delivered_with_the_title(out, at_s, parts):
    (clip,) = kept(out)
    clipmill.open(out).split_clip(clip.clip_id, at_s)
    delivered = [each.frames() for each in kept(out)]
    assert len(delivered) == parts
    assert sum(map(len, delivered)) == FRAMES - clip.clean_start_frame
    assert not shows_title(np.concatenate(delivered)).any()


@pytest.mark.long
def test_a_trainer_gets_the_same_frames_and_a_dropped_piece_leaves_the_title_out(out):
    dataset, order = kept(out).dataset, Order("musubi-tuner", lengths=(17,), caption="none", trigger="any")
    plan = preview(dataset, order)
    (clip,) = plan.clips
    assert clip.row["start_s"] == kept(out)[0].clean_start_s
    drop_piece(dataset, "default", clip, plan.model, 1)
    assert sum(len(each.files) for each in preview(dataset, order).clips) == len(clip.files) - 1
    assert not any(shows_title(each.frames()).any() for each in kept(out))


@pytest.mark.long
def test_a_merge_and_the_removal_of_another_video_keep_the_trim(out, tmp_path):
    (clip,), (frames, _) = kept(out), shard_sample(out)
    other, merged = tmp_path / "b.mp4", tmp_path / "merged"
    command = "ffmpeg -v error -f lavfi -i color=gray:s=128x72:d=3 -pix_fmt yuv420p"
    subprocess.run([*command.split(), other], check=True)

    def check_delivery():
        assert [each.delivery for each in kept(merged)] == [clip.delivery]
        assert np.array_equal(shard_sample(merged)[0], frames)
        assert read_decision(kept(merged).dataset, "default")["trimmed_s"] == pytest.approx(clip.clean_start_s)

    with in_process():
        clipmill.curate(other, tmp_path / "other", preset="clean", progress=False)
        assert len(clipmill.merge([tmp_path / "other", out], merged, copy=True, shards=True, progress=False)) == 2
        check_delivery()
        clipmill.remove(merged, other)
    assert len(clipmill.open(merged)) == 1
    check_delivery()


def test_the_thumbnail_is_not_of_the_frames_that_are_trimmed_off(curated):
    (clip,) = clipmill.open(curated)
    late = FinishedClip(dict(clip) | range_columns(CleanRange(0, 25, 0.0, 1.0)), clip.read_bytes(), None)
    late.add_thumbnail()
    image = cv2.imdecode(np.frombuffer(late.thumbnail, np.uint8), cv2.IMREAD_COLOR_RGB)
    assert shows_title(image[None]).all()
    first = clip_thumbnail(kept(curated).dataset, clip, "first", clean_range(clip))
    assert not shows_title(cv2.imdecode(np.frombuffer(first, np.uint8), cv2.IMREAD_COLOR_RGB)[None]).any()


def test_a_scorer_that_decodes_the_clip_itself_sees_the_trimmed_one(curated):
    (clip,) = clipmill.open(curated)
    given = clipmill.ClipInput(
        None, None, clip.read_bytes(), dict(clip), crop=clip.delivery.box, trim=clean_range(clip)
    )
    for wanted, count in ((clipmill.Frames(), 3), (clipmill.Frames(fps=5), 5 * (5 - clip.clean_start_s))):
        frames, _ = given.sample(wanted)
        assert len(frames) == pytest.approx(count, abs=1)
        assert not shows_title(frames).any()


def test_every_file_and_page_counts_the_delivered_seconds(out):
    delivered_s = pytest.approx(kept(out)[0].delivery.duration_s)
    assert json.loads((out / "statistics/default.json").read_text())["yield"]["kept_s"] == delivered_s
    assert pq.read_table(out / "statistics/default.sources.parquet")["kept_s"].to_pylist() == [delivered_s]
    data = OpenDataset("out", kept(out).dataset)
    assert read_balance(data, read_view(data, {}), 1).after == (1, delivered_s)


def test_a_box_and_a_crop_of_the_video_keep_the_trim_also_after_scoring(out):
    (clip,), clips = kept(out), clipmill.open(out)
    clips.mark_overlay((0.9, 0.8, 1, 1), whole_videos=True)
    (marked,) = kept(out)
    assert marked.delivery.is_cropped
    assert marked.delivery.span == clip.delivery.span
    with in_process():
        clipmill.score(out, decision="default", progress=False)
    assert kept(out)[0].delivery == marked.delivery
    assert not correction_of(kept(out)[0]).stale
    clips.crop_videos((0, 0, 0.75, 1))
    assert kept(out)[0].frames().shape == (FRAMES - clip.clean_start_frame, 288, 384, 3)
    clips.undo_edit()
    assert kept(out)[0].delivery == marked.delivery


def test_a_trim_that_brings_the_title_back_drops_the_clip_also_after_scoring(out):
    kept(out).trim_clip(kept(out)[0].clip_id, 0, 5)
    assert not len(kept(out))
    with in_process():
        clipmill.score(out, decision="default", progress=False)
    assert not len(kept(out))
