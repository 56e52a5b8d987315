"""The layouts of the paper's recipe on cards of 80 GB, counted without a GPU.

    python -m tests.benchmarks.trainer.training_layout count --ranks 32 384     bytes, arithmetic, waits and memory
    python -m tests.benchmarks.trainer.training_layout host                     the host's CPU time for a micro-step

`count`: the trainer's own passes run on the published network as rank 0 of a fake process group, on fake tensors and
uncompiled. Bytes are those of ring algorithms, on nodes of 8 ranks. Of a step's micro-steps, the first and the last
run, and the others count as the first. `--peak` also follows the memory as `gpu_memory` does, which takes minutes.
`host`: a network of full depth and 32 channels, on so few pixels that its arithmetic hardly counts, in 32 fake ranks.
"""

import itertools
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import numpy as np
import torch
import torch.distributed as dist
from torch import nn
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.testing._internal.distributed.fake_pg import FakeStore
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from curation.weights.unfilled import Unfilled
from model.conditioning.haar import HaarAutoencoder
from model.conditioning.latents import KLAutoencoder
from model.conditioning.text import TransformersTextEncoder, WordsTextEncoder
from model.data.order import Streams
from model.data.sample import TrainingSample
from model.families.svd.cost import Workload
from model.families.svd.encode import Encoder
from model.network.unet import UNetConfig, VideoUNet
from model.tasks import VideoModel
from model.tasks.description import published_image_to_video
from model.training._groups import Ranks
from model.training.run_file.config import TrainConfig
from model.training.run_file.config_file import parse_config
from model.training.stage import StageTrainer
from model.training.step.layout import H100_TFLOPS, Hardware, choose_layout
from model.training.step.optimizers import local
from tests.benchmarks.harness import new_parser, print_table
from tests.benchmarks.trainer.gpu_memory import PeakMemory
from tests.benchmarks.trainer.svd_directory import VAE
from tests.model.training.device_waits import waits_of_a_pass

STAGES = ("image-noise-schedule", "image-finetune", "video-256", "video-320", "text-to-video-576")
NODE, CARD_BYTES = 8, 79 * 2**30  # an H100's free memory
TEXT = {"hidden_size": 1024, "intermediate_size": 4096, "num_hidden_layers": 23, "num_attention_heads": 16}


class Traffic(TorchDispatchMode):
    """Adds up what this rank sends in collective operations whose group spans nodes."""

    between_nodes = 0.0

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if func.namespace == "c10d":
            group = next(each for each in args if isinstance(each, torch.ScriptObject))
            ranks = dist.get_process_group_ranks(dist.ProcessGroup.unbox(group))
            whole = max(each.nbytes for each in tree_leaves(args) if isinstance(each, torch.Tensor))
            rounds = 2 if "allreduce" in func.__name__ else 1
            if max(ranks) >= NODE:
                self.between_nodes += rounds * whole * (len(ranks) - 1) / len(ranks)
        return func(*args, **kwargs or {})


def published_model(without_data: AbstractContextManager[Any]) -> VideoModel:
    from diffusers import AutoencoderKLTemporalDecoder
    from transformers import CLIPTextConfig, CLIPTextModel

    with without_data, Unfilled():
        autoencoder = KLAutoencoder(AutoencoderKLTemporalDecoder(down_block_types=("DownEncoderBlock2D",) * 4, **VAE))
        text = TransformersTextEncoder(CLIPTextModel(CLIPTextConfig(**TEXT)))
        unet = VideoUNet(UNetConfig.base_text_to_video())
    return VideoModel(published_image_to_video(14), unet, autoencoder, text_encoder=text)


def run_file(stage: str, compute: str = "") -> TrainConfig:
    return parse_config(f"{{output: x, data: {{shards: [x]}}, compute: {{{compute}}}, stages: [{{{stage}}}]}}")


@contextmanager
def first_rank(config: TrainConfig, model: VideoModel, world: int) -> Iterator[StageTrainer]:
    dist.init_process_group("fake", store=FakeStore(), rank=0, world_size=world)
    (stage,) = config.stages
    with (
        mock.patch("model.families.svd.cost._suit_cpus"),
        mock.patch("model.training.stage.Checkpointer"),
        mock.patch.object(nn.Module, "to", lambda self, *_, **__: self),  # fake tensors cannot move
    ):
        ranks = Ranks(0, world, NODE, torch.device("cpu"), None)
        trainer = StageTrainer(config, stage, Path("x"), model, SimpleNamespace(streams=Streams(0)), ranks)
    yield trainer
    dist.destroy_process_group()


