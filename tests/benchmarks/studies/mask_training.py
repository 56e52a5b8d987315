"""Whether loss masks help: tiny models are fine-tuned on real clips, half of which have planted captions.

    python -m tests.benchmarks.studies.mask_training FOLDER -o WORK

FOLDER holds any videos. WORK gets samples.png. The same command resumes. It takes about 20 minutes of one core.

Clips. The first 2 s of each video, squeezed to 24x16 at 4 fps. A third of the videos pretrain one model, without
captions. Each seed splits the others into training and held-out clips, and plants a caption in half of the training
clips: random yellow letters on black, over an eighth of the frame, near the bottom, for some or all of the clip.

Sets. From the pretrained model, `clipmill train`'s own code trains for the same steps on each:
    unmasked   all clips, with their captions
    dropped    only the clips without a caption
    masked     all clips, with masks in the shard. The model still sees captions in its noisy input and first frame.
    filled     the same, and the pixels under each mask are inpainted, so the model never sees a caption

Metrics. Lower is better.
    from_noise   fraction of the videos from noise alone that show a caption in some frame
    continued    the same of the videos that continue a held-out first frame
    loss         the training loss on all pixels of the held-out clips, which have no captions
These models draw fragments of letters, so a frame shows a caption if it has three pixels of their yellow. The output
says how often that holds for real clips with and without one. This test and the number of steps were chosen by samples
of `unmasked` alone, before any other set was looked at. There is no guidance. The models of a seed share their noise.

Decision rule, fixed before the run. Differences count by Tukey's test, with seeds as blocks, at 95 % for all pairs
and the three metrics together. Masks help if `masked` or `filled` has fewer captions from noise than `unmasked`, and is
worse than `dropped` by no metric. They are worth more than dropping if it also has the lower loss. The loader should
inpaint only if `filled` beats `masked` by a metric and loses by none. The table's intervals are for each metric alone.

Limits. The masks are exact, the latents are Haar wavelets, which keep a caption inside its box, and the models are
tiny. Their training is short, so that more clips may not lower their loss.

The published figures are of 144 videos, nearly all from concept_videos.json.
"""

import argparse
import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import islice, permutations
from pathlib import Path

import av
import cv2
import numpy as np
import torch
from torch import Tensor

from curation.clips.mask import MASK, Mask, MaskBox, draw_mask, mask_data
from curation.video.color import shown_frames, to_rgb
from model.conditioning.conditioning import Conditioning
from model.conditioning.haar import HaarAutoencoder
from model.diffusion.loss import DiffusionLoss
from model.diffusion.noise import CONDITIONING_AUGMENTATION, LogNormal
from model.network.unet import VideoUNet
from model.network.unet_config import PLAIN_DOWN, PLAIN_UP
from model.tasks.image_to_video import augment, conditioning
from model.tasks.random_model import tiny_random_model
from model.tasks.video_model import VideoModel
from model.training.run import run
from model.training.run_file.config_file import parse_config
from model.video_io import contact_sheet, from_bytes, to_bytes, write_image
from pipelines.ablation.study import judge
from tests.benchmarks.harness import file_hash, new_parser, print_table
from tests.model.conditioning.videos import encode_video
from tests.model.training.training_shards import encode, write_shard

SETS = ("unmasked", "dropped", "masked", "filled")
METRICS = ("from_noise", "continued", "loss")
HEIGHT, WIDTH, RATE_FPS = 16, 24, 4
CLIP_FRAMES, FRAMES = 8, 2
"""Of a clip, and of what a model sees or makes at a time."""

