"""Makes interrupted LoRAs of a tiny Wan: `tests/stored/wan/COMMIT.tar.xz`.

python -m tests.stored.make_wan             # in a checkout of the release

wan/                  the model with its random weights, so that later changes to the tests' tiny model do not matter
videos/, dataset/     captioned videos at 24, 25 and 30 fps, where the model has 16, and their dataset
precomputed/          the latents of its clips
NAME.yaml, NAME/      a run as `train recipe` writes it, but smaller, and stopped after three steps; see RUNS
NAME-to-its-end/      the losses and the LoRA that the release gave when it resumed that run
"""

import os
import shutil
import signal
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from pipelines.commands.main import main as clipmill
from tests.model.families.tiny_wan import write_wan
from tests.model.training.test_training_unattended import before_step
from tests.model.training.training_shards import encode, moving_square
from tests.pipelines.job.in_process import in_process
from tests.stored.answers import run
from tests.stored.list_names import release
from tests.stored.stored import alone, pack

RUNS = {"on-clips": "dataset/shards/default", "on-latents": "precomputed"}
"""The folder that each run reads."""
STOPPED_AFTER, STEPS = 3, 10
LOSSES, LORA = "01-lora/metrics.jsonl", "01-lora/lora/pytorch_lora_weights.safetensors"


def main() -> None:
    """Make everything, and pack it."""
    with alone() as place:
        write_wan(place / "wan")
        make_dataset(place)
        for name, data in RUNS.items():
            write_run_file(place, name, data)
        run("train", "precompute", place / "on-clips.yaml", "-o", place / "precomputed")
        for name in RUNS:
            stop_a_run(place, name)
            keep_its_end(place, name)
        pack(place, Path(__file__).parent / "wan" / f"{release()}.tar.xz")


def make_dataset(place: Path) -> None:
    """Curate six videos, each of one shot."""
    videos = place / "videos"
    videos.mkdir()
    for seed, rate in enumerate((24, 25, 30) * 2):
        (videos / f"{seed}.mp4").write_bytes(encode(moving_square(seed, 40, 72, 128, dx=1), rate))
        (videos / f"{seed}.txt").write_text(f"square {seed} moves")
    with in_process():
        run("curate", videos, "-o", place / "dataset", "--set=clips.min=1s", "--set=scores.text=off")


def write_run_file(place: Path, name: str, data: str) -> None:
    """Write the recipe's run file, with its frame rates and a size that takes seconds."""
    path = place / f"{name}.yaml"
    recipe = CliRunner().invoke(clipmill, ["train", "recipe", str(place / "dataset"), "--from", str(place / "wan")])
    assert recipe.exit_code == 0, recipe.output
    run_file = yaml.safe_load(recipe.stdout)
    run_file["output"] = str(place / name)
    run_file["data"] = {"shards": [str(place / data)], "workers": 0}
    run_file["compute"] = {"precision": "fp32"}
    run_file["saving"] = {"keep": 1, "validate_every": 0, "log_every": 1}
    smaller = {"frames": 5, "height": 32, "width": 32, "steps": STEPS, "lora": {"rank": 4, "alpha": 8}}
    run_file["stages"][0] |= smaller | {"global_batch": 2, "learning_rate": 0.01}
    path.write_text(yaml.safe_dump(run_file, sort_keys=False))


def stop_a_run(place: Path, name: str) -> None:
    """Train until SIGTERM makes the run save and end."""
    with pytest.MonkeyPatch.context() as patch:
        before_step(patch, STOPPED_AFTER, lambda: os.kill(os.getpid(), signal.SIGTERM))
        stopped = CliRunner().invoke(clipmill, ["train", str(place / f"{name}.yaml")])
    assert stopped.exit_code == 143, stopped.output
    shutil.rmtree(place / name / "01-lora/tensorboard")  # its files are called by the machine


def keep_its_end(place: Path, name: str) -> None:
    """Resume the run, keep its results, and put the stopped run back."""
    shutil.copytree(place / name, place / "stopped")
    run("train", place / f"{name}.yaml")
    end = place / f"{name}-to-its-end"
    end.mkdir()
    for result in (LOSSES, LORA):
        shutil.copy(place / name / result, end)
    shutil.rmtree(place / name)
    (place / "stopped").rename(place / name)


if __name__ == "__main__":
    main()
