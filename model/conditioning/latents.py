"""Frames to latents and back, whatever the autoencoder: SD 2.1's KL autoencoder, SVD's with temporal decoder, or Haar.

Two conventions of the published models, easy to get wrong:
- the latents that are diffused are multiplied by `scaling_factor` (0.18215), sampled from the posterior in training;
- the latents of a conditioning frame are the *mode* of the posterior and are *not* multiplied by it.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from model._autoencoder import Autoencoder


class KLAutoencoder(nn.Module):
    """diffusers' AutoencoderKL (`kind` kl) or AutoencoderKLTemporalDecoder (kl-temporal)."""

    def __init__(self, model: nn.Module) -> None:
        super().__init__()
        self.model: Any = model
        self.temporal = type(model).__name__ == "AutoencoderKLTemporalDecoder"
        self.kind = "kl-temporal" if self.temporal else "kl"
        self.factor = 2 ** (len(self.model.config.block_out_channels) - 1)
        self.channels = int(self.model.config.latent_channels)
        self.scaling_factor = float(self.model.config.scaling_factor)

    @torch.no_grad()
    def encode(self, frames: Tensor, *, sample: bool = False, generator: torch.Generator | None = None) -> Tensor:
        """Frames (N, 3, H, W) on [-1, 1] -> unscaled latents (N, C, h, w).

        A float16 autoencoder that asks for it (`force_upcast`) encodes in float32: its activations overflow.
        """
        weight = next(self.model.parameters())
        upcast = weight.dtype == torch.float16 and bool(getattr(self.model.config, "force_upcast", False))
        if upcast:
            self.model.to(torch.float32)
        try:
            dtype = torch.float32 if upcast else weight.dtype
            posterior = self.model.encode(frames.to(weight.device, dtype)).latent_dist
            # Noise is drawn on the CPU so that one seed gives the same latents on every device.
            latents: Tensor = posterior.mode()
            if sample:
                noise = torch.randn(latents.shape, generator=generator).to(latents)
                latents = latents + posterior.std * noise
        finally:
            if upcast:
                self.model.to(torch.float16)
        return latents

    @torch.no_grad()
    def decode(self, latents: Tensor, *, num_frames: int = 1) -> Tensor:
        """Unscaled latents (N, C, h, w) -> frames (N, 3, H, W), float32."""
        weight = next(self.model.parameters())
        latents = latents.to(weight.device, weight.dtype)
        if self.temporal:
            parts = [decode_clip(self.model.decoder, clip) for clip in latents.split(num_frames)]
        else:
            parts = [self.model.decode(frame).sample for frame in latents.split(1)]
        return torch.cat(parts).float()


def decode_video(autoencoder: Autoencoder, latents: Tensor, *, chunk: int | None = None) -> Tensor:
    """Scaled latents (B, T, C, h, w) -> frames (B, T, 3, H, W) on [-1, 1] (clamped), float32, on the CPU.

    At most `chunk` frames are decoded at a time (None: a whole video), never frames of two videos together: a temporal
    decoder mixes neighbouring frames, so a smaller chunk costs little memory and a little consistency.
    """
    videos = []
    for video in latents:
        parts = (video / autoencoder.scaling_factor).split(chunk or len(video))
        frames = [autoencoder.decode(part, num_frames=len(part)).float().clamp(-1, 1).cpu() for part in parts]
        videos.append(torch.cat(frames))
    return torch.stack(videos)


# ----------------------------------------------------------------------------------------------------------------------
# SVD's temporal decoder, run one frame at a time: diffusers' layers and, up to rounding, diffusers' result.
#
# diffusers passes all frames through a layer at once and holds eight activations of the whole clip. But frames meet in
# two places only: the statistics of the temporal group norms, and convolutions over three neighbours. So a clip is a
# list of frames here, each replaced as soon as it is computed, and two activations of the clip are enough.


def decode_clip(decoder: Any, latents: Tensor) -> Tensor:
    """Consecutive latents (T, C, h, w) -> frames (T, 3, H, W), by diffusers' `TemporalDecoder`; without gradients."""
    frames = list(decoder.conv_in(latents).split(1))
    middle = decoder.mid_block
    _residual_block(middle.resnets[0], frames)
    for attention, block in zip(middle.attentions, middle.resnets[1:], strict=False):
        _apply(attention, frames)
        _residual_block(block, frames)
    for level in decoder.up_blocks:
        for block in level.resnets:
            _residual_block(block, frames)
        for upsampler in level.upsamplers or ():
            _apply(upsampler, frames)
    _apply(lambda x: decoder.conv_out(decoder.conv_act(decoder.conv_norm_out(x))), frames)
    return torch.cat(list(_convolve(decoder.time_conv_out, frames)))


def _apply(layer: Callable[[Tensor], Tensor], frames: list[Tensor]) -> None:
    for t in range(len(frames)):
        frames[t] = layer(frames[t])


def _residual_block(block: Any, frames: list[Tensor]) -> None:
    """A `SpatioTemporalResBlock`, in place."""
    _apply(lambda x: block.spatial_res_block(x, None), frames)
    temporal = block.temporal_res_block
    hidden = list(_convolve(temporal.conv1, _norm_silu(temporal.norm1, frames)))
    for t, residual in enumerate(_convolve(temporal.conv2, _norm_silu(temporal.norm2, hidden))):
        frames[t] = block.time_mixer(frames[t], residual.add_(frames[t]))


def _norm_silu(norm: nn.GroupNorm, frames: list[Tensor]) -> Iterator[Tensor]:
    """Group norm with statistics over all frames, then SiLU. In float32 at least, as torch's own kernel is."""
    wide = torch.promote_types(frames[0].dtype, torch.float32)
    moments = [torch.var_mean(x.reshape(norm.num_groups, -1).to(wide), dim=1, correction=0) for x in frames]
    variances, means = map(torch.stack, zip(*moments, strict=True))
    variance = variances.mean(0) + means.var(0, correction=0)  # within the frames, and between them
    channels = norm.num_channels // norm.num_groups
    scale = norm.weight * (variance + norm.eps).rsqrt().repeat_interleave(channels)
    shift = norm.bias - scale * means.mean(0).repeat_interleave(channels)
    for x in frames:
        yield F.silu(torch.addcmul(shift[:, None, None], x, scale[:, None, None]).to(x.dtype), inplace=True)


def _convolve(conv: nn.Conv3d, frames: Iterable[Tensor]) -> Iterator[Tensor]:
    """A zero-padded (3, 1, 1) convolution, as a 1x1 convolution over the channels of three neighbouring frames."""
    weight = conv.weight.transpose(1, 2).flatten(1, 2)
    rest = iter(frames)
    current = next(rest)
    before = zeros = current.new_zeros(()).expand_as(current)
    while current is not zeros:
        after = next(rest, zeros)
        yield F.conv2d(torch.cat([before, current, after], dim=1), weight, conv.bias)
        before, current = current, after
