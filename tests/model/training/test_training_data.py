"""Data per stage: mixes, second copies, held-out videos, removals, and what `validate` promises."""

import json
import shutil
from collections import Counter
from dataclasses import replace
from functools import cache

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from model.conditioning.haar import HaarAutoencoder
from model.data.loader import load_batches
from model.data.shards import DataError
from model.families.svd.encode import Encoder
from model.families.svd.family import Svd
from model.families.svd.starting_point import starting_point
from model.training._checks import checked_data
from model.training.checkpoints.manifest import CheckpointProblem
from model.training.reports.held_out import read_held_out, spread_over
from model.training.run import run
from model.training.run_file.config import DataConfig, ShardSet, StageConfig, StageDataConfig, TrainConfig
from model.training.run_file.config_file import ConfigError, from_anywhere, parse_config, render
from model.training.stage_data.samples import stage_data
from model.training.stage_data.stage_shards import held_out_shards
from model.training.step.encoding import tensors_of
from model.training.tools.precompute import precompute
from model.training.tools.validate import validate
from model.training.validation import clips_to_sample, read_to_sample
from tests.examples import examples
from tests.model.training.training_configs import FEW, small_run
from tests.model.training.training_shards import clip, write_shard

STAGE = StageConfig(name="a", frames=4, height=32, width=48, global_batch=4, steps=10)


@cache
def of_video(number, video=None, **options):
    return clip(number, **{"size": (32, 48), **options}, source_id=f"video{number if video is None else video}")


def folder_of(path, *samples):
    path.mkdir(parents=True, exist_ok=True)
    write_shard(path / "000000.tar", samples)
    return str(path)


def keys_by_step(data, steps):
    plan = data.dataset.plan
    return [[data.table.row(number)["key"] for number in plan[step].samples] for step in range(steps)]


