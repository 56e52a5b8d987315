"""Sample every subject from a run's model, track the videos, and compare them with the clips that it trained on."""

import base64
import io
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from importlib.resources import files
from pathlib import Path
from typing import Any, NamedTuple

import cv2
import jinja2
import numpy as np
from PIL import Image, ImageDraw, ImageFont

from curation.plural import plural
from model.data.decode import read_clip
from model.data.shards import member_of
from model.tasks.text_to_video import TextToVideo
from model.tasks.video_model import VideoModel
from model.training.reports.metrics import with_progress
from model.training.run_file.config import TrainConfig
from model.training.stage_data.run_data import RunData
from model.training.stage_data.samples import stage_data
from model.training.stage_data.stage_shards import held_out_shards
from model.video_io import to_bytes
from model.world.corpus import (
    BAR_FRACTION,
    COLORS,
    DIRECTIONS,
    FPS,
    LOGO_BOX,
    SHAPES,
    SUBJECTS,
    UNSEEN,
    Shot,
    Subject,
    outline,
)

# ----------------------------------------------------------------------------------------------------------------------
# Say what a video of the world shows. It shares no code with the scorers of curation, and nothing in it is learned.
#
# The ground, the bars and the logo are gray, so whatever is saturated is the shape.

_SIDE_PX = 64  # at which all videos are measured
_SATURATED = 90  # the largest minus the smallest channel: half of what the palest color has
_AREA = (0.04, 0.3)  # of a shape, as a fraction of the frame
_LEAST_OVERLAP = 0.7  # intersection over union with the best outline; scattered patches stay below it
_SCALES = (0.75, 0.875, 1.0, 1.125, 1.25)  # bars shrink a shape, and a crop enlarges it
_LEAST_TRAVEL = 0.05  # from the first frame to the last, as a fraction of the side
_LONGEST_STEP = 0.25  # from one frame to the next; a longer one is a cut
_BLACK, _WHITE = 20, 150


@dataclass(frozen=True)
class Track:
    """What a video shows. A word is None where the frames do not agree on one.

    Attributes:
        path: the shape's centroid in each frame, (T, 2), x and y as fractions of the side; NaN where there is none.
        has_cut: the color changes, or the shape jumps.
    """

    color: str | None
    shape: str | None
    direction: str | None
    path: np.ndarray
    has_cut: bool
    has_bars: bool
    has_logo: bool

    @property
    def travel(self) -> float:
        """The distance from the first frame to the last, as a fraction of the side."""
        return float(np.linalg.norm(self.path[-1] - self.path[0]))

    @property
    def is_still(self) -> bool:
        return self.travel < _LEAST_TRAVEL


def track(video: np.ndarray) -> Track:
    """Measure RGB uint8 frames (T, H, W, 3).

    The color must be the same in all frames, and the shape in more than half of them.
    """
    frames = np.stack([_resized(frame) for frame in video])
    masks = np.ptp(frames, axis=-1) > _SATURATED
    is_found = [_AREA[0] < mask.mean() < _AREA[1] for mask in masks]
    path = np.array(
        [_centroid(mask) if found else (np.nan, np.nan) for mask, found in zip(masks, is_found, strict=True)]
    )
    colors = {_color(frame[mask]) for frame, mask, found in zip(frames, masks, is_found, strict=True) if found}
    shapes = [_shape(mask) for mask, found in zip(masks, is_found, strict=True) if found]
    steps = np.diff(path, axis=0)
    gray = frames.min(axis=-1).mean(axis=0)
    left, top, right, bottom = (round(each * _SIDE_PX) for each in LOGO_BOX)
    bar_px = round(BAR_FRACTION * _SIDE_PX / 2)
    return Track(
        color=next(iter(colors)) if len(colors) == 1 and all(is_found) else None,
        shape=next((name for name in SHAPES if shapes.count(name) > len(frames) / 2), None),
        direction=_direction(steps),
        path=path / _SIDE_PX,
        has_cut=len(colors) > 1 or bool((np.linalg.norm(steps, axis=1) > _LONGEST_STEP * _SIDE_PX).any()),
        has_bars=bool(max(np.median(gray[:bar_px]), np.median(gray[-bar_px:])) < _BLACK),
        has_logo=bool(np.quantile(gray[top:bottom, left:right], 0.85) > _WHITE),
    )


def _resized(frame: np.ndarray) -> np.ndarray:
    interpolation = cv2.INTER_AREA if len(frame) > _SIDE_PX else cv2.INTER_CUBIC
    return cv2.resize(frame, (_SIDE_PX, _SIDE_PX), interpolation=interpolation)


