"""Training from Python: a user's own family, as docs/examples/world_model.py has one, the loader, and sampling."""

import importlib
import json
from pathlib import Path

import numpy as np
import pytest
import torch
import yaml
from PIL import Image
from safetensors.torch import load_file

import clipmill
from curation.fetch.input_policy import VARIABLE, InputPolicy
from model.tasks.random_model import tiny_random_model
from model.training.family import family_class
from model.training.run_file.config_file import parse_config
from model.training.run_file.untrusted import NotAllowed, confined
from model.training.tools.preview import preview
from model.training.tools.validate import validate
from tests.model.training.training_runs import finish, same_bits, start
from tests.model.training.training_shards import clip, encode, write_shard

EXAMPLES = Path(__file__).parents[3] / "docs/examples"


@pytest.fixture
def run_file(tmp_path, monkeypatch):
    """Returns the example's run for an output and a number of steps, on clips with logs of actions."""
    monkeypatch.syspath_prepend(EXAMPLES)
    monkeypatch.setenv("VIDEOS", str(tmp_path))
    clips = []
    for number, dx in enumerate((-2.0, 2.0, -1.0, 1.0, 2.0)):
        (tmp_path / f"{number}.csv").write_text(f"time_s,dx,dy\n0,0,0\n10,{dx},0\n20,{dx},0\n")
        clips.append(clip(number, size=(32, 48), dx=dx, source_uri=f"{number}.mp4", start_s=10.0))
    write_shard(tmp_path / "train.tar", clips[:4])
    write_shard(tmp_path / "held-out.tar", clips[4:])

    def of(output: str, steps: int) -> dict:
        run = importlib.import_module("world_model").run_file(f"{tmp_path}/train.tar", f"{tmp_path}/{output}", steps)
        run["data"] |= {"workers": 0, "validation": [f"{tmp_path}/held-out.tar"]}
        return run

    return of


def weights(result: str | Path) -> dict[str, torch.Tensor]:
    return load_file(Path(result, "model.safetensors"))


@pytest.mark.long
def test_the_example_learns_and_its_dropout_repeats_when_it_is_recomputed_or_resumed(tmp_path, run_file):
    assert len((EXAMPLES / "world_model.py").read_text().splitlines()) < 150
    whole = run_file("whole", 12)
    whole["compute"]["checkpointing"] = "none"
    whole["data"]["workers"], whole["saving"]["validate_every"] = 1, 12
    result = clipmill.train(whole)
    first, *_, last = map(json.loads, (Path(result).parent / "metrics.jsonl").read_text().splitlines())
    assert last["held_out/loss"] < first["held_out/loss"]
    assert last["validation/psnr"] > 0
    clipmill.train(run_file("resumed", 5))
    assert not same_bits(weights(clipmill.train(run_file("resumed", 12))), weights(result))

    config = parse_config(yaml.safe_dump(whole))
    assert "micro_batch 1 x 4" in "".join(validate(config, memory_gib=24))
    assert "clip000" in preview(config, tmp_path / "preview.html", samples=1).read_text()
    further = run_file("further", 1)
    further["model"]["start"], further["stages"][0]["learning_rate"] = result, 1e-12
    torch.testing.assert_close(weights(clipmill.train(further)), weights(result))


@pytest.mark.long
@pytest.mark.xdist_group("ranks")
def test_two_ranks_train_the_example_as_one_does(tmp_path, run_file):
    (tmp_path / "run.yaml").write_text(yaml.safe_dump(run_file("two", 3)))
    assert finish(start(tmp_path / "run.yaml", 2, tmp_path / "log")) == [0, 0]
    assert not same_bits(weights(tmp_path / "two/01-predict/model"), weights(clipmill.train(run_file("one", 3))))


@pytest.mark.parametrize(
    ("family", "message"),
    [("wann", "svd, wan, or"), ("no_such_package:A", "cannot be imported"), ("json:JSONDecoder", "no subclass")],
)
def test_a_family_that_is_none_is_refused(run_file, family, message):
    with pytest.raises(clipmill.ConfigError, match=f"model.family: .*{message}"):
        clipmill.train(run_file("run", 1) | {"model": {"family": family}})


def test_one_loss_for_a_whole_batch_is_refused(run_file, monkeypatch):
    family = family_class("world_model:WorldModel")
    losses = family.losses
    monkeypatch.setattr(family, "losses", lambda *args: losses(*args).mean())
    with pytest.raises(clipmill.ConfigError, match="one loss for each sample"):
        clipmill.train(run_file("run", 1))


def test_the_service_loads_only_the_families_that_its_operator_names(tmp_path, run_file, monkeypatch):
    config, policy = parse_config(yaml.safe_dump(run_file("run", 1))), InputPolicy.of([str(tmp_path)])
    monkeypatch.setenv(VARIABLE, policy.dumps())
    for check in (lambda: confined(config, policy), lambda: family_class(config.model.family)):
        monkeypatch.setenv("CLIPMILL_FAMILIES", "world_model:Other")
        with pytest.raises(NotAllowed, match="CLIPMILL_FAMILIES"):
            check()
        monkeypatch.setenv("CLIPMILL_FAMILIES", "a:B,world_model:WorldModel")
        assert check()


def test_the_loader_resumes_on_other_ranks_and_gives_the_source_time_of_each_frame(tmp_path):
    brightening = np.arange(24, dtype=np.uint8).reshape(-1, 1, 1, 1).repeat(16, 1).repeat(16, 2).repeat(3, 3) * 10
    clips = [(f"clip{n}", encode(brightening, 12), {"start_s": 100.0 * n, "arm": n}, "") for n in range(3)]
    write_shard(tmp_path / "0.tar", clips)
    asked = {"steps": 4, "global_batch": 2, "frames": 3, "height": 16, "width": 16, "workers": 0, "fps": (4, 12)}
    whole = list(clipmill.batches(tmp_path / "0.tar", **asked))
    for sample in (sample for batch in whole for sample in batch):
        shown_s = np.round(sample.frames.mean(axis=(1, 2, 3)) / 10) / 12
        np.testing.assert_allclose(sample.source_times_s, 100 * sample.meta["arm"] + shown_s, atol=1e-3)
    for rank in range(2):
        resumed = clipmill.batches(tmp_path / "0.tar", **asked, first_step=2, rank=rank, world_size=2)
        for (sample,), batch in zip(resumed, whole[2:], strict=True):
            assert sample.key == batch[rank].key
            assert np.array_equal(sample.frames, batch[rank].frames)
    with pytest.raises(clipmill.ConfigError, match="no equal part"):
        clipmill.batches(tmp_path / "0.tar", **asked, world_size=3)
    with pytest.raises(clipmill.ConfigError, match="croop"):
        clipmill.batches(tmp_path / "0.tar", **asked, croop="center")


def test_sampling_takes_a_prompt_or_an_image(tmp_path, wan):
    small = {"frames": 5, "size": (48, 32), "steps": 2}
    assert clipmill.sample(wan, "a dog", output=tmp_path / "dog.mp4", **small).shape == (5, 3, 32, 48)
    assert (tmp_path / "dog.mp4").exists()
    Image.new("RGB", (64, 64), "red").save(image := tmp_path / "red.png")
    with pytest.raises(clipmill.SamplingError, match="takes a prompt"):
        clipmill.sample(wan, image=image)
    for task, given in (("image_to_video", {"image": image}), ("text_to_video", {"prompt": "a dog"})):
        tiny_random_model(task, frames=5).save(tmp_path / task)
        assert clipmill.sample(tmp_path / task, **given, **small).shape == (5, 3, 32, 48)
