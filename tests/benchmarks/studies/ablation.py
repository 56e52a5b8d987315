"""Whether a study can tell a threshold that matters from one that does not, on films with a planted answer.

    python -m tests.benchmarks.studies.ablation
        half of the clips are covered with text
    python -m tests.benchmarks.studies.ablation --useless static --share 0.25
    python -m tests.benchmarks.studies.ablation --folder FOLDER
        keeps the study and its report.html, and goes on there

The clips are squares that cross a picture. A known share of them is useless: covered with text, still, shaken, or
noise; the score of that axis says so. The control axis is random numbers. `clipmill ablate --tiny` has to recommend the
planted threshold on the one, and nothing on the other.

The published figures are of `--useless static`, with 600 clips, three seeds and 24 held-out clips for each axis.
"""

import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import yaml

from model.evaluation.trial import TINY
from tests.benchmarks.harness import new_parser
from tests.model.training.training_shards import encode, moving_square
from tests.synthetic import make_dataset

FRAMES, RATE_FPS, HEIGHT, WIDTH = 14, 12, 48, 64
AXES = {"text": "text", "static": "motion", "shaken": "aesthetic", "noise": "aesthetic"}
"""Kind of useless clip -> the axis whose score tells it."""
CONTROL = "similarity"


def useful(seed: int) -> np.ndarray:
    """A square that crosses a picture, (T, H, W, 3)."""
    return moving_square(seed, FRAMES, HEIGHT, WIDTH)


def useless(kind: str, seed: int) -> np.ndarray:
    """The same spoilt."""
    draws, frames = np.random.default_rng(seed), useful(seed)
    if kind == "static":
        return np.repeat(frames[:1], FRAMES, 0)
    if kind == "noise":
        return draws.integers(0, 256, frames.shape, dtype=np.uint8)
    if kind == "shaken":
        return np.stack([np.roll(frame, draws.integers(-20, 21, 2), (0, 1)) for frame in frames])
    text = "".join(chr(c) for c in draws.integers(65, 91, 32))
    frames = np.ascontiguousarray(frames)
    for frame in frames:
        for row in range(4):
            line, place = text[8 * row :][:8], (0, 11 + 12 * row)
            cv2.putText(frame, line, place, cv2.FONT_HERSHEY_PLAIN, 0.9, (255, 255, 255), 2)
    return frames


def planted(root: Path, kind: str, share: float, clips: int) -> Path:
    """A dataset of which a share is useless, and scored so."""
    draws = np.random.default_rng(0)
    bad = np.arange(clips) < round(share * clips)
    films = [encode(useless(kind, i) if bad[i] else useful(i), RATE_FPS) for i in range(clips)]

    def describe(i: int, row: dict[str, Any]) -> None:
        luck = float(draws.random())
        row |= {"frames": FRAMES, "rate_fps": float(RATE_FPS), "duration_s": FRAMES / RATE_FPS}
        row |= {"width": WIDTH, "height": HEIGHT, "camera": "static", "camera_error": None}
        row |= {"motion_coarse": 0.5 + 0.1 * luck, "motion_coarse_error": None, "text_area_error": None}
        row |= {"text_area": [0.01 * luck] * 3, "aesthetic": [5 + luck] * 3, CONTROL: [float(draws.random())] * 3}
        if bad[i]:
            spoilt = {"text": ("text_area", 0.5), "motion": ("motion_coarse", 0.0), "aesthetic": ("aesthetic", 2.0)}
            column, worst = spoilt[AXES[kind]]
            row[column] = worst + 0.1 * luck if column == "motion_coarse" else [worst + 0.1 * luck] * 3

    return make_dataset(root, clips=clips, sources=clips, films=films, change=describe)


def training_options(folder: Path, steps: int | None) -> list[str]:
    """Options of `clipmill ablate` for the tiny model. Another number of steps needs a run file, written here."""
    if steps is None:
        return ["--tiny"]
    config = yaml.safe_load(TINY)
    config["stages"][0]["steps"] = steps
    run_file = folder / "run.yaml"
    run_file.write_text(yaml.safe_dump(config))
    return ["--train", str(run_file)]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--useless", choices=AXES, default="text")
    parser.add_argument("--share", type=float, default=0.5, help="of the clips that is useless")
    parser.add_argument("--clips", type=int, default=600)
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--steps", type=int, help="training steps of each model, instead of those of --tiny")
    parser.add_argument("--held-out", type=int, default=24, help="clips that each model is evaluated on")
    parser.add_argument("--no-control", action="store_true", help="train half of the models, and give no verdict")
    parser.add_argument("--folder", type=Path)
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory() as made:
        folder = asked.folder or Path(made)
        dataset, study, axis = folder / "dataset", folder / "study", AXES[asked.useless]
        if not dataset.exists():
            planted(dataset, asked.useless, asked.share, asked.clips)
        began = time.monotonic()
        command = [sys.executable, "-m", "pipelines.commands.main", "ablate", str(dataset), "-o", str(study)]
        axes = axis if asked.no_control else f"{axis},{CONTROL}"
        command += ["--axis", axes, "--seeds", str(asked.seeds), "--held-out", str(asked.held_out)]
        command += training_options(folder, asked.steps)
        subprocess.run(command, check=True)
        results = {
            each["comparison"]["name"]: each["best"] for each in json.loads((study / "results.json").read_text())
        }
    found = {
        "planted": f"{100 * asked.share:g}",
        "recommended": results[axis],
        "minutes": round((time.monotonic() - began) / 60, 1),
    }
    if not asked.no_control:
        found["control"] = results[CONTROL]
        found["it_tells"] = found["recommended"] == found["planted"] and found["control"] is None
    print(json.dumps(found, indent=1))


if __name__ == "__main__":
    main()
