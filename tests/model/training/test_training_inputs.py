"""What reaches the model: other tools' shards, long captions, stale latents and copies of held-out clips."""

import io
import json
import tarfile
from dataclasses import replace

import pyarrow as pa
import pytest
import torch
from PIL import Image

from curation.dataset.video_identity import draws_of
from model.data.overlap import CLIP_DIGEST
from model.families.svd.encode import Encoder
from model.families.svd.starting_point import starting_point
from model.training._checks import checked_data
from model.training.run_file.config import DataConfig
from model.training.run_file.config_file import ConfigError, load_config
from model.training.stage_data.samples import stage_data
from model.training.tools import precompute as precompute_module
from model.training.tools.precompute import precompute
from model.training.tools.preview import preview
from model.training.tools.validate import validate
from tests.model.training.test_training_data import STAGE, folder_of, of_video
from tests.model.training.training_configs import small_run, written
from tests.model.training.training_shards import clip


def tar_of(path, members):
    with tarfile.open(path, "w") as tar:
        for name, data in members.items():
            info = tarfile.TarInfo(name)
            info.size = len(data)
            tar.addfile(info, io.BytesIO(data))
    return str(path)


def test_videos_of_another_tool_train_with_their_size_length_and_json_caption(tmp_path):
    members = {"0.json": b'{"caption": "cars"}', "0.mp4": clip(0, size=(64, 32))[1], "1.mp4": clip(1, frames=3)[1]}
    stage = "preset: video-320, aspect_buckets: true, height: 32, width: 64"
    config = small_run(tmp_path / "run", tar_of(tmp_path / "0.tar", members), stage)
    model = starting_point(config, config.stages[0], None)
    data = checked_data(config, config.stages[0], model)
    sample = data.dataset[0, 0]
    assert data.summary == "1 sample (left out: 1 is too short for the frames asked)"
    assert (sample.caption, sample.frames.shape) == ("cars", (4, 64, 32, 3))
    assert "motion bucket 127" in data.warnings[0]
    encoded = Encoder(model, config.stages[0], data.streams, torch.device("cpu"))([sample])
    assert encoded.conditioning.vector_ids[0, 1] == 127


def test_an_image_without_a_size_is_no_square(tmp_path):
    Image.new("RGB", (32, 64)).save(image := io.BytesIO(), "jpeg")
    shard = tar_of(tmp_path / "0.tar", {"0.jpg": image.getvalue(), "1.jpg": b"damaged"})
    stage = replace(STAGE, frames=1, width=64, aspect_buckets=True)
    assert stage_data(DataConfig(shards=(shard,)), stage, seed=0, size_multiple=8).selection.size_of(0) == (64, 32)


def test_validate_counts_long_captions_and_the_preview_shows_the_cut(tmp_path):
    long = clip(0, caption_spatial="word " * 75 + "the end", caption_temporal="")
    fitting = clip(1, caption_spatial="word " * 75, caption_temporal="")
    config = small_run(tmp_path / "run", folder_of(tmp_path / "shards", long, fitting), "preset: video-320")
    assert "1 clip has a caption of more than 77 tokens" in "\n".join(validate(config, memory_gib=80))
    page = preview(config, tmp_path / "page.html", samples=2).read_text()
    assert page.count("<del>") == page.count("<del>the end</del>") == 1


