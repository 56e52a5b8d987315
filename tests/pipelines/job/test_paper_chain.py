"""The paper's pipeline on real weights, as a user runs it: curate, train on the shards, export for another trainer."""

import os
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest
import yaml

from curation.weights.registry import choose, is_present
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision
from tests.media import Join, Shot, make_film

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]  # the first run downloads 2.6 GB from the hub


def clipmill(command: str) -> str:
    program = [sys.executable, "-m", "pipelines.commands.main", *command.split()]
    return subprocess.check_output(program, env=os.environ | {"HF_HUB_OFFLINE": "0"}, text=True)


@pytest.fixture(scope="module")
def out(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Tests reach no publisher but the hub, so LAION's head takes part only where it has been downloaded."""
    at = tmp_path_factory.mktemp("chain")
    shots = [Shot("bunny", 60), Shot("bikes.2", 55), Shot("carphone", 60), Shot("bikes.4", 55), Shot("bikes.1", 55)]
    make_film(at / "video.mp4", shots, [Join("hard", 0)] * 4)
    without = "" if is_present(choose("small")["aesthetic"].weights[0]) else "--set models.roles.aesthetic=off"
    clipmill(f"curate {at}/video.mp4 -o {at}/out --profile small --preset paper {without}")
    return at / "out"


def captions(out: Path) -> list[str]:
    with tarfile.open(next((out / "shards/default").glob("*.tar"))) as shard:
        return [shard.extractfile(each).read().decode() for each in shard if each.name.endswith(".txt")]


@pytest.mark.parametrize("score", ["motion.coarse", "aesthetic", "similarity", "text_area"])
def test_each_rule_has_a_threshold_from_real_scores(out: Path, score: str) -> None:
    if score == "aesthetic" and not is_present(choose("small")["aesthetic"].weights[0]):
        pytest.skip("run: clipmill models pull --profile small --role aesthetic")
    assert read_decision(Dataset(out), "default")["rules"][score]["resolved"]


def test_shards_hold_captions_that_match_their_frames(out: Path) -> None:
    rows = {row["caption_merged"]: row for row in Dataset(out).clips().to_pylist()}
    assert captions(out)
    for row in map(rows.get, captions(out)):
        assert max(row["similarity"]) > 0.24
        assert sum(row["similarity"]) >= max(sum(row["similarity_spatial"]), sum(row["similarity_temporal"])) - 0.01
        assert row["motion_flow"] > 0


def test_a_text_to_video_stage_trains_on_them(out: Path, tmp_path: Path) -> None:
    run = yaml.safe_load(clipmill("train template video-256 --tiny"))
    run["output"] = str(tmp_path / "run")
    run["data"] |= {"shards": [str(out / "shards/default")], "workers": 0}
    run["stages"][0] |= {"steps": 4, "warmup_steps": 1}
    (tmp_path / "run.yaml").write_text(yaml.safe_dump(run))
    clipmill(f"train {tmp_path}/run.yaml")
    assert list(tmp_path.glob("run/01-video-256/model/unet/*.safetensors"))


def test_musubi_tuner_needs_no_caption_option(out: Path, tmp_path: Path) -> None:
    clipmill(f"export {out} --for musubi-tuner -o {tmp_path}/musubi")
    assert {path.with_suffix(".txt").read_text().strip() for path in tmp_path.rglob("*.mp4")} == set(captions(out))
