"""The least memory that a stage needs, from its starting model's configuration. The service must load no weights."""

import math
from collections.abc import Sequence
from pathlib import Path

import torch
from safetensors import safe_open

from curation.weights.compat import ensure_torchvision
from curation.weights.unfilled import Unfilled
from model.data.buckets import Bucket
from model.families.json_files import read_json
from model.training.run_file.config import StageConfig, TrainConfig, compute_of
from model.training.step.costs import StageCosts


def least_memory(config: TrainConfig, stage: StageConfig, buckets: Sequence[Bucket], ranks: int) -> int | None:
    """Return the bytes of one rank with micro-batches of one, or None unless the run starts from a whole model."""
    start, model = Path(config.model.start), config.model
    if model.autoencoder != "from start" or not (start / "vae/config.json").is_file():
        return None
    if model.family == "wan":
        costs = _wan_costs(start, stage, buckets)
    elif model.family == "svd" and (start / "unet/config.json").is_file() and _has_video_unet(start):
        costs = _svd_costs(start, stage, buckets)
    else:
        return None
    return int(costs.memory(compute_of(config.compute, stage), ranks).total)


def _wan_costs(start: Path, stage: StageConfig, buckets: Sequence[Bucket]) -> StageCosts:
    ensure_torchvision()
    from diffusers import AutoencoderKLWan, WanTransformer3DModel
    from transformers import UMT5Config, UMT5EncoderModel

    from model.families.wan.autoencoder import WanAutoencoder
    from model.families.wan.directory import check_covered
    from model.families.wan.family import Wan
    from model.families.wan.model import WanModel
    from model.families.wan.prompts import Prompts

    check_covered(start)
    with torch.device("meta"), Unfilled():
        transformer = WanTransformer3DModel.from_config(read_json(start / "transformer/config.json"))
        autoencoder = WanAutoencoder(AutoencoderKLWan.from_config(read_json(start / "vae/config.json")))
        prompts = Prompts(None, UMT5EncoderModel(UMT5Config.from_dict(read_json(start / "text_encoder/config.json"))))
    family = Wan(WanModel(transformer, autoencoder, prompts, None, False))
    family.check([stage])
    return family.costs(stage, buckets)


def _has_video_unet(start: Path) -> bool:
    from model.network.unet_config import DIFFUSERS_CLASS

    return read_json(start / "unet/config.json").get("_class_name") == DIFFUSERS_CLASS


def _svd_costs(start: Path, stage: StageConfig, buckets: Sequence[Bucket]) -> StageCosts:
    from model.families.svd.workload import Workload
    from model.network.unet import UNetConfig, VideoUNet

    with torch.device("meta"), Unfilled():
        unet = VideoUNet(UNetConfig.from_diffusers(read_json(start / "unet/config.json")))
    vae = read_json(start / "vae/config.json")
    is_haar = "levels" in vae
    factor = 2 ** (vae["levels"] if is_haar else len(vae["block_out_channels"]) - 1)
    encoder = "text_encoder" if stage.task == "text_to_video" else "image_encoder"
    frozen_bytes = _float32_bytes(start / "vae") + _float32_bytes(start / encoder)
    return Workload.of_parts(stage, unet, factor, frozen_bytes, not is_haar, buckets)


def _float32_bytes(folder: Path) -> int:
    """A folder may hold the same tensors in two precisions, so each name counts once."""
    elements: dict[str, int] = {}
    for path in folder.glob("*.safetensors"):
        with safe_open(path, "pt") as file:
            elements |= {name: math.prod(file.get_slice(name).get_shape()) for name in file.keys()}  # noqa: SIM118
    return torch.float32.itemsize * sum(elements.values())
