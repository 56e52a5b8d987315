"""The command works although PYTHONPATH and the current folder have a user's `pipelines`, `workers` or `model`."""

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

import clipmill
from tests.media import small_bikes

PROJECT = Path(__file__).parents[1]
ENDS_THE_PROCESS = "import os\nos._exit(99)\n"
ALL = ("curation/__init__.py", "workers/__init__.py", "pipelines/__init__.py", "model/__init__.py")
CURATE = ("curate", "video.mp4", "-o", "out", "--set=scores.text=off", "--set=clips.min=1s")
SCORER = """
import clipmill
import model

@clipmill.scorer(frames=clipmill.Frames(fps=1, short_side=32))
def answer(frames):
    return model.ANSWER
"""


def write(folder: Path, names: tuple[str, ...], text: str = ENDS_THE_PROCESS) -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def command(folder: Path, *arguments: str, search_path: Path | None = None) -> str:
    """Run the project's entry point as its installed script does, and return what it prints."""
    entry_point = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]["scripts"]["clipmill"]
    module, function = entry_point.split(":")
    program = [sys.executable, "-P", "-c", f"from {module} import {function}; {function}()"]
    environment = os.environ | {"PYTHONPATH": str(search_path or folder)}
    done = subprocess.run([*program, *arguments], cwd=folder, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("name", ["curation.py", "pipelines/__init__.py", "pipelines/catalog.py", "workers/jobs.py"])
def test_the_command_starts_beside_a_module_a_package_and_a_plain_folder(tmp_path: Path, name: str) -> None:
    write(tmp_path, (name,))
    assert clipmill.__version__ in command(tmp_path, "--version")


def test_a_command_of_the_model_gets_our_package(tmp_path: Path) -> None:
    write(tmp_path, ("model/__init__.py",))
    assert "render" in command(tmp_path, "world", "--help")


def test_the_workers_of_a_job_get_our_packages(tmp_path: Path) -> None:
    write(tmp_path, ALL)
    shutil.copy(small_bikes(), tmp_path / "video.mp4")
    command(tmp_path, *CURATE)
    assert len(clipmill.open(tmp_path / "out")) > 0


@pytest.mark.long
def test_a_scorer_still_imports_the_model_of_its_user(tmp_path: Path) -> None:
    write(tmp_path / "mine", ("model/__init__.py",), "ANSWER = 42\n")
    write(tmp_path / "mine", ("my_scorers.py",), SCORER)
    shutil.copy(small_bikes(), tmp_path / "video.mp4")
    command(tmp_path, *CURATE, "--set=scorers=[my_scorers:answer]", search_path=tmp_path / "mine")
    assert {clip.get("answer") for clip in clipmill.open(tmp_path / "out")} == {42}


@pytest.mark.long
def test_the_workers_of_ray_get_our_packages(tmp_path: Path) -> None:
    write(tmp_path, ALL)
    shutil.copy(small_bikes(), tmp_path / "video.mp4")
    command(tmp_path, *CURATE, "--address", "local")
    assert len(clipmill.open(tmp_path / "out")) > 0


@pytest.mark.long
def test_the_trainer_and_its_loader_get_our_packages(tmp_path: Path) -> None:
    write(tmp_path, ALL)
    shutil.copy(small_bikes(), tmp_path / "video.mp4")
    command(tmp_path, *CURATE)
    stage = "{preset: image-to-video-320, tiny: true, height: 32, width: 32, frames: 4, steps: 1, global_batch: 1}"
    run_file = f"output: run\ndata: {{shards: [out/shards/default], workers: 1}}\nstages: [{stage}]\n"
    run_file += "model: {size: tiny, autoencoder: haar, image_encoder: untrained}\ncompute: {precision: fp32}\n"
    (tmp_path / "run.yaml").write_text(run_file)
    command(tmp_path, "train", "run.yaml")
    assert list(tmp_path.glob("run/*/model"))
