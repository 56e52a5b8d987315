"""An export for a trainer holds what that trainer reads and drops nothing of, and keeps what a person did to it."""

import csv
import json
import math
import os
import re
import shutil
import tomllib
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import Any

import av
import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.export import lengths, sizes
from pipelines.trainers.formats.all import TRAINERS
from pipelines.trainers.run import Order, export_for, preview
from pipelines.trainers.target import MODELS, WAN
from pipelines.trainers.write import write
from tests.pipelines.decisions import decide
from tests.pipelines.export.cropping import flawed_dataset
from tests.synthetic import Row, make_dataset, mp4

FRAMES = (36, 26, 60, 8)  # of the clips in turn, at 12 fps: 3, 2.2, 5 and 0.7 s


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Four clips with captions; `all` keeps them, `long` those of 3 s and more."""

    def true(i: int, row: Row) -> None:
        row |= {"frames": FRAMES[i], "rate_fps": 12.0, "duration_s": FRAMES[i] / 12, "width": 96, "height": 64}
        row |= {"caption_merged": f"clip {i}\nmoves", "caption_spatial": "one" if i == 0 else None}
        row |= {"motion_coarse": float(FRAMES[i]), "motion_coarse_error": None, "text_area": [0.0] * 3}

    films = [mp4((60, 120, 180), frames=frames, size=(96, 64)) for frames in FRAMES]
    made = make_dataset(tmp_path_factory.mktemp("trainers") / "data", clips=4, change=true, films=films)
    decide(str(made), {}, "all")
    decide(str(made), {"motion.coarse": {"min": 30}}, "long")
    decide(str(made), {"motion.coarse": {"min": 1000}}, "none")
    return made


def order(trainer: str = "musubi-tuner", **changed: Any) -> Order:
    return Order(trainer, **{"decision": "all", **changed})


def clips(folder: Path) -> dict[str, tuple[int, int, int, float]]:
    """Width, height, frames and rate of every clip by its name, as decoded."""
    found = {}
    for path in sorted(folder.glob("*/*.mp4")):
        with av.open(str(path)) as film:
            video = film.streams.video[0]
            frames = sum(1 for _ in film.decode(video=0))
            found[path.relative_to(folder).as_posix()] = (video.width, video.height, frames, float(video.average_rate))
    return found


def bucket(name: str) -> tuple[int, int, int]:
    width, height, frames = map(int, Path(name).parent.name.split("x"))
    return width, height, frames


@given(st.dictionaries(st.integers(10, 300), st.integers(1, 9), min_size=1, max_size=9))
def test_the_same_clips_keep_their_lengths(clips: dict[int, int]) -> None:
    chosen = lengths.choose(Counter(clips), WAN)
    assert lengths.extend(Counter(clips), WAN, chosen) == chosen


@given(st.integers(1, 400), st.sets(st.integers(30, 81), min_size=1, max_size=3))
def test_a_clip_is_cut_into_the_longest_pieces(frames: int, chosen: set[int]) -> None:
    rising = tuple(sorted(chosen))
    pieces = lengths.pack(frames, rising)
    assert set(pieces) <= chosen
    assert lengths.kept(Counter([frames]), rising) == sum(pieces) <= frames
    assert pieces.count(rising[-1]) == frames // rising[-1]
    assert frames - sum(pieces) < rising[0]


def test_long_clips_are_preferred_and_none_is_below_two_seconds() -> None:
    assert lengths.pack(116, (29, 81)) == [81, 29]
    assert lengths.choose(Counter([116]), WAN) == (33, 81)
    for model in MODELS:
        assert 2 * model.rate_fps <= model.shortest
        assert model.only_lengths or model.shortest - model.frame_step < 2 * model.rate_fps


@given(st.tuples(st.integers(8, 4000), st.integers(8, 4000)), st.sampled_from([16, 32, 64]))
def test_no_clip_is_enlarged_and_every_size_is_one_that_the_model_takes(clip: tuple[int, int], step: int) -> None:
    chosen = sizes.best(clip, 832 * 480, step)
    if min(clip) < step:
        assert chosen is None
    else:
        assert chosen is not None
        assert chosen[0] <= clip[0]
        assert chosen[1] <= clip[1]
        assert math.prod(chosen) <= 832 * 480
        assert chosen[0] % step == chosen[1] % step == 0


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize(
    ("model", "rate", "has_audio"), [pytest.param("ltx-2", 25, True, marks=pytest.mark.long), ("wan", 16, False)]
)
def test_simpletuner_gets_the_rate_that_it_assumes_and_audio_for_ltx_2(
    tmp_path: Path, model: str, rate: int, has_audio: bool
) -> None:
    dataset, out = Dataset(flawed_dataset(tmp_path / "set")), tmp_path / "out"
    decide(str(dataset), {}, "all")
    asked = order("simpletuner", model=model, lengths=(17,))
    earlier = preview(dataset, asked)  # as a release wrote it: 24 fps and no audio, under the plain names
    earlier.model = next(each for each in MODELS if each.name == model)
    earlier.clips = [replace(each, stretches=each.stretches[:1], label="") for each in earlier.clips]
    write(earlier, dataset, TRAINERS["simpletuner"], out)
    export_for(dataset, asked, out)
    assert {found[3] for found in clips(out).values()} == {rate}
    for path in out.glob("*/*.mp4"):
        with av.open(path) as video:
            assert bool(video.streams.audio) == has_audio
    entry, *_ = json.loads((out / "multidatabackend.json").read_text())
    assert entry.get("audio") == ({"auto_split": True} if has_audio else None)


@pytest.mark.parametrize("model", ["wan", "wan-5b"])
def test_simpletuner_gets_no_length_that_it_would_trim(root: Path, tmp_path: Path, model: str) -> None:
    dataset = Dataset(root)
    assert {frames % 8 for frames in preview(dataset, order("simpletuner", model=model)).lengths} == {1}
    asked = preview(dataset, order("simpletuner", model=model, lengths=(45, 61)))
    assert asked.lengths == (41, 57)
    assert "--frames 45,61: shortened to 8n+1" in asked.notes[-1]
    record = {"trainer": "simpletuner", "model": model, "files": {"64x64x45/other-0001": {"dataset": "other"}}}
    (tmp_path / ".clipmill.json").write_text(json.dumps(record))
    assert {frames % 8 for frames in preview(dataset, order("simpletuner", model=model), tmp_path).lengths} == {1}


@pytest.mark.parametrize("trainer", [name for name in TRAINERS if name != "folder"])
def test_every_clip_fits_its_bucket_and_the_trainers_file_names_it(root: Path, tmp_path: Path, trainer: str) -> None:
    plan, written = export_for(Dataset(root), order(trainer, trigger="ohwx"), tmp_path / "out")
    assert plan.model is not None
    found = clips(tmp_path / "out")
    assert len(found) == written.written > 1
    for name, (*shape, rate) in found.items():
        assert (tuple(shape), rate) == (bucket(name), plan.model.rate_fps)
        assert shape[2] % plan.model.frame_step == 1
        caption = (tmp_path / "out" / name).with_suffix(".txt").read_text()
        assert re.fullmatch(r"ohwx, clip \d moves", caption)
    assert named(trainer, tmp_path / "out") == {bucket(name) for name in found}
    lost = sum(each.seconds for each in plan.left_out)
    used = sum(seconds for _, seconds in plan.buckets().values())
    assert used + lost == pytest.approx(sum(FRAMES) / 12, abs=4 / plan.model.rate_fps)


def named(trainer: str, folder: Path) -> set[tuple[int, int, int]]:
    """Buckets that the trainer's own file names, read by the keys of its documentation."""
    found = set()
    if trainer == "diffusion-pipe":
        for each in tomllib.loads((folder / "dataset.toml").read_text())["directory"]:
            assert each.keys() == {"path", "size_buckets", "num_repeats"}
            assert each["size_buckets"] == [list(bucket(f"{each['path']}/x"))]
            found.add(bucket(f"{each['path']}/x"))
    elif trainer == "musubi-tuner":
        data = tomllib.loads((folder / "dataset.toml").read_text())
        assert data["general"].keys() == {"caption_extension", "batch_size", "enable_bucket", "bucket_no_upscale"}
        for each in data["datasets"]:
            assert each.keys() == {
                *("video_directory", "cache_directory", "resolution", "target_frames", "frame_extraction"),
                "num_repeats",
            }
            assert bucket(f"{each['video_directory']}/x") == (*each["resolution"], *each["target_frames"])
            found.add((*each["resolution"], *each["target_frames"]))
        assert len({each["cache_directory"] for each in data["datasets"]}) == len(data["datasets"])
    elif trainer == "simpletuner":
        *videos, text = json.loads((folder / "multidatabackend.json").read_text())
        assert (text["dataset_type"], text["default"]) == ("text_embeds", True)
        for each in videos:
            width, height, frames = bucket(f"{each['instance_data_dir']}/x")
            assert (each["resolution"], each["resolution_type"]) == (min(width, height), "pixel")
            assert each["video"] == dict.fromkeys(("num_frames", "min_frames", "max_frames"), frames)
            found.add((width, height, frames))
    elif trainer == "ltx":
        for each in json.loads((folder / "dataset.json").read_text()):
            assert (folder / each["video"]).with_suffix(".txt").read_text() == each["caption"]
        buckets = re.findall(r'--resolution-buckets "(.*)"', (folder / "preprocess.sh").read_text())[0]
        found = {bucket(f"{each}/x") for each in buckets.split(";")}
    elif trainer == "finetrainers":
        (entry,) = json.loads((folder / "dataset.json").read_text())["datasets"]
        assert (entry["data_root"], entry["dataset_type"]) == (str(folder), "video")
        found = {(width, height, frames) for frames, height, width in entry["video_resolution_buckets"]}
    elif trainer == "ai-toolkit":
        for each in yaml.safe_load((folder / "datasets.yaml").read_text())["datasets"]:
            width, height, frames = bucket(f"{each['folder_path']}/x")
            assert (each["num_frames"], each["fps"]) == (frames, 16)
            assert each["resolution"][0] ** 2 >= width * height
            found.add((width, height, frames))
    elif trainer == "diffsynth":
        for each in json.loads((folder / "metadata.json").read_text()):
            assert (folder / each["video"]).with_suffix(".txt").read_text() == each["prompt"]
            found.add(bucket(each["video"]))
        assert f"--max_pixels {96 * 64} --num_frames {max(found)[2]} " in (folder / "train.sh").read_text()
    return found


