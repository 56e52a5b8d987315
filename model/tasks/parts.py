"""What a model is made of, as its files hold it: the network, its autoencoder and encoders, and its description."""

from dataclasses import dataclass

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from model._autoencoder import Autoencoder
from model._device import to_device
from model.conditioning.image import ImageEncoder
from model.conditioning.text import TextEncoder
from model.diffusion.preconditioning import LearnedInputScale
from model.network.unet import VideoUNet
from model.tasks.description import ModelDescription

# ----------------------------------------------------------------------------------------------------------------------
# What frame interpolation puts beside the noisy latents (App. D.5): known latents, a learned mask, and which is which.
#
# z = {z_s, z_m, ..., z_m, z_e}     one latent a frame: start, learned mask embedding for unknown frames, end
# m = {1, 0, ..., 0, 1}             one channel: 1 where the latent is given


class MaskEmbedding(nn.Module):
    """The learned z_m, (C, h, w): it stands where a frame is unknown. Other latent sizes get it resized bilinearly."""

    def __init__(self, channels: int, height: int, width: int) -> None:
        super().__init__()
        self.z_m = nn.Parameter(torch.zeros(channels, height, width))

    def forward(self, known: Tensor, given: Tensor) -> Tensor:
        """Concatenated conditioning of B videos: (B, T, C + 1, h, w).

        Args:
            known: latents (B, T, C, h, w); what stands at unknown frames is ignored.
            given: (T,) or (B, T) bool, True where the latent is known.
        """
        b, t, _, h, w = known.shape
        z_m = self.z_m[None]
        if z_m.shape[-2:] != (h, w):
            z_m = F.interpolate(z_m, size=(h, w), mode="bilinear", align_corners=False)
        mask = to_device(given, known.device).expand(b, t)[:, :, None, None, None]
        latents = torch.where(mask, known, z_m.to(known)[:, None])
        return torch.cat([latents, mask.to(known).expand(b, t, 1, h, w)], dim=2)


def ends_given(num_frames: int) -> Tensor:
    """(num_frames,) bool: the first and the last frame are known."""
    given = torch.zeros(num_frames, dtype=torch.bool)
    given[[0, -1]] = True
    return given


# ----------------------------------------------------------------------------------------------------------------------


@dataclass
class ModelParts:
    """The parts of a model. Encoders a task does not need are None."""

    description: ModelDescription
    unet: VideoUNet
    autoencoder: Autoencoder
    image_encoder: ImageEncoder | None = None
    text_encoder: TextEncoder | None = None
    input_scale: LearnedInputScale | None = None
    mask_embedding: MaskEmbedding | None = None

    def modules(self) -> list[nn.Module]:
        """The parts that hold weights."""
        parts = (
            self.unet,
            self.autoencoder,
            self.image_encoder,
            self.text_encoder,
            self.input_scale,
            self.mask_embedding,
        )
        return [part for part in parts if isinstance(part, nn.Module)]
