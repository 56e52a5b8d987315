"""Whether the paper's own network learns the rendered world, and whether the findings on its tasks show.

    python -m tests.benchmarks.studies.paper_network WORK [--rows camera ...] [--seeds 0 1 2]

The prompt reaches this network only through cross-attention, and its down and up blocks have temporal attention.
`paper_runs` trains one text-to-video model, and from it one image-to-video model. Each seed trains the other tasks
anew, and has its own test videos and sampling noise. The settings were chosen with seed 100.
Everything stays in WORK, so the same command resumes. WORK also gets an animation of each task.

    attention      right words, a steady ground and the loss, against with one kind of attention switched off
    guidance       saturation with rising guidance, against constant guidance
    camera         the tracked pan and zoom with a LoRA on temporal attention, against without
    interpolation  PSNR of the three new frames, against blending the two given ones
    multi_view     PSNR of a turning box, from the image-to-video model against other starts
"""

import logging
import re
from itertools import pairwise

import cv2
import numpy as np
import torch
from PIL import Image, ImageDraw, ImageFont

from model.data.sample import UNSCORED_BUCKET
from model.diffusion.guidance import LinearPredictionGuider, VanillaCFG
from model.diffusion.loss import DiffusionLoss
from model.tasks.camera_lora import LoraAdapters
from model.tasks.image_to_video import ImageToVideo, Orbit
from model.tasks.interpolation import Interpolation
from model.tasks.text_to_video import conditioning
from model.training.validation import psnr
from model.video_io import from_bytes, to_bytes
from model.world import corpus
from model.world.judge import _SATURATED, _SIDE_PX, _animation, _resized, _sheet, right_fractions, sample_subjects
from tests.benchmarks.studies.miniature import load, print_comparisons, trial_parser
from tests.benchmarks.studies.paper_runs import FPS, SIDE_PX, Runs
from tests.benchmarks.studies.rendered_clips import CAMERA_LABELS, HighContrastShot, orbit, resized
from tests.model.conditioning.videos import encode_video

TEST_SEED = 10**6  # no training clip has it
ATTENTIONS = {
    "cross-attention": r".*\.attn2",
    "temporal self-attention": r".*\.temporal_transformer_blocks\.0\.attn1",
    "spatial self-attention": r".*\.transformer_blocks\.0\.attn1",
}
LOSS_SIGMAS = (1.0, 3.0, 10.0, 30.0)
HIGH_SCALE = 5.0
SHOWN, TILE_PX, LABEL_PX, GAP_PX = 6, 96, 130, 3


