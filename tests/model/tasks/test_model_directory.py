"""A model's directory: what travels in it, and how a broken one is named."""

import json
from dataclasses import replace

import pytest
import torch
from safetensors import SafetensorError

from model.conditioning.haar import HaarAutoencoder
from model.conditioning.latents import decode_video
from model.data.latents import autoencoder_hash
from model.diffusion.guidance import LinearPredictionGuider, VanillaCFG
from model.diffusion.preconditioning import LearnedInputScale
from model.errors import CheckpointError, ModelDirectoryError
from model.tasks import ImageToVideo, Orbit, TextToVideo, VideoModel, model_directory
from model.tasks.description import ModelDescription, published_image_to_video
from model.tasks.random_model import tiny_random_model
from tests.model.conditioning.fitted_motion import fitted_map
from tests.model.conditioning.videos import encode_video
from tests.model.tasks.any_task import run


def test_a_stored_gain_strengthens_only_the_conditioning_latents(tmp_path):
    plain = tiny_random_model("image_to_video", frames=4)
    replace(plain, autoencoder=HaarAutoencoder(2, scaling_factor=1 / 8, gain=8)).save(tmp_path / "m")
    weak, strong = plain.autoencoder, VideoModel.load(tmp_path / "m").autoencoder
    video = torch.rand(1, 2, 3, 8, 8)
    assert torch.equal(strong.encode(video[0]), 8 * weak.encode(video[0]))
    assert torch.equal(encode_video(strong, video), encode_video(weak, video))
    assert torch.allclose(decode_video(strong, encode_video(strong, video)), video, atol=1e-6)
    assert autoencoder_hash(strong) != autoencoder_hash(weak)  # precomputed latents are unscaled


def test_the_motion_map_travels_with_the_model(tmp_path):
    model = tiny_random_model("image_to_video", frames=4)
    fitted = fitted_map([0.1, 0.2, 0.4, 0.8, 1.6, 3.2])
    model.description = replace(model.description, motion=fitted)
    model.save(tmp_path / "m")
    stored = json.loads((tmp_path / "m" / "clipmill.json").read_text())["motion"]
    assert stored["fitted_on"] == 6
    assert VideoModel.load(tmp_path / "m").description.motion == fitted


@pytest.mark.parametrize("kind", ["scale", "function"])
def test_a_learned_c_in_travels_with_the_model(tmp_path, kind):
    model = tiny_random_model("image_to_video", frames=4)
    model.input_scale = LearnedInputScale(kind)
    with torch.no_grad():
        for p in model.input_scale.parameters():
            p.add_(0.2)
    model.description = replace(model.description, input_scale=kind, width=48, height=32)
    model.save(tmp_path / "m")
    loaded = VideoModel.load(tmp_path / "m")
    assert torch.equal(run(loaded), run(VideoModel.load(tmp_path / "m")))
    # Close, not equal: rounding follows where weights lie in memory, and a file's are not aligned as made ones are.
    torch.testing.assert_close(run(loaded), run(model), rtol=0, atol=1e-4)
    assert (run(loaded) - run(replace(model, input_scale=None))).abs().max() > 1e-2
    index = json.loads((tmp_path / "m" / "model_index.json").read_text())
    assert index["_class_name"] != "StableVideoDiffusionPipeline"  # diffusers would compute something else


def test_saving_is_complete_or_not_at_all(tmp_path, monkeypatch):
    model = tiny_random_model("image_to_video", frames=4)
    monkeypatch.setattr(ModelDescription, "save", lambda *_: (_ for _ in ()).throw(OSError("disk full")))
    with pytest.raises(OSError, match="disk full"):
        model.save(tmp_path / "m")
    assert not list(tmp_path.iterdir())
    monkeypatch.undo()
    monkeypatch.setattr(
        model_directory, "save_unet", lambda *_: (_ for _ in ()).throw(SafetensorError("No space left on device"))
    )
    with pytest.raises(CheckpointError, match=r"m: cannot be written \(No space left on device\); free space"):
        model.save(tmp_path / "m")
    assert not list(tmp_path.iterdir())
    monkeypatch.undo()
    (tmp_path / "full").mkdir()
    (tmp_path / "full" / "notes.txt").write_text("mine")
    with pytest.raises(FileExistsError, match="not empty"):
        model.save(tmp_path / "full")


