r"""The whole job, by default and with `--preset clean`, against a bare decode and two peers, on real videos.

    python -m tests.benchmarks.jobs.speed FOLDER [--python /path/to/v2d/bin/python] [--data-juicer /path/to/bin/python]

For the videos of docs/results.md, and against the checkout of an earlier release, after `make setup` there:

    python -m tests.networks.videos tests/benchmarks/lists/speed_videos.json FOLDER --part test
    python -m tests.benchmarks.jobs.speed FOLDER --excerpt 30 70 --release CHECKOUT --python /path/to/v2d/bin/python

`--datasets` adds a table of the datasets of `--preset clean`:
their bytes, and what `shard_quality` measures.

Data-Juicer cuts and measures motion as in `clean_peer`, which says how to install it, with one process for each CPU.
Its text filter is left out, as it takes most of its time on a CPU.

The benchmark needs ffmpeg, and video2dataset 1.3.0 in an environment of its own, for it pins a torch of 2023 with
CUDA. It runs on Python 3.11, with the CPU build of torch 2.13:

    uv venv --python 3.11 v2d && . v2d/bin/activate
    uv pip install 'fire<0.6' requests ffmpeg-python yt-dlp fsspec webdataset webvtt-py wandb tqdm timeout-decorator \
        scenedetect==0.6.2 'opencv-python-headless<5' decord torch==2.13.0 langdetect torchdata==0.7.1 omegaconf \
        einops transformers Pillow accelerate scipy soundfile 'numpy<2' 'setuptools<81' pyarrow==15.0.2 'pandas<2.3'
    uv pip install --no-deps video2dataset==1.3.0
    cd v2d/lib/python3.11/site-packages
    mkdir torchaudio && touch torchaudio/__init__.py torchaudio/functional.py torchaudio/transforms.py
    sed -i 's/except RuntimeError/except (RuntimeError, ValueError)/' video2dataset/dataloader/custom_wds.py

CPU time is that of all processes, and a decode is `ffmpeg -threads 1 -i VIDEO -an -f null -`. Startup is the same job
on one tiny video. The job runs without Ray.
"""

import io
import json
import math
import os
import subprocess
import tarfile
import tempfile
from collections import defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import av
import numpy as np

from tests.benchmarks.clean_clips import clean_peer
from tests.benchmarks.encoding import shard_quality
from tests.benchmarks.harness import Cost, new_parser, of_command, of_decoding, print_table, timed
from tests.media import Shot, make_film

_HOUR_S = 3600
_SHARDS_A_PROCESS = 4  # video2dataset starts a new process after five, which would hide more starts in its time
_SAME_WORK = ("clips.mode=keyframe", "scores.motion=only", "scores.versions.motion_coarse=1", "scores.text=off")
_HEADER = ["job", "clock, s", "of it start, s", "CPU, decodes", "of it start", "delivered, s"]
_HEADER += ["clock s an hour delivered, no start", "CPU s an hour delivered, no start", "GB an hour delivered"]
_NO_PRESET = "--set=decision.preset=off"
_CLEAN, _HEADER_CROPS = ("--preset", "clean"), "--set=shards.header_crop=on"
_DATASET_HEADER = ["job", "CPU, s", "peak memory, MB", "dataset, MB", "clips delivered", "luma PSNR, dB", "worst clip"]
_DATASET_HEADER += ["samples a CPU second", "shards over the source's bytes for that time"]


