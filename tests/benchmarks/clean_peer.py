r"""Runs Data-Juicer's nearest operators on the videos of the clean benchmark, and keeps what they delivered.

It needs an environment of its own, and EasyOCR's `craft_mlt_25k.pth` in `$EASYOCR_MODULE_PATH/model`:

    uv venv juicer && . juicer/bin/activate
    uv pip install py-data-juicer==1.6.1 av==13.1.0 scenedetect opencv-contrib-python torch torchvision easyocr \
        aiohttp ray

A sample of Data-Juicer keeps or drops all clips of a video together, so each clip becomes a sample of its own here.
Its operators have their defaults, but for the limits of 2 s and of 7 % text, and two more. Motion is measured at
256 px, which is much faster. Clips are plain MP4 files, as its text filter drops all of its default, fragmented ones.
Its deduplicator is left out, as it finds only exact copies.
"""

import json
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.benchmarks import clean_run
from tests.benchmarks.clean_labels import MIN_CLIP_S

_JOB = f"""
import json, os, sys
from pathlib import Path
from data_juicer.ops import filter, mapper
from data_juicer.utils.constant import Fields

def cpu_s():
    return sum(os.times()[:4])

work = Path(sys.argv[1])
split = mapper.VideoSplitBySceneMapper(save_dir=str(work / "clips"), ffmpeg_extra_args="-preset veryfast -crf 18")
filters = [
    filter.VideoDurationFilter(min_duration={MIN_CLIP_S}),
    filter.VideoMotionScoreFilter(size=256),
    filter.VideoOcrAreaRatioFilter(max_area_ratio=0.07, languages_to_detect="en"),
]

def is_kept(clip):
    sample = {{"videos": [clip], Fields.stats: {{}}}}
    return all(each.process_single(each.compute_stats_single(sample)) for each in filters)

for number, path in enumerate(sys.argv[2:], 1):
    result = work / f"{{Path(path).name}}.json"
    if not result.exists():
        print(f"{{number}} of {{len(sys.argv) - 2}} videos", file=sys.stderr, flush=True)
        before_s = cpu_s()
        clips = split.process_single({{"videos": [path], "text": ""}})["videos"]
        kept = [clip for clip in clips if is_kept(clip)]
        result.write_text(json.dumps({{"clips": kept, "cpu_s": cpu_s() - before_s}}))
"""


def exported_clips(python: str, paths: Sequence[str], work: Path) -> dict[str, list[dict[str, Any]]]:
    """As `clean_run.exported_clips`. A second call goes on with the videos that the first did not finish."""
    work.mkdir(parents=True, exist_ok=True)
    subprocess.run([python, "-c", _JOB, work, *paths], check=True)
    results = {path: json.loads((work / f"{Path(path).name}.json").read_text()) for path in paths}
    print(f"Data-Juicer: {sum(each['cpu_s'] for each in results.values()):.0f} s of CPU time, without its start")
    files = {path: [Path(clip).read_bytes() for clip in each["clips"]] for path, each in results.items()}
    return clean_run.located(files, work)
