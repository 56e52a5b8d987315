"""What curation does to a model, on real videos: the paper's comparison (section 3.3), small enough for a CPU.

    python -m tests.benchmarks.studies.ablation_footage FOLDER... -o WORK

The folders hold videos of clean_videos.json or of the overlay network's videos.json, under any names. WORK gets
results.md, results.json and samples.jpg. The same command resumes. It takes about two hours on two cores.

Sets. A fifth of the repositories is held out. The videos of the others give:
    pieces    4 s each, without shot detection
    shots     the clips of `clipmill curate --preset none`, without filters or crops
    curated   those that `--preset clean` keeps, as exported, without the static ones (`motion.coarse` under 0.1).
              The preset has no rule on motion, and the paper has.
Every set is used whole, so `curated` pays for being smaller. All are squeezed to 32x24 at 4 fps.

Models. A small autoencoder and then a tiny UNet are trained on the frames of all three sets together. From that UNet,
each set and seed trains for the same steps on windows of 8 frames, with the first frame given or left out at random.
No model is told the motion score, which would hide static clips. One more run is stopped with SIGINT and with SIGKILL
and resumed. Unless it equals the uninterrupted run of its set and seed, the exit code is 1.

Videos. Each model continues the first frames of held-out curated windows, and makes as many videos from noise alone.
The models of a seed share windows and noise; other seeds have others. There is no guidance.

Metrics, fixed before the run. Lower is better. The primary ones are those of `clipmill ablate`, and one more:
    cuts, static      fractions of all videos
    bars              fraction of the videos from noise, because a first frame decides whether there are bars
    motion_distance   between the continued videos and the held-out windows
    jump_distance     the same distance for `jump`. An undertrained model flickers instead of cutting, and `cuts`
                      misses that.
The secondary ones decide nothing:
    jump              a continued video's largest mean change between two frames, in grey levels
    dark_borders      fraction of the videos from noise with two opposite dark edges
    loss              the training loss on the held-out windows
Real windows pass through the autoencoder. Those of the sets get the same metrics: what a perfect model would show.

Decision rule, fixed before the run. A set is better than another if it wins by a primary metric and loses by none, in
`ablate`'s test: Tukey's, with seeds as blocks, at 95 % for all pairs and the five metrics together. Every win and loss
is reported. The table's intervals are Tukey's for each metric alone. They cover training and sampling, but not
another choice of videos.

Limits. The held-out windows are curated, and the scorers that judge are those that curated. Logos, text and blur do
not show at this size. Flicker counts as motion, so `static` can be 0 for every model.

`ablation_footage` uses mostly tuning videos of the preset: 1,742 pieces, 945 shots, 491 curated and 116 held-out clips.
Each model trains for 2,000 steps on images and 2,200 on videos, and generates 256 videos. The models are undertrained,
and show cuts, static shots and bars far less often than their data does. Curated windows have no fewer cuts than the
shots.
"""

import argparse
import json
import subprocess
import sys
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import Any

import numpy as np
import torch

from curation.machine import cpu_count
from model.tasks.model_directory import _load_autoencoder
from pipelines.ablation.study import _write
from pipelines.ablation.trials import Load, Progress, TrialError, run_trials
from tests.benchmarks.harness import new_parser
from tests.benchmarks.studies import ablation_results as report
from tests.benchmarks.studies import ablation_sets as sets
from tests.benchmarks.studies import ablation_videos as videos
from tests.benchmarks.studies.ablation_autoencoder import reconstruct, train_autoencoder
from tests.benchmarks.studies.ablation_sets import HELD_OUT, SETS, Clip

_RESUMED = "resumed"
_SETTINGS = ("autoencoder_steps", "image_steps", "steps", "samples", "seeds")
_CHANNELS = (64, 64)  # with 32, each group norm has one channel per group, which loses a frame's mean colour
_ALWAYS = 0.999  # the trainer refuses a dropout of 1
_STAGE = {
    "height": sets.HEIGHT, "width": sets.WIDTH, "warmup_steps": 30, "beta2": 0.99, "ema_decay": 0.995,
    "drop_context": _ALWAYS, "p_mean": videos.NOISE.p_mean, "p_std": videos.NOISE.p_std,
}  # fmt: skip
_IMAGE_STAGE = _STAGE | {"preset": "image-finetune", "name": "image", "global_batch": 16, "learning_rate": 2e-3}
_VIDEO_STAGE = _STAGE | {
    "preset": "image-to-video-320", "name": "video", "frames": sets.FRAMES, "fps": [sets.RATE_FPS] * 2,
    "global_batch": 4, "learning_rate": 1.5e-3, "drop_concat": 0.4,
}  # fmt: skip
_STEP_S, _SAMPLE_S = 0.39, 0.85  # only their ratio matters: the fraction of a run that is training