class Run(NamedTuple):
    """The cost of a job, and the seconds of video and the bytes in its shards. `dataset`: see `_dataset_cells`."""

    cost: Cost
    delivered_s: float
    delivered_bytes: int
    dataset: Sequence[str] = ()


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--python", help="of the environment that holds video2dataset")
    parser.add_argument("--data-juicer", metavar="PYTHON", help="of the environment that holds Data-Juicer")
    parser.add_argument("--same-work", action="store_true", help="only the rows of cuts, keyframe clips and flow")
    parser.add_argument("--release", type=Path, metavar="CHECKOUT", help="also run its --preset clean")
    parser.add_argument("--datasets", action="store_true", help="also compare the datasets of --preset clean")
    parser.add_argument("--only", nargs="+", metavar="WORD", help="only the rows whose names have one of these")
    parser.add_argument("--excerpt", nargs=2, type=float, metavar="S", help="only this start and end of each video")
    options = parser.parse_args()
    judged = options.datasets
    jobs: dict[str, Callable[[Path], Run]] = {
        "clipmill curate --preset none": partial(_ours, options=[_NO_PRESET]),
        "clipmill curate --preset clean": partial(_ours, options=_CLEAN, judged=judged),
        "clipmill curate --preset clean, header crops": partial(_ours, options=(*_CLEAN, _HEADER_CROPS), judged=judged),
        "clipmill curate, video2dataset's work": partial(
            _ours, options=[_NO_PRESET, *(f"--set={each}" for each in _SAME_WORK)]
        ),
    }
    if options.release:
        jobs["the release, --preset clean"] = partial(_ours, options=_CLEAN, checkout=options.release, judged=judged)
    for precision in ("keyframe_adjusted", "exact") if options.python else ():
        jobs[f"video2dataset, {precision}"] = partial(_peer, python=options.python, precision=precision)
    if options.data_juicer:
        jobs["Data-Juicer"] = partial(_data_juicer, python=options.data_juicer)
    if options.same_work:
        jobs = {name: job for name, job in jobs.items() if name.endswith(("work", "keyframe_adjusted"))}
    if options.only:
        jobs = {name: job for name, job in jobs.items() if any(word in name for word in options.only)}
    with tempfile.TemporaryDirectory() as excerpts:
        if options.excerpt:
            _copy_excerpts(options.folder, Path(excerpts), *options.excerpt)
        _compare(jobs, Path(excerpts) if options.excerpt else options.folder.absolute())


def _copy_excerpts(videos: Path, folder: Path, start_s: float, end_s: float) -> None:
    """Copy the packets of each video from the first keyframe after the start."""
    for video in videos.iterdir():
        path = folder / video.name.replace(".m4s", ".mp4")
        with av.open(video) as source:  # so that the audio does not start earlier
            first_s = (source.start_time or 0) / av.time_base
            keys = (packet for packet in source.demux(video=0) if packet.is_keyframe)
            key_s = next(at for packet in keys if (at := packet.dts * packet.time_base - first_s) >= start_s)
        part = ["-ss", str(key_s - 0.01), "-to", str(end_s), "-c", "copy", "-avoid_negative_ts", "make_zero"]
        subprocess.run(["ffmpeg", "-nostdin", "-v", "error", "-i", video, *part, path], check=True)


def _compare(jobs: dict[str, Callable[[Path], Run]], folder: Path) -> None:
    decode = of_decoding(sorted(folder.iterdir()))
    print(f"one single-threaded decode: {decode.wall_s:.1f} s by the clock, {decode.cpu_s:.1f} s of CPU time")
    runs: dict[str, Run] = {}

    def measured_row(name: str, tiny: Path) -> list[str]:
        start, runs[name] = _start(jobs[name], tiny), jobs[name](folder)
        return _row(name, start, runs[name], decode)

    with tempfile.TemporaryDirectory() as tiny:
        make_film(Path(tiny) / "tiny.mp4", [Shot("bunny", 75)], [], size=(128, 72), gop=12)
        print_table(_HEADER, (measured_row(name, Path(tiny)) for name in jobs))
    if any(run.dataset for run in runs.values()):
        print()
        print_table(_DATASET_HEADER, ([name, *run.dataset] for name, run in runs.items() if run.dataset))


def _start(job: Callable[[Path], Run], tiny: Path) -> Cost:
    """The cost of a job on one tiny video. The first of two runs fills the file cache."""
    return min((job(tiny).cost for _ in range(2)), key=lambda cost: cost.wall_s)