_TIMES_S = np.arange(CLIP_FRAMES) / RATE_FPS
_MOTION = 0.4  # every clip's score
_NOISE = LogNormal(p_mean=0.5, p_std=1.4)
_AUGMENTATION = CONDITIONING_AUGMENTATION.quantile(0.5)
_ALWAYS = 0.999  # the trainer refuses a dropout of 1
_CAPTION_HEIGHT, _CAPTION_WIDTH, _CAPTION_TOP, _CAPTION_LEFTS = 4, 12, 10, (4, 6, 8)
_LETTER_PX, _INK, _YELLOW = 4, 0.85, (255, 230, 0)
_SHOWN_FRAMES = ((0, 8), (0, 8), (0, 5), (3, 8))  # when a caption is there
_YELLOW_LEVELS, _YELLOW_PX = 120, 3  # as many pixels as a letter is wide


@dataclass(frozen=True)
class Clip:
    """`frames`: (CLIP_FRAMES, HEIGHT, WIDTH, 3) uint8."""

    frames: np.ndarray
    mask: Mask = ()


def read_clips(folder: Path, count: int) -> np.ndarray:
    """A clip of each of the first videos, in the order of their hashes."""
    paths = sorted((path for path in folder.rglob("*") if path.is_file()), key=file_hash)
    starts = (list(islice(_small_frames(path), CLIP_FRAMES)) for path in paths)
    clips = list(islice((frames for frames in starts if len(frames) == CLIP_FRAMES), count))
    if len(clips) < 2:
        raise SystemExit(f"{folder} needs at least two videos of {CLIP_FRAMES / RATE_FPS:g} s")
    return np.array([clips[place % len(clips)] for place in range(max(len(clips), 6))])


def _small_frames(path: Path) -> Iterator[np.ndarray]:
    with suppress(av.FFmpegError), av.open(str(path)) as container:
        stream, taken = container.streams.video[0], 0
        stream.codec_context.thread_count = 1
        for frame in shown_frames(container, stream):
            if frame.time >= taken / RATE_FPS:
                taken += 1
                yield to_rgb(frame, WIDTH, HEIGHT, "AREA")


def plant(frames: np.ndarray, draws: np.random.Generator) -> Clip:
    left, top = int(draws.choice(_CAPTION_LEFTS)), _CAPTION_TOP
    right, bottom = left + _CAPTION_WIDTH, top + _CAPTION_HEIGHT
    first, end = draws.choice(_SHOWN_FRAMES).tolist()
    is_letter = np.arange(_CAPTION_WIDTH) % _LETTER_PX < _LETTER_PX - 1
    ink = (draws.random((_CAPTION_HEIGHT, _CAPTION_WIDTH)) < _INK) & is_letter
    planted = frames.copy()
    planted[first:end, top:bottom, left:right] = ink[..., None] * _YELLOW
    box = MaskBox(left / WIDTH, top / HEIGHT, right / WIDTH, bottom / HEIGHT, first / RATE_FPS, end / RATE_FPS)
    return Clip(planted, (box,))


def shows_caption(frames: np.ndarray) -> bool:
    red, green, blue = np.moveaxis(frames.astype(int), 3, 0)
    is_yellow = np.minimum(red, green) - blue > _YELLOW_LEVELS
    return bool(is_yellow.sum(axis=(1, 2)).max() >= _YELLOW_PX)


def training_set(name: str, clean: Sequence[Clip], captioned: Sequence[Clip]) -> list[Clip]:
    if name == "dropped":
        return list(clean)
    if name == "unmasked":
        return [*clean, *(Clip(clip.frames) for clip in captioned)]
    return [*clean, *(map(_inpainted, captioned) if name == "filled" else captioned)]


def _inpainted(clip: Clip) -> Clip:
    covered = draw_mask(clip.mask, _TIMES_S, (WIDTH, HEIGHT)).astype(np.uint8)
    frames = [cv2.inpaint(*each, 3, cv2.INPAINT_TELEA) for each in zip(clip.frames, covered, strict=True)]
    return Clip(np.stack(frames), clip.mask)