def main() -> None:
    options = _options()
    torch.set_num_threads(1)
    work = options.output.resolve()
    sources = sets.find_sources(options.folders, options.videos)
    settings = {name: getattr(options, name) for name in _SETTINGS}
    _claim(work / "sources.json", sources)
    _claim(work / "settings.json", settings)
    _make_sets(sources, work, options.at_once)
    clips = {name: sets.read_set(work / "sets" / f"{name}.tar") for name in (*SETS, HELD_OUT)}
    if not (work / "vae").exists():
        frames = np.concatenate([clip.frames for name in SETS for clip in clips[name]])
        train_autoencoder(frames, options.autoencoder_steps, work / "vae")
    _run("image pretraining", [_image_run(work, options)], Load(options.image_steps, 1.0, 0, 0.0), 1)
    runs = {name: [work / "runs" / f"{name}-{seed}" for seed in range(options.seeds)] for name in SETS}
    folders = [_video_run(work / "runs" / _RESUMED, SETS[0], 0, options)]
    folders += [_video_run(runs[name][seed], name, seed, options) for seed in range(options.seeds) for name in SETS]
    load = Load(options.steps, options.steps * _STEP_S, options.samples, _SAMPLE_S)
    _run("video runs", folders, load, options.at_once)
    results = {"settings": {"videos": len(sources)} | settings} | _results(work, clips, runs, options.samples)
    _write(work / "results.json", json.dumps(results, indent=1) + "\n")
    _write(work / "results.md", report.markdown(results))
    first_seed = {name: seeds[0] for name, seeds in runs.items()}
    report.write_strip(work / "windows" / f"{HELD_OUT}-0", first_seed, work / "samples.jpg")
    print(f"{report.markdown(results)}\nresults.md, results.json and samples.jpg are in {work}")
    sys.exit(0 if results["resume"]["same"] else 1)


def _options() -> argparse.Namespace:
    parser = new_parser(__doc__)
    parser.add_argument("folders", nargs="+", type=Path, metavar="FOLDER")
    parser.add_argument("-o", "--output", type=Path, required=True, metavar="WORK")
    parser.add_argument("--videos", type=int, help="use only so many source videos")
    parser.add_argument("--autoencoder-steps", type=int, default=3000)
    parser.add_argument("--image-steps", type=int, default=2000, help="of the pretraining")
    parser.add_argument("--steps", type=int, default=2200, help="of each video run")
    parser.add_argument("--samples", type=int, default=128, help="videos of each kind from each model")
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--at-once", type=int, default=cpu_count(), help="runs side by side, one core each")
    options = parser.parse_args()
    if options.seeds < 2:
        parser.error("--seeds: an interval needs at least 2")
    if missing := [folder for folder in options.folders if not folder.is_dir()]:
        parser.error(f"{missing[0]} is not a folder")
    return options


def _claim(path: Path, asked: dict[str, Any]) -> None:
    """Refuses to resume with other inputs or settings."""
    if path.exists() and json.loads(path.read_text()) != asked:
        raise SystemExit(f"{path} differs from what is asked now: repeat the first command, or choose another -o")
    _write(path, json.dumps(asked, indent=1) + "\n")


def _make_sets(sources: dict[str, str], work: Path, at_once: int) -> None:
    missing = [name for name in SETS if not (work / "sets" / f"{name}.tar").exists()]
    if not missing:
        return
    sets.curate(sources, work / "dataset")
    print(f"scaling down {', '.join(missing)}", flush=True)
    write = partial(sets.write_set, sources=sources, dataset=work / "dataset", folder=work / "sets")
    with ProcessPoolExecutor(at_once, get_context("spawn")) as pool:
        list(pool.map(write, missing))


