"""A step of Wan's LoRA beside DiffSynth-Studio's, with the same weights, frames, noise and time.

    python -m tests.benchmarks.trainer.wan_peer work

It installs DiffSynth-Studio into the folder `work`, and runs it in this process, so both use the same torch. The model
has Wan 2.1's classes, a reduced size and random weights. Both trainers compute in float32 on one thread of the CPU.

The first table gives the largest difference over the largest value. DiffSynth-Studio weights its loss by the time, and
that weight is divided out. The other tables give the median CPU time of calls that take turns: of encoding decoded
frames, and of a step on latents. A step takes both passes and updates the adapters; ours also clips the gradient. Both
get the caption's tokens from a cache.

On a CPU, our defaults are exact and recompute all blocks. On a GPU, they are not exact and recompute as few as fit.
DiffSynth-Studio's training script always recomputes all blocks, and only its library can recompute none.
"""

import contextlib
import itertools
import os
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import torch
from PIL import Image
from torch import Tensor

from model.data.sample import TrainingSample
from model.families.wan.lora import write_lora
from model.network.weight_files import read_weights
from model.tasks.lora_files import DIFFUSERS_FILE
from model.training._checks import stage_folder
from model.training._groups import Ranks
from model.training.launch.ranks import process_group
from model.training.run import prepare
from model.training.run_file.config_file import parse_config
from model.training.stage import StageTrainer
from tests.benchmarks.harness import new_parser, print_table, timed
from tests.model.families.tiny_wan import write_wan
from tests.model.training.training_shards import clip, moving_square, write_shard
from tests.outside_trainers.environments import NO_TELEMETRY

PEER = ("diffsynth==2.1.12", "einops==0.8.2", "modelscope==1.40.3", "modelscope-hub==0.5.1")
"""With what it imports beyond our own packages."""
PEERS_LAYERS = "q,k,v,o,ffn.0,ffn.2"  # as in its examples
RANK, LEARNING_RATE = 32, 1e-4
HEAD_WIDTH, TEXT_WIDTH, AUTOENCODER_WIDTH = 128, 16, 8
TIME_NUMBER = 600  # among the peer's 1,000
CAPTION = "a square"
OUR_SETTINGS = {
    "defaults": "",
    "not exact, no block recomputed": "exact: false, checkpointing: none",
    "not exact, all blocks recomputed": "exact: false, checkpointing: full, checkpointed_blocks: null",
}
_STEPS_AN_ENCODING = 4  # it takes longer
RUN = """
output: {work}/run
data: {{shards: [{work}/0.tar], workers: 0}}
model: {{family: wan, start: {work}/model}}
compute: {{precision: fp32, {compute}}}
stages:
  - {{name: lora, task: text_to_video, frames: {frames}, height: {side}, width: {side}, global_batch: 1, ema_decay: 0,
     warmup_steps: 0, drop_context: 0, learning_rate: {rate}, lora: {{rank: {rank}, alpha: {rank}}}}}
"""


def install_peer(folder: Path) -> None:
    uv = Path(sys.executable).with_name("uv")
    subprocess.run([uv, "--quiet", "pip", "install", "--no-deps", "--target", folder, *PEER], check=True)
    os.environ.update(NO_TELEMETRY)
    sys.path.append(str(folder))


