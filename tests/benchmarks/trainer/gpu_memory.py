"""Peak GPU memory of SVD-XT at 25x576x1024 with default options, counted on fake tensors: no GPU, no weights.

    python -m tests.benchmarks.trainer.gpu_memory sample      image-to-video
    python -m tests.benchmarks.trainer.gpu_memory lora        a camera LoRA: encoding, an update under FSDP2, validation

The product's own code runs on tensors that have shapes but no data, and the bytes of all live tensors are added up
after every large operation. Attention is a fused kernel, as on CUDA. Tensors
that would stay on the host count too. Left out: the CUDA context, kernel workspaces and allocator fragmentation.
"""

import gc
import tempfile
import weakref
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import numpy as np
import torch
from torch import Tensor, nn
from torch._subclasses.fake_tensor import FakeTensor, FakeTensorMode
from torch.utils._pytree import tree_leaves

from curation.weights.unfilled import Unfilled
from model.conditioning.image import TransformersImageEncoder
from model.conditioning.latents import KLAutoencoder
from model.data.order import Streams
from model.data.sample import TrainingSample
from model.network.unet import UNetConfig, VideoUNet
from model.tasks import ImageToVideo, VideoModel
from model.tasks.description import published_image_to_video
from model.training._checks import memory_of
from model.training.launch.ranks import process_group
from model.training.run_file.config_file import parse_config
from model.training.stage import StageTrainer
from tests.benchmarks.harness import new_parser
from tests.benchmarks.trainer.svd_directory import VAE, VISION
from tests.model.fake_tensors import WithoutData

FRAMES, HEIGHT, WIDTH = 25, 576, 1024
LARGE = 2**24  # bytes of a result after which all tensors are added up


class PeakMemory(WithoutData):
    """The most bytes that tensors held at once."""

    def __init__(self, mode: FakeTensorMode) -> None:
        super().__init__()
        gc.collect()
        present = (x for x in gc.get_objects() if type(x) is FakeTensor and x.fake_mode is mode)
        self._live = weakref.WeakSet(x.untyped_storage() for x in present)
        self._peak = self._bytes()

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = super().__torch_dispatch__(func, types, args, kwargs)
        tensors = (getattr(x, "_local_tensor", x) for x in tree_leaves(result) if isinstance(x, Tensor))
        new = [storage for x in tensors if (storage := x.untyped_storage()) not in self._live]
        self._live.update(new)
        if any(storage.nbytes() >= LARGE for storage in new):
            self._peak = max(self._peak, self._bytes())
        return result

    def _bytes(self) -> int:
        return sum(map(torch.UntypedStorage.nbytes, self._live))  # asked anew: FSDP2 resizes storages

    def take(self) -> float:
        """GiB at the peak since the last call."""
        peak, self._peak = self._peak, self._bytes()
        return peak / 2**30


def svd_xt(mode: FakeTensorMode) -> VideoModel:
    """All parts at their published sizes, in float32."""
    from diffusers import AutoencoderKLTemporalDecoder
    from transformers import CLIPVisionConfig, CLIPVisionModelWithProjection

    with mode, Unfilled():
        model = VideoModel(
            published_image_to_video(FRAMES),
            VideoUNet(UNetConfig.svd_xt()),
            KLAutoencoder(AutoencoderKLTemporalDecoder(down_block_types=("DownEncoderBlock2D",) * 4, **VAE)),
            TransformersImageEncoder(CLIPVisionModelWithProjection(CLIPVisionConfig(**VISION))),
        )
    for part in model.modules():
        part.requires_grad_(False)
    return model


def _sampled(model: VideoModel, memory: PeakMemory, **options: Any) -> dict[str, float]:
    peaks = {}
    ImageToVideo(model)(
        torch.zeros(1, 3, HEIGHT, WIDTH),
        options=model.options(steps=1, **options),
        progress=lambda *_: peaks.update(denoising=memory.take()),
    )
    return peaks | {"decoding": memory.take()}


def sample() -> Iterator[tuple[str, float]]:
    """GiB of each phase of `clipmill sample image-to-video`."""
    mode = FakeTensorMode(allow_non_fake_inputs=True)
    model = svd_xt(mode)
    with mode, PeakMemory(mode) as memory:
        yield "weights", memory.take()
        yield from _sampled(model, memory).items()


def lora() -> Iterator[tuple[str, float]]:
    """GiB of each phase of `clipmill train` with a camera preset, on one rank."""
    config = parse_config(
        f"{{output: x, data: {{shards: [x]}}, stages: [{{preset: camera-static, frames: {FRAMES}}}]}}"
    )
    (stage,) = config.stages
    mode = FakeTensorMode(allow_non_fake_inputs=True)
    model = svd_xt(mode)
    yield "estimate of `train validate`", memory_of(config, stage, model, 1).total / 2**30
    data = SimpleNamespace(streams=Streams(0, stage.name))
    frames = np.zeros((FRAMES, HEIGHT, WIDTH, 3), np.uint8)
    clip = TrainingSample(0, "clip", "shard", 7.0, 0.5, "", 0.0, frames)
    with tempfile.TemporaryDirectory() as folder, process_group(threads=1, cpu=True) as ranks:
        with (
            mock.patch("model.families.svd.cost._suit_cpus"),
            mock.patch.object(nn.Module, "to", lambda self, *_, **__: self),  # all are there; fake ones cannot move
        ):
            trainer = StageTrainer(config, stage, Path(folder), model, data, ranks)
        with mode, PeakMemory(mode) as memory:
            yield "weights", memory.take()
            batch = trainer.encoder([clip])
            yield "encoding", memory.take()
            # What later steps hold besides: accumulated gradients, AdamW's two moments, and the average.
            states = [torch.empty(4, *parameter.shape) for parameter in trainer.trained.values()]
            trainer.family.losses(batch).sum().backward()
            yield "forward and backward", memory.take()
            for phase, gib in _sampled(model, memory, decode_chunk=config.compute.encode_chunk).items():
                yield f"validation: {phase}", gib
            del states


if __name__ == "__main__":
    parser = new_parser(__doc__)
    parser.add_argument("what", choices=("sample", "lora"))
    for name, counted in {"sample": sample, "lora": lora}[parser.parse_args().what]():
        print(f"{name:30} {counted:5.1f} GiB (estimated)", flush=True)
