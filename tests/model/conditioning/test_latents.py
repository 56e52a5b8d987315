"""Videos to latents and back, by the published conventions."""

import pytest
import torch

from model.conditioning.latents import KLAutoencoder, decode_video
from tests.model.conditioning.images import smooth_image
from tests.model.conditioning.videos import encode_video

pytestmark = pytest.mark.quick


@pytest.fixture(scope="module")
def kl_autoencoders() -> dict[str, KLAutoencoder]:
    from diffusers import AutoencoderKL, AutoencoderKLTemporalDecoder

    torch.manual_seed(0)
    down = {"block_out_channels": (32, 32), "down_block_types": ("DownEncoderBlock2D",) * 2, "latent_channels": 4}
    return {
        "kl": KLAutoencoder(AutoencoderKL(**down, up_block_types=("UpDecoderBlock2D",) * 2).eval()),
        "kl-temporal": KLAutoencoder(AutoencoderKLTemporalDecoder(**down).eval()),
    }


@pytest.mark.parametrize("kind", ["kl", "kl-temporal"])
def test_the_conditioning_frame_is_the_mode_unscaled(kl_autoencoders, kind):
    autoencoder = kl_autoencoders[kind]
    assert (autoencoder.kind, autoencoder.factor, autoencoder.channels) == (kind, 2, 4)
    assert autoencoder.scaling_factor == 0.18215
    image = smooth_image(2, 3, 64, 48)
    with torch.no_grad():
        posterior = autoencoder.model.encode(image).latent_dist
    assert torch.equal(autoencoder.encode(image), posterior.mean)
    video = image.unsqueeze(0)
    torch.testing.assert_close(encode_video(autoencoder, video)[0], posterior.mean * 0.18215)
    drawn = encode_video(autoencoder, video, sample=True, generator=torch.Generator().manual_seed(0))[0]
    z = (drawn / 0.18215 - posterior.mean) / posterior.std
    assert z.mean().item() == pytest.approx(0, abs=0.06)  # 6144 values: 5 standard errors
    assert z.std().item() == pytest.approx(1, abs=0.05)


def test_decoding_in_chunks_never_mixes_videos(kl_autoencoders):
    latents = torch.randn(2, 5, 4, 4, 4, generator=torch.Generator().manual_seed(0))
    for kind in ("kl", "kl-temporal"):
        autoencoder = kl_autoencoders[kind]
        together = decode_video(autoencoder, latents)
        assert together.shape == (2, 5, 3, 8, 8)
        assert together.abs().max() <= 1
        torch.testing.assert_close(decode_video(autoencoder, latents[1:])[0], together[1])
        chunked = decode_video(autoencoder, latents, chunk=2)
        torch.testing.assert_close(chunked[:, :1], together[:, :1], atol=0.5, rtol=0)
        if kind == "kl":
            torch.testing.assert_close(chunked, together, atol=1e-5, rtol=0)
        else:  # the temporal decoder looks across frames: chunks change a little, and that is expected
            assert not torch.allclose(chunked, together, atol=1e-5)
        torch.testing.assert_close(decode_video(autoencoder, latents[:, :2], chunk=2)[0], chunked[0, :2])


def test_half_precision_encoding_is_upcast(kl_autoencoders):
    import copy

    autoencoder = copy.deepcopy(kl_autoencoders["kl-temporal"]).half()
    latents = autoencoder.encode(smooth_image(1, 3, 16, 16).half())
    assert latents.dtype == torch.float32  # encoded in float32 ...
    assert next(autoencoder.parameters()).dtype == torch.float16  # ... and put back


@pytest.mark.parametrize("frames", [1, 2, 5])
def test_decoding_frame_by_frame_is_diffusers_decoding(frames):
    from diffusers import AutoencoderKLTemporalDecoder

    torch.manual_seed(0)
    sizes = {"block_out_channels": (32, 64), "down_block_types": ("DownEncoderBlock2D",) * 2, "layers_per_block": 2}
    theirs = AutoencoderKLTemporalDecoder(**sizes).double().requires_grad_(False)
    for weight in theirs.parameters():
        weight += 0.1 * torch.randn_like(weight)  # fresh norms and blends are neutral, and would hide a mistake
    latents = (torch.randn(2 * frames, 4, 4, 6) + torch.randn(2 * frames, 4, 1, 1)).double()
    expected = theirs.decode(latents, num_frames=frames).sample.float()
    torch.testing.assert_close(KLAutoencoder(theirs).decode(latents, num_frames=frames), expected, atol=1e-6, rtol=0)
