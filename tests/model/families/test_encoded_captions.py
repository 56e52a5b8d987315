"""Wan's captions are encoded once, before training, and then the text encoder is gone."""

import gc
from dataclasses import replace

import pytest
import torch

import clipmill
from curation.runs.files import caption_files, caption_files_of
from curation.storage.storage import Storage
from model.families.wan.prompts import Prompts
from model.training.checkpoints.manifest import CheckpointProblem
from model.training.run import run
from model.training.stage import StageTrainer
from tests.model.families.test_wan import metrics
from tests.model.families.tiny_wan import wan_run, write_wan

STAGE = "name: a, steps: 4, lora: {rank: 4}"


@pytest.fixture
def events(monkeypatch) -> list[str]:
    """What happens in turn: the encoder is copied, a text is encoded, or a step is taken."""
    found = []

    def note(owner, method, event):
        original = getattr(owner, method)

        def noting(*args, **named):
            found.append(event)
            return original(*args, **named)

        monkeypatch.setattr(owner, method, noting)

    note(Prompts, "_weights_on", "copy")
    note(Prompts, "_encode", "encode")
    note(StageTrainer, "update", "step")
    return found


def with_steps(config, steps, **changes):
    return replace(config, stages=(replace(config.stages[0], steps=steps, **changes),))


@pytest.mark.long
def test_no_step_and_no_validation_needs_the_encoder_and_a_resumed_run_encodes_nothing(
    tmp_path, shards, wan, events, monkeypatch
):
    def encoders() -> int:
        gc.collect()
        return sum(type(each).__name__ == "UMT5EncoderModel" for each in gc.get_objects())

    before, alive, run_stage = encoders(), [], StageTrainer.run
    monkeypatch.setattr(StageTrainer, "run", lambda *args: (alive.append(encoders() - before), run_stage(*args)))
    config = wan_run(tmp_path, shards, wan, STAGE, validate=2, saving="validation_prompts: [my own]")
    run(config)
    stored = len(caption_files(Storage(tmp_path)))
    assert events == ["copy", *["encode"] * stored, *["step"] * 4]
    assert alive == [0]
    events.clear()
    run(with_steps(config, 5))
    assert events == ["step"]


@pytest.mark.long
def test_too_many_captions_keep_the_encoder_which_is_copied_once_and_give_the_same_losses(
    tmp_path, shards, wan, events
):
    compute = "precision: fp32, frozen_precision: bf16"
    cached = run(wan_run(tmp_path / "cached", shards, wan, STAGE, compute=compute))
    events.clear()
    loaded = run(wan_run(tmp_path / "loaded", shards, wan, STAGE, compute=f"{compute}, cached_captions: 3"))
    assert events[:2] == ["copy", "step"]
    assert events.count("copy") == 1
    assert not (tmp_path / "loaded/captions").exists()
    assert metrics(loaded.parent) == metrics(cached.parent)


@pytest.mark.long
def test_missing_and_damaged_files_are_encoded_again(tmp_path, shards, wan):
    undisturbed = run(wan_run(tmp_path / "whole", shards, wan, STAGE))
    config = wan_run(tmp_path / "run", shards, wan, STAGE)
    run(with_steps(config, 1))
    storage = Storage(tmp_path / "run")
    of_first_clip = caption_files_of(storage, ["clip0000"])
    assert of_first_clip
    for name in caption_files(storage).values():
        storage.remove(name) if name in of_first_clip else storage.write(name, b"damaged")
    assert metrics(run(config).parent) == metrics(undisturbed.parent)


@pytest.mark.long
def test_another_encoder_does_not_get_the_first_ones_tokens(tmp_path, shards, wan, newer_wan):
    alone = run(wan_run(tmp_path / "alone", shards, newer_wan, STAGE))
    run(wan_run(tmp_path / "first", shards, wan, STAGE))
    (tmp_path / "second").mkdir()
    (tmp_path / "first/captions").rename(tmp_path / "second/captions")
    assert metrics(run(wan_run(tmp_path / "second", shards, newer_wan, STAGE)).parent) == metrics(alone.parent)


def test_a_refused_resume_encodes_nothing(tmp_path, shards, wan):
    config = wan_run(tmp_path, shards, wan, STAGE)
    lora = run(with_steps(config, 1))
    for path in lora.iterdir():  # as if it had been stopped
        path.unlink()
    before = caption_files(Storage(tmp_path))
    with pytest.raises(CheckpointProblem, match="trigger_word"):
        run(with_steps(config, 4, trigger_word="zq"))
    assert caption_files(Storage(tmp_path)) == before


def test_a_prompt_without_tokens_is_sampled(tmp_path):
    from tokenizers import Tokenizer, models
    from transformers import PreTrainedTokenizerFast

    folder = write_wan(tmp_path)
    for path in (folder / "tokenizer").iterdir():
        path.unlink()
    words = Tokenizer(models.WordLevel({"<pad>": 0, "<unk>": 1}, "<unk>"))  # it appends no end token
    PreTrainedTokenizerFast(tokenizer_object=words, pad_token="<pad>").save_pretrained(folder / "tokenizer")
    frames = clipmill.sample(folder, "", negative_prompt="", frames=5, size=(32, 32), steps=2)
    assert torch.isfinite(frames).all()
