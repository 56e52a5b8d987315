"""What a model is made of, as its files hold it: the network, its autoencoder and encoders, and its description."""

from dataclasses import dataclass

from torch import nn

from model._autoencoder import Autoencoder
from model.conditioning.image import ImageEncoder
from model.conditioning.text import TextEncoder
from model.diffusion.preconditioning import LearnedInputScale
from model.network.unet import VideoUNet
from model.tasks.description import ModelDescription
from model.tasks.interpolation_mask import MaskEmbedding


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
