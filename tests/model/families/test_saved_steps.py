"""Every saved step of a LoRA is a result, and no error in validation costs a step."""

import json
import os
import signal
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from PIL import Image
from safetensors.torch import load_file

import clipmill
from curation.runs.files import saved_steps, step_folder
from curation.storage.storage import Storage
from model.data.shards import DataError
from model.families.wan.family import Wan
from model.tasks.lora_files import DIFFUSERS_FILE
from model.training.checkpoints.manifest import steps_in
from model.training.launch.failures import Interrupted
from model.training.launch.signals import StopRequest
from model.training.run import run
from model.training.run_file.config_file import ConfigError
from model.training.tools.validate import validate
from tests.model.families.test_wan import metrics
from tests.model.families.tiny_wan import wan_run
from tests.model.training.training_runs import same_bits


def lora_run(output: Path, shards: Path, wan: Path, steps: int, **keys):
    return wan_run(output, shards, wan, f"name: a, steps: {steps}, lora: {{rank: 4}}", **keys)


@pytest.mark.long
def test_saved_steps_outlast_their_checkpoints_and_are_thinned_out_evenly(tmp_path, shards, wan):
    last = run(lora_run(tmp_path / "long", shards, wan, 12, saving="keep_loras: 4, keep: 1"))
    stage = last.parent
    assert saved_steps(Storage(stage)) == [4, 6, 9, 12]
    assert len(list((stage / "steps").iterdir())) == 4
    assert steps_in(stage / "checkpoints") == [12]
    shorter, early = run(lora_run(tmp_path / "short", shards, wan, 4)), stage / step_folder(4)
    assert {path.name for path in early.iterdir()} == {path.name for path in last.iterdir()}
    assert not same_bits(load_file(early / DIFFUSERS_FILE), load_file(shorter / DIFFUSERS_FILE))
    assert "4 steps" in (early / "README.md").read_text()
    assert torch.equal(clipmill.sample(early, "a dog", steps=2), clipmill.sample(shorter, "a dog", steps=2))


def test_a_stopped_run_has_the_lora_of_its_last_step(tmp_path, shards, wan):
    config, stop = lora_run(tmp_path, shards, wan, 50, compute="precision: bf16"), StopRequest()

    def stop_soon(position):
        if position.step == 2:
            os.kill(os.getpid(), signal.SIGTERM)

    with pytest.raises(Interrupted):
        run(replace(config, saving=replace(config.saving, every=100)), stop=stop, on_progress=stop_soon)
    (step,) = saved_steps(Storage(tmp_path / "01-a"))
    assert [step] == steps_in(tmp_path / "01-a/checkpoints")
    weights = load_file(tmp_path / "01-a" / step_folder(step) / DIFFUSERS_FILE)
    assert {weight.dtype for weight in weights.values()} == {torch.float32}


@pytest.mark.long
def test_an_error_inside_a_validation_pass_is_reported_and_changes_no_loss(tmp_path, shards, wan, monkeypatch, caplog):
    def fail_in_a_block(family, *args):
        family.network.blocks[1].ffn.register_forward_hook(lambda *_: torch.zeros(0).view(2, -1, 0))
        return sample(family, *args)

    keys, sample = {"compute": "precision: bf16", "validate": 2}, Wan.sample
    undisturbed = run(lora_run(tmp_path / "whole", shards, wan, 4, **keys))
    monkeypatch.setattr(Wan, "sample", fail_in_a_block)
    config = lora_run(tmp_path / "run", shards, wan, 4, **keys)
    lora = run(replace(config, saving=replace(config.saving, every=100)))
    assert metrics(lora.parent) == metrics(undisturbed.parent)
    assert not same_bits(load_file(lora / DIFFUSERS_FILE), load_file(undisturbed / DIFFUSERS_FILE))
    for step in (2, 4):
        said = (lora.parent / f"samples/step-{step:08d}.error.txt").read_text()
        assert said.startswith(
            f"step {step} of a cannot be sampled for validation (video 1): RuntimeError: cannot resh"
        )
    assert "Traceback" in caplog.text


