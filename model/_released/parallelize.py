"""Sharding as 0.9 offered it: for the video UNet."""

from torch.distributed.device_mesh import DeviceMesh

from model.families.svd.blocks import blocks_of, blocks_to_recompute, checkpoint_blocks
from model.network.unet import VideoUNet
from model.training.run_file.config import ComputeConfig
from model.training.step import sharding
from model.training.step.ordered_reduce import OrderedReduceScatter
from model.training.step.sharding import KEPT, device_mesh, evaluating, forget_gathered, reshards

__all__ = [
    "KEPT",
    "blocks_to_recompute",
    "checkpoint_blocks",
    "device_mesh",
    "evaluating",
    "forget_gathered",
    "parallelize",
    "reshards",
]


def parallelize(
    network: VideoUNet, compute: ComputeConfig, mesh: DeviceMesh, *, exact: bool, images_only: bool = False
) -> list[OrderedReduceScatter]:
    return sharding.parallelize(network, blocks_of(network, images_only=images_only), compute, mesh, exact=exact)
