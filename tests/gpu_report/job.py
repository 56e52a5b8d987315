"""A real job with the profile `paper`: hours of video an hour, and how busy the GPU is.

    python -m tests.gpu_report.job work

Its videos are copies of a real one of 720p that differ in a tag. The steady figures are those of the middle half of the
videos, so they leave out the start, where models load, and the end.
"""

import json
import shutil
import statistics
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import av
import pynvml
import yaml

from curation.machine import cpu_count
from tests.gpu_report import inputs
from tests.gpu_report.bench import ON_GPU, enter_work_folder
from tests.media import film

VIDEO, COPIES = ("bigbuckbunny.mp4", 400) if ON_GPU else ("carphone_pristine.mp4", 1)
_POLL_S = 0.2


class Moment(NamedTuple):
    at_s: float
    videos: int
    gpu_percent: float


def write_copies(folder: Path) -> float:
    """Return the seconds of one."""
    folder.mkdir()
    for number in range(COPIES):
        with av.open(film(VIDEO)) as source, av.open(folder / f"{number:04d}.mp4", "w") as copy:
            copy.metadata["title"] = "x" * number
            stream = copy.add_stream_from_template(source.streams.video[0])
            duration_s = source.duration / av.time_base
            for packet in source.demux(video=0):
                if packet.dts is not None:
                    packet.stream = stream
                    copy.mux(packet)
    return duration_s


def watch(job: subprocess.Popen[bytes], output: Path) -> list[Moment]:
    began, videos, moments = time.perf_counter(), 0, []
    while job.poll() is None:
        with suppress(FileNotFoundError):
            videos = max(videos, json.loads((output / "progress.json").read_text())["sources_done"])
        moments.append(Moment(time.perf_counter() - began, videos, _gpu_percent()))
        time.sleep(_POLL_S)
    return moments


def _gpu_percent() -> float:
    if not ON_GPU:
        return 0.0
    pynvml.nvmlInit()
    return pynvml.nvmlDeviceGetUtilizationRates(pynvml.nvmlDeviceGetHandleByIndex(0)).gpu


def describe(moments: list[Moment], video_s: float) -> str:
    first, last = moments[0], moments[-1]
    rate = (last.videos - first.videos) * video_s / (last.at_s - first.at_s)
    busy = statistics.fmean(each.gpu_percent for each in moments)
    return f"{rate:.3g} hours of video an hour, GPU busy {busy:.0f} %, over {last.at_s - first.at_s:.0f} s"


def main() -> None:
    enter_work_folder(__doc__)
    videos, output = Path("copies"), Path("job")
    for folder in (videos, output):
        shutil.rmtree(folder, ignore_errors=True)
    video_s = write_copies(videos)
    spec = {"input": {"uris": [str(videos)]}, "models": {"profile": "paper", "roles": inputs.paper_roles()}}
    Path("job.yaml").write_text(yaml.safe_dump(spec | {"output": str(output)}))
    with subprocess.Popen([sys.executable, "-m", "clipmill", "curate", "job.yaml"]) as job:
        moments = watch(job, output)
    if job.returncode:
        raise SystemExit(f"clipmill curate ended with {job.returncode}")
    moments[-1] = moments[-1]._replace(videos=COPIES)
    print(f"the whole job, on {cpu_count()} cores: {describe(moments, video_s)}")
    steady = [each for each in moments if COPIES / 4 <= each.videos <= 3 * COPIES / 4]
    if len(steady) > 1:
        print(f"steady: {describe(steady, video_s)}")


if __name__ == "__main__":
    main()