@pytest.mark.long
def test_a_process_that_ends_while_validating_loses_no_step_and_no_line(tmp_path, shards, wan, monkeypatch):
    class Killed(BaseException):
        pass

    def die(*args):
        left_behind.append((tmp_path / "run/01-a/metrics.jsonl").read_text())
        raise Killed

    undisturbed, left_behind = run(lora_run(tmp_path / "whole", shards, wan, 4)), []
    config = lora_run(tmp_path / "run", shards, wan, 4, validate=2)
    monkeypatch.setattr(Wan, "sample", die)
    for step in (2, 4):
        with pytest.raises(Killed):
            run(config)
        (tmp_path / "run/01-a/metrics.jsonl").write_text(left_behind[-1])  # a kill runs no `finally`
        assert steps_in(tmp_path / "run/01-a/checkpoints")[-1] == step
        assert saved_steps(Storage(tmp_path / "run/01-a"))[-1] == step
    assert metrics(run(config).parent) == metrics(undisturbed.parent)


@pytest.mark.parametrize(
    ("task", "keys", "wanted"),
    [
        ("text_to_video", "validation_prompts: ['a [trigger]', b]", [("prompt", "a zq"), ("prompt", "zq, b")]),
        ("image_to_video", "validation_prompts: [a, b]", [("clip0000", "zq, a"), ("clip0001", "zq, b")]),
        ("image_to_video", "validation_images: [PHOTO, PHOTO]", [("prompt", "zq"), ("prompt", "zq")]),
    ],
)
def test_validation_takes_ones_own_prompts_and_images(tmp_path, shards, newer_wan, task, keys, wanted):
    Image.new("RGB", (50, 70), "red").save(tmp_path / "photo.jpg")
    keys = keys.replace("PHOTO", str(tmp_path / "photo.jpg"))
    stage = "name: a, steps: 1, trigger_word: zq, lora: {rank: 4}"
    lora = run(wan_run(tmp_path / "run", shards, newer_wan, stage, validate=1, saving=keys, task=task))
    about = [json.loads(path.read_text()) for path in sorted(lora.parent.glob("samples/*.json"))]
    assert [(each["clip"], each["prompt"]) for each in about] == wanted
    assert len(list(lora.parent.glob("samples/*.mp4"))) == 2


@pytest.mark.parametrize(
    ("task", "keys", "message"),
    [
        ("image_to_video", "validation_images: [nothing.png]", "validation_images: nothing.png: no such file"),
        ("text_to_video", "validation_images: [a.png]", "no stage has `task: image_to_video`"),
        ("image_to_video", "validation_images: [a, b], validation_prompts: [a, b, c]", "3 prompts for 2 images"),
        ("text_to_video", "validation_shift: 0", "a finite number above 0"),
    ],
)
def test_validation_that_cannot_work_is_refused_before_training(tmp_path, shards, newer_wan, task, keys, message):
    with pytest.raises((ConfigError, DataError), match=message):
        list(validate(lora_run(tmp_path, shards, newer_wan, 1, saving=keys, task=task)))


@pytest.mark.long
def test_the_last_step_has_a_validation_video_also_if_the_run_was_stopped_there(tmp_path, shards, wan):
    def sampled_steps(output):
        return [int(path.name.split("-")[1]) for path in sorted(output.glob("01-a/samples/*.mp4"))]

    run(lora_run(tmp_path / "whole", shards, wan, 3, validate=2))
    assert sampled_steps(tmp_path / "whole") == [2, 3]
    with pytest.raises(Interrupted):
        run(
            lora_run(tmp_path / "cut", shards, wan, 9, validate=5),
            on_progress=lambda _: signal.raise_signal(signal.SIGTERM),
        )
    step = saved_steps(Storage(tmp_path / "cut/01-a"))[-1]
    run(lora_run(tmp_path / "cut", shards, wan, step, validate=5))
    assert sampled_steps(tmp_path / "cut") == [step]
