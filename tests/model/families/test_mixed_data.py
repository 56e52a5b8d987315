"""Photos train beside clips of several rates and lengths, and such a run resumes exactly."""

import json
import math
import signal
from dataclasses import replace
from pathlib import Path

import av
import pytest
from PIL import ExifTags, Image
from safetensors.torch import load_file

from model.commands.for_service import answer
from model.families.wan.family import Wan
from model.tasks.lora_files import DIFFUSERS_FILE
from model.training.checkpoints.manifest import CheckpointProblem, steps_in
from model.training.run import run, update_data
from model.training.run_file.config_file import parse_config, render
from model.training.tools.precompute import precompute
from model.training.tools.preview import preview
from model.training.tools.validate import validate
from tests.model.families.test_wan import metrics
from tests.model.families.tiny_wan import wan_run
from tests.model.training.training_configs import written
from tests.model.training.training_runs import finish, same_bits, signal_when, start
from tests.model.training.training_shards import clip, write_photos, write_shard

TASK = "image_to_video"
SHAPES = "7 samples in shapes 9x32x32 (2), 5x32x32 (2), 1x32x32 (3)"


@pytest.fixture
def mixed(tmp_path):
    """The names of a shard and of a folder of photos, as a run file lists them."""
    clips = [
        clip(n, frames=frames, rate=rate) for n, (frames, rate) in enumerate([(14, 24), (8, 12), (8, 25), (5, 16)])
    ]
    return f"{write_shard(tmp_path / '0.tar', clips)}, {write_photos(tmp_path / 'photos', 3)}"


def mixed_run(output, data, wan, steps, names=("name: a",), **options):
    keys = f"steps: {steps}, fps: [16, 16], trigger_word: mine, lora: {{rank: 4}}"
    config = wan_run(output, data, wan, *(f"{name}, {keys}" for name in names), **options)
    return replace(config, stages=tuple(replace(stage, frames=9, frame_buckets=(5, 1)) for stage in config.stages))


def keys_of(stage: Path) -> set[str]:
    lines = [line for file in stage.glob("batches/*.jsonl") for line in file.read_text().splitlines()]
    return {key for line in lines for key in json.loads(line)["key"]}


@pytest.mark.long
@pytest.mark.xdist_group("ranks")
def test_two_ranks_that_are_killed_and_become_one_give_the_undisturbed_losses_of_both_experts(tmp_path, mixed, wan_of):
    def config(output, workers=0):
        experts = ("name: high, expert: high_noise", "name: low, expert: low_noise")
        return mixed_run(tmp_path / output, mixed, wan_of("A14B-images"), 9, experts, task=TASK, workers=workers)

    run(config("whole"))
    checkpoints = tmp_path / "killed/02-low/checkpoints"
    ranks = start(Path(written(tmp_path, config("killed", workers=1))), 2, tmp_path / "log")
    signal_when(ranks, lambda: max(steps_in(checkpoints), default=0) >= 2, signal.SIGKILL)
    assert finish(ranks) == [-signal.SIGKILL] * 2
    run(config("killed"))
    for stage in ("01-high", "02-low"):
        undisturbed, resumed = (tmp_path / output / stage for output in ("whole", "killed"))
        assert len(keys_of(undisturbed)) == 7
        assert metrics(resumed) == metrics(undisturbed)
        assert not same_bits(*(load_file(each / "lora" / DIFFUSERS_FILE) for each in (resumed, undisturbed)))


@pytest.mark.parametrize("version", ["2.2", "2.1-images"])
def test_image_to_video_learns_from_photos_and_validates_on_them(tmp_path, wan_of, version, caplog):
    photos = write_photos(tmp_path / "photos", 2)
    stage = run(mixed_run(tmp_path / "run", photos, wan_of(version), 2, task=TASK, validate=2)).parent
    assert all(0 < value < math.inf for value in metrics(stage) + metrics(stage, "grad_norm"))
    assert "photos train without a given image" in caplog.text
    (video,) = stage.glob("samples/*.mp4")
    assert av.open(video).streams.video[0].frames == 9


@pytest.mark.long
def test_latents_keep_their_lengths_and_resume_exactly(tmp_path, mixed, wan):
    latents = tmp_path / "latents"
    config = mixed_run(tmp_path / "unused", mixed, wan, 6)
    assert precompute(config, None, str(latents)).startswith("7 clips encoded")
    assert precompute(config, None, str(latents)).startswith("0 clips encoded")
    both = next(validate(mixed_run(tmp_path / "unused", f"{mixed}, {latents}", wan, 6), quick=True))
    assert "7 are also in another set or folder" in both
    whole = mixed_run(tmp_path / "whole", latents, wan, 6)
    assert SHAPES in next(validate(whole))
    run(mixed_run(tmp_path / "halves", latents, wan, 3))
    assert metrics(run(mixed_run(tmp_path / "halves", latents, wan, 6)).parent) == metrics(run(whole).parent)


