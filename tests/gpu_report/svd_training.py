"""Stage II and image-to-video at 576x1024 through `clipmill train`, beside a plain script with diffusers' UNet.

    python -m tests.gpu_report.svd_training work

The plain script has float32 weights, autocast, fused AdamW, and the autoencoder in bfloat16 inside the step. It takes
the largest micro-batch that fits, and recomputes only if one clip does not fit otherwise. It decodes no video, runs no
text or image encoder and keeps no average of the weights, all of which our figure includes.
"""

import gc
from typing import Any, NamedTuple

import torch
from diffusers import AutoencoderKLTemporalDecoder, UNetSpatioTemporalConditionModel

from tests.gpu_report import inputs
from tests.gpu_report.bench import DEVICE, ON_GPU, enter_work_folder, peak_gib, seconds
from tests.gpu_report.stage_timing import time_stage


class Case(NamedTuple):
    preset: str
    batch: int
    frames: int
    height: int
    width: int
    tokens: int


CASES = {
    "stage-2": Case("video-256", 24, 14, 256, 384, 77),
    "image-to-video": Case("image-to-video-576", 4, 14, 576, 1024, 1),
}
_MICRO_BATCHES = (12, 8, 6, 4, 2, 1)
_MOST_PIXELS = 2 * 14 * 576 * 1024  # of a micro-batch that is worth a try


def ours(case: Case) -> dict[str, Any]:
    """Return the run file, with the `compute` of `clipmill train recipe`."""
    model = {"start": str(inputs.svd())}
    if case.tokens > 1:
        parts = {"autoencoder": str(inputs.svd() / "vae"), "text_encoder": str(inputs.text_encoder())}
        model = {"start": "random"} | parts | ({} if ON_GPU else {"size": "tiny"})
    shape = {"global_batch": case.batch, "frames": case.frames, "height": case.height, "width": case.width}
    return {
        "output": f"runs/{case.preset}",
        "data": {"shards": [str(inputs.dataset() / "shards/default")]},
        "model": model,
        "compute": {"frozen_precision": "bf16"} if ON_GPU else {"precision": "fp32"},
        "stages": [{"preset": case.preset} | shape],
    }


class PlainScript:
    def __init__(self) -> None:
        self.dtype = torch.bfloat16 if ON_GPU else torch.float32
        self.network = UNetSpatioTemporalConditionModel.from_pretrained(inputs.svd() / "unet").to(DEVICE).train()
        self.autoencoder = AutoencoderKLTemporalDecoder.from_pretrained(inputs.svd() / "vae").to(DEVICE, self.dtype)
        self.optimizer = torch.optim.AdamW(self.network.parameters(), 1e-5, fused=True)

    def update(self, case: Case, micro_batch: int, micro_steps: int) -> None:
        shape = (micro_batch, case.frames, 3, case.height, case.width)
        for _ in range(micro_steps):
            with torch.no_grad():
                clips = torch.rand(shape, device=DEVICE, dtype=self.dtype) * 2 - 1
                x0 = torch.stack([self.autoencoder.encode(clip).latent_dist.sample() for clip in clips])
            context = torch.randn(micro_batch, case.tokens, self.network.config.cross_attention_dim, device=DEVICE)
            ids = torch.tensor([[6.0, 127.0, 0.02]] * micro_batch, device=DEVICE)
            noisy = torch.cat([x0 + torch.randn_like(x0), x0], dim=2)
            with torch.autocast("cuda", torch.bfloat16, enabled=ON_GPU):
                output = self.network(noisy, torch.ones(micro_batch, device=DEVICE), context, ids).sample
            (output.float() - x0).square().mean().backward()
        torch.nn.utils.clip_grad_norm_(self.network.parameters(), 1.0)
        self.optimizer.step()
        self.optimizer.zero_grad()

    def clips_per_s(self, case: Case) -> float:
        pixels = case.frames * case.height * case.width
        sizes = [size for size in _MICRO_BATCHES if case.batch % size == 0 and size * pixels <= _MOST_PIXELS]
        for micro_batch, recomputes in [*((size, False) for size in sizes), (1, True)]:
            if recomputes:
                self.network.enable_gradient_checkpointing()
            try:
                self.update(case, micro_batch, 1)
                step_s = seconds(lambda size=micro_batch: self.update(case, size, case.batch // size), repeats=2)
            except torch.OutOfMemoryError:
                self.optimizer.zero_grad()
                continue
            print(f"    plain script: micro-batch {micro_batch}, recomputing {recomputes}, {peak_gib():.1f} GiB")
            return case.batch / step_s
        raise SystemExit("the plain script does not fit this GPU")


def main() -> None:
    for name in enter_work_folder(__doc__, *CASES):
        case = CASES[name] if ON_GPU else CASES[name]._replace(batch=1, frames=2, height=64, width=64)
        timing = time_stage(ours(case))
        print(f"{name}, {case.frames}x{case.height}x{case.width}: {timing}")
        plain = PlainScript().clips_per_s(case)
        print(f"  plain script: {plain:.3g} clips a second; ours is {timing.clips_per_s / plain:.2f} times as fast")
        gc.collect()
        torch.cuda.empty_cache()


if __name__ == "__main__":
    main()