def _row(name: str, start: Cost, run: Run, decode: Cost) -> list[str]:
    working_s = run.cost.wall_s - start.wall_s, run.cost.cpu_s - start.cpu_s
    an_hour = (f"{_HOUR_S * each / run.delivered_s:.0f}" if run.delivered_s else "-" for each in working_s)
    size = f"{_HOUR_S * run.delivered_bytes / run.delivered_s / 1e9:.2f}" if run.delivered_s else "-"
    decodes = (f"{cost.cpu_s / decode.cpu_s:.2f}" for cost in (run.cost, start))
    return [name, f"{run.cost.wall_s:.1f}", f"{start.wall_s:.1f}", *decodes, f"{run.delivered_s:.0f}", *an_hour, size]


def _ours(videos: Path, options: Sequence[str] = (), checkout: Path | None = None, judged: bool = False) -> Run:
    with tempfile.TemporaryDirectory() as folder:
        cost = of_command("curate", videos, "-o", folder, *options, checkout=checkout)
        run = _of_shards(cost, Path(folder, "shards/default"))
        return run._replace(dataset=_dataset_cells(cost, Path(folder))) if judged else run


def _dataset_cells(cost: Cost, dataset: Path) -> list[str]:
    """Return a job's values for `_DATASET_HEADER`."""
    shards = dataset / "shards/default"
    size = sum(path.stat().st_size for path in dataset.rglob("*") if path.is_file())
    clips = json.loads((shards / "index.json").read_text())["clips"]
    psnrs_db = shard_quality.clip_psnrs_db(shards) or [math.nan]
    cells = [f"{cost.cpu_s:.1f}", f"{cost.peak_bytes / 1e6:.0f}", f"{size / 1e6:.1f}", str(clips)]
    cells += [f"{np.mean(psnrs_db):.1f}", f"{min(psnrs_db):.1f}"]
    return [*cells, f"{shard_quality.samples_a_cpu_second(shards):.2f}", f"{_bytes_over_source(shards):.2f}"]


def _bytes_over_source(shards: Path) -> float:
    """Return the bytes of the shards over those of the sources' packets, video and audio, in the delivered times."""
    spans_s = defaultdict(list)
    for row, _ in shard_quality._samples(shards):
        spans_s[row["source_uri"]].append((row["source_start_s"], row["source_start_s"] + row["duration_s"]))
    source_bytes = 0
    for uri, spans in spans_s.items():
        with av.open(uri.removeprefix("file://")) as source:
            for packet in source.demux():
                if packet.pts is not None and any(start <= packet.pts * packet.time_base < end for start, end in spans):
                    source_bytes += packet.size
    return sum(tar.stat().st_size for tar in shards.glob("*.tar")) / source_bytes if source_bytes else math.nan


def _peer(videos: Path, python: str, precision: str) -> Run:
    with tempfile.TemporaryDirectory() as folder:
        root = Path(folder)
        paths = _as_mp4(videos, root)
        (root / "films.csv").write_text("videoLoc\n" + "".join(f'"{path}"\n' for path in paths))
        with timed() as cost:
            _video2dataset(python, root, precision, len(paths))
        return _of_shards(cost, root / "v2d")


def _data_juicer(videos: Path, python: str) -> Run:
    cpus = len(os.sched_getaffinity(0))
    with tempfile.TemporaryDirectory() as folder:
        paths = [str(path) for path in _as_mp4(videos, Path(folder))]
        shares = [dict.fromkeys(paths[first::cpus]) for first in range(cpus)]
        with timed() as cost, ThreadPoolExecutor(cpus) as pool:
            kept = list(pool.map(lambda share: clean_peer.kept_files(python, share, Path(folder), text=False), shares))
        files = [file for share in kept for clips in share.values() for file in clips]
        return Run(cost, sum(_video_s(file.read_bytes()) for file in files), sum(file.stat().st_size for file in files))


def _as_mp4(videos: Path, folder: Path) -> list[Path]:
    """Return the videos as MP4 files, into which the packets of any other container are copied.

    video2dataset reads no `.ts` file, and Data-Juicer chooses the encoder of its clips by the name of their video.
    """
    paths = []
    for video in sorted(videos.iterdir()):
        path = video if video.suffix == ".mp4" else folder / f"{video.name}.mp4"
        if path != video:
            subprocess.run(["ffmpeg", "-nostdin", "-v", "error", "-i", video, "-c", "copy", path], check=True)
        paths.append(path)
    return paths