@pytest.mark.parametrize("change", [{"size": (32, 40)}, {"mask": []}, "caption"])
def test_a_corrected_clip_wins_over_its_latents_until_they_are_made_again(tmp_path, change):
    clips, latents = folder_of(tmp_path / "clips", of_video(0), of_video(1)), str(tmp_path / "latents")
    config = small_run(tmp_path / "run", f"{clips}, {latents}", "preset: image-to-video-320")

    def trained():
        data = stage_data(config.data, config.stages[0], seed=0, size_multiple=8)
        rows = map(data.table.row, data.selection.samples.tolist())
        return {row["key"]: row["media"] for row in rows}, " ".join(data.warnings)

    precompute(config, None, latents)
    key, media, meta, caption = of_video(1)
    if change == "caption":
        caption = "corrected"
    elif "mask" in change:
        meta = meta | {precompute_module.MASK: []}
    else:
        key, media, meta, caption = of_video(1, **change)
    folder_of(tmp_path / "clips", of_video(0), (key, media, meta, caption))
    kinds, warnings = trained()
    assert kinds == {"clip0000": "latents", "clip0001": "mp4"}
    assert "the latents of 1 clip are stale" in warnings
    precompute(config, None, latents)
    assert trained() == ({"clip0000": "latents", "clip0001": "latents"}, "")


def test_latents_that_do_not_record_their_clip_count_as_stale(tmp_path, monkeypatch):
    clips, latents = folder_of(tmp_path / "clips", of_video(0)), str(tmp_path / "latents")
    config = small_run(tmp_path / "run", f"{clips}, {latents}", "preset: image-to-video-320")
    monkeypatch.setattr(precompute_module, "CLIP_DIGEST", f"not_{CLIP_DIGEST}")
    precompute(config, None, latents)
    data = stage_data(config.data, config.stages[0], seed=0, size_multiple=8)
    assert data.table.row(data.selection[0])["media"] != "latents"
    assert "are stale" in data.warnings[0]


def test_no_video_on_the_validation_side_is_trained_on_whatever_the_stage_began_with(tmp_path):
    draws = draws_of(pa.array([f"video{number}" for number in range(3)]))
    held_out, dropped_copy, trained = map(int, draws.argsort())
    every = folder_of(tmp_path / "D/shards/default", *map(of_video, range(3)))
    unrelated = folder_of(tmp_path / "E/shards/default", of_video(5, video=dropped_copy))
    folder_of(tmp_path / "D/shards/best/train", of_video(trained))
    split = folder_of(tmp_path / "D/shards/best/validation", of_video(held_out))
    (tmp_path / split / "index.json").write_text(json.dumps({"validation_fraction": draws[trained]}))
    last = f"preset: image-to-video-576, data: {{shards: [{tmp_path}/D/shards/best]}}"
    config = small_run(tmp_path / "run", f"{every}, {unrelated}", "preset: image-to-video-320, name: s", last)
    model = starting_point(config, config.stages[0], None)
    data = checked_data(config, config.stages[0], model)
    assert data.summary == "2 samples (left out: 2 are of held-out videos)"

    (checkpoint := tmp_path / "run/01-s/checkpoints/step-00000001").mkdir(parents=True)
    earlier = {key: value for key, value in data.settings.items() if key != "data.validation_side"}
    (checkpoint / "manifest.json").write_text(
        json.dumps({"step": 1, "settings": earlier, "ema_updates": 1, "files": {}})
    )
    resumed = checked_data(config, config.stages[0], model)
    assert (len(resumed.selection), resumed.settings) == (2, data.settings)


def test_a_run_file_is_utf_8_in_any_locale_and_a_pasted_space_is_named(tmp_path, monkeypatch, caplog):
    path = tmp_path / written(tmp_path, small_run(tmp_path / "run", "shards", "preset: video-320"))
    text = "# caf\xe9\xa0\n" + path.read_text()
    path.write_text(text, encoding="utf-8")
    monkeypatch.setattr(io, "text_encoding", lambda encoding, *_: encoding or "ascii")
    assert load_config(path).seed == 0
    assert not caplog.text
    path.write_text(text.replace("output: ", "output:\xa0"), encoding="utf-8")
    with pytest.raises(ConfigError, match="line 2 has a non-breaking space") as refusal:
        load_config(path)
    assert str(refusal.value).count("plain space") == 1
    path.write_text(text.replace("output: ", "output:\u2009"), encoding="utf-8")
    with pytest.raises(ConfigError, match=r"line 2 has a thin space \(U\+2009\)"):
        load_config(path)