def random_model() -> VideoModel:
    """The tiny network with attention only in its middle block, which halves the cost of a step."""
    model, autoencoder = tiny_random_model("image_to_video"), HaarAutoencoder(levels=1)
    blocks = {"down_block_types": (PLAIN_DOWN,) * 2, "up_block_types": (PLAIN_UP,) * 2}
    config = replace(
        model.unet.config, in_channels=2 * autoencoder.channels, out_channels=autoencoder.channels, **blocks
    )
    torch.manual_seed(0)
    return replace(model, unet=VideoUNet(config), autoencoder=autoencoder)


def train(folder: Path, clips: Sequence[Clip], start: Path, steps: int, seed: int) -> Path:
    """Returns the folder of the trained model."""
    folder.mkdir(parents=True, exist_ok=True)
    facts = {"frames": CLIP_FRAMES, "rate_fps": RATE_FPS, "width": WIDTH, "height": HEIGHT, "motion_coarse": _MOTION}
    samples = [
        (str(number), encode(clip.frames, RATE_FPS), facts | {MASK: mask_data(clip.mask)}, "")
        for number, clip in enumerate(clips)
    ]
    stage = {
        "preset": "image-to-video-320", "name": "video", "height": HEIGHT, "width": WIDTH, "frames": FRAMES,
        "fps": [RATE_FPS] * 2, "steps": steps, "global_batch": 4, "learning_rate": 2e-3, "warmup_steps": 20,
        "beta2": 0.99, "ema_decay": 0.98, "p_mean": _NOISE.p_mean, "p_std": _NOISE.p_std,
        "drop_context": _ALWAYS, "drop_concat": 0.5,
    }  # fmt: skip
    config = {
        "output": str(folder),
        "seed": seed,
        "data": {"shards": [str(write_shard(folder / "clips.tar", samples))], "workers": 0},
        "model": {"start": str(start)},
        "compute": {"precision": "fp32", "checkpointing": "none", "micro_batch": 4, "exact": False, "encode_chunk": 16},
        "saving": {"every": steps, "keep": 1, "validate_every": 0, "log_every": 50},
        "stages": [stage],
    }
    return Path(str(run(parse_config(json.dumps(config)), cpu=True)))


@torch.no_grad()
def evaluate(model: VideoModel, held_out: np.ndarray, seed: int) -> dict[str, np.ndarray]:
    """For each held-out clip: its loss, a video from noise, and one from its first frame."""
    generator = torch.Generator().manual_seed(seed)
    windows = torch.stack([from_bytes(frames[:FRAMES]) for frames in held_out])
    given = _first_frames(model, windows, generator)
    latents = encode_video(model.autoencoder, windows)
    losses = []
    for quantile in (0.125, 0.375, 0.625, 0.875):
        sigma = torch.full((len(windows),), _NOISE.quantile(quantile))
        noise = torch.randn(latents.shape, generator=generator)
        losses += [DiffusionLoss()(model.denoiser, latents, noise, sigma, each) for each in (given, given.null())]
    found = {"loss": torch.stack(losses).mean(dim=0).numpy()}
    guider = model.description.default_guider(1.0, 1.0)
    options = model.options(steps=10, guider=guider, sigma_min=0.05, sigma_max=40.0)
    for kind, each in (("from_noise", given.null()), ("continued", given)):
        sampled = model.sample_latents(each, len(windows), FRAMES, (WIDTH, HEIGHT), options, generator=generator)
        found[kind] = np.stack([to_bytes(video) for video in model.decode(sampled, options)])
    return found


def _first_frames(model: VideoModel, videos: Tensor, generator: torch.Generator) -> Conditioning:
    """Without the image token, as in training."""
    first = augment(videos[:, 0], _AUGMENTATION, torch.randn(videos[:, 0].shape, generator=generator))
    token = torch.zeros(len(first), model.unet.config.cross_attention_dim)
    bucket = model.description.motion.bucket(_MOTION)
    latent = model.autoencoder.encode(first)
    return conditioning(token, latent, FRAMES, fps=RATE_FPS, motion_bucket=bucket, augmentation=_AUGMENTATION)