def _video2dataset(python: str, root: Path, precision: str, videos: int) -> None:
    """Both of its passes: cut and clip, then flow on the clips. Twice its process per CPU is not faster."""
    cpus = len(os.sched_getaffinity(0))
    shard_videos = math.ceil(videos / (_SHARDS_A_PROCESS * cpus))
    storage = {"number_sample_per_shard": shard_videos, "oom_shard_count": 5, "captions_are_subtitles": False}
    distribution = {"processes_count": cpus, "thread_count": 4, "subjob_size": 1000, "distributor": "multiprocessing"}
    common = {"storage": storage, "distribution": distribution}
    detection = {"cut_detection_mode": "all", "framerates": None, "threshold": 27, "min_scene_len": 15}
    clipping = {"min_length": 2.0, "max_length": 20.0, "max_length_strategy": "all", "precision": precision}
    flow = {"detector": "cv2", "detector_args": None, "dtype": "fp16"}
    cutting = {
        "subsampling": {
            "CutDetectionSubsampler": {"cuts_are_clips": True, "args": detection},
            "ClippingSubsampler": {"args": clipping},
        },
        "reading": {"yt_args": {}, "timeout": 60, "sampler": None},
    }
    decoder = {"n_frames": None, "fps": 2, "num_threads": cpus, "return_bytes": True}
    flowing = {
        "subsampling": {"OpticalFlowSubsampler": {"args": flow}},
        "reading": {
            "dataloader_args": {"resize_size": 16, "decoder_kwargs": decoder}, "timeout": 60, "sampler": None,
        },
    }  # fmt: skip
    out = {"output_format": "webdataset", "encode_formats": {"video": "mp4"}}
    first = {"url_list": str(root / "films.csv"), "url_col": "videoLoc", "input_format": "csv", "stage": "download"}
    _run_peer(python, root, cutting | common, first | out | {"output_folder": str(root / "v2d")})
    shards = sorted((root / "v2d").glob("*.tar"))
    names = f"{root}/v2d/{{{shards[0].stem}..{shards[-1].stem}}}.tar"
    second = {"url_list": names, "input_format": "webdataset", "stage": "optical_flow"}
    _run_peer(python, root, flowing | common, second | out | {"output_folder": str(root / "v2d-flow")})


def _run_peer(python: str, root: Path, config: dict[str, Any], arguments: dict[str, Any]) -> None:
    script = root / "peer.py"
    script.write_text(
        "import json, sys\n"
        "from video2dataset import video2dataset\n"
        "if __name__ == '__main__':\n"
        "    video2dataset(**json.loads(sys.argv[1]))\n"
    )
    log = root / "peer.log"
    with log.open("ab") as file:
        done = subprocess.run([python, script, json.dumps(arguments | {"config": config})], stdout=file, stderr=file)
    if done.returncode:
        raise SystemExit(f"video2dataset failed:\n{log.read_text()[-2000:]}")


def _of_shards(cost: Cost, folder: Path) -> Run:
    tars = list(folder.glob("*.tar"))
    return Run(cost, sum(map(_tar_s, tars)), sum(tar.stat().st_size for tar in tars))


def _tar_s(path: Path) -> float:
    """Seconds of the clips in a shard."""
    seconds = 0.0
    with tarfile.open(path) as tar:
        for member in tar:
            if member.name.endswith(".mp4") and (file := tar.extractfile(member)):
                seconds += _video_s(file.read())
    return seconds


def _video_s(data: bytes) -> float:
    """Seconds of a file's video stream, or of the file where the container has no length for a stream."""
    with av.open(io.BytesIO(data)) as clip:
        stream = clip.streams.video[0] if clip.streams.video else None
        if stream and stream.duration and stream.time_base:
            return float(stream.duration * stream.time_base)
        return (clip.duration or 0) / av.time_base if stream else 0.0


if __name__ == "__main__":
    main()