class Trial:
    """The test videos and the sampling noise of one seed."""

    def __init__(self, work, runs, seed, repeats):
        self.work, self.runs, self.seed = work, runs, seed
        self.subjects = corpus.SUBJECTS * repeats or corpus.UNSEEN[:2]
        random = np.random.default_rng([TEST_SEED, seed])
        shots = [corpus.Shot.random(random, each).frames()[:: corpus.FPS // FPS] for each in self.subjects]
        self.shots = as_batch(shots)
        self.images = as_batch([HighContrastShot.random(random, each).frames()[:1] for each in self.subjects])
        self.orbits = as_batch([orbit(random) for _ in self.subjects[::2]])

    def train(self, preset, start):
        return self.runs.train(preset, start, self.seed)

    def animated(self, model, **options):
        return ImageToVideo(model)(self.images[:, 0], options=model.options(seed=self.seed, **options))

    def show(self, task, rows):
        """Write an animation with a row for each labelled batch. It takes videos at equal distances, not the best."""
        pitch_px, font = TILE_PX + GAP_PX, ImageFont.load_default(13)
        size = (LABEL_PX + SHOWN * pitch_px, len(rows) * pitch_px)
        sheets = [Image.new("RGB", size, "white") for _ in range(max(each.shape[1] for each in rows.values()))]
        for time, sheet in enumerate(sheets):
            for row, (label, videos) in enumerate(rows.items()):
                ImageDraw.Draw(sheet).text((GAP_PX, (row + 0.5) * pitch_px), label, "black", font, "lm")
                for column, number in enumerate(np.linspace(0, len(videos) - 1, SHOWN, dtype=int)):
                    frame = Image.fromarray(to_bytes(videos[number])[time % videos.shape[1]])
                    tile = frame.resize((TILE_PX, TILE_PX), Image.Resampling.NEAREST)
                    sheet.paste(tile, (LABEL_PX + column * pitch_px, row * pitch_px))
        self.save(task, sheets)

    def save(self, task, sheets):
        (self.work / f"{task}-{self.seed}.gif").write_bytes(_animation(sheets, FPS, "gif"))


def as_batch(videos):
    return torch.stack([from_bytes(resized(frames, SIDE_PX)) for frames in videos])


def without_attention(model, pattern):
    """Make these layers add nothing but their bias."""
    layers = [layer for name, layer in model.unet.named_modules() if re.fullmatch(pattern, name)]
    assert layers, pattern
    for layer in layers:
        torch.nn.init.zeros_(layer.to_out[0].weight)
    return model


@torch.no_grad()
def held_out_loss(model, trial):
    """The training loss on the test shots, with the same noise for every model."""
    latents = encode_video(model.autoencoder, trial.shots[:, : model.description.frames])
    tokens = model.text_encoder([each.caption for each in trial.subjects])
    prompts = conditioning(tokens, fps=FPS, motion_bucket=UNSCORED_BUCKET)
    noise = torch.randn(latents.shape, generator=torch.Generator().manual_seed(trial.seed))
    levels = (torch.full((len(latents),), sigma) for sigma in LOSS_SIGMAS)
    return float(np.mean([DiffusionLoss()(model.denoiser, latents, noise, sigma, prompts) for sigma in levels]))


def ground_of(video):
    """The gray parts of the frames at the tracker's size, and NaN elsewhere."""
    frames = np.stack([_resized(frame) for frame in video])
    return np.where(np.ptp(frames, axis=-1) < _SATURATED / 3, frames.mean(axis=-1), np.nan).astype(np.float32)


def kept_ground(video):
    """The correlation of the ground in the first and the last frame."""
    ends = ground_of(video)[[0, -1]]
    return np.corrcoef(ends[:, np.isfinite(ends).all(axis=0)])[0, 1]


def attention(trial):
    def measured(model, is_shown=False):
        samples = sample_subjects(model, trial.subjects, trial.seed)
        if is_shown:
            trial.save("text-to-video", _sheet([each for each in samples if each.subject in corpus.UNSEEN]))
        found = {f"{word} is right": fraction for word, fraction in right_fractions(samples).items()}
        found["the ground's correlation"] = float(np.nanmean([kept_ground(each.video) for each in samples]))
        return found | {"held-out loss": held_out_loss(model, trial)}

    stage, found = trial.runs.videos(), {}
    whole = measured(load(stage), is_shown=True)
    for name, pattern in ATTENTIONS.items():
        without = measured(without_attention(load(stage), pattern))
        found |= {f"{measure}, against no {name}": (whole[measure], without[measure]) for measure in whole}
    return found


def saturation(frames):
    """The mean distance between a pixel's largest and smallest channel."""
    return float((frames.amax(dim=-3) - frames.amin(dim=-3)).mean())


def guidance(trial):
    model, images = load(trial.runs.image_to_video()), trial.images
    rising = trial.animated(model, guider=LinearPredictionGuider(HIGH_SCALE, 1.0))
    found, shown = {}, {"the given image": images, f"guidance 1 to {HIGH_SCALE:g}": rising}
    for scale in ((1 + HIGH_SCALE) / 2, HIGH_SCALE):
        shown[f"guidance {scale:g}"] = constant = trial.animated(model, guider=VanillaCFG(scale))
        sides = (rising, constant)
        found[f"saturation, against constant {scale:g}"] = [saturation(each) / saturation(images) for each in sides]
        found[f"clipped values, against constant {scale:g}"] = [np.mean(each.abs().numpy() >= 1) for each in sides]
        found[f"the first frame's PSNR, against constant {scale:g}"] = [psnr(each[:, :1], images) for each in sides]
    trial.show("image-to-video", shown)
    return found


def camera_move(video: np.ndarray) -> tuple[float, float]:
    """The pan to the right, as a fraction of the side, and the zoom (0: none), from the first frame to the last.

    Each step is the shift and the scale at which the gray parts of two frames differ least.
    """
    moves = [(shift, 1.0) for shift in range(-12, 13)] + [(0, 1.03**power) for power in range(-7, 8)]
    moves.sort(key=lambda move: abs(move[0]) + abs(move[1] - 1))  # of equal ones, the smallest wins

    def error(before: np.ndarray, after: np.ndarray, shift: float, scale: float) -> float:
        offset = (1 - scale) * (_SIDE_PX - 1) / 2
        matrix = np.array([[scale, 0, offset - shift], [0, scale, offset]])
        difference = cv2.warpAffine(before, matrix, before.shape, borderValue=(np.nan,)) - after
        known = difference[np.isfinite(difference)]
        return float(known.std()) if known.size else np.inf

    pairs = pairwise(ground_of(video))
    shifts, scales = np.array([min(moves, key=lambda move: error(*pair, *move)) for pair in pairs]).T
    return float(shifts.sum() / _SIDE_PX), float(scales.prod() - 1)


def camera(trial):
    def moves(videos):
        return np.mean([camera_move(to_bytes(video)) for video in videos], axis=0)

    start, found = trial.runs.image_to_video(), {}
    shown = {"no LoRA": trial.animated(load(start))}
    without = moves(shown["no LoRA"])
    for index, move in enumerate(("pan", "zoom")):
        model = load(start)
        LoraAdapters(model.unet).load(trial.train(f"camera-{CAMERA_LABELS[move]}", start) / "lora")
        shown[f"a LoRA for {move}s"] = videos = trial.animated(model)
        found[f"{move}, with its LoRA against without"] = (moves(videos)[index], without[index])
    trial.show("camera", shown)
    return found


def interpolation(trial):
    model, truth = load(trial.train("interpolation", trial.runs.videos())), trial.shots
    start, end = truth[:, 0], truth[:, -1]
    made = Interpolation(model)(start, end, options=model.options(seed=trial.seed))
    blended = torch.stack([torch.lerp(start, end, weight) for weight in torch.linspace(0, 1, truth.shape[1])], dim=1)
    trial.show("interpolation", {"rendered": truth, "interpolated": made, "blended": blended})
    return {"PSNR, against blending": [psnr(each[:, 1:-1], truth[:, 1:-1]) for each in (made, blended)]}


def multi_view(trial):
    runs, truth, made = trial.runs, trial.orbits, {}
    starts = {"video": runs.image_to_video(), "text-to-video": runs.videos()}
    starts |= {"images": runs.images(), "random weights": runs.untrained()}
    for name, start in starts.items():
        model = load(trial.train("multi-view", start))
        made[name] = Orbit(model)(truth[:, 0], options=model.options(seed=trial.seed))
    trial.show("orbit", {"rendered": truth, "from the first view": made["video"]})
    scores = {name: psnr(views[:, 1:], truth[:, 1:]) for name, views in made.items()}
    ours = scores.pop("video")
    return {f"PSNR, against a start from {name}": (ours, other) for name, other in scores.items()}


ROWS = {row.__name__: row for row in (attention, guidance, camera, interpolation, multi_view)}


def main():
    parser = trial_parser(__doc__, list(ROWS), repeats=1)
    parser.add_argument("--clips", type=int, default=1800, help="to train on")
    given = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    work = given.work.resolve()
    runs = Runs(work, given.clips, given.steps)
    trials = [Trial(work, runs, seed, given.repeats) for seed in given.seeds]
    print_comparisons([ROWS[name] for name in given.rows], trials)


if __name__ == "__main__":
    main()
