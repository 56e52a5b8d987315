r"""Runs Data-Juicer's nearest operators on the videos of the clean benchmark, and keeps what they delivered.

It needs an environment of its own, and EasyOCR's `craft_mlt_25k.pth` in `$EASYOCR_MODULE_PATH/model`:

    uv venv juicer && . juicer/bin/activate
    uv pip install py-data-juicer==1.6.1 av==13.1.0 scenedetect opencv-contrib-python torch torchvision easyocr \
        aiohttp ray 'jsonargparse<5'

A sample of Data-Juicer keeps or drops all clips of a video together, so each clip becomes a sample of its own here.
Its operators have their defaults, but for the limits of 2 s and of 7 % text, and three more. To save time, motion is
measured at 256 px, and text in one frame instead of three. Clips are plain MP4 files, as its text filter drops all of
its default, fragmented ones. Its deduplicator is left out, as it finds only exact copies.

A clip passes a filter that fails on it, or takes more than a minute of CPU time. Clips that start after the end of a
video's labels are not filtered, and not delivered.
"""

import json
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tests.benchmarks.clean_clips import clean_run
from tests.benchmarks.clean_clips.clean_labels import MIN_CLIP_S, Labels

_JOB = f"""
import json, signal, sys
from pathlib import Path
import av
from data_juicer.ops import filter, mapper
from data_juicer.utils.constant import Fields

work = Path(sys.argv[1])
split = mapper.VideoSplitBySceneMapper(save_dir=str(work / "clips"), ffmpeg_extra_args="-preset veryfast -crf 18")
filters = [
    filter.VideoDurationFilter(min_duration={MIN_CLIP_S}),
    filter.VideoMotionScoreFilter(size=256),
]
if "--text" in sys.argv:
    filters.append(filter.VideoOcrAreaRatioFilter(max_area_ratio=0.07, frame_sample_num=1, languages_to_detect="en"))

def give_up(*_):
    raise TimeoutError("a minute of CPU time")

def passes(clip, operator):
    signal.setitimer(signal.ITIMER_PROF, 60)
    try:
        return operator.process_single(operator.compute_stats_single({{"videos": [clip], Fields.stats: {{}}}}))
    except Exception as error:
        print(f"{{type(operator).__name__}} failed on {{clip}}: {{error!r}}", file=sys.stderr)
        return True
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)

def labelled(clips, until_s):
    start_s = 0
    for clip in clips:
        if until_s is None or start_s < until_s:
            yield clip
        with av.open(clip) as file:
            start_s += (file.duration or 0) / av.time_base

signal.signal(signal.SIGPROF, give_up)
videos = json.load(sys.stdin)
for number, (path, until_s) in enumerate(videos.items(), 1):
    result = work / f"{{Path(path).name}}.json"
    if not result.exists():
        print(f"{{number}} of {{len(videos)}} videos", file=sys.stderr, flush=True)
        clips = split.process_single({{"videos": [path], "text": ""}})["videos"]
        kept = [clip for clip in labelled(clips, until_s) if all(passes(clip, each) for each in filters)]
        result.write_text(json.dumps(kept))
"""


def kept_files(python: str, until_s: Mapping[str, float | None], work: Path, *, text: bool) -> dict[str, list[Path]]:
    """The clips that Data-Juicer keeps of each video. A second call resumes with the videos that are left."""
    work.mkdir(parents=True, exist_ok=True)
    command = [python, "-c", _JOB, str(work), *(["--text"] if text else [])]
    subprocess.run(command, input=json.dumps(until_s), text=True, check=True)
    results = {path: json.loads((work / f"{Path(path).name}.json").read_text()) for path in until_s}
    return {path: [Path(clip) for clip in clips] for path, clips in results.items()}


def exported_clips(python: str, videos: Mapping[str, Labels], work: Path) -> dict[str, list[dict[str, Any]]]:
    """As `clean_run.exported_clips`."""
    until_s = {path: video.get("until_s") for path, video in videos.items()}
    kept = kept_files(python, until_s, work, text=True)
    return clean_run.located({path: [clip.read_bytes() for clip in clips] for path, clips in kept.items()}, videos)