def _centroid(mask: np.ndarray) -> np.ndarray:
    return np.asarray(np.argwhere(mask).mean(axis=0)[::-1])


def _color(pixels: np.ndarray) -> str:
    return min(COLORS, key=lambda name: float(np.linalg.norm(pixels.mean(axis=0) - COLORS[name])))


def _shape(mask: np.ndarray) -> str | None:
    """The shape whose outline, at the mask's centroid, overlaps it most."""

    def overlap(template: np.ndarray) -> float:
        x, y = _centroid(mask) - _centroid(template > 127)
        placed = cv2.warpAffine(template, np.array([[1, 0, x], [0, 1, y]]), mask.shape) > 127
        return float((placed & mask).sum() / (placed | mask).sum())

    best, name = max((overlap(_outline(name, scale)), name) for name in SHAPES for scale in _SCALES)
    return name if best >= _LEAST_OVERLAP else None


@cache
def _outline(shape: str, scale: float) -> np.ndarray:
    return outline(shape, _SIDE_PX, scale)


def _direction(steps: np.ndarray) -> str | None:
    """The direction in which every step goes, and the whole path at least twice as far as to the side."""
    total = steps.sum(axis=0)
    for name, along in DIRECTIONS.items():
        forward, sideways = total @ along, abs(total @ along[::-1])
        if forward >= max(_LEAST_TRAVEL * _SIDE_PX, 2 * sideways) and (steps @ along > 0).all():
            return name
    return None


# ----------------------------------------------------------------------------------------------------------------------

COPY_RATIO = 1 / 3
"""A video is a copy if its nearest clip is this much nearer than the next (Yoon et al. 2023, "Diffusion probabilistic
models generalize when they fail to memorize")."""
_BATCH = 16
_TILE_PX, _CAPTION_PX, _ANIMATED_COLUMNS = 144, 22, 6


@dataclass(frozen=True)
class Sample:
    """A sampled video, RGB uint8 (T, H, W, 3), and what the tracker sees in it."""

    subject: Subject
    video: np.ndarray
    seen: Track

    @property
    def wrong(self) -> list[str]:
        """The fields of `Subject` that the video does not show."""
        return [word for word in Subject._fields if getattr(self.seen, word) != getattr(self.subject, word)]


class Nearest(NamedTuple):
    """The training frames that are nearest to a video, and their distance over that of the next nearest clip."""

    video: np.ndarray
    ratio: float


