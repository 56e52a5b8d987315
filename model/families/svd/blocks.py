"""The parts of the video UNet that are recomputed, compiled and sharded."""

from typing import Any

from torch import nn

from model.network.attention import Attention, VideoTransformer
from model.network.key_layouts import is_temporal
from model.network.unet import VideoUNet
from model.training.step.sharding import Blocks, recompute


def blocks_of(network: VideoUNet, *, images_only: bool = False) -> Blocks:
    """`images_only`: the temporal layers never run, so they are not sharded, and stay on the host."""
    return Blocks(
        units=network.fsdp_units(),
        to_recompute=blocks_to_recompute(network),
        unused={p for name, p in network.named_parameters() if images_only and is_temporal(name)},
        is_random=False,
        compile=network.compile_blocks,
        suit_cpus=_suit_cpus,
    )


def checkpoint_blocks(network: VideoUNet, mode: str) -> None:
    """Recompute residual blocks and transformers, spatial and temporal, in the backward pass."""
    recompute(blocks_of(network), mode, None)


def blocks_to_recompute(network: VideoUNet) -> list[nn.Module]:
    """Return all blocks, the narrowest first: these free the most memory for the arithmetic that they cost again."""

    def channels(block: Any) -> int:
        norm = block.norm if isinstance(block, VideoTransformer) else block.spatial_res_block.norm2
        return int(norm.num_channels)

    return sorted((block for unit in network.fsdp_units() for block in unit), key=channels)


def _suit_cpus(network: VideoUNet) -> None:
    """Two kernels of PyTorch's CPU build are slow in bfloat16 (measured on one core of a Zen 4): the backward pass of
    attention takes 2 to 4 times as long as in float32, that of group normalisation of channels-last tensors 15 times as
    long as of contiguous ones."""
    for module in network.modules():
        if isinstance(module, Attention):
            module.in_float32 = True
        elif isinstance(module, nn.GroupNorm):
            module.register_forward_pre_hook(lambda _module, args: tuple(x.contiguous() for x in args))
