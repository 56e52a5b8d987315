"""The sample of datasets with everything that a person can decide about footage.

videos/, large-videos/    one shot each, cut into clips of 2 s; every frame is brighter than the one before
corrected/                trims, splits, joins, crops, edits, tags, a set, a joined column, a split, a removal
spans/                    from spans.csv: a validation split, corrections, and a removed video
part-a/, part-b/, merged/ a merge, with edits in a part before and after it, and in the merged dataset
large/                    ten files of clips, a decision in parts, and corrections made after it
corrected-set/, spans-set/, merged-set/   trainer exports; each dataset also has shards
answers.json              what the release says about all these, and about them after each of LATER
"""

import json
import shutil
import subprocess
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import yaml

import clipmill
from tests.model.training.training_shards import encode, moving_square
from tests.pipelines.job.in_process import in_process
from tests.stored import answers
from tests.stored.answers import run
from tests.stored.stored import PLACE

DATASETS = ("corrected", "spans", "part-a", "part-b", "merged", "large")
EXPORTED = ("corrected", "spans", "merged")
LATER = {
    "corrected": [*[("edit", "undo", PLACE / "corrected")] * 2, ("curate", PLACE / "corrected.yaml")],
    "merged": [("merge", PLACE / "part-a", PLACE / "part-b", "-o", PLACE / "merged")],
}
"""Commands that are run on a dataset after it was packed."""

SPLIT = {"validation_split": {"fraction": "40%"}}
SPANS = """uri,start,end,caption
videos/0.mp4,0,1.5,the start of 0
videos/0.mp4,2,4,the end of 0
videos/1.mp4,0.5,2.5,the middle of 1
videos/2.mp4,0,2,the start of 2
videos/2.mp4,2.5,4,the end of 2
videos/3.mp4,1,3,the middle of 3
videos/4.mp4,,,all of 4
videos/5.mp4,2,4,the end of 5
"""


def make(place: Path) -> Path:
    with in_process():
        draw_videos(place / "videos", range(7))
        draw_videos(place / "large-videos", range(10, 20))
        add_audio(place / "videos/0.mp4")
        correct(place)
        take_spans(place)
        merge(place)
        make_large(place)
        packed = shutil.copytree(place, place / "packed")  # asking changes the datasets
        (packed / "answers.json").write_text(json.dumps(ask(place), indent=1, sort_keys=True))
    return packed


def trainer_export(name: str) -> tuple[object, ...]:
    """The command that exports a dataset for a trainer."""
    return ("export", PLACE / name, "--for", "musubi-tuner", "--frames", 17, "-o", PLACE / f"{name}-set")


def ask(place: Path) -> dict[str, Any]:
    found = {
        "datasets": {name: answers.of_dataset(place / name) for name in DATASETS},
        "shards": {name: answers.of_shards(place / name / "shards/default") for name in (*EXPORTED, "large")},
        "trainer_folders": {name: answers.of_trainer_folder(place / f"{name}-set") for name in EXPORTED},
        "later": {},
    }
    for name, commands in LATER.items():
        for command in commands:
            run(*command)
        found["later"][name] = answers.of_dataset(place / name)
    return found


def draw_videos(folder: Path, numbers: range) -> None:
    folder.mkdir()
    for number in numbers:
        shot = moving_square(40 + number, 96, 64, 96, dx=0.5) // 4
        frames = shot + 2 * np.arange(96, dtype=np.uint8)[:, None, None, None]
        (folder / f"{number}.mp4").write_bytes(encode(frames, rate=24))
        (folder / f"{number}.txt").write_text(f"square {number}")


def add_audio(video: Path) -> None:
    silent = video.rename(video.with_name("silent.mp4"))
    tone = ["-f", "lavfi", "-i", "sine=440:d=4", "-c:v", "copy", "-b:a", "24k"]
    subprocess.run(["ffmpeg", "-v", "error", "-i", silent, *tone, video], check=True)
    silent.unlink()


def curate(place: Path, name: str, inputs: list[str], rules: dict[str, Any]) -> Path:
    spec = {"input": {"uris": [str(place / each) for each in inputs]}, "output": str(place / name)}
    spec |= {
        "clips": {"min": "1 s", "max": "2 s"},
        "scores": {"text": "off"},
        "decision": {"preset": "none", "rules": rules},
    }
    spec |= {"cuts": {"detector": "content"}}  # the default takes these videos for fades
    (place / f"{name}.yaml").write_text(yaml.safe_dump(spec))
    run("curate", place / f"{name}.yaml")
    return place / name


def clips_of(out: Path, video: int) -> list[str]:
    """The ids of a video's clips, in order of time."""
    found = [clip for clip in clipmill.open(out) if Path(clip.source_uri).stem == str(video)]
    return [clip.clip_id for clip in sorted(found, key=lambda clip: clip.start_s)]


def split(out: Path, clip_id: str, at: float) -> str:
    """Returns the id of the second half."""
    return clipmill.open(out).split_clip(clip_id, at)[1].clip_id


