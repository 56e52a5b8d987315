"""Many small videos reach the service in additions, with a removal and a killed driver between them.

    python -m tests.benchmarks.large_datasets.additions VIDEOS WORK [--videos 10000] [--additions 10]
        [--until 10] [--compare]

The small videos are random windows of 128x72 pixels and 2.2 s from those in VIDEOS. Each addition is a `clipmill
submit` with the preset `clean`, on a Ray cluster on this machine. Its time runs from the submission to the job's end.
CPU time is that of the job, the service and Ray. Memory is that of the job's driver and of the largest process.
Both are polled twice a second. At the end, every video must be in the dataset once, every clip must have one verdict,
and `clipmill verify` must pass. With --compare, the clips and verdicts must also be those of a single job on the same
videos, which doubles the time.

The removal and the kill come with the second addition. --until stops after so many additions, and checks those. The
same command without it resumes.
"""

import json
import random
import time
from contextlib import suppress
from itertools import islice
from pathlib import Path

import av
import numpy as np
import psutil
import pyarrow.parquet as pq

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_rows
from pipelines.service.jobs.record import ENDED
from tests.benchmarks.harness import new_parser, of_command, print_table
from tests.pipelines.service.service_rig import Rig

WIDTH, HEIGHT, FRAMES, RATE = 128, 72, 13, 6  # just above the shortest clip, since scoring takes most of the time
JOB = "grown"


def footage_of(path):
    """Every second frame of a video's start, at twice the size of a window."""
    with av.open(path) as video:
        frames = islice(video.decode(video=0), 0, 600, 2)
        return np.stack([frame.to_ndarray(width=2 * WIDTH, height=2 * HEIGHT, format="rgb24") for frame in frames])


def write_videos(originals, folders, videos):
    footage, chance = [footage_of(path) for path in sorted(originals.iterdir())], random.Random(0)
    for number in range(videos):
        folder = folders[number % len(folders)]
        folder.mkdir(parents=True, exist_ok=True)
        write_window(folder / f"{number}.mp4", chance.choice(footage), chance)


def write_window(path, footage, chance):
    start, top, left = (chance.randrange(room) for room in (len(footage) - FRAMES, HEIGHT, WIDTH))
    with av.open(path, "w") as out:
        out.metadata["title"] = path.stem  # so that no two files are the same
        stream = out.add_stream("libx264", rate=RATE, width=WIDTH, height=HEIGHT, options={"preset": "ultrafast"})
        for frame in footage[start : start + FRAMES, top : top + HEIGHT, left : left + WIDTH]:
            out.mux(stream.encode(av.VideoFrame.from_ndarray(frame.copy(), "rgb24")))
        out.mux(stream.encode())


class Usage:
    """What the service, Ray and the job use from now on. It is polled, because Ray does not wait for its processes."""

    def __init__(self):
        self.driver_gib = self.largest_gib = 0
        self._cpu_s = {}
        self.poll()
        self._cpu_before_s = sum(self._cpu_s.values())

    def poll(self):
        for process in psutil.Process().children(recursive=True):
            with suppress(psutil.Error):
                times, gib = process.cpu_times(), process.memory_info().rss / 2**30
                self._cpu_s[process] = times.user + times.system
                self.largest_gib = max(self.largest_gib, gib)
                if "curate" in process.cmdline():
                    self.driver_gib = max(self.driver_gib, gib)

    @property
    def cpu_s(self):
        return sum(self._cpu_s.values()) - self._cpu_before_s


def follow(rig, usage, kills):
    """Wait for the job. `kills` it after a commit."""
    while (state := rig.state(JOB)) not in ENDED:
        usage.poll()
        if kills and any(Path(rig.datasets).glob(f"{JOB}/sources/part-live-*")):
            kills = not rig.kill_driver(random.Random(0))
        time.sleep(0.5)
    assert state == "succeeded", rig.client.logs(JOB)[-3000:]
    assert not kills, "the addition ended before it could be killed; give more videos"


def submit_all(rig, folders):
    """Yield a row for each addition. Those of an earlier run are read from their files."""
    for number in range(len(folders)):
        result = rig.folder / f"addition-{number}.json"
        if not result.exists():
            result.write_text(json.dumps(submit(rig, folders, number)))
        yield json.loads(result.read_text())


def submit(rig, folders, number):
    is_disturbed = number == 1
    options = ["--add"] if number else ["--preset", "clean"]
    if is_disturbed:
        removed = min(folders[0].iterdir())
        of_command("remove", f"{rig.datasets}/{JOB}", removed, "--yes")
        removed.unlink()
    began, usage = time.monotonic(), Usage()
    of_command("submit", folders[number], "-o", JOB, "--address", rig.client.address, *options)
    follow(rig, usage, kills=is_disturbed)
    name = f"{number + 1}, after the removal and with the kill" if is_disturbed else number + 1
    seconds = f"{time.monotonic() - began:.0f}", f"{usage.cpu_s:.0f}"
    return name, *seconds, f"{usage.driver_gib:.2f}", f"{usage.largest_gib:.2f}"


def verdicts_of(root):
    return read_rows(Dataset(root), "default", ["clip_id", "keep", "reasons"]).sort_by("clip_id")


def check(root, folders):
    sources, verdicts = pq.read_table(root / "sources"), verdicts_of(root)
    clip_ids = pq.read_table(root / "clips", columns=["clip_id"])["clip_id"].to_pylist()
    assert sources["source_uri"].to_pylist() == sorted(str(path) for folder in folders for path in folder.iterdir())
    assert set(sources["status"].to_pylist()) == {"ok"}
    assert len(set(clip_ids)) == len(clip_ids) == sum(sources["clips"].to_pylist())
    assert verdicts["clip_id"].to_pylist() == sorted(clip_ids)
    of_command("verify", root)
    kept, tars = sum(verdicts["keep"].to_pylist()), len(list(root.glob("media/*")))
    print(f"{len(sources)} videos and {len(clip_ids)} clips, each once; {kept} kept; {tars} tars")


def main():
    parser = new_parser(__doc__)
    parser.add_argument("footage", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--videos", type=int, default=10_000)
    parser.add_argument("--additions", type=int, default=10)
    parser.add_argument("--until", type=int)
    parser.add_argument("--compare", action="store_true")
    options = parser.parse_args()
    work = options.work.resolve()
    folders = [work / f"videos/{number}" for number in range(options.additions)]
    if not (work / "addition-0.json").exists():
        write_videos(options.footage, folders, options.videos)
    folders = folders[: options.until]
    with Rig(work, work / "videos", running=1, node_cpus=0) as rig:
        header = ["Addition", "Seconds", "CPU seconds", "Driver, GiB", "Largest process, GiB"]
        print_table(header, submit_all(rig, folders))
    check(work / "data" / JOB, folders)
    if options.compare:
        of_command("curate", *folders, "-o", work / "at-once", "--preset", "clean")
        assert verdicts_of(work / "data" / JOB) == verdicts_of(work / "at-once")
        print("a single job gives the same clips and verdicts")


if __name__ == "__main__":
    main()