def _image_run(work: Path, options: argparse.Namespace) -> Path:
    model = {"size": "tiny", "channels": _CHANNELS, "autoencoder": str(work / "vae"), "text_encoder": "untrained"}
    shards = [work / "sets" / f"{name}.tar" for name in SETS]
    stage = _IMAGE_STAGE | {"steps": options.image_steps}
    _write(work / "images" / "task.json", "{}")
    return _write_run_file(work / "images", shards, model, stage, seed=0)


def _video_run(folder: Path, name: str, seed: int, options: argparse.Namespace) -> Path:
    work = options.output.resolve()
    scored = {"held_out": str(work / "sets" / f"{HELD_OUT}.tar"), "samples": options.samples}
    _write(folder / "task.json", json.dumps({"interrupt": True} if folder.name == _RESUMED else scored))
    model = {"start": str(work / "images" / "01-image" / "model"), "image_encoder": "untrained"}
    stage = _VIDEO_STAGE | {"steps": options.steps}
    return _write_run_file(folder, [work / "sets" / f"{name}.tar"], model, stage, seed=seed)


def _write_run_file(
    folder: Path, shards: Sequence[Path], model: dict[str, Any], stage: dict[str, Any], *, seed: int
) -> Path:
    compute = {"precision": "fp32", "checkpointing": "none", "micro_batch": stage["global_batch"], "exact": False}
    run = {
        "output": str(folder),
        "seed": seed,
        "data": {"shards": [str(shard) for shard in shards], "workers": 0},
        "model": model,
        "compute": compute | {"encode_chunk": 32},
        "saving": {"every": max(1, stage["steps"] // 8), "keep": 1, "validate_every": 0, "log_every": 50},
        "stages": [stage],
    }
    _write(folder / "run.yaml", json.dumps(run, indent=1) + "\n")
    return folder


def _run(title: str, folders: Sequence[Path], load: Load, at_once: int) -> None:
    def start(_action: str, folder: Path, _place: int) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "tests.benchmarks.studies.ablation_run", str(folder)]
        with (folder / "log.txt").open("ab") as log:
            return subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)

    shown = ""

    def show(progress: Progress) -> None:
        nonlocal shown
        done = f"{title}: {100 * progress.done / progress.trials:.0f} %, {progress.ended} of {progress.trials} finished"
        if done != shown:
            print(done if progress.left_s is None else f"{done}, {progress.left_s / 60:.0f} min left", flush=True)
        shown = done

    run_trials(folders, load, start, at_once, show)


def _results(work: Path, clips: dict[str, list[Clip]], runs: dict[str, list[Path]], samples: int) -> dict[str, Any]:
    autoencoder = _load_autoencoder(work / "vae", torch.float32)

    def measure(name: str, count: int, seed: int) -> list[videos.Measures]:
        print(f"measuring {count} windows of {name}", flush=True)
        windows = [reconstruct(autoencoder, window) for window in videos.windows(clips[name], count, seed)]
        return videos.measure(windows, work / "windows" / f"{name}-{seed}")

    held_out = [measure(HELD_OUT, samples, seed) for seed in range(len(runs[SETS[0]]))]
    reference = [window for windows in held_out for window in windows]
    of_sets = {}
    for name, own in clips.items():
        windows = reference if name == HELD_OUT else measure(name, len(own), 0)
        counts = {"clips": len(own), "repositories": len({clip.repository for clip in own})}
        of_sets[name] = counts | report.metrics(windows, reference)
    finished = {name: [_result(folder) for folder in folders] for name, folders in runs.items()}
    models = report.compare(finished, held_out)
    resumed = _result(work / "runs" / _RESUMED)
    resume = {"interrupted_at": resumed["interrupted_at"], "same": resumed["digest"] == finished[SETS[0]][0]["digest"]}
    return {"verdicts": report.verdicts(models), "models": models, "sets": of_sets, "resume": resume}


def _result(run: Path) -> dict[str, Any]:
    return dict(json.loads((run / "result.json").read_text()))


if __name__ == "__main__":
    try:
        main()
    except TrialError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit("stopped; the same command resumes")
