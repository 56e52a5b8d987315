"""The Haar autoencoder, which has no weights and loses nothing."""

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from torch import Tensor

from model.conditioning.haar import HaarAutoencoder
from model.video_io import film_frames
from tests.examples import examples
from tests.media import film

pytestmark = pytest.mark.quick


@examples(15)
@given(st.integers(1, 3), st.integers(1, 4), st.integers(1, 4), st.integers(0, 99))
def test_haar_comes_back_exactly(levels, h, w, seed):
    autoencoder = HaarAutoencoder(levels)
    f = autoencoder.factor
    frames = torch.rand(2, 3, h * f, w * f, generator=torch.Generator().manual_seed(seed)) * 2 - 1
    latents = autoencoder.encode(frames)
    assert latents.shape == (2, autoencoder.channels, h, w)
    assert latents.numel() == frames.numel()
    assert (autoencoder.decode(latents) - frames).abs().max() < 1e-6
    # ... and it is onto: any latents come back too, so nothing the model makes is lost in decoding.
    anything = torch.randn(2, autoencoder.channels, h, w, generator=torch.Generator().manual_seed(seed))
    assert (autoencoder.encode(autoencoder.decode(anything)) - anything).abs().max() < 1e-5


def test_haar_channels_are_what_the_docs_say():
    autoencoder = HaarAutoencoder(2)
    flat = autoencoder.encode(torch.tensor([0.25, -0.5, 1.0]).view(1, 3, 1, 1).expand(1, 3, 8, 8))
    assert not flat[:, 3:].any()  # no detail in a flat image
    torch.testing.assert_close(flat[0, :3, 0, 0], torch.tensor([0.5, -1.0, 2.0]))
    columns = torch.tensor([1.0, -1.0]).repeat(4).view(1, 1, 1, 8).expand(1, 3, 8, 8)  # the finest horizontal detail
    latents = autoencoder.encode(columns)
    assert latents[:, 12 : 12 + 12].all()  # 3 channels folded 2 x 2
    assert not latents[:, :12].any()
    assert not latents[:, 24:].any()
    with pytest.raises(ValueError, match="multiple of 4"):
        autoencoder.encode(torch.zeros(1, 3, 8, 10))
    with pytest.raises(ValueError, match="1 to 3"):
        HaarAutoencoder(4)


def test_haar_latents_of_real_frames_at_small_sizes_have_about_unit_variance(real_frames):
    small = torch.nn.functional.interpolate(real_frames, (32, 80), mode="area")
    for levels in (1, 2, 3):
        latents = HaarAutoencoder(levels).encode(small)
        for band in (latents[:, :3], latents[:, 3:12], latents[:, 12:]):
            if band.numel():
                assert 0.3 < band.std() < 2


@pytest.fixture(scope="module")
def real_frames() -> Tensor:
    return torch.stack(list(film_frames(str(film("bikes.mp4")), max_frames=3)))[:, :, :272, :640]
