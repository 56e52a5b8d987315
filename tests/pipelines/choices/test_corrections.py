"""Trim, split, join and crop, judged by the frames and samples that exports hold."""

import io
import json
import shutil
import tarfile
from pathlib import Path

import av
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from click.testing import CliRunner
from hypothesis import HealthCheck, Phase
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, precondition, rule, run_state_machine_as_test

import clipmill
from curation.clips.correction import MANUAL_CROP
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.decisions.files import read_decision, read_rows
from pipelines.catalog.statistics.funnel import statistics
from pipelines.catalog.tables.media import clip_thumbnail
from pipelines.changes.removal.prune import prune_clips
from pipelines.changes.removal.remove import remove_videos
from pipelines.choices import corrections, writes
from pipelines.commands.main import main
from pipelines.export.shards.write import export
from tests.examples import examples
from tests.model.data.small_dataset import small_dataset
from tests.pipelines.job.in_process import in_process

FPS, FRAMES, WIDTH, HEIGHT, HZ = 10, 60, 128, 96, 48000
BITS, BAND_PX = 6, 4
SPEC = {"preset": "none", "clips": {"min": "1 s", "max": "2 s"}, "shards": {"write": False}}
LEFT_HALF, RIGHT_HALF = (0, 0, 0.5, 1), (0.5, 0, 1, 1)