class TrainingClips:
    """Every run of frames that a model's video could be a copy of, in all stages of a run. Raises DataError."""

    def __init__(self, config: TrainConfig, model: VideoModel) -> None:
        described = model.description
        self._size, self._frames = (described.height, described.width), described.frames
        self._strides = range(1, (FPS + 1) // 2)
        self._clips: dict[str, np.ndarray] = {}
        config = RunData(config.output).pinned(config)
        held_out = held_out_shards(config)
        for stage in config.stages:
            data = stage_data(config.data, stage, seed=0, size_multiple=model.size_multiple, held_out=held_out)
            for clips in data.selections:
                for number in clips.samples.tolist():
                    row, url = clips.table.row(number), clips.table.urls[clips.table.shard_of(number)]
                    if row["key"] not in self._clips and row["frames"] >= self._frames:
                        self._clips[row["key"]] = self._runs(member_of(url, row, "media"), row["frames"])

    def __len__(self) -> int:
        return len(self._clips)

    def _runs(self, data: bytes, count: int) -> np.ndarray:
        unused = np.random.default_rng(0)
        frames = read_clip(data, count, self._size, rates_fps=(1, FPS), choose=unused, crop=None, whole=True).pixels
        spans = ((stride, stride * (self._frames - 1) + 1) for stride in self._strides)
        return np.stack([frames[at : at + span : stride] for stride, span in spans for at in range(count - span + 1)])

    def nearest(self, video: np.ndarray) -> Nearest:
        """By the distance between pixels."""
        best = []
        for runs in self._clips.values():
            distances = np.linalg.norm((runs - video.astype(np.float32)).reshape(len(runs), -1), axis=1)
            best.append((float(distances.min()), runs[distances.argmin()]))
        best.sort(key=lambda each: each[0])
        (distance, frames), (next_distance, _) = best[0], best[min(1, len(best) - 1)]
        return Nearest(frames, distance / max(next_distance, 1e-6))


def sample_subjects(model: VideoModel, subjects: Sequence[Subject], seed: int = 0, **asked: Any) -> list[Sample]:
    """One video of each, with the model's defaults. `asked`: arguments of `TextToVideo`."""
    samples = []
    starts = range(0, len(subjects), _BATCH)
    for start in with_progress(starts, len(starts), "batches of videos"):
        some = subjects[start : start + _BATCH]
        options = model.options(seed=seed * len(subjects) + start)
        videos = TextToVideo(model)([each.caption for each in some], options=options, **asked)
        samples += [Sample(each, video, track(video)) for each, video in zip(some, map(to_bytes, videos), strict=True)]
    return samples


def right_fractions(samples: Sequence[Sample]) -> dict[str, float]:
    """By field of `Subject`, the fraction of the samples that show it."""
    return {word: float(np.mean([word not in each.wrong for each in samples])) for word in Subject._fields}


def rendered_like(model: VideoModel, subject: Subject, random: np.random.Generator) -> np.ndarray:
    """A new shot at the size and the frame rate of the model's videos."""
    described = model.description
    frames = Shot.random(random, subject).frames()[:: round(FPS / described.fps)][: described.frames]
    size = (described.width, described.height)
    return np.stack([np.array(Image.fromarray(frame).resize(size, Image.Resampling.BICUBIC)) for frame in frames])


def judge(config: TrainConfig, model: VideoModel, folder: Path, *, repeats: int, seed: int) -> list[str]:
    """Write `index.html` and `samples.gif`. Returns the findings."""
    samples = sample_subjects(model, SUBJECTS * repeats, seed)
    groups = {
        "rendered": [each for each in samples if each.subject not in UNSEEN],
        "never rendered": [each for each in samples if each.subject in UNSEEN],
    }
    findings = []
    for name, group in groups.items():
        right = ", ".join(f"{word} {fraction:.0%}" for word, fraction in right_fractions(group).items())
        findings.append(f"right in {len(group)} videos of prompts that were {name}: {right}")
    clips, random = TrainingClips(config, model), np.random.default_rng(seed)
    nearest = {id(each): clips.nearest(each.video) for each in samples}
    ratios = [each.ratio for each in nearest.values()]
    new_ratios = [clips.nearest(rendered_like(model, each, random)).ratio for each in SUBJECTS]
    findings.append(
        f"copies of the {plural(len(clips), 'training clip')}: {sum(ratio < COPY_RATIO for ratio in ratios)}. "
        "A copy would be far closer to one clip than to all others. The median ratio of the two smallest "
        f"distances is {np.median(ratios):.2f} for these videos and {np.median(new_ratios):.2f} for newly rendered "
        "shots"
    )
    fps = model.description.fps
    cards = {
        name: [(each, _data_url(each.video, fps), _data_url(nearest[id(each)].video, fps)) for each in group]
        for name, group in groups.items()
    }
    page = jinja2.Template((files("model") / "world/page.html.j2").read_text(encoding="utf-8"), autoescape=True)
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "index.html").write_text(page.render(findings=findings, groups=cards), encoding="utf-8")
    (folder / "samples.gif").write_bytes(_animation(_sheet(groups["never rendered"][: len(UNSEEN)]), fps, "gif"))
    return findings


def _sheet(samples: Sequence[Sample]) -> list[Image.Image]:
    """Frames that show the videos in a grid, above their prompts."""
    rows, font = -(-len(samples) // _ANIMATED_COLUMNS), ImageFont.load_default(10)
    sheets = []
    for time in range(len(samples[0].video)):
        sheet = Image.new("RGB", (_ANIMATED_COLUMNS * (_TILE_PX + 2), rows * (_TILE_PX + _CAPTION_PX)), "white")
        for number, each in enumerate(samples):
            row, column = divmod(number, _ANIMATED_COLUMNS)
            x, y = column * (_TILE_PX + 2), row * (_TILE_PX + _CAPTION_PX)
            sheet.paste(Image.fromarray(each.video[time]).resize((_TILE_PX,) * 2, Image.Resampling.NEAREST), (x, y))
            ImageDraw.Draw(sheet).text((x + _TILE_PX / 2, y + _TILE_PX + 4), each.subject.caption, "black", font, "mt")
        sheets.append(sheet)
    return sheets


def _animation(frames: Sequence[Image.Image], fps: float, kind: str) -> bytes:
    """It rests on the last frame, so that the jump back is not taken for the motion."""
    file, shown_ms = io.BytesIO(), round(1000 / fps)
    durations = [shown_ms] * (len(frames) - 1) + [3 * shown_ms]
    frames[0].save(file, kind, save_all=True, append_images=frames[1:], duration=durations, loop=0)
    return file.getvalue()


def _data_url(video: np.ndarray, fps: float) -> str:
    animation = _animation(list(map(Image.fromarray, video)), fps, "png")
    return f"data:image/png;base64,{base64.b64encode(animation).decode()}"
