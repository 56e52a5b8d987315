"""How often combing is found in videos that are marked progressive, and in combed copies of them.

    python -m tests.benchmarks.scores.combing VIDEO... [--copies N]

Each video is decoded whole; those that are reported must be looked at, since some web videos really are combed. The
first N videos are also interlaced (either field order) or telecined, and encoded by x264 at CRF 23 without any flag.
Copies in which little moves have no combing to find, and count as missed all the same.
"""

import subprocess
import tempfile
from collections import Counter
from pathlib import Path

import cv2

from curation.errors import CannotDecode
from curation.video.decode import decode
from curation.video.fields import CombWatch, fields
from curation.video.info import VideoInfo
from curation.video.probe import probe
from tests.benchmarks.harness import new_parser, timed

_COPIES = {
    "top first": "interlace=scan=tff",
    "bottom first": "interlace=scan=bff",
    "telecine": "settb=1001/24000,setpts=N,telecine",
}
_COPY_FRAMES = 150


def watched(path: str | Path, seconds: Counter[str]) -> VideoInfo | None:
    info = probe(path)
    watch = CombWatch(info)
    seconds["of video"] += info.duration_s
    for number, frame in decode(info):
        with timed() as cost:
            watch.see(number, frame)
        seconds["of CPU time to watch it"] += cost.cpu_s
    return watch.marked()


def combed_copy(video: str, filters: str, out: Path) -> Path:
    filters = f"crop=trunc(iw/4)*4:trunc(ih/4)*4,{filters},settb=1001/30000,setpts=N,setfield=prog"
    encoding = f"-r 30000/1001 -frames:v {_COPY_FRAMES} -threads 1 -preset veryfast -pix_fmt yuv420p"
    command = ["ffmpeg", "-nostdin", "-v", "error", "-y", "-i", video, "-an", "-vf", filters, *encoding.split()]
    subprocess.run([*command, str(out)], check=True)
    return out


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("videos", nargs="+")
    parser.add_argument("--copies", type=int, default=0)
    arguments = parser.parse_args()
    cv2.setNumThreads(1)
    seconds, counts = Counter[str](), Counter[str]()
    for video in arguments.videos:
        try:
            found = watched(video, seconds)
        except CannotDecode:
            continue
        counts["videos"] += 1
        if found is not None:
            counts["reported"] += 1
            print(f"{video}: {len(found.combed)} combed frames of {found.frames}: {found.combed[:3]} ...", flush=True)
    with tempfile.TemporaryDirectory() as folder:
        for number, video in enumerate(arguments.videos[: arguments.copies]):
            kind = list(_COPIES)[number % len(_COPIES)]
            found = watched(combed_copy(video, _COPIES[kind], Path(folder) / "copy.mp4"), Counter())
            result = "missed" if found is None else "detelecined" if fields(found).telecined else "deinterlaced"
            counts[f"{kind}, {result}"] += 1
    print(*(f"{count:6} {name}" for name, count in sorted(counts.items())), sep="\n")
    print(*(f"{value:6.1f} s {name}" for name, value in seconds.items()), sep="\n")


if __name__ == "__main__":
    main()