class Peer:
    """DiffSynth-Studio's pipeline with a LoRA, as its training script sets it up. It writes its weights for us."""

    def __init__(self, folder: Path, heads: int, blocks: int) -> None:
        from diffsynth.diffusion import DiffusionTrainingModule
        from diffsynth.models.wan_video_vae import VideoVAE_
        from diffsynth.pipelines import wan_video

        torch.manual_seed(0)
        width = heads * HEAD_WIDTH
        self.pipe = pipe = wan_video.WanVideoPipeline("cpu", torch.float32)
        pipe.vae = wan_video.WanVideoVAE()
        pipe.vae.model = VideoVAE_(dim=AUTOENCODER_WIDTH)
        pipe.dit = wan_video.WanModel(
            dim=width, in_dim=16, out_dim=16, ffn_dim=6 * width, freq_dim=256, text_dim=TEXT_WIDTH, eps=1e-6,
            patch_size=(1, 2, 2), num_heads=heads, num_layers=blocks, has_image_input=False,
        )  # fmt: skip
        self._write(folder, heads, blocks)
        with contextlib.redirect_stdout(sys.stderr):
            DiffusionTrainingModule().switch_pipe_to_training_mode(
                pipe, lora_base_model="dit", lora_target_modules=PEERS_LAYERS, lora_rank=RANK
            )
        self.adapters = {name: each for name, each in pipe.dit.named_parameters() if each.requires_grad}
        self.optimizer = torch.optim.AdamW(self.adapters.values(), lr=LEARNING_RATE)

    def _write(self, folder: Path, heads: int, blocks: int) -> None:
        from diffusers import AutoencoderKLWan, WanTransformer3DModel
        from diffusers.loaders.single_file_utils import (
            convert_wan_transformer_to_diffusers,
            convert_wan_vae_to_diffusers,
        )

        transformer = WanTransformer3DModel(
            num_attention_heads=heads, attention_head_dim=HEAD_WIDTH, ffn_dim=6 * heads * HEAD_WIDTH,
            text_dim=TEXT_WIDTH, num_layers=blocks,
        )  # fmt: skip
        transformer.load_state_dict(convert_wan_transformer_to_diffusers(self.pipe.dit.state_dict()))
        autoencoder = AutoencoderKLWan(base_dim=AUTOENCODER_WIDTH)
        autoencoder.load_state_dict(convert_wan_vae_to_diffusers(self.pipe.vae.model.state_dict()))
        write_wan(folder)  # for its text encoder
        transformer.save_pretrained(folder / "transformer")
        autoencoder.save_pretrained(folder / "vae")

    def latents(self, frames: np.ndarray) -> Tensor:
        return self.pipe.vae.encode(self.pipe.preprocess_video(list(map(Image.fromarray, frames))), device="cpu")

    def loss(self, latents: Tensor, context: Tensor, *, recomputes: bool = False) -> Tensor:
        from diffsynth.diffusion import FlowMatchSFTLoss

        inputs = {"input_latents": latents, "context": context, "use_gradient_checkpointing": recomputes}
        return FlowMatchSFTLoss(self.pipe, **inputs)

    def step(self, latents: Tensor, context: Tensor, *, recomputes: bool) -> None:
        self.loss(latents, context, recomputes=recomputes).backward()
        self.optimizer.step()
        self.optimizer.zero_grad()


def our_trainer(flags: Any, compute: str, ranks: Ranks) -> StageTrainer:
    config = parse_config(RUN.format(**vars(flags), compute=compute, rate=LEARNING_RATE, rank=RANK))
    return prepare(config, config.stages[0], stage_folder(config, 1), None, ranks)


def under_peers_names(trainer: StageTrainer, tensors: dict[str, Tensor], work: Path) -> dict[str, Tensor]:
    """Pass a tensor for each adapter's weight through our export, whose names are the peer's."""
    assert trainer.stage.lora is not None
    write_lora(tensors, trainer.stage.lora, work)
    written = read_weights(work / DIFFUSERS_FILE).items()
    return {key.removeprefix("diffusion_model.").replace(".weight", ".default.weight"): x.clone() for key, x in written}


def difference(ours: Tensor, theirs: Tensor) -> float:
    return float((ours - theirs).detach().abs().max() / theirs.detach().abs().max())