def test_broken_directories_are_named(tmp_path, directories):
    import shutil

    with pytest.raises(ModelDirectoryError, match="is not a directory"):
        VideoModel.load(tmp_path / "nowhere")
    with pytest.raises(ModelDirectoryError, match="unet/ and vae/ are needed"):
        VideoModel.load(tmp_path)
    copy = tmp_path / "copy"
    shutil.copytree(directories["image_to_video"], copy)
    data = json.loads((copy / "clipmill.json").read_text())
    for change, message in (
        ({"task": "poetry"}, "task 'poetry'"),
        ({"format": 2}, "format 1"),
        ({"colour": "red"}, "unknown keys colour"),
        ({"motion": {"scores": [0, 1]}}, "motion map"),
        ({"guider": "cubic"}, "guider 'cubic'"),
    ):
        (copy / "clipmill.json").write_text(json.dumps(data | change))
        with pytest.raises(ModelDirectoryError, match=message):
            VideoModel.load(copy)
    (copy / "clipmill.json").write_text("{")
    with pytest.raises(ModelDirectoryError, match=r"clipmill\.json"):
        VideoModel.load(copy)
    (copy / "clipmill.json").write_text(json.dumps(data))
    (copy / "vae" / "config.json").write_text('{"_class_name": "AutoencoderOobleck"}')
    with pytest.raises(ModelDirectoryError, match="unknown autoencoder 'AutoencoderOobleck'"):
        VideoModel.load(copy)
    (copy / "vae" / "config.json").write_text('{"_class_name": "HaarAutoencoder", "levels": null}')
    with pytest.raises(ModelDirectoryError, match=r"vae.config\.json: levels None"):
        VideoModel.load(copy)
    (copy / "vae" / "config.json").write_text('{"_class_name": "HaarAutoencoder", "levels": 2}')
    with pytest.raises(ModelDirectoryError, match=r"detail_gains None; they are \[4.0, 2.0\] in this version"):
        VideoModel.load(copy)
    shutil.copytree(directories["image_to_video"], copy, dirs_exist_ok=True)
    for file, change, message in (
        ("unet/config.json", {"layers_per_block": []}, r"unet.config\.json: config\.json: layers_per_block = \[\]"),
        (
            "image_encoder/config.json",
            {"projection_dim": None},
            r"image_encoder: config\.json and the weights",
        ),
        ("feature_extractor/preprocessor_config.json", {"image_std": [1]}, r"config\.json: image_std \[1\]; three"),
    ):
        before = (copy / file).read_text()
        (copy / file).write_text(json.dumps(json.loads(before) | change))
        with pytest.raises((ModelDirectoryError, CheckpointError), match=message):
            VideoModel.load(copy)
        (copy / file).write_text(before)


def test_a_model_for_another_task_is_refused(models):
    with pytest.raises(ModelDirectoryError, match="for image to video, not for text to video"):
        TextToVideo(models["image_to_video"])
    without = replace(models["image_to_video"], image_encoder=None)
    with pytest.raises(ModelDirectoryError, match="needs an image encoder"):
        ImageToVideo(without)
    other = replace(models["image_to_video"], autoencoder=HaarAutoencoder(1))
    with pytest.raises(ModelDirectoryError, match="out_channels 48, but the autoencoder has 12"):
        ImageToVideo(other)
    wrong = replace(models["text_to_video"], description=replace(models["text_to_video"].description, task="orbit"))
    with pytest.raises(ModelDirectoryError, match="needs"):
        Orbit(wrong)


def test_guidance_defaults_come_with_the_model():
    model = tiny_random_model("text_to_video", frames=4)
    assert model.options().guider == VanillaCFG(7.0)
    assert model.options(seed=9).seed == 9
    with pytest.raises(ValueError, match="euler or heun"):
        model.options(sampler="dpm")
    longer = published_image_to_video(25)
    assert longer.default_guider() == LinearPredictionGuider(3.0, 1.5)
    assert longer.default_guider(max_scale=1.0).scales(25).tolist() == [1.0] * 25, "no guidance was asked for"
    assert longer.default_guider(2.0, 1.0) == LinearPredictionGuider(1.0, 2.0)