@pytest.mark.parametrize("trainer", ["folder", "finetrainers"])
def test_hugging_faces_reader_gives_every_clip_and_caption(root: Path, tmp_path: Path, trainer: str) -> None:
    import datasets  # most of a second, for every process that imports this module

    _, written = export_for(Dataset(root), order(trainer), tmp_path / "out")
    some = next((tmp_path / "out").glob("*/*.mp4"))
    for suffix in (".mp4", ".txt"):  # a clip that a person adds
        shutil.copy(some.with_suffix(suffix), some.with_name(f"mine{suffix}"))
    export_for(Dataset(root), order(trainer), tmp_path / "out")
    cache = str(tmp_path / "cache")
    data = datasets.load_dataset("videofolder", data_dir=str(tmp_path / "out"), split="train", cache_dir=cache)
    rows = list(data.cast_column("video", datasets.Video(decode=False)))
    assert len(rows) == written.written + 1 >= 4
    assert all(row["caption"] == Path(row["video"]["path"]).with_suffix(".txt").read_text() for row in rows)
    if trainer == "folder":  # as they were cut
        assert {frames for _, _, frames, _ in clips(tmp_path / "out").values()} == set(FRAMES)


@pytest.mark.parametrize(
    ("trainer", "caption"),
    [("finetrainers", "None"), ("folder", "007"), ("folder", "=1+1"), ("finetrainers", '- a bird, "tame"')],
)
def test_hugging_faces_reader_gets_a_caption_that_is_no_text_in_a_csv_file(
    root: Path, tmp_path: Path, trainer: str, caption: str
) -> None:
    import datasets

    out = tmp_path / "out"
    export_for(Dataset(root), order(trainer), out)
    (out / "metadata.csv").write_text("my own")
    _, written = export_for(Dataset(root), order(trainer, caption="none", trigger=caption), out)
    data = datasets.load_dataset("videofolder", data_dir=str(out), split="train", cache_dir=str(tmp_path / "cache"))
    assert set(data["caption"]) == {caption}
    assert written.set_aside == ["metadata.csv.before"]
    export_for(Dataset(root), order(trainer), out)
    assert {path.name for path in out.glob("metadata.*")} == {"metadata.csv", "metadata.csv.before"}