def run_seed(options: argparse.Namespace, pool: np.ndarray, base: Path, seed: int) -> Iterator[dict[str, np.ndarray]]:
    """What `evaluate` gives for each set."""
    draws = np.random.default_rng(seed)
    clean, plain, *rest = np.array_split(draws.permutation(pool), 4)
    captioned = [plant(frames, draws) for frames in plain]
    for name in SETS:
        folder = options.output / f"{name}-{seed}"
        if not (result := folder / "result.npz").exists():
            clips = training_set(name, [Clip(frames) for frames in clean], captioned)
            model = VideoModel.load(train(folder, clips, base, options.steps, seed))
            np.savez(folder / "partial.npz", **evaluate(model, np.concatenate(rest), seed))
            (folder / "partial.npz").rename(result)
            print(f"{folder.name} is done", flush=True)
        yield dict(np.load(result))


def report(seeds: Sequence[Sequence[dict[str, np.ndarray]]]) -> None:
    """Prints the table and the verdicts. `seeds` has the results of each set."""
    rows, wins = [], set()
    for metric in METRICS:
        is_count = metric != "loss"
        measure = shows_caption if is_count else float
        values = np.array([[np.mean([*map(measure, found[metric])]) for found in seed] for seed in seeds]).T
        test = {"higher_is_better": False, "nested": False, "step": is_count / len(seeds[0][0][metric])}
        alone, joint = judge(values, **test), judge(values, **test, metrics=len(METRICS))
        rows.append([metric, *(f"{mean:.4f}" for mean in values.mean(axis=1)), f"±{alone.margin:.4f}"])
        means = dict(zip(SETS, joint.means, strict=True))
        wins |= {
            (one, other, metric) for one, other in permutations(SETS, 2) if means[other] - means[one] > joint.margin
        }
    print_table(["metric", *SETS, "95 % interval of a difference"], rows)
    for one, other, metric in sorted(wins):
        print(f"{one} beats {other} by {metric}")

    def beats(one: str, other: str) -> bool:
        return any((one, other, metric) in wins for metric in METRICS)

    helping = [name for name in SETS[2:] if (name, "unmasked", "from_noise") in wins and not beats("dropped", name)]
    print(f"masks help: {bool(helping)}")
    print(f"they are worth more than dropping: {any((name, 'dropped', 'loss') in wins for name in helping)}")
    print(f"the loader should inpaint: {beats('filled', 'masked') and not beats('masked', 'filled')}")


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path, metavar="FOLDER")
    parser.add_argument("-o", "--output", type=Path, required=True, metavar="WORK")
    parser.add_argument("--videos", type=int, default=144)
    parser.add_argument("--base-steps", type=int, default=1000, help="of the pretraining")
    parser.add_argument("--steps", type=int, default=400, help="of each fine-tuning")
    parser.add_argument("--seeds", type=int, default=3)
    options = parser.parse_args()
    if options.seeds < 2:
        parser.error("--seeds: an interval needs at least 2")
    torch.set_num_threads(1)
    options.output.mkdir(parents=True, exist_ok=True)
    if not (stored := options.output / "clips.npy").exists():
        np.save(stored, read_clips(options.folder, options.videos))
    clips = np.load(stored)
    pretraining, pool = np.split(clips, [len(clips) // 3])
    draws = np.random.default_rng(0)
    found = [sum(shows_caption(plant(each, draws).frames) for each in clips), sum(map(shows_caption, clips))]
    print(f"of {len(clips)} real clips, the test fires on {found[0]} with a caption and {found[1]} without", flush=True)
    if not (start := options.output / "random").exists():
        random_model().save(start)
    base = train(options.output / "base", [Clip(frames) for frames in pretraining], start, options.base_steps, 0)
    seeds = [list(run_seed(options, pool, base, seed)) for seed in range(options.seeds)]
    last_frames = from_bytes(np.concatenate([found["from_noise"][:8, -1] for found in seeds[0]]))
    write_image(contact_sheet(last_frames, columns=8), options.output / "samples.png")
    report(seeds)


if __name__ == "__main__":
    main()
