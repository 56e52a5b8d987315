"""What a stage asks of its ranks, as numbers: the memory, the arithmetic and the traffic of any layout."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import torch
from safetensors import safe_open

from curation.weights.unfilled import Unfilled
from model.conditioning.latents import KLAutoencoder
from model.data.buckets import Bucket
from model.data.buckets import sizes as bucket_sizes
from model.families.json_files import read_json
from model.families.svd.cost import Shape, estimate_memory, network_sizes, step_flops
from model.families.svd.encode import frozen_parts
from model.network.checkpoints import is_temporal
from model.network.unet import UNetConfig, VideoUNet
from model.network.unet_config import DIFFUSERS_CLASS
from model.tasks.camera_lora import ALL_LAYERS, TEMPORAL_ATTENTION
from model.tasks.video_model import VideoModel
from model.training.run_file.config import ComputeConfig, LoraConfig, StageConfig
from model.training.step.costs import MemoryEstimate, NetworkSizes, StageCosts


def adapted_layers(lora: LoraConfig | None) -> str:
    """Return the regular expression of the layers that get an adapter."""
    return ALL_LAYERS if lora and lora.all_layers else TEMPORAL_ATTENTION


def is_trained(stage: StageConfig, name: str) -> bool:
    """Whether a stage without adapters trains a parameter of the network. One of single images leaves the temporal
    layers out: their gradients are zero, by which AdamW would do nothing but decay them."""
    return re.fullmatch(stage.trainable, name) is not None and not (stage.frames == 1 and is_temporal(name))


@dataclass(frozen=True)
class Workload(StageCosts):
    """A stage with its model. It holds no weights."""

    stage: StageConfig
    network: UNetConfig
    sample: Shape
    trained_share: float
    frozen_bytes: int
    has_learned_autoencoder: bool
    buckets: Sequence[Bucket] = ()
    """The shapes of its batches, if they are not just that of `sample`, which has the base size."""

    @classmethod
    def of(cls, stage: StageConfig, model: VideoModel, buckets: Sequence[Bucket] = ()) -> Workload:
        """Count a stage's parameters. `buckets`: those that have samples; by default, any size may have some."""
        if stage.aspect_buckets and not buckets:
            possible = bucket_sizes(stage.height, stage.width, model.size_multiple, by_aspect=True)
            buckets = [Bucket(stage.frames, height, width) for height, width in possible]
        frozen_bytes = sum(p.nbytes for part in frozen_parts(model, stage) for p in part.parameters())
        is_learned = isinstance(model.autoencoder, KLAutoencoder)
        return cls._of_parts(stage, model.unet, model.autoencoder.factor, frozen_bytes, is_learned, buckets)

    @classmethod
    def of_folder(cls, start: Path, stage: StageConfig, buckets: Sequence[Bucket]) -> Workload | None:
        """Return the same without loading weights, or None unless the folder has a video UNet."""
        if (found := network_of_folder(start)) is None:
            return None
        unet, factor = found
        is_haar = "levels" in read_json(start / "vae/config.json")
        encoder = "text_encoder" if stage.task == "text_to_video" else "image_encoder"
        frozen_bytes = _float32_bytes(start / "vae") + _float32_bytes(start / encoder)
        return cls._of_parts(stage, unet, factor, frozen_bytes, not is_haar, buckets)

    @classmethod
    def _of_parts(
        cls, stage: StageConfig, unet: VideoUNet, factor: int, frozen_bytes: int, has_learned_autoencoder: bool,
        buckets: Sequence[Bucket],
    ) -> Workload:  # fmt: skip
        """The network needs no weights, and `factor` is the autoencoder's."""
        tokens = {"text_to_video": 77, "interpolation": 2}.get(stage.task, 1)
        sizes = {name: p.numel() for name, p in unet.named_parameters()}
        if stage.lora is None:
            trained = sum(size for name, size in sizes.items() if is_trained(stage, name))
        else:
            adapted = re.compile(rf"{adapted_layers(stage.lora)}\.weight")
            weights = [p for name, p in unet.named_parameters() if adapted.fullmatch(name)]
            trained = stage.lora.rank * sum(len(weight) + math.prod(weight.shape[1:]) for weight in weights)
        return cls(
            stage=stage,
            network=unet.config,
            sample=Shape(1, stage.frames, stage.height // factor, stage.width // factor, tokens),
            trained_share=trained / sum(sizes.values()),
            frozen_bytes=frozen_bytes,
            has_learned_autoencoder=has_learned_autoencoder,
            buckets=tuple(buckets),
        )

    @property
    def sizes(self) -> NetworkSizes:
        """Single images leave the temporal layers out."""
        return network_sizes(self.network, self.stage.frames == 1)

    @property
    def sample_flops(self) -> float:
        """The operations of one sample's forward and backward pass. Counting them takes seconds, once."""
        return step_flops(self.network, self.sample, self.trained_share)

    def memory(self, compute: ComputeConfig, ranks: int) -> MemoryEstimate:
        """Return what one rank needs for the largest bucket."""
        largest = self.largest_first[0]
        height = self.sample.height * largest.height // self.stage.height
        width = self.sample.width * largest.width // self.stage.width
        shape = replace(self.sample, batch=compute.micro_batch, height=height, width=width)
        return estimate_memory(
            self.network, shape, compute, ranks=ranks,
            trained_share=self.trained_share, ema=self.stage.ema_decay > 0, frozen=self.frozen_bytes,
            lora=self.stage.lora is not None, adapted=adapted_layers(self.stage.lora),
        )  # fmt: skip


def network_of_folder(start: Path) -> tuple[VideoUNet, int] | None:
    """Return a folder's video UNet on the meta device and its autoencoder's factor, if it has both."""
    files = [start / part / "config.json" for part in ("unet", "vae")]
    if not all(file.is_file() for file in files):
        return None
    network, vae = map(read_json, files)
    if network.get("_class_name") != DIFFUSERS_CLASS:
        return None
    with torch.device("meta"), Unfilled():
        unet = VideoUNet(UNetConfig.from_diffusers(network))
    return unet, 2 ** (vae["levels"] if "levels" in vae else len(vae["block_out_channels"]) - 1)


def _float32_bytes(folder: Path) -> int:
    """A folder may hold the same tensors in two precisions, so each name counts once."""
    elements: dict[str, int] = {}
    for path in folder.glob("*.safetensors"):
        with safe_open(path, "pt") as file:
            elements |= {name: math.prod(file.get_slice(name).get_shape()) for name in file.keys()}  # noqa: SIM118
    return torch.float32.itemsize * sum(elements.values())