def test_the_folder_follows_the_decision_and_leaves_what_a_person_changed(root: Path, tmp_path: Path) -> None:
    out = tmp_path / "out"
    export_for(Dataset(root), order(decision="long"), out)
    long = {name: (out / name).stat().st_mtime_ns for name in clips(out)}
    changed, own = (out / next(iter(long))).with_suffix(".txt"), out / "notes.md"
    changed.write_text("my own words\n")
    own.write_text("mine")
    (out / "dataset.toml").write_text("num_repeats = 5\n")
    _, more = export_for(Dataset(root), order(), out)
    assert (more.there, more.removed, more.captions_kept) == (len(long), 0, 1)
    assert more.written == len(clips(out)) - len(long) > 0
    assert (out / more.set_aside[0]).read_text() == "num_repeats = 5\n"
    _, less = export_for(Dataset(root), order(decision="long"), out)
    assert less.removed == more.written
    assert {name: (out / name).stat().st_mtime_ns for name in clips(out)} == long
    assert (changed.read_text(), own.read_text()) == ("my own words\n", "mine")
    for frames in (29, 29, 33):
        export_for(Dataset(root), order(decision="long", lengths=(frames,)), out)
        recut = (out / f"96x64x{frames}").glob(f"{changed.stem.partition('-')[0]}-*.txt")
        assert {path.read_text() for path in recut} == {"my own words\n"}