@cache
def device_waits(frames: int) -> int:
    """Of a pass on images or on clips; their size makes no difference."""
    (stage,) = run_file(f"preset: video-256, frames: {frames}").stages
    encoder = Encoder(published_model(torch.device("meta")), stage, Streams(0), torch.device("meta"))
    pixels = np.zeros((frames, stage.height, stage.width, 3), np.uint8)
    return len(waits_of_a_pass(encoder, [TrainingSample(0, "", "", 6.0, 0.5, "a dog", 0.0, pixels)]))


def counted_row(name: str, world: int, peak: bool) -> list[object]:
    config, mode = run_file(f"preset: {name}", "frozen_precision: bf16"), FakeTensorMode(allow_non_fake_inputs=True)
    model, (stage,) = published_model(mode), config.stages
    hardware = Hardware((NODE,) * (world // NODE), CARD_BYTES, 12, H100_TFLOPS)
    layout = choose_layout(config, Workload.of(stage, model), hardware)
    with (
        first_rank(layout.applied_to(config), model, world) as trainer,
        mode,
        PeakMemory(mode) if peak else nullcontext() as memory,
        Traffic() as traffic,
        # It checks values on the host, and fake tensors have none.
        mock.patch("model.tasks.text_to_video.vector_ids", lambda batch, **_: torch.zeros(batch, 3)),
    ):
        passes = replace(trainer.passes, places=trainer.passes.places[:2])
        moments = [torch.empty(2, *local(parameter).shape) for parameter in trainer.trained.values()]
        before_pass = []

        def batches() -> Iterator[Any]:
            while True:
                before_pass.append(traffic.between_nodes)
                yield passes.blank_batch()

        passes.run(batches())
        sent = traffic.between_nodes + max(0, layout.micro_steps - 2) * before_pass[-1]
        peak_gib = f"{memory.take():.1f}" if peak else "-"
        del moments
    compute = layout.compute
    return [
        name, world, f"{compute.micro_batch} x {layout.micro_steps}", compute.checkpointed_blocks, f"{sent / 1e9:.2f}",
        f"{compute.micro_batch * layout.planner.sample_s:.2f}", device_waits(stage.frames),
        f"{layout.memory.total / 2**30:.1f}", peak_gib,
    ]  # fmt: skip


def host_rows(micro_steps: int) -> Iterator[list[object]]:
    network = UNetConfig.base_text_to_video().replace(
        block_out_channels=(32,) * 4, num_attention_heads=(1,) * 4, cross_attention_dim=32, in_channels=12,
        out_channels=12,
    )  # fmt: skip
    stage = f"preset: video-256, frames: 2, height: 16, width: 16, global_batch: {32 * micro_steps}"
    chosen = "replicate: 4, reshard_after_forward: false"
    for compute in (
        "replicate: 1",
        chosen,
        f"{chosen}, checkpointed_blocks: 0",
        f"{chosen}, checkpointed_blocks: 0, defer_reduce: true",
    ):
        parts = (published_image_to_video(2), VideoUNet(network), HaarAutoencoder(1))
        model = VideoModel(*parts, text_encoder=WordsTextEncoder())
        with first_rank(run_file(stage, f"exact: false, precision: fp32, {compute}"), model, 32) as trainer:
            batches = itertools.repeat(trainer.passes.blank_batch())
            replace(trainer.passes, places=trainer.passes.places[:1]).run(batches)
            began = time.process_time()
            trainer.passes.run(batches)
            yield [compute, round(1000 * (time.process_time() - began) / micro_steps)]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("what", choices=["count", "host"])
    parser.add_argument("--ranks", type=int, nargs="+", default=[32, 384])
    parser.add_argument("--stages", nargs="+", default=STAGES)
    parser.add_argument("--peak", action="store_true")
    parser.add_argument("--micro-steps", type=int, default=8, help="of host")
    options = parser.parse_args()
    torch.set_num_threads(1)
    torch.set_flush_denormal(True)  # a fake group leaves memory as it was
    if options.what == "host":
        print_table(["compute", "CPU ms a micro-step"], host_rows(options.micro_steps))
        return
    header = ["stage", "ranks", "micro-batches", "recomputed blocks", "GB to other nodes", "s a micro-step", "waits"]
    rows = (counted_row(name, world, options.peak) for name in options.stages for world in options.ranks)
    print_table([*header, "estimated GiB", "peak GiB"], rows)


if __name__ == "__main__":
    main()
