"""The README's LoRA of Wan 1.3B with only 23 GiB of the GPU free, beside diffusers with peft.

    python -m tests.gpu_report.wan_lora work

Both train on 81 frames of 480x832, and encode them in the step. The peer recomputes all blocks, as it must in that
memory. Its time without the autoencoder is that of trainers that store latents.
"""

import torch
import yaml
from diffusers import AutoencoderKLWan, WanTransformer3DModel
from peft import LoraConfig

from tests.gpu_report import inputs
from tests.gpu_report.bench import DEVICE, GIB, ON_GPU, clipmill, enter_work_folder, peak_gib, seconds
from tests.gpu_report.stage_timing import time_stage

FREE_GIB = 23  # of a card of 24 GB
FRAMES, HEIGHT, WIDTH = (81, 480, 832) if ON_GPU else (5, 32, 32)
_LAYERS = ["to_q", "to_k", "to_v", "to_out.0", "ffn.net.0.proj", "ffn.net.2"]
_TOKENS = 512


def peer_seconds(rank: int) -> tuple[float, float]:
    """Return the time of a step on latents, and of encoding its clip."""
    dtype = torch.bfloat16 if ON_GPU else torch.float32
    autoencoder = AutoencoderKLWan.from_pretrained(inputs.wan() / "vae").to(DEVICE, dtype)
    network = WanTransformer3DModel.from_pretrained(inputs.wan() / "transformer", dtype=dtype).to(DEVICE)
    network.requires_grad_(False).add_adapter(LoraConfig(r=rank, lora_alpha=rank, target_modules=_LAYERS))
    network.enable_gradient_checkpointing()
    optimizer = torch.optim.AdamW([p for p in network.parameters() if p.requires_grad], 1e-4, fused=True)
    frames = torch.rand(1, 3, FRAMES, HEIGHT, WIDTH, device=DEVICE, dtype=dtype) * 2 - 1
    text = torch.randn(1, _TOKENS, network.config.text_dim, device=DEVICE, dtype=dtype)

    @torch.no_grad()
    def encode() -> torch.Tensor:
        return autoencoder.encode(frames).latent_dist.mean

    x0 = encode()

    def step() -> None:
        noise = torch.randn_like(x0)
        velocity = network((x0 + noise) / 2, torch.tensor([500.0], device=DEVICE), text).sample
        (velocity.float() - (noise - x0)).square().mean().backward()
        optimizer.step()
        optimizer.zero_grad()

    step()
    return seconds(step, repeats=2), seconds(encode, repeats=2)


def main() -> None:
    enter_work_folder(__doc__)
    recipe = clipmill("train", "recipe", inputs.dataset(), "--from", inputs.wan(), "--trigger-word", "mystyle")
    run = yaml.safe_load(recipe) | {"output": "runs/lora"}
    (stage,) = run["stages"]
    stage |= {"frames": FRAMES, "height": HEIGHT, "width": WIDTH, "frame_buckets": [], "aspect_buckets": False}
    taken_bytes = max(0, torch.cuda.mem_get_info()[0] - FREE_GIB * GIB) if ON_GPU else 0
    taken = torch.empty(taken_bytes, dtype=torch.uint8, device=DEVICE)
    timing = time_stage(run)
    print(f"LoRA of Wan, {FRAMES}x{HEIGHT}x{WIDTH}: {timing}")
    del taken
    peak_gib()
    step_s, encoding_s = peer_seconds(stage["lora"]["rank"])
    ratio = timing.clips_per_s * (step_s + encoding_s)
    print(f"  diffusers with peft: {step_s:.3g} s a step and {encoding_s:.3g} s to encode, {peak_gib():.1f} GiB")
    print(f"  ours takes {1 / timing.clips_per_s:.3g} s for both, and is {ratio:.2f} times as fast")


if __name__ == "__main__":
    main()