def test_a_stage_replaces_keys_of_the_runs_data(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    text = "{output: o, stages: [{name: a, data: {mix: [{shards: [x], only: ids}]}}, {name: b, data: {shards: [y]}}]}"
    config = from_anywhere(parse_config(text))
    assert parse_config(render(config)) == config
    assert config.stages[0].data.mix == (ShardSet(shards=(f"{tmp_path}/x",), only=f"{tmp_path}/ids"),)
    for wrong, said in {
        "{workers: 1}": r"stages\.b\.data\.shards: empty",
        "{shards: [y], mix: [{shards: [x]}]}": r"stages\.b\.data\.mix: replaces",
        "{mix: [{shards: [x], weight: 0}]}": r"mix\.0\.weight: 0",
        "{shards: [y], prefetch: 0}": r"stages\.b\.data\.prefetch: 0",
    }.items():
        with pytest.raises(ConfigError, match=said):
            parse_config(text.replace("{shards: [y]}", wrong))


def test_every_batch_of_a_mix_has_its_sets_by_weight_and_a_clip_of_two_sets_is_in_the_smaller(tmp_path):
    every = folder_of(tmp_path / "all", *map(of_video, range(5)))
    best = folder_of(tmp_path / "best", of_video(0), of_video(1))
    mix = (ShardSet(shards=(every,), weight=1), ShardSet(shards=(best,), weight=3))
    data = stage_data(DataConfig(mix=mix), STAGE, seed=0, size_multiple=8)
    assert data.summary == "3 samples (left out: 2 are also in another set or folder) + 2 samples"
    batches = keys_by_step(data, 6)
    assert [sum(key < "clip0002" for key in batch) for batch in batches] == [3] * 6
    assert sorted(Counter(key for batch in batches for key in batch).values()) == [2, 2, 2, 9, 9]
    assert data.usage(6) == [(every, 0.25, 2.0), (best, 0.75, 9.0)]


def test_other_clips_under_the_same_key_are_no_copies(tmp_path):
    _, *other = clip(1, size=(32, 48))
    shards = folder_of(tmp_path / "a", clip(0, size=(32, 48))), folder_of(tmp_path / "b", ("clip0000", *other))
    assert stage_data(DataConfig(shards=shards), STAGE, seed=0, size_multiple=8).summary == "2 samples"


def test_a_video_that_a_later_stage_holds_out_is_trained_on_in_none(tmp_path):
    every = folder_of(tmp_path / "all", of_video(0), of_video(1), of_video(2, video=1), of_video(3))
    folder_of(tmp_path / "best/train", of_video(0))
    folder_of(tmp_path / "best/validation", of_video(1))
    last = replace(STAGE, name="b", data=StageDataConfig(shards=(str(tmp_path / "best"),)))
    config = TrainConfig(output="o", data=DataConfig(shards=(every,)), stages=(STAGE, last))
    data = stage_data(config.data, STAGE, seed=0, size_multiple=8, held_out=held_out_shards(config))
    assert data.summary == "2 samples (left out: 2 are of held-out videos)"
    assert {key for batch in keys_by_step(data, 4) for key in batch} == {"clip0000", "clip0003"}
    assert data.held_out.table.table["key"].to_pylist() == ["clip0001"]


def test_a_checkpoint_that_left_out_no_second_copies_leaves_them_out_from_now_on(tmp_path):
    first, second = (folder_of(tmp_path / name, of_video(0), of_video(1)) for name in "ab")
    config = small_run(tmp_path / "run", f"{first}, {second}", f"preset: image-to-video-320, name: s, {FEW}")
    model = starting_point(config, config.stages[0], None)
    assert len(checked_data(config, config.stages[0], model).selection) == 2
    (checkpoint := tmp_path / "run/01-s/checkpoints/step-00000001").mkdir(parents=True)
    (checkpoint / "manifest.json").write_text(json.dumps({"step": 1, "settings": {}, "ema_updates": 1, "files": {}}))
    data = checked_data(config, config.stages[0], model)
    assert len(data.selection) == 2
    assert not data.dataset.accurate_colors, "it keeps its darker frames"


@pytest.mark.long
def test_a_run_resumes_without_removed_clips_but_not_after_any_other_loss(tmp_path, caplog):
    dataset = tmp_path / "dataset"
    (dataset / "decisions").mkdir(parents=True)
    shards = folder_of(dataset / "shards/default", *map(of_video, range(3)))
    config = small_run(tmp_path / "run", shards, f"preset: image-to-video-320, steps: 1, {FEW}")
    run(config)
    longer = replace(config, stages=(replace(config.stages[0], steps=2),))
    (dataset / "removed.jsonl").write_text(json.dumps({"source_uri": "a.mp4", "clip_ids": ["clip0000"]}) + "\n")
    folder_of(dataset / "shards/default", of_video(0), of_video(1))
    with pytest.raises(CheckpointProblem, match=r"3 samples .* then"):
        run(longer)
    folder_of(dataset / "shards/default", of_video(1), of_video(2))
    run(longer)
    assert "has taken clips out of its shards (3 samples in 1 shard then, 2 samples in 1 shard now)" in caplog.text


def test_validate_says_how_much_of_a_portrait_clip_is_cropped(tmp_path):
    shards = folder_of(tmp_path / "tall", of_video(0, size=(64, 32)))
    config = small_run(tmp_path / "run", shards, "preset: image-to-video-320")
    assert "cropped to as little as 50%; `aspect_buckets: true`" in " ".join(validate(config))
    assert "cropped" not in " ".join(
        validate(replace(config, stages=(replace(config.stages[0], aspect_buckets=True),)))
    )


def test_decoding_processes_put_on_the_device_what_the_training_process_would(tmp_path):
    masked = clip(
        9, size=(32, 48), loss_mask=[{"left": 0, "top": 0, "right": 0.5, "bottom": 0.5, "start_s": 0, "end_s": 9}]
    )
    shards = folder_of(tmp_path / "clips", of_video(0), of_video(1), masked)
    config = small_run(tmp_path / "run", shards, "preset: image-to-video-320")
    model = starting_point(config, config.stages[0], None)
    data = checked_data(config, config.stages[0], model)
    encoder = Encoder(model, config.stages[0], data.streams, torch.device("cpu"))
    options = {"first_step": 1, "last_step": 7, "micro_batch": 2}
    ahead = list(load_batches(data.dataset, workers=1, prefetch=1, preparation=encoder, **options))
    plain = [sample for batch in load_batches(data.dataset, **options) for sample in batch]
    assert any(sample.mask is not None for sample in plain)
    for prepared, sample in zip((each for batch in ahead for each in batch), plain, strict=True):
        assert prepared.tensors["frames"].dtype == torch.uint8
        torch.testing.assert_close(prepared.tensors, tensors_of(sample, encoder), rtol=0, atol=0)


@pytest.fixture(scope="module")
def folders(tmp_path_factory):
    """Shards by name: sound ones, and every kind that could stop a stage."""
    root = tmp_path_factory.mktemp("kinds")
    key, video, facts, caption = of_video(5)
    samples = {
        "good": [of_video(0), of_video(1)],
        "copies": [of_video(1), of_video(2, size=(64, 32))],
        "short": [of_video(3, frames=3)],
        "no video": [("bad", b"nothing", facts | {"source_id": "bad"}, caption)],
        "cut off": [(key, video[: len(video) // 2] + bytes(len(video) - len(video) // 2), facts, caption)],
        "shorter than it says": [("lie", of_video(3, frames=3)[1], facts | {"source_id": "lie"}, caption)],
        "bad mask": [("mask", video, facts | {"source_id": "mask", "loss_mask": 3}, caption)],
    }
    found = {name: folder_of(root / name, *some) for name, some in samples.items()}
    config = small_run(root / "run", found["good"], "preset: image-to-video-320")
    for name, changes in {"latents": {}, "wide latents": {"width": 48}, "long latents": {"frames": 5}}.items():
        found[name] = str(root / name)
        precompute(replace(config, stages=(replace(config.stages[0], **changes),)), None, found[name])
    found["other latents"] = str(root / "other")
    precompute(replace(config, model=replace(config.model, autoencoder="haar-1")), None, found["other latents"])
    found["split"] = str(root / "split")
    shutil.copytree(found["latents"], root / "split/train")
    shutil.copytree(found["shorter than it says"], root / "split/validation")
    return found, starting_point(small_run(root, root, "preset: video-256"), replace(STAGE, task="text_to_video"), None)


@given(st.data())
@examples(20)
def test_what_validate_passes_does_not_fail_later_for_its_data(folders, data):
    """Everything that training does with samples, short of the network."""
    paths, model = folders
    some = st.lists(st.sampled_from(sorted(paths.values())), max_size=2, unique=True).map(tuple)
    sound = st.sampled_from([(paths["good"],), (paths["latents"],), (paths["copies"],)])
    shards = st.tuples(sound, some).map(lambda pair: pair[0] + pair[1])
    own = st.builds(StageDataConfig, shards=shards, validation=some, bad_sample=st.sampled_from(["stop", "replace"]))
    own |= st.builds(StageDataConfig, mix=st.tuples(*[st.builds(ShardSet, shards=shards)] * 2))
    config = small_run("run", "unused", "preset: video-256, steps: 6", validate=1)
    shapes = {"frames": st.sampled_from([1, 4, 5]), "width": st.sampled_from([32, 48]), "aspect_buckets": st.booleans()}
    changes = data.draw(st.lists(st.fixed_dictionaries(shapes | {"data": own}), min_size=1, max_size=2))
    stages = tuple(replace(config.stages[0], name=f"s{n}", **each) for n, each in enumerate(changes))
    config = replace(config, stages=stages)
    with pytest.MonkeyPatch.context() as patch:  # building the network and counting its memory take seconds
        patch.setattr("model.training.tools.validate.starting_point", lambda *_: Svd(model))
        patch.setattr("model.training.tools.validate.checked_layout", lambda *_: type("Layout", (), {"memory": 0}))
        patch.setattr("model.training.tools.validate.disk_bytes", lambda *_: {})
        try:
            list(validate(config))
        except DataError:
            return
    assert isinstance(model.autoencoder, HaarAutoencoder)
    for stage in stages:
        found = checked_data(config, stage, model)
        encoder = Encoder(model, stage, found.streams, torch.device("cpu"))
        batches = list(load_batches(found.dataset, first_step=0, last_step=stage.steps, micro_batch=2))
        batches.append(read_to_sample(found.dataset, clips_to_sample(config.data, stage, found), 1, 0, 1))
        if found.held_out:
            clips = list(read_held_out(found.dataset, found.held_out, spread_over(found.held_out, 64)))
            assert clips
            batches += [[sample] for _, sample in clips]
        for batch in batches:
            assert encoder(batch).x0.shape[1:3] == (stage.frames, model.autoencoder.channels)