def write_video(path, shade=0):
    """One shot. Bands at the top of each frame give its number, and red rises from left to right. The audio has a
    beep in the middle of every fifth frame."""
    with av.open(path, "w") as out:
        video = out.add_stream("libx264", rate=FPS, width=WIDTH, height=HEIGHT, options={"crf": "10", "g": "7"})
        audio = out.add_stream("aac", rate=HZ, layout="mono")
        for number in range(FRAMES):
            image = np.full((HEIGHT, WIDTH, 3), 90 + shade, np.uint8)
            image[..., 0] = np.arange(WIDTH) * 2
            for bit in range(BITS):
                image[bit * BAND_PX : (bit + 1) * BAND_PX] = 140 if number >> bit & 1 else 100
            out.mux(video.encode(av.VideoFrame.from_ndarray(image, "rgb24")))
            samples = np.zeros((1, HZ // FPS), np.float32)
            samples[0, 2160:2640] = 0.8 * np.sin(np.arange(480) * 0.3) * (number % 5 == 0)
            frame = av.AudioFrame.from_ndarray(samples, "fltp", "mono")
            frame.sample_rate, frame.pts = HZ, number * HZ // FPS
            out.mux(audio.encode(frame))
        out.mux(video.encode())
        out.mux(audio.encode())


def numbers_of(images):
    bands = np.asarray(images)[:, BAND_PX // 2 : BITS * BAND_PX : BAND_PX].mean(axis=(2, 3)) > 120
    return (bands << np.arange(BITS)).sum(axis=1).tolist()


def shown(mp4):
    """The source's frames that a file has, and the columns of pixels."""
    with av.open(io.BytesIO(mp4)) as file:
        images = np.stack([frame.to_ndarray(format="rgb24") for frame in file.decode(video=0)])
    left = round(images[:, -8:, 8, 0].mean() / 2 / 16 - 0.5) * 16
    return numbers_of(images), (left, left + images.shape[2])


def beeps_s(mp4):
    with av.open(io.BytesIO(mp4)) as file:
        frames = list(file.decode(audio=0))
    loud = np.flatnonzero(np.abs(np.concatenate([frame.to_ndarray()[0] for frame in frames])) > 0.4)
    return frames[0].time + loud[np.diff(loud, prepend=-HZ) > HZ // FPS] / HZ


def exported(out, decision="default"):
    """By clip id: the mp4, the JSON and the caption in the decision's shards."""
    found = {}
    for shard in export(str(out), decision)["shardlist"]:
        with tarfile.open(out / "shards" / decision / shard["url"]) as tar:
            for member in tar:
                found.setdefault(member.name.partition(".")[0], []).append(tar.extractfile(member).read())
    return {key: (mp4, json.loads(meta), text.decode()) for key, (mp4, meta, text) in found.items()}


def edit(*arguments):
    return CliRunner().invoke(main, ["edit", *map(str, arguments)])


@pytest.fixture(autouse=True)
def here():
    with in_process() as executor:
        yield executor


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    folder = tmp_path_factory.mktemp("corrections")
    (folder / "videos").mkdir()
    write_video(folder / "videos/a.mp4")
    with in_process():
        clipmill.curate(folder / "videos", folder / "out", **SPEC)
    return folder


@pytest.fixture
def out(made, tmp_path):
    return Path(shutil.copytree(made / "out", tmp_path / "out"))


@pytest.fixture
def clips(out):
    return clipmill.open(out)


@pytest.fixture
def ids(clips):
    assert [clip["frames"] for clip in clips] == [20, 20, 20]
    return [clip.clip_id for clip in clips]


@pytest.mark.long
def test_exports_have_the_frames_that_any_sequence_of_corrections_and_undos_leaves(made, tmp_path_factory):
    class Corrections(RuleBasedStateMachine):
        """The model: by clip id, its first frame and its end in the source, and its columns of pixels."""

        def __init__(self):
            super().__init__()
            self.out = Path(shutil.copytree(made / "out", tmp_path_factory.mktemp("sequence") / "out"))
            self.clips = clipmill.open(self.out)
            self.model = {c.clip_id: (c.start_frame, c.start_frame + c["frames"], (0, WIDTH)) for c in self.clips}
            self.earlier = []

        def pick(self, data):
            """A clip, and the source's frames at which its stored clips start and end."""
            clip_id = data.draw(st.sampled_from(sorted(self.model, key=self.model.get)))
            delivery = self.clips[clip_id].delivery
            origin = self.model[clip_id][0] - (delivery.span.start if delivery.span else 0)
            return clip_id, origin, origin + delivery.stored.frames

        @rule(data=st.data())
        def trim(self, data):
            clip_id, origin, limit = self.pick(data)
            start = data.draw(st.integers(origin, limit - 1))
            end = data.draw(st.integers(start + 1, limit))
            times = (start - origin) / FPS, (end - origin) / FPS
            if any(first < end and start < last for key, (first, last, _) in self.model.items() if key != clip_id):
                with pytest.raises(DatasetError, match="would overlap"):
                    self.clips.trim_clip(clip_id, *times)
                return
            done = corrections.trim(self.clips.catalog, clip_id, *times)
            self.follow(done, {clip_id: (start, end, self.model[clip_id][2])})

        @rule(data=st.data())
        def split(self, data):
            clip_id, origin, _ = self.pick(data)
            start, end, columns = self.model[clip_id]
            if end - start > 3:
                at = data.draw(st.integers(start + 2, end - 2))
                done = corrections.split(self.clips.catalog, clip_id, (at - origin) / FPS)
                assert done.clip_ids[1] not in self.model
                self.follow(done, {clip_id: (start, at, columns), done.clip_ids[1]: (at, end, columns)})

        @precondition(lambda self: len(self.model) > 1)
        @rule(data=st.data())
        def join(self, data):
            order = sorted(self.model, key=self.model.get)
            place = data.draw(st.integers(0, len(order) - 2))
            early, late = order[place : place + 2]
            (start, end, columns), (late_start, late_end, _) = self.model[early], self.model[late]
            if late_start // 20 - (end - 1) // 20 > 1:  # all of a stored clip was trimmed away between them
                with pytest.raises(DatasetError, match="in neither clip"):
                    self.clips.join_clips(late, early)
                return
            done = corrections.join(self.clips.catalog, late, early)
            self.follow(done, {early: (start, late_end, columns), late: None})

        @rule(data=st.data(), rectangle=st.sampled_from([LEFT_HALF, RIGHT_HALF, "none", "auto"]))
        def crop(self, data, rectangle):
            clip_id, _, _ = self.pick(data)
            columns = {LEFT_HALF: (0, WIDTH // 2), RIGHT_HALF: (WIDTH // 2, WIDTH)}.get(rectangle, (0, WIDTH))
            done = corrections.crop(self.clips.catalog, clip_id, rectangle)
            self.follow(done, {clip_id: (*self.model[clip_id][:2], columns)})

        @precondition(lambda self: self.earlier)
        @rule()
        def undo(self):
            self.clips.undo_edit()
            self.model = self.earlier.pop()

        def follow(self, done, changed):
            if done.change:
                self.earlier.append(self.model)
            self.model = {key: value for key, value in (self.model | changed).items() if value}

        def teardown(self):
            samples = exported(self.out)
            assert samples.keys() == self.model.keys()
            for clip_id, (start, end, columns) in self.model.items():
                mp4, meta, _ = samples[clip_id]
                assert shown(mp4) == (list(range(start, end)), columns)
                assert (meta["start_frame"], meta["frames"]) == (start, end - start)
                assert (meta["start_s"], meta["duration_s"]) == pytest.approx((start / FPS, (end - start) / FPS))
            seconds = sum(end - start for start, end, _ in self.model.values()) / FPS
            assert read_decision(self.clips.dataset, "default")["seconds"]["kept"] == pytest.approx(seconds)

    few = examples(3, stateful_step_count=10, phases=[Phase.generate], suppress_health_check=list(HealthCheck))
    run_state_machine_as_test(Corrections, settings=few)


@pytest.mark.long
def test_audio_stays_in_sync_through_joins_and_a_trim(out, clips, ids):
    clips.join_clips(ids[0], ids[1])
    clips.join_clips(ids[0], ids[2])
    clips.trim_clip(ids[0], 0.3, 5.8)
    ((mp4, _, _),) = exported(out).values()
    assert shown(mp4)[0] == list(range(3, 58))
    funnel = statistics(clips.catalog.now().with_all_scores(), [])["funnel"]
    assert [step["seconds"] for step in funnel["steps"] if step["step"] == "trimmed"] == [0.5]
    assert funnel["unaccounted_s"] == 0
    assert beeps_s(mp4) == pytest.approx(np.arange(5, 58, 5) / FPS - 0.3 + 0.045, abs=0.004)


@pytest.mark.long
def test_a_trainers_folder_and_a_thumbnail_show_the_corrected_clip(clips, ids, tmp_path):
    folder = tmp_path / "set"
    clips.decision().export(folder, caption="none", trigger="x")
    _, second = clips.split_clip(ids[1], 1.5)
    clips.crop_clip(second.clip_id, RIGHT_HALF)
    clips.decision().export(folder, caption="none", trigger="x")
    whole, right = (0, WIDTH), (WIDTH // 2, WIDTH)
    wanted = [(0, 20, whole), (20, 35, whole), (35, 40, right), (40, 60, whole)]
    assert sorted(shown(file.read_bytes()) for file in folder.rglob("*.mp4")) == [
        (list(range(start, end)), columns) for start, end, columns in wanted
    ]
    assert shown(clip_thumbnail(clips.dataset, second)) == ([37], whole)


@pytest.mark.long
def test_the_second_part_of_a_split_is_a_clip_of_its_own(out, clips, ids):
    clips.decide({"duration_s": {"min": 5}, "validation_split": {"fraction": "50%"}})
    clips.set_captions({ids[0]: "a fox"})
    clips[:1].keep()
    second = clips.split_clip(ids[0], 1.2)[1].clip_id
    assert clips[second].caption == "a fox"
    clips.set_captions({second: "a hen"})
    assert {clip.clip_id: clip.caption for clip in clips.decision()} == {ids[0]: "a fox", second: "a hen"}
    assert len(set(read_rows(clips.dataset, "default")["split"].to_pylist())) == 1
    clips[1:2].drop()
    assert [clip.clip_id for clip in clips.decision()] == [ids[0]]
    clips.undo_edit(2)
    assert len(clips) == 3
    assert clips.split_clip(ids[0], 1.2)[1].clip_id == second


def test_rules_judge_the_corrected_duration_and_a_percentage_keeps_its_threshold(clips, ids):
    clips.decide({"duration_s": {"min": 3}}, "long")
    clips.decide({"start_s": {"drop_lowest": "34%"}}, "late")
    clips.join_clips(ids[1], ids[2])
    assert [clip.duration_s for clip in clips.decision("long")] == pytest.approx([4])
    assert [clip.clip_id for clip in clips.decision("late")] == [ids[1]]
    clips.undo_edit()
    assert (len(clips.decision("long")), len(clips.decision("late"))) == (0, 2)


def test_a_manual_crop_overrides_crop_loss(clips, ids):
    clips.crop_clip(ids[0], (0, 0, 0.25, 1))
    kept = clips.filter({"crop": "auto", "crop_loss": {"max": 0.1}, "width": {"max": 40}})
    assert [clip.frames().shape for clip in kept] == [(20, HEIGHT, 32, 3)]


@pytest.mark.long
def test_score_measures_only_what_a_correction_made_stale_on_the_delivered_frames(made, out, clips, ids, here):
    first = clipmill.scorer(name="first", timeout_s=None)(lambda frames: numbers_of(frames)[0] + frames.shape[2] / 1000)
    clipmill.score(out, scorers=[first])
    clips.decide({"first": {"min": 10}})
    clips.trim_clip(ids[0], start=1.2)
    second = clips.split_clip(ids[2], 0.5)[1].clip_id
    clips.crop_clip(second, LEFT_HALF)
    assert ids[0] not in [clip.clip_id for clip in clips.decision()]
    assert any("2 clips have stale scores" in line for line in export(str(out), "default")["warnings"])
    here.stored.clear()
    clipmill.score(out, scorers=[first], decision="default")
    assert {each.partition("@")[0] for each in here.stored} == {ids[0], ids[2], second}
    assert [clip.first for clip in clips.decision()] == pytest.approx([12.128, 20.128, 40.128, 45.064])
    assert "warnings" not in export(str(out), "default")
    measured = [[name for name in clip if name.endswith("_model") and clip[name]] for clip in clips]
    assert measured == [measured[1]] * 4, "a corrected clip has every score that the uncorrected one has"
    here.stored.clear()
    for _ in range(3):
        clips.undo_edit()
    clipmill.score(out, scorers=[first])
    assert not here.stored
    assert [clip.first for clip in clips] == pytest.approx([0.128, 20.128, 40.128])


@pytest.mark.long
def test_corrections_survive_added_videos_and_go_with_a_removed_one(out, clips, ids, tmp_path):
    clips.join_clips(ids[0], ids[1])
    second = clips.split_clip(ids[0], 3.1)[1].clip_id
    undone = clips.split_clip(ids[2], 1)[1].clip_id
    clips.set_captions({undone: "secret"})
    clips.undo_edit(3)
    clipmill.score(out)
    write_video(tmp_path / "b.mp4", shade=60)
    result = CliRunner().invoke(main, ["curate", str(tmp_path / "b.mp4"), "-o", str(out), "--add"])
    assert result.exit_code == 0, result.output
    samples = exported(out)
    assert (len(samples), shown(samples[second][0])[0]) == (6, list(range(31, 40)))
    remove_videos(out, [second], False, lambda _: True, lambda _: None)
    assert len(clips) == len(clips.decision()) == len(exported(out)) == 3
    assert not any(len(clips.dataset.read_table(f"edits/{file.name}")) for file in out.glob("edits/*.parquet"))


@pytest.mark.long
def test_prune_keeps_every_stored_clip_that_a_kept_one_needs(out, clips, ids):
    clips.join_clips(ids[0], ids[1])
    second = clips.split_clip(ids[0], 0.5)[1].clip_id
    clips.decide({"duration_s": {"min": 3}})
    assert prune_clips(out, ["default"], False, lambda _: True, lambda _: None).clips == 1
    assert {key: shown(mp4)[0] for key, (mp4, _, _) in exported(out).items()} == {second: list(range(5, 40))}


def test_an_export_finishes_a_correction_that_was_interrupted(out, clips, ids, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patched:
        patched.setattr(writes, "judge_again", interrupt)
        with pytest.raises(KeyboardInterrupt):
            clips.split_clip(ids[0], 1)
    assert len(exported(out)) == 4


@pytest.mark.long
def test_an_undo_never_exports_a_frame_twice(clips, ids):
    second = clips.split_clip(ids[0], 1)[1].clip_id
    clips.trim_clip(second, start=1.5)
    clips.trim_clip(ids[0], end=1.5)
    with pytest.raises(DatasetError, match="undo that first"):
        clips.undo_edit(1)
    with pytest.raises(DatasetError, match="would overlap"):
        clips.undo_edit(2)


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ("trim {0}", "give a start, an end or both"),
        ("trim {0} --end 2.5", "end must be from 0 to 2.000"),
        ("trim {0} --start nan", "start must be from 0"),
        ("trim {0} --start 1.5 --end 1", "no frame is left"),
        ("trim nobody --start 1", "no clip has the id 'nobody'"),
        ("split {0} --at 0", "between 0.000 s and 2.000 s"),
        ("join {0} {2}", "not neighbours"),
        ("join {0} {0}", "two different clips"),
        ("crop {0} 0.5,0,0.2,1", "left < right"),
        ("crop {0} -0.1,0,1,1", "fractions from 0 to 1"),
        ("crop {0} 0,0,64,96", "fractions from 0 to 1"),
        ("crop {0} left", "or none, or auto"),
        ("crop {0} 0,0,0.05,1", "6×96 pixels"),
    ],
)
def test_a_wrong_correction_is_explained_and_changes_nothing(out, ids, arguments, said):
    name, *rest = arguments.format(*ids).split()
    result = edit(name, out, *rest)
    assert result.exit_code
    assert said in result.output
    assert not (out / "edits").exists()


@pytest.mark.long
def test_a_transcript_has_the_words_of_the_corrected_range_before_it_is_scored_again(out, ids):
    table = pq.read_table(out / "clips/part-00000.parquet")
    rows = table.to_pylist()
    for row, text in zip(rows, ("one two", "three four", "five six"), strict=True):
        words = [{"word": word, "start_s": k + 0.2, "end_s": k + 0.8} for k, word in enumerate(text.split())]
        row |= {"transcript": text, "transcript_words": words, "transcript_language": "en"}
        row |= {"speech_times": [{"start_s": 0.2, "end_s": 1.8}]}
    pq.write_table(pa.Table.from_pylist(rows, table.schema), out / "clips/part-00000.parquet")
    clips = clipmill.open(out)
    clips.join_clips(ids[0], ids[1])
    clip = clips.trim_clip(ids[0], 1, 3)
    assert clip.transcript == "two three"
    assert [word["start_s"] for word in clip.transcript_words] == pytest.approx([0.2, 1.2])
    assert clip.speech == pytest.approx(0.8)


@pytest.mark.long
def test_shards_that_exist_are_written_again_and_the_bundled_trainer_draws_the_corrected_frames(out, clips, ids):
    export(str(out), "default", layout="append")
    clips.join_clips(ids[0], ids[1])
    clips.trim_clip(ids[0], 1.8, 2.2)
    clips.crop_clip(ids[0], (0, 0, 0.75, 1))  # square, as the trainer's bucket
    clips[1:].drop()
    export(str(out), "default")
    frames = small_dataset(out / "shards/default", batch=1, rates_fps=(FPS, FPS))[0, 0].frames
    assert numbers_of(frames.repeat(HEIGHT // 32, axis=1)) == [18, 19, 20, 21]


def test_a_users_column_from_before_corrections_keeps_its_values(out):
    path = out / "clips/part-00000.parquet"
    older = pq.read_table(path).drop_columns(["correction", *MANUAL_CROP, "speech_times"])
    pq.write_table(older.append_column("correction", pa.array(["gamma"] * 3)), path)
    assert [(clip.source_correction, clip.delivery.is_stored) for clip in clipmill.open(out)] == [("gamma", True)] * 3


def test_a_join_names_the_choices_that_meet_and_a_drop_wins(out, clips, ids):
    clips[:1].keep()
    clips[1:2].drop()
    said = edit("join", out, ids[0], ids[1]).output
    assert f"or a yes wins, otherwise the earlier choice: the choice of clip {ids[0]} in decision default" in said
    assert "default: dropped" in said


@pytest.mark.long
def test_a_correction_that_unites_dropped_frames_with_others_says_so(out, clips, ids):
    _, second = clips.split_clip(ids[0], 1)
    clips.where(f"clip_id={second.clip_id}").drop()
    clips.trim_clip(second.clip_id, start=1.5)
    assert "takes in frames that were dropped" in edit("trim", out, ids[0], "--end", 1.5).output
    _, second = clips.split_clip(ids[1], 1)
    clips.where(f"clip_id={second.clip_id}").drop()
    assert f"or a yes wins, otherwise the earlier choice: the choice of clip {ids[1]}" in clips.undo_edit()


def test_a_refused_export_says_that_its_folder_still_has_a_removed_video(out, clips, ids, tmp_path):
    clips.decision().export(tmp_path / "before", caption="none", trigger="x")
    (tmp_path / "before").rename(tmp_path / "set")  # so the takedown does not find it
    remove_videos(out, [ids[0]], False, lambda _: True, lambda _: None)
    with pytest.raises(clipmill.DatasetError, match="copies clips as they were cut") as refused:
        clipmill.open(out).decision().export(tmp_path / "set", caption="none", trigger="x", lengths=(20,))
    assert "delete" not in str(refused.value)
    clipmill.open(out).drop()
    with pytest.raises(clipmill.DatasetError, match="set still holds clips of removed videos: delete that folder"):
        clipmill.open(out).decision().export(tmp_path / "set", caption="none", trigger="x")
