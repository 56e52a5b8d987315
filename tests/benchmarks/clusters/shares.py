"""How `clipmill serve`, with its defaults, divides the GPUs of a real Ray among jobs whose model sleeps.

    python -m tests.benchmarks.clusters.shares

A job runs alone; a second one is submitted, and later stopped. The videos are tiny, and are really cut and stored. Only
the GPUs and the model are simulated. Left out: real kernels, the network and storage.
"""

import os
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from tests.benchmarks.clusters.gpus import ROOT, source_of
from tests.benchmarks.clusters.sleeping_models import LoggedScorer
from tests.benchmarks.harness import new_parser
from tests.media import Shot, make_film
from tests.pipelines.service.service_rig import free_port

GPUS, VIDEOS = 4, 600
SCORER = "tests.benchmarks.clusters.sleeping_models:LoggedScorer"
CLIPMILL = [sys.executable, "-m", "pipelines.commands.main"]


class Call(NamedTuple):
    job: str
    gpu: str
    began: float
    clips: int


def calls(log: Path, job: str, since: float = 0.0) -> list[Call]:
    lines = (line.split() for line in log.read_text().splitlines())
    found = [Call(name, gpu, float(began), int(clips)) for name, gpu, began, clips in lines]
    return [call for call in found if call.job == job and call.began >= since]


def seconds_until(log: Path, job: str, gpus: int, since: float) -> float:
    """Wait until a job has begun calls on so many GPUs, and return how long that took."""
    while time.time() < since + 600:
        first = {call.gpu: call.began for call in reversed(calls(log, job, since))}
        if len(first) >= gpus:
            return sorted(first.values())[gpus - 1] - since
        time.sleep(1)
    sys.exit(f"job {job} has not used {gpus} GPUs")


def fractions(log: Path, jobs: list[str], seconds: float) -> str:
    """Measure each job's clips over so many seconds, as a fraction of what all GPUs can do."""
    start, call_s = time.time(), LoggedScorer.CALL_S
    time.sleep(seconds + call_s + 1)
    found = []
    for job in jobs:
        inside = [
            (min(start + seconds, call.began + call_s) - max(start, call.began), call) for call in calls(log, job)
        ]
        clip_s = sum(overlap_s * call.clips for overlap_s, call in inside if overlap_s > 0)
        found.append(f"{job} {clip_s / (GPUS * LoggedScorer.batch * seconds):.0%}")
    return ", ".join(found)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--seconds", type=float, default=60, help="that are measured in each of the three periods")
    seconds = parser.parse_args().seconds
    with source_of(None) as name, ExitStack() as running:
        folder, (port, dashboard, service) = Path(name), (str(free_port()) for _ in range(3))
        (log := folder / "calls").touch()
        (folder / "videos").mkdir()
        make_film(folder / "video.mp4", [Shot("bikes.1", 40), Shot("bikes.2", 40)] * 2, size=(128, 72))
        for number in range(VIDEOS):  # each with a `free` box of its own length, so that none is a duplicate
            box = (8 + number).to_bytes(4, "big") + b"free" + bytes(number)
            (folder / f"videos/{number}.mp4").write_bytes((folder / "video.mp4").read_bytes() + box)
        os.environ.pop("CUDA_VISIBLE_DEVICES", None)  # Ray would refuse more simulated GPUs than it lists
        os.environ.pop("RAY_AUTH_MODE", None)
        os.environ |= {"PYTHONPATH": f"{folder}:{ROOT}", "SLEEPING_LOG": str(log), "SLEEPING_GPUS": str(GPUS)}
        os.environ |= {"SLEEPING_GB": "25.7", "RAY_AUTH_TOKEN_PATH": str(folder / "token"), "RAY_TMPDIR": name}
        os.environ |= {"CLIPMILL_ADDRESS": f"http://127.0.0.1:{service}", "CLIPMILL_TOKENS": str(folder / "tokens")}

        def start(*words: str) -> None:
            process = running.enter_context(subprocess.Popen([*CLIPMILL, *words], cwd=folder, stdout=subprocess.PIPE))
            running.callback(process.terminate)
            process.stdout.readline()

        def submit(job: str) -> float:
            changes = ["scores.text=off", "scores.motion=off", "clips.min=1 s", f"scorers=[{SCORER}]"]
            words = ["submit", "videos", "-o", job, *(f"--set={change}" for change in changes)]
            subprocess.run([*CLIPMILL, *words], cwd=folder, check=True, stdout=subprocess.DEVNULL)
            return time.time()

        start("cluster", "--cpus=4", f"--gpus={GPUS}", f"--port={port}", f"--dashboard-port={dashboard}")
        options = [f"--address=http://127.0.0.1:{dashboard}", f"--port={service}", f"--allow-scorer={SCORER}"]
        start("serve", "datasets", "--input=videos", *options)
        print(f"the model loads in {LoggedScorer.LOAD_S} s")
        waited_s = seconds_until(log, "first", GPUS, submit("first"))
        print(f"the first job has all GPUs {waited_s:.0f} s after its submission")
        print("alone:", fractions(log, ["first"], seconds), flush=True)
        print(f"the second has half {seconds_until(log, 'second', GPUS // 2, submit('second')):.0f} s after its own")
        print("together:", fractions(log, ["first", "second"], seconds), flush=True)
        subprocess.run([*CLIPMILL, "stop", "second"], check=True, stdout=subprocess.DEVNULL)
        print(f"the first has all {seconds_until(log, 'first', GPUS, time.time()):.0f} s after the second is stopped")
        print("alone again:", fractions(log, ["first"], seconds))


if __name__ == "__main__":
    main()