def correct(place: Path) -> None:
    """Video 5 breaks a rule, and video 6 is removed."""
    out = curate(place, "corrected", ["videos"], {"source_uri": {"not_matches": ["*5.mp4"]}} | SPLIT)
    ids = {video: clips_of(out, video) for video in range(7)}
    stored = [clip_id for each in ids.values() for clip_id in each]
    clipmill.open(out).join({"clip_id": stored, "stars": list(range(len(stored)))})
    run("find", out, "2", "--captions", "--save", "twos")

    run("edit", "trim", out, ids[0][0], "--start", 0.25, "--end", 1.75)
    run("edit", "transcript", out, ids[0][0], "A tone is heard.")
    run("edit", "crop", out, ids[0][1], "0,0,0.5,1")

    run("edit", "caption", out, ids[1][0], "written before the split")
    run("edit", "tag", out, "inherited", ids[1][0])
    run("edit", "crop", out, ids[1][0], "0.25,0,1,0.75")
    split(out, ids[1][0], 1)
    half = split(out, ids[1][1], 1)
    run("edit", "caption", out, half, "only the second half")
    run("edit", "tag", out, "own", half)
    run("edit", "crop", out, half, "0.5,0,1,1")

    run("edit", "drop", out, split(out, ids[3][0], 1))
    run("edit", "drop", out, ids[3][1])
    run("edit", "keep", out, split(out, ids[3][1], 1))

    run("edit", "caption", out, ids[4][0], "joined")
    run("edit", "caption", out, ids[4][1], "hidden by the join")
    run("edit", "join", out, *ids[4])
    run("edit", "trim", out, ids[4][0], "--start", 0.5, "--end", 3.5)

    run("edit", "keep", out, split(out, ids[5][0], 1))
    run("edit", "keep", out, ids[5][1])

    run("edit", "caption", out, ids[6][0], "of the removed video")
    run("edit", "tag", out, "undone", ids[2][0])
    run("edit", "undo", out)
    run("score", out)
    run("remove", out, "6.mp4", "--yes")
    run("edit", "replace", out, "square", "box", "--source", "2.mp4")
    run("edit", "trim", out, ids[2][1], "--end", 1.5)
    export(out)


def take_spans(place: Path) -> None:
    (place / "spans.csv").write_text(SPANS)
    out = curate(place, "spans", ["spans.csv"], SPLIT)
    run("edit", "caption", out, split(out, clips_of(out, 0)[1], 1), "the last second of 0")
    run("edit", "crop", out, clips_of(out, 1)[0], "0,0,1,0.5")
    run("edit", "drop", out, clips_of(out, 4)[0])
    run("edit", "caption", out, clips_of(out, 2)[0], "of the removed video")
    run("remove", out, "2.mp4", "--yes")
    export(out)


def merge(place: Path) -> None:
    """Video 2 is in both parts."""
    first = curate(place, "part-a", [f"videos/{number}.mp4" for number in (0, 1, 2)], SPLIT)
    second = curate(place, "part-b", [f"videos/{number}.mp4" for number in (2, 3, 4, 5)], SPLIT)
    run("edit", "caption", first, split(first, clips_of(first, 0)[0], 1), "split in the part")
    run("edit", "drop", first, clips_of(first, 1)[0])
    run("edit", "caption", first, clips_of(first, 1)[1], "replaced in the merged dataset")
    run("edit", "tag", second, "of-the-part", clips_of(second, 2)[0])
    run("edit", "crop", second, clips_of(second, 3)[0], "0,0,0.5,1")
    run("find", second, "4", "--captions", "--save", "fours")
    run("remove", second, "5.mp4", "--yes")

    out = place / "merged"
    run("merge", first, second, "-o", out, "--shards")
    run("edit", "caption", out, clips_of(out, 1)[1], "written in the merged dataset")
    run("edit", "trim", out, clips_of(out, 2)[1], "--start", 0.5)
    run("edit", "drop", out, split(out, clips_of(out, 3)[1], 1))
    run("edit", "tag", out, "of-the-merge", clips_of(out, 4)[0])
    export(out)
    run("edit", "caption", second, clips_of(second, 4)[1], "written in the part after the merge")


def make_large(place: Path) -> None:
    with patch("pipelines.store.commit.ROWS_PER_FILE", 2):
        out = curate(place, "large", ["large-videos"], {"source_uri": {"not_matches": ["*19.mp4"]}} | SPLIT)
    assert len(list(out.glob("clips/*.parquet"))) > 8
    run("edit", "drop", out, clips_of(out, 10)[0])
    run("edit", "keep", out, clips_of(out, 19)[0])
    run("edit", "caption", out, split(out, clips_of(out, 11)[0], 1), "a second half")
    run("edit", "join", out, *clips_of(out, 12))
    run("edit", "crop", out, clips_of(out, 13)[0], "0,0,0.5,1")
    run("export", out)
    assert list(out.glob("decisions/parts/*.parquet"))


def export(out: Path) -> None:
    run("export", out)
    run(*trainer_export(out.name))
