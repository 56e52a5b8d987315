"""Frames of the benchmark's labelled videos, and copies of them that are turned, lettered or put side by side."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

import av
import numpy as np
from PIL import Image, ImageDraw, ImageFont

from tests.benchmarks.clean_clips.clean_labels import MAX_CLIPS, WHOLE, Labels

SIDE_PX = 224
_MOMENTS = (0.25, 0.75)  # of a clip
_LETTERED = 0.08  # of the square; of less than that, but more than nothing, no answer is asked
_FONTS = Path("/usr/share/fonts/truetype")


@dataclass(frozen=True)
class Example:
    """The centre square of a frame, which is all that CLIP sees. `truth` has the heads whose answer is known."""

    image: Image.Image
    truth: dict[str, bool]
    video: Labels
    is_real: bool = True


def real_examples(path: str, video: Labels, moments: Sequence[float] = _MOMENTS) -> Iterator[Example]:
    """Frames of each labelled clip."""
    with av.open(path) as container:
        stream = container.streams.video[0]
        first_s = float((stream.start_time or 0) * stream.time_base)
        for label in video["clips"][: 2 * MAX_CLIPS]:
            for time_s in np.interp(moments, (0, 1), label["span_s"]):
                container.seek(int((first_s + time_s) / stream.time_base), stream=stream)
                frame = next((each for each in container.decode(stream) if each.time >= first_s + time_s), None)
                if frame is not None:
                    yield _example(frame.to_image().rotate(frame.rotation, expand=True), time_s, label, video)


def upright_examples(path: str, video: Labels) -> Iterator[Example]:
    """Frames of a video whose only label is `upright_s`, the time in which it does not lie on its side."""
    for each in real_examples(path, video | {"clips": [{"span_s": video["upright_s"]}]}):
        yield replace(each, truth={"sideways": False})


def _example(image: Image.Image, time_s: float, label: Labels, video: Labels) -> Example:
    scale = np.array(image.size * 2) / 100
    left, top, right, bottom = label.get("inside_bars", WHOLE) * scale
    half = min(right - left, bottom - top) / 2
    square = np.tile(((left + right) / 2, (top + bottom) / 2), 2) + np.array([-half, -half, half, half])
    covered = 0.0
    for box in (*label.get("logo", ()), *label.get("subtitles", ())):
        if len(box) == 4 or box[4] <= time_s <= box[5]:
            inside = np.clip(box[:4] * scale, np.tile(square[:2], 2), np.tile(square[2:], 2))
            covered += np.prod(inside[2:] - inside[:2]) / (2 * half) ** 2
    defects = set(label.get("defects", ()))
    truth = {"composed": "graphics" in defects}
    if not defects & {"graphics", "effects"}:
        truth["sideways"] = label.get("turns", 0) % 2 == 1
        if not covered or covered >= _LETTERED:
            truth["lettering"] = bool(covered)
    return Example(
        image.crop(square.round().tolist()).resize((SIDE_PX, SIDE_PX), Image.Resampling.BICUBIC), truth, video
    )


def constructed(real: Sequence[Example], rng: np.random.Generator) -> Iterator[Example]:
    """Copies of the real frames that have one flaw for certain."""
    plain = [each for each in real if each.truth.get("lettering") is False]
    for each in real:
        if each.truth.get("sideways") is False:
            for turned in map(each.image.rotate, (90, 270)):
                yield replace(each, image=turned, truth=each.truth | {"sideways": True}, is_real=False)
    for each in plain:
        yield replace(each, image=_lettered(each.image, rng), truth={"lettering": True}, is_real=False)
    for each in plain[::2]:
        others = [other for other in plain if repository(other.video) == repository(each.video)]
        image = _composed(each.image, others[rng.integers(len(others))].image, rng)
        yield replace(each, image=image, truth={"composed": True}, is_real=False)


def repository(video: Labels) -> str:
    """Its videos resemble each other, so they are held out together."""
    return "/".join(video["source"].split("/")[3:5])


def _lettered(image: Image.Image, rng: np.random.Generator) -> Image.Image:
    """Up to three lines of display type, some on a badge."""
    side_px = 2 * SIDE_PX
    lines = (" ".join(rng.choice(_words(), rng.integers(1, 3))) for _ in range(rng.integers(1, 4)))
    text = rng.choice([str.upper, str.upper, str.title, str.lower])("\n".join(lines))
    font = ImageFont.truetype(rng.choice(_fonts()), 100)
    layer = Image.new("RGBA", (side_px, side_px))
    draw = ImageDraw.Draw(layer)
    left, top, right, bottom = draw.multiline_textbbox((0, 0), text, font)
    font = font.font_variant(size=100 * side_px * rng.uniform(0.55, 1.1) / max(right - left, bottom - top))
    centre = side_px * rng.uniform(0.4, 0.6), side_px * rng.uniform(0.2, 0.8)
    if rng.random() < 0.3:
        box = np.add(draw.multiline_textbbox(centre, text, font, "mm"), side_px * np.array([-1, -1, 1, 1]) / 20)
        rng.choice([draw.ellipse, draw.rectangle])(box.tolist(), _colour(rng))
    fill = "white" if rng.random() < 0.5 else _colour(rng)
    outline = {"stroke_width": int(font.size * rng.choice([0, 0.03, 0.08])), "stroke_fill": "black"}
    draw.multiline_text(centre, text, fill, font, "mm", align="center", **outline)
    layer = layer.rotate(rng.choice([0, 0, 0, rng.uniform(-15, 15)]), Image.Resampling.BICUBIC)
    return Image.alpha_composite(image.convert("RGBA"), layer.resize(image.size)).convert("RGB")


def _composed(image: Image.Image, other: Image.Image, rng: np.random.Generator) -> Image.Image:
    """A split screen, or an inset."""
    result, half = image.copy(), SIDE_PX // 2
    if rng.random() < 0.6:
        size = (half, SIDE_PX) if rng.random() < 0.5 else (SIDE_PX, half)
        middle = [(SIDE_PX + sign * side) // 2 for sign in (-1, 1) for side in size]
        result.paste(image.crop(middle))
        result.paste(other.crop(middle).transpose(Image.Transpose.FLIP_LEFT_RIGHT), [SIDE_PX - side for side in size])
    else:
        side_px = int(SIDE_PX * rng.uniform(0.35, 0.6))
        result.paste(other.resize((side_px, side_px)), rng.integers(SIDE_PX - side_px, size=2).tolist())
    return result


def _colour(rng: np.random.Generator) -> tuple[int, ...]:
    return tuple(rng.permutation([255, rng.integers(256), rng.integers(100)]).tolist())


@cache
def _words() -> np.ndarray:
    """CLIP reads, so a head would learn a short list by heart."""
    pages = sorted(Path(__file__).parents[3].glob("docs/*.md"))
    return np.unique(re.findall(r"\b[a-z]{3,9}\b", " ".join(page.read_text() for page in pages)))


@cache
def _fonts() -> list[str]:
    return [str(path) for family in ("dejavu", "liberation") for path in sorted(_FONTS.glob(f"{family}/*.ttf"))]