def differences(trainer: StageTrainer, peer: Peer, sample: TrainingSample, work: Path) -> dict[str, float]:
    with torch.no_grad():
        for adapter in trainer.trained.values():  # a fresh LoRA is zero, and half of its gradients too
            adapter.normal_(std=0.02)
        for name, weight in under_peers_names(trainer, dict(trainer.trained), work).items():
            peer.adapters[name].copy_(weight)
    scheduler, batch = peer.pipe.scheduler, trainer.encoder([sample])
    time = scheduler.sigmas[TIME_NUMBER][None]
    batch.sigma = time / (1 - time)
    ours = trainer.family.losses(batch)[0]
    latents = peer.latents(sample.frames)
    with (
        mock.patch("torch.randint", return_value=torch.tensor([TIME_NUMBER])),
        mock.patch("torch.randn_like", return_value=batch.noise.transpose(1, 2)),
    ):
        weighted = peer.loss(latents, batch.context)
    theirs = weighted / scheduler.training_weight(scheduler.timesteps[TIME_NUMBER])
    (ours + theirs).backward()
    gradients = under_peers_names(trainer, {name: each.grad for name, each in trainer.trained.items()}, work)
    return {
        "latents": difference(batch.x0.transpose(1, 2), latents),
        "loss": difference(ours, theirs),
        "gradients, the worst tensor": max(difference(gradients[n], each.grad) for n, each in peer.adapters.items()),
    }


def print_times(title: str, calls: dict[str, Callable[[], object]], repeats: int) -> None:
    """Each is compared with the first, turn by turn, since a shared core changes its speed."""
    turns = []
    for _ in range(1 + repeats):
        turns.append([])
        for call in calls.values():
            with timed() as cost:
                call()
            turns[-1].append(cost.cpu_s)
    seconds = np.array(turns[1:])  # the first turn allocates
    rows = []
    for name, own in zip(calls, seconds.T, strict=True):
        low, ratio, high = np.quantile(own / seconds[:, 0], [0.25, 0.5, 0.75])
        rows.append([name, f"{np.median(own):.3f} s", f"{ratio:.2f} ({low:.2f} to {high:.2f})"])
    print()
    print_table([title, "CPU time", "Ratio (quartiles)"], rows)


def time_steps(flags: Any, peer: Peer, sample: TrainingSample, ranks: Ranks) -> None:
    trainers = {name: our_trainer(flags, compute, ranks) for name, compute in OUR_SETTINGS.items()}
    encoder = trainers["defaults"].encoder
    encodings = {"DiffSynth-Studio": partial(peer.latents, sample.frames), "Clipmill": partial(encoder, [sample])}
    print_times("Encoding", encodings, max(1, flags.steps // _STEPS_AN_ENCODING))
    encoded = encoder.as_latents(sample)
    step = partial(peer.step, peer.latents(sample.frames), encoder([encoded]).context)
    steps = {
        "DiffSynth-Studio, defaults": partial(step, recomputes=True),
        "DiffSynth-Studio, no block recomputed": partial(step, recomputes=False),
    }
    for name, trainer in trainers.items():
        steps[f"Clipmill, {name}"] = partial(trainer.update, itertools.repeat([encoded]))
    print_times("Step", steps, flags.steps)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("work", type=Path)
    parser.add_argument("--heads", type=int, default=2, help="of 128 channels; Wan's 1.3 B has 12")
    parser.add_argument("--blocks", type=int, default=4, help="it has 30")
    parser.add_argument("--frames", type=int, default=9)
    parser.add_argument("--side", type=int, default=128, help="in pixels")
    parser.add_argument("--steps", type=int, default=12)
    flags = parser.parse_args()
    install_peer(flags.work / "peer")
    peer = Peer(flags.work / "model", flags.heads, flags.blocks)
    write_shard(flags.work / "0.tar", [clip(0, frames=flags.frames, size=(flags.side, flags.side))])
    frames = moving_square(0, flags.frames, flags.side, flags.side)
    sample = TrainingSample(0, "clip0000", "", 12.0, 0.0, CAPTION, 0.0, frames)
    with process_group(threads=1, cpu=True) as ranks:
        found = differences(our_trainer(flags, "", ranks), peer, sample, flags.work)
        print_table(["Compared", "Relative difference"], ([name, f"{each:.1e}"] for name, each in found.items()))
        time_steps(flags, peer, sample, ranks)


if __name__ == "__main__":
    main()