def test_each_length_is_previewed_held_out_and_validated(tmp_path, mixed, wan):
    config = mixed_run(tmp_path / "run", mixed, wan, 3, validate=3)
    page = preview(config, tmp_path / "preview.html", samples=6).read_text()
    assert SHAPES in page
    assert "mine, a still square" in page

    write_photos(tmp_path / "other", 1, (40, 48))
    write_shard(tmp_path / "1.tar", [clip(7, frames=14, rate=24), clip(8, frames=8, rate=24)])
    data = replace(config.data, validation=(str(tmp_path / "1.tar"), str(tmp_path / "other")))
    stage = run(replace(config, data=data, saving=replace(config.saving, validation_clips=3, held_out_clips=3))).parent
    assert len(metrics(stage, "held_out/loss")) == 2
    videos = sorted(stage.glob("samples/*.mp4"))
    assert [av.open(file).streams.video[0].frames for file in videos] == [9, 5, 9]
    assert all("mine, " in file.with_suffix(".json").read_text() for file in videos)


@pytest.mark.long
@pytest.mark.parametrize("change", ["photo", "caption", "turn"])
def test_a_folder_that_has_changed_resumes_only_after_an_update(tmp_path, mixed, wan, change):
    def save_turned(orientation):
        exif = Image.Exif()
        exif[ExifTags.Base.Orientation] = orientation
        Image.new("RGB", (48, 32)).save(tmp_path / "photos/photo.0.jpg", exif=exif)

    save_turned(1)
    run(mixed_run(tmp_path / "run", mixed, wan, 1))
    if change == "photo":
        write_photos(tmp_path / "photos", 4)
    elif change == "turn":
        save_turned(6)
    else:
        (tmp_path / "photos/photo.0.txt").write_text("another caption")
    longer = mixed_run(tmp_path / "run", mixed, wan, 2)
    with pytest.raises(CheckpointProblem, match="clipmill train update"):
        run(longer)
    update_data(longer)
    assert len(metrics(run(longer).parent)) == 2


def test_the_service_takes_photos_only_from_its_inputs(tmp_path, mixed, wan):
    text = render(mixed_run(tmp_path / "run", mixed, wan, 1))
    request = {"action": "check", "text": text, "datasets": str(tmp_path), "folder": None, "nodes": []}
    request |= {"ranks": 1, "gpus": False}
    assert SHAPES in answer(request | {"roots": [str(tmp_path), str(wan)]})["notes"][0]
    assert answer(request | {"roots": [str(tmp_path / "0.tar"), str(wan)]})["is_forbidden"]


def test_svd_trains_at_several_lengths_and_on_photos(tmp_path, mixed):
    config = parse_config(f"""
        output: {tmp_path / "run"}
        data: {{shards: [{mixed}], workers: 0}}
        model: {{size: mini, autoencoder: haar-1, text_encoder: words}}
        compute: {{precision: fp32, checkpointing: none}}
        saving: {{validate_every: 7, validation_clips: 5, validation_steps: 1}}
        stages:
          - {{name: a, task: text_to_video, frames: 6, frame_buckets: [3, 1], height: 16, width: 16, steps: 7,
             global_batch: 1}}
    """)
    stage = run(config).parent
    assert len(keys_of(stage)) == 7
    assert [av.open(file).streams.video[0].frames for file in sorted(stage.glob("samples/*.mp4"))] == [6, 6, 6, 3, 6]


@pytest.mark.long
def test_a_stage_that_began_without_the_nearest_frames_keeps_its_clips(tmp_path, wan, monkeypatch):
    shard = write_shard(tmp_path / "0.tar", [clip(0, rate=16), clip(1, rate=32), clip(2, rate=24)])

    def trained(output, steps):
        return run(wan_run(tmp_path / output, shard, wan, f"name: a, steps: {steps}, fps: [16, 16], lora: {{}}")).parent

    with monkeypatch.context() as released:
        released.setattr(Wan, "resamples", False)
        whole = trained("whole", 3)
        trained("begun", 1)
    trained("begun", 2)
    assert metrics(trained("begun", 3)) == metrics(whole)
    assert (len(keys_of(whole)), len(keys_of(trained("new", 2)))) == (2, 3)
