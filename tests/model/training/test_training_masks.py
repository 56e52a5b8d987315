"""Loss masks, from a sample's JSON to the loss."""

import io
import json
from dataclasses import replace

import av
import numpy as np
import pytest
import torch
from PIL import Image

from curation.clips.mask import MASK, MaskBox, mask_data
from model.conditioning.conditioning import Conditioning
from model.data.decode import read_clip, read_image
from model.data.shards import SampleError
from model.diffusion.loss import DiffusionLoss
from model.diffusion.preconditioning import Denoiser
from model.training.run import run
from model.training.tools.precompute import precompute
from tests.model.data.small_dataset import small_dataset
from tests.model.training.training_configs import FEW, small_run
from tests.model.training.training_shards import clip, encode, write_shard

BOX = MaskBox(0.25, 0.5, 0.5, 0.75, start_s=0.25, end_s=0.75)


def marked_video(rotation, flipped):
    """Twelve black frames at 12 fps, which a player shows as 64x32 with `BOX` in white."""
    shown = np.zeros((12, 32, 64, 3), np.uint8)
    shown[3:9, 16:24, 16:32] = 255
    stored = np.rot90(shown, -rotation // 90, (1, 2))
    plain, turned = io.BytesIO(encode(np.ascontiguousarray(stored[:, ::-1] if flipped else stored))), io.BytesIO()
    with av.open(plain) as source, av.open(turned, "w", format="mp4") as target:
        stream = target.add_stream_from_template(source.streams.video[0])
        stream.set_display_rotation(rotation if not flipped else -rotation, vflip=flipped)
        for packet in source.demux(video=0):
            if packet.size:
                packet.stream = stream
                target.mux(packet)
    return turned.getvalue()


@pytest.mark.parametrize(("rotation", "flipped"), [(0, False), (90, False), (180, False), (0, True), (270, True)])
def test_a_mask_follows_its_pixels_through_rotation_crop_and_the_choice_of_frames(rotation, flipped):
    video, seen = marked_video(rotation, flipped), set()
    for seed in range(6):
        draws = np.random.default_rng(seed)
        read = read_clip(video, 4, (32, 32), rates_fps=(3, 12), choose=draws, crop=draws, mask=(BOX,))
        assert np.array_equal(read.mask, read.pixels[..., 0] > 128)
        seen.add(read.mask.tobytes())
    assert len(seen) > 3


def test_an_image_has_the_mask_of_time_0():
    png = io.BytesIO()
    Image.new("RGB", (64, 32)).save(png, "PNG")
    read = read_image(png.getvalue(), (16, 32), crop=None, mask=(BOX._replace(start_s=0),))
    assert read.mask.sum() == read.mask[0, 8:12, 8:16].sum() == 32


@pytest.mark.parametrize("value", ["a.png", [[0, 0, 1, 1]], mask_data((BOX._replace(right=32),))])
def test_a_mask_that_cannot_be_read_names_its_sample(tmp_path, value):
    shard = write_shard(tmp_path / "0.tar", [clip(7, size=(32, 48), **{MASK: value})])
    with pytest.raises(SampleError, match=r"clip0007 .* `loss_mask`"):
        small_dataset(shard)[0, 0]


class Zeros(torch.nn.Linear):
    def forward(self, sample, *_, **__):
        return torch.zeros_like(sample)


@pytest.mark.parametrize("weighted", [False, True])
def test_the_loss_is_themean_outside_the_mask(weighted):
    x0, noise = torch.randn(2, 3, 2, 5, 4, 4, generator=torch.Generator().manual_seed(0))
    mask = torch.zeros(3, 2, 4, 4, dtype=torch.bool)
    mask[1, :, 3:], mask[2] = True, True
    given = torch.ones(3), Conditioning(context=torch.zeros(3, 1, 1), vector_ids=torch.zeros(3, 3))
    loss, denoiser = DiffusionLoss(weighted), Denoiser(Zeros(1, 1))
    masked = loss(denoiser, x0, noise, *given, mask=mask)
    assert masked[0] == loss(denoiser, x0, noise, *given)[0]
    torch.testing.assert_close(masked[1], loss(denoiser, x0[..., :3, :], noise[..., :3, :], *given)[1])
    assert masked[2] == 0


@pytest.mark.long
def test_clips_and_their_precomputed_latents_train_with_the_same_masks(tmp_path):
    def first_loss(name, shards):
        run(replace(config, output=str(tmp_path / name), data=replace(config.data, shards=(str(shards),))))
        return json.loads(next((tmp_path / name).rglob("metrics.jsonl")).read_text())["loss"]

    frames = np.full((4, 32, 32, 3), 128, np.uint8)
    frames[2:, 17:31] = 255
    key, _, facts, caption = clip(0, frames=4, size=(32, 32))
    mask = mask_data((MaskBox(0, 17 / 32, 1, 31 / 32, 2 / 12, 4 / 12),))
    plain, masked = (
        write_shard(tmp_path / f"{name}.tar", [(key, encode(frames), facts | {MASK: boxes}, caption)])
        for name, boxes in (("plain", None), ("masked", mask))
    )
    config = small_run(tmp_path, masked, f"preset: image-to-video-320, fps: [12, 12], steps: 1, {FEW}")
    precompute(config, None, str(tmp_path / "latents"))
    expected = np.zeros((4, 8, 8), bool)
    expected[2:, 4:] = True
    assert np.array_equal(small_dataset(tmp_path / "latents")[0, 0].mask, expected)
    loss = first_loss("clips", masked)
    assert first_loss("precomputed", tmp_path / "latents") == pytest.approx(loss, rel=1e-3)
    assert first_loss("unmasked", plain) > 1.01 * loss
