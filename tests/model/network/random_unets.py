"""Small networks with random weights everywhere, and inputs for them."""

from pathlib import Path

import torch
from torch._subclasses.fake_tensor import FakeTensorMode

from curation.weights.unfilled import Unfilled
from model.network.activation_memory import ActivationBytes, count_activations
from model.network.checkpoints import SGM_PREFIX, sgm_keys
from model.network.unet import UNetConfig, VideoUNet
from model.network.weight_files import write_weights

TINY = UNetConfig.tiny()
MEDIUM = UNetConfig.tiny(
    block_out_channels=(64, 96, 96),
    num_attention_heads=(1, 3, 2),
    down_block_types=UNetConfig.svd().down_block_types[1:],
    up_block_types=UNetConfig.svd().up_block_types[:-1],
    layers_per_block=2,
    transformer_layers_per_block=2,
    cross_attention_dim=48,
)


def randomised(config: UNetConfig, seed: int = 0, dtype: torch.dtype = torch.float32) -> VideoUNet:
    """A network in which every layer matters (a fresh one has zeros in the last layer of every branch)."""
    with Unfilled():
        unet = VideoUNet(config)
    generator = torch.Generator().manual_seed(seed)
    with torch.no_grad():
        for name, p in unet.named_parameters():
            noise = torch.randn(p.shape, generator=generator)
            if p.ndim >= 2:
                p.copy_(noise / p[0].numel() ** 0.5)
            elif "norm" in name and name.endswith("weight"):
                p.copy_(1 + 0.2 * noise)
            else:
                p.copy_(0.2 * noise)
    return unet.to(dtype).eval()


def inputs(config: UNetConfig, *, tokens: int, batch: int = 2, frames: int = 5, size: tuple[int, int] = (4, 8)):
    generator = torch.Generator().manual_seed(1)
    sample = torch.randn(batch, frames, config.in_channels, *size, generator=generator)
    context = torch.randn(batch, tokens, config.cross_attention_dim, generator=generator)
    c_noise = torch.tensor([0.3, -1.1])[:batch]
    ids = torch.tensor([[6.0, 127.0, 0.02, 10.0], [24.0, 30.0, 0.1, -5.0]])[:batch, : config.num_vector_ids]
    return sample, c_noise, context, ids


def relative_difference(a: torch.Tensor, b: torch.Tensor) -> float:
    return ((a - b).abs().max() / b.abs().max()).item()


def training_activations(
    config: UNetConfig,
    *,
    frames: int,
    height: int,
    width: int,
    batch: int = 1,
    tokens: int = 1,
    checkpointing: bool = True,
    dtype: torch.dtype = torch.bfloat16,
) -> ActivationBytes:
    """Activations of one training step on a batch of latents.

    Args:
        height, width: of the latent (pixels / 8).
        tokens: context tokens: 1 for image-to-video, 77 for text.
    """
    with FakeTensorMode():
        default = torch.get_default_dtype()
        torch.set_default_dtype(dtype)  # fake parameters cannot be converted in place
        try:
            with Unfilled():
                unet = VideoUNet(config)
        finally:
            torch.set_default_dtype(default)
        unet.enable_activation_checkpointing(checkpointing)
        sample = torch.randn(batch, frames, config.in_channels, height, width, dtype=dtype)
        context = torch.randn(batch, tokens, config.cross_attention_dim, dtype=dtype)
        c_noise, ids = torch.zeros(batch), torch.zeros(batch, config.num_vector_ids)
        units = [module for unit in unet.fsdp_units() for module in unit] if checkpointing else []
        return count_activations(lambda: unet(sample, c_noise, context, ids), unet.parameters(), units)


def save_sgm(unet: VideoUNet, path: Path) -> Path:
    """Write the network as the `model.diffusion_model.` part of a generative-models checkpoint (safetensors)."""
    state = unet.state_dict()
    names = sgm_keys(state, unet.config)
    write_weights({SGM_PREFIX + names[key]: value for key, value in state.items()}, path)
    return path