def test_an_export_that_was_stopped_is_carried_on(root: Path, tmp_path: Path) -> None:
    class Stopped(Exception):
        pass

    def stop(done: int, clips: int) -> None:
        if done:
            raise Stopped

    with pytest.raises(Stopped):
        export_for(Dataset(root), order(), tmp_path / "out", stop)
    assert not (tmp_path / "out/dataset.toml").exists()
    export_for(Dataset(root), order(), tmp_path / "out")
    export_for(Dataset(root), order(), tmp_path / "whole")
    assert clips(tmp_path / "out") == clips(tmp_path / "whole")
    assert not list((tmp_path / "out").rglob(".partial*"))


def test_what_is_left_out_is_listed_with_its_reason(root: Path, tmp_path: Path) -> None:
    plan, _ = export_for(Dataset(root), order(caption="spatial"), tmp_path / "out")
    assert len(plan.clips) == 1
    with (tmp_path / "out/left-out.csv").open() as file:
        reasons = Counter(row["reason"] for row in csv.DictReader(file))
    assert reasons["no caption"] == 3


def test_a_clip_whose_media_is_gone_is_listed_and_the_others_are_written(root: Path, tmp_path: Path) -> None:
    data = Dataset(root)
    (tmp_path / "data").mkdir()
    for name in ("clips", "sources", "decisions", "job.yaml"):
        (tmp_path / "data" / name).symlink_to(root / name)
    (tmp_path / "data/media").mkdir()
    _, written = export_for(Dataset(tmp_path / "data"), order("folder"), tmp_path / "out")
    assert {each.reason for each in written.left_out} == {"media/part-00000.tar is missing"}
    assert written.written == 0
    assert data.clips().num_rows == len(written.left_out)


