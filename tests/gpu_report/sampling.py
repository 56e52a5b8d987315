"""Sampling SVD-XT with default options, beside diffusers in float16: 25 frames of 576x1024 in 25 steps.

    python -m tests.gpu_report.sampling work

Both get the same image and noise, and are timed after a short first video. For the comparison of their frames, both
decode eight at a time, as diffusers' guide does.
"""

import torch
from diffusers import StableVideoDiffusionPipeline
from PIL import Image
from torch import Tensor

from curation.precision import fast_dtype
from model.tasks import ImageToVideo, VideoModel
from model.video_io import to_bytes
from tests.benchmarks.trainer.svd_directory import SEED, picture
from tests.gpu_report import inputs
from tests.gpu_report.bench import DEVICE, ON_GPU, enter_work_folder, peak_gib, seconds

FRAMES, SIZE, STEPS = (25, (1024, 576), 25) if ON_GPU else (2, (64, 64), 2)
_CHUNK = 8


def diffusers_video() -> tuple[Tensor, float]:
    dtype = torch.float16 if ON_GPU else torch.float32
    pipeline = StableVideoDiffusionPipeline.from_pretrained(inputs.svd(), dtype=dtype).to(DEVICE)
    pipeline.set_progress_bar_config(disable=True)
    videos = []

    def sample(steps: int) -> None:
        frames = pipeline(
            Image.fromarray(to_bytes(picture(SIZE))[0]), width=SIZE[0], height=SIZE[1], num_frames=FRAMES,
            num_inference_steps=steps, max_guidance_scale=2.5, decode_chunk_size=_CHUNK, output_type="pt",
            generator=torch.Generator().manual_seed(SEED),
        ).frames[0]  # fmt: skip
        videos.append(frames.float().cpu() * 2 - 1)

    sample(1)
    taken_s = seconds(lambda: sample(STEPS))
    return videos[-1], taken_s


def our_video() -> tuple[Tensor, float]:
    model = VideoModel.load(inputs.svd(), device=DEVICE, dtype=fast_dtype(DEVICE))
    model.unet.prepare_for_sampling()
    videos = []

    def sample(steps: int) -> None:
        options = model.options(steps=steps, seed=SEED, decode_chunk=_CHUNK)
        videos.append(ImageToVideo(model)(picture(SIZE), frames=FRAMES, options=options)[0])

    print(f"the first video, of one step: {seconds(lambda: sample(1)):.1f} s")
    taken_s = seconds(lambda: sample(STEPS))
    return videos[-1], taken_s


def main() -> None:
    enter_work_folder(__doc__)
    ours, our_s = our_video()
    print(f"ours: {our_s:.1f} s, {peak_gib():.1f} GiB")
    theirs, their_s = diffusers_video()
    print(f"diffusers: {their_s:.1f} s, {peak_gib():.1f} GiB; ours is {their_s / our_s:.2f} times as fast")
    levels = 127.5 * (ours - theirs).abs().mean()
    print(f"the frames differ by {levels:.2f} of 255 levels in the mean; theirs deviate by {127.5 * theirs.std():.1f}")


if __name__ == "__main__":
    main()
