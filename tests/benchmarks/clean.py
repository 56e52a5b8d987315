"""How many of the kept clips are clean, and how many usable clips are kept.

    python -m tests.benchmarks.clean FOLDER WORK [--part tuning]

FOLDER holds the videos of clean_videos.json, under any names. WORK gets the dataset and contact
sheets of the exported clips; a second run skips the finished steps. Choose nothing by the part `test`.
"""

import argparse
import json
import tarfile
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import av
import cv2
import numpy as np
import scenedetect

from curation.decisions import presets
from curation.decisions.crop import MAX_LOSS, repair_of
from curation.video.clip_frames import sample_clip
from pipelines.api.clips import open_clips
from tests.benchmarks.clean_labels import Delivered, Labels, defects, find_videos, is_usable, overlap_s
from tests.benchmarks.cost import of_command

Row = dict[str, Any]
_SCORES = {
    "cut": ["continuity"],
    "graphics": ["graphics", "split_screen"],
    "still": ["slideshow"],
    "blurred": ["sharpness"],
    "shaky": ["shake"],
    "dark": ["exposure"],
}


def scenes(paths: Sequence[str]) -> list[tuple[str, float, float, float]]:
    """Scenes of 2 s or more by the default detector of PySceneDetect's command line."""
    found = []
    for path in paths:
        for start, end in scenedetect.detect(path, scenedetect.AdaptiveDetector(), start_in_scene=True):
            if (duration := end.seconds - start.seconds) >= 2:
                found.append((path, start.seconds, end.seconds, (end.frame_num - start.frame_num) / duration))
    return found


def as_stored(row: Row) -> Delivered:
    return Delivered(row["source_uri"], row["start_s"], row["start_s"] + row["duration_s"], row["rate_fps"])


def exported(work: Path, rows: Sequence[Row]) -> list[Delivered]:
    """The clips in the shards, with the size and the frame rate of their files. Writes the contact sheets."""
    by_id, found, strips = {row["clip_id"]: row for row in rows}, [], []
    for shard in sorted(work.glob("dataset/shards/default/*.tar")):
        with tarfile.open(shard) as tar:
            for name in (name for name in tar.getnames() if name.endswith(".mp4")):
                row, file = by_id[name.removesuffix(".mp4")], tar.extractfile(name)
                assert file is not None
                frames, _ = sample_clip(file.read(), 2.0, 180)
                file.seek(0)
                with av.open(file, "r") as container:
                    stream = container.streams.video[0]
                    size, rate = (stream.width, stream.height), stream.frames / row["duration_s"]
                clip = as_stored(row)
                if repair := repair_of(row, MAX_LOSS):
                    box = 100 * np.array([repair[:2], np.add(repair[:2], size)]) / (row["width"], row["height"])
                    clip = Delivered(clip.video, clip.start_s, clip.end_s, rate, tuple(box.ravel()))
                found.append(clip)
                strip = np.hstack([cv2.resize(frames[k], (220, 124)) for k in (0, len(frames) // 2, -1)])
                strips.append(
                    cv2.putText(np.pad(strip, ((16, 0), (0, 10), (0, 0))), _name(clip), (0, 12), 0, 0.45, (255,) * 3)
                )
    strips += [np.zeros((140, 670, 3), np.uint8)] * (-len(strips) % 14)
    for k in range(0, len(strips), 14):
        sheet = np.hstack([np.vstack(strips[k : k + 7]), np.vstack(strips[k + 7 : k + 14])])
        cv2.imwrite(str(work / f"sheet-{k // 14}.png"), sheet[..., ::-1])
    return found


def summarize(title: str, kept: Sequence[Delivered], videos: dict[str, Labels]) -> None:
    wrong = [defects(clip, videos[clip.video]) for clip in kept]
    usable = [(path, label) for path, video in videos.items() for label in video["clips"] if is_usable(label, video)]
    found = sum(
        2 * sum(overlap_s(clip, label) for clip in kept if clip.video == path) >= np.ptp(label["span_s"])
        for path, label in usable
    )
    counts = Counter(defect for each in wrong for defect in each)
    print(
        f"{title}\n  clean {_of(wrong.count(set()), len(kept))}, usable clips kept {_of(found, len(usable))}, ", end=""
    )
    print(f"with a cut {_of(counts['cut'], len(kept))}\n  {dict(counts.most_common())}")


def per_defect(rows: Sequence[Row], videos: dict[str, Labels]) -> None:
    """Precision and recall of the scores that are meant for each defect, over all stored clips."""
    rules, counts = presets.read("clean")["rules"], Counter[tuple[str, bool, bool]]()
    for row in rows:
        true = defects(as_stored(row), videos[row["source_uri"]])
        if "unlabelled" in true or row["crop_area"] is None:
            continue
        true |= {"overlay"} if true & {"logo", "subtitles"} else set()
        broken = {n for n, rule in rules.items() if not rule.get("min", -np.inf) <= row[n] <= rule.get("max", np.inf)}
        said = {defect: bool(broken.intersection(names)) for defect, names in _SCORES.items()}
        if "graphics" not in true:  # their text and margins have no labels
            said |= {"overlay": row["overlay_area"] > 0, "bars": row["picture_area"] < 0.97}
            said |= {"repeats": row["true_fps"] < 0.97 * row["rate_fps"]}
        counts.update((defect, flagged, defect in true) for defect, flagged in said.items())
    for defect in ("overlay", "bars", "repeats", *_SCORES):
        hits, false, missed = counts[defect, True, True], counts[defect, True, False], counts[defect, False, True]
        print(f"{defect:9} precision {_of(hits, hits + false):20} recall {_of(hits, hits + missed)}")


def _of(part: int, whole: int) -> str:
    return f"{part}/{whole} ({part / max(1, whole):.1%})"


def _name(clip: Delivered) -> str:
    return f"{Path(clip.video).name} at {clip.start_s:.1f} s"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--part", choices=("tuning", "test"), default="test")
    options = parser.parse_args()
    videos, dataset = find_videos(options.folder, options.part), options.work / "dataset"
    options.work.mkdir(parents=True, exist_ok=True)

    def step(name: str, run: Callable[[], Any]) -> Any:
        saved = options.work / f"{name}.json"
        if not saved.exists():
            saved.write_text(json.dumps(run()))
        return json.loads(saved.read_text())

    spec = options.work / "spec.yaml"
    spec.write_text(json.dumps({"input": {"uris": list(videos)}}))
    step("curate", lambda: of_command("curate", spec, "-o", dataset, "--preset", "clean").cpu_s)
    clips = open_clips(dataset)
    rows = clips.to_arrow().to_pylist()
    summarize("PySceneDetect", [Delivered(*each) for each in step("scenes", lambda: scenes(list(videos)))], videos)
    summarize("no filters", list(map(as_stored, rows)), videos)
    summarize("--preset paper", list(map(as_stored, clips.filter("paper").to_arrow().to_pylist())), videos)
    kept = exported(options.work, rows)
    summarize("--preset clean", kept, videos)
    for clip in kept:
        if wrong := defects(clip, videos[clip.video]):
            print(f"    {_name(clip)}: {', '.join(sorted(wrong))}")
    per_defect(rows, videos)


if __name__ == "__main__":
    main()