def test_captions_come_from_a_list_of_ones_own(root: Path, tmp_path: Path) -> None:
    ids = Dataset(root).clips(["clip_id", "source_uri"]).to_pylist()
    film, listed = os.path.relpath(ids[1]["source_uri"], tmp_path), tmp_path / "mine.csv"
    listed.write_text(f"uri,clip_id,caption\n,{ids[0]['clip_id']},a clip\n{film},,a film\n", "utf-8-sig")
    plan = preview(Dataset(root), order("folder", caption=str(listed)))
    assert {clip.row["clip_id"]: clip.caption for clip in plan.clips} == {
        ids[0]["clip_id"]: "a clip",
        ids[1]["clip_id"]: "a film",
    }


@pytest.mark.parametrize(
    ("changed", "said"),
    [
        ({"decision": "none"}, "keeps no clip: decide with wider rules"),
        ({"decision": "al"}, "there are: all, long, none"),
        ({"caption": "temporal"}, "--caption none --trigger WORD"),
        ({"caption": "none"}, "trigger word is all that a clip is trained on"),
        ({"caption": "nicest"}, "there are source, merged, short, long, spatial, temporal, none, and a list"),
        ({"lengths": (82,)}, "takes clips of 4n\\+1 frames, not of 82: try 81 or 85"),
        ({"lengths": (4_000_000_001,)}, "the longest has 80: a length of 77 takes it"),
        ({"model": "ltx-2"}, "musubi-tuner does not train ltx-2; it trains: wan, hunyuan-video"),
        ({"trainer": "folder", "lengths": (33,)}, "name a model"),
    ],
)
def test_what_cannot_be_done_is_said_with_the_way_out(root: Path, changed: dict[str, Any], said: str) -> None:
    with pytest.raises(DatasetError, match=said):
        preview(Dataset(root), order(**{"trainer": "musubi-tuner", **changed}))


def test_a_folder_of_other_files_or_of_another_export_is_left_alone(root: Path, tmp_path: Path) -> None:
    (tmp_path / "film.mp4").write_bytes(b"mine")
    with pytest.raises(DatasetError, match=r"holds other files \(film.mp4\): give the export a folder of its own"):
        export_for(Dataset(root), order(), tmp_path)
    export_for(Dataset(root), order(decision="long"), tmp_path / "out")
    with pytest.raises(DatasetError, match="holds an export for musubi-tuner, wan: give this one another folder"):
        export_for(Dataset(root), order("diffusion-pipe"), tmp_path / "out")


def test_the_lengths_fit_the_clips_and_stay_when_the_folder_grows(root: Path, tmp_path: Path) -> None:
    first, _ = export_for(Dataset(root), order(decision="long"), tmp_path / "out")
    assert all(length % 4 == 1 and WAN.shortest <= length <= 81 for length in first.lengths)
    assert max(first.others.values()) <= sum(seconds for _, seconds in first.buckets().values()) + 0.5
    again = preview(Dataset(root), order(), tmp_path / "out")
    assert {each.frames for each in first.buckets()} < set(again.lengths)  # one more, for the shorter clips
    assert len(again.clips) == 3


def test_a_folder_takes_one_export_at_a_time(root: Path, tmp_path: Path) -> None:
    def export_another(*_: int) -> None:
        with pytest.raises(DatasetError, match="another export is writing to"):
            export_for(Dataset(root), order("folder", decision="long"), tmp_path)

    (tmp_path / ".clipmill.lock").touch()  # of an export that was killed
    _, written = export_for(Dataset(root), order("folder"), tmp_path, export_another)
    assert written.written == len(clips(tmp_path)) == len(FRAMES)
    assert not (tmp_path / ".clipmill.lock").exists()
